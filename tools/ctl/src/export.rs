//! Keys and values as lines of JSON, from a cluster and back.
//!
//! An export into a file first writes `FILE.incomplete`, and renames it at the end. So a file with the name that the
//! user has chosen is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, IsTerminal as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use backup::Kind;
use clap::Args;
use tinykv_client::KeyRange;

use crate::error::CtlError;
use crate::moment::{self, Moment};
use crate::output::{Cell, Output};
use crate::{Form, Progress, Report, Result, Session};

/// The arguments of `export`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Export {
    /// New file for the lines; without it, the standard output.
    pub file: Option<PathBuf>,
    /// Only keys with this prefix.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// First key; without it, the export begins at the beginning of the key space.
    #[arg(long, value_name = "KEY")]
    pub start: Option<String>,
    /// End key, exclusive; without it, the export ends at the end of the key space.
    #[arg(long, value_name = "KEY")]
    pub end: Option<String>,
    /// Only transactional keys.
    #[arg(long, conflicts_with = "raw")]
    pub txn: bool,
    /// Only raw keys. They have no versions, so each is written as it was at some moment during the export.
    #[arg(long)]
    pub raw: bool,
    /// Only the transactional keys, as they were at a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "raw")]
    pub at: Option<Moment>,
}

/// The arguments of `import`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Import {
    /// File with the lines; without it, the standard input.
    pub file: Option<PathBuf>,
    /// Write all lines as raw keys, also those without `"raw":true`.
    #[arg(long)]
    pub raw: bool,
}

impl Export {
    fn range(&self, form: Form) -> Result<KeyRange> {
        let [start, end] = [&self.start, &self.end].map(|key| key.as_deref().unwrap_or_default());
        form.range(self.prefix.as_deref(), start, end)
    }
}

/// Writes keys and values into a file or to the standard output.
pub(crate) async fn write(
    session: &Session,
    args: &Export,
    progress: Progress<'_>,
) -> Result<Output> {
    let client = &session.client;
    let range = args.range(session.form)?;
    let at = session.optional_timestamp(args.at).await?;
    // Raw keys have no earlier state, and their present one would not fit.
    let is_txn = args.txn || at.is_some();
    let only = args.raw.then_some(Kind::Raw).or(is_txn.then_some(Kind::Transactional));
    let progress = &mut on_terminal(progress);
    let Some(path) = &args.file else {
        // The data may go to the terminal too, where a status line would overwrite it.
        let progress = &mut |line: Report| progress(Report::Notice(line.into_text()));
        backup::export(client, only, at, range, &mut io::stdout(), progress).await?;
        // The lines are the whole output.
        return Ok(Output::Text(String::new()));
    };
    let file = NewFile::create(path)?;
    let keys = backup::export(client, only, at, range, &mut &file.file, progress).await?;
    file.complete()?;
    Ok(Output::Record(vec![("keys", Cell::Number(keys))]))
}

/// Writes the keys of a file or of the standard input into the cluster.
pub(crate) async fn read(
    session: &Session,
    args: &Import,
    progress: Progress<'_>,
) -> Result<Output> {
    let client = &session.client;
    let progress = &mut on_terminal(progress);
    let lines = match &args.file {
        Some(path) => {
            let file = File::open(path).map_err(|error| rejected("read", path, &error))?;
            backup::import(client, args.raw, &mut BufReader::new(file), progress).await
        }
        None => backup::import(client, args.raw, &mut BufReader::new(io::stdin()), progress).await,
    };
    Ok(Output::Record(vec![("lines", Cell::Number(lines?))]))
}

/// Reports progress only on a terminal, so that scripts do not capture the lines.
fn on_terminal(progress: Progress<'_>) -> impl FnMut(Report) + Send {
    let is_terminal = io::stderr().is_terminal();
    move |line| {
        if is_terminal || !matches!(line, Report::Status(_)) {
            progress(line);
        }
    }
}

/// The file of an export that is being written. Only its owner may read it.
struct NewFile<'a> {
    path: &'a Path,
    incomplete: PathBuf,
    file: File,
}

impl<'a> NewFile<'a> {
    fn create(path: &'a Path) -> Result<Self> {
        if path.symlink_metadata().is_ok() {
            let what = format!("{} exists already", path.display());
            return Err(CtlError::failed(what).hint("delete it, or choose another name"));
        }
        let mut incomplete = path.as_os_str().to_owned();
        incomplete.push(".incomplete");
        let incomplete = PathBuf::from(incomplete);
        // An interrupted export may have left this file.
        let opened = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&incomplete);
        let file = opened.map_err(|error| rejected("create", path, &error))?;
        if file.try_lock().is_err() {
            let what = format!("another export into {} is running", path.display());
            return Err(
                CtlError::failed(what).hint("wait until it has ended, or choose another name")
            );
        }
        file.set_len(0).map_err(|error| rejected("write", path, &error))?;
        Ok(NewFile { path, incomplete, file })
    }

    fn complete(self) -> Result<()> {
        let done = self.file.sync_all().and_then(|()| fs::rename(&self.incomplete, self.path));
        done.map_err(|error| rejected("write", self.path, &error))
    }
}

fn rejected(action: &str, path: &Path, error: &io::Error) -> CtlError {
    let what = format!("cannot {action} {}: {error}", path.display());
    CtlError::failed(what).hint("check the path, its permissions and its disk")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_a_prefix_or_has_two_ends() {
        let text = |text: &str| Some(text.to_owned());
        let range = |export: Export| export.range(Form::Text).unwrap();
        assert_eq!(range(Export::default()), KeyRange::new("", ""));
        let prefix = Export { prefix: text("a\\x00"), ..Export::default() };
        assert_eq!(range(prefix), KeyRange::new("a\0", "a\u{1}"));
        let ends = Export { start: text("a"), end: text("m"), ..Export::default() };
        assert_eq!(range(ends), KeyRange::new("a", "m"));
    }

    #[test]
    fn a_file_has_its_name_only_when_it_is_complete() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("keys.jsonl");
        drop(NewFile::create(&path).unwrap());
        assert!(!path.exists(), "interrupted");
        NewFile::create(&path).unwrap().complete().unwrap();
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        let error = NewFile::create(&path).map(drop).unwrap_err();
        assert!(error.what.ends_with("exists already"), "{error}");
    }
}
