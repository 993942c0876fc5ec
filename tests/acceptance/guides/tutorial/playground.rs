//! What a newcomer types at the prompt of the playground.

use test_support::cluster::Playground;

/// Types the commands of a session, and compares the output with that of the session. Returns the output.
pub(crate) fn follow(playground: &mut Playground, session: &str) -> Vec<String> {
    let mut output = Vec::new();
    for expected in session.lines() {
        if let Some(command) = expected.strip_prefix("tinykv> ") {
            playground.enter(command);
        } else {
            let line = playground.line();
            assert_eq!(shape(&line), shape(expected));
            output.push(line);
        }
    }
    output
}

/// Normalizes a line: removes the digits and column widths, which differ between runs.
pub(crate) fn shape(line: &str) -> String {
    let mut shape = line.split_whitespace().collect::<Vec<_>>().join(" ");
    shape = shape.replace(|c: char| c.is_ascii_digit(), "0");
    while shape.contains("00") {
        shape = shape.replace("00", "0");
    }
    shape
}
