//! Token authentication: applications send the token itself, and browsers the id of a session.
//!
//! A browser sends its cookies to every port of a host, and may write them to disk. So a cookie contains only a random
//! id, which no other process knows. The session ends with its token, at a sign-out, or after [`LIFETIME`].

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE, HOST};
use parking_lot::Mutex;
use security::token::{hash, secret};
use security::{Identity, Security, bearer_token};
use tokio::time::{Instant, sleep};

/// How long a session lasts.
const LIFETIME: Duration = Duration::from_hours(12);

/// How often a request that waits checks its credential.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Maximum number of sessions of one token. A further one ends the oldest.
const SESSIONS_MAX: usize = 16;

/// The credential that a request presents instead of a certificate.
#[derive(PartialEq, Eq)]
pub(crate) enum Credential {
    Token(String),
    /// The id of a session.
    Session(String),
}

impl Credential {
    /// Returns the credential in the headers of a request.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let token = bearer_token(headers);
        if token.is_some() || headers.contains_key(AUTHORIZATION) {
            return token.map(|token| Credential::Token(token.to_owned()));
        }
        let own = cookie_name(headers);
        let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut pairs =
            cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.split_once('='));
        let (_, id) = pairs.find(|(name, _)| name.trim() == own)?;
        Some(Credential::Session(id.trim().to_owned()))
    }
}

/// Returns the name of the cookie. The name contains the port, because a scheduler and a gateway on the same host would
/// otherwise overwrite each other's cookie.
pub(crate) fn cookie_name(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let port = host.and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("__Host-tinykv-{}", port.unwrap_or(443))
}

/// The tokens of the cluster, and the sessions of one port. Clones share them.
#[derive(Clone)]
pub(crate) struct Tokens {
    security: Security,
    /// By the hash of the id, so that the lookup time leaks nothing about an id.
    sessions: Arc<Mutex<BTreeMap<Vec<u8>, Session>>>,
}

struct Session {
    token: String,
    ends: Instant,
}

impl Tokens {
    pub(crate) fn new(security: Security) -> Self {
        Tokens { security, sessions: Arc::default() }
    }

    /// Returns the owner of a valid credential.
    pub(crate) fn owner_of(&self, credential: &Credential) -> Option<Arc<Identity>> {
        match credential {
            Credential::Token(token) => self.security.owner_of(token),
            Credential::Session(id) => self.security.owner_of(&self.token_of(id, Instant::now())?),
        }
    }

    /// Completes when a credential has expired or was revoked. Without one, it never does.
    pub(crate) async fn ended(&self, credential: Option<Credential>) {
        let Some(credential) = credential else { return pending().await };
        while self.owner_of(&credential).is_some() {
            sleep(CHECK_PERIOD).await;
        }
    }

    fn token_of(&self, id: &str, now: Instant) -> Option<String> {
        let sessions = self.sessions.lock();
        let session = sessions.get(&hash(id))?;
        (now < session.ends).then(|| session.token.clone())
    }

    /// Begins a session for a valid token. Returns its id, or `None` if the system has no random numbers.
    pub(crate) fn begin_session(&self, token: &str, now: Instant) -> Option<String> {
        let id = secret()?;
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| now < session.ends);
        let own = sessions.iter().filter(|(_, session)| session.token == token);
        if own.clone().count() >= SESSIONS_MAX {
            let oldest =
                own.min_by_key(|(_, session)| session.ends).expect("there are some").0.clone();
            sessions.remove(&oldest);
        }
        sessions.insert(hash(&id), Session { token: token.to_owned(), ends: now + LIFETIME });
        Some(id)
    }

    pub(crate) fn end_session(&self, id: &str) {
        self.sessions.lock().remove(&hash(id));
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn credential_is_bearer_token_or_session_cookie() {
        let token = || Some(Credential::Token("tinykv_1".to_owned()));
        let session = || Some(Credential::Session("1".to_owned()));
        let cases = [
            (AUTHORIZATION, "Bearer tinykv_1", token()),
            (AUTHORIZATION, "bearer tinykv_1", token()),
            (AUTHORIZATION, "Basic YTpi", None),
            (COOKIE, "__Host-tinykv-2383=2; __Host-tinykv-2382=1", session()),
            (COOKIE, "__Host-tinykv-2382=1; a=b", session()),
            (COOKIE, "other__Host-tinykv-2382=1", None),
        ];
        for (name, value, expected) in cases {
            let host = (HOST, HeaderValue::from_static("[::1]:2382"));
            let headers = HeaderMap::from_iter([host, (name, HeaderValue::from_static(value))]);
            assert!(Credential::read(&headers) == expected, "{value}");
        }
    }

    #[test]
    fn sessions_expire_and_are_capped_per_token() {
        let tokens = Tokens::new(Security::default());
        let start = Instant::now();
        let [ada, bob] = ["ada", "bob"].map(|token| tokens.begin_session(token, start).unwrap());
        let now = start + Duration::from_secs(1);
        for _ in 0..SESSIONS_MAX {
            assert!(tokens.token_of(&bob, now).is_some());
            tokens.begin_session("bob", now).unwrap();
        }
        assert_eq!(tokens.token_of(&bob, now), None);
        assert_eq!(tokens.token_of(&ada, now).as_deref(), Some("ada"));
        assert_eq!(tokens.token_of(&ada, start + LIFETIME), None);
    }
}
