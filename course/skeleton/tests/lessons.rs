//! The files of the lessons match the sources. `make lint` runs this; `make test SUITE=course` also compiles the lessons.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use skeleton::{bug, lesson, read_all, root, workspace};

/// Runs the binary, and returns its output or its error.
fn course(directory: &Path, from: &str, bug: &str) -> Result<String, String> {
    let mut binary = Command::new(env!("CARGO_BIN_EXE_skeleton"));
    let output =
        binary.arg("course").arg(directory).args([from, bug]).output().expect("the binary starts");
    let text = |bytes| String::from_utf8(bytes).expect("it prints text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn source(workspace: &Path, file: &str) -> String {
    fs::read_to_string(workspace.join(file)).expect("the file is there")
}

#[test]
fn every_exercise_has_its_function_and_is_in_the_handout() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("mine");
    course(&directory, "", "").unwrap();
    for lesson in lesson::all().unwrap() {
        let handout = root().join(format!("docs/course/{}.md", lesson.name));
        let handout = fs::read_to_string(handout).unwrap();
        for exercise in &lesson.exercises {
            let todo = exercise.marker(&lesson.name);
            // The skeleton of a crate of the second track has only one file.
            let mut files = lesson.paths().map(|path| match directory.join(path) {
                path if path.is_dir() => path.join("lib.rs"),
                path => path,
            });
            assert!(files.any(|file| fs::read_to_string(file).unwrap().contains(&todo)), "{todo}");
            assert!(handout.contains(&format!("`{}`", exercise.function)), "no handout has {todo}");
        }
    }
}

#[test]
fn the_student_writes_at_least_1300_lines() {
    let home = tempfile::tempdir().unwrap();
    let count = |directory: &Path| {
        let lines: usize = lesson::all()?.iter().map(|lesson| lesson.cut(directory).unwrap()).sum();
        assert!(lines >= 1300, "{lines}");
        Ok(())
    };
    workspace::create(&home.path().join("mine"), workspace::Track::First, count).unwrap();
}

#[test]
fn every_common_mistake_is_a_mutant_and_every_experiment_is_shown() {
    let patches = read_all("tests/mutants/course", ".patch").unwrap();
    assert!(patches.len() >= 60);
    for lesson in lesson::all().unwrap() {
        let handout =
            fs::read_to_string(root().join(format!("docs/course/{}.md", lesson.name))).unwrap();
        let (_, mistakes) = handout.split_once("## Common mistakes").unwrap();
        let mistakes = mistakes.split("\n## ").next().unwrap();
        let mistakes: BTreeSet<_> =
            mistakes.lines().filter_map(|it| it.strip_prefix("- ")).collect();
        let own =
            || patches.iter().filter(|(name, _)| name.split('-').next() == Some(&lesson.name));
        assert_eq!(mistakes, own().filter_map(|(_, patch)| patch.lines().next()).collect());
        for name in
            own().filter_map(|(_, it)| it.lines().find_map(|it| it.strip_prefix("Experiment: ")))
        {
            for page in
                ["with", "without"].map(|kind| format!("src=\"experiments/{name}-{kind}.html\""))
            {
                assert!(handout.contains(&page), "{page}");
            }
        }
        assert!(handout.contains("<details><summary>5. "), "five questions in {}", lesson.name);
    }
}

#[test]
fn every_experiment_is_a_link_to_a_page_in_the_workspace() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("mine");
    course(&directory, "", "").unwrap();
    let mut count = 0;
    for (name, handout) in read_all(directory.join("docs/course"), ".md").unwrap() {
        assert!(!handout.contains("<iframe"), "{name}");
        for link in handout.split("](experiments/").skip(1) {
            let page =
                directory.join("docs/course/experiments").join(link.split(')').next().unwrap());
            assert!(fs::read_to_string(page).unwrap().contains("{\"name\":"));
            count += 1;
        }
    }
    let patches = read_all("tests/mutants/course", ".patch").unwrap();
    assert_eq!(count, 2 * patches.iter().filter(|(_, it)| it.contains("\nExperiment: ")).count());
}

#[test]
fn earlier_lessons_stay_solved() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("mine");
    assert!(course(&directory, "3A", "").unwrap().contains("make project3a"));
    let leader = source(&directory, "components/raft/src/leader.rs");
    assert!(leader.contains("todo!(\"3A:") && !leader.contains("todo!(\"2"));
}

#[test]
fn the_second_track_gets_no_solution_of_the_first() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("mine");
    course(&directory, "6a", "").unwrap();
    let crates = fs::read_dir(directory.join("components")).unwrap();
    let crates: BTreeSet<_> = crates.map(|it| it.unwrap().file_name()).collect();
    assert_eq!(crates, ["my-kv".into(), "my-raft".into(), "my-shards".into()].into());
    assert_eq!(read_all(directory.join("course/lessons"), ".toml").unwrap().len(), 9);
}

#[test]
fn mutant_applies_inside_a_repository_and_is_not_named() {
    let home = tempfile::tempdir().unwrap();
    assert!(Command::new("git").args(["init", "-q"]).arg(home.path()).status().unwrap().success());
    let directory = home.path().join("mine");
    let said = course(&directory, "", "1").unwrap();
    assert!(said.contains("cargo test") && !said.contains("old-term-commit"), "{said}");
    assert_ne!(
        source(&directory, "components/raft/src/leader.rs"),
        source(root(), "components/raft/src/leader.rs")
    );
    assert!(!directory.join("tests/mutants").exists());
}

#[test]
fn bad_input_says_what_to_do_and_writes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let new = home.path().join("new");
    let inside = root().join("docs/mine");
    let bugs = format!("1 to {}", bug::all(&lesson::all().unwrap()).unwrap().len());
    let cases = [
        (home.path(), "", "", "exists already"),
        (&new, "7", "", "1, 2aa, 2ab, 2ac, 2b, 2c, 3a, 3b, 3c, 4a, 4b, 4c, 4d, 5, 6a"),
        (&new, "", "0", &bugs),
        (&new, "", "one", &bugs),
        (&new, "2b", "1", "either"),
        (Path::new(""), "", "", "DIR=../my-tinykv"),
        (&inside, "", "", "outside"),
    ];
    for (directory, from, bug, expected) in cases {
        let error = course(directory, from, bug).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    }
    assert!(!inside.exists());
}
