//! Contention as applications have it: processes with one client each increment the same two counters.
//!
//! Each process is this program with the subcommand `count`. All processes measure the same interval of the wall clock.
//! Afterwards the counters must have grown by the number of successful increments.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use security::Security;
use serde::{Deserialize, Serialize};
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use super::context::{Context, Result, VALUE_BYTES};
use crate::arguments::Count;
use crate::keys::Values;
use crate::output;
use crate::process::{StartError, last_line, start};
use crate::record::{Measurement, Recorder};
use crate::system::Failure;
use crate::system::etcd::Etcd;
use crate::system::tinykv::TinyKv;
use crate::wait::INTERVAL;
use crate::workload::Kind;

/// The time that is allowed for the start of each process.
const START: Duration = Duration::from_millis(20);

/// A client of the two counters.
enum Counters {
    TinyKv(TinyKv),
    Etcd(Etcd),
}

impl Counters {
    async fn connect(address: &str) -> Result<Self> {
        let values = Arc::new(Values::new(VALUE_BYTES));
        let plain = Security::default();
        Ok(match address.strip_prefix("etcd://") {
            Some(hosts) => Counters::Etcd(Etcd::connect(hosts, &values).await?),
            None => Counters::TinyKv(TinyKv::connect(address, &plain, &values, true, true).await?),
        })
    }

    async fn sum(&mut self) -> Result<u64> {
        Ok(match self {
            Counters::TinyKv(tinykv) => tinykv.balance(0).await? + tinykv.balance(1).await?,
            Counters::Etcd(etcd) => etcd.balance(0).await? + etcd.balance(1).await?,
        })
    }
}

/// The result of one process. The numbers of increments include the warm-up.
#[derive(Default, Serialize, Deserialize)]
struct Counted {
    committed: u64,
    unknown: u64,
    measured: Measurement,
}

/// Does the work of one process, and logs the result as its last line.
pub(crate) async fn count(count: &Count) -> Result<()> {
    let mut client = Counters::connect(&count.address).await?;
    let clock = SystemClock;
    let mut rng = Rng::new(count.seed);
    let begin = clock.now() + count.begin.saturating_sub(clock.wall());
    let end = begin + count.length;
    let mut recorder = Recorder::new(begin, end);
    let mut result = Counted::default();
    while clock.now() < end {
        let due = clock.now();
        let ended = match &mut client {
            Counters::TinyKv(tinykv) => tinykv.increment(rng.below(2)).await,
            Counters::Etcd(etcd) => etcd.increment(rng.below(2)).await,
        };
        match ended {
            Ok(_) => result.committed += 1,
            Err(Failure::Unknown(_)) => result.unknown += 1,
            Err(Failure::Rejected(_)) => {}
            Err(wrong @ Failure::Wrong(_)) => return Err(wrong.into()),
        }
        recorder.record(Kind::ReadModifyWrite, due, clock.now(), ended);
    }
    result.measured = recorder.finish();
    output::report(&serde_json::to_string(&result).expect("figures have a form in JSON"));
    Ok(())
}

/// Runs this number of processes, and returns the measurement of each.
pub(super) async fn contend(
    context: &Context<'_>,
    address: &str,
    processes: u32,
) -> Result<Vec<Measurement>> {
    let mut client = Counters::connect(address).await?;
    let before = client.sum().await?;
    let warm_up = START * processes + context.trials.warm_up;
    let length = context.trials.seconds;
    let times = [context.clock.wall() + warm_up, length].map(|time| time.as_secs_f64().to_string());
    let start_one = |seed: u32| {
        let mut command = Command::new(std::env::current_exe()?);
        start(command.args(["count", address]).args(&times).arg(seed.to_string()))
    };
    let running: std::io::Result<Vec<_>> = (0..processes).map(start_one).collect();
    let running = running.map_err(StartError::System)?;
    tokio::time::sleep(warm_up + length).await;
    let mut results: Vec<Counted> = Vec::new();
    for mut process in running {
        context.wait_for(INTERVAL, "a client to end", async || process.exit_status()).await?;
        let line = last_line(&process);
        let result = serde_json::from_str(&line);
        results.push(result.map_err(|_| StartError::Ended("a client".to_owned(), line))?);
    }
    check_sum(before, client.sum().await?, &results)?;
    Ok(results.into_iter().map(|result| result.measured).collect())
}

fn check_sum(before: u64, after: u64, results: &[Counted]) -> Result<()> {
    let least = before + results.iter().map(|result| result.committed).sum::<u64>();
    let most = least + results.iter().map(|result| result.unknown).sum::<u64>();
    if (least..=most).contains(&after) {
        return Ok(());
    }
    Err(Failure::Wrong(format!("the counters add up to {after} instead of {least} to {most}"))
        .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_repeated_increment_fails_the_trial() {
        let results = [Counted { committed: 5, unknown: 1, ..Counted::default() }];
        let accepted = [14, 15, 16, 17].map(|after| check_sum(10, after, &results).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
    }
}
