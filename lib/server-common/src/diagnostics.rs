//! What a server knows about its own health, for `tinykv-ctl status`, for alerts and for the schedulers.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use proto::tinykvext::diagnostics_server::{Diagnostics as DiagnosticsRpcs, DiagnosticsServer};
use proto::tinykvext::{ProblemKind, ServerInfoRequest, ServerInfoResponse, ServerProblem};
use security::Security;
use tonic::{Request, Response, Status};
use util::clock::{Clock, Instant};
use util::metrics::{Gauge, Registry, Unit};

/// The file with the number of consecutive starts that have neither lasted nor ended with a graceful stop.
const STARTS: &str = "starts";

/// A server is in a restart loop after this many such starts, until it has run for `STABLE_AFTER`.
const CRASHES_MIN: u32 = 4;
const STABLE_AFTER: Duration = Duration::from_mins(2);

/// Returns the part of the response that depends on the kind of server.
type Source = Arc<dyn Fn() -> ServerInfoResponse + Send + Sync>;

/// Returns a problem. The text continues a sentence that begins with the name of the server.
pub fn problem(kind: ProblemKind, text: impl Into<String>) -> ServerProblem {
    ServerProblem { kind: kind.into(), text: text.into(), peer: String::new() }
}

/// Returns a problem that exists at this time.
type Watch = Box<dyn Fn(Instant) -> Option<ServerProblem> + Send>;

/// The health of this process. Clones share it.
#[derive(Clone)]
pub struct Diagnostics(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    started: Instant,
    incarnation: u64,
    source: Mutex<Source>,
    watches: Mutex<Vec<Watch>>,
    /// The file `STARTS`, and the number that it had before this start.
    crashes: OnceLock<(PathBuf, u32)>,
    gauges: Vec<(ProblemKind, Gauge)>,
}

impl Diagnostics {
    /// Declares a gauge for each kind of problem that the source may report, and for restart loops.
    pub fn new(clock: Arc<dyn Clock>, kinds: &[ProblemKind], registry: &Registry) -> Self {
        let gauge = |kind: &ProblemKind| {
            let name = kind.as_str_name().replace("_KIND", "").to_lowercase();
            (*kind, registry.gauge(&name, Unit::Count, "1 while this server reports the problem"))
        };
        Diagnostics(Arc::new(Shared {
            started: clock.now(),
            incarnation: clock.seed(),
            clock,
            source: Mutex::new(Arc::new(ServerInfoResponse::default)),
            watches: Mutex::default(),
            crashes: OnceLock::new(),
            gauges: kinds.iter().chain([&ProblemKind::RestartLoop]).map(gauge).collect(),
        }))
    }

    /// Returns the number by which a process recognizes its own response.
    pub fn incarnation(&self) -> u64 {
        self.0.incarnation
    }

    /// Replaces the source of the activity and of further problems.
    pub fn set_source(&self, source: impl Fn() -> ServerInfoResponse + Send + Sync + 'static) {
        *self.0.source.lock() = Arc::new(source);
    }

    /// Replaces the source by a fixed response.
    pub fn set_info(&self, info: ServerInfoResponse) {
        self.set_source(move || info.clone());
    }

    /// Reports when this certificate is about to expire.
    pub fn watch_certificate(&self, security: Security) {
        self.watch(move |_| {
            let text = format!("needs a new certificate: {}", security.expiry()?.warning()?);
            Some(problem(ProblemKind::CertificateExpires, text))
        });
    }

    /// Reports the problem that `find` returns, whichever source is set.
    pub fn watch(&self, find: impl Fn(Instant) -> Option<ServerProblem> + Send + 'static) {
        self.0.watches.lock().push(Box::new(find));
    }

