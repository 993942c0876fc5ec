//! Counts the allocations and messages of the hot paths, and compares them with the recorded
//! counts. So the test detects a regression, on any machine and at any load.
//!
//! The test runs the paths in one thread, without faults, and in the same way each time. It fails
//! if a count has changed by more than a tenth in either direction: a lower count should be
//! recorded as well. `GATE=accept` in the environment records the new counts.

mod allocations;
mod plans;
mod store;
mod trio;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use coprocessor::Options;
use proto::kvrpcpb::Context;
use storage::{Changes, Standalone, Storage, Unlimited};
use util::Rng;

use trio::{ENTRY_BYTES, Wire};

#[global_allocator]
static ALLOCATOR: allocations::Counting = allocations::Counting;

/// The name of each measurement, and the count for one operation.
type Figures = BTreeMap<String, f64>;

/// The relative change that is allowed.
const TOLERANCE: f64 = 0.1;

#[test]
fn hot_path_counts_match_the_recorded_ones() {
    let mut now = Figures::new();
    raft(&mut now);
    store::puts(&mut now);
    plans(&mut now);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/benches/gate/figures.txt");
    if std::env::var("GATE").is_ok_and(|value| value == "accept") {
        std::fs::write(&path, render(&now)).expect("the figures can be written");
    }
    let before = parse(&std::fs::read_to_string(&path).expect("there are figures"));
    let moved = changed(&before, &now);
    assert!(
        moved.is_empty(),
        "these counts have changed; if the change is intended, run the test again with \
         GATE=accept:\n{}",
        moved.join("\n")
    );
}

/// Measures entries from the proposal until all three nodes have applied them. Messages are either
/// encoded or moved.
fn raft(figures: &mut Figures) {
    const ENTRIES: usize = 1 << 12;
    for (wire, how) in [(Wire::Moved, "moved"), (Wire::Encoded, "as bytes")] {
        for batch in [1, 32] {
            let mut group = trio::Trio::new(wire);
            group.run(ENTRIES, batch);
            let traffic = group.traffic();
            let count = allocations::count();
            let bytes = group.run(ENTRIES, batch);
            let count = allocations::count() - count;
            assert_eq!(
                bytes,
                (3 * ENTRIES * ENTRY_BYTES) as u64,
                "every node must apply every entry"
            );
            let name = format!("raft, batches of {batch}, messages {how}");
            let messages = group.traffic().messages - traffic.messages;
            let readys = group.traffic().readys - traffic.readys;
            for (what, count) in
                [("allocations", count), ("messages", messages), ("readys", readys)]
            {
                figures.insert(format!("{name}: {what}"), each(count, ENTRIES));
            }
        }
    }
}

/// Measures query plans on a table in memory, for a thousand rows.
fn plans(figures: &mut Figures) {
    const THOUSANDS: usize = 10;
    const ROWS: i64 = 10_000;
    let storage = Standalone::in_memory();
    let context = Context::default();
    let batch = plans::rows(0..ROWS, &mut Rng::new(1));
    store::now(storage.write(&context, Changes::blind(batch))).expect("memory does not fail");
    let reader = store::now(storage.snapshot(&context)).expect("memory does not fail");
    for (name, plan) in plans::PLANS {
        let request = plans::request(plan(), ROWS);
        let ask =
            || coprocessor::respond(&*reader, &request, Options::default(), &Unlimited, &|| None);
        let warm = ask().expect("memory does not fail");
        assert_eq!(warm.other_error, "");
        let count = allocations::count();
        assert_eq!(ask().expect("memory does not fail").data, warm.data);
        let count = allocations::count() - count;
        figures.insert(format!("plan, {name}: allocations"), each(count, THOUSANDS));
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts are small")]
fn each(count: u64, operations: usize) -> f64 {
    count as f64 / operations as f64
}

fn render(figures: &Figures) -> String {
    let mut text = String::new();
    for (name, figure) in figures {
        let _ = writeln!(text, "{name} = {figure:.4}");
    }
    text
}

fn parse(text: &str) -> Figures {
    let line = |line: &str| {
        let (name, figure) = line.rsplit_once(" = ").expect("a name and a figure");
        (name.to_owned(), figure.parse().expect("a figure"))
    };
    text.lines().map(line).collect()
}

/// Returns a message for each count that has changed.
fn changed(before: &Figures, now: &Figures) -> Vec<String> {
    let mut moved = Vec::new();
    for name in before.keys().chain(now.keys().filter(|name| !before.contains_key(*name))) {
        match (before.get(name), now.get(name)) {
            // Rounding and growing vectors change small counts by up to a hundredth.
            (Some(before), Some(now)) if (now - before).abs() <= (before * TOLERANCE).max(0.01) => {
            }
            (before, now) => moved.push(format!("  {name}: was {before:?}, is {now:?}")),
        }
    }
    moved
}

#[test]
fn a_figure_may_move_by_a_tenth() {
    let figures = |figure| Figures::from([("work".to_owned(), figure)]);
    for (before, now, is_moved) in
        [(10.0, 10.9, false), (10.0, 11.1, true), (10.0, 8.9, true), (0.0, 0.0005, false)]
    {
        assert_eq!(changed(&figures(before), &figures(now)).len(), usize::from(is_moved), "{now}");
    }
    assert_eq!(
        changed(&figures(1.0), &Figures::new()).len(),
        1,
        "a count that is no longer measured"
    );
    assert_eq!(changed(&Figures::new(), &figures(1.0)).len(), 1, "a new count");
    assert_eq!(parse(&render(&figures(1.5))), figures(1.5));
}
