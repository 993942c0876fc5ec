//! Transactions with conditions.

use std::thread::scope;

use serde_json::{Value, json};

use super::Fixture;
use super::http::Response;

fn send(fixture: &Fixture, transaction: &Value) -> Response {
    fixture.send("POST", "/v1/txn", &[], transaction.to_string().as_bytes())
}

fn run(fixture: &Fixture, transaction: &Value) -> Value {
    let response = send(fixture, transaction);
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

#[test]
fn transaction_is_atomic() {
    let fixture = Fixture::start(&[]);
    let create = json!({
        "if": [{"key": "a", "exists": false}],
        "put": [{"key": "a", "value": "1"}, {"key_base64": "_w==", "value_base64": "_g=="}],
    });
    let version = run(&fixture, &create)["version"].clone();
    let found = json!({"key": "a", "value": "1", "version": version});
    assert_eq!(run(&fixture, &create), json!({"held": false, "found": found}));
    assert_eq!(fixture.get("/v1/keys/a").tag(), version.to_string());
    let add = json!({"if": [found], "add": [{"key": "n", "by": -2}]});
    assert_eq!(
        [run(&fixture, &add), run(&fixture, &add)].map(|it| it["sums"][0].clone()),
        ["-2", "-4"]
    );
    send(&fixture, &json!({"add": [{"key_base64": "_w==", "by": 1}]}))
        .expect_problem(400, "invalid");
    send(&fixture, &json!({"delete": [{"key": "a"}, {"key": "a"}]})).expect_problem(400, "invalid");
    assert_eq!(fixture.get("/v1/keys/%ff").body, b"\xfe");
    let replace = json!({
        "if": [{"key": "a", "value": "1"}, {"key": "b", "exists": true}],
        "delete": [{"key": "a"}],
    });
    assert_eq!(
        run(&fixture, &replace),
        json!({"held": false, "found": {"key": "b", "exists": false}})
    );
    fixture.put("/v1/keys/b", "2");
    assert_eq!(run(&fixture, &replace)["held"], true);
    fixture.get("/v1/keys/a").expect_problem(404, "not-found");

    send(&fixture, &json!({"put": [{"key": "a"}]})).expect_problem(400, "invalid");
    conditions_hold_at_the_commit(&fixture);
    only_a_serializable_transaction_notices_a_phantom(&fixture);
    too_many_reads_are_no_conflict(&fixture);
}

fn too_many_reads_are_no_conflict(fixture: &Fixture) {
    let begun = fixture.send("POST", "/v1/txns?serializable=true", &[], b"");
    let txn = format!("/v1/txns/{}", begun.json()["id"].as_str().unwrap());
    let long = "k".repeat(4000);
    for number in 0..140 {
        assert_eq!(fixture.get(&format!("{txn}/keys/{long}{number}")).status, 404);
    }
    fixture.put(&format!("{txn}/keys/mine"), "");
    fixture.send("POST", &format!("{txn}/commit"), &[], b"").expect_problem(400, "invalid");
}

fn only_a_serializable_transaction_notices_a_phantom(fixture: &Fixture) {
    for (serializable, status) in [(false, 200), (true, 409)] {
        let begun =
            fixture.send("POST", &format!("/v1/txns?serializable={serializable}"), &[], b"");
        let txn = format!("/v1/txns/{}", begun.json()["id"].as_str().unwrap());
        let count = fixture.get(&format!("{txn}/keys?prefix={serializable}/&count=true"));
        assert_eq!(count.json()["count"], 0);
        fixture.put(&format!("{txn}/keys/{serializable}/mine"), "");
        fixture.put(&format!("/v1/keys/{serializable}/other"), "");
        let commit = fixture.send("POST", &format!("{txn}/commit"), &[], b"");
        assert_eq!((commit.status, commit.text().contains("true/other")), (status, serializable));
    }
}

/// Of two transactions that each check what the other one writes, only one may succeed.
fn conditions_hold_at_the_commit(fixture: &Fixture) {
    for round in 0..20 {
        let take = |mine: &str, other: &str| {
            let key = |name| format!("{name}{round}");
            let transaction = json!({
                "if": [{"key": key(other), "exists": false}],
                "put": [{"key": key(mine), "value": ""}],
            });
            run(fixture, &transaction)["held"] == json!(true)
        };
        let (left, right) = scope(|threads| {
            let left = threads.spawn(|| take("left", "right"));
            let right = take("right", "left");
            (left.join().expect("it does not panic"), right)
        });
        assert!(left != right, "round {round}: {left} {right}");
    }
}
