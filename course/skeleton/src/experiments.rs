//! Turns the recorded runs of the handouts' experiments into pages. `tests/mutants/README.md` says how to record them.

#[path = "../../../tests/support/src/trace/shell.rs"]
mod shell;

use std::fs;
use std::path::Path;

use crate::workspace::write;
use crate::{Result, read, read_all, root};

/// Writes a page beside each record of a workspace.
pub fn write_pages(workspace: &Path) -> Result<()> {
    let directory = workspace.join("docs/course/experiments");
    for (name, record) in read_all(&directory, ".jsonl")? {
        fs::write(directory.join(format!("{name}.html")), shell::page_of(&record))?;
    }
    Ok(())
}

/// Writes the pages that a handout shows into a workspace, and replaces their frames by links. An editor shows no frames.
pub(crate) fn link_pages(handout: &str, workspace: &Path) -> Result<String> {
    let line = |line: &str| {
        let frame = line.strip_prefix("<iframe src=\"").and_then(|it| it.split_once('"'));
        let Some((page, _)) = frame else { return Ok(line.to_owned()) };
        let path = Path::new("docs/course").join(page);
        let record = read(&root().join(&path).with_extension("jsonl"))?;
        write(&workspace.join(path), shell::page_of(&record))?;
        Ok(format!("Open [{page}]({page}) in a browser.\n"))
    };
    handout.split_inclusive('\n').map(line).collect()
}
