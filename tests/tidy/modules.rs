//! The direction of the imports inside the scheduler, which is one crate with several layers.

use crate::{File, assert_none, files};

const SOURCES: &str = "components/scheduler/src/";

/// A module may use only those before it.
const ORDER: [&str; 13] = [
    "url",
    "error",
    "time",
    "cluster",
    "schedule",
    "config",
    "environment",
    "state",
    "metadata",
    "service",
    "node",
    "tests",
    "lib",
];

fn rank(module: &str) -> Option<usize> {
    ORDER.iter().position(|it| *it == module)
}

fn check_imports(file: &File) -> Vec<String> {
    let Some(path) = file.path.strip_prefix(SOURCES) else { return Vec::new() };
    let module = path.split(['/', '.']).next().unwrap_or_default();
    let Some(own_rank) = rank(module) else {
        return vec![format!("{}: add the module {module} to ORDER", file.path)];
    };
    // A comment may refer to any module.
    let code = file.text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut complaints = Vec::new();
    for import in code.flat_map(|line| line.split("crate::").skip(1)) {
        let used = import.split(|it: char| !it.is_alphanumeric()).next().unwrap_or_default();
        if import.starts_with('{') {
            complaints.push(format!("{}: import each module on a line of its own", file.path));
        } else if rank(used) > Some(own_rank) {
            complaints.push(format!("{}: {module} may not use {used}", file.path));
        }
    }
    complaints
}

#[test]
fn the_modules_of_the_scheduler_use_only_lower_ones() {
    assert_none(files(&[".rs"]).iter().flat_map(check_imports));
}

#[test]
fn the_check_of_modules_can_fail() {
    for (path, text, complaints) in [
        ("cluster/a.rs", "use crate::time::Tso;", 0),
        ("cluster/a.rs", "/// See [`crate::node`].", 0),
        ("cluster/a.rs", "use crate::node::Running;", 1),
        ("cluster/a.rs", "use crate::{node, time};", 1),
        ("new.rs", "", 1),
    ] {
        let file = File::new(&format!("{SOURCES}{path}"), text);
        assert_eq!(check_imports(&file).len(), complaints, "{text}");
    }
}