    /// Counts this start in the data directory. The returned future resets the count once the process has lasted.
    pub fn count_start(&self, directory: &Path) -> impl Future<Output = ()> + use<> {
        let file = directory.join(STARTS);
        let crashes: u32 = fs::read_to_string(&file).map_or(0, |text| text.parse().unwrap_or(0));
        // A full disk must not prevent the start.
        let _ = fs::write(&file, crashes.saturating_add(1).to_string());
        self.0.crashes.get_or_init(|| (file, crashes));
        let diagnostics = self.clone();
        async move {
            tokio::time::sleep(STABLE_AFTER).await;
            tokio::task::spawn_blocking(move || diagnostics.reset_starts());
        }
    }

    /// Records that this start was no part of a restart loop.
    pub fn reset_starts(&self) {
        if let Some((file, _)) = self.0.crashes.get() {
            let _ = fs::remove_file(file);
        }
    }

    /// Returns what this process knows about itself.
    pub fn info(&self) -> ServerInfoResponse {
        let Shared { clock, started, incarnation, source, watches, crashes, .. } = &*self.0;
        let source = Arc::clone(&source.lock());
        let mut info = source();
        if let Some((_, crashes @ CRASHES_MIN..)) = crashes.get()
            && clock.now().since(*started) < STABLE_AFTER
        {
            let text = format!("has crashed soon after each of its last {crashes} starts");
            info.problems.push(problem(ProblemKind::RestartLoop, text));
        }
        info.problems.extend(watches.lock().iter().filter_map(|find| find(clock.now())));
        let wall_ms = u64::try_from(clock.wall().as_millis()).unwrap_or(u64::MAX);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        ServerInfoResponse { wall_ms, incarnation: *incarnation, version, ..info }
    }

    /// Brings the gauges up to date.
    pub fn measure(&self) {
        let problems = self.info().problems;
        for (kind, gauge) in &self.0.gauges {
            gauge.set(problems.iter().any(|problem| problem.kind() == *kind).into());
        }
    }

    /// Returns the gRPC service.
    pub fn server(&self) -> DiagnosticsServer<Self> {
        DiagnosticsServer::new(self.clone())
    }
}

#[tonic::async_trait]
impl DiagnosticsRpcs for Diagnostics {
    async fn server_info(
        &self,
        _: Request<ServerInfoRequest>,
    ) -> Result<Response<ServerInfoResponse>, Status> {
        Ok(Response::new(self.info()))
    }
}

#[cfg(test)]
mod tests {
    use security::ca::CertificateAuthority;
    use util::clock::ManualClock;

    use super::*;

    fn start(clock: &ManualClock) -> Diagnostics {
        Diagnostics::new(Arc::new(clock.clone()), &[], &Registry::new("test"))
    }

    fn kinds(diagnostics: &Diagnostics) -> Vec<ProblemKind> {
        diagnostics.info().problems.iter().map(ServerProblem::kind).collect()
    }

    #[test]
    fn consecutive_crashes_are_a_restart_loop() {
        let home = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        for crashes in (0..=CRASHES_MIN).chain([0]) {
            let diagnostics = start(&clock);
            drop(diagnostics.count_start(home.path()));
            if crashes == CRASHES_MIN {
                assert_eq!(kinds(&diagnostics), [ProblemKind::RestartLoop]);
                clock.advance(STABLE_AFTER);
                diagnostics.reset_starts();
            }
            assert_eq!(kinds(&diagnostics), []);
        }
    }

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let home = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let directory = home.path().join("ca");
        let ca = CertificateAuthority::create(&directory, "test", clock.wall()).unwrap();
        let files = ca.store(&[], clock.wall()).unwrap();
        let config = security::Config {
            ca: directory.join("ca.pem"),
            certificate: files.certificate,
            key: files.key,
            ..Default::default()
        };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let diagnostics = start(&clock);
        diagnostics
            .watch_certificate(Security::of_server(&config, Arc::new(clock.clone()), log).unwrap());
        assert_eq!(kinds(&diagnostics), []);
        let almost_a_year = Duration::from_hours(350 * 24);
        clock.advance(almost_a_year);
        assert_eq!(kinds(&diagnostics), [ProblemKind::CertificateExpires]);
    }
}
