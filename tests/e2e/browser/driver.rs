//! A browser that a test controls, over the protocol WebDriver.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

/// How long the driver may take for a response.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

/// How many drivers a test starts. The driver takes a port that is free for IPv4, and ends if it is not free for IPv6.
const DRIVERS_MAX: usize = 5;

/// Starts a driver. Returns its process and its port, or `None` if it ends at once.
fn start_driver() -> Option<(Child, String)> {
    let mut command = Command::new("chromedriver");
    let spawned = command.arg("--port=0").stdout(Stdio::piped()).spawn();
    let mut driver = spawned.expect("`make browser` installs chromedriver");
    let mut output = BufReader::new(driver.stdout.as_mut().expect("the pipe was requested"));
    let mut line = String::new();
    while output.read_line(&mut line).expect("the output is text") > 0 {
        if let Some((_, port)) = line.split_once("successfully on port ") {
            let port = port.trim().trim_end_matches('.').to_owned();
            return Some((driver, port));
        }
        line.clear();
    }
    driver.wait().expect("it is a child of this process");
    None
}

/// A browser with one page. It closes when this value is dropped.
pub(crate) struct Browser {
    driver: Child,
    address: String,
    session: String,
}

impl Browser {
    /// Starts a browser without a window.
    pub(crate) fn start() -> Self {
        let started = (0..DRIVERS_MAX).find_map(|_| start_driver());
        let (driver, port) = started.expect("each driver has ended at once");
        let address = format!("127.0.0.1:{port}");
        let mut browser = Browser { driver, address, session: "/session".to_owned() };
        // A test may run as root, for whom chromium has no sandbox.
        let options = json!({"args": ["--headless=new", "--no-sandbox", "--disable-gpu"]});
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": options}}});
        let created = browser.send("POST", "", &wanted);
        browser.session = format!("/session/{}", created["sessionId"].as_str().unwrap());
        browser
    }

    /// Opens a page, and waits until it is loaded.
    pub(crate) fn open(&self, url: &str) {
        self.send("POST", "/url", &json!({"url": url}));
    }

    /// Changes the size of the page.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        self.send("POST", "/window/rect", &json!({"width": width, "height": height}));
    }

    /// Runs a script in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.run_with(script, &[])
    }

    /// Runs a script with arguments.
    pub(crate) fn run_with(&self, script: &str, arguments: &[&str]) -> Value {
        self.send("POST", "/execute/sync", &json!({"script": script, "args": arguments}))
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let (address, session, body) = (&self.address, &self.session, body.to_string());
        let head = format!(
            "{method} {session}{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(address).expect("the driver listens");
        stream.set_read_timeout(Some(RESPONSE_MAX)).unwrap();
        stream.write_all([head, body].concat().as_bytes()).unwrap();
        let mut response = BufReader::new(stream);
        let (mut status, mut length) = (String::new(), 0);
        response.read_line(&mut status).expect("the driver responds");
        for line in
            response.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty())
        {
            let (name, value) = line.split_once(':').unwrap();
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut content = vec![0; length];
        response.read_exact(&mut content).unwrap();
        let mut content: Value = serde_json::from_slice(&content).unwrap();
        assert!(status.contains(" 200 "), "{method} {path}: {content}");
        content["value"].take()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.send("DELETE", "", &json!({}));
        }
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
