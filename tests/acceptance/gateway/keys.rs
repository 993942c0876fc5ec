//! Single transactional keys, and lists of them.

use std::thread::scope;

use serde_json::{Value, json};

use super::Fixture;

#[test]
fn transactional_keys_are_written_read_and_listed() {
    let fixture = Fixture::start(&[]);
    single_keys(&fixture);
    unusual_keys(&fixture);
    timestamps(&fixture);
    pages(&fixture);
    conditions(&fixture);
    large_values(&fixture);
    rejections(&fixture);
}

fn single_keys(fixture: &Fixture) {
    fixture.get("/v1/keys/apple").expect_problem(404, "not-found");
    let written = fixture.put("/v1/keys/apple", "red");
    let read = fixture.get("/v1/keys/apple");
    assert_eq!((read.status, read.text()), (200, "red"));
    assert_eq!(read.header("content-type"), Some("application/octet-stream"));
    assert_eq!(read.tag(), written.tag());
    let tag = format!("If-None-Match: {}", read.tag());
    assert_eq!(fixture.send("GET", "/v1/keys/apple", &[&tag], b"").status, 304);
    for _ in 0..2 {
        assert_eq!(fixture.send("DELETE", "/v1/keys/apple", &[], b"").status, 204);
    }
    assert_eq!(fixture.get("/v1/keys/apple").status, 404);
    let again = fixture.put("/v1/keys/apple", "red");
    let put_if =
        |tags: &str| fixture.send("PUT", "/v1/keys/apple", &[&format!("If-Match: {tags}")], b"");
    put_if(written.tag()).expect_problem(412, "condition-failed");
    assert_eq!(put_if(&format!("{}, {}", written.tag(), again.tag())).status, 204);
}

fn unusual_keys(fixture: &Fixture) {
    fixture.put("/v1/keys/odd/a%2Fb%20c", "1");
    fixture.put("/v1/keys?key=odd/..", "2");
    fixture.put("/v1/keys?key_base64=b2RkL_8=", "3");
    assert_eq!(fixture.get("/v1/keys?key=odd/a/b+c").text(), "1");
    assert_eq!(fixture.get("/v1/keys/odd/%ff").text(), "3");
    let listed = fixture.get("/v1/keys?prefix=odd/");
    let expected = json!([
        {"key": "odd/..", "value": "2"},
        {"key": "odd/a/b c", "value": "1"},
        {"key_base64": "b2RkL_8=", "value": "3"},
    ]);
    assert_eq!((json!(listed.pairs()), &listed.json()["next"]), (expected, &Value::Null));
    let keys = fixture.get("/v1/keys?prefix=odd/.&keys_only=true").pairs();
    assert_eq!(keys, [json!({"key": "odd/.."})]);
    assert_eq!(fixture.send("DELETE", "/v1/keys?key=odd/..", &[], b"").status, 204);
    assert_eq!(fixture.get("/v1/keys?key=odd/..").status, 404);
}

fn timestamps(fixture: &Fixture) {
    let written = fixture.put("/v1/keys/time/a", "old");
    let at = written.tag().trim_matches('"');
    fixture.put("/v1/keys/time/a", "new");
    fixture.put("/v1/keys/time/b", "new");
    assert_eq!(fixture.get(&format!("/v1/keys/time/a?at={at}")).text(), "old");
    let listed = fixture.get(&format!("/v1/keys?prefix=time/&at={at}")).json();
    assert_eq!(
        listed,
        json!({"at": at, "pairs": [{"key": "time/a", "value": "old", "version": at}], "next": null})
    );
    fixture.get("/v1/keys/time/a?at=18446744073709551615").expect_problem(400, "invalid");
}

