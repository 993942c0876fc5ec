//! Faults of a machine that keeps running: an empty disk, dropped packets, a flipped bit, failing reads, a wrong clock.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use engine::Damage;
use prost::Message as _;
use proto::tinykvext::StoreChange;
use rpc::Cluster as _;
use rustix::process::Signal;
use test_support::cluster::{
    DiskFault, Interference, flip_bits, flip_random_bit, mark_bad, set_clock,
};
use util::clock::{Clock, SystemClock};

use crate::Run;
use crate::machines::ZONES;
use crate::schedulers::send;

/// Timestamps must flow again this long after the leading scheduler has failed.
const FAILOVER_MAX: Duration = Duration::from_secs(10);

/// The regions of a damaged store are compared and moved while they keep splitting and merging.
const EVACUATION_MAX: Duration = Duration::from_mins(3);

const DAY: Duration = Duration::from_hours(24);

impl Run {
    fn scheduler_data(&mut self, index: usize) -> PathBuf {
        let name = self.scheduler(index).name.clone();
        self.machines.cluster.home().join(name)
    }

    /// Another scheduler must serve the client that was connected to the old leader.
    async fn expect_successor(&mut self, old: usize) {
        let began = SystemClock.now();
        let name = self.scheduler(old).name.clone();
        self.within(FAILOVER_MAX, "another scheduler issues timestamps", async |run| {
            let scheduler = run.machines.client.scheduler();
            let (_, leader) = scheduler.members().await.map_err(|error| error.to_string())?;
            scheduler.timestamp().await.map_err(|error| error.to_string())?;
            leader.filter(|leader| leader.name != name).ok_or_else(|| format!("{name} leads"))
        })
        .await;
        let took = SystemClock.now().since(began);
        self.machines.note(&format!("  failover after {took:.1?}"));
        assert!(took <= FAILOVER_MAX, "liveness: the failover took {took:?}");
    }

