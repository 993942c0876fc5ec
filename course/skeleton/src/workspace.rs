//! Copies the part of the repository that a student needs.

use std::fs;
use std::path::{Path, PathBuf};

use crate::lesson::Lesson;
use crate::{Result, experiments, read, root};

/// The track that a workspace is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Track {
    /// The whole store, and the lessons of both tracks.
    First,
    /// Only the judge, its handouts, and the student's own crates.
    Second,
}

impl Track {
    /// Returns the smallest workspace that has this lesson and all later ones.
    pub fn of(lesson: &Lesson) -> Self {
        if lesson.is_second_track() { Track::Second } else { Track::First }
    }

    pub(crate) fn has(self, lesson: &Lesson) -> bool {
        self == Track::First || lesson.is_second_track()
    }
}

/// What both tracks need. A path that ends in a star stands for all files that begin like it.
const COPIED: &[&str] = &[
    "Cargo.lock",
    "LICENSE",
    "NOTICE",
    "course/judge",
    "course/lessons/6*",
    "course/lessons/7*",
    "course/skeleton/src",
    "docs/course/2a*",
    "docs/course/2c.md",
    "docs/course/6*",
    "docs/course/7*",
    "docs/course/README.md",
    "docs/course/consistency.md",
    "docs/course/figures",
    "docs/course/page.png",
    "layers/gateway/console/elements.js",
    "layers/gateway/console/logs.js",
    "layers/gateway/console/messages.js",
    "layers/gateway/console/style.css",
    "lib/util-core",
    "rustfmt.toml",
    "scripts/system-packages",
    "tests/support/src/property.rs",
    "tests/support/src/rules",
    "tests/support/src/trace",
    "tests/support/src/watchdog.rs",
];

/// What the first track needs besides. Its last step, the playground, needs the rest of the servers and some tools.
const COPIED_FOR_FIRST: &[&str] = &[
    ".cargo",
    ".devcontainer",
    "ARCHITECTURE.md",
    "SECURITY.md",
    "cmd/tinykv-ctl.rs",
    "cmd/tinykv-playground.rs",
    "cmd/tinykv-server.rs",
    "cmd/tinyscheduler-server.rs",
    "components",
    "course/coordinator",
    "course/lessons",
    "docs",
    "layers",
    "lib",
    "proto",
    "scripts/c++",
    "scripts/first-build",
    "tests/acceptance/example-cluster",
    "tests/course/clusters",
    "tests/support",
    "tools/backup",
    "tools/ctl",
    "tools/launcher",
    "tools/playground",
];

/// Files that exist only in the student's workspace, each with the parts in `template` that it consists of.
type Written = &'static [(&'static str, &'static [&'static str])];

const WRITTEN: Written = &[
    (".gitignore", &["gitignore"]),
    ("components/my-kv/Cargo.toml", &["my-kv.toml"]),
    ("components/my-kv/src/lib.rs", &["my-kv.txt"]),
    ("components/my-raft/Cargo.toml", &["my-raft.toml"]),
    ("components/my-raft/src/lib.rs", &["my-raft.txt"]),
    ("components/my-shards/Cargo.toml", &["my-shards.toml"]),
    ("components/my-shards/src/lib.rs", &["my-shards.txt"]),
];

const WRITTEN_FOR_FIRST: Written = &[
    ("Cargo.toml", &["first/manifest.toml", "manifest.toml"]),
    ("Makefile", &["Makefile", "first/Makefile"]),
    ("README.md", &["first/README.txt"]),
    (".cargo/optimised.toml", &["first/optimised.toml"]),
];

const WRITTEN_FOR_SECOND: Written = &[
    ("Cargo.toml", &["second/manifest.toml", "manifest.toml"]),
    ("Makefile", &["Makefile"]),
    ("README.md", &["second/README.txt"]),
    ("tests/support/Cargo.toml", &["second/support.toml"]),
    ("tests/support/src/lib.rs", &["second/support.txt"]),
];

/// The manifest of this crate.
const OWN_MANIFEST: &str = include_str!("../Cargo.toml");

