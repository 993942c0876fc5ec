//! Runs golden scripts.

use std::fs;
use std::path::Path;

use goldenscript::Runner;

/// Runs every script in a directory with a new runner, and returns the number of scripts. The first line of a script
/// must be a comment that says what the script shows.
pub fn run_all<R: Runner>(directory: &Path, runner: impl Fn() -> R) -> usize {
    let entries = fs::read_dir(directory).expect("the directory exists");
    let mut paths: Vec<_> =
        entries.map(|file| file.expect("the directory can be read").path()).collect();
    paths.sort();
    for path in &paths {
        let text = fs::read_to_string(path).expect("scripts are text");
        assert!(text.starts_with("# "), "{}: must start with a comment", path.display());
        let _explanation = Explanation { path, text: &text };
        if let Err(error) = goldenscript::run(&mut runner(), path) {
            panic!("{}: {error}", path.display());
        }
    }
    paths.len()
}

/// Says what a script shows, if it fails.
struct Explanation<'a> {
    path: &'a Path,
    text: &'a str,
}

impl Drop for Explanation<'_> {
    #[expect(clippy::print_stderr, reason = "it is part of a test's failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let comment: Vec<_> = self.text.lines().map_while(|it| it.strip_prefix("# ")).collect();
            eprintln!("Expected: {}\nThe script is {}.", comment.join(" "), self.path.display());
        }
    }
}