    pub(crate) async fn boot_empty_founder(&mut self) {
        self.machines.cluster.kill_scheduler();
        let data = self.scheduler_data(0);
        let old = data.with_extension("old");
        fs::rename(&data, &old).unwrap();
        self.machines.cluster.spawn_joining_scheduler(0, true);
        self.until("the founder waits for the others", async |run| {
            let log = run.machines.cluster.scheduler().log();
            assert!(!log.contains("etcd started"), "safety: a second cluster is formed");
            if log.contains("waiting to join") { Ok(()) } else { Err(log) }
        })
        .await;
        let status = self.machines.ctl("--timeout=1s status").unwrap_err();
        assert!(status.contains("waits to join"), "accuracy: {status}");
        self.scheduler(0).process = None;
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&old, &data).unwrap();
        self.machines.cluster.start_scheduler();
    }

    pub(crate) async fn slow_down_etcd(&mut self) {
        let elections = |run: &Run| -> usize {
            let schedulers = run.machines.cluster.logs().take(run.machines.schedulers);
            schedulers.map(|(_, log)| log.matches("elected, term").count()).sum()
        };
        let slow_down = |index| Interference::delay_syncs(self.etcd_of(index), 600);
        let _slow = [0, 1, 2].map(slow_down);
        // The first slow write still has a short lease.
        self.let_pass(FAILOVER_MAX).await;
        self.expect_progress().await;
        let before = elections(self);
        self.let_pass(2 * FAILOVER_MAX).await;
        self.expect_progress().await;
        assert!(
            before > 0 && elections(self) == before,
            "liveness: a slow cluster changes its leader"
        );
    }

    pub(crate) async fn vanish(&mut self, store: usize) {
        let leader = self.leading_scheduler().await;
        self.machines.is_faulty[store] = true;
        let scheduler = self.scheduler(leader).process.as_ref().unwrap().id();
        let processes = [scheduler, self.etcd_of(leader), self.machines.cluster.store(store).id()];
        let _scheduler = Interference::drop_packets(&self.scheduler(leader).address);
        let _store = Interference::drop_packets(self.machines.cluster.store_address(store));
        for process in processes {
            send(process, Signal::STOP);
        }
        self.expect_successor(leader).await;
        self.expect_writes().await;
        for process in processes {
            send(process, Signal::CONT);
        }
        self.machines.is_faulty[store] = false;
    }

    pub(crate) async fn flip_data_bit(&mut self, victim: usize) {
        // A start flushes the memtables, so that there are files.
        self.machines.kill(victim);
        self.machines.restart(victim);
        self.expect_health().await;
        self.machines.is_faulty[victim] = true;
        let kv = self.machines.cluster.data_of(victim).join("kv");
        let mut flipped: Option<PathBuf> = None;
        self.until("the store finds the flipped bit", async |run| {
            if run.machines.cluster.store(victim).log().contains("the store is damaged") {
                return Ok(());
            }
            // A compaction may remove the file without reading the bit.
            if flipped.as_ref().is_none_or(|file| !file.exists()) {
                flipped = flip_random_bit(&kv, Damage::is_data_file, &mut run.rng);
                run.machines.note(&format!("  a bit flips in {flipped:?}"));
            }
            Err(format!("{flipped:?}"))
        })
        .await;
        self.expect_writes().await;
        assert!(flipped.is_some(), "safety: a store without a flipped bit reports damage");

        let address = self.machines.cluster.store_address(victim).to_owned();
        let is_alone_in_zone = ZONES.iter().filter(|zone| **zone == ZONES[victim]).count() == 1;
        let has_room = !(self.machines.has_zones && is_alone_in_zone);
        let id = self
            .within(EVACUATION_MAX, "the replicas have moved, or have nowhere to go", async |run| {
                let status = run.store_at(&address).await?;
                let is_settled =
                    if has_room { status.regions == 0 } else { !status.obstacle.is_empty() };
                let id = status.store.as_ref().map(|store| store.id);
                id.filter(|_| is_settled).ok_or_else(|| format!("{status:?}"))
            })
            .await;
        self.expect_writes().await;
        self.replace_disk(victim, id).await;
    }

    /// Replaces the disk of a store in place, as `docs/operate/corruption.md` says.
    async fn replace_disk(&mut self, victim: usize, id: u64) {
        self.machines.kill(victim);
        self.until("the store is forgotten", async |run| {
            let scheduler = run.machines.client.scheduler();
            scheduler
                .change_store(id.into(), StoreChange::Forget)
                .await
                .map_err(|error| error.to_string())
        })
        .await;
        // The directory itself may be a mount point.
        for entry in fs::read_dir(self.machines.cluster.data_of(victim)).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
        self.machines.restart(victim);
        self.expect_health().await;
    }

    /// The reads of a store's files fail for a while. Afterwards it is healthy without an administrator.
    pub(crate) async fn fail_reads(&mut self, victim: usize) {
        // A start flushes the memtables, so that there are files.
        self.machines.kill(victim);
        self.machines.restart(victim);
        self.machines.is_faulty[victim] = true;
        let data = self.machines.cluster.data_of(victim);
        self.machines.set_disk(victim, DiskFault::BadSectors);
        self.until("the store notices the failing reads", async |run| {
            mark_bad(&data, "kv/*.sst");
            let log = run.machines.cluster.store(victim).log();
            let has_noticed =
                log.contains("the store is damaged") || log.contains("after a failed read");
            if has_noticed { Ok(()) } else { Err("it has not".to_owned()) }
        })
        .await;
        self.let_pass(Duration::from_secs(3)).await;
        self.expect_writes().await;
        self.machines.set_disk(victim, DiskFault::None);
        self.expect_health().await;
        self.machines.is_faulty[victim] = false;
    }

    pub(crate) async fn flip_metadata_bit(&mut self) {
        let leader = self.leading_scheduler().await;
        let config = self.machines.client.scheduler().cluster_config().await.unwrap();
        let record = config.encode_to_vec();
        let file = self.scheduler_data(leader).join("etcd/data/member/snap/db");
        self.until("status reports the corrupt metadata", async |run| {
            // etcd copies its pages, and may overtake this loop.
            let content = fs::read(&file).unwrap();
            for (start, _) in
                (0..).zip(content.windows(record.len())).filter(|(_, it)| *it == record)
            {
                flip_bits(&file, start + record.len() as u64 - 1, 0b10).unwrap();
            }
            let status = run.machines.ctl("status")?.to_string();
            if status.contains("metadata-damaged") { Ok(()) } else { Err(status) }
        })
        .await;
        self.expect_successor(leader).await;
        assert_eq!(
            self.machines.client.scheduler().cluster_config().await.unwrap(),
            config,
            "safety"
        );
        self.replace_scheduler(leader).await;
    }

    pub(crate) async fn shift_clock(&mut self, store: usize) {
        let leader = self.leading_scheduler().await;
        let client = self.machines.client.clone();
        let machine = [self.scheduler_data(leader), self.machines.cluster.data_of(store)];
        let wall_ms = || u64::try_from(SystemClock.wall().as_millis()).unwrap();
        let check = async |run: &mut Run| {
            let (timestamp, time) =
                client.scheduler().timestamps_and_time(1).await.map_err(|it| it.to_string())?;
            let now_ms = wall_ms();
            assert!(
                timestamp.physical_ms() < now_ms + 3_600_000,
                "safety: timestamps follow one clock"
            );
            assert!(
                time.is_none_or(|it| it.earliest_ms < now_ms + 1000),
                "safety: keys expire early"
            );
            let found = client.raw().get("for a day").await.map_err(|it| it.to_string())?;
            assert!(found.is_some(), "safety: a key has expired early");
            run.let_pass(Duration::from_secs(1)).await;
            let at =
                client.scheduler().timestamp_at(now_ms + 500).await.map_err(|it| it.to_string())?;
            assert!(at > timestamp, "safety: a time of day misses an earlier timestamp");
            Ok(())
        };
        for days in [-30, 30] {
            for data in &machine {
                set_clock(data, days * DAY.as_secs().cast_signed());
            }
            if days < 0 {
                let put = async |_: &mut Run| {
                    client
                        .raw()
                        .with_ttl(DAY)
                        .put("for a day", "")
                        .await
                        .map_err(|it| it.to_string())
                };
                self.until("a key has a TTL", put).await;
            }
            self.until("the time is right", &check).await;
            self.expect_problem("clock-offset").await;
        }
        self.machines.cluster.kill_scheduler();
        self.machines.cluster.start_scheduler();
        self.until("the time is right after a restart", &check).await;
        for data in &machine {
            set_clock(data, 0);
        }
    }
}
