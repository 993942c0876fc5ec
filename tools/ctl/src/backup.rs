//! Copies all data into a directory, and back.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use backup::{Content, Corrupt, Error, Location, Manifest, Options, Restored};
use clap::Args;
use util::units::ByteSize;

use crate::error::CtlError;
use crate::moment::{self, Moment};
use crate::output::{Cell, Output, Table};
use crate::{Form, Progress, Result, Session};

/// The arguments of `backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Backup {
    /// New directory for the backup, also in S3: `s3://BUCKET/DIRECTORY`. Its parent must exist. With --keep: existing
    /// directory that contains all backups.
    pub dir: PathBuf,
    /// Make the backup in a new directory inside DIR, named by the time in UTC, and verify it. Then delete the oldest
    /// complete backups of this cluster in DIR, so that this number is left.
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    pub keep: Option<NonZeroUsize>,
    /// Save only what has changed since this backup, a sibling directory of DIR. With --keep, write `last` for the
    /// newest backup in DIR; every seventh backup is full nevertheless. Raw keys are always saved in full.
    #[arg(long, value_name = "BACKUP", conflicts_with = "at")]
    pub since: Option<PathBuf>,
    /// Save the state at a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp; without it, the current state. Raw
    /// keys are always saved as they are now.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub at: Option<Moment>,
    /// Keep old versions for up to three days, so that a backup with --since can be based on this one.
    #[arg(long, alias = "hold", conflicts_with_all = ["keep", "at", "resume"])]
    pub as_base: bool,
    /// Read at most this many bytes per second, such as 30MiB, to leave time for other clients.
    #[arg(long, value_name = "SIZE")]
    pub rate: Option<ByteSize>,
    /// Resume the interrupted backup in DIR.
    #[arg(long, conflicts_with_all = ["keep", "since", "at"])]
    pub resume: bool,
}

/// The arguments of `restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Restore {
    /// Directory of the backup, also in S3: `s3://BUCKET/DIRECTORY`.
    #[arg(required_unless_present = "abandon")]
    pub dir: Option<PathBuf>,
    /// Only verify the backup. This needs no cluster.
    #[arg(long, conflicts_with = "skip_corrupt")]
    pub check: bool,
    /// Restore the other files if some are corrupt, and list what is missing.
    #[arg(long, alias = "skip-damaged")]
    pub skip_corrupt: bool,
    /// Give up an unfinished restore, so that backups work again. The keys that it has written remain.
    #[arg(long, conflicts_with_all = ["dir", "check", "skip_corrupt"])]
    pub abandon: bool,
}

/// The lowest rate of a backup. A lower one is a mistake in the unit.
const RATE_MIN: u64 = 64 << 10;

const IF_CORRUPT: &str = "use another copy of the backup, or restore all other files into a new cluster with `restore --skip-corrupt`";

impl From<Error> for CtlError {
    fn from(error: Error) -> Self {
        match error {
            Error::Cluster(error) => error.into(),
            Error::Rejected { what, advice } => CtlError::failed(what).hint(advice),
            Error::Lines { first, last, error } => {
                let error = CtlError::from(*error);
                let hint = "the lines before them are written; run the import again, which may repeat lines";
                CtlError { what: format!("lines {first} to {last}: {}", error.what), ..error }
                    .hint(hint)
            }
            Error::SnapshotLost(_) => CtlError::failed(error.to_string()),
            Error::Corrupt(corrupt) => CtlError::failed(corrupt.to_string()).hint(IF_CORRUPT),
        }
    }
}

