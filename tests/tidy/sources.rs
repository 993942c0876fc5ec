//! Rules about source files: a module comment, no markers of unfinished work, and a test for each coverage mark.

use std::collections::BTreeMap;

use crate::{File, assert_none, files, files_where};

/// Markers of unfinished work. Use a section "What is left out" instead.
const UNFINISHED_MARKERS: [&str; 4] = ["TODO", "FIXME", "XXX", "HACK"];

/// Paths that exist on one machine only.
const PRIVATE_PATHS: [&str; 3] = ["/root/", "/home/", "/Users/"];

fn check_module_comment(file: &File) -> Option<String> {
    let first = file.text.lines().next().unwrap_or_default();
    (!first.starts_with("//! ")).then(|| format!("{}: open with a `//!` module comment", file.path))
}

fn check_words(file: &File) -> Vec<String> {
    let mut complaints = Vec::new();
    for (number, line) in file.text.lines().enumerate() {
        for word in UNFINISHED_MARKERS.iter().chain(&PRIVATE_PATHS) {
            if line.contains(word) {
                complaints.push(format!("{}:{}: {word}", file.path, number + 1));
            }
        }
    }
    complaints
}

/// Bans from which some crates are exempt; `clippy.toml` has those that apply everywhere.
fn check_effects(file: &File) -> Vec<String> {
    let is_in = |names: &[&str]| names.iter().any(|name| file.path.split('/').nth(1) == Some(name));
    let mut banned = Vec::new();
    if !is_in(&["client", "rpc", "gateway", "scheduler", "server", "binaries", "benches"]) {
        // Only these crates and their tests may spawn detached tasks.
        banned.extend(["tokio::spawn", "task::spawn("]);
    }
    if is_in(&["raft"]) {
        // Effects are returned in a Ready, not sent.
        banned.extend(["tokio", "mpsc", "crossbeam_channel", "std::net"]);
    }
    banned.retain(|name| file.text.contains(name));
    banned.into_iter().map(|name| format!("{}: may not use {name}", file.path)).collect()
}

/// A golden script starts with a sentence that says what it shows.
fn check_script(file: &File) -> Option<String> {
    let says = file.text.starts_with("# ");
    (!says).then(|| format!("{}: open with a comment that says what it shows", file.path))
}

/// The text between the quotes after each `opening`.
fn quoted<'a>(text: &'a str, opening: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(opening).skip(1).filter_map(|rest| rest.split('"').next())
}

/// Every mark of product code is asserted by exactly one test, its canonical one.
fn check_marks(files: &[File]) -> Vec<String> {
    let mut marks = BTreeMap::new();
    for file in files.iter().filter(|file| !file.path.contains("lib/util-core/")) {
        for name in quoted(&file.text, "mark!(\"") {
            marks.entry(name).or_insert(0);
        }
    }
    for file in files {
        for name in quoted(&file.text, "hits(\"") {
            if let Some(count) = marks.get_mut(name) {
                *count += 1;
            }
        }
    }
    let odd = marks.into_iter().filter(|&(_, tests)| tests != 1);
    odd.map(|(name, tests)| format!("mark {name:?} is asserted by {tests} tests")).collect()
}

fn sources() -> Vec<File> {
    // The rules quote what they forbid.
    files(&[".rs"]).into_iter().filter(|file| !file.path.starts_with("tests/tidy/")).collect()
}

#[test]
fn every_source_file_has_a_module_comment() {
    assert_none(sources().iter().filter_map(check_module_comment));
}

#[test]
fn nothing_is_left_unfinished_or_private() {
    let mut all = sources();
    all.extend(files(&[".md", ".toml", ".proto", "Makefile", "/run"]));
    assert_none(all.iter().flat_map(check_words));
}

#[test]
fn tasks_and_channels_stay_where_they_belong() {
    assert_none(sources().iter().flat_map(check_effects));
}

#[test]
fn every_script_says_what_it_shows() {
    let scripts = files_where(&|path| path.contains("/testscripts/"));
    assert_none(scripts.iter().filter_map(check_script));
}

#[test]
fn every_mark_has_its_test() {
    assert_none(check_marks(&sources()));
}

#[test]
fn the_checks_of_sources_can_fail() {
    let file = |text: &str| File::new("a.rs", text);
    assert!(check_module_comment(&file("//! A head.\n")).is_none());
    assert!(check_module_comment(&file("use std::fs;\n")).is_some());
    assert_eq!(
        check_words(&file("// TODO\n\n// see /root/x\n")),
        ["a.rs:1: TODO", "a.rs:3: /root/"]
    );
    let spawns =
        |directory| File::new(&format!("components/{directory}/a.rs"), "tokio::spawn(work);");
    let complaints = ["client", "engine", "raft"].map(|name| check_effects(&spawns(name)).len());
    assert_eq!(complaints, [0, 1, 2]);
    assert!(check_script(&file("# Shows a thing.\n")).is_none());
    assert!(check_script(&file("cluster 3\n")).is_some());
    let unasserted = file("mark!(\"odd\"); mark!(\"even\"); hits(\"even\");");
    assert_eq!(check_marks(&[unasserted]), ["mark \"odd\" is asserted by 0 tests"]);
}
