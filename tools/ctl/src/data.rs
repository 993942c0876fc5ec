//! Commands that read and write keys.

use bytes::Bytes;
use clap::{Args, Subcommand};
use tinykv_client::{Atomic, Direction, KeyRange, Snapshot, Swap, Timestamp, Transaction};
use util::units::Period;

use crate::error::CtlError;
use crate::moment::{self, Moment};
use crate::output::{Cell, Output, Style, Table};
use crate::question::confirm;
use crate::{Form, Progress, Report, Result, Session};

/// A command on keys.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum Data {
    /// Print the value of a key.
    Get {
        /// Key to read.
        key: String,
        /// Read the version at a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp; only for `txn`.
        #[arg(long, value_name = "TIME", value_parser = moment::parse)]
        at: Option<Moment>,
    },
    /// Print the values of several keys. Keys that do not exist are left out.
    BatchGet {
        /// Keys to read.
        #[arg(required = true)]
        keys: Vec<String>,
        /// Read the version at a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp; only for `txn`.
        #[arg(long, value_name = "TIME", value_parser = moment::parse)]
        at: Option<Moment>,
    },
    /// Write a key.
    Put {
        /// Key to write.
        key: String,
        /// Value; it may be empty.
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Let the key expire after this time, such as 30s or 2h; only for `raw`.
        #[arg(long, value_name = "PERIOD")]
        ttl: Option<Period>,
    },
    /// Compare and swap: write a key only if it has the expected value.
    Cas {
        /// Key to write.
        key: String,
        /// New value.
        value: String,
        /// Value that the key must have; without it, the key must not exist.
        #[arg(long, value_name = "VALUE")]
        expect: Option<String>,
        /// Let the key expire after this time, such as 30s or 2h; only for `raw`.
        #[arg(long, value_name = "PERIOD")]
        ttl: Option<Period>,
    },
    /// Add to the decimal number in a key; only for `txn`.
    Add {
        /// Key to write. Without a value, it counts as zero.
        key: String,
        /// Amount; it may be negative.
        #[arg(allow_negative_numbers = true)]
        amount: i64,
    },
    /// Delete a key.
    Delete {
        /// Key to delete.
        key: String,
    },
    /// Delete all keys of a range, with their old versions.
    ///
    /// The command asks first, because `revert --to` cannot bring the keys back. It is not a transaction: after an error, part of
    /// the range may be deleted. A running backup fails, and the next one is a full backup.
    DeleteRange(DeleteRange),
    /// List keys and values in key order.
    Scan(Scan),
}

/// The arguments of `delete-range`.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct DeleteRange {
    /// First key; "" means the beginning of the key space.
    #[arg(required_unless_present = "prefix")]
    start: Option<String>,
    /// End key, exclusive; "" means the end of the key space.
    #[arg(required_unless_present = "prefix")]
    end: Option<String>,
    /// All keys with this prefix, instead of a range.
    #[arg(long, conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
}

impl DeleteRange {
    /// Returns the range, if the user really wants to delete it. `keys` names their kind.
    fn confirm(&self, form: Form, keys: &str, progress: Progress<'_>) -> Result<KeyRange> {
        let [start, end] = [&self.start, &self.end].map(|key| key.as_deref().unwrap_or_default());
        let range = form.range(self.prefix.as_deref(), start, end)?;
        let bound =
            |key: &[u8], open: &str| if key.is_empty() { open.to_owned() } else { form.write(key) };
        let intention = format!(
            "This deletes all {keys} from {} up to {}, and keeps no old version. Only a backup can bring them back.",
            bound(&range.start, "the beginning"),
            bound(&range.end, "the end")
        );
        if !self.yes {
            confirm(&intention, false, progress)?;
        }
        Ok(range)
    }
}

/// The arguments of `scan`.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub struct Scan {
    /// First key; empty means the beginning of the key space.
    #[arg(default_value = "")]
    pub start: String,
    /// End key, exclusive; empty means the end of the key space.
    #[arg(default_value = "")]
    pub end: String,
    /// Only keys with this prefix, instead of a range.
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// Leave the values out.
    #[arg(long)]
    pub keys_only: bool,
    /// Print only the number of keys; only for `txn`.
    #[arg(long, conflicts_with_all = ["keys_only", "limit", "reverse"])]
    pub count: bool,
    /// Maximum number of pairs.
    #[arg(long, default_value_t = 100, value_name = "NUMBER")]
    pub limit: usize,
    /// List the same range from its last key down.
    #[arg(long)]
    pub reverse: bool,
    /// Read the version at a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp; only for `txn`.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub at: Option<Moment>,
}

