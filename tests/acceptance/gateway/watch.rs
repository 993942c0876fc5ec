//! Watches as server-sent events.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use tinykv_client::Client;

use super::Fixture;

/// Returns the lines of a response.
fn lines(fixture: &Fixture, target: &str, headers: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(&fixture.address).unwrap();
    // HTTP/1.0 has no chunks.
    write!(stream, "GET {target} HTTP/1.0\r\n{headers}\r\n").unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

/// Returns the `data` of each event.
fn events(fixture: &Fixture, target: &str, headers: &str) -> impl Iterator<Item = Value> + use<> {
    let lines = lines(fixture, target, headers);
    lines.filter_map(|line| Some(serde_json::from_str(line.strip_prefix("data: ")?).unwrap()))
}

#[test]
fn a_watch_continues_a_list_and_resumes_at_its_last_event() {
    let fixture = Fixture::start(&[]);
    let at = fixture.get("/v1/keys?prefix=fruit/").json()["at"].clone();
    let target = format!("/v1/watch?prefix=fruit/&since={}", at.as_str().unwrap());
    let mut watch = events(&fixture, &target, "");
    assert_eq!(watch.next().unwrap()["changes"], json!([]), "a progress notification");
    fixture.put("/v1/keys/other", "1");
    fixture.put("/v1/keys/fruit/apple", "red");
    let put = watch.find(|event| event["changes"] != json!([])).unwrap();
    assert_eq!(put["changes"], json!([{"key": "fruit/apple", "value": "red"}]));

    assert_eq!(fixture.send("DELETE", "/v1/keys/fruit/apple", &[], b"").status, 204);
    let header = format!("Last-Event-ID: {}\r\n", put["at"].as_str().unwrap());
    let delete = events(&fixture, &target, &header).next().unwrap();
    assert_eq!(delete["changes"], json!([{"key": "fruit/apple", "exists": false}]));
    let delete = events(&fixture, &format!("{target}&previous=true"), &header).next().unwrap();
    assert_eq!(delete["previous"], put["changes"]);

    fixture.get("/v1/watch?since=18446744073709551615").expect_problem(400, "invalid");
    fixture.gateway.terminate();
    assert!(watch.all(|event| event["at"].is_string()), "a signal ends the stream");
}

#[test]
fn a_delayed_watch_starts_with_a_progress_notification() {
    let mut fixture = Fixture::start(&[]);
    let at = fixture.get("/v1/keys").json()["at"].clone();
    fixture.cluster.kill_store(0);
    let mut watch = events(&fixture, &format!("/v1/watch?since={}", at.as_str().unwrap()), "");
    assert_eq!(watch.next().unwrap(), json!({"at": at, "changes": []}));
    fixture.cluster.start_store(0);
    fixture.put("/v1/keys/apple", "red");
    assert!(watch.any(|event| event["changes"][0]["key"] == "apple"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_event_beyond_the_memory_limit_says_what_to_do() {
    let fixture = Fixture::start(&["--set=limits.bytes=64MiB"]);
    let client = Client::connect(fixture.cluster.address()).await.unwrap();
    let since = client.timestamp().await.unwrap();
    let mut txn = client.begin().await.unwrap();
    for key in 'a'..='i' {
        txn.put(key.to_string(), vec![1; 4 << 20]).unwrap();
    }
    txn.commit().await.unwrap();
    let mut lines = lines(&fixture, &format!("/v1/watch?since={since}"), "");
    let outcome = lines.find(|line| line.contains("\"detail\"") || line == "event: commit");
    assert!(outcome.unwrap().contains("scan the range again"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stalled_watches_of_a_large_event_delay_nobody() {
    let fixture = Fixture::start(&["--set=limits.bytes=64MiB"]);
    let client = Client::connect(fixture.cluster.address()).await.unwrap();
    let target = format!("/v1/watch?since={}", client.timestamp().await.unwrap());
    let mut watches: Vec<_> = (0..20).map(|_| events(&fixture, &target, "")).collect();
    assert!(watches.iter_mut().all(|watch| watch.next().is_some()));
    // JSON needs six bytes for this character.
    let value = "\u{1}".repeat(2 << 20);
    for key in ["a", "b"] {
        assert_eq!(fixture.put(&format!("/v1/keys/{key}"), &value).status, 204);
        let event = watches[19].find(|event| event["changes"] != json!([])).unwrap();
        assert!(event["changes"] == json!([{"key": key, "value": value}]), "{}", event["detail"]);
    }
}
