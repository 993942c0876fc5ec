//! Commands that read and write keys.

use bytes::Bytes;
use tinykv_client::{Direction, Snapshot, Swap, Timestamp, Transaction};
use util::units::Period;

use crate::args::{Data, Moment};
use crate::error::CtlError;
use crate::output::{Cell, Output, Table};
use crate::{Form, Result, Session};

/// Runs a command on raw keys, without a transaction.
pub(crate) async fn raw(session: &Session, args: &Data) -> Result<Output> {
    let raw = session.client.raw();
    let with_ttl = |ttl: &Option<Period>| raw.with_ttl(ttl.map(Period::get).unwrap_or_default());
    let form = session.form;
    match args {
        Data::Get { at: Some(_), .. }
        | Data::BatchGet { at: Some(_), .. }
        | Data::Scan { at: Some(_), .. } => {
            Err(CtlError::usage("raw keys have one version only; --at is for `txn`"))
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
        Data::Scan { start, end, limit, reverse, at: None } => {
            let pairs = raw
                .scan(form.read(start)?..form.read(end)?)
                .direction(direction(*reverse))
                .limit(*limit);
            Ok(many(form, pairs.await?))
        }
    }
}

/// Runs a command on transactional keys. Each command is a transaction.
pub(crate) async fn txn(session: &Session, args: &Data) -> Result<Output> {
    let form = session.form;
    match args {
        Data::Put { ttl: Some(_), .. } | Data::Cas { ttl: Some(_), .. } => {
            Err(CtlError::usage("transactional keys do not expire; --ttl is for `raw`"))
        }
        Data::Get { key, at } => {
            let key = form.read(key)?;
            let value = snapshot(session, *at).await?.get(key.clone()).await?;
            one(form, &key, value).map(Output::Record)
        }
        Data::Put { key, value, ttl: None } => {
            let mut txn = session.client.begin().await?;
            txn.put(form.read(key)?, form.read(value)?)?;
            commit(txn, "written", key).await
        }
        Data::BatchGet { keys, at } => {
            let keys = read_all(form, keys)?;
            Ok(many(form, snapshot(session, *at).await?.batch_get(keys).await?))
        }
        Data::Cas { key, value, expect, ttl: None } => {
            let expected = read_expected(form, expect.as_deref())?;
            let mut txn = session.client.begin().await?;
            let found = txn.get(form.read(key)?).await?;
            if found != expected {
                return Err(unexpected(form, key, found));
            }
            txn.put(form.read(key)?, form.read(value)?)?;
            commit(txn, "written", key).await
        }
        Data::Delete { key } => {
            let mut txn = session.client.begin().await?;
            txn.delete(form.read(key)?)?;
            commit(txn, "deleted", key).await
        }
        Data::DeleteRange { start, end, .. } => {
            session.client.delete_range(form.read(start)?..form.read(end)?).await?;
            Ok(deleted(start, end))
        }
        Data::Scan { start, end, limit, reverse, at } => {
            let snapshot = snapshot(session, *at).await?;
            let pairs = snapshot
                .scan(form.read(start)?..form.read(end)?)
                .direction(direction(*reverse))
                .limit(*limit)
                .await?;
            Ok(many(form, pairs))
        }
    }
}

async fn snapshot(session: &Session, at: Option<Moment>) -> Result<Snapshot> {
    let at = match at {
        Some(at) => session.timestamp_of(at).await?,
        None => session.client.timestamp().await?,
    };
    Ok(session.client.snapshot(at))
}

/// Commits a transaction on one key. `action` is the name of the key's field in the output.
async fn commit(txn: Transaction, action: &'static str, key: &str) -> Result<Output> {
    let committed = txn.commit().await?;
    let at = Cell::nonzero(committed.at().map_or(0, Timestamp::get));
    // Waits for the secondary keys, or the user's next command would find their locks.
    committed.settled().await;
    Ok(Output::Record(vec![(action, Cell::Key(key.to_owned())), ("at", at)]))
}

fn direction(is_reverse: bool) -> Direction {
    if is_reverse { Direction::Reverse } else { Direction::Forward }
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
