//! Rules about documents: one title each, no broken links, and only existing commands.

use std::path::Path;

use crate::{File, assert_none, files, root};

/// The table of contents of the book.
const SUMMARY: &str = "docs/SUMMARY.md";

/// The lines of a document that are not inside a fenced block, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    text.lines().enumerate().filter(move |(_, line)| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    })
}

fn check_title(file: &File) -> Option<String> {
    let titles = prose(&file.text).filter(|(_, line)| line.starts_with("# ")).count();
    (titles != 1).then(|| format!("{}: {titles} titles instead of one", file.path))
}

/// The targets of `[text](target)` links, outside code.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in prose(text) {
        // Text between backticks is code.
        let outside: String = line.split('`').step_by(2).collect::<Vec<_>>().join("code");
        for rest in outside.split("](").skip(1) {
            if let Some((target, _)) = rest.split_once(')') {
                found.push((number + 1, target.to_owned()));
            }
        }
    }
    found
}

/// Returns the anchor of a heading, as GitHub generates it.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().trim().to_lowercase().replace(' ', "-")
}

fn check_links(file: &File, read: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let directory = Path::new(&file.path).parent().unwrap_or(Path::new(""));
    let mut complaints = Vec::new();
    for (number, target) in links(&file.text) {
        if target.starts_with("https://") || target.starts_with("mailto:") {
            continue;
        }
        let (path, fragment) = target.split_once('#').unwrap_or((&target, ""));
        let path = if path.is_empty() { file.path.clone() } else { join(directory, path) };
        let Some(text) = read(&path) else {
            complaints.push(format!("{}:{number}: {target} leads nowhere", file.path));
            continue;
        };
        let headings = prose(&text).filter(|(_, line)| line.starts_with('#'));
        let mut anchors = headings.map(|(_, line)| anchor(line.trim_start_matches('#').trim()));
        if !fragment.is_empty() && !anchors.any(|anchor| anchor == fragment) {
            complaints.push(format!("{}:{number}: {target} names no heading", file.path));
        }
    }
    complaints
}

