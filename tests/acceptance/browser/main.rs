//! Uses the console as people do: in a browser, with its pages and buttons.
//!
//! `make test SUITE=browser` runs it with Debian's chromium.

mod driver;
mod large;
mod trace;

use std::time::Duration;

use test_support::cluster::Playground;
use test_support::wait::eventually;
use util::clock::{Clock as _, SystemClock};

use self::driver::Browser;

/// How long a page may take to show a leader that the scheduler knows. The election does not count, because each split
/// vote adds another election timeout.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the store that leads the first region, as the page shows it.
fn leader(browser: &Browser) -> Option<String> {
    let script = "const link = document.querySelector('td a[href=\"/regions/4\"]');
        return link && link.closest('tr').cells[3].textContent";
    browser.run(script).as_str()?.strip_prefix("store ").map(str::to_owned)
}

/// Returns the store that leads the only region, as the scheduler knows it.
fn reported_leader(playground: &mut Playground) -> Option<String> {
    let table = playground.run("leaders");
    let store: u64 = table.split_whitespace().last()?.parse().ok()?;
    Some(store.to_string())
}

/// Presses the button with this text in the row of a store.
fn press(browser: &Browser, store: &str, button: &str) {
    let script = "const row = [...document.querySelectorAll('tr')].find((row) =>
            row.cells[0].textContent === arguments[0] && row.querySelector('button'));
        [...row.querySelectorAll('button')].find((it) => it.textContent === arguments[1]).click();";
    browser.run_with(script, &[store, button]);
}

/// Presses the first button with this text.
fn press_any(browser: &Browser, button: &str) {
    let script = "[...document.querySelectorAll('button')]
        .find((it) => it.textContent === arguments[0]).click()";
    browser.run_with(script, &[button]);
}

/// Waits until the page contains a text.
async fn text(browser: &Browser, text: &str) {
    eventually(text, async || {
        let page = browser.run("return document.querySelector('main').innerText");
        page.as_str().unwrap().contains(text).then_some(())
    })
    .await;
}

