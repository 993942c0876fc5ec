//! The command `status`.

use std::collections::BTreeSet;
use std::time::Duration;

use health::{Level, Problem};
use rpc::Cluster as _;
use rpc::diagnostics::ServerClient;
use rpc::dial;
use slog::{Discard, Logger, o};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::args::Options;
use crate::error::Exit;
use crate::output::{Cell, Output, Style, Table};
use crate::show::scan;
use crate::{Result, Session};

/// The timeout for each optional part of the status.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(3);

/// Shows the health of the cluster.
pub(crate) async fn run(session: &Session) -> Result<Output> {
    let found = health::Monitor::new(session.client.admin()).assess().await;
    let (level, exit) = match found.level {
        Level::Healthy => ("healthy", None),
        Level::Repairing => ("repairing itself", Some(Exit::Repairing)),
        Level::Action => ("action needed", Some(Exit::ActionNeeded)),
    };
    let advice = if found.advice.is_empty() { Cell::Empty } else { Cell::Text(found.advice) };
    let mut record = vec![
        ("status", Cell::Text(level.to_owned())),
        ("summary", Cell::Text(format!("{} {}", found.title, found.text))),
        ("advice", advice),
    ];
    // The summary describes only the most urgent problem.
    if session.style == Style::Json {
        let row =
            |problem: Problem| vec![Cell::Text(problem.kind.to_owned()), Cell::Text(problem.text)];
        let rows = found.problems.into_iter().map(row).collect();
        record.push(("survives_store_loss", Cell::Flag(found.survives_store_loss)));
        record.push(("problems", Cell::Table(Table { columns: &["kind", "text"], rows })));
    } else if let [_, others @ ..] = &found.problems[..]
        && !others.is_empty()
    {
        let texts: Vec<_> = others.iter().map(|problem| problem.text.as_str()).collect();
        record.push(("also", Cell::Text(texts.join(" "))));
    }
    if !found.scheduling.is_empty() {
        record.push(("scheduling", Cell::Text(found.scheduling)));
    }
    if let Ok(Ok(gc)) = timeout(DETAIL_TIMEOUT, session.client.scheduler().gc_status()).await {
        record.push(("gc", Cell::Text(health::describe_garbage(&gc))));
    }
    // The status must be printed even if regions do not respond, or if the role may not read keys.
    if let Ok(Ok(Some(warning))) = timeout(DETAIL_TIMEOUT, warn_of_raw_boundary(session)).await {
        record.push(("warning", Cell::Text(warning)));
    }
    Ok(Output::Health(record, exit))
}

/// Returns a warning if the cluster has transactional keys, and a boundary that is not an encoded key.
async fn warn_of_raw_boundary(session: &Session) -> Result<Option<String>> {
    let regions = scan(session, b"", u32::MAX).await?;
    let is_raw =
        |boundary: &[u8]| !boundary.is_empty() && codec::boundary::user_key(boundary).is_none();
    let Some(found) = regions.iter().find(|found| is_raw(&found.region.start_key)) else {
        return Ok(None);
    };
    let now = session.client.timestamp().await?;
    let transactional = session.client.snapshot(now).scan(..).limit(1).await?;
    Ok((!transactional.is_empty()).then(|| {
        format!(
            "Region {} begins at a raw key. TinySQL fails on the regions at such a boundary; keep its keys away from them.",
            found.region.id
        )
    }))
}

/// Returns a line about each scheduler, and each server that these know. This needs no leader.
pub(crate) async fn describe_servers(options: &Options) -> Result<String> {
    let (schedulers, files) = options.resolve()?;
    let security = files.open(Logger::root(Discard, o!()))?;
    let mut found: Vec<String> = schedulers.split(',').map(str::to_owned).collect();
    let mut asked = BTreeSet::new();
    let mut requests = JoinSet::new();
    let mut lines = BTreeSet::new();
    loop {
        for url in found.drain(..) {
            let address = dial::address(url.trim()).to_owned();
            if asked.insert(address.clone()) {
                let mut client = ServerClient::new(&address, &security);
                requests.spawn(async move { (address, client.info().await) });
            }
        }
        let Some(Ok((address, response))) = requests.join_next().await else { break };
        let state = match response {
            Ok(info) => {
                found = info.servers;
                info.problems
                    .iter()
                    .fold(info.activity, |text, problem| text + "; " + &problem.text)
            }
            Err(error) => format!("does not respond: {error}"),
        };
        lines.insert(format!("\n  {address} {state}"));
    }
    Ok(lines.into_iter().collect())
}
