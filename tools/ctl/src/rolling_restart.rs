//! Restarts all schedulers, stores and gateways, one after the other, without downtime.
//!
//! Only the machine of a server can restart it, so a shell command of the administrator does that. Each step begins when all
//! servers work, and ends when the restarted one works in a new process. A store is also drained first, and has to catch up
//! afterwards. Among the schedulers, the leader is the last one.

use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum};
use health::Gateway;
use proto::StoreId;
use proto::metapb::{Store, StoreState};
use proto::tinykvext::{MemberState, ProblemKind, ServerInfoResponse, ServerProblem, StoreChange};
use rpc::Cluster as _;
use rpc::diagnostics::ServerClient;
use rpc::dial;
use tokio::time::{Instant, sleep};

use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::store::{self, StoreCommand};
use crate::{Progress, Report, Result, Session, gateways};

/// How long a server may need after a restart, and until the next store may be drained.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// How long the command waits for a server that is down before anything was restarted.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);

/// A gateway works if it sends another heartbeat within this time. The wait also lets clients reconnect before the next one stops.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(2500);

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(200);

/// How often a wait says why it lasts.
const NOTICE_PERIOD: Duration = Duration::from_secs(10);

/// The arguments of `rolling-restart`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct RollingRestart {
    /// Shell command that restarts one server. Its variable `SERVER` is `tinyscheduler-server`, `tinykv-server` or
    /// `tinykv-gateway`, and `SERVER_HOST` and `SERVER_ADDRESS` say which one.
    pub command: String,
    /// Restart only these kinds of servers, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Kind>,
}

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The schedulers.
    Schedulers,
    /// The stores.
    Stores,
    /// The gateways.
    Gateways,
}

impl Kind {
    fn binary(self) -> &'static str {
        match self {
            Kind::Schedulers => "tinyscheduler-server",
            Kind::Stores => "tinykv-server",
            Kind::Gateways => "tinykv-gateway",
        }
    }
}

/// A server that works.
struct Server {
    kind: Kind,
    /// Such as `store 4 at 10.0.0.2:20160`.
    name: String,
    address: String,
    store: Option<Store>,
    /// Changes with each start.
    incarnation: u64,
}

impl Server {
    /// Fails unless the server has described itself.
    fn new(
        kind: Kind,
        name: &str,
        address: &str,
        info: Option<ServerInfoResponse>,
    ) -> Result<Self> {
        let name = format!("{name} at {address}");
        let Some(incarnation) = info.map(|it| it.incarnation) else {
            let hint =
                "no other server is restarted meanwhile; start or remove it as `status` advises";
            return Err(CtlError::failed(format!("{name} does not work")).hint(hint));
        };
        Ok(Server { kind, name, address: address.to_owned(), store: None, incarnation })
    }
}

/// Restarts all servers.
pub(crate) async fn run(
    session: &Session,
    args: &RollingRestart,
    report: Progress<'_>,
) -> Result<Output> {
    if args.command.contains("STORE_") {
        let hint = "write, for example, 'ssh $SERVER_HOST sudo systemctl restart $SERVER'";
        return Err(
            CtlError::usage("the variables are SERVER, SERVER_HOST and SERVER_ADDRESS").hint(hint)
        );
    }
    // The shell command writes to the terminal too, and may ask for a password. A status line would overwrite that.
    let report = &mut |line: Report| report(Report::Notice(line.into_text()));
    let mut servers = retry(FIRST_TIMEOUT, report, || args.survey(session)).await?;
    servers.retain(|server| args.includes(server.kind));
    if let Some(Store { id, .. }) =
        servers.iter().filter_map(|it| it.store.as_ref()).find(|it| it.is_drained)
    {
        let what = format!("store {id} is drained: somebody may be working on its machine");
        return Err(CtlError::failed(what).hint(format!("if not, run `store resume {id}` first")));
    }
    for (number, server) in (1..).zip(&servers) {
        report(Report::Notice(format!("{}: {number} of {}", server.name, servers.len())));
        match &server.store {
            Some(store) => args.restart_store(session, server, store.store_id(), report).await?,
            None => args.restart(session, server, report).await?,
        }
    }
    Ok(Output::Record(vec![("restarted", Cell::Number(servers.len() as u64))]))
}

impl RollingRestart {
    fn includes(&self, kind: Kind) -> bool {
        self.only.is_empty() || self.only.contains(&kind)
    }

