//! Runs the examples of docs/use/http.md, and compares what they print with the text.

use std::path::Path;
use std::process::Command;

use super::Fixture;

/// The address of the gateway in the document.
const DOCUMENTED: &str = "127.0.0.1:2382";

/// Returns the blocks of a section.
fn blocks<'a, const N: usize>(document: &'a str, heading: &str) -> [&'a str; N] {
    let section = document.split("\n## ").find(|section| section.starts_with(heading));
    let fenced = section.expect("the section exists").split("```").skip(1).step_by(2);
    let blocks = fenced.filter_map(|block| block.split_once('\n').map(|(_, text)| text));
    blocks.collect::<Vec<_>>().try_into().expect("the test knows every block of the section")
}

/// Removes the timestamps, which differ between runs.
fn shape(text: &str) -> String {
    let is_timestamp = |part: &str| part.len() > 9 && part.bytes().all(|b| b.is_ascii_digit());
    let parts = text.trim_end().split('"');
    parts.map(|part| if is_timestamp(part) { "TIME" } else { part }).collect::<Vec<_>>().join("\"")
}

fn run(command: &mut Command) -> String {
    // The gateway is on this machine, behind any proxy.
    let output = command.env("no_proxy", "*").output().expect("the interpreter is installed");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).expect("the output is text")
}

#[test]
fn the_examples_print_what_the_document_says() {
    let fixture = Fixture::start(&[]);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/use/http.md");
    let document = std::fs::read_to_string(path).expect("the document exists");
    let document = document.replace(DOCUMENTED, &fixture.address);

    let [session] = blocks(&document, "curl");
    for step in session.split("$ ").skip(1) {
        let (command, expected) = step.split_once('\n').expect("a line has an end");
        let command = command.replacen("curl", "curl --silent --show-error --fail", 1);
        let printed = run(Command::new("sh").args(["-c", &command]));
        assert_eq!(shape(&printed), shape(expected), "{command}");
    }
    let [program, expected] = blocks(&document, "Python");
    assert_eq!(run(Command::new("python3").args(["-c", program])), expected);
    let [program, expected] = blocks(&document, "JavaScript");
    let mut node = Command::new("node");
    // Unlike the other two, Node.js is missing on many machines.
    if Command::new("node").arg("--version").output().is_ok() {
        assert_eq!(run(node.args(["--input-type=module", "--eval", program])), expected);
    }
}
