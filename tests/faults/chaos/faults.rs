//! The faults. Each function injects one, checks the cluster while it lasts, and ends it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use test_support::cluster::{DiskFault, Interference};
use tinykv_client::KeyRange;
use tinykv_client::{Client, Error};

use crate::Run;
use crate::checks::probe;
use crate::load::LoadState;
use crate::machines::{DOWN_TIME, Machines, ON_SMALL_DISK, STORES, ZONES};

/// `status` notices every fault that has lasted this long: two election timeouts, and a margin.
const STATUS_DELAY: Duration = Duration::from_millis(2500);

/// The exit code of a store whose disk is full.
const NO_SPACE: i32 = 28;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// No fault of its own: checks that the cluster survives what `status` claims.
    Challenge,
    Kill,
    /// A store is down for so long that its replicas are being replaced.
    Outage,
    Terminate,
    Pause,
    Partition,
    ZoneLoss,
    KillAll,
    SchedulerAway,
    /// The leading scheduler is killed, stopped or paused, or loses only its etcd.
    SchedulerFailover,
    /// The leading scheduler loses its disk, and is replaced.
    SchedulerReplaced,
    SlowDisk,
    /// Flushes begin slowly on all stores, as under heavy load, so that they race with the ingestion of snapshots.
    SlowFlush,
    HungDisk,
    /// Only the syncs of the write-ahead logs hang.
    HungLog,
    /// The disk hangs for 1.5 s in every 4.
    StutteringDisk,
    /// The disk hangs until the watchdog has ended the process.
    DeadDisk,
    AlmostFullDisk,
    FullDisk,
    OldDirectory,
    ClonedDirectory,
    /// Thousands of overlapping range deletes.
    RangeDeletes,
    /// A client leaves locks behind, and a store dies.
    AbandonedLocks,
    /// A store dies while the regions hibernate.
    KillWhileIdle,
    /// After a power cut, the first scheduler boots first, with a new disk.
    EmptyFounder,
    /// The syncs of all members of etcd take 600 ms.
    SlowEtcd,
    /// The machine of the leading scheduler and of a store vanishes without closing a connection.
    SilentDeath,
    /// A bit flips in an SST or blob file of a store.
    FlippedBit,
    /// The reads of the SST files of a store fail for a while.
    FailedReads,
    /// A bit of the replica count flips in the leading scheduler's etcd.
    FlippedMetadataBit,
    /// The clock of the leading scheduler and of a store is off by 30 days.
    WrongClock,
    /// A store joins, and leaves again.
    Resize,
    /// A few keys get so much load that the scheduler splits their region.
    HotRange,
}

impl Fault {
    pub(crate) const ALL: [Fault; 33] = [
        Fault::Challenge,
        Fault::Kill,
        Fault::Outage,
        Fault::Terminate,
        Fault::Pause,
        Fault::Partition,
        Fault::ZoneLoss,
        Fault::KillAll,
        Fault::SchedulerAway,
        Fault::SchedulerFailover,
        Fault::SchedulerReplaced,
        Fault::SlowDisk,
        Fault::SlowFlush,
        Fault::HungDisk,
        Fault::HungLog,
        Fault::StutteringDisk,
        Fault::DeadDisk,
        Fault::AlmostFullDisk,
        Fault::FullDisk,
        Fault::OldDirectory,
        Fault::ClonedDirectory,
        Fault::RangeDeletes,
        Fault::AbandonedLocks,
        Fault::KillWhileIdle,
        Fault::EmptyFounder,
        Fault::SlowEtcd,
        Fault::SilentDeath,
        Fault::FlippedBit,
        Fault::FailedReads,
        Fault::FlippedMetadataBit,
        Fault::WrongClock,
        Fault::Resize,
        Fault::HotRange,
    ];

