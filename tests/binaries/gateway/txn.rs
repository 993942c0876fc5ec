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
    assert_eq!(run(&fixture, &create), json!({"held": true}));
    assert_eq!(run(&fixture, &create), json!({"held": false, "found": {"key": "a", "value": "1"}}));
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
    assert_eq!(run(&fixture, &replace), json!({"held": true}));
    fixture.get("/v1/keys/a").expect_problem(404, "not-found");

    send(&fixture, &json!({"put": [{"key": "a"}]})).expect_problem(400, "invalid");
    conditions_hold_at_the_commit(&fixture);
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
