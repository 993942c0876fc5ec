//! Rules about terminology: the project uses the terms of TiKV, etcd and RocksDB, and its invariants have names.

use crate::{File, assert_none, files_where};

/// Retired words, and the terms to use instead.
const RETIRED: &[(&[&str], &str)] = &[
    (&["answer", "answers", "answered", "answering", "unanswered"], "respond or response"),
    (&["asleep", "sleeper", "sleepers"], "hibernated"),
    (&["meters"], "metrics"),
    (&["duty", "duties"], "periodic task or tick"),
    (&["folder", "folders"], "directory"),
    (&["border", "borders"], "boundary"),
    (&["weakness", "weaknesses"], "vulnerability"),
    (&["handover", "handovers"], "leader transfer"),
    (&["heir", "heirs"], "transferee"),
    (&["planted"], "mutant"),
    (&["story", "stories"], "trace"),
    (&["world", "worlds"], "simulation, scenario or fixture"),
    (&["trial", "trials"], "scenario or benchmark"),
    (&["anew"], "again, retry or restart"),
    (&["mend", "mends", "mended"], "fix"),
    (&["processor time"], "CPU time"),
    (&["under way"], "in progress or in flight"),
];

/// Texts that may contain a retired word, each with the end of the paths where it may appear.
const EXCEPTIONS: &[(&str, &str)] = &[
    // A field on the wire, a field of backup manifests, and a metric.
    ("is_asleep", ""),
    ("rename = \"folder\"", ".rs"),
    ("requests_in_flight", ""),
    // The labels of random generators, on which the recorded seeds depend.
    ("fork(\"world\")", ".rs"),
    ("fork(\"trial", ".rs"),
    // A property of CSS.
    ("border", ".css"),
    ("border", ".html"),
    ("hello world", ""),
];

/// Names that look like the label of an invariant: a service, versions, a level of RocksDB, a command of SVG.
const NOT_LABELS: [&str; 6] = ["S3", "V1", "V2", "V4", "L0", "M0"];

/// These golden scripts number their cases.
const NUMBERED_CASES: &str = "components/coprocessor/testscripts/";

fn is_checked(path: &str) -> bool {
    let endings = ".rs .md .toml .proto .js .html .css .go .py .java .c .sh .yml .json .txt .service .patch \
                   Makefile /run /test";
    let is_text = endings.split(' ').any(|ending| path.ends_with(ending))
        || path.starts_with("scripts/")
        || path.contains("/testscripts/");
    // The changelog and the fixtures keep old names, and this file quotes what it forbids.
    let is_exempt =
        ["CHANGELOG.md", "tests/tidy/vocabulary.rs"].contains(&path) || path.contains("/fixtures/");
    is_text && !is_exempt
}

/// Returns the lines with their numbers. Of a mutant, only the description is checked.
fn lines(file: &File) -> impl Iterator<Item = (&str, usize)> {
    let is_mutant = file.path.starts_with("tests/mutants/") && !file.path.ends_with("README.md");
    file.text.lines().zip(1..).take(if is_mutant { 1 } else { usize::MAX })
}

/// Returns the words of a line in lower case, each between spaces. Identifiers are split into their parts.
fn words(line: &str) -> String {
    let mut words = String::from(" ");
    let mut previous = ' ';
    for character in line.chars().chain([' ']) {
        let starts_part = character.is_ascii_uppercase() && previous.is_ascii_lowercase();
        if (starts_part || !character.is_ascii_alphabetic()) && !words.ends_with(' ') {
            words.push(' ');
        }
        if character.is_ascii_alphabetic() {
            words.push(character.to_ascii_lowercase());
        }
        previous = character;
    }
    words
}

fn check_retired_words(file: &File) -> Vec<String> {
    let retired: Vec<(String, &str)> = RETIRED
        .iter()
        .flat_map(|&(forms, term)| forms.iter().map(move |form| (format!(" {form} "), term)))
        .collect();
    let mut complaints = Vec::new();
    for (line, number) in lines(file) {
        let mut line = line.to_owned();
        for &(text, ending) in EXCEPTIONS {
            if file.path.ends_with(ending) && line.contains(text) {
                line = line.replace(text, " ");
            }
        }
        let words = words(&line);
        for (word, term) in &retired {
            if words.contains(word.as_str()) {
                let word = word.trim();
                complaints.push(format!("{}:{number}: replace {word:?} with {term}", file.path));
            }
        }
    }
    complaints
}

/// Returns whether a token is a capital letter with one or two digits, such as `E1`.
fn is_label(token: &str) -> bool {
    matches!(token.as_bytes(), [b'A'..=b'Z', b'0'..=b'9'] | [b'A'..=b'Z', b'0'..=b'9', b'0'..=b'9'])
        && !NOT_LABELS.contains(&token)
}

fn check_labels(file: &File) -> Vec<String> {
    let mut complaints = Vec::new();
    for (line, number) in lines(file) {
        // A dash does not separate tokens, so a flag such as `-O1` is not a label.
        let tokens = line.split(|it: char| !it.is_alphanumeric() && it != '_' && it != '-');
        for label in tokens.filter(|token| is_label(token)) {
            complaints.push(format!("{}:{number}: replace {label} with a name", file.path));
        }
    }
    complaints
}

#[test]
fn no_retired_word_is_used() {
    assert_none(files_where(&is_checked).iter().flat_map(check_retired_words));
}

#[test]
fn invariants_have_names_instead_of_labels() {
    let all = files_where(&|path| is_checked(path) && !path.starts_with(NUMBERED_CASES));
    assert_none(all.iter().flat_map(check_labels));
}

#[test]
fn the_checks_of_the_vocabulary_can_fail() {
    let file = |text: &str| File::new("a.rs", text);
    assert_eq!(
        check_retired_words(&file("struct RaftMeters;\nfn is_under_way() {}\n")),
        [
            "a.rs:1: replace \"meters\" with metrics",
            "a.rs:2: replace \"under way\" with in progress or in flight"
        ]
    );
    let allowed = file("their history of parameters, is_asleep, hello world");
    assert!(check_retired_words(&allowed).is_empty());
    let borders = |path: &str| check_retired_words(&File::new(path, "border: 0")).len();
    assert_eq!(["a.css", "a.md"].map(borders), [0, 1]);
    let mutant = File::new("tests/mutants/a.patch", "A story.\n-a story\n");
    assert_eq!(check_retired_words(&mutant).len(), 1);
    assert_eq!(check_labels(&file("// E1: S3, -O1, SHA1\n")), ["a.rs:1: replace E1 with a name"]);
}
