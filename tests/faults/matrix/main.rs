//! Matrices of faults on real processes. The first two use the settings and certificates that `tinykv-ctl setup` writes.
//!
//! | matrix | what must hold in each cell |
//! |---|---|
//! | [`files`] | A server serves everything that it has acknowledged, or it reports its damage, or it does not start and says what to do. |
//! | [`links`] and resources | Old and new clients are soon served again, and `status` names the faulty server or link. |
//! | [`kills`] | A store that dies during its start needs no administrator. |
//!
//! The cells are the products of tables. A run fails if a cluster has a file or a port that these tables lack.

#![expect(clippy::print_stdout, reason = "a long run shows its progress")]

mod everywhere;
mod files;
mod gateway;
mod kills;
mod links;
mod network;
mod requests;
mod site;

use std::fmt::Display;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use util::Rng;

use crate::network::Network;
use crate::site::{Placement, Site, Template};

/// A cell mostly waits, so several clusters run at a time, each in a network of its own. Without optimisation, a
/// cluster needs most of a core.
const CLUSTERS: u64 = if cfg!(debug_assertions) { 1 } else { 4 };

#[test]
fn no_damaged_file_loses_data() {
    if !has_networks() {
        return;
    }
    let template = template(Placement::Separate);
    run_matrix(files::cells(&template), async |cell, rng| {
        let mut site = Site::start(&template, &cell.to_string()).await;
        files::run(cell, &mut site, rng).await
    });
}

#[test]
fn no_faulty_link_or_server_stops_clients() {
    if !has_networks() {
        return;
    }
    let templates = Placement::ALL.map(|placement| LazyLock::new(move || template(placement)));
    run_matrix(links::cells(), async |cell, rng| {
        let mut site = Site::start(&templates[cell.placement as usize], &cell.to_string()).await;
        links::run(cell, &mut site, rng).await
    });
}

#[test]
fn no_kill_of_a_store_needs_an_administrator() {
    let is_sample = number("CELLS").is_some();
    run_matrix(kills::SCENARIOS.into(), async |scenario, rng| {
        kills::run(*scenario, is_sample, rng).await
    });
}

fn has_networks() -> bool {
    let is_possible = Network::is_possible();
    if !is_possible {
        println!("skipped: the matrix needs root, for network namespaces");
    }
    is_possible
}

fn template(placement: Placement) -> Template {
    on_own_thread(async || Template::create(placement).await).expect("a cluster starts")
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Runs the cells whose names have all words of `ONLY`, or `CELLS` random ones of these, each on a new cluster.
fn run_matrix<C: Display + Sync>(
    mut cells: Vec<C>,
    run: impl AsyncFn(&C, &mut Rng) -> String + Sync,
) {
    let seed = number("SEED").unwrap_or_else(sim::swarm::new_seed);
    let only = std::env::var("ONLY").unwrap_or_default();
    cells.retain(|cell| only.split([' ', ',']).all(|word| cell.to_string().contains(word)));
    Rng::new(seed).shuffle(&mut cells);
    cells.truncate(number("CELLS").map_or(usize::MAX, |count| count.try_into().unwrap()));
    println!("seed {seed}, {} cells", cells.len());

    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let work = || {
        while let Some(cell) = cells.get(next.fetch_add(1, Ordering::Relaxed)) {
            let name = cell.to_string();
            let outcome =
                on_own_thread(async || Box::pin(run(cell, &mut Rng::new(seed).fork(&name))).await);
            println!("{name}: {}", outcome.as_deref().unwrap_or("FAILED"));
            if outcome.is_none() {
                failed.lock().push(format!("make test SUITE=matrix SEED={seed} ONLY='{name}'"));
            }
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..number("CLUSTERS").unwrap_or(CLUSTERS) {
            threads.spawn(work);
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "replay with:\n{}", failed.join("\n"));
}

/// A thread enters the network of its cluster, and stays there. Returns `None` after a panic.
fn on_own_thread<T: Send>(work: impl AsyncFnOnce() -> T + Send) -> Option<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(work()))
    };
    std::thread::scope(|threads| threads.spawn(run).join().ok())
}
