//! Looks at a cluster as a browser does, and presses buttons: they kill its leader, and split a region.

use std::io::{BufRead as _, BufReader, Lines, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A playground with a console.
struct Playground {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// The address of the console.
    address: String,
}

impl Playground {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-playground"));
        command.args(["--scheduler-port", "0", "--store-port", "0", "--console-port", "0"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("the binary is built");
        let input = child.stdin.take().expect("the pipe was requested");
        let output = child.stdout.take().expect("the pipe was requested");
        let mut output = BufReader::new(output).lines();
        let address = output
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| Some(line.split_once("in your browser: http://")?.1.to_owned()));
        let address = address.expect("the banner has the URL of the console");
        Playground { child, input, output, address }
    }

    /// Sends a request, and returns the connection with the response.
    fn send(&self, line: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).expect("the console listens");
        let request = format!("{line} HTTP/1.0\r\nHost: {}\r\n{headers}\r\n", self.address);
        stream.write_all(request.as_bytes()).expect("the console reads");
        stream
    }

    /// Sends a request, and returns the whole response.
    fn ask(&self, line: &str, headers: &str) -> String {
        let mut response = String::new();
        let read = self.send(line, headers).read_to_string(&mut response);
        read.expect("the response is text");
        response
    }

    /// Presses a button.
    fn press(&self, action: &str) {
        let line = format!("POST /console/{action}");
        let response = self.ask(&line, "X-TinyKV-Console: 1\r\n");
        assert!(response.starts_with("HTTP/1.0 204"), "{response}");
    }
}

/// Reads events until `find` matches one.
fn wait_for<T>(events: &mut impl Iterator<Item = String>, find: impl Fn(&str) -> Option<T>) -> T {
    events.find_map(|event| find(&event)).expect("the events do not end")
}

/// Returns the leader of the first region, if the event has one.
fn leader(event: &str) -> Option<u64> {
    let (_, rest) = event.split_once(r#""leader":"#)?;
    rest.split(['}', ',']).next()?.parse().ok()
}

#[test]
fn a_page_shows_the_new_leader_after_a_button_has_killed_the_old_one() {
    let mut playground = Playground::start();
    let page = playground.ask("GET /", "");
    assert!(page.starts_with("HTTP/1.0 200") && page.contains("<title>TinyKV</title>"), "{page}");
    assert!(page.contains("content-security-policy: default-src 'self'"), "{page}");

    let events = BufReader::new(playground.send("GET /console/events", "")).lines();
    let mut events = events.map_while(Result::ok).filter(|line| line.starts_with("data: {"));
    let old = wait_for(&mut events, leader);

    let kill = format!("POST /console/stores/{old}/kill");
    let foreign = "X-TinyKV-Console: 1\r\nOrigin: http://example.org\r\n";
    for headers in ["", foreign] {
        let rejected = playground.ask(&kill, headers);
        assert!(rejected.starts_with("HTTP/1.0 403"), "{rejected}");
    }
    playground.press(&format!("stores/{old}/kill"));
    let new = wait_for(&mut events, |event| leader(event).filter(|new| *new != old));
    assert_ne!(new, old);

    playground.press(&format!("stores/{old}/restart"));
    let part = format!(r#""store/{old}":"#);
    wait_for(&mut events, |event| {
        event.split_once(&part)?.1.contains(r#""state":"up""#).then_some(())
    });

    for (change, error) in [
        ("2/split", "region 2 has fewer than two keys, and cannot be split; write some keys first"),
        ("99/split", "there is no region 99; `regions` lists them"),
        ("2/leader/99", "there is no store 99; there are "),
    ] {
        let line = format!("POST /console/regions/{change}");
        let rejected = playground.ask(&line, "X-TinyKV-Console: 1\r\n");
        assert!(rejected.starts_with("HTTP/1.0 409") && rejected.contains(error), "{rejected}");
    }
    for key in ["a", "b"] {
        let written = playground.ask(&format!("PUT /v1/keys/{key}"), "");
        assert!(written.starts_with("HTTP/1.0 2"), "{written}");
    }
    playground.press("regions/2/split");
    wait_for(&mut events, |event| event.contains(r#""start":"b""#).then_some(()));
    playground.press("load/start");
    wait_for(&mut events, |event| event.contains(r#""has_load":true"#).then_some(()));
    playground.press("load/stop");
    wait_for(&mut events, |event| event.contains(r#""has_load":false"#).then_some(()));

    writeln!(playground.input, "quit").expect("the playground reads its input");
    let last = playground.output.map_while(Result::ok).last();
    assert_eq!(last.as_deref(), Some("stopped."));
    assert!(playground.child.wait().expect("the process is a child of this one").success());
}
