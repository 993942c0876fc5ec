//! Runs a test for each seed, and shows its first failure.

#![expect(clippy::print_stderr, reason = "a failure tells its history")]

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use test_support::trace::{Recording, Test, catch_silently, is_traced, setting};

use crate::shrink::{Orphans, replay, shrink};
use crate::simulation::{AnyEvent, AnySetup, History, HistoryOf, Simulation};
use crate::trace::Trace;

/// Lets `drive` choose the events of one run for each setup. `test` has the seed from which the setups are derived.
pub(crate) fn examine<W: Simulation>(
    test: &Test,
    setups: impl Iterator<Item = W::Setup>,
    drive: impl Fn(&mut W),
) {
    if setting("REPLAY", 0) != 0 {
        return show::<W>(test.clone(), &load::<W>(test));
    }
    let drive = |simulation: &mut W| {
        test_support::watchdog::feed();
        simulation.play(W::Event::BEGIN);
        drive(simulation);
    };
    let mut setups = setups.peekable();
    while let Some(setup) = setups.next() {
        let mut simulation = W::new(setup, is_traced().then(|| trace_of::<W>(test.clone())));
        let outcome = catch_silently(|| drive(&mut simulation));
        if outcome.is_err() || setups.peek().is_some() {
            simulation.record(|trace| trace.recording.discard_page());
        }
        let Err(message) = outcome else { continue };
        // Each of these repeats the failure with a page, and so panics.
        match shrink(setup, &simulation) {
            Some(history) => {
                save::<W>(test, &history);
                show::<W>(test.clone(), &history);
            }
            // An expectation of the test itself has failed, which needs all its steps.
            None => drive(&mut W::new(setup, Some(trace_of::<W>(test.clone())))),
        }
        panic!(
            "{message}\nThe same run has then passed. Does the code read a clock, or a HashMap?"
        );
    }
}

/// Plays a history, and tells it if it fails.
fn show<W: Simulation>(mut test: Test, history: &HistoryOf<W>) {
    test.command.push_str(" REPLAY=1");
    let mut simulation = W::new(history.setup, Some(trace_of::<W>(test)));
    let mut recovery = usize::MAX;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let events = history.events.iter().copied().enumerate();
        replay(&mut simulation, history.setup, events, Orphans::Skip);
        recovery = simulation.events().len();
        if history.has_recovery {
            simulation.recover();
        }
    }));
    if let Err(panic) = outcome {
        let states = simulation.describe();
        let size = history.setup.size();
        simulation.record(|trace| eprintln!("{}", trace.text(W::MEMBER, size, recovery, states)));
        resume_unwind(panic);
    }
}

fn trace_of<W: Simulation>(test: Test) -> Trace {
    Trace::new(Recording::of(test, W::MEMBER))
}

fn save<W: Simulation>(test: &Test, history: &HistoryOf<W>) {
    let path = test.path("txt");
    let directory = path.parent().expect("it is in a directory");
    let written =
        fs::create_dir_all(directory).and_then(|()| fs::write(&path, history.to_string()));
    if let Err(error) = written {
        eprintln!("cannot write {}: {error}", path.display());
    }
}

fn load<W: Simulation>(test: &Test) -> HistoryOf<W> {
    let path = test.path("txt");
    let history = fs::read_to_string(&path).ok().and_then(|text| History::parse(&text));
    history.unwrap_or_else(|| {
        panic!("{} has no history of a failure. Run the test without REPLAY.", path.display())
    })
}
