//! Realistic contention: processes with one client each increment the same two counters.
//!
//! Each process is this executable with a task in its environment. All of them measure the same wall-clock interval.
//! Afterwards the counters must have grown by the number of successful increments.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bench::keys::Values;
use bench::output;
use bench::process::{StartError, last_line, start};
use bench::record::{Measurement, Recorder};
use bench::system::etcd::{self, Etcd};
use bench::system::tinykv::{account, amount, money};
use bench::system::{Done, Failure};
use bench::wait::INTERVAL;
use bench::workload::Kind;
use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use serde::{Deserialize, Serialize};
use tinykv_client::{Client, Config};
use tonic::transport::Channel;
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use super::context::{Context, Result, VALUE_BYTES};

/// The environment variable with the [`Count`] of a client process.
const TASK_VARIABLE: &str = "SCENARIO_COUNTER_TASK";

/// The time that is allowed for the start of each process.
const START: Duration = Duration::from_millis(20);

/// A client of the two counters.
enum Counters {
    TinyKv(Client),
    Etcd(KvClient<Channel>),
}

impl Counters {
    async fn connect(address: &str) -> Result<Self> {
        let Some(hosts) = address.strip_prefix("etcd://") else {
            let config = Config { batched: true, ..Config::default() };
            return Ok(Counters::TinyKv(Client::connect_with(address, config).await?));
        };
        Ok(Counters::Etcd(Etcd::connect(hosts, &Arc::new(Values::new(VALUE_BYTES))).await?.kv))
    }

    async fn increment(&mut self, number: u64) -> Result<Done, Failure> {
        match self {
            Counters::TinyKv(client) => increment_in_transaction(client, account(number)).await,
            Counters::Etcd(kv) => increment_by_swap(kv, account(number)).await,
        }
    }

    async fn get(&mut self, number: u64) -> Result<u64> {
        let key = account(number);
        let value = match self {
            Counters::TinyKv(client) => client.begin().await?.get(key).await?,
            Counters::Etcd(kv) => {
                let found = kv.range(RangeRequest { key, ..RangeRequest::default() }).await;
                let mut found = found.map_err(|status| etcd::failure(&status))?.into_inner();
                found.kvs.pop().map(|pair| pair.value)
            }
        };
        Ok(amount(value.as_ref()))
    }

    async fn sum(&mut self) -> Result<u64> {
        Ok(self.get(0).await? + self.get(1).await?)
    }
}

/// Increments a counter in a transaction, which is retried after conflicts.
async fn increment_in_transaction(client: &Client, key: Bytes) -> Result<Done, Failure> {
    let attempts = AtomicU64::new(0);
    let transacted = client.transact(async |txn| {
        attempts.fetch_add(1, Ordering::Relaxed);
        let value = amount(txn.get(key.clone()).await?.as_ref());
        txn.put(key.clone(), money(value + 1))
    });
    transacted.await?;
    Ok(Done { rows: 0, retries: attempts.into_inner() - 1 })
}

/// Increments a counter by compare-and-swap. A failed swap returns the new value, so a retry is one request.
async fn increment_by_swap(kv: &mut KvClient<Channel>, key: Bytes) -> Result<Done, Failure> {
    let read = RangeRequest { key, ..RangeRequest::default() };
    let mut found =
        kv.range(read.clone()).await.map_err(|status| etcd::failure(&status))?.into_inner();
    let mut done = Done { rows: 0, retries: 0 };
    loop {
        let pair = found.kvs.pop().unwrap_or_default();
        let unchanged = Compare {
            key: read.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(pair.mod_revision)),
            ..Compare::default()
        };
        let value = money(amount(Some(&pair.value)) + 1);
        let put = PutRequest { key: read.key.clone(), value, ..PutRequest::default() };
        let swap = TxnRequest {
            compare: vec![unchanged],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(read.clone())) }],
        };
        let mut swapped = kv.txn(swap).await.map_err(|status| etcd::failure(&status))?.into_inner();
        if swapped.succeeded {
            return Ok(done);
        }
        let Some(Response::ResponseRange(newer)) =
            swapped.responses.pop().and_then(|op| op.response)
        else {
            return Err(Failure::Wrong("a failed swap has returned no value".to_owned()));
        };
        found = newer;
        done.retries += 1;
    }
}

/// The task of a client process.
#[derive(Serialize, Deserialize)]
pub(super) struct Count {
    address: String,
    /// The end of the warm-up, as Unix time.
    begin: Duration,
    length: Duration,
    seed: u64,
}

impl Count {
    /// Returns the task of this process, if it was started as a client.
    pub(super) fn from_environment() -> Option<Self> {
        let task = std::env::var(TASK_VARIABLE).ok()?;
        Some(serde_json::from_str(&task).expect("the parent process has encoded it"))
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
pub(super) async fn count(count: &Count) -> Result<()> {
    let mut client = Counters::connect(&count.address).await?;
    let clock = SystemClock;
    let mut rng = Rng::new(count.seed);
    let begin = clock.now() + count.begin.saturating_sub(clock.wall());
    let end = begin + count.length;
    let mut recorder = Recorder::new(begin, end);
    let mut result = Counted::default();
    while clock.now() < end {
        let due = clock.now();
        let ended = client.increment(rng.below(2)).await;
        match ended {
            Ok(_) => result.committed += 1,
            Err(Failure::Unknown(_)) => result.unknown += 1,
            Err(Failure::Rejected(_)) => {}
            Err(wrong @ Failure::Wrong(_)) => return Err(wrong.into()),
        }
        recorder.record(Kind::ReadModifyWrite, due, clock.now(), ended);
    }
    result.measured = recorder.finish();
    output::report(&serde_json::to_string(&result).expect("the result is serializable"));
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
    let warm_up = START * processes + context.arguments.warm_up;
    let length = context.arguments.seconds;
    let begin = context.clock.wall() + warm_up;
    let start_one = |seed: u32| {
        let task = Count { address: address.to_owned(), begin, length, seed: seed.into() };
        let mut command = Command::new(std::env::current_exe()?);
        command.env(TASK_VARIABLE, serde_json::to_string(&task)?);
        // If the executable is a test harness, these arguments select the test that runs the task.
        start(command.args(["--ignored", "--nocapture", "counter_client"]))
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

    #[tokio::test]
    #[ignore = "the entry point of a client process"]
    async fn counter_client() {
        if let Some(task) = Count::from_environment() {
            count(&task).await.unwrap();
        }
    }

    #[test]
    fn a_lost_or_repeated_increment_fails_the_scenario() {
        let results = [Counted { committed: 5, unknown: 1, ..Counted::default() }];
        let accepted = [14, 15, 16, 17].map(|after| check_sum(10, after, &results).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
    }
}
