//! Two matrices of single faults, on real processes with the settings and certificates that `tinykv-ctl setup` writes.
//!
//! | matrix | what must hold in each cell |
//! |---|---|
//! | [`files`] | A server serves everything that it has acknowledged, or it does not start and says what to do. |
//! | [`links`] and resources | Old and new clients are soon served again, and `status` names the faulty server or link. |
//!
//! The cells are the products of tables. A run fails if a cluster has a file or a port that these tables lack.

#![expect(clippy::unwrap_used, reason = "a test may fail at every step")]
#![expect(clippy::print_stdout, reason = "a long run shows its progress")]

mod files;
mod gateway;
mod links;
mod network;
mod requests;
mod site;

use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use util::Rng;

use crate::network::Network;
use crate::site::{Site, Template};

/// A cell mostly waits, so several clusters run at a time, each in a network of its own. Without optimisation, a
/// cluster needs most of a core.
const CLUSTERS: u64 = if cfg!(debug_assertions) { 1 } else { 4 };

#[test]
fn no_damaged_file_loses_data() {
    run_matrix(files::cells, files::run);
}

#[test]
fn no_faulty_link_or_server_stops_clients() {
    run_matrix(|_| links::cells(), links::run);
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Runs the cells whose names have all words of `ONLY`, or `CELLS` random ones of these, each on a new cluster.
fn run_matrix<C: Display + Sync>(
    cells: impl Fn(&Template) -> Vec<C>,
    run: impl AsyncFn(&C, &mut Site, &mut Rng) -> String + Sync,
) {
    if !Network::is_possible() {
        return println!("skipped: the matrix needs root, for network namespaces");
    }
    let seed = number("SEED").unwrap_or_else(sim::swarm::new_seed);
    let template = on_own_thread(Template::create).expect("a cluster starts");
    let only = std::env::var("ONLY").unwrap_or_default();
    let mut cells = cells(&template);
    cells.retain(|cell| only.split([' ', ',']).all(|word| cell.to_string().contains(word)));
    Rng::new(seed).shuffle(&mut cells);
    cells.truncate(number("CELLS").map_or(usize::MAX, |count| count.try_into().unwrap()));
    println!("seed {seed}, {} cells", cells.len());

    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let work = || {
        while let Some(cell) = cells.get(next.fetch_add(1, Ordering::Relaxed)) {
            let name = cell.to_string();
            let outcome = on_own_thread(async || {
                let mut site = Site::start(&template, &name).await;
                Box::pin(run(cell, &mut site, &mut Rng::new(seed).fork(&name))).await
            });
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
