//! Directed tests: each injects one fault into an otherwise healthy cluster.

use std::cell::Cell;

use proto::metapb::Region;
use raftstore::{Admin, Command, CommandResult, Header, SchedulerClient as _};
use storage::mvcc::encode_user_key;
use test_support::stores::settings::Settings;
use tinykv_client::error::Cause;
use tinykv_client::{Atomic, Options, Result, Transaction};
use util::reply::Reply;

use super::application::{Access, Mode};
use super::link::Link;
use super::transfer::Transfer;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The result of a task, once it has ended.
type Slot<T> = Rc<Cell<Option<T>>>;

impl Bank {
    /// Returns three stores with one region.
    fn calm() -> Bank {
        let simulation = Simulation::adjusted(Scenario::default(), 1, 0, |params| {
            params.settings = Settings::calm(raftstore::Config::default());
            params.stores = 3;
            params.members = 3;
            params.merges = 1;
        });
        let mut bank = Bank::on(simulation.unwrap(), Rng::new(1), 1);
        bank.simulation.is_healed = true;
        bank.environment.is_healed.set(true);
        bank.until(|bank| bank.leader("a").is_some());
        bank
    }

    fn now(&self) -> Duration {
        self.environment.time.now()
    }

    fn until(&mut self, mut is_done: impl FnMut(&Bank) -> bool) {
        let end = self.now() + 120 * SECOND;
        while !is_done(self) {
            assert!(self.now() < end, "timed out");
            self.step().unwrap();
        }
    }

    fn pass(&mut self, time: Duration) {
        self.wait(self.environment.time.sleep(time));
    }

    fn start<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> Slot<T> {
        let slot = Slot::default();
        let result = Rc::clone(&slot);
        self.environment.begin_request(async move { result.set(Some(work.await)) });
        slot
    }

    fn join<T>(&mut self, slot: &Slot<T>) -> T {
        self.until(|_| Rc::strong_count(slot) == 1);
        slot.take().unwrap()
    }

    fn wait<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> T {
        self.join(&self.start(work))
    }

    fn region(&self, key: &str) -> Option<Region> {
        self.environment.scheduler.region_by_key(&encode_user_key(key.as_bytes()))
    }

    fn leader(&self, key: &str) -> Option<u64> {
        Some(self.environment.scheduler.leader(self.region(key)?.region_id())?.store_id)
    }

    fn change(&mut self, key: &str, admin: Admin) {
        let region = self.region(key).unwrap();
        let store = self.leader(key).unwrap();
        let peer = self.environment.scheduler.leader(region.region_id());
        let header = Header { region: region.region_id(), peer, epoch: region.epoch(), term: 0 };
        let (reply, response) = Reply::new();
        self.simulation.cluster.command(store, header, Command::Admin(admin), reply);
        let CommandResult(result) = self.wait(response);
        result.unwrap();
    }

    fn split(&mut self, at: &str) {
        let region = self.region(at).unwrap();
        let (new_region, new_peers) = self.environment.scheduler.ask_split(&region).unwrap();
        let key = encode_user_key(at.as_bytes()).into();
        self.change(at, Admin::Split { key, new_region, new_peers });
        self.until(|bank| bank.environment.scheduler.leader(new_region).is_some());
        self.pass(SECOND / 5);
    }

    fn move_leader(&mut self, key: &str, store: u64) {
        if self.leader(key) != Some(store) {
            let to = self.region(key).unwrap().peers.into_iter().find(|it| it.store_id == store);
            self.change(key, Admin::TransferLeader { to: to.unwrap() });
            self.until(|bank| bank.leader(key) == Some(store));
        }
    }

    fn waiters(&self) -> usize {
        (1..=3).map(|store| self.environment.kv_of(store).0.unwrap().locker().waiters()).sum()
    }

    /// Returns a transaction of a new process, which has locked these keys.
    fn lock(&mut self, keys: &[&str]) -> Transaction<Link> {
        let client = self.application(Config::default()).client;
        let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
        self.wait(async move {
            let mut txn = client.begin().await.unwrap();
            txn.lock_keys(keys).await.unwrap();
            txn
        })
    }

    /// Returns how often a key was incremented.
    fn count(&mut self, key: &'static str) -> usize {
        let txn = self.lock(&[]);
        self.wait(async move { txn.get(key).await.unwrap().unwrap_or_default().len() })
    }
}

async fn increment(mut txn: Transaction<Link>, key: &'static str) -> Result<()> {
    let value = txn.get_for_update(key).await?.unwrap_or_default();
    txn.put(key, vec![0_u8; value.len() + 1])?;
    txn.commit().await.map(drop)
}

