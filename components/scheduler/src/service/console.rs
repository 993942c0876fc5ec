//! The console of the cluster, at an address of its own.
//!
//! It runs on a dedicated thread, so no page delays a timestamp. It is an ordinary client of the scheduler, and shows
//! the cluster even while another scheduler leads. The data of the cluster is served by `tinykv-gateway`: the
//! certificate of a scheduler does not permit reading it.

use std::error::Error;
use std::pin::Pin;

use security::Security;
use server_common::{ListenError, listen, listen_address};
use slog::{Logger, info, warn};
use tokio::net::TcpListener;
use util::shutdown::Stopping;
use util::worker::{Alarm, Thread};

use crate::config::Config;
use crate::error::NodeError;

/// Serves the console of the scheduler at an address, until the process is asked to stop. The binary provides it.
pub type Console = for<'a> fn(
    TcpListener,
    &'a str,
    &'a Security,
    &'a Stopping,
    &'a Logger,
) -> Pin<Box<dyn Future<Output = Result<(), Box<dyn Error>>> + 'a>>;

/// Opens the port, unless the settings disable it. A scheduler runs without its console if another process uses the
/// default port. The thread ends when the process is asked to stop.
pub(crate) fn open(
    config: &Config,
    serve_console: Console,
    scheduler: String,
    security: Security,
    stopping: Stopping,
    logger: Logger,
) -> Result<Option<Thread>, NodeError> {
    let Some(addr) = listen_address(&config.http_addr) else { return Ok(None) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (listener, addr) = match runtime.block_on(listen(addr, "--http-addr")) {
        Ok(open) => open,
        Err(ListenError { .. }) if config.http_addr == Config::default().http_addr => {
            warn!(logger, "running without the console, because another process uses its port";
                "addr" => %addr);
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    let scheme = if security.is_on() { "https" } else { "http" };
    info!(logger, "console open"; "url" => format!("{scheme}://{addr}"));
    let serve = move || {
        let served = runtime.block_on(async {
            tokio::select! {
                served = serve_console(listener, &scheduler, &security, &stopping, &logger) => served,
                // A browser must not delay the end of the scheduler.
                () = stopping.asked() => Ok(()),
            }
        });
        if let Err(error) = served {
            warn!(logger, "the console ended"; "error" => %error);
        }
    };
    // The panic hook stops the process after a panic on this thread.
    Ok(Some(Thread::spawn("console", &Alarm::ignored(), serve)?))
}
