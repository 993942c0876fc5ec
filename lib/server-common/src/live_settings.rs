//! Online configuration: the settings of a running process, and the RPCs that read and change them.
//!
//! A component that can apply a new value at runtime registers a callback for it. All other settings need a restart. A
//! change lasts until the process ends. Values from the metadata of the cluster override all others.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::tinykvext::settings_server::{Settings as SettingsRpcs, SettingsServer};
use proto::tinykvext::{
    ChangeSettingRequest, ChangeSettingResponse, ListSettingsRequest, ListSettingsResponse,
};
use slog::{Logger, info};
use tonic::{Request, Response, Status};
use util::settings::{Origin, Settings};

use crate::arguments::{ArgumentsError, Config, validated};

/// Maximum length of a name or value in a request. An error contains both.
const TEXT_MAX: usize = 1000;

/// Applies changed settings.
type Apply = Box<dyn Fn(&Settings) + Send>;

/// The settings of a running process. Clones share them.
#[derive(Clone, Default)]
pub struct LiveSettings(Arc<Mutex<Live>>);

struct Live {
    settings: Settings,
    overrides: BTreeMap<String, String>,
    /// Returns an error if the settings are invalid.
    check: fn(&Settings) -> Result<(), ArgumentsError>,
    /// The callbacks, each with the name prefix that it is called for.
    appliers: Vec<(&'static str, Apply)>,
}

impl Default for Live {
    fn default() -> Self {
        Live {
            settings: Settings::default(),
            overrides: BTreeMap::new(),
            check: |_| Ok(()),
            appliers: Vec::new(),
        }
    }
}

impl Live {
    fn effective(&self) -> Settings {
        let mut settings = self.settings.clone();
        for (name, value) in &self.overrides {
            // Another version may have stored a setting that this one does not have.
            let _ = settings.set(name, value, Origin::Cluster);
        }
        settings
    }

    /// Calls the callbacks of these settings.
    fn apply(&self, changed: &[&str]) {
        let settings = self.effective();
        for (names, apply) in &self.appliers {
            if changed.iter().any(|name| name.starts_with(names)) {
                apply(&settings);
            }
        }
    }
}

/// Why a setting was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The setting is unknown, or its value is invalid.
    #[error(transparent)]
    Invalid(#[from] ArgumentsError),
    /// The binary reads the setting only when it starts.
    #[error(
        "{0} can only change when the server starts: change it in the configuration file or in the flags, and restart \
         the server"
    )]
    Fixed(String),
}

impl LiveSettings {
    pub(crate) fn new<C: Config>(settings: Settings) -> Self {
        let check = |settings: &Settings| validated::<C>(settings).map(drop);
        LiveSettings(Arc::new(Mutex::new(Live { settings, check, ..Live::default() })))
    }

    /// Calls a function after each change of a setting whose name begins with `names`. The function must not use these
    /// settings.
    pub fn on_change<C: Config + 'static>(
        &self,
        names: &'static str,
        apply: impl Fn(&C) + Send + 'static,
    ) {
        let apply = move |settings: &Settings| {
            apply(&settings.read().expect("the settings were validated"));
        };
        self.0.lock().appliers.push((names, Box::new(apply)));
    }

    /// Changes a setting until the process ends.
    pub fn change(&self, name: &str, value: &str) -> Result<(), ChangeError> {
        let mut live = self.0.lock();
        let mut settings = live.settings.clone();
        settings.set(name, value, Origin::Change).map_err(ArgumentsError::from)?;
        if !live.appliers.iter().any(|(names, _)| name.starts_with(names)) {
            return Err(ChangeError::Fixed(name.to_owned()));
        }
        (live.check)(&settings)?;
        live.settings = settings;
        live.apply(&[name]);
        Ok(())
    }

    /// Checks that the settings would be valid with these values of the cluster.
    pub fn check_overrides(
        &self,
        overrides: &BTreeMap<String, String>,
    ) -> Result<(), ArgumentsError> {
        let live = self.0.lock();
        let mut settings = live.settings.clone();
        for (name, value) in overrides {
            settings.set(name, value, Origin::Cluster)?;
        }
        (live.check)(&settings)
    }

    /// Returns the values of the cluster.
    pub fn overrides(&self) -> BTreeMap<String, String> {
        self.0.lock().overrides.clone()
    }

    /// Replaces the values of the cluster.
    pub fn set_overrides(&self, overrides: BTreeMap<String, String>) {
        let mut live = self.0.lock();
        if live.overrides != overrides {
            let old = std::mem::replace(&mut live.overrides, overrides);
            let names = old.keys().chain(live.overrides.keys());
            live.apply(&names.map(String::as_str).collect::<Vec<_>>());
        }
    }

    /// Returns the settings as a configuration file, with the origin of each value.
    pub fn describe(&self) -> String {
        self.0.lock().effective().describe()
    }

    /// Returns the gRPC service, which logs each change.
    pub fn into_server(self, logger: Logger) -> SettingsServer<impl SettingsRpcs> {
        SettingsServer::new(Service { settings: self, logger })
    }
}

