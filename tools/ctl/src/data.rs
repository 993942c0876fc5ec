//! Commands that read and write keys.

use bytes::Bytes;
use tinykv_client::{Atomic, Direction, KeyRange, Snapshot, Swap, Timestamp, Transaction};
use util::units::Period;

use crate::args::{Data, Moment, Scan};
use crate::error::CtlError;
use crate::output::{Cell, Output, Style, Table};
use crate::{Form, Result, Session};

/// Runs a command on raw keys, without a transaction.
pub(crate) async fn raw(session: &Session, args: &Data) -> Result<Output> {
    let raw = session.client.raw();
    let with_ttl = |ttl: &Option<Period>| raw.with_ttl(ttl.map(Period::get).unwrap_or_default());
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
            Ok(Output::Record(vec![("written", Cell::Key(key.clone()))]))
        }
        Data::BatchGet { keys, at: None } => {
            Ok(many(form, raw.batch_get(read_all(form, keys)?).await?))
        }
        Data::Cas { key, value, expect, ttl } => {
            let expected = read_expected(form, expect.as_deref())?;
            let raw = with_ttl(ttl);
            match raw.compare_and_swap(form.read(key)?, expected, form.read(value)?).await? {
                Swap::Done => Ok(Output::Record(vec![("written", Cell::Key(key.clone()))])),
                Swap::Found(found) => Err(unexpected(form, key, found)),
            }
        }
        Data::Delete { key } => {
            raw.delete(form.read(key)?).await?;
            Ok(Output::Record(vec![("deleted", Cell::Key(key.clone()))]))
        }
        Data::DeleteRange { start, end, .. } => {
            raw.delete_range(form.read(start)?..form.read(end)?).await?;
            Ok(deleted(start, end))
        }
        Data::Scan(args) => list(form, args, raw.scan(range(form, args)?)).await,
    }
}

/// Runs a command on transactional keys.
pub(crate) async fn txn(session: &Session, args: &Data) -> Result<Output> {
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
            Ok(committed("written", key, client.put(form.read(key)?, form.read(value)?).await?))
        }
        Data::Add { key, amount } => {
            let sum = client.add(form.read(key)?, *amount).await?;
            one(form, &form.read(key)?, Some(sum.to_string().into())).map(Output::Record)
        }
        Data::BatchGet { keys, at } => {
            let keys = read_all(form, keys)?;
            Ok(many(form, snapshot(session, *at).await?.batch_get(keys).await?))
        }
        Data::Cas { key, value, expect, ttl: None } => {
            let condition = match read_expected(form, expect.as_deref())? {
                Some(expected) => Atomic::new().if_value(form.read(key)?, expected),
                None => Atomic::new().if_missing(form.read(key)?),
            };
            let executed = client.atomic(condition.put(form.read(key)?, form.read(value)?)).await?;
            match executed.failed {
                None => Ok(committed("written", key, executed.version)),
                Some((_, found)) => Err(unexpected(form, key, found.map(|entry| entry.value))),
            }
        }
        Data::Delete { key } => {
            Ok(committed("deleted", key, client.delete(form.read(key)?).await?))
        }
        Data::DeleteRange { start, end, .. } => {
            client.delete_range(form.read(start)?..form.read(end)?).await?;
            Ok(deleted(start, end))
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
            list(form, args, snapshot.scan(range)).await
        }
    }
}

/// Runs a get, a put, a delete or a scan inside an open transaction.
pub(crate) async fn within(form: Form, txn: &mut Transaction, args: &Data) -> Result<Output> {
    let pending = |key: &str| Output::Record(vec![("pending", Cell::Key(key.to_owned()))]);
    match args {
        Data::Get { key, at: None } => {
            let key = form.read(key)?;
            one(form, &key, txn.get(key.clone()).await?).map(Output::Record)
        }
        Data::Put { key, value, ttl: None } => {
            txn.put(form.read(key)?, form.read(value)?)?;
            Ok(pending(key))
        }
        Data::Delete { key } => {
            txn.delete(form.read(key)?)?;
            Ok(pending(key))
        }
        Data::Scan(args @ Scan { at: None, count: false, .. }) => {
            list(form, args, txn.scan(range(form, args)?)).await
        }
        Data::Get { .. }
        | Data::Put { .. }
        | Data::Scan(_)
        | Data::Add { .. }
        | Data::BatchGet { .. }
        | Data::Cas { .. }
        | Data::DeleteRange { .. } => Err(CtlError::usage("a transaction cannot run this command")),
    }
}

fn range(form: Form, args: &Scan) -> Result<KeyRange> {
    Ok(match &args.prefix {
        Some(prefix) => KeyRange::prefix(form.read(prefix)?),
        None => KeyRange::new(form.read(&args.start)?, form.read(&args.end)?),
    })
}

async fn list(form: Form, args: &Scan, scan: tinykv_client::Scan<'_>) -> Result<Output> {
    let direction = if args.reverse { Direction::Reverse } else { Direction::Forward };
    let scan = scan.direction(direction).limit(args.limit);
    if !args.keys_only {
        return Ok(many(form, scan.await?));
    }
    let keys =
        scan.keys_only().await?.into_iter().map(|(key, _)| vec![Cell::Key(form.write(&key))]);
    Ok(Output::Table(Table { columns: &["key"], rows: keys.collect() }))
}

async fn snapshot(session: &Session, at: Option<Moment>) -> Result<Snapshot> {
    let at = match at {
        Some(at) => session.timestamp_of(at).await?,
        None => session.client.timestamp().await?,
    };
    Ok(session.client.snapshot(at))
}

/// Returns the output of a write. `action` is the name of the key's field.
fn committed(action: &'static str, key: &str, at: Timestamp) -> Output {
    Output::Record(vec![(action, Cell::Key(key.to_owned())), ("at", Cell::Number(at.get()))])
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

fn deleted(start: &str, end: &str) -> Output {
    Output::Record(vec![
        ("deleted_from", Cell::Key(start.into())),
        ("before", Cell::Key(end.into())),
    ])
}

fn one(form: Form, key: &[u8], value: Option<Bytes>) -> Result<Vec<(&'static str, Cell)>> {
    let shown = form.write(key);
    let Some(value) = value else {
        return Err(CtlError::not_found(format!("there is no key {shown}")));
    };
    Ok(vec![("key", Cell::Key(shown)), ("value", Cell::Key(form.write(&value)))])
}

fn many(form: Form, pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Output {
    let cells = pairs
        .into_iter()
        .map(|(key, value)| vec![Cell::Key(form.write(&key)), Cell::Key(form.write(&value))]);
    Output::Table(Table { columns: &["key", "value"], rows: cells.collect() })
}