/// Joins and resolves `..` without accessing the disk.
fn join(directory: &Path, target: &str) -> String {
    let mut parts: Vec<&str> = directory.to_str().unwrap_or_default().split('/').collect();
    parts.retain(|part| !part.is_empty());
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// Returns the code of a document with its line numbers: inline code, and the lines of fenced blocks without a prompt.
fn code(text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut is_fenced = false;
    for (number, line) in text.lines().enumerate() {
        let line = line.trim_start();
        if line.starts_with("```") {
            is_fenced = !is_fenced;
        } else if is_fenced {
            found.push((number + 1, line.trim_start_matches("$ ")));
        } else {
            found.extend(line.split('`').skip(1).step_by(2).map(|code| (number + 1, code)));
        }
    }
    found
}

/// Every `make x` that a document shows is a target of the Makefile, and every `bin/x` a binary that it builds.
fn check_commands(file: &File, makefile: &str) -> Vec<String> {
    let is_target = |name: &str| {
        let rules = makefile.lines().filter_map(|line| line.split_once(':'));
        let is_lesson = |lesson| {
            let prefix = format!("course/lessons/{lesson}");
            files(&[".toml"]).iter().any(|file| file.path.starts_with(&prefix))
        };
        rules.into_iter().any(|(names, _)| names.split(' ').any(|other| other == name))
            || name.strip_prefix("project").is_some_and(|lessons| lessons.split(',').all(is_lesson))
    };
    let lists = makefile.lines().filter(|line| line.contains(" := tiny"));
    let programs: Vec<&str> = lists.flat_map(|line| line.split(' ')).collect();
    let mut complaints = Vec::new();
    for (line, code) in code(&file.text) {
        let is_there = if let Some(words) = code.strip_prefix("make ") {
            let names = words.split(['#', '>']).next().unwrap_or_default().split(' ');
            names.filter(|name| !name.is_empty()).all(|name| match name.split_once('=') {
                Some(("SUITE" | "FORMAT", variant)) => {
                    [" =", "\n"].iter().any(|end| makefile.contains(&format!(".{variant}{end}")))
                }
                Some(_) => true,
                None => is_target(name) || name.contains('<'),
            })
        } else if let Some(words) = code.strip_prefix("bin/") {
            let name = words.split(' ').next().unwrap_or_default();
            name.is_empty() || programs.contains(&name)
        } else {
            true
        };
        if !is_there {
            complaints.push(format!("{}:{line}: the Makefile does not know `{code}`", file.path));
        }
    }
    complaints
}

fn read(path: &str) -> Option<String> {
    let full = root().join(path);
    // Directories and pictures exist, but have no text.
    full.exists().then(|| std::fs::read_to_string(full).unwrap_or_default())
}

#[test]
fn every_document_has_one_title() {
    // In the book's table of contents, each part has a title.
    let pages = files(&[".md"]).into_iter().filter(|file| file.path != SUMMARY);
    assert_none(pages.filter_map(|file| check_title(&file)));
}

#[test]
fn no_link_is_broken() {
    assert_none(files(&[".md"]).iter().flat_map(|file| check_links(file, &read)));
}

#[test]
fn every_command_exists() {
    let makefile = read("Makefile").expect("the file exists");
    // The changelog also has the commands of earlier versions.
    let pages = files(&[".md"]).into_iter().filter(|file| file.path != "CHANGELOG.md");
    assert_none(pages.flat_map(|file| check_commands(&file, &makefile)));
}

/// The suite `docs` compiles and runs the program of the client's page.
#[test]
fn the_program_of_the_readme_is_that_of_the_client_page() {
    let first_program = |path| {
        let text = read(path).expect("the file exists");
        let (_, rest) = text.split_once("```rust\n").expect("it has a program");
        rest.split("```").next().map(str::to_owned)
    };
    assert_eq!(first_program("README.md"), first_program("docs/use/client.md"));
}

/// The book omits a page that is not in its table of contents.
#[test]
fn every_document_is_listed() {
    let index = read(SUMMARY).expect("the file exists");
    let listed = |file: &File| {
        let name = file.path.trim_start_matches("docs/");
        file.path == SUMMARY || index.contains(&format!("({name})"))
    };
    let docs = files(&[".md"]).into_iter().filter(|file| file.path.starts_with("docs/"));
    let missing = docs.filter(|file| !listed(file));
    assert_none(missing.map(|file| format!("{SUMMARY} does not list {}", file.path)));
}

#[test]
fn the_checks_of_documents_can_fail() {
    let file = |text: &str| File::new("docs/a.md", text);
    assert!(check_title(&file("# One\n## Two\n```\n# code\n```\n")).is_none());
    assert!(check_title(&file("# One\n# Two\n")).is_some());
    let there = |path: &str| (path == "docs/b.md").then(|| "# The head: `x`\n".to_owned());
    let links = "# A\n[b](b.md) [b](../docs/b.md#the-head-x) `[c](c.md)` [w](https://x.y)\n";
    assert_eq!(check_links(&file(links), &there), Vec::<String>::new());
    let broken = "# A\n[c](c.md) [b](b.md#foot)\n";
    let complaints = check_links(&file(broken), &there);
    assert_eq!(
        complaints,
        ["docs/a.md:2: c.md leads nowhere", "docs/a.md:2: b.md#foot names no heading"]
    );
    let commands = file(
        "run `make test`, `make nonsense SEED=1`, `make project<N>`\n\
         ```\nmake lint  # reads\n$ make bench\nbin/tinykv-ctl stores\nbin/tinykv-top\n```\n",
    );
    let makefile = "PROGRAMS := tinykv-server tinykv-ctl\ntest: ## all\nlint:\n";
    let unknown = |line, code| format!("docs/a.md:{line}: the Makefile does not know `{code}`");
    let expected = [
        unknown(1, "make nonsense SEED=1"),
        unknown(4, "make bench"),
        unknown(6, "bin/tinykv-top"),
    ];
    assert_eq!(check_commands(&commands, makefile), expected);
}
