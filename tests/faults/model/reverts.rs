//! Reverts of random prefixes to random times and backups.
//!
//! As a step of the other runs, a revert meets GC, range deletes, recoveries and corrupt backups. But those runs have so few keys that one
//! transaction reverts them all. So [`run`] has thousands of binary keys, and disturbs reverts while they write.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use rpc::Cluster as _;
use rpc::lease::REVERT_PREFIX;
use test_support::cluster::testbed::Testbed;
use tinykv_client::Entry;
use util::Rng;

use crate::ctl::{Ctl, until};
use crate::fixture::{Fixture, now, start_testbed};
use crate::history::History;
use crate::model::{Key, NAMES};

/// Keys and values consist of bytes that need care on a command line, in JSON or at the end of a range.
const ALPHABET: [u8; 4] = [0, b'"', b'a', 0xff];

/// The number of random writes between two states. A revert of all keys then takes several transactions.
const WRITES: usize = 6000;

type State = BTreeMap<Bytes, Bytes>;

/// Returns the name of the service safe point of a revert.
async fn revert_in_progress(testbed: &Testbed) -> Option<String> {
    let list = async || Ok(testbed.client.scheduler().service_safe_points().await?);
    let names = until("the service safe points", list).await.into_iter().map(|it| it.name);
    names.into_iter().find(|name| name.starts_with(REVERT_PREFIX))
}

/// A complete revert holds GC back for minutes, which is longer than a run.
async fn forget_revert(testbed: &Testbed) {
    if let Some(name) = revert_in_progress(testbed).await {
        testbed.client.scheduler().remove_service_safe_point(&name).await.unwrap();
    }
}

impl Fixture<'_> {
    /// Returns whether a command may reject the state at a timestamp.
    pub(crate) fn may_lack_state(&self, at: u64) -> bool {
        let is_lost =
            at < self.safe_point || at <= self.before_range_delete.max(self.before_recovery);
        let was_empty = self.states[&at].keys().all(|key| matches!(key, Key::Raw(_)));
        is_lost || was_empty
    }

    pub(crate) async fn revert(&mut self) {
        let prefix = if self.rng.chance(1, 2) { "" } else { self.choose(&NAMES) };
        let backup = self.backups.pick(&mut self.rng).filter(|_| self.rng.chance(1, 2));
        let (target, earlier, may_fail, cases) = if let Some((name, content, is_intact)) = backup {
            let cases = ["revert: to a backup", "revert: rejects corruption"];
            (format!("--to-backup backups/{name}"), content, !is_intact, cases)
        } else {
            let at = *self.rng.pick(&self.timestamps).unwrap();
            let cases = ["revert: to a time", "revert: rejects lost history"];
            (format!("--to {at}"), self.states[&at].clone(), self.may_lack_state(at), cases)
        };
        let line = format!("revert --prefix={prefix} {target} --yes");
        let has_succeeded = self.ctl(&line).finish().await.is_some();
        assert!(has_succeeded || may_fail, "`{line}` has no reason to fail");
        self.history.count(cases[usize::from(!has_succeeded)], true);
        if has_succeeded {
            let names = NAMES.into_iter().filter(|name| name.starts_with(prefix));
            let reverted = names.map(|name| Key::Txn(name.into())).map(|key| {
                let value = earlier.get(&key).cloned();
                (key, value)
            });
            self.record(now(&self.main).await, reverted);
        }
        forget_revert(&self.main).await;
        self.compare().await;
    }
}

/// A cluster with many keys.
struct Run<'a> {
    rng: Rng,
    history: &'a History,
    testbed: Testbed,
    present: State,
    /// The earlier states, each with the options that name it, and the case that a revert to it reaches.
    earlier: Vec<(String, State, &'static str)>,
}

pub(crate) async fn run(seed: u64, history: &History) {
    let testbed = start_testbed(3, &[]).await;
    testbed.wait_for_replicas().await;
    let mut run =
        Run { rng: Rng::new(seed), history, testbed, present: State::new(), earlier: Vec::new() };
    for (options, case) in [
        ("full", "revert: to a backup"),
        ("incremental --since full", "revert: to an incremental backup"),
    ] {
        run.write(WRITES).await;
        run.remember(now(&run.testbed).await);
        run.ctl(&format!("backup {options}")).finish().await.expect("nothing disturbs the backup");
        let name = options.split(' ').next().unwrap();
        run.earlier.push((format!("--to-backup {name}"), run.present.clone(), case));
    }
    for _ in 0..2 {
        run.write(WRITES).await;
        Box::pin(run.revert()).await;
    }
}

