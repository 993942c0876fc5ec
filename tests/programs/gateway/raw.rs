//! Raw keys, and writes whose outcome is unknown.

use serde_json::json;

use super::World;

#[test]
fn raw_keys_are_written_read_and_listed() {
    let mut world = World::start(&[]);
    world.put("/v1/keys/a", "transactional");
    world.put("/v1/raw/a", "1");
    world.put("/v1/raw?key_base64=YgA=", "2");
    assert_eq!(world.get("/v1/raw/a").text(), "1");
    let page = world.get("/v1/raw?limit=1").json();
    assert_eq!(page["pairs"], json!([{"key": "a", "value": "1"}]));
    let cursor = page["next"].as_str().expect("there is more");
    let page = world.get(&format!("/v1/raw?cursor={cursor}")).json();
    assert_eq!(page, json!({"pairs": [{"key": "b\u{0}", "value": "2"}], "next": null}));
    assert_eq!(world.send("DELETE", "/v1/raw/a", &[], b"").status, 204);
    world.get("/v1/raw/a").expect_problem(404, "not-found");

    assert_eq!(world.get("/v1/keys/a").text(), "transactional");
    world.send("PUT", "/v1/raw/a", &["If-Match: *"], b"").expect_problem(400, "invalid");
    world.get("/v1/raw/a?at=1").expect_problem(400, "invalid");

    // The store receives the write, and does not answer.
    world.cluster.store(0).pause();
    let unknown = world.send("PUT", "/v1/raw/a", &[], b"3");
    world.cluster.store(0).resume();
    unknown.expect_problem(504, "outcome-unknown");
}
