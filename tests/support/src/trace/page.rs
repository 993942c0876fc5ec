//! Writes a recording as a page.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Event, Kind, Recording, What};

macro_rules! console {
    ($name:literal) => {
        include_str!(concat!("../../../../lib/gateway/console/", $name))
    };
}

const STYLES: [&str; 2] = [console!("style.css"), include_str!("page.css")];

/// A page that is opened from a file cannot import modules, so they are concatenated.
const SCRIPTS: [&str; 4] = [
    console!("elements.js"),
    console!("messages.js"),
    console!("logs.js"),
    include_str!("page.js"),
];

/// What a page says about its run.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// The name of the file, without its extension.
    pub name: &'a str,
    /// The result of the run.
    pub headline: &'a str,
    /// The command that replays the run.
    pub replay: &'a str,
    /// What a lane shows: a `store`, or a `node` of a single group.
    pub noun: &'a str,
}

impl Page<'_> {
    /// Writes the page into `traces` in the target directory. Returns a line that says where it is, or why it is not
    /// there: the failure of a test matters more than that of its page.
    pub fn write(&self, recording: &Recording) -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace");
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
        let directory = root.join(target).join("traces");
        let path = directory.join(format!("{}.html", self.name));
        match fs::create_dir_all(&directory).and_then(|()| fs::write(&path, self.html(recording))) {
            Ok(()) => format!("open in a browser: {}", path.display()),
            Err(error) => format!("cannot write {}: {error}", path.display()),
        }
    }

    pub(crate) fn html(&self, recording: &Recording) -> String {
        let mut events: Vec<_> = recording.first_peers.values().chain(&recording.events).collect();
        // The lines of a log may have been added afterwards.
        events.sort_by_key(|event| event.at);
        let events: Vec<String> = events.into_iter().map(row).collect();
        let [name, headline, replay, noun] =
            [self.name, self.headline, self.replay, self.noun].map(quoted);
        let lines = SCRIPTS.iter().flat_map(|script| script.lines());
        let script: Vec<&str> = lines.filter(|line| !line.starts_with("import ")).collect();
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <style>\n{styles}</style>\n<main></main>\n<script type=\"module\">\n{script}\n\
             show({{ name: {name}, headline: {headline}, replay: {replay}, noun: {noun}, \
             dropped: {dropped}, opensAt: {opens_at} }}, [\n{events}\n]);\n</script>\n",
            styles = STYLES.concat(),
            script = script.join("\n"),
            dropped = recording.dropped,
            opens_at = recording.opens_at.unwrap_or(Duration::MAX).as_micros(),
            events = events.join(",\n"),
        )
    }
}

/// Returns an event as an array of JavaScript.
fn row(event: &Event) -> String {
    let mut row = format!("[{},{},", event.at.as_micros(), quoted(&event.text));
    let written = match &event.what {
        What::Text(Kind::Work) => write!(row, "'work']"),
        What::Text(Kind::Note) => write!(row, "'note']"),
        What::Text(Kind::Fault) => write!(row, "'fault']"),
        What::Message { region, from, to, is_lost } => {
            write!(row, "'{}',{region},{from},{to}]", if *is_lost { "lost" } else { "message" })
        }
        What::Peer { region, store, terms } => write!(row, "'peer',{region},{store},{terms:?}]"),
    };
    written.expect("a string takes all text");
    row
}

/// Returns a JavaScript string literal. Rust's escapes are valid there. A `<` is escaped, as it could end the script.
fn quoted(text: &str) -> String {
    format!("{text:?}").replace('<', "\\x3c")
}

/// The test that runs on this thread.
#[derive(Debug)]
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
        let path = &path[path.find("project").unwrap_or(0)..];
        let command = match path.split_once("::") {
            Some((lesson, test)) if lesson.starts_with("project") => {
                format!("make {lesson} ONLY={test}")
            }
            Some(_) | None => format!("cargo test {path}"),
        };
        Test { name: path.replace("::", "-"), command }
    }
}
