//! What a scheduler gets from its process.

use std::sync::Arc;

use engine::Engine;
use security::Security;
use server_common::{About, Failure, listen_address};
use slog::{Logger, warn};
use util::clock::Clock;

use crate::config::Config;
use crate::error::NodeError;

/// The dependencies of a scheduler.
pub struct Environment {
    /// The storage engine.
    pub engine: Arc<dyn Engine>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Stops the process after an internal failure.
    pub failure: Arc<Failure>,
    /// The version and the settings, for the status pages.
    pub about: About,
    /// The log.
    pub logger: Logger,
}

impl Environment {
    /// Opens the certificates. Without them, the ports may be open to other machines only if the settings say so.
    pub(crate) fn open_security(&self, config: &Config) -> Result<Security, NodeError> {
        let logger = &self.logger;
        let pages = [&config.status_addr, &config.http_addr]
            .into_iter()
            .filter_map(|addr| listen_address(addr));
        for address in std::iter::once(config.client_addr()).chain(pages) {
            config.security.check_exposure(address).map_err(NodeError::Exposed)?;
            if !config.security.is_on() && !address.ip().is_loopback() {
                warn!(logger, "every process that reaches this port has full access"; "addr" => %address);
            }
        }
        let clock = Arc::clone(&self.clock);
        Ok(Security::of_server(&config.security, clock, logger.clone())?)
    }
}