/// Returns whether the chart shows any write. `None` before its first point.
fn has_writes(browser: &Browser) -> Option<bool> {
    // The height of a line without writes is 100.0 everywhere.
    let script = "const line = document.querySelector('.plot .writes')?.getAttribute('d');
        return line ? /,(?!100\\.0)/.test(line) : null";
    browser.run(script).as_bool()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_writes_a_key_kills_a_leader_and_sees_the_cluster_heal() {
    let mut playground = Playground::start(&[]);
    let browser = Browser::start();
    browser.open(&playground.console);
    let headline = || browser.run("return document.querySelector('h1').textContent");
    eventually("a healthy cluster", async || {
        headline().as_str().is_some_and(|text| text.starts_with("Healthy.")).then_some(())
    })
    .await;
    // The chart shows what is new since its first measurement.
    assert!(!eventually("the first point of the chart", async || has_writes(&browser)).await);

    browser.open(&format!("{}/data", playground.console));
    browser.run(
        "document.querySelector('#key').value = 'fruit/apple';
        document.querySelector('#value').value = 'red\\nand green';
        document.querySelector('.editor button').click();",
    );
    text(&browser, "fruit/apple").await;

    browser.open(&playground.console);
    eventually("the write in the chart", async || has_writes(&browser).filter(|it| *it)).await;
    let old = eventually("a leader", async || leader(&browser)).await;
    press(&browser, &old, "Kill");
    let is_new = |store: &String| *store != old;
    eventually("an election", async || reported_leader(&mut playground).filter(is_new)).await;
    let elected = SystemClock.now();
    eventually("its winner on the page", async || leader(&browser).filter(is_new)).await;
    let waited = SystemClock.now().since(elected);
    assert!(waited <= NEW_LEADER_TIMEOUT, "the page showed the new leader after {waited:?}");
    press(&browser, &old, "Restart");
    eventually("the cluster to heal", async || {
        headline().as_str().is_some_and(|text| text.starts_with("Healthy.")).then_some(())
    })
    .await;
}

/// Writes a key, and returns what the heat map says of the latest block, which it shows after the key End.
fn write_and_look(browser: &Browser) -> String {
    let script = "fetch('/v1/keys?key=hot', { method: 'PUT', body: 'value' });
        const map = document.querySelector('.heat-map');
        map.dispatchEvent(new KeyboardEvent('keydown', { key: 'End' }));
        return map.getAttribute('aria-valuetext')";
    browser.run(script).as_str().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_writes_is_hot() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    browser.open(&format!("{}/heat", playground.console));
    let text = eventually("a block with writes", async || {
        let text = write_and_look(&browser);
        (text.contains("writes/s") && !text.contains(" 0 writes/s")).then_some(text)
    })
    .await;
    assert!(text.starts_with("the first key to the last key "), "{text}");
    let shown = "return document.querySelector('.heat-map [class^=heat-][d^=M]') !== null
        && document.querySelector('td a[href=\"/regions/4\"]') !== null";
    assert_eq!(browser.run(shown).as_bool(), Some(true), "the map and the table show the region");
}

/// Returns the changes in the snapshot that the page of a region shows.
fn changes(browser: &Browser) -> String {
    let text = browser.run("return document.querySelector('.changes').textContent");
    text.as_str().unwrap().to_owned()
}

/// Writes a key, and waits until the page of the region has one more snapshot.
async fn write_key(browser: &Browser, key: &str) {
    let moments = || browser.run("return document.querySelector('.steps input').max").to_string();
    let before = moments();
    let write = "window.written = false;
        fetch('/v1/keys/' + arguments[0], { method: 'PUT', body: 'x' }).then(() => { window.written = true; })";
    browser.run_with(write, &[key]);
    eventually("the write and its moment", async || {
        let is_written = browser.run("return window.written").as_bool() == Some(true);
        (is_written && moments() != before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_student_pauses_a_region_and_steps_through_a_write() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    browser.open(&format!("{}/regions/4", playground.console));
    eventually("the first moment", async || (!changes(&browser).is_empty()).then_some(())).await;
    write_key(&browser, "a").await;
    write_key(&browser, "b").await;
    press_any(&browser, "Pause");
    let paused = changes(&browser);
    let entries = "return document.querySelector('.messages .is-entries').getAttribute('d')";
    assert_ne!(
        browser.run(entries).as_str(),
        Some(""),
        "the leader has sent the entries of the write"
    );
    write_key(&browser, "c").await;
    assert_eq!(changes(&browser), paused);

    press_any(&browser, "Step back");
    let earlier = changes(&browser);
    assert_ne!(earlier, paused);
    let key = "document.body.dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowRight', bubbles: true }))";
    browser.run(key);
    assert_eq!(changes(&browser), paused);
    press_any(&browser, "Live");
    assert_ne!(changes(&browser), paused);
}

#[tokio::test(flavor = "multi_thread")]
async fn buttons_run_a_load_and_split_a_region() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    browser.open(&format!("{}/regions/4", playground.console));
    text(&browser, "leads in term").await;
    press_any(&browser, "Split in the middle");
    text(&browser, "Region 4 has fewer than two keys, and cannot be split; write some keys first.")
        .await;
    write_key(&browser, "a").await;
    write_key(&browser, "b").await;
    press_any(&browser, "Split in the middle");
    text(&browser, "Region 4 the first key to b").await;
    text(&browser, "Next region").await;

    browser.open(&playground.console);
    text(&browser, "Run a load").await;
    press_any(&browser, "Run a load");
    text(&browser, "Stop the load").await;
    press_any(&browser, "Stop the load");
    text(&browser, "Run a load").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_pages_fit_phones_laptops_and_large_screens() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    for width in [360, 768, 1280, 2560] {
        browser.resize(width, 1000);
        for page in ["", "/heat", "/data", "/regions/4"] {
            browser.open(&format!("{}{page}", playground.console));
            eventually("a page with data", async || {
                browser
                    .run("return document.querySelector('.card table') !== null")
                    .as_bool()
                    .filter(|it| *it)
            })
            .await;
            let too_wide = browser.run(
                "return [...document.querySelectorAll('.card :not(thead, thead *)')].filter((part) => {
                    const [inner, outer] = [part, part.closest('.card')].map((it) => it.getBoundingClientRect());
                    return inner.width > 1 && inner.height > 1 && inner.right > outer.right + 0.5;
                }).map((part) => part.outerHTML.slice(0, 100))",
            );
            assert_eq!(too_wide.as_array().map(Vec::len), Some(0), "{page} at {width}: {too_wide}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_student_cuts_off_a_leader_adds_a_store_and_moves_a_replica() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    browser.open(&playground.console);
    let old = eventually("a leader", async || leader(&browser)).await;
    press(&browser, &old, "Cut off");
    text(&browser, &format!("Store {old} is cut off.")).await;
    let new =
        eventually("another leader", async || leader(&browser).filter(|new| *new != old)).await;
    browser.open(&format!("{}/regions/4", playground.console));
    // The old leader does not know that there is another one, until its lease has ended.
    let role = "const row = [...document.querySelectorAll('tr')].find((row) => row.cells[0].textContent === arguments[0]);
        return row && row.cells[1].textContent";
    let role = |store: &str| browser.run_with(role, &[store]).as_str().map(str::to_owned);
    let is_alone = |role: &String| role == "candidate" || role == "old leader";
    eventually("a peer without its group", async || role(&old).filter(is_alone)).await;
    press(&browser, &old, "Connect");
    eventually("a follower", async || role(&old).filter(|role| role == "follower")).await;

    browser.open(&playground.console);
    text(&browser, "Add a store").await;
    press_any(&browser, "Add a store");
    text(&browser, "4 stores").await;
    press(&browser, &new, "Slow down");
    text(&browser, "Speed up").await;
    press(&browser, &new, "Speed up");
    browser.open(&format!("{}/regions/4", playground.console));
    let moves = "return [...document.querySelectorAll('button')].map((it) => it.textContent)
        .find((name) => name.startsWith('Move to '))";
    let moves =
        eventually("a free store", async || browser.run(moves).as_str().map(str::to_owned)).await;
    let added = moves.trim_start_matches("Move to ").to_owned();
    // The scheduler rejects a replica move while others are not up to date.
    let again = "[...document.querySelectorAll('button')]
        .find((it) => it.textContent === arguments[0])?.click()";
    eventually("the replica on the new store", async || {
        browser.run_with(again, &[&moves]);
        role(&added)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_page_shows_one_kind_of_keys_at_a_time() {
    let playground = Playground::start(&[]);
    let browser = Browser::start();
    let page = format!("{}/data", playground.console);
    browser.open(&page);
    let write = "return fetch(arguments[0], { method: 'PUT', body: 'x' }).then((it) => it.ok)";
    assert_eq!(browser.run_with(write, &["/v1/raw/quince"]), true);
    browser.open(&page);
    text(&browser, "There are no transactional keys yet.").await;
    browser.open(&format!("{page}?raw=true"));
    text(&browser, "quince").await;
    assert_eq!(browser.run("return document.getElementById('raw').checked"), true);
}