    /// Returns the servers in the order of their restarts, or an error if one does not work. Gateways count only if they are
    /// restarted too, because the other servers do not need them.
    async fn survey(&self, session: &Session) -> Result<Vec<Server>> {
        let scheduler = session.client.scheduler();
        let admin = session.client.admin();
        let ask = |address: &str| {
            let mut client = ServerClient::new(address, admin.security());
            async move { client.info().await.ok() }
        };
        let mut servers = Vec::new();

        let leader = session.leading_scheduler().await?;
        let mut members = scheduler.member_statuses().await?;
        members.retain(|member| !member.client_url.is_empty());
        members.sort_by_key(|member| Some(&member.name) == leader.as_ref());
        for member in members {
            let address = dial::address(&member.client_url);
            let info =
                ask(address).await.filter(|it| member.state() == MemberState::Up && could_lead(it));
            servers.push(Server::new(
                Kind::Schedulers,
                &format!("scheduler {}", member.name),
                address,
                info,
            )?);
        }

        let mut stores = scheduler.stores(false).await?;
        stores.retain(|store| store.state() == StoreState::Up);
        for store in stores {
            let info = ask(&store.address).await.filter(|it| !it.is_repairing);
            let server =
                Server::new(Kind::Stores, &format!("store {}", store.id), &store.address, info)?;
            servers.push(Server { store: Some(store), ..server });
        }

        if self.includes(Kind::Gateways) {
            for gateway in live_gateways(session).await? {
                servers.push(Server::new(
                    Kind::Gateways,
                    "gateway",
                    &gateway.address,
                    gateway.info,
                )?);
            }
        }
        Ok(servers)
    }

    async fn restart(
        &self,
        session: &Session,
        server: &Server,
        report: Progress<'_>,
    ) -> Result<()> {
        // A store keeps its id if it returns with another address.
        let identity =
            |it: &Server| it.store.as_ref().map_or(it.name.clone(), |store| store.id.to_string());
        let incarnation = || async {
            let all = self.survey(session).await?;
            let found = all.iter().find(|it| identity(it) == identity(server));
            found
                .map(|it| it.incarnation)
                .ok_or_else(|| CtlError::failed(format!("{} is not registered", server.name)))
        };
        let before = retry(START_TIMEOUT, report, incarnation).await?;
        execute(&self.command, server.kind.binary(), &server.address)?;
        retry(START_TIMEOUT, report, || async {
            if incarnation().await? != before {
                return Ok(());
            }
            let what = format!("{} has not started again after the command", server.name);
            Err(CtlError::failed(what).hint("check the command, and the log of the server"))
        })
        .await
    }

    async fn restart_store(
        &self,
        session: &Session,
        server: &Server,
        id: StoreId,
        report: Progress<'_>,
    ) -> Result<()> {
        let steps = async {
            // The scheduler rejects this until it knows that the previous store is back.
            let drain = || async {
                Ok(session.client.scheduler().change_store(id, StoreChange::Drain).await?)
            };
            retry(START_TIMEOUT, report, drain).await?;
            store::wait_until_drained(session, id, report).await?;
            self.restart(session, server, report).await?;
            store::run(session, StoreCommand::Wait { id }, report).await?;
            store::run(session, StoreCommand::Resume { id }, report).await
        };
        steps.await.map(drop).map_err(|error| {
            let hint = error.hint.clone().map_or_default(|hint| format!("{hint}; then "));
            error.hint(format!(
                "{hint}end the maintenance with `store resume {id}`, and repeat this command"
            ))
        })
    }
}

/// Returns the gateways, with the reports of only those that serve all requests. A report must also be new, because the scheduler keeps
/// that of a dead gateway for some seconds.
async fn live_gateways(session: &Session) -> Result<Vec<Gateway>> {
    let earlier = gateways::list(session).await?;
    if earlier.is_empty() {
        return Ok(earlier);
    }
    sleep(HEARTBEAT_WAIT).await;
    let mut later = gateways::list(session).await?;
    for gateway in &mut later {
        let is_old = earlier.contains(gateway);
        gateway.info.take_if(|info| {
            is_old || info.problems.iter().any(|it| it.kind() != ProblemKind::CertificateExpires)
        });
    }
    Ok(later)
}

fn could_lead(scheduler: &ServerInfoResponse) -> bool {
    let prevents_leading = |it: &ServerProblem| {
        matches!(it.kind(), ProblemKind::MetadataDamaged | ProblemKind::MetadataStalled)
    };
    // A scheduler that knows no servers is still starting.
    !scheduler.servers.is_empty() && !scheduler.problems.iter().any(prevents_leading)
}

/// Repeats an attempt until it succeeds. After the timeout, returns its last error.
async fn retry<T, F: Future<Output = Result<T>>>(
    timeout: Duration,
    report: Progress<'_>,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    let mut next_notice = Instant::now() + NOTICE_PERIOD;
    loop {
        let error = match attempt().await {
            Err(error) if Instant::now() < deadline => error,
            result => return result,
        };
        if Instant::now() > next_notice {
            report(Report::Notice(format!("waiting: {}", error.what)));
            next_notice += NOTICE_PERIOD;
        }
        sleep(PAUSE).await;
    }
}

fn execute(command: &str, server: &str, address: &str) -> Result<()> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("SERVER", server);
    shell.env("SERVER_HOST", dial::host(address)).env("SERVER_ADDRESS", address);
    // Our own stdout is for the result, which may be a JSON document.
    shell.stdout(std::io::stderr());
    let status = shell.status().map_err(|error| CtlError::system(&error))?;
    if status.success() {
        return Ok(());
    }
    let what = format!("the command for {address} has failed: {status}");
    Err(CtlError::failed(what).hint("check the command"))
}