/// Runs a command on raw keys, without a transaction.
pub(crate) async fn raw(session: &Session, args: &Data, progress: Progress<'_>) -> Result<Output> {
    let raw = session.client.raw();
    let with_ttl = |ttl: &Option<Period>| raw.with_ttl(ttl.map_or_default(Period::get));
    let form = session.form;
    match args {
        Data::Get { at: Some(_), .. }
        | Data::BatchGet { at: Some(_), .. }
        | Data::Scan(Scan { at: Some(_), .. }) => {
            Err(CtlError::usage("raw keys have one version only; --at is for `txn`"))
        }
        Data::Add { .. } | Data::Scan(Scan { count: true, .. }) => {
            Err(CtlError::usage("`add` and --count are for `txn`"))
        }
        Data::Get { key, at: None } => {
            let key = form.read(key)?;
            let (value, ttl) = raw.get_with_ttl(key.clone()).await?.unzip();
            let mut fields = one(form, &key, value)?;
            fields.extend(ttl.flatten().map(|ttl| ("ttl_seconds", Cell::Number(ttl.as_secs()))));
            Ok(Output::Record(fields))
        }
        Data::Put { key, value, ttl } => {
            with_ttl(ttl).put(form.read(key)?, form.read(value)?).await?;
            done(form, "written", key).map(Output::Record)
        }
        Data::BatchGet { keys, at: None } => {
            Ok(Output::Table(many(form, raw.batch_get(read_all(form, keys)?).await?)))
        }
        Data::Cas { key, value, expect, ttl } => {
            let expected = read_expected(form, expect.as_deref())?;
            let raw = with_ttl(ttl);
            match raw.compare_and_swap(form.read(key)?, expected, form.read(value)?).await? {
                Swap::Done => done(form, "written", key).map(Output::Record),
                Swap::Found(found) => Err(unexpected(form, key, found)),
            }
        }
        Data::Delete { key } => {
            raw.delete(form.read(key)?).await?;
            done(form, "deleted", key).map(Output::Record)
        }
        Data::DeleteRange(args) => {
            let range = args.confirm(form, "raw keys", progress)?;
            raw.delete_range(range.clone()).await?;
            Ok(deleted(form, &range))
        }
        Data::Scan(args) => list(form, args, raw.scan(range(form, args)?), progress).await,
    }
}

/// Runs a command on transactional keys.
pub(crate) async fn txn(session: &Session, args: &Data, progress: Progress<'_>) -> Result<Output> {
    let form = session.form;
    let client = &session.client;
    match args {
        Data::Put { ttl: Some(_), .. } | Data::Cas { ttl: Some(_), .. } => {
            Err(CtlError::usage("transactional keys do not expire; --ttl is for `raw`"))
        }
        Data::Get { key, at } => {
            let key = form.read(key)?;
            let entry = match at {
                None => client.get(key.clone()).await?,
                at => snapshot(session, *at).await?.get_versioned(key.clone()).await?,
            };
            let (value, version) = entry.map(|entry| (entry.value, entry.version)).unzip();
            let mut fields = one(form, &key, value)?;
            // Scripts need the version, as a string because jq rounds large numbers. A table stays short.
            let version = version.filter(|_| session.style == Style::Json);
            fields.extend(version.map(|version| ("version", Cell::Text(version.to_string()))));
            Ok(Output::Record(fields))
        }
        Data::Put { key, value, ttl: None } => {
            committed(form, "written", key, client.put(form.read(key)?, form.read(value)?).await?)
        }
        Data::Add { key, amount } => {
            let sum = client.add(form.read(key)?, *amount).await?;
            one(form, &form.read(key)?, Some(sum.to_string().into())).map(Output::Record)
        }
        Data::BatchGet { keys, at } => {
            let keys = read_all(form, keys)?;
            Ok(Output::Table(many(form, snapshot(session, *at).await?.batch_get(keys).await?)))
        }
        Data::Cas { key, value, expect, ttl: None } => {
            let condition = match read_expected(form, expect.as_deref())? {
                Some(expected) => Atomic::new().if_value(form.read(key)?, expected),
                None => Atomic::new().if_missing(form.read(key)?),
            };
            let executed = client.atomic(condition.put(form.read(key)?, form.read(value)?)).await?;
            match executed.failed {
                None => committed(form, "written", key, executed.version),
                Some((_, found)) => Err(unexpected(form, key, found.map(|entry| entry.value))),
            }
        }
        Data::Delete { key } => {
            committed(form, "deleted", key, client.delete(form.read(key)?).await?)
        }
        Data::DeleteRange(args) => {
            let range = args.confirm(form, "transactional keys", progress)?;
            client.delete_range(range.clone()).await?;
            Ok(deleted(form, &range))
        }
        Data::Scan(args) => {
            let snapshot = snapshot(session, args.at).await?;
            let range = range(form, args)?;
            if args.count {
                return Ok(Output::Record(vec![(
                    "keys",
                    Cell::Number(snapshot.count(range).await?),
                )]));
            }
            list(form, args, snapshot.scan(range), progress).await
        }
    }
}

