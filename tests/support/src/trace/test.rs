//! The page of a test: written if the test fails, or if `TRACE=1` is set.
//!
//! With `TRACE=1`, each event is also appended to the page at once. So there is a page even if the process is ended by
//! an endless loop, a stack overflow or a lack of memory. `make project` repeats such a test in this way.

#![expect(clippy::print_stderr, reason = "a failure says how to look into it")]

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Write as _;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Once;

use super::page::{Page, directory, row};
use super::{EVENTS_MAX, Kind, Recording};

const UNFINISHED: &str = "The test has not finished.\nAfter the last of these events, the code has looped, or has \
                          used up its stack or its memory.";

thread_local! {
    /// The message of the latest panic. A destructor cannot get it in another way.
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
    static IS_SILENT: Cell<bool> = const { Cell::new(false) };
}

/// The test that runs on this thread.
#[derive(Clone, Debug)]
pub struct Test {
    /// A name for its page.
    pub name: String,
    /// The command that runs only this test.
    pub command: String,
}

impl Test {
    /// Takes the test from the name of the thread.
    pub fn current() -> Self {
        let thread = std::thread::current();
        let path = thread.name().unwrap_or_default();
        // Several lessons may run a test that has no lesson in its name.
        let lesson = std::env::var("LESSON").map(|lesson| format!("project{lesson}::"));
        let path = match path.find("project") {
            Some(start) => path[start..].to_owned(),
            None => lesson.unwrap_or_default() + path.trim_start_matches("tests::"),
        };
        let command = match path.split_once("::") {
            Some((lesson, test)) if lesson.starts_with("project") => {
                format!("make {lesson} ONLY={test}")
            }
            Some(_) | None => format!("cargo test {path}"),
        };
        Test { name: path.replace("::", "-"), command }
    }

    /// Returns the run of this test with one seed.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        let name = format!("{}-{seed}", self.name);
        Test { name, command: format!("{} SEED={seed} SEEDS=1", self.command) }
    }

    /// Returns the path of a file beside the page of this test.
    pub fn path(&self, extension: &str) -> PathBuf {
        directory().join(format!("{}.{extension}", self.name))
    }
}

/// Where a recording is written.
#[derive(Debug)]
pub(super) struct TestPage {
    test: Test,
    noun: &'static str,
    /// The file to which each event is appended.
    stream: Option<File>,
}

impl TestPage {
    fn with<'a>(&'a self, headline: &'a str) -> Page<'a> {
        Page { name: &self.test.name, headline, replay: &self.test.command, noun: self.noun }
    }
}

impl Recording {
    /// Creates the recording of the current test. `noun` is the label of a lane.
    pub fn of_test(noun: &'static str) -> Self {
        Self::of(Test::current(), noun)
    }

    /// Creates the recording of a test.
    pub fn of(test: Test, noun: &'static str) -> Self {
        watch_panics();
        let mut recording = Recording::default();
        let mut page = TestPage { test, noun, stream: None };
        if is_traced() {
            page.stream = page.with(UNFINISHED).create(&recording).ok();
            eprintln!("the unfinished page: {}", page.with("").path().display());
        }
        recording.test_page = Some(page);
        recording
    }

    /// Lets the recording end without a page, because another run of the test writes one.
    pub fn discard_page(&mut self) {
        self.test_page = None;
    }

    pub(super) fn stream_last_event(&mut self) {
        let Some(mut page) = self.test_page.take_if(|page| page.stream.is_some()) else { return };
        if self.dropped > 0 && self.dropped.is_multiple_of(EVENTS_MAX as u64) {
            // The file must not grow without a limit.
            page.stream = page.with(UNFINISHED).create(self).ok();
        } else if let (Some(file), Some(event)) = (&mut page.stream, self.events.back()) {
            // The result of the test matters more than its page.
            let _ = file.write_all(row(event).as_bytes());
        }
        self.test_page = Some(page);
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let Some(page) = self.test_page.take() else { return };
        if std::thread::panicking() {
            let headline = LAST_PANIC.with_borrow(String::clone);
            self.text(Kind::Violation, headline.clone());
            eprintln!("replay with: {}\n{}", page.test.command, page.with(&headline).write(self));
        } else if is_traced() {
            eprintln!("{}", page.with("No rule was violated.").write(self));
        }
    }
}

/// Returns whether each run is recorded, and not only one that has failed.
pub fn is_traced() -> bool {
    setting("TRACE", 0) != 0
}

/// Returns the value of an environment variable, unless it is missing or empty.
pub fn setting<T: FromStr>(name: &str, otherwise: T) -> T {
    match std::env::var(name).ok().filter(|text| !text.is_empty()) {
        Some(text) => text.parse().unwrap_or_else(|_| panic!("{name} cannot be {text}")),
        None => otherwise,
    }
}

/// Returns `SEEDS` seeds from `SEED` on.
///
/// In a lesson, each seed is announced, so that `make project` knows the failing one however the process ends.
pub fn seeds() -> impl Iterator<Item = u64> {
    let first = setting("SEED", 1);
    let is_lesson = std::env::var_os("LESSON").is_some();
    (first..first + setting("SEEDS", 1)).inspect(move |seed| {
        if is_lesson {
            eprintln!("\nrunning seed {seed}");
        }
    })
}

/// Calls `play` for each of the [`seeds`]. A recording is slow, so only a seed that fails runs again with one.
pub fn for_each_seed(noun: &'static str, play: impl Fn(u64, Option<Recording>)) {
    for seed in seeds() {
        let play_recorded =
            || play(seed, Some(Recording::of(Test::current().with_seed(seed), noun)));
        if is_traced() {
            play_recorded();
        } else if let Err(panic) = catch_unwind(AssertUnwindSafe(|| play(seed, None))) {
            // The first run has printed the panic.
            if catch_silently(play_recorded).is_ok() {
                eprintln!("Seed {seed} has now passed. Does the code read a clock, or a HashMap?");
            }
            resume_unwind(panic);
        }
    }
}

/// Calls a function, and returns the message of its panic instead of printing it.
pub fn catch_silently(call: impl FnOnce()) -> Result<(), String> {
    watch_panics();
    let was_silent = IS_SILENT.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(call));
    IS_SILENT.set(was_silent);
    outcome.map_err(|_| LAST_PANIC.with_borrow(String::clone))
}

fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            LAST_PANIC
                .set(panic.payload_as_str().unwrap_or("A panic without a message.").to_owned());
            if !IS_SILENT.get() {
                print(panic);
            }
        }));
    });
}
