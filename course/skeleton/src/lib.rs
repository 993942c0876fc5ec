//! Writes the workspace in which a student builds TinyKV. `docs/course/README.md` is for this student.
//!
//! The workspace is a copy of our sources. [`lesson`] cuts the exercises out of it, or [`bug`] applies a mutant to it.
//! The sources have no annotations for this: the files in `course/lessons` name the functions.
//! The student gets a copy of this crate too, for the commands of [`tutor`].

pub mod bug;
pub mod experiments;
pub mod lesson;
pub mod tutor;
pub mod workspace;

use std::path::Path;

/// A message for the user.
pub type Error = Box<dyn std::error::Error>;

/// The result of everything in this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Returns the root of this repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is course/skeleton")
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()).into())
}

/// Returns the name and the text of each file with this suffix in a directory of the repository, in the order of the
/// names.
pub fn read_all(directory: impl AsRef<Path>, ending: &str) -> Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(root().join(directory))? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(ending) {
            files.push((name.to_owned(), read(&entry.path())?));
        }
    }
    files.sort();
    Ok(files)
}