impl<'a> Run<'a> {
    fn ctl(&self, line: &str) -> Ctl<'a> {
        let cluster = &self.testbed.cluster;
        Ctl::start(cluster.address(), cluster.home(), line, self.history)
    }

    fn random_bytes(&mut self, length: u64) -> Bytes {
        (0..length).map(|_| *self.rng.pick(&ALPHABET).unwrap()).collect()
    }

    fn remember(&mut self, at: u64) {
        self.earlier.push((format!("--to {at}"), self.present.clone(), "revert: to a time"));
    }

    /// Writes and deletes random keys, and returns them.
    async fn write(&mut self, count: usize) -> Vec<Bytes> {
        let mut changes = BTreeMap::new();
        for _ in 0..count {
            let key_length = *self.rng.pick(&[1, 4, 6, 7, 7, 7]).unwrap();
            // A long value is stored apart from its commit record.
            let value_length = *self.rng.pick(&[0, 1, 9, 9, 9, 300]).unwrap();
            let value = self.rng.chance(3, 4).then(|| self.random_bytes(value_length));
            changes.insert(self.random_bytes(key_length), value);
        }
        until("a write", async || {
            let mut txn = self.testbed.client.begin().await?;
            for (key, value) in changes.clone() {
                match value {
                    Some(value) => txn.put(key, value)?,
                    None => txn.delete(key)?,
                }
            }
            txn.commit().await?.settled().await;
            Ok(())
        })
        .await;
        for (key, value) in &changes {
            match value {
                Some(value) => self.present.insert(key.clone(), value.clone()),
                None => self.present.remove(key),
            };
        }
        changes.into_keys().collect()
    }

    async fn read(&self) -> State {
        let scan = async || Ok(self.testbed.client.begin().await?.scan(..).await?);
        until("a scan", scan).await.into_iter().collect()
    }

    /// Runs a revert with disturbances, and resumes it until it is complete.
    async fn revert(&mut self) {
        let prefix_length = *self.rng.pick(&[0, 0, 0, 1, 2]).unwrap();
        let prefix = self.random_bytes(prefix_length);
        let (target, earlier, case) = self.rng.pick(&self.earlier).unwrap().clone();
        let escaped = prefix.iter().fold(String::new(), |mut text, byte| {
            write!(text, "\\x{byte:02x}").unwrap();
            text
        });
        let line = |target: &str| format!("revert --prefix={escaped} {target} --yes");
        let before = self.present.clone();
        let mut command = self.ctl(&line(&target));

        let name = until("the plan of the revert", async || {
            Ok(revert_in_progress(&self.testbed).await.ok_or("there is none")?)
        })
        .await;
        let seen = name.strip_prefix(REVERT_PREFIX).unwrap();
        // These keys are written after the preview has begun, so they stay.
        let mut written = self.write(20).await;
        let mut expected = with_prefix_from(&before, &prefix, &earlier);
        if let Some(first) = first_difference(&self.present, &expected, &written) {
            let client = &self.testbed.client;
            let is_reverted =
                |found: Option<Entry>| found.map(|it| it.value).as_ref() == expected.get(&first);
            command.wait_for(async || client.get(first.clone()).await.is_ok_and(is_reverted)).await;
        }

        let is_killed = self.rng.chance(1, 2);
        let mut running = Some(command);
        if let Some(command) = running.take_if(|_| is_killed) {
            command.kill().await;
            let is_half_way = first_difference(&self.read().await, &expected, &written).is_some();
            self.history.count("revert: killed half way", is_half_way);
        }
        self.disturb().await;
        written.extend(self.write(20).await);
        let output = match running {
            Some(command) => command.finish().await,
            None => self.ctl(&line(&format!("{target} --resume {seen}"))).finish().await,
        };
        let output = output.expect("a majority of the stores runs");
        self.history.count(case, true);
        self.history.count("revert: skips a key", output["skipped"] != 0);

        for key in written {
            expected.remove(&key);
            expected.extend(self.present.get(&key).map(|value| (key, value.clone())));
        }
        self.expect(expected).await;
        if self.rng.chance(1, 2) {
            let undo = self.ctl(&line(&format!("--to {seen}"))).finish().await;
            self.history.count("revert: undone", undo.is_some());
            self.expect(with_prefix_from(&self.present, &prefix, &before)).await;
        }
        while revert_in_progress(&self.testbed).await.is_some() {
            forget_revert(&self.testbed).await;
        }
    }

    async fn disturb(&mut self) {
        if self.rng.chance(1, 2) {
            let boundary = codec::boundary::at(&self.random_bytes(5));
            let has_split = self.testbed.client.admin().split(boundary).await.is_ok();
            self.history.count("revert: during a split", has_split);
        }
        if self.rng.chance(1, 2) {
            let store = *self.rng.pick(&[0, 1, 2]).unwrap();
            self.testbed.cluster.kill_store(store);
            self.testbed.cluster.start_store(store);
            self.history.count("revert: a store is killed", true);
        }
    }

    async fn expect(&mut self, expected: State) {
        let found = self.read().await;
        if let Some(key) = first_difference(&found, &expected, &[]) {
            panic!("{key:?} is {:?} instead of {:?}", found.get(&key), expected.get(&key));
        }
        self.present = expected;
    }
}

/// Returns a state in which the keys with a prefix are taken from another one.
fn with_prefix_from(state: &State, prefix: &[u8], other: &State) -> State {
    let outside = state.iter().filter(|(key, _)| !key.starts_with(prefix));
    let inside = other.iter().filter(|(key, _)| key.starts_with(prefix));
    outside.chain(inside).map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn first_difference(one: &State, other: &State, ignored: &[Bytes]) -> Option<Bytes> {
    let differs = |key: &&Bytes| one.get(*key) != other.get(*key) && !ignored.contains(key);
    one.keys().chain(other.keys()).filter(differs).min().cloned()
}
