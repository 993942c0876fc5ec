//! Looks at a cluster as a browser does, and presses buttons: they kill its leader, and split a region.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use test_support::cluster::Playground;

/// The console at this address.
struct Console(String);

impl Console {
    /// Sends a request, and returns the connection with the response.
    fn send(&self, line: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.0).expect("the console listens");
        let request = format!("{line} HTTP/1.0\r\nHost: {}\r\n{headers}\r\n", self.0);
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
    let playground = Playground::start(&[]);
    let console = Console(playground.console.replace("http://", ""));
    let page = console.ask("GET /", "");
    assert!(page.starts_with("HTTP/1.0 200") && page.contains("<title>TinyKV</title>"), "{page}");
    assert!(page.contains("content-security-policy: default-src 'self'"), "{page}");

    let events = BufReader::new(console.send("GET /console/events", "")).lines();
    let mut events = events.map_while(Result::ok).filter(|line| line.starts_with("data: {"));
    let old = wait_for(&mut events, leader);

    let kill = format!("POST /console/stores/{old}/kill");
    let foreign = "X-TinyKV-Console: 1\r\nOrigin: http://example.org\r\n";
    for headers in ["", foreign] {
        let rejected = console.ask(&kill, headers);
        assert!(rejected.starts_with("HTTP/1.0 403"), "{rejected}");
    }
    console.press(&format!("stores/{old}/kill"));
    let new = wait_for(&mut events, |event| leader(event).filter(|new| *new != old));
    assert_ne!(new, old);

    console.press(&format!("stores/{old}/restart"));
    let part = format!(r#""store/{old}":"#);
    wait_for(&mut events, |event| {
        event.split_once(&part)?.1.contains(r#""state":"up""#).then_some(())
    });

    for (change, error) in [
        ("4/split", "region 4 has fewer than two keys, and cannot be split; write some keys first"),
        ("99/split", "there is no region 99; `regions` lists them"),
        ("4/leader/99", "there is no store 99; there are "),
    ] {
        let line = format!("POST /console/regions/{change}");
        let rejected = console.ask(&line, "X-TinyKV-Console: 1\r\n");
        assert!(rejected.starts_with("HTTP/1.0 409") && rejected.contains(error), "{rejected}");
    }
    for key in ["a", "b"] {
        let written = console.ask(&format!("PUT /v1/keys/{key}"), "");
        assert!(written.starts_with("HTTP/1.0 2"), "{written}");
    }
    console.press("regions/4/split");
    wait_for(&mut events, |event| event.contains(r#""start":"b""#).then_some(()));
    console.press("load/start");
    wait_for(&mut events, |event| event.contains(r#""has_load":true"#).then_some(()));
    console.press("load/stop");
    wait_for(&mut events, |event| event.contains(r#""has_load":false"#).then_some(()));

    playground.quit();
}