#[test]
fn locks_are_kept_alive_and_expire_after_the_client_crashes() {
    let mut bank = Bank::calm();
    let keys: Vec<String> = (0..1000).map(|key| format!("k{key:03}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let _holder = bank.lock(&keys);
    let process = bank.processes;
    let waiter = bank.lock(&[]);
    let waiter = bank.start(increment(waiter, "k500"));
    bank.pass(10 * SECOND);
    assert!(waiter.take().is_none());

    bank.environment.executor.crash(Owner::Process(process));
    let crashed = bank.now();
    bank.join(&waiter).unwrap();
    drop(bank.lock(&keys));
    assert!(bank.now() < crashed + 6 * SECOND, "from {crashed:?} to {:?}", bank.now());
}

#[test]
fn deadlock_across_three_stores_aborts_one_victim() {
    let mut bank = Bank::calm();
    bank.split("b");
    bank.split("c");
    for (key, store) in [("a", 1), ("b", 2), ("c", 3)] {
        bank.move_leader(key, store);
    }
    let [a, b, c] = ["a", "b", "c"].map(|key| bank.lock(&[key]));
    let deadlock = Cause::Deadlock { victim: c.start(), holder: a.start(), key: "a".into() };
    let closed = bank.now();
    let tasks = [(a, "b"), (b, "c"), (c, "a")].map(|(txn, key)| bank.start(increment(txn, key)));
    let errors = tasks.map(|task| bank.join(&task).err().map(|error| error.cause().clone()));
    assert_eq!(errors, [None, None, Some(deadlock)]);
    assert!(bank.now() < closed + SECOND, "from {closed:?} to {:?}", bank.now());
}

#[test]
fn lock_waiter_survives_split_merge_and_leader_transfer() {
    let changes: [fn(&mut Bank); 3] = [
        |bank| bank.split("c"),
        |bank| {
            let target = Box::new(bank.region("a").unwrap());
            bank.change("k", Admin::PrepareMerge { target });
            bank.until(|bank| bank.region("a") == bank.region("k"));
        },
        |bank| bank.move_leader("k", bank.leader("k").unwrap() % 3 + 1),
    ];
    for change in changes {
        let mut bank = Bank::calm();
        bank.split("b");
        let holder = bank.lock(&["k"]);
        let waiter = bank.lock(&[]);
        let waiter = bank.start(increment(waiter, "k"));
        bank.until(|bank| bank.waiters() == 1);
        change(&mut bank);
        bank.pass(SECOND / 2);
        let safe_point = bank.wait(increment(holder, "k"));
        assert!(
            safe_point.as_ref().err().is_none_or(tinykv_client::Error::is_retryable),
            "{safe_point:?}"
        );
        bank.join(&waiter).unwrap();
        assert_eq!((bank.count("k"), bank.waiters()), (1 + usize::from(safe_point.is_ok()), 0));
    }
}

#[test]
fn wait_queue_is_bounded_and_the_holder_commits() {
    let mut bank = Bank::calm();
    let holder = bank.lock(&["k"]);
    let client = bank.application(Config { attempts_max: 1, ..Config::default() }).client;
    let waiter = |_| {
        let client = client.clone();
        bank.start(Box::pin(async move { client.begin().await?.lock_keys(["k"]).await }))
    };
    let waiters: Vec<Slot<Result<()>>> = (0..10_000).map(waiter).collect();
    bank.pass(SECOND / 2);
    let errors = waiters.iter().filter_map(|waiter| waiter.take()?.err());
    let busy = errors.filter(|error| error.to_string().contains("busy")).count();
    assert!((1..=storage::Limits::default().lock_waiters).contains(&bank.waiters()));
    assert_eq!(busy + bank.waiters(), 10_000);
    bank.wait(increment(holder, "k")).unwrap();
    bank.until(|bank| bank.waiters() == 0);
}

#[test]
fn one_phase_commit_fails_definitely_without_the_scheduler() {
    let mut bank = Bank::calm();
    let txn = bank.lock(&["k"]);
    bank.environment.is_scheduler_down.set(true);
    assert!(bank.wait(increment(txn, "k")).unwrap_err().is_retryable());
    bank.environment.is_scheduler_down.set(false);
    assert_eq!(bank.count("k"), 0);
}

#[test]
fn a_transfer_commits_once_whichever_response_is_lost() {
    let mut bank = Bank::calm();
    let application = Rc::new(bank.application(Config::default()));
    for access in [Access::Get, Access::GetForUpdate, Access::LockAndGet] {
        for two_phase in [false, true] {
            let options = Options { two_phase, serializable: false };
            let mode = Mode { options, access: [access; 2], retries: false };
            for position in 0.. {
                bank.environment.responses_until_loss.set(Some(position));
                let application = Rc::clone(&application);
                let accounts = bank.accounts[..2].to_vec();
                let transfer =
                    Transfer { accounts, amount: 1, guards_last: false, has_receipt: false };
                let is_committed =
                    bank.wait(async move { application.transfer(&transfer, mode).await });
                assert!(is_committed, "{access:?}, {two_phase}, {position}");
                if bank.environment.responses_until_loss.take().is_some() {
                    break;
                }
            }
        }
    }
    assert!(bank.verify().unwrap().lost >= 21);
}

#[test]
fn a_get_takes_one_round_trip_and_a_write_three() {
    let mut bank = Bank::calm();
    let client = bank.application(Config::default()).client;
    let mut round_trips = |atomic: Option<Atomic>| {
        let count = |bank: &Bank| {
            let kv = bank.simulation.cluster.engines(bank.leader("k").unwrap()).kv;
            let state = raftstore::state::apply_state(&*kv, bank.region("k").unwrap().region_id());
            bank.environment.requests.get() + state.unwrap().unwrap().applied_index
        };
        let before = count(&bank);
        let client = client.clone();
        bank.wait(Box::pin(async move {
            match atomic {
                Some(atomic) => assert_eq!(client.atomic(atomic).await.unwrap().failed, None),
                None => assert!(client.get("k").await.unwrap().is_some()),
            }
        }));
        count(&bank) - before
    };
    // The first request looks the region up, and fetches an id.
    round_trips(Some(Atomic::new().put("k", "0")));
    let put = Atomic::new().put("k", "1");
    let swap = Atomic::new().if_value("k", "1").put("k", "2");
    let add = Atomic::new().add("k", 1);
    assert_eq!([None, Some(put), Some(swap), Some(add)].map(round_trips), [1, 3, 3, 3]);
}

#[test]
fn the_default_mode_has_write_skew() {
    let workload = Workload::Dependencies { serializable: false };
    let failure = play(workload, Scenario::default(), 1, 0).unwrap_err().to_string();
    assert!(failure.contains(cycles::ACYCLIC.name), "{failure}");
}