/// Runs a get, a put, a delete or a scan inside an open transaction.
pub(crate) async fn within(
    form: Form,
    txn: &mut Transaction,
    args: &Data,
    progress: Progress<'_>,
) -> Result<Output> {
    let pending = |key: &str| done(form, "pending", key).map(Output::Record);
    match args {
        Data::Get { key, at: None } => {
            let key = form.read(key)?;
            one(form, &key, txn.get(key.clone()).await?).map(Output::Record)
        }
        Data::Put { key, value, ttl: None } => {
            txn.put(form.read(key)?, form.read(value)?)?;
            pending(key)
        }
        Data::Delete { key } => {
            txn.delete(form.read(key)?)?;
            pending(key)
        }
        Data::Scan(args @ Scan { at: None, count: false, .. }) => {
            list(form, args, txn.scan(range(form, args)?), progress).await
        }
        Data::Get { .. }
        | Data::Put { .. }
        | Data::Scan(_)
        | Data::Add { .. }
        | Data::BatchGet { .. }
        | Data::Cas { .. }
        | Data::DeleteRange(_) => Err(CtlError::usage("a transaction cannot run this command")),
    }
}

fn range(form: Form, args: &Scan) -> Result<KeyRange> {
    form.range(args.prefix.as_deref(), &args.start, &args.end)
}

async fn list(
    form: Form,
    args: &Scan,
    scan: tinykv_client::Scan<'_>,
    progress: Progress<'_>,
) -> Result<Output> {
    let direction = if args.reverse { Direction::Reverse } else { Direction::Forward };
    // One more key shows whether the limit has cut the list.
    let scan = scan.direction(direction).limit(args.limit.saturating_add(1));
    let mut pairs = if args.keys_only { scan.keys_only().await? } else { scan.await? };
    if let Some((next, _)) = pairs.split_off(args.limit.min(pairs.len())).first() {
        progress(Report::Warning(format!(
            "The scan stops at its limit of {}, before {}. `tinykv-ctl scan` has --limit, and `export` writes all keys.",
            args.limit,
            form.write(next)
        )));
    }
    let table = many(form, pairs);
    Ok(Output::Table(if args.keys_only { table.only(&["key"]) } else { table }))
}

async fn snapshot(session: &Session, at: Option<Moment>) -> Result<Snapshot> {
    let at = match at {
        Some(at) => session.timestamp_of(at).await?,
        None => session.client.timestamp().await?,
    };
    Ok(session.client.snapshot(at))
}

/// Returns the fields for a write. `action` is the name of the key's field.
fn done(form: Form, action: &'static str, key: &str) -> Result<Vec<(&'static str, Cell)>> {
    Ok(vec![(action, form.cell(&form.read(key)?))])
}

fn committed(form: Form, action: &'static str, key: &str, at: Timestamp) -> Result<Output> {
    let mut fields = done(form, action, key)?;
    fields.push(("at", Cell::Number(at.get())));
    Ok(Output::Record(fields))
}

fn read_all(form: Form, keys: &[String]) -> Result<Vec<Vec<u8>>> {
    keys.iter().map(|key| form.read(key)).collect()
}

fn read_expected(form: Form, value: Option<&str>) -> Result<Option<Bytes>> {
    value.map(|value| form.read(value).map(Bytes::from)).transpose()
}

fn unexpected(form: Form, key: &str, found: Option<Bytes>) -> CtlError {
    CtlError::failed(match found {
        Some(value) => format!("nothing is written: {key} has the value {}", form.write(&value)),
        None => format!("nothing is written: there is no key {key}"),
    })
}

fn deleted(form: Form, range: &KeyRange) -> Output {
    Output::Record(vec![
        ("deleted_from", form.cell(&range.start)),
        ("before", form.cell(&range.end)),
    ])
}

fn one(form: Form, key: &[u8], value: Option<Bytes>) -> Result<Vec<(&'static str, Cell)>> {
    let Some(value) = value else {
        return Err(CtlError::not_found(format!("there is no key {}", form.write(key))));
    };
    Ok(vec![("key", form.cell(key)), ("value", form.cell(&value))])
}

fn many(form: Form, pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Table {
    let cells = pairs.into_iter().map(|(key, value)| vec![form.cell(&key), form.cell(&value)]);
    Table { columns: &["key", "value"], rows: cells.collect() }
}
