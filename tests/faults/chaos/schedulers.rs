//! Faults of one of several schedulers, and the order of their timestamps and ids.

use std::time::Duration;

use launcher::Server;
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{RequestHeader, TsoRequest};
use rpc::Cluster as _;
use rustix::process::{Pid, Signal, kill_process};

use crate::Run;
use crate::load::Task;

/// Takes timestamps and ids over two connections in turn, which may disagree about the leader.
pub(crate) async fn take_timestamps(mut task: Task) {
    let own = task.client.scheduler().clone();
    let timeout = tinykv_client::Config::default().scheduler_total;
    let clients = [own.with_own_connection(timeout), own];
    let mut last_ts = 0;
    let mut last_id = 0;
    while task.pace(5).await {
        let scheduler = task.rng.pick(&clients).unwrap();
        let Ok(ts) = scheduler.timestamp().await else { continue };
        assert!(ts.get() > last_ts, "safety: timestamp {ts} after {last_ts}");
        last_ts = ts.get();
        let Ok(id) = scheduler.alloc_id().await else { continue };
        assert!(id > last_id, "safety: id {id} after {last_id}");
        last_id = id;
        task.count_success();
    }
}

/// Takes a million timestamps per second. Under light load, a leader that cannot write would last for long.
pub(crate) async fn use_up_timestamps(mut task: Task) {
    let scheduler = task.client.scheduler().clone();
    let header = Some(RequestHeader { cluster_id: scheduler.cluster_id() });
    let second = Duration::from_secs(1);
    while task.pace(200).await {
        let burst = async {
            let url = scheduler.members().await.ok()?.1?.client_urls.concat();
            let channel = rpc::dial::connect(&url, second, second, &security::Security::default())
                .await
                .ok()?;
            let request = futures_util::stream::iter([TsoRequest { header, count: 200_000 }]);
            SchedulerClient::new(channel)
                .tso(request)
                .await
                .ok()?
                .into_inner()
                .message()
                .await
                .ok()?
        };
        if let Ok(Some(_)) = tokio::time::timeout(second, burst).await {
            task.count_success();
        }
    }
}

impl Run {
    pub(crate) async fn leading_scheduler(&mut self) -> usize {
        self.until("a scheduler leads", async |run| {
            let members = run.machines.ctl("members")?;
            let rows = members.as_array().unwrap();
            rows.iter().position(|row| row["leads"] == true).ok_or_else(|| members.to_string())
        })
        .await
    }

    pub(crate) fn scheduler(&mut self, index: usize) -> &mut Server {
        &mut self.machines.cluster.schedulers()[index]
    }

    /// The other schedulers must take over, and `status` must report the missing one.
    async fn expect_failover(&mut self) {
        self.expect_problem("schedulers-down").await;
        self.expect_progress().await;
    }

    pub(crate) async fn fail_over(&mut self) {
        for signal in [Signal::KILL, Signal::TERM, Signal::STOP] {
            let leader = self.leading_scheduler().await;
            let process = self.scheduler(leader).process.as_ref().unwrap();
            send(process.id(), signal);
            self.expect_failover().await;
            let process = &mut self.scheduler(leader).process;
            if signal == Signal::STOP {
                process.as_ref().unwrap().resume();
            } else {
                process.take().unwrap().wait();
                self.machines.cluster.start_scheduler();
            }
            self.expect_recovery().await;
        }
        let leader = self.leading_scheduler().await;
        let etcd = self.etcd_of(leader);
        send(etcd, Signal::KILL);
        self.until("the scheduler restarts its etcd", async |run| {
            if run.etcd_of(leader) == etcd { Err(String::new()) } else { Ok(()) }
        })
        .await;
    }

    /// Returns the process id of a scheduler's etcd.
    pub(crate) fn etcd_of(&mut self, index: usize) -> u32 {
        let log = self.scheduler(index).process.as_ref().unwrap().log();
        let (_, rest) = log.rsplit_once("etcd started, pid: ").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    }

    pub(crate) async fn replace_scheduler(&mut self, index: usize) {
        self.scheduler(index).process = None;
        self.expect_failover().await;
        let name = self.scheduler(index).name.clone();
        std::fs::remove_dir_all(self.machines.cluster.home().join(&name)).unwrap();
        self.until("the member is removed", async |run| {
            if !run.machines.ctl("members")?.to_string().contains(&name) {
                return Ok(());
            }
            run.machines.ctl(&format!("members remove {name}")).map(drop)
        })
        .await;
        self.machines.cluster.rejoin_scheduler(index);
    }
}

pub(crate) fn send(process: u32, signal: Signal) {
    kill_process(Pid::from_raw(process.try_into().unwrap()).unwrap(), signal).unwrap();
}
