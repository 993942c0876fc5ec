//! Lists the [marks](mod@util::mark) that no run has reached. A mark names a rare branch of the
//! production code.
//!
//! Marks are counted only in a build with the feature `marks`. The names of all marks come from the
//! source files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The crates that the simulations run.
const CRATES: [&str; 3] = ["raft", "raftstore", "storage"];

/// The number of times that each mark was reached.
pub type Reached = BTreeMap<&'static str, u64>;

/// Returns the marks that were never reached, or `None` in a build without the feature `marks`.
pub fn missing(reached: &Reached) -> Option<String> {
    if !cfg!(feature = "marks") {
        return None;
    }
    let components = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../components");
    let mut known = BTreeSet::new();
    for name in CRATES {
        collect(&components.join(name).join("src"), &mut known);
    }
    let missing: Vec<&String> =
        known.iter().filter(|name| !reached.contains_key(name.as_str())).collect();
    let count = missing.len();
    let all = known.len();
    let names: Vec<String> = missing.into_iter().map(|name| format!("\n  {name}")).collect();
    Some(format!("{count} of {all} marks were never reached:{}", names.concat()))
}

/// Adds the marks in the source files of a directory, except those of tests.
fn collect(directory: &Path, known: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            if !path.ends_with("tests") {
                collect(&path, known);
            }
        } else if let Ok(text) = fs::read_to_string(&path) {
            known.extend(named(&text));
        }
    }
}

fn named(text: &str) -> impl Iterator<Item = String> {
    let after = text.split("mark!(\"").skip(1);
    after.filter_map(|rest| Some(rest.split('"').next()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_are_read_from_the_sources() {
        let mut known = BTreeSet::new();
        let raftstore =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../components/raftstore/src");
        collect(&raftstore, &mut known);
        assert!(known.len() > 10, "{known:?}");
    }
}
