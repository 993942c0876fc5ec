//! Watches as server-sent events.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::Fixture;

/// Returns the `data` of each event.
fn events(fixture: &Fixture, target: &str, headers: &str) -> impl Iterator<Item = Value> + use<> {
    let mut stream = TcpStream::connect(&fixture.address).unwrap();
    // HTTP/1.0 has no chunks.
    write!(stream, "GET {target} HTTP/1.0\r\n{headers}\r\n").unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    lines.filter_map(|line| Some(serde_json::from_str(line.strip_prefix("data: ")?).unwrap()))
}

#[test]
fn a_watch_continues_a_list_and_resumes_at_its_last_event() {
    let fixture = Fixture::start(&[]);
    let at = fixture.get("/v1/keys?prefix=fruit/").json()["at"].clone();
    let target = format!("/v1/watch?prefix=fruit/&since={}", at.as_str().unwrap());
    let mut watch = events(&fixture, &target, "");
    assert_eq!(watch.next().unwrap()["changes"], json!([]), "a progress mark");
    fixture.put("/v1/keys/other", "1");
    fixture.put("/v1/keys/fruit/apple", "red");
    let put = watch.find(|event| event["changes"] != json!([])).unwrap();
    assert_eq!(put["changes"], json!([{"key": "fruit/apple", "value": "red"}]));

    assert_eq!(fixture.send("DELETE", "/v1/keys/fruit/apple", &[], b"").status, 204);
    let header = format!("Last-Event-ID: {}\r\n", put["at"].as_str().unwrap());
    let delete = events(&fixture, &target, &header).next().unwrap();
    assert_eq!(delete["changes"], json!([{"key": "fruit/apple", "exists": false}]));

    fixture.get("/v1/watch?since=18446744073709551615").expect_problem(400, "invalid");
    fixture.gateway.terminate();
    assert!(watch.all(|event| event["at"].is_string()), "a signal ends the stream");
}
