//! The HTML trace of a simulated run, as `make simulate SEED=n` writes it.

use serde_json::json;
use sim::store::{Counts, Scenario, play};

use super::driver::Browser;

/// The page must also be usable for a long run.
const EVENTS_MIN: u64 = 50_000;

/// The time in milliseconds that the page may take for a move of the slider.
const MOVE_MILLIS_MAX: f64 = 250.0;

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_long_simulation_shows_roles_messages_and_logs_at_every_step() {
    let run = |seed, lines| play(Scenario::default(), seed, lines).unwrap().0;
    // Some seeds have a single store, and so no messages.
    let is_long = |counts: Counts| counts.events >= EVENTS_MIN && counts.messages > EVENTS_MIN / 10;
    let seed = (1..100).find(|seed| is_long(run(*seed, 0).counts)).unwrap();
    let page = run(seed, 1).page.unwrap();
    let browser = Browser::start();
    browser.open(&format!("file://{}", page.strip_prefix("open in a browser: ").unwrap()));
    let script = "const slider = document.querySelector('input[type=range]');
        const [opened, last, seen] = [slider.valueAsNumber, Number(slider.max), new Set()];
        const parts = ['.lane .leader', '.lane .fault', '.entries .applied', '.statuses td',
            ...['entries', 'heartbeat', 'accepted'].map((kind) => `path.is-${kind}[d^=M]`)];
        const begin = performance.now();
        for (let move = 1; move <= 50; move += 1) {
            slider.value = Math.floor((last * move) / 50);
            slider.dispatchEvent(new Event('input'));
            document.body.getBoundingClientRect();
            for (const part of parts) if (document.querySelector(part)) seen.add(part);
        }
        const millis = (performance.now() - begin) / 50;
        document.querySelector('[aria-label=\"Previous fault\"]').click();
        return { opened, last, millis, missing: parts.filter((part) => !seen.has(part)),
            event: document.querySelector('.events span').className,
            fetched: performance.getEntriesByType('resource').length };";
    let found = browser.run(script);
    assert!(found["last"].as_u64().unwrap() >= EVENTS_MIN, "{found}");
    assert_eq!(found["opened"], found["last"]);
    assert_eq!([&found["missing"], &found["event"]], [&json!([]), &json!("fault")]);
    assert_eq!(found["fetched"], 0);
    assert!(found["millis"].as_f64().unwrap() < MOVE_MILLIS_MAX, "{found}");
}
