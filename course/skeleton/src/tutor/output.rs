//! Turns the output of a test into what a student needs.

use std::fs;
use std::path::Path;

/// The beginning of the line that names the page of a trace.
pub(super) const PAGE: &str = "open in a browser: ";

/// The beginning of the line with which a test announces each seed.
pub(super) const SEED: &str = "running seed ";

/// The beginning of the line with which a test reports a score.
pub(super) const SCORE: &str = "Score: ";

const UNFINISHED_PAGE: &str = "the unfinished page: ";
const FAILED_AT: &str = "Failed at ";
const STUCK: &str = "The test is stuck";
const OUT_OF_MEMORY: &str = "memory allocation";
const OVERFLOW: &str = "overflowed its stack";

/// The beginnings of lines that say nothing. The last two are long texts that a golden script compares.
const NOISE: [&str; 7] = [
    SEED,
    "stack backtrace:",
    "running 1 test",
    "note: Some details",
    "note: run with",
    "left: `\"",
    "right: `\"",
];

/// The number of frames of a backtrace that are shown, in the components and in the test.
const FRAMES_MAX: usize = 3;

const WIDTH: usize = 120;
const LINE_CHARS_MAX: usize = 10_000;
const REASON_CHARS_MAX: usize = 150;

/// Returns the lines that matter. `package` is the directory of the test, relative to `root`.
pub(super) fn shorten(output: &str, root: &Path, package: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut backtrace = Backtrace::default();
    for line in without_summary(&without_colors(output)).lines() {
        if ["stack backtrace:", STUCK, OUT_OF_MEMORY].iter().any(|it| line.starts_with(it)) {
            backtrace.shown = [0; 2];
        }
        let indented = line.strip_prefix(' ').map(str::trim_start);
        let frame = indented.and_then(|text| text.split_once(": "));
        if let Some((_, symbol)) = frame.filter(|(number, _)| number.parse::<u32>().is_ok()) {
            function_name(symbol).clone_into(&mut backtrace.function);
        } else if let Some(place) = indented.and_then(|text| text.strip_prefix("at ")) {
            let place = relative(Path::new(place), root, package);
            lines.extend(place.and_then(|place| backtrace.line(place)));
        } else if let Some((_, place)) =
            line.strip_prefix("thread ").and_then(|it| it.split_once(" panicked at "))
        {
            place.trim_end_matches(':').clone_into(&mut backtrace.last_place);
            lines.push(format!("{FAILED_AT}{place}"));
        } else if line.starts_with("Differences (") {
            lines.push("Differences (- is expected, + is yours):".to_owned());
        } else if !is_noise(line) {
            let after_name = line.strip_prefix("test ").and_then(|it| it.split_once(" ... "));
            let line = after_name.map_or(line, |(_, rest)| rest);
            lines.extend((!line.is_empty()).then(|| line.chars().take(LINE_CHARS_MAX).collect()));
        }
    }
    lines
}

/// Cuts off what the test harness prints at the end. The student's code may have printed "ok" or "FAILED" before.
fn without_summary(output: &str) -> &str {
    let summaries = ["FAILED\n\nfailures:\n", "ok\n\ntest result: "];
    let start = summaries.iter().filter_map(|summary| output.rfind(summary)).max();
    &output[..start.unwrap_or(output.len())]
}

fn is_noise(line: &str) -> bool {
    // The golden script library advises to overwrite the expected text.
    NOISE.iter().any(|noise| line.trim_start().starts_with(noise))
        || line.contains("UPDATE_GOLDENFILES")
        || line.contains(UNFINISHED_PAGE)
}

fn without_colors(output: &str) -> String {
    let mut parts = output.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
    first.into_iter().chain(rest).collect()
}

/// Selects the frames of a backtrace.
#[derive(Default)]
struct Backtrace {
    /// The function of the current frame.
    function: String,
    last_place: String,
    /// The number of frames so far, in the components and in tests.
    shown: [usize; 2],
}

impl Backtrace {
    fn line(&mut self, place: String) -> Option<String> {
        let is_support = ["tests/support", "course/judge/src", "course/coordinator/src"]
            .iter()
            .any(|it| place.starts_with(it))
            || place.contains("fixture.rs");
        // The C library also has relative paths.
        if is_support || !place.contains(".rs:") || place == self.last_place {
            return None;
        }
        let shown = &mut self.shown[usize::from(place.contains("tests/"))];
        *shown += 1;
        if *shown > FRAMES_MAX {
            return None;
        }
        self.last_place = place;
        let separator = if self.function.is_empty() { "" } else { ", in " };
        Some(format!("    at {}{separator}{}", self.last_place, self.function))
    }
}

/// Returns a place relative to the root, or `None` if it is in a library.
fn relative(place: &Path, root: &Path, package: &Path) -> Option<String> {
    let in_package = place.strip_prefix(".").map(|rest| package.join(rest));
    let place = in_package.or_else(|_| place.strip_prefix(root).map(Path::to_owned));
    Some(place.ok()?.display().to_string())
}

/// Returns the name in a symbol, without its path, its closures and its type arguments.
fn function_name(symbol: &str) -> &str {
    let mut name = symbol;
    if name.ends_with('>') {
        name = name.split('<').next().unwrap_or_default();
    }
    name = name.split('{').next().unwrap_or_default();
    name.trim_end_matches("::").rsplit("::").next().unwrap_or_default()
}

