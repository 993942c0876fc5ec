//! Commands that read and write keys.

use bytes::Bytes;
use tinykv_client::{Snapshot, Timestamp};

use crate::args::Data;
use crate::error::CtlError;
use crate::output::{Cell, Output, Table};
use crate::{Form, Result, Session};

/// Runs a command on raw keys, without a transaction.
pub(crate) async fn raw(session: &Session, args: &Data) -> Result<Output> {
    let (raw, form) = (session.client.raw(), session.form);
    match args {
        Data::Get { at: Some(_), .. } | Data::Scan { at: Some(_), .. } => {
            Err(CtlError::usage("raw keys have one version only; --at is for `txn`"))
        }
        Data::Get { key, at: None } => {
            let key = form.read(key)?;
            let value = raw.get(key.clone()).await?;
            one(form, &key, value)
        }
        Data::Put { key, value } => {
            raw.put(form.read(key)?, form.read(value)?).await?;
            Ok(Output::Record(vec![("written", Cell::Key(key.clone()))]))
        }
        Data::Delete { key } => {
            raw.delete(form.read(key)?).await?;
            Ok(Output::Record(vec![("deleted", Cell::Key(key.clone()))]))
        }
        Data::DeleteRange { start, end, .. } => {
            raw.delete_range(form.read(start)?, form.read(end)?).await?;
            Ok(deleted(start, end))
        }
        Data::Scan { start, end, limit, at: None } => {
            let pairs = raw.scan(form.read(start)?, form.read(end)?, *limit).await?;
            Ok(many(form, &pairs))
        }
    }
}

/// Runs a command on transactional keys. Each command is a transaction.
pub(crate) async fn txn(session: &Session, args: &Data) -> Result<Output> {
    let form = session.form;
    match args {
        Data::Get { key, at } => {
            let key = form.read(key)?;
            let value = snapshot(session, *at).await?.get(key.clone()).await?;
            one(form, &key, value)
        }
        Data::Put { key, value } => {
            let mut txn = session.client.begin().await?;
            txn.put(form.read(key)?, form.read(value)?)?;
            let done = vec![("written", Cell::Key(key.clone()))];
            commit(txn, done).await
        }
        Data::Delete { key } => {
            let mut txn = session.client.begin().await?;
            txn.delete(form.read(key)?)?;
            let done = vec![("deleted", Cell::Key(key.clone()))];
            commit(txn, done).await
        }
        Data::DeleteRange { start, end, .. } => {
            session.client.delete_range(form.read(start)?, form.read(end)?).await?;
            Ok(deleted(start, end))
        }
        Data::Scan { start, end, limit, at } => {
            let snapshot = snapshot(session, *at).await?;
            let pairs = snapshot.scan(form.read(start)?, form.read(end)?, *limit).await?;
            Ok(many(form, &pairs))
        }
    }
}

async fn snapshot(session: &Session, at: Option<u64>) -> Result<Snapshot> {
    let at = match at {
        Some(at) => Timestamp::new(at),
        None => session.client.scheduler().timestamp().await?,
    };
    Ok(session.client.snapshot(at))
}

async fn commit(
    txn: tinykv_client::Transaction,
    mut done: Vec<(&'static str, Cell)>,
) -> Result<Output> {
    let committed = txn.commit().await?;
    done.push(("at", Cell::nonzero(committed.at().map_or(0, Timestamp::get))));
    // The commit must be complete in the background, too, or the user's next command would find its locks.
    committed.settled().await;
    Ok(Output::Record(done))
}

fn deleted(start: &str, end: &str) -> Output {
    Output::Record(vec![
        ("deleted_from", Cell::Key(start.into())),
        ("before", Cell::Key(end.into())),
    ])
}

fn one(form: Form, key: &[u8], value: Option<Bytes>) -> Result<Output> {
    let shown = form.write(key);
    let Some(value) = value else {
        return Err(CtlError::not_found(format!("there is no key {shown}")));
    };
    Ok(Output::Record(vec![("key", Cell::Key(shown)), ("value", Cell::Key(form.write(&value)))]))
}

fn many(form: Form, pairs: &[(Bytes, Bytes)]) -> Output {
    let cells = pairs
        .iter()
        .map(|(key, value)| vec![Cell::Key(form.write(key)), Cell::Key(form.write(value))]);
    Output::Table(Table { columns: &["key", "value"], rows: cells.collect() })
}
