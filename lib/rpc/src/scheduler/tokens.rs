//! Bearer tokens, for users and applications without client certificates.

use std::convert::Infallible;
use std::time::Duration;

use proto::tinykvext::{ListTokensRequest, PutTokenRequest, Token};
use security::Security;
use slog::{Logger, warn};
use tokio::time::sleep;

use super::SchedulerClient;
use crate::error::Result;

/// How often a server refreshes the tokens.
const INTERVAL: Duration = Duration::from_secs(5);

impl SchedulerClient {
    /// Returns the tokens that have not expired. A viewer gets empty hashes.
    pub async fn tokens(&self) -> Result<Vec<Token>> {
        let request = ListTokensRequest { header: None };
        let listed = self.call("list tokens").list_tokens(request);
        Ok(listed.await?.tokens)
    }

    /// Makes a server accept the current tokens.
    pub async fn learn_tokens(&self, security: &Security) -> Result<()> {
        let tokens = self.tokens().await?;
        security.learn_tokens(tokens.iter().map(|token| security::Token {
            hash: &token.hash,
            name: &token.name,
            role: &token.role,
            ends: token.ends,
        }));
        Ok(())
    }

    /// Keeps a server's set of accepted tokens up to date. If the scheduler does not respond, the known tokens stay
    /// valid until they expire.
    pub async fn follow_tokens(&self, security: &Security, log: &Logger) -> Infallible {
        let mut has_failed = false;
        loop {
            match self.learn_tokens(security).await {
                Ok(()) => has_failed = false,
                Err(error) if !has_failed => {
                    warn!(log, "the scheduler does not list the tokens; known ones stay valid";
                        "error" => %error);
                    has_failed = true;
                }
                Err(_) => {}
            }
            sleep(INTERVAL).await;
        }
    }

    /// Adds a token, or changes the expiry of a known one. A name has one token at a time.
    pub async fn put_token(&self, token: &Token) -> Result<()> {
        let request = PutTokenRequest { header: None, token: Some(token.clone()) };
        self.call("change a token").put_token(request).await.map(drop)
    }
}
