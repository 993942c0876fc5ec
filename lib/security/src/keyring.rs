//! Keeps the certificates of a process up to date.
//!
//! ```text
//!   files ca, certificate, key ── check at most once a second, when a connection begins ──► changed?
//!      they are valid         ──► new connections use them; open ones continue
//!      they are invalid       ──► new connections use the previous set; one warning
//! ```
//!
//! So an administrator can replace the files one after the other, in any order and while the process runs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slog::{Logger, info, warn};
use util_core::clock::{Clock, Instant};

use crate::config::Config;
use crate::credentials::{Credentials, CredentialsError, Usage};
use crate::expiry::{Expiry, WARNING_PERIOD};
use crate::identity::Identity;
use crate::token::PREFIX;
use crate::tokens::Tokens;

/// How often the files are checked for changes.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Identifies a version of a file: its device, inode, length, mtime and ctime.
type Version = Option<[i128; 5]>;

fn version(path: &Path) -> Version {
    let file = fs::metadata(path).ok()?;
    let time = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    Some([
        file.dev().into(),
        file.ino().into(),
        file.len().into(),
        time(file.mtime(), file.mtime_nsec()),
        time(file.ctime(), file.ctime_nsec()),
    ])
}

/// Where a process gets the token that it presents instead of a certificate.
pub enum TokenSource {
    /// This is the token.
    Text(String),
    /// A file has the token, and may be replaced while the process runs.
    File(PathBuf),
}

impl TokenSource {
    fn read(&self) -> Result<String, CredentialsError> {
        let (text, name) = match self {
            TokenSource::Text(text) => (Ok(text.clone()), "the given text".to_owned()),
            TokenSource::File(path) => (fs::read_to_string(path), path.display().to_string()),
        };
        let unusable = |reason: &str| CredentialsError(format!("cannot use {name}: {reason}"));
        let text = text.map_err(|error| unusable(&error.to_string()))?;
        let token = text.trim();
        if !token.starts_with(PREFIX) || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(unusable("it contains no token; `tinykv-ctl token create` prints one"));
        }
        Ok(token.to_owned())
    }
}

pub(crate) struct Keyring {
    pub(crate) config: Config,
    /// `None` if the process has a certificate.
    token: Option<TokenSource>,
    usage: Usage,
    /// The tokens that clients may present.
    pub(crate) tokens: Tokens,
    clock: Arc<dyn Clock>,
    log: Logger,
    state: Mutex<State>,
}

struct State {
    credentials: Arc<Credentials>,
    versions: [Version; 5],
    checked: Instant,
    /// Why the newest files are not used.
    warning: Option<CredentialsError>,
    /// When the expiry warning was last logged.
    warned: Option<Instant>,
}

impl Keyring {
    pub(crate) fn open(
        config: Config,
        token: Option<TokenSource>,
        usage: Usage,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        let versions = versions(&config, token.as_ref());
        let credentials = Arc::new(load(&config, token.as_ref(), usage, &clock)?);
        let checked = clock.now();
        let state = State { credentials, versions, checked, warning: None, warned: None };
        let state = Mutex::new(state);
        let tokens = Tokens::default();
        let keyring = Keyring { config, token, usage, tokens, clock, log, state };
        keyring.warn_of_expiry(&mut keyring.state.lock());
        Ok(keyring)
    }

    /// Whether the process has a token instead of a certificate.
    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Returns the owner of the valid token with this hash.
    pub(crate) fn owner(&self, hash: &[u8]) -> Option<Arc<Identity>> {
        self.tokens.owner(hash, self.clock.wall().as_secs())
    }

    /// Whether any valid token exists.
    pub(crate) fn expects_tokens(&self) -> bool {
        self.tokens.are_in_use(self.clock.wall().as_secs())
    }

    /// The newest usable set.
    pub(crate) fn current(&self) -> Arc<Credentials> {
        let mut state = self.state.lock();
        let now = self.clock.now();
        if now.since(state.checked) >= CHECK_PERIOD {
            state.checked = now;
            self.renew(&mut state);
            self.warn_of_expiry(&mut state);
        }
        Arc::clone(&state.credentials)
    }

    /// When the certificate expires.
    pub(crate) fn expiry(&self) -> Expiry {
        Expiry::new(self.current().ends, self.clock.wall())
    }

    fn renew(&self, state: &mut State) {
        // Taken before the files are read, so that a file that changes meanwhile is read again.
        let versions = versions(&self.config, self.token.as_ref());
        if versions == state.versions {
            return;
        }
        match load(&self.config, self.token.as_ref(), self.usage, &self.clock) {
            Ok(credentials) => {
                state.credentials = Arc::new(credentials);
                state.versions = versions;
                state.warning = None;
                state.warned = None;
                info!(self.log, "certificates renewed";
                    "path" => %self.config.certificate.display());
            }
            // The versions are not updated, so the files are read again until they are valid.
            Err(error) if state.warning.as_ref() != Some(&error) => {
                warn!(self.log, "new certificates are not used, the previous ones are";
                    "error" => %error);
                state.warning = Some(error);
            }
            Err(_) => {}
        }
    }

    fn warn_of_expiry(&self, state: &mut State) {
        let expiry = Expiry::new(state.credentials.ends, self.clock.wall());
        let now = self.clock.now();
        let is_due = state.warned.is_none_or(|warned| now.since(warned) >= WARNING_PERIOD);
        if let Some(warning) = expiry.warning()
            && is_due
        {
            state.warned = Some(now);
            warn!(self.log, "certificate must be renewed";
                "path" => %self.config.certificate.display(), "error" => warning);
        }
    }
}

fn load(
    config: &Config,
    token: Option<&TokenSource>,
    usage: Usage,
    clock: &Arc<dyn Clock>,
) -> Result<Credentials, CredentialsError> {
    match token {
        Some(token) => Credentials::of_token(config, &token.read()?, clock),
        None => Credentials::load(config, usage, clock),
    }
}

fn versions(config: &Config, token: Option<&TokenSource>) -> [Version; 5] {
    let Config { ca, certificate, key, revoked, .. } = config;
    let token = match token {
        Some(TokenSource::File(path)) => path,
        Some(TokenSource::Text(_)) | None => Path::new(""),
    };
    [ca.as_path(), certificate, key, revoked, token].map(version)
}