/// Returns why the process of a test has ended without a panic, and where.
pub(super) fn abort(lines: &[String]) -> Option<String> {
    let why = lines.iter().find_map(|line| {
        if line.starts_with(STUCK) {
            return Some("stuck");
        }
        if line.contains(OVERFLOW) {
            return Some(OVERFLOW);
        }
        line.starts_with(OUT_OF_MEMORY).then_some(line.as_str())
    })?;
    let place = lines.iter().find_map(|line| line.strip_prefix("    at "));
    Some(place.map_or_else(|| why.to_owned(), |place| format!("{why} at {place}")))
}

/// Returns one short line that says why a test has failed. `expected` is the comment of the test.
pub(super) fn reason(lines: &[String], expected: Option<&str>) -> Option<String> {
    let panic = || {
        let message = lines.iter().skip_while(|line| !line.starts_with(FAILED_AT)).nth(1)?;
        let printed = lines.iter().find_map(|line| line.strip_prefix("Expected: "));
        // The text of an assertion does not say what the test is about.
        let explanation = expected.or(printed).filter(|_| message.starts_with("assertion"));
        Some(explanation.unwrap_or(message).to_owned())
    };
    let reason = abort(lines).or_else(panic)?;
    if reason.chars().count() <= REASON_CHARS_MAX {
        return Some(reason);
    }
    Some(reason.chars().take(REASON_CHARS_MAX - 4).chain(" ...".chars()).collect())
}

/// Returns the line that names the page of a traced run that has not ended.
pub(super) fn unfinished_page(output: &str) -> Option<String> {
    let (_, rest) = output.rsplit_once(UNFINISHED_PAGE)?;
    Some(format!("{PAGE}{}", rest.lines().next()?))
}

/// Returns the comment above a test, which says what it expects and why.
pub(super) fn expectation(package: &Path, test: &str) -> Option<String> {
    let (module, function) = test.rsplit_once("::")?;
    let module = module.replace("::", "/");
    let mut files = Vec::new();
    for module in Path::new(&module).ancestors().filter(|it| !it.as_os_str().is_empty()) {
        for directory in ["src", ".", "tests", "tests/served", "tests/shards", "tests/stages"] {
            let path = package.join(directory).join(module);
            files.extend([path.with_extension("rs"), path.join("mod.rs")]);
        }
    }
    comment_of(&files.iter().find_map(|file| fs::read_to_string(file).ok())?, function)
}

fn comment_of(source: &str, function: &str) -> Option<String> {
    let lines: Vec<&str> = source.lines().map(str::trim_start).collect();
    let head = format!("fn {function}(");
    let is_test = |pair: &[&str]| {
        pair[0].starts_with("#[") && pair[0].contains("test") && pair[1].contains(&head)
    };
    let attribute = lines.windows(2).position(is_test)?;
    let mut comment: Vec<_> =
        lines[..attribute].iter().rev().map_while(|line| line.strip_prefix("/// ")).collect();
    comment.reverse();
    (!comment.is_empty()).then(|| comment.join(" "))
}

/// Breaks a text into lines.
pub(super) fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => line.extend([" ", word]),
            Some(_) | None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANIC: &str = "
running 1 test
test tests::project2aa::votes ... \x1b[1mnode 1\x1b[0m campaigns
ok
FAILED

thread 'main' (7) panicked at components/raft/src/timer.rs:9:5:
assertion failed: is_due
stack backtrace:
   0: core::panicking::panic
             at /rustc/library/core/src/panicking.rs:80:14
   1: raft::timer::ElectionTimer::tick
             at ./src/timer.rs:9:5
   2: tick<raft::MemStorage>
             at ./src/raft.rs:20:9
   3: test_support::run
             at /mine/tests/support/src/lib.rs:1:1
   4: raft::tests::project2aa::votes::{{closure}}
             at /mine/components/raft/src/tests/project2aa.rs:3:1
note: Some details are omitted
FAILED

failures:
    tests::project2aa::votes
";

    fn shorten(output: &str) -> Vec<String> {
        super::shorten(output, Path::new("/mine"), Path::new("components/raft"))
    }

    #[test]
    fn a_panic_keeps_its_message_and_the_frames_of_the_student() {
        let lines = shorten(PANIC);
        let expected = [
            "node 1 campaigns",
            "ok",
            "FAILED",
            "Failed at components/raft/src/timer.rs:9:5:",
            "assertion failed: is_due",
            "    at components/raft/src/raft.rs:20:9, in tick",
            "    at components/raft/src/tests/project2aa.rs:3:1, in votes",
        ];
        assert_eq!(lines, expected);
        assert_eq!(reason(&lines, None).unwrap(), "assertion failed: is_due");
        assert_eq!(reason(&lines, Some("A node votes once.")).unwrap(), "A node votes once.");
    }

    #[test]
    fn an_endless_loop_is_reported_with_its_place() {
        let lines =
            shorten("The test is stuck, probably.\n   4: raft::tick\n    at ./src/timer.rs:9:5\n");
        assert_eq!(
            reason(&lines, None).unwrap(),
            "stuck at components/raft/src/timer.rs:9:5, in tick"
        );
    }

    #[test]
    fn only_the_comment_of_a_test_is_its_expectation() {
        let source =
            "/// A helper.\nfn votes() {}\n\n/// A node\n/// votes once.\n#[test]\nfn votes() {}\n";
        assert_eq!(comment_of(source, "votes").unwrap(), "A node votes once.");
        assert_eq!(comment_of(source, "vote"), None);
    }
}
