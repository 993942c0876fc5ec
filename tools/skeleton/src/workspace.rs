//! Copies the part of the repository that a student needs.

use std::fs;
use std::path::Path;

use crate::{Result, read, root};

/// What the lessons need. The last step of the course, the playground, needs the rest of the servers and two tools.
const COPIED: [&str; 28] = [
    ".cargo",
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
    "lib",
    "proto",
    "rustfmt.toml",
    "scripts/c++",
    "scripts/each-test",
    "scripts/first-build",
    "scripts/lesson",
    "scripts/progress",
    "scripts/system-packages",
    "tests/course",
    "tests/support/etcd",
    "tests/support/stores",
    "tests/support/trace",
    "tests/support/util",
    "tools/ctl",
    "tools/playground",
];

/// The files that the student's workspace has of its own.
const OWN: [(&str, &str); 3] = [
    ("README.md", include_str!("../template/README.txt")),
    ("Makefile", include_str!("../template/Makefile")),
    (".cargo/optimised.toml", include_str!("../template/optimised.toml")),
];

/// The beginning of its manifest.
const MANIFEST: &str = include_str!("../template/manifest.toml");

/// Creates a solved workspace in a new folder, and calls `change` with it. After an error, the folder is gone again.
pub fn create(folder: &Path, change: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    if folder.symlink_metadata().is_ok() {
        return Err(format!("{} exists already; choose another DIR", folder.display()).into());
    }
    fs::create_dir_all(folder)
        .map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
    let result = fill(folder).and_then(|()| change(folder));
    if result.is_err() {
        fs::remove_dir_all(folder)?;
    }
    result
}

fn fill(folder: &Path) -> Result<()> {
    if folder.canonicalize()?.starts_with(root().canonicalize()?) {
        return Err("DIR must be outside of this repository, such as DIR=../my-tinykv".into());
    }
    for path in COPIED {
        copy(&root().join(path), &folder.join(path))?;
    }
    for (path, text) in OWN {
        fs::write(folder.join(path), text)?;
    }
    fs::write(folder.join("Cargo.toml"), format!("{MANIFEST}\n{}", shared_manifest(folder)?))?;
    Ok(())
}

/// Returns the version and the dependencies from our manifest, without the crates that are not in `folder`.
fn shared_manifest(folder: &Path) -> Result<String> {
    let ours = read(&root().join("Cargo.toml"))?;
    let lines = ours.lines().skip_while(|line| *line != "[workspace.package]");
    let lines = lines.take_while(|line| !line.starts_with("[workspace.lints"));
    let is_there = |line: &&str| {
        let path = line.split("path = \"").nth(1).and_then(|rest| rest.split('"').next());
        path.is_none_or(|path| folder.join(path).exists())
    };
    Ok(lines.filter(is_there).collect::<Vec<_>>().join("\n"))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
        return Ok(());
    }
    fs::create_dir_all(to.parent().expect("it is in the workspace"))?;
    fs::copy(from, to).map_err(|error| format!("cannot copy {}: {error}", from.display()))?;
    Ok(())
}
