//! The [matrix of files](test_support::files) on a store, a scheduler and its etcd. The engine's own tests run the same
//! matrix in more states.

use std::fmt;
use std::process::Command;
use std::time::Duration;

use rpc::Cluster as _;
use test_support::files::{self, Harm};
use tinykv_client::Client;
use util::Rng;

use crate::network::Host;
use crate::requests::Ledger;
use crate::site::{SCHEDULERS, STORES, Site, Template, copy, expect_health, lead_from, until};

/// The message of a server that does not start must have one of these.
const ADVICE: [&str; 4] = ["tinykv-ctl", "with -join", "check the path", "the version that wrote"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    Killed,
    Stopped,
}

/// One kind of file, and the harms that one cluster suffers in it, one after the other.
pub(crate) struct Cell {
    host: Host,
    kind: String,
    stop: Stop,
    harms: Vec<Harm>,
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = if STORES.contains(&self.host) { "store" } else { "scheduler" };
        write!(f, "file {server}/{} {:?}", self.kind, self.stop)?;
        if let [harm] = self.harms[..] { write!(f, " {harm:?}") } else { Ok(()) }
    }
}

pub(crate) fn cells(template: &Template) -> Vec<Cell> {
    let mut cells = Vec::new();
    for host in [STORES[0], SCHEDULERS[0]] {
        for kind in files::list(&template.data_of(host)).into_keys() {
            // A server may run with damage in these files, which must not meet the next harm.
            let may_linger =
                [".sst", ".blob", ".wal", ".snap", "/db"].iter().any(|it| kind.ends_with(it));
            for harms in Harm::ALL.chunks(if may_linger { 1 } else { Harm::ALL.len() }) {
                for stop in [Stop::Killed, Stop::Stopped] {
                    cells.push(Cell { host, kind: kind.clone(), stop, harms: harms.to_vec() });
                }
            }
        }
    }
    cells
}

pub(crate) async fn run(cell: &Cell, site: &mut Site, rng: &mut Rng) -> String {
    let Cell { host, kind, stop, harms } = cell;
    let client = site.connect().await.unwrap();
    let data = site.data_of(*host);
    let older = data.with_extension("older");
    let mut ledger = Ledger::default();
    let mut outcomes = Vec::new();
    for harm in harms {
        // This keeps the first version of each file. It fails for a file that the running server has just removed.
        let _ = Command::new("cp").args(["-anT", "--sparse=always"]).args([&data, &older]).output();
        if ["kv/*.log", "kv/MANIFEST-*"].contains(&kind.as_str()) {
            until("the engine has two WAL files", async || {
                ledger.run_round(&client, Duration::MAX).await?;
                ledger.ingest(&client).await?;
                let count = files::list(&data)["kv/*.log"].len();
                if count > 1 { Ok(()) } else { Err("it has one".into()) }
            })
            .await;
        }
        until("all requests succeed", async || ledger.run_round(&client, Duration::MAX).await)
            .await;
        // The probe of `status` syncs both engines.
        expect_health(&client).await;
        let timestamp = client.timestamp().await.unwrap();
        if *stop == Stop::Stopped {
            site.stop(*host).await;
        }
        site.kill(*host);

        let intact = data.with_extension("intact");
        copy(&data, &intact);
        let candidates = files::list(&data).remove(kind).unwrap_or_default();
        let is_harmed = rng
            .pick(&candidates)
            .is_some_and(|file| harm.apply(&data.join(file), &older.join(file), rng));
        let serves = start(site, *host).await;
        assert!(serves || is_harmed, "an intact server does not start");
        let is_damaged =
            STORES.contains(host) && check_store(site, *host, &client, &ledger, serves).await;
        assert!(is_harmed || !is_damaged, "an intact store reports damage");
        until("all data is read", async || ledger.verify(&client).await).await;
        assert!(until("a timestamp", async || Ok(client.timestamp().await?)).await > timestamp);
        if !serves && harms.len() > 1 {
            std::fs::remove_dir_all(&data).unwrap();
            copy(&intact, &data);
            assert!(start(site, *host).await, "the intact directory works");
        }
        std::fs::remove_dir_all(intact).unwrap();
        outcomes.push(match (is_harmed, serves) {
            (false, _) => "-",
            (true, true) if is_damaged => "damaged",
            (true, true) => "serves",
            (true, false) => "rejects",
        });
    }
    outcomes.join(" ")
}

/// Starts a server, and returns whether it serves. One that does not must say what to do.
async fn start(site: &mut Site, host: Host) -> bool {
    site.spawn(host);
    until("the server serves or exits", async || {
        let has_exited = site.process_mut(host).exit_status().is_some();
        let log = site.process(host).log();
        if has_exited {
            expect_advice(&log);
            return Ok(false);
        }
        if log.contains("serving") { Ok(true) } else { Err(log.into()) }
    })
    .await
}

fn expect_advice(log: &str) {
    let (_, reason) = log.rsplit_once("cannot serve").unwrap_or_default();
    assert!(ADVICE.iter().any(|advice| reason.contains(advice)), "no advice: {log}");
}

/// Returns whether the store runs with damage that `status` reports.
async fn check_store(
    site: &Site,
    host: Host,
    client: &Client,
    ledger: &Ledger,
    serves: bool,
) -> bool {
    if !serves {
        until("status says why the store does not start", async || {
            let status = health::Monitor::new(client.admin()).assess().await;
            let is_told = status.advice.contains(&format!("{host}:20160 does not start"));
            if is_told { Ok(()) } else { Err(format!("{status:?}").into()) }
        })
        .await;
        return false;
    }
    until("the store serves all data, or reports its damage", async || {
        // This reads all replicas, and so finds a corrupt file.
        let checked = site.ctl("check").await.result();
        let status = health::Monitor::new(client.admin()).assess().await;
        let report = format!("{host}:20160 is damaged");
        if status.problems.iter().any(|problem| problem.text.contains(&report)) {
            return Ok(true);
        }
        // The store has started, and has then met corruption that it cannot avoid.
        if status.advice.contains("too corrupt to run") {
            return Ok(true);
        }
        checked?;
        lead_from(client, [host; 2]).await?;
        ledger.verify(client).await?;
        Ok(false)
    })
    .await
}