    pub(crate) fn is_possible_in(self, machines: &Machines) -> bool {
        if self == Fault::AlmostFullDisk && machines.small_disk.is_none() {
            machines.note("skipped: the almost full disk, which needs root");
            return false;
        }
        let disturbs_scheduler = matches!(self, Fault::SlowEtcd | Fault::SilentDeath);
        if disturbs_scheduler && !Interference::is_possible() {
            machines.note(&format!("skipped: {self:?}, which needs root"));
            return false;
        }
        if disturbs_scheduler
            || matches!(
                self,
                Fault::SchedulerFailover
                    | Fault::SchedulerReplaced
                    | Fault::EmptyFounder
                    | Fault::FlippedMetadataBit
                    | Fault::WrongClock
            )
        {
            return machines.schedulers >= 3;
        }
        self != Fault::ZoneLoss || machines.has_zones
    }
}

impl Run {
    pub(crate) async fn inject(&mut self, fault: Fault) {
        let victim = self.choose_victim(fault);
        self.machines.note(&format!("{fault:?} store{victim}"));
        match fault {
            Fault::Challenge => self.challenge_status().await,
            Fault::Kill => self.kill(victim, Duration::ZERO).await,
            Fault::Outage => self.kill(victim, DOWN_TIME).await,
            Fault::Terminate => self.terminate(victim).await,
            Fault::Pause => self.pause(victim).await,
            Fault::Partition => self.partition(victim).await,
            Fault::ZoneLoss => self.lose_zone(ZONES[victim]).await,
            Fault::KillAll => self.kill_all(),
            Fault::SchedulerAway => self.kill_scheduler(victim).await,
            Fault::SchedulerFailover => self.fail_over().await,
            Fault::SchedulerReplaced => {
                let leader = self.leading_scheduler().await;
                self.replace_scheduler(leader).await;
            }
            Fault::SlowDisk => self.disturb_disk(victim, DiskFault::Slow).await,
            Fault::SlowFlush => self.slow_down_flushes().await,
            Fault::HungDisk => self.disturb_disk(victim, DiskFault::Hung).await,
            Fault::HungLog => self.disturb_disk(victim, DiskFault::HungLog).await,
            Fault::StutteringDisk => self.disturb_disk(victim, DiskFault::Stuttering).await,
            Fault::DeadDisk => self.lose_disk(victim, DiskFault::Hung).await,
            Fault::FullDisk => self.lose_disk(victim, DiskFault::NoSpace).await,
            Fault::AlmostFullDisk => self.fill_disk(victim).await,
            Fault::OldDirectory => self.restore_old_directory(victim).await,
            Fault::ClonedDirectory => self.start_clone(victim).await,
            Fault::RangeDeletes => self.flood_range_deletes().await,
            Fault::AbandonedLocks => self.abandon_locks(victim).await,
            Fault::KillWhileIdle => self.kill_while_idle(victim).await,
            Fault::EmptyFounder => self.boot_empty_founder().await,
            Fault::SlowEtcd => self.slow_down_etcd().await,
            Fault::SilentDeath => self.vanish(victim).await,
            Fault::FlippedBit => self.flip_data_bit(victim).await,
            Fault::FailedReads => self.fail_reads(victim).await,
            Fault::FlippedMetadataBit => self.flip_metadata_bit().await,
            Fault::WrongClock => self.shift_clock(victim).await,
            Fault::Resize => self.grow_and_shrink(victim).await,
            Fault::HotRange => self.heat_range().await,
        }
    }

    fn choose_victim(&mut self, fault: Fault) -> usize {
        let mut candidates: Vec<usize> = (0..STORES).collect();
        if fault == Fault::AlmostFullDisk {
            return ON_SMALL_DISK;
        }
        if fault == Fault::OldDirectory {
            // A mount point cannot be renamed.
            candidates.retain(|index| *index != ON_SMALL_DISK);
        }
        *self.rng.pick(&candidates).unwrap()
    }

    /// Checks a cluster whose faults have just begun, and affect only a minority.
    async fn endure(&mut self, at_least: Duration) {
        let extra = Duration::from_millis(self.rng.below(3000));
        self.let_pass(at_least.max(STATUS_DELAY) + extra).await;
        self.challenge_status().await;
        self.expect_writes().await;
    }

