//! The command `revert`: it shows what it would do, asks, and then writes.

use std::fmt::Write as _;
use std::path::PathBuf;

use backup::{Count, Difference, Earlier, Location};
use clap::Args;
use tinykv_client::Timestamp;

use crate::error::CtlError;
use crate::moment::{self, Moment};
use crate::output::{Cell, Output, Table};
use crate::question::confirm;
use crate::{Form, Progress, Report, Result, Session};

/// The number of keys that the preview shows of each kind.
const EXAMPLES: usize = 3;

const OTHER_KEYS: &str = "Raw keys and those of etcd's API stay as they are. To bring those back, restore a backup into a \
                          scratch cluster, and copy them from there.";

/// The arguments of `revert`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Revert {
    /// The keys with this prefix are reverted, and no others.
    #[arg(long, value_name = "KEY")]
    pub prefix: String,
    /// Revert to this time, such as 2026-01-31T14:00:00+01:00, to an age such as 5m, or to a timestamp.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, required_unless_present = "to_backup")]
    pub to: Option<Moment>,
    /// Revert to the state in this backup, also in S3: `s3://BUCKET/DIRECTORY`.
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    pub to_backup: Option<PathBuf>,
    /// Continue the interrupted revert that has printed this timestamp.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub resume: Option<Moment>,
    /// Do not ask.
    #[arg(long)]
    pub yes: bool,
}

pub(crate) async fn run(
    session: &Session,
    args: &Revert,
    progress: Progress<'_>,
) -> Result<Output> {
    let prefix = session.form.read(&args.prefix)?;
    let earlier = match (args.to, &args.to_backup) {
        (Some(to), _) => Earlier::At(session.timestamp_of(to).await?),
        // A link such as `latest` may point to another backup by the time that the revert is resumed.
        (None, Some(dir)) => {
            Earlier::Backup(Location::open(&dir.canonicalize().unwrap_or_else(|_| dir.clone()))?)
        }
        (None, None) => {
            return Err(CtlError::usage("name a time with --to, or a backup with --to-backup"));
        }
    };
    let resumed = session.optional_timestamp(args.resume).await?;
    let mut revert = backup::Revert::plan(&session.client, &prefix, &earlier, resumed).await?;
    let seen = revert.seen();
    let release = session.command_line(&["safe-point", "release", &revert.service_safe_point()]);
    let give_up = Report::Warning(format!(
        "GC stays held back for twelve hours. To give this revert up, run:\n  {release}"
    ));
    match preview(session, args, &mut revert, progress).await {
        // A resumed revert runs even without writes, to end its hold on GC.
        Ok(difference) if difference.writes() > 0 || resumed.is_some() => {}
        previewed => {
            if resumed.is_some() {
                progress(give_up);
            }
            revert.cancel().await;
            return Ok(summary(session.form, previewed?, seen));
        }
    }

    // With a space, a prefix that begins with a hyphen would be taken for an option.
    let prefix_option = format!("--prefix={}", args.prefix);
    let command = |arguments: &[&str]| {
        session.command_line(&[&["revert", &prefix_option], arguments].concat())
    };
    let (option, value) = match &earlier {
        Earlier::At(at) => ("--to", at.to_string()),
        Earlier::Backup(location) => ("--to-backup", location.to_string()),
    };
    let resume = command(&[option, &value, "--resume", &seen.to_string()]);
    let undo = command(&["--to", &seen.to_string()]);
    progress(Report::Warning(format!(
        "If the revert is interrupted, it holds GC back for twelve hours. Continue it with:\n  {resume}\n\
         To undo it, along with any other write to these keys since {}:\n  {undo}",
        time_of_day(session, seen).await?
    )));
    let done = revert.run(progress).await.map_err(|error| {
        progress(give_up);
        let error = CtlError::from(error);
        CtlError { what: format!("the revert is incomplete: {}", error.what), ..error }
    })?;
    Ok(summary(session.form, done, seen))
}

/// Shows what the revert would do, and prepares it if the user wants that.
async fn preview(
    session: &Session,
    args: &Revert,
    revert: &mut backup::Revert,
    progress: Progress<'_>,
) -> Result<Difference> {
    let difference = revert.preview(progress).await?;
    let state = match &args.to_backup {
        // Its timestamp may be of another cluster, or from before a rebuild, and then says nothing certain about its time of day.
        Some(dir) => format!("the backup {}", dir.display()),
        None => time_of_day(session, revert.since()).await?,
    };
    let mut text = describe(session.form, &difference, &state);
    if revert.is_from_other_cluster() {
        progress(Report::Warning("This is a backup of another cluster.".to_owned()));
    }
    // If there is nothing to do, the keys that the user misses may have been raw ones.
    if difference.writes() == 0 || revert.has_other_keys().await? {
        progress(Report::Warning(OTHER_KEYS.to_owned()));
    }
    if difference.writes() == 0 {
        progress(Report::Notice(text));
        return Ok(difference);
    }
    text.push_str("\nThis is not atomic: applications see some keys reverted before others. A key that they write meanwhile stays theirs.");
    confirm(&text, args.yes, progress)?;
    revert.prepare().await?;
    Ok(difference)
}

async fn time_of_day(session: &Session, timestamp: Timestamp) -> Result<String> {
    Ok(moment::time_of_day(timestamp, moment::lead(session.client.timestamp().await?)))
}

fn describe(form: Form, difference: &Difference, state: &str) -> String {
    let Difference { changed, deleted, brought_back, skipped } = difference;
    let mut text = format!("To return to the state of {state}, the revert would");
    let mut add_line = |verb: &str, Count { keys, first }: &Count| {
        let examples: Vec<_> = first.iter().take(EXAMPLES).map(|key| form.write(key)).collect();
        let more = if first.len() > EXAMPLES { ", ..." } else { "" };
        let line = format!("{verb:<12}{keys:>9}  {}{more}", examples.join(", "));
        let _ = write!(text, "\n  {}", line.trim_end());
    };
    add_line("change", changed);
    add_line("delete", deleted);
    add_line("bring back", brought_back);
    if skipped.keys > 0 {
        add_line("skip", skipped);
    }
    text
}

fn summary(form: Form, done: Difference, seen: Timestamp) -> Output {
    let Difference { changed, deleted, brought_back, skipped } = done;
    let mut fields = vec![
        ("changed", Cell::Number(changed.keys)),
        ("deleted", Cell::Number(deleted.keys)),
        ("brought_back", Cell::Number(brought_back.keys)),
        ("skipped", Cell::Number(skipped.keys)),
        // It is a string, because jq rounds large numbers.
        ("undo_to", Cell::Text(seen.to_string())),
    ];
    if skipped.keys > 0 {
        let rows = skipped.first.iter().map(|key| vec![form.cell(key)]).collect();
        fields.push(("written_meanwhile", Cell::Table(Table { columns: &["key"], rows })));
    }
    Output::Record(fields)
}