impl fmt::Debug for LiveSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}

#[derive(Clone)]
struct Service {
    settings: LiveSettings,
    logger: Logger,
}

#[tonic::async_trait]
impl SettingsRpcs for Service {
    async fn list_settings(
        &self,
        _: Request<ListSettingsRequest>,
    ) -> Result<Response<ListSettingsResponse>, Status> {
        Ok(Response::new(ListSettingsResponse { settings: self.settings.describe() }))
    }

    async fn change_setting(
        &self,
        request: Request<ChangeSettingRequest>,
    ) -> Result<Response<ChangeSettingResponse>, Status> {
        let ChangeSettingRequest { name, value } = request.into_inner();
        if name.len().max(value.len()) > TEXT_MAX {
            return Err(Status::invalid_argument("the name or the value is too long"));
        }
        // The change may be that of the log level.
        info!(self.logger, "changing a setting"; "name" => &name, "value" => &value);
        self.settings.change(&name, &value).map_err(|error| match error {
            ChangeError::Invalid(_) => Status::invalid_argument(error.to_string()),
            ChangeError::Fixed(_) => Status::failed_precondition(error.to_string()),
        })?;
        Ok(Response::new(ChangeSettingResponse {}))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::arguments::{FlagValue, Flags};

    #[derive(Clone, Serialize, Deserialize)]
    struct Limits {
        requests: u32,
        name: String,
    }

    #[derive(Debug, clap::Args)]
    struct NoFlags {}

    impl Flags for NoFlags {
        fn values(&self) -> Vec<FlagValue> {
            Vec::new()
        }
    }

    impl Default for Limits {
        fn default() -> Self {
            Limits { requests: 5, name: "old".to_owned() }
        }
    }

    impl Config for Limits {
        const PROGRAM: &'static str = "limits";
        const ABOUT: &'static str = "A test.";
        const VARIABLES: &'static str = "LIMITS_";
        type Flags = NoFlags;

        fn validate(&self) -> Vec<String> {
            let problem = (self.requests == 0).then(|| "requests must not be zero".to_owned());
            problem.into_iter().collect()
        }

        fn log(&self) -> &util::log::Config {
            unreachable!("the test has no log")
        }
    }

    #[test]
    fn a_valid_change_is_applied_and_shown() {
        let settings = LiveSettings::new::<Limits>(Settings::defaults(&Limits::default()));
        let applied = Arc::<AtomicU32>::default();
        let requests = Arc::clone(&applied);
        settings.on_change("requests", move |limits: &Limits| {
            requests.store(limits.requests, Ordering::Relaxed);
        });
        settings.change("requests", "7").expect("it can change");
        assert_eq!(applied.load(Ordering::Relaxed), 7);
        let shown = settings.describe();
        assert!(shown.contains("requests = 7  # set at runtime"), "{shown}");
        for (name, value, problem) in [
            ("requests", "0", "requests must not be zero"),
            ("requests", "many", "write a whole number"),
            ("requets", "8", "did you mean requests?"),
            ("name", "new", "name can only change when the server starts"),
        ] {
            let error = settings.change(name, value).expect_err(problem).to_string();
            assert!(error.contains(problem), "{error}");
        }
        assert_eq!((applied.load(Ordering::Relaxed), settings.describe()), (7, shown));
    }
}
