//! Faults of one of several schedulers, and the order of their timestamps and ids.

use launcher::Server;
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

impl Run {
    async fn leading_scheduler(&mut self) -> usize {
        self.until("a scheduler leads", async |run| {
            let members = run.testbed.ctl("members")?;
            let rows = members.as_array().unwrap();
            rows.iter().position(|row| row["leads"] == true).ok_or_else(|| members.to_string())
        })
        .await
    }

    fn scheduler(&mut self, index: usize) -> &mut Server {
        &mut self.testbed.cluster.schedulers()[index]
    }

    /// The other schedulers must take over, and `status` must report the missing one.
    async fn expect_failover(&mut self) {
        self.until("status reports the scheduler", async |run| {
            let status = run.testbed.ctl("status")?.to_string();
            if status.contains("schedulers-down") { Ok(()) } else { Err(status) }
        })
        .await;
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
                self.testbed.cluster.start_scheduler();
            }
            self.expect_recovery().await;
        }
        let leader = self.leading_scheduler().await;
        let log = self.scheduler(leader).process.as_ref().unwrap().log();
        let (_, rest) = log.rsplit_once("etcd started, pid: ").unwrap();
        send(rest.lines().next().unwrap().parse().unwrap(), Signal::KILL);
        self.until("the scheduler restarts its etcd", async |run| {
            let now = run.scheduler(leader).process.as_ref().unwrap().log();
            if now[log.len()..].contains("etcd started") { Ok(()) } else { Err(String::new()) }
        })
        .await;
    }

    pub(crate) async fn replace_scheduler(&mut self) {
        let leader = self.leading_scheduler().await;
        self.scheduler(leader).process = None;
        self.expect_failover().await;
        let name = self.scheduler(leader).name.clone();
        std::fs::remove_dir_all(self.testbed.cluster.home().join(&name)).unwrap();
        self.until("the member is removed", async |run| {
            if !run.testbed.ctl("members")?.to_string().contains(&name) {
                return Ok(());
            }
            run.testbed.ctl(&format!("members remove {name}")).map(drop)
        })
        .await;
        self.testbed.cluster.rejoin_scheduler(leader);
    }
}

fn send(process: u32, signal: Signal) {
    kill_process(Pid::from_raw(process.try_into().unwrap()).unwrap(), signal).unwrap();
}