/// Creates a solved workspace in a new directory, and calls `change` with it. After an error, the directory is gone
/// again.
pub fn create(
    directory: &Path,
    track: Track,
    change: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    if directory.symlink_metadata().is_ok() {
        return Err(format!("{} exists already; choose another DIR", directory.display()).into());
    }
    fs::create_dir_all(directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let result = fill(directory, track).and_then(|()| change(directory));
    if result.is_err() {
        fs::remove_dir_all(directory)?;
    }
    result
}

fn fill(directory: &Path, track: Track) -> Result<()> {
    let (copied, written) = match track {
        Track::First => (COPIED_FOR_FIRST, WRITTEN_FOR_FIRST),
        Track::Second => (&[][..], WRITTEN_FOR_SECOND),
    };
    for pattern in COPIED.iter().chain(copied) {
        copy(pattern, directory)?;
    }
    for file in files_in(directory, Path::new(""))? {
        if file.extension().is_some_and(|it| it == "md") {
            let document = directory.join(file);
            let linked = experiments::link_pages(&read(&document)?, directory)?;
            let exists = |target: &str| document.with_file_name(target).exists();
            fs::write(&document, without_dead_links(&linked, exists))?;
        }
    }
    for (path, parts) in WRITTEN.iter().chain(written) {
        let parts =
            parts.iter().map(|part| read(&root().join("course/skeleton/template").join(part)));
        write(&directory.join(path), parts.collect::<Result<Vec<_>>>()?.join("\n"))?;
    }
    let (own_manifest, _tests) =
        OWN_MANIFEST.split_once("\n# The workspace of a student").expect("it has this line");
    fs::write(directory.join("course/skeleton/Cargo.toml"), own_manifest)?;
    let manifest = directory.join("Cargo.toml");
    write(&manifest, format!("{}\n{}", read(&manifest)?, shared_manifest(directory)?))
}

/// Returns the version and the dependencies from our manifest, without the crates that are not in `directory`.
fn shared_manifest(directory: &Path) -> Result<String> {
    let ours = read(&root().join("Cargo.toml"))?.replace("course/my-", "components/my-");
    let lines = ours.lines().skip_while(|line| *line != "[workspace.package]");
    let lines = lines.take_while(|line| !line.starts_with("[workspace.lints"));
    let is_there = |line: &&str| {
        let path = line.split("path = \"").nth(1).and_then(|rest| rest.split('"').next());
        path.is_none_or(|path| directory.join(path).join("Cargo.toml").exists())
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

/// Copies the files of the repository that match a pattern of [`COPIED`].
fn copy(pattern: &str, directory: &Path) -> Result<()> {
    let prefix = pattern.trim_end_matches('*');
    let path = Path::new(prefix);
    let searched = path.parent().filter(|_| prefix != pattern).unwrap_or(path);
    for file in files_in(root(), searched)? {
        let to = directory.join(&file);
        if file.to_string_lossy().starts_with(prefix) && !to.exists() {
            fs::create_dir_all(to.parent().expect("it is in the workspace"))?;
            fs::copy(root().join(&file), to)
                .map_err(|error| format!("cannot copy {}: {error}", file.display()))?;
        }
    }
    Ok(())
}

/// Returns the regular files at or below `path`. All paths are relative to `base`, and links are left out.
pub(crate) fn files_in(base: &Path, path: &Path) -> Result<Vec<PathBuf>> {
    let whole = base.join(path);
    let kind = whole.symlink_metadata().map_err(|error| format!("{}: {error}", whole.display()))?;
    let mut files = Vec::new();
    if kind.is_file() {
        files.push(path.to_owned());
    } else if kind.is_dir() {
        for entry in fs::read_dir(whole)? {
            files.extend(files_in(base, &path.join(entry?.file_name()))?);
        }
    }
    Ok(files)
}

/// Writes a file, and creates its directory.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    fs::create_dir_all(path.parent().expect("it is in the workspace"))?;
    Ok(fs::write(path, content)?)
}

#[test]
fn only_links_to_missing_files_are_replaced() {
    let living = "[a](a.md#top), [b](#b), [c](https://c)";
    let replaced = without_dead_links(&format!("[gone](gone.md) {living}"), |file| file == "a.md");
    assert_eq!(replaced, format!("gone {living}"));
}
