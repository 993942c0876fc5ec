//! Transactions over several requests.

use serde_json::json;

use super::World;

impl World {
    /// Begins a transaction, and returns its path.
    fn begin(&self) -> String {
        let begun = self.send("POST", "/v1/txns", &[], b"");
        assert_eq!(begun.status, 201, "{begun:?}");
        format!("/v1/txns/{}", begun.json()["id"].as_str().expect("the id is text"))
    }

    fn post(&self, target: &str) -> super::http::Response {
        self.send("POST", target, &[], b"")
    }
}

#[test]
fn a_transaction_lasts_over_several_requests() {
    let world = World::start(&[]);
    world.put("/v1/keys/a", "1");
    let txn = world.begin();
    let keys = format!("{txn}/keys");
    let commit = format!("{txn}/commit");
    let rollback = format!("{txn}/rollback");
    assert_eq!(world.get(&format!("{keys}/a")).text(), "1");
    world.put(&format!("{keys}/b"), "2");
    assert_eq!(world.send("DELETE", &format!("{keys}?key=a"), &[], b"").status, 204);
    world.get(&format!("{keys}/a")).expect_problem(404, "not-found");
    let listed = world.get(&format!("{keys}?prefix=")).json();
    assert_eq!(listed, json!({"pairs": [{"key": "b", "value": "2"}], "next": null}));
    assert_eq!(world.get("/v1/keys/a").text(), "1", "others see the writes after the commit");
    for (method, key, condition) in [
        ("PUT", "b", "If-None-Match: *"),
        ("PUT", "a", "If-Match: *"),
        ("DELETE", "a", "If-Match: *"),
    ] {
        let response = world.send(method, &format!("{keys}/{key}"), &[condition], b"9");
        response.expect_problem(412, "condition-failed");
    }

    let committed = world.post(&commit);
    assert_eq!(committed.status, 200, "{committed:?}");
    assert_eq!(world.post(&commit).json(), committed.json(), "a commit can be repeated");
    assert_eq!(world.get("/v1/keys/b").text(), "2");
    world.get("/v1/keys/a").expect_problem(404, "not-found");
    world.get(&format!("{keys}/b")).expect_problem(409, "transaction-ended");
    world.post(&rollback).expect_problem(409, "transaction-ended");
    conflicts_and_rollbacks(&world);
}

fn conflicts_and_rollbacks(world: &World) {
    let late = world.begin();
    world.put("/v1/keys/b", "3");
    world.put(&format!("{late}/keys/b"), "4");
    for _ in 0..2 {
        world.post(&format!("{late}/commit")).expect_problem(409, "conflict");
    }
    assert_eq!(world.get("/v1/keys/b").text(), "3");

    let txn = world.begin();
    world.put(&format!("{txn}/keys/b"), "5");
    for _ in 0..2 {
        assert_eq!(world.post(&format!("{txn}/rollback")).status, 204);
    }
    assert_eq!(world.get("/v1/keys/b").text(), "3");
    world.get(&format!("{txn}/keys/b")).expect_problem(409, "rolled-back");
    world.post(&format!("{txn}/commit")).expect_problem(409, "rolled-back");
    world.get("/v1/txns/1/keys/b").expect_problem(404, "no-transaction");
    // The gateway cannot know whether there was a commit long ago, or on another gateway.
    for end in ["commit", "rollback"] {
        world.post(&format!("/v1/txns/1/{end}")).expect_problem(504, "outcome-unknown");
    }
}