    async fn kill(&mut self, victim: usize, at_least: Duration) {
        self.machines.kill(victim);
        self.endure(at_least).await;
        self.machines.restart(victim);
    }

    async fn terminate(&mut self, victim: usize) {
        self.machines.cluster.stop_store(victim);
        self.machines.is_faulty[victim] = true;
        self.expect_writes().await;
        self.machines.restart(victim);
    }

    async fn pause(&mut self, victim: usize) {
        self.machines.is_faulty[victim] = true;
        self.machines.cluster.store(victim).pause();
        self.endure(Duration::ZERO).await;
        self.machines.cluster.store(victim).resume();
        self.machines.is_faulty[victim] = false;
    }

    async fn partition(&mut self, victim: usize) {
        self.machines.is_faulty[victim] = true;
        self.machines.set_cut_off(victim, true).await;
        self.endure(Duration::ZERO).await;
        self.machines.set_cut_off(victim, false).await;
        self.machines.is_faulty[victim] = false;
    }

    async fn lose_zone(&mut self, zone: &str) {
        let victims: Vec<usize> = (0..STORES).filter(|index| ZONES[*index] == zone).collect();
        for victim in &victims {
            self.machines.kill(*victim);
        }
        self.endure(Duration::ZERO).await;
        for victim in &victims {
            self.machines.restart(*victim);
        }
    }

    fn kill_all(&mut self) {
        (0..STORES).for_each(|index| self.machines.kill(index));
        self.machines.cluster.kill_scheduler();
        self.machines.cluster.start_scheduler();
        (0..STORES).for_each(|index| self.machines.restart(index));
    }

    /// Transactions need timestamps, but raw requests continue, even if a store dies as well.
    async fn kill_scheduler(&mut self, victim: usize) {
        // A new client has current routes. In an old route, all replicas but the victim may have moved away.
        let client = Client::connect(self.machines.cluster.address()).await.unwrap();
        let mut regions = self.regions().await;
        probe(&client, &mut regions.clone()).await;
        self.machines.cluster.kill_scheduler();
        self.machines.kill(victim);
        self.let_pass(STATUS_DELAY).await;
        // The first put may find its connection broken, and is not retried.
        probe(&client, &mut regions).await;
        let error = probe(&client, &mut regions).await;
        self.machines.cluster.start_scheduler();
        self.machines.restart(victim);
        // After a split or a merge at a raw key, only the scheduler tells a client the new range.
        self.until("each failed put is explained by a split or a merge", async |run| {
            let current = run.regions().await;
            regions.retain(|old| {
                current
                    .iter()
                    .any(|it| it.id == old.id && it.epoch().is_same_range_as(&old.epoch()))
            });
            if regions.is_empty() { Ok(()) } else { Err(format!("{regions:?}: {error:?}")) }
        })
        .await;
    }

    async fn disturb_disk(&mut self, victim: usize, fault: DiskFault) {
        self.machines.is_faulty[victim] = true;
        self.machines.set_disk(victim, fault);
        self.endure(Duration::ZERO).await;
        self.machines.set_disk(victim, DiskFault::None);
        // The checks may have taken so long that the watchdog has stopped the store.
        if self.machines.cluster.store(victim).log().contains("the store hangs") {
            self.expect_exit(victim).await;
            self.machines.restart(victim);
        }
        self.machines.is_faulty[victim] = false;
    }

    /// No store is marked as faulty, so none may hang.
    async fn slow_down_flushes(&mut self) {
        (0..STORES).for_each(|index| self.machines.set_disk(index, DiskFault::SlowFlush));
        self.let_pass(Duration::from_secs(15)).await;
        self.expect_writes().await;
        (0..STORES).for_each(|index| self.machines.set_disk(index, DiskFault::None));
    }

    /// The store must exit on its own while the fault lasts, and say why.
    async fn lose_disk(&mut self, victim: usize, fault: DiskFault) {
        self.machines.is_faulty[victim] = true;
        self.machines.set_disk(victim, fault);
        self.endure(Duration::ZERO).await;
        let (code, log) = self.expect_exit(victim).await;
        if matches!(fault, DiskFault::NoSpace) {
            assert_eq!(code, Some(NO_SPACE));
        } else {
            assert!(code == Some(1) && log.contains("has made no progress"), "{code:?}");
        }
        self.challenge_status().await;
        self.machines.set_disk(victim, DiskFault::None);
        self.machines.restart(victim);
    }

