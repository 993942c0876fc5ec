//! Transactions over several requests.

use serde_json::json;

use super::Fixture;

impl Fixture {
    /// Begins a transaction, and returns its path.
    fn begin(&self) -> String {
        let begun = self.send("POST", "/v1/txns", &[], b"{}");
        assert_eq!(begun.status, 201, "{begun:?}");
        format!("/v1/txns/{}", begun.json()["id"].as_str().expect("the id is text"))
    }

    fn post(&self, target: &str) -> super::http::Response {
        self.send("POST", target, &[], b"")
    }
}

#[test]
fn a_transaction_lasts_over_several_requests() {
    let fixture = Fixture::start(&[]);
    fixture.put("/v1/keys/a", "1");
    let txn = fixture.begin();
    let keys = format!("{txn}/keys");
    let commit = format!("{txn}/commit");
    let rollback = format!("{txn}/rollback");
    assert_eq!(fixture.get(&format!("{keys}/a")).text(), "1");
    fixture.put(&format!("{keys}/b"), "2");
    assert_eq!(fixture.send("DELETE", &format!("{keys}?key=a"), &[], b"").status, 204);
    fixture.get(&format!("{keys}/a")).expect_problem(404, "not-found");
    let listed = fixture.get(&format!("{keys}?prefix=")).json();
    assert_eq!(listed, json!({"pairs": [{"key": "b", "value": "2"}], "next": null}));
    assert_eq!(fixture.get("/v1/keys/a").text(), "1", "others see the writes after the commit");
    for (method, key, condition) in [
        ("PUT", "b", "If-None-Match: *"),
        ("PUT", "a", "If-Match: *"),
        ("DELETE", "a", "If-Match: *"),
    ] {
        let response = fixture.send(method, &format!("{keys}/{key}"), &[condition], b"");
        response.expect_problem(412, "condition-failed");
    }

    let committed = fixture.post(&commit);
    assert_eq!(committed.status, 200, "{committed:?}");
    assert_eq!(fixture.post(&commit).json(), committed.json(), "a commit can be repeated");
    assert_eq!(fixture.get("/v1/keys/b").text(), "2");
    fixture.get("/v1/keys/a").expect_problem(404, "not-found");
    fixture.get(&format!("{keys}/b")).expect_problem(409, "transaction-ended");
    fixture.post(&rollback).expect_problem(409, "transaction-ended");
    conflicts_and_rollbacks(&fixture);
}

fn conflicts_and_rollbacks(fixture: &Fixture) {
    let late = fixture.begin();
    fixture.put("/v1/keys/b", "3");
    fixture.put(&format!("{late}/keys/b"), "4");
    for _ in 0..2 {
        fixture.post(&format!("{late}/commit")).expect_problem(409, "conflict");
    }
    assert_eq!(fixture.get("/v1/keys/b").text(), "3");

    let txn = fixture.begin();
    fixture.put(&format!("{txn}/keys/b"), "5");
    for _ in 0..2 {
        assert_eq!(fixture.post(&format!("{txn}/rollback")).status, 204);
    }
    assert_eq!(fixture.get("/v1/keys/b").text(), "3");
    fixture.get(&format!("{txn}/keys/b")).expect_problem(409, "rolled-back");
    fixture.post(&format!("{txn}/commit")).expect_problem(409, "rolled-back");
    fixture.get("/v1/txns/1/keys/b").expect_problem(404, "no-transaction");
    // The gateway cannot know whether there was a commit long ago, or on another gateway.
    for end in ["commit", "rollback"] {
        fixture.post(&format!("/v1/txns/1/{end}")).expect_problem(504, "outcome-unknown");
    }
}
