//! A browser that a test controls, over the protocol WebDriver.
//!
//! The methods block, because `drop` must close the browser. So a test needs a runtime with several threads.

use std::error::Error;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use fantoccini::wd::Capabilities;
use fantoccini::{Client, ClientBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::timeout;

/// How long the driver may take for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Attempts to start a driver. The driver takes a port that is free for IPv4, and ends if it is not free for IPv6.
const DRIVERS_MAX: usize = 5;

/// Starts a driver. Returns its process and its port, or `None` if it ends immediately.
fn start_driver() -> Option<(Driver, String)> {
    let directory = TempDir::new().expect("the temporary directory is writable");
    let mut command = Command::new("chromedriver");
    command.env("TMPDIR", directory.path());
    let spawned = command.arg("--port=0").stdout(Stdio::piped()).spawn();
    let mut driver = spawned.expect("`make test SUITE=browser` installs chromedriver");
    let mut output = BufReader::new(driver.stdout.as_mut().expect("the pipe was requested"));
    let mut line = String::new();
    while output.read_line(&mut line).expect("the output is text") > 0 {
        if let Some((_, port)) = line.split_once("successfully on port ") {
            let port = port.trim().trim_end_matches('.').to_owned();
            return Some((Driver { process: driver, _directory: directory }, port));
        }
        line.clear();
    }
    driver.wait().expect("it is a child of this process");
    None
}

/// The process of a driver. It ends when this value is dropped.
struct Driver {
    process: Child,
    /// Holds the browser's profile, which a killed driver does not remove.
    _directory: TempDir,
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits for a response of the driver.
fn wait<T, E: Error + 'static>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Box<dyn Error>> {
    Ok(block_in_place(|| Handle::current().block_on(timeout(RESPONSE_TIMEOUT, request)))??)
}

/// A browser with one page. It closes when this value is dropped.
pub(crate) struct Browser {
    client: Client,
    _driver: Driver,
}

impl Browser {
    /// Starts a headless browser.
    pub(crate) fn start() -> Self {
        let started = (0..DRIVERS_MAX).find_map(|_| start_driver());
        let (driver, port) = started.expect("each driver has ended at once");
        // A test may run as root, for whom chromium has no sandbox.
        let options = json!({"args": ["--headless=new", "--no-sandbox", "--disable-gpu"]});
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(Capabilities::from_iter([("goog:chromeOptions".to_owned(), options)]));
        let client = wait(builder.connect(&format!("http://127.0.0.1:{port}")));
        Browser { client: client.expect("the browser starts"), _driver: driver }
    }

    /// Opens a page, and waits until it is loaded.
    pub(crate) fn open(&self, url: &str) {
        wait(self.client.goto(url)).expect("the page loads");
    }

    /// Changes the size of the page.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        wait(self.client.set_window_size(width, height)).expect("the window takes the size");
    }

    /// Runs a script in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.run_with(script, &[])
    }

    /// Runs a script with arguments.
    pub(crate) fn run_with(&self, script: &str, arguments: &[&str]) -> Value {
        let arguments = arguments.iter().copied().map(Value::from).collect();
        wait(self.client.execute(script, arguments)).expect("the script runs")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Also after a failed test, because the browser would outlive its driver.
        let closed = wait(self.client.clone().close());
        assert!(closed.is_ok() || std::thread::panicking(), "the browser stays open: {closed:?}");
    }
}