    /// Returns the exit code and the log of a store.
    async fn expect_exit(&mut self, victim: usize) -> (Option<i32>, String) {
        let has_exited =
            async |run: &mut Run| run.machines.exit_status(victim).ok_or_else(String::new);
        let status = self.until("the store exits", has_exited).await;
        (status.code(), self.machines.cluster.take_store(victim).log())
    }

    async fn fill_disk(&mut self, victim: usize) {
        self.machines.is_faulty[victim] = true;
        // A store is almost full below 64 MiB, and full below 32 MiB.
        let free_mib = *self.rng.pick(&[24, 48]).unwrap();
        let filler = self.machines.small_disk.as_ref().unwrap().fill_up_to(free_mib << 20);
        self.endure(Duration::ZERO).await;
        fs::remove_file(filler).unwrap();
        // A flush or a compaction may have needed more than was left.
        if self.machines.cluster.store(victim).log().contains("No space left on device") {
            self.expect_exit(victim).await;
            self.machines.restart(victim);
        }
        self.machines.is_faulty[victim] = false;
    }

    async fn restore_old_directory(&mut self, victim: usize) {
        let dir = self.machines.cluster.data_of(victim);
        let old = dir.with_extension("old");
        let current = dir.with_extension("current");
        self.machines.cluster.copy_data(victim, &old);
        self.let_pass(STATUS_DELAY).await;
        self.machines.kill(victim);
        // A start renews the store epoch, however little the store has done since the copy.
        self.machines.restart(victim);
        self.machines.kill(victim);
        fs::rename(&dir, &current).unwrap();
        fs::rename(&old, &dir).unwrap();
        // A supervisor tries more than once.
        for _ in 0..2 {
            self.expect_rejection(&dir, self.machines.cluster.store_address(victim));
        }
        self.endure(Duration::ZERO).await;
        fs::remove_dir_all(&dir).unwrap();
        fs::rename(&current, &dir).unwrap();
        self.machines.restart(victim);
    }

    async fn start_clone(&mut self, victim: usize) {
        let clone = self.machines.cluster.home().join("clone");
        self.machines.cluster.copy_data(victim, &clone);
        self.expect_rejection(&clone, "127.0.0.1:0");
        fs::remove_dir_all(clone).unwrap();
        self.expect_writes().await;
    }

    fn expect_rejection(&self, dir: &Path, address: &str) {
        let reason = self.machines.cluster.start_rejected_store(dir, address);
        assert!(reason.contains("older copy") || reason.contains("is a clone"), "{reason}");
    }

    /// The other clients pause, because their writes would flush the memtable that collects the range tombstones.
    async fn flood_range_deletes(&mut self) {
        const DELETES: u32 = 10_000;
        self.load.set_phase(LoadState::Idle);
        let raw = self.machines.client.raw();
        // One at a time, because the engine joins the range deletes of a batch.
        for end in 1..=DELETES {
            let trimmed =
                raw.delete_range(KeyRange::new("storm/", format!("storm/{end:08}"))).await;
            assert!(trimmed.as_ref().err().is_none_or(Error::is_undetermined), "{trimmed:?}");
            if end.is_multiple_of(500) {
                // A read fragments the tombstones of its store. This key follows the range, and so shares its region.
                raw.get("storm0").await.expect("liveness: other keys stay readable");
                self.machines.check_stores();
            }
        }
        self.load.set_phase(LoadState::Running);
    }

    async fn kill_while_idle(&mut self, victim: usize) {
        self.load.set_phase(LoadState::Idle);
        self.let_pass(STATUS_DELAY).await;
        self.machines.count_hibernated();
        self.kill(victim, Duration::ZERO).await;
        self.load.set_phase(LoadState::Running);
    }
}
