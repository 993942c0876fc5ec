//! Turns the recorded runs of the handouts' experiments into pages. `tests/mutants/README.md` says how to record them.

#[path = "../../../tests/support/src/trace/shell.rs"]
mod shell;

use std::fs;
use std::path::Path;

use crate::{Result, read_all};

/// Writes a page beside each record of a workspace.
pub fn write_pages(workspace: &Path) -> Result<()> {
    let directory = workspace.join("docs/course/experiments");
    for (name, record) in read_all(&directory, ".jsonl")? {
        fs::write(directory.join(format!("{name}.html")), shell::page_of(&record))?;
    }
    Ok(())
}

/// Replaces each frame of a handout by a link. An editor shows no frames.
pub(crate) fn with_links(handout: &str) -> String {
    let line =
        |line: &str| match line.strip_prefix("<iframe src=\"").and_then(|it| it.split_once('"')) {
            Some((page, _)) => format!("Open [{page}]({page}) in a browser.\n"),
            None => line.to_owned(),
        };
    handout.split_inclusive('\n').map(line).collect()
}