fn pages(fixture: &Fixture) {
    for number in 10..30 {
        fixture.put(&format!("/v1/keys/page/{number}"), "x");
    }
    let mut page = fixture.get("/v1/keys?start=page/11&end=page/28&limit=6");
    let mut found = Vec::new();
    let at = page.json()["at"].clone();
    // The cursor continues with the same state.
    fixture.put("/v1/keys/page/200", "x");
    loop {
        assert_eq!(page.json()["at"], at);
        assert!(page.pairs().len() <= 6);
        found.extend(page.pairs());
        let next = page.json()["next"].clone();
        let Some(cursor) = next.as_str() else { break };
        page = fixture.get(&format!("/v1/keys?limit=6&cursor={cursor}"));
    }
    let pair = |number| json!({"key": format!("page/{number}"), "value": "x"});
    assert_eq!(found, (11..28).map(pair).collect::<Vec<_>>());
}

/// Each writer increments the same counter with conditional writes.
fn conditions(fixture: &Fixture) {
    const WRITERS: usize = 4;
    const ROUNDS: usize = 10;
    let create = || fixture.send("PUT", "/v1/keys/count", &["If-None-Match: *"], b"0");
    assert_eq!(create().status, 204);
    create().expect_problem(412, "condition-failed");
    let add = || {
        let mut done = 0;
        while done < ROUNDS {
            let read = fixture.get("/v1/keys/count");
            let next = read.text().parse::<usize>().expect("a number") + 1;
            let condition = format!("If-Match: {}", read.tag());
            let next = next.to_string();
            match fixture.send("PUT", "/v1/keys/count", &[&condition], next.as_bytes()).status {
                204 => done += 1,
                status => assert_eq!(status, 412),
            }
        }
    };
    scope(|threads| (0..WRITERS).for_each(|_| drop(threads.spawn(add))));
    assert_eq!(fixture.get("/v1/keys/count").text(), (WRITERS * ROUNDS).to_string());
    let gone = fixture.send("DELETE", "/v1/keys/nothing", &["If-Match: *"], b"");
    gone.expect_problem(412, "condition-failed");
}

fn large_values(fixture: &Fixture) {
    const MAX: usize = 6 << 20;
    let value = "v".repeat(MAX);
    for key in ["a", "b", "c"] {
        fixture.put(&format!("/v1/keys/large/{key}"), &value);
    }
    assert_eq!(fixture.get("/v1/keys/large/a").body, value.as_bytes());
    let larger = vec![b'v'; MAX + 1];
    let rejected = fixture.send("PUT", "/v1/keys/large/a", &[], &larger);
    rejected.expect_problem(413, "too-large");
    // Two values fill a page, so the third is on the next one.
    let first = fixture.get("/v1/keys?prefix=large/");
    let next = first.json()["next"].clone();
    let cursor = next.as_str().expect("the page ends before the limit");
    let second = fixture.get(&format!("/v1/keys?cursor={cursor}"));
    assert!(first.pairs().len() < 3 && first.pairs().len() + second.pairs().len() == 3);
}

fn rejections(fixture: &Fixture) {
    let long = "k".repeat((8 << 10) + 1);
    fixture.send("PUT", &format!("/v1/keys/{long}"), &[], b"").expect_problem(400, "invalid");
    fixture.get("/v1/raw/apple").expect_problem(404, "not-found");
    fixture.get("/v1/keys?prefx=a").expect_problem(400, "invalid");
    fixture.get("/v1/keys?limit=0").expect_problem(400, "invalid");
    fixture.get("/v1/keys/100%").expect_problem(400, "invalid");
    fixture.get("/v1/nothing").expect_problem(404, "wrong-path");
    fixture.send("PUT", "/v1/keys", &[], b"x").expect_problem(400, "invalid");
    fixture.send("PATCH", "/v1/keys/a", &[], b"x").expect_problem(405, "wrong-method");
    let misled = fixture.send("GET", "/v1/keys/a", &["Host: example.org"], b"");
    misled.expect_problem(421, "wrong-host");
    let foreign = fixture.send("POST", "/v1/txn", &["Origin: http://example.org"], b"{}");
    foreign.expect_problem(403, "wrong-origin");
    let own = format!("Origin: http://{}", fixture.address);
    assert_eq!(fixture.send("POST", "/v1/txn", &[&own], b"{}").status, 200);
    assert_eq!(fixture.get("/v1/openapi.json").json()["openapi"], "3.1.0");
}
