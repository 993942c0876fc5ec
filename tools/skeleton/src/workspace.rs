//! Copies the part of the repository that a student needs.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{Result, experiments, read, root};

/// What the lessons need. The last step of the course, the playground, needs the rest of the servers and two tools.
const COPIED: &[&str] = &[
    ".cargo",
    ".devcontainer",
    ".gitignore",
    "ARCHITECTURE.md",
    "Cargo.lock",
    "LICENSE",
    "SECURITY.md",
    "cmd/tinykv-ctl.rs",
    "cmd/tinykv-playground.rs",
    "cmd/tinykv-server.rs",
    "cmd/tinyscheduler-server.rs",
    "components",
    "docs",
    "layers",
    "lib",
    "proto",
    "rustfmt.toml",
    "scripts/c++",
    "scripts/first-build",
    "scripts/system-packages",
    "tests/course/clusters",
    "tests/course/lessons",
    "tests/course/judge",
    "tests/support",
    "tools/backup",
    "tools/ctl",
    "tools/launcher",
    "tools/playground",
    "tools/skeleton/src",
    "tools/skeleton/template",
];

/// The files that exist only in the student's workspace.
const OWN: [(&str, &str); 7] = [
    ("components/my-kv/Cargo.toml", include_str!("../template/my-kv.toml")),
    ("components/my-kv/src/lib.rs", include_str!("../template/my-kv.txt")),
    ("components/my-raft/Cargo.toml", include_str!("../template/my-raft.toml")),
    ("components/my-raft/src/lib.rs", include_str!("../template/my-raft.txt")),
    ("README.md", include_str!("../template/README.txt")),
    ("Makefile", include_str!("../template/Makefile")),
    (".cargo/optimised.toml", include_str!("../template/optimised.toml")),
];

/// The beginning of its manifest.
const MANIFEST: &str = include_str!("../template/manifest.toml");

/// The manifest of this crate.
const OWN_MANIFEST: &str = include_str!("../Cargo.toml");

/// Creates a solved workspace in a new directory, and calls `change` with it. After an error, the directory is gone
/// again.
pub fn create(directory: &Path, change: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    if directory.symlink_metadata().is_ok() {
        return Err(format!("{} exists already; choose another DIR", directory.display()).into());
    }
    let absolute = std::path::absolute(directory)?;
    let parent = absolute.ancestors().find_map(|parent| parent.canonicalize().ok());
    if parent.unwrap_or_default().starts_with(root().canonicalize()?) {
        return Err("DIR must be outside of this repository, such as DIR=../my-tinykv".into());
    }
    fs::create_dir_all(directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let result = fill(directory).and_then(|()| change(directory));
    if result.is_err() {
        fs::remove_dir_all(directory)?;
    }
    result
}

fn fill(directory: &Path) -> Result<()> {
    let mut files = Vec::new();
    for path in COPIED {
        copy(&root().join(path), &directory.join(path), &mut files)?;
    }
    experiments::write_pages(directory)?;
    for document in files.iter().filter(|file| file.extension().is_some_and(|it| it == "md")) {
        let exists = |target: &str| document.with_file_name(target).exists();
        fs::write(
            document,
            without_dead_links(&experiments::with_links(&read(document)?), exists),
        )?;
    }
    for (path, text) in OWN {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().expect("it is in the workspace"))?;
        fs::write(path, text)?;
    }
    let (own_manifest, _tests) =
        OWN_MANIFEST.split_once("\n# The workspace of a student").expect("it has this line");
    fs::write(directory.join("tools/skeleton/Cargo.toml"), own_manifest)?;
    fs::write(
        directory.join("Cargo.toml"),
        format!("{MANIFEST}\n{}", shared_manifest(directory)?),
    )?;
    Ok(())
}

/// Returns the version and the dependencies from our manifest, without the crates that are not in `directory`.
fn shared_manifest(directory: &Path) -> Result<String> {
    let ours = read(&root().join("Cargo.toml"))?.replace("tests/course/my-", "components/my-");
    let lines = ours.lines().skip_while(|line| *line != "[workspace.package]");
    let lines = lines.take_while(|line| !line.starts_with("[workspace.lints"));
    let is_there = |line: &&str| {
        let path = line.split("path = \"").nth(1).and_then(|rest| rest.split('"').next());
        path.is_none_or(|path| directory.join(path).exists())
    };
    Ok(lines.filter(is_there).collect::<Vec<_>>().join("\n"))
}

/// Replaces each link to a file that was not copied by its text.
fn without_dead_links(document: &str, exists: impl Fn(&str) -> bool) -> String {
    let mut parts = document.split("](");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (target, rest) = part.split_once(')').unwrap_or_default();
        let file = target.split('#').next().unwrap_or_default();
        let is_dead = !file.is_empty() && !file.contains(':') && !exists(file);
        if let Some(start) = result.rfind('[').filter(|_| is_dead) {
            result.remove(start);
            result.push_str(rest);
        } else {
            result.extend(["](", part]);
        }
    }
    result
}

/// Copies a file or a directory, and adds the new files to `files`.
fn copy(from: &Path, to: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    if from.is_dir() {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name), files)?;
        }
        return Ok(());
    }
    fs::create_dir_all(to.parent().expect("it is in the workspace"))?;
    fs::copy(from, to).map_err(|error| format!("cannot copy {}: {error}", from.display()))?;
    files.push(to.to_owned());
    Ok(())
}

#[test]
fn only_links_to_missing_files_are_replaced() {
    let living = "[a](a.md#top), [b](#b), [c](https://c)";
    let replaced = without_dead_links(&format!("[gone](gone.md) {living}"), |file| file == "a.md");
    assert_eq!(replaced, format!("gone {living}"));
}
