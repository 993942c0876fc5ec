//! Raw keys, and writes whose outcome is unknown.

use serde_json::json;

use super::Fixture;

#[test]
fn raw_keys_are_written_read_and_listed() {
    let mut fixture = Fixture::start(&[]);
    fixture.put("/v1/keys/a", "transactional");
    fixture.put("/v1/raw/a", "1");
    fixture.put("/v1/raw?key_base64=YgA=", "2");
    assert_eq!(fixture.get("/v1/raw/a").text(), "1");
    let page = fixture.get("/v1/raw?limit=1").json();
    assert_eq!(page["pairs"], json!([{"key": "a", "value": "1"}]));
    let cursor = page["next"].as_str().expect("there is more");
    let page = fixture.get(&format!("/v1/raw?cursor={cursor}")).json();
    assert_eq!(page, json!({"pairs": [{"key": "b\u{0}", "value": "2"}], "next": null}));
    fixture.put("/v1/raw/a?ttl=3600", "1");
    assert_eq!(fixture.get("/v1/raw/a").header("tinykv-ttl").map(str::len), Some(4));
    fixture.send("PUT", "/v1/keys/a?ttl=1", &[], b"").expect_problem(400, "invalid");
    assert_eq!(fixture.send("DELETE", "/v1/raw/a", &[], b"").status, 204);
    fixture.get("/v1/raw/a").expect_problem(404, "not-found");

    assert_eq!(fixture.get("/v1/keys/a").text(), "transactional");
    fixture.send("DELETE", "/v1/raw/a", &["If-Match: *"], b"").expect_problem(400, "invalid");
    fixture.get("/v1/raw/a?at=1").expect_problem(400, "invalid");

    // The store receives the write, and does not respond.
    fixture.cluster.store(0).pause();
    let unknown = fixture.send("PUT", "/v1/raw/a", &[], b"3");
    fixture.cluster.store(0).resume();
    unknown.expect_problem(504, "outcome-unknown");
}

#[test]
fn both_kinds_have_conditions_reverse_lists_and_batch_gets() {
    let fixture = Fixture::start(&[]);
    let pair = |key: &str| json!({"key": key, "value": "1"});
    for path in ["/v1/raw", "/v1/keys"] {
        for key in ["a", "b", "c", "d"] {
            let target = format!("{path}/{key}");
            let put = |condition: &str, value: &[u8]| {
                fixture.send("PUT", &target, &[condition], value).status
            };
            assert_eq!(put("If-Match: *", b"2"), 412);
            assert_eq!([put("If-None-Match: *", b"0"), put("If-None-Match: *", b"2")], [204, 412]);
            let same = format!("If-Match: {}", fixture.get(&target).tag());
            assert_eq!([put(&same, b"1"), put(&same, b"2")], [204, 412]);
        }
        let get = |query: &str| fixture.get(&format!("{path}?{query}"));
        let page = get("reverse=true&end=d&limit=1");
        assert_eq!(page.pairs(), [pair("c")]);
        let cursor = format!("cursor={}", page.json()["next"].as_str().expect("there is more"));
        assert_eq!(get(&cursor).pairs(), ["b", "a"].map(pair));
        assert_eq!(get("keys=d&keys=x&keys_base64=YQ&keys=d").pairs(), ["a", "d"].map(pair));
        for query in ["reverse=1", "keys=a&prefix=a", "keys="] {
            get(query).expect_problem(400, "invalid");
        }
    }
}