/// Copies all data into a new directory.
pub(crate) async fn save(
    session: &Session,
    args: &Backup,
    progress: Progress<'_>,
) -> Result<Output> {
    let location = Location::open(&args.dir)?;
    let rate = args.rate.map(ByteSize::get);
    if rate.is_some_and(|rate| rate < RATE_MIN) {
        return Err(CtlError::usage(
            "--rate is in bytes, and at least 64KiB; write 30MiB for example",
        ));
    }
    if args.resume {
        let manifest = backup::resume(&session.client, &location, rate, progress).await?;
        return Ok(Output::Record(summary(&manifest)));
    }
    if let Some(keep) = args.keep {
        let is_incremental = match &args.since {
            None => false,
            Some(since) if since.as_os_str() == "last" => true,
            Some(_) => return Err(CtlError::usage("with --keep, write `--since last`")),
        };
        let client = &session.client;
        let saved =
            backup::save_and_keep(client, &location, keep, is_incremental, rate, progress).await?;
        let mut fields = vec![("directory", Cell::Text(saved.path.display().to_string()))];
        fields.extend(summary(&saved.manifest));
        fields.push(("deleted", Cell::Number(saved.deleted as u64)));
        return Ok(Output::Record(fields));
    }
    let content = match (&args.since, args.at) {
        (Some(since), _) => Content::Since(since),
        (None, Some(at)) => Content::At(session.timestamp_of(at).await?),
        (None, None) if args.as_base => Content::FirstOfChain,
        (None, None) => Content::Present,
    };
    let manifest = backup::save(&session.client, &location, content, rate, progress).await?;
    Ok(Output::Record(summary(&manifest)))
}

/// Writes the data of a backup into the cluster.
pub(crate) async fn restore(
    session: &Session,
    args: &Restore,
    progress: Progress<'_>,
) -> Result<Output> {
    let Some(dir) = &args.dir else {
        backup::marker::abandon(&session.client).await?;
        return Ok(Output::Text("no restore is unfinished now".to_owned()));
    };
    let options = Options { skip_corrupt: args.skip_corrupt };
    let location = Location::open(dir)?;
    let restored = backup::restore(&session.client, &location, options, progress).await?;
    let mut fields = chain_summary(&restored);
    if !restored.missing.is_empty() {
        fields.push(("missing", Cell::Table(list(&restored.missing, session.form))));
    }
    Ok(Output::Record(fields))
}

/// Verifies a backup without a cluster.
pub(crate) fn check(args: &Restore, form: Form) -> Result<Output> {
    let dir = args.dir.as_ref().ok_or_else(|| CtlError::usage("name the directory of a backup"))?;
    let checked = backup::check(&Location::open(dir)?)?;
    if checked.missing.is_empty() {
        return Ok(Output::Record(chain_summary(&checked)));
    }
    let line = |corrupt: &Corrupt| {
        let keys = [&corrupt.file.first, &corrupt.file.last].map(|key| form.write(&key.0));
        let kind = if corrupt.file.is_raw { "raw keys" } else { "keys" };
        format!("{corrupt}; it contains the {kind} from {} to {}", keys[0], keys[1])
    };
    let lines: Vec<String> = checked.missing.iter().map(line).collect();
    Err(CtlError::failed(lines.join("\n")).hint(IF_CORRUPT))
}

/// Describes a backup. Only an incremental one has the fields `since` and `deletes`.
fn summary(manifest: &Manifest) -> Vec<(&'static str, Cell)> {
    let mut fields = vec![
        ("cluster", Cell::Number(manifest.cluster)),
        ("timestamp", Cell::Number(manifest.timestamp)),
        ("files", Cell::Number(manifest.files.len() as u64)),
        ("keys", Cell::Number(manifest.pairs())),
        ("raw_keys", Cell::Number(manifest.raw_pairs())),
        ("bytes", Cell::Number(manifest.bytes())),
    ];
    if let Some(base) = &manifest.since {
        fields.push(("since", Cell::Text(base.directory.clone())));
        fields.push(("deletes", Cell::Number(manifest.deleted())));
    }
    fields
}

/// Describes a backup, and the length of its chain.
fn chain_summary(restored: &Restored) -> Vec<(&'static str, Cell)> {
    let mut fields = summary(&restored.manifest);
    if restored.backups > 1 {
        fields.push(("backups", Cell::Number(restored.backups as u64)));
    }
    fields
}

fn list(missing: &[Corrupt], form: Form) -> Table {
    let row = |corrupt: &Corrupt| {
        let Corrupt { file, reason, .. } = corrupt;
        vec![
            Cell::Text(corrupt.name()),
            form.cell(&file.first.0),
            form.cell(&file.last.0),
            Cell::Number(file.pairs),
            Cell::Text(if file.is_raw { format!("{reason} (raw keys)") } else { reason.clone() }),
        ]
    };
    let columns = &["file", "first", "last", "keys", "reason"];
    Table { columns, rows: missing.iter().map(row).collect() }
}
