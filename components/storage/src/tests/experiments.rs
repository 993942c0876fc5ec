//! The experiments of the book: short scenarios in which one rule of Percolator prevents an anomaly.

use std::fmt::Debug;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context as TaskContext, Poll, Waker};

use bytes::Bytes;
use engine::Cf;
use proto::kvrpcpb::Context;
use test_support::trace::{Kind, Recording};

use super::fixture::{Builder, Recorder, course_limits, put, value, wait, write};
use crate::mvcc::{Lock, Write, WriteKind, decode_user_key, encode_key, split_key};
use crate::pipeline::{Command, Response, YieldNow};
use crate::testing::Wrapper;
use crate::txn::{Commit, Get, Prewrite, Prewritten};
use crate::{Changes, Kv, Pending, Result, Storage};

const ACCOUNTS: [&str; 2] = ["ann", "bob"];

/// Two accounts with 100 each, and a page that shows their records after each request.
struct Bank {
    builder: Builder,
    recording: Recording,
}

impl Bank {
    fn new() -> Self {
        let rows = ACCOUNTS
            .map(str::as_bytes)
            .map(|key| [value(key, 1, b"100"), write(key, 2, WriteKind::Put, 1)]);
        let mut bank =
            Bank { builder: Builder::with(&rows.concat()), recording: Recording::of_test("key") };
        for account in ACCOUNTS {
            bank.draw(account);
        }
        bank
    }

    fn draw(&mut self, account: &str) {
        let rows = |cf| self.builder.storage.rows(cf).into_iter();
        let mut lines = Vec::new();
        for (_, lock) in rows(Cf::Lock).filter(|(key, _)| key == account) {
            let Lock { ts, primary, .. } = Lock::parse(&lock).unwrap();
            lines.push(format!("locked by {ts}, primary {}", primary.escape_ascii()));
        }
        for (key, record) in
            rows(Cf::Write).filter(|(key, _)| decode_user_key(key).unwrap() == account.as_bytes())
        {
            let Write { kind, start_ts } = Write::parse(&record).unwrap();
            let value =
                rows(Cf::Default).find(|(key, _)| *key == encode_key(account.as_bytes(), start_ts));
            let value = value.map_or_default(|(_, value)| format!(" {}", value.escape_ascii()));
            lines.push(format!(
                "@{}: {kind:?}{value}, started at {start_ts}",
                split_key(&key).unwrap().1
            ));
        }
        self.recording.key(account, lines.join("\n"));
    }

    /// Runs a request on one account. Returns its response, unless it has failed.
    fn run<R: Command>(&mut self, text: &str, account: &str, request: R) -> Option<Response<R>>
    where
        Response<R>: Debug,
    {
        let result = self.builder.run(request);
        let shown = result.as_ref().map_or_else(ToString::to_string, |it| format!("{it:?}"));
        let shown = if matches!(&*shown, "()" | "Locked") { "done" } else { &shown };
        self.recording.text(Kind::Note, format!("{text}: {shown}"));
        self.draw(account);
        result.ok()
    }

    /// Returns the balance at a timestamp, or `None` if the account is locked.
    fn get(&mut self, version: u64, account: &'static str) -> Option<u64> {
        let found = wait(
            self.builder.kv.read(&Context::default(), Get::new(account.into(), version.into())),
        );
        let balance = found.ok().flatten().map(|it| String::from_utf8_lossy(&it).parse().unwrap());
        let shown = balance.map_or("it is locked".to_owned(), |it: u64| it.to_string());
        self.recording.text(Kind::Note, format!("transaction {version} reads {account}: {shown}"));
        balance
    }

    /// Returns whether the account is locked. The primary key is always the first account.
    fn prewrite(&mut self, start_ts: u64, account: &str, balance: u64) -> bool {
        let text = format!("transaction {start_ts} prewrites {account} = {balance}");
        self.run(&text, account, prewrite(start_ts, account, balance)) == Some(Prewritten::Locked)
    }

    /// Shows the result of a prewrite of the first account, and returns whether it has locked the account.
    fn is_locked(&mut self, start_ts: u64, result: Result<Prewritten>) -> bool {
        let is_locked = result.is_ok_and(|it| it == Prewritten::Locked);
        let shown = if is_locked { "done" } else { "another transaction has the lock" };
        self.note(&format!("the prewrite of transaction {start_ts} ends: {shown}"));
        self.draw(ACCOUNTS[0]);
        is_locked
    }

    fn note(&mut self, text: &str) {
        self.recording.text(Kind::Note, text.to_owned());
    }

    fn commit(&mut self, start_ts: u64, account: &'static str, commit_ts: u64) -> bool {
        let commit = Commit {
            keys: vec![Bytes::from(account)],
            start_ts: start_ts.into(),
            commit_ts: commit_ts.into(),
        };
        let text = format!("transaction {start_ts} commits {account} at {commit_ts}");
        self.run(&text, account, commit).is_some()
    }
}

fn prewrite(start_ts: u64, account: &str, balance: u64) -> Prewrite {
    Prewrite {
        mutations: vec![put(account.as_bytes(), balance.to_string().as_bytes())],
        primary: ACCOUNTS[0].into(),
        start_ts: start_ts.into(),
        ..Default::default()
    }
}

/// A storage whose first write takes until the test lets it end.
struct SlowWrite {
    inner: Arc<Recorder>,
    has_begun: AtomicBool,
    may_end: AtomicBool,
}

impl Wrapper for SlowWrite {
    fn inner(&self) -> &dyn Storage {
        &*self.inner
    }

    fn write<'a>(&'a self, context: &'a Context, mut changes: Changes) -> Pending<'a, ()> {
        let is_first = !self.has_begun.swap(true, Relaxed);
        Box::pin(async move {
            // The recorder would reject a write without its latch, and the experiment shows what such a write does.
            let _latches = changes.latches.take();
            while is_first && !self.may_end.load(Relaxed) {
                YieldNow::default().await;
            }
            Storage::write(&*self.inner, context, changes).await
        })
    }
}

/// Lets a request run as far as it gets. Returns its result if it does not have to wait.
fn advance<F: Future>(mut request: Pin<&mut F>) -> Option<F::Output> {
    let mut context = TaskContext::from_waker(Waker::noop());
    (0..100).find_map(|_| match request.as_mut().poll(&mut context) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    })
}

mod project4b {
    use super::*;

    /// A command holds the latches of its keys until its write is done. Otherwise a second prewrite would see no lock either.
    #[test]
    fn two_prewrites_run_at_once() {
        let mut bank = Bank::new();
        let balances = [10, 11].map(|start_ts| bank.get(start_ts, "ann").unwrap());
        let inner = Arc::clone(&bank.builder.storage);
        let storage = Arc::new(SlowWrite { inner, has_begun: false.into(), may_end: false.into() });
        let kv = Kv::new(Arc::clone(&storage) as _, course_limits());
        let context = Context::default();
        let mut slow = pin!(kv.run(&context, prewrite(10, "ann", balances[0] + 5)));
        let mut fast = pin!(kv.run(&context, prewrite(11, "ann", balances[1] + 7)));

        assert!(advance(slow.as_mut()).is_none(), "a prewrite of a free key writes a lock");
        bank.note("transaction 10 prewrites ann = 105: it finds no lock, and its write is slow");
        bank.note("transaction 11 prewrites ann = 107");
        let early = advance(fast.as_mut());
        let has_waited = early.is_none();
        let has_second =
            early.is_some_and(|it| bank.is_locked(11, it) && bank.commit(11, "ann", 12));
        if has_waited {
            bank.note("the prewrite of transaction 11 waits for the latch of ann");
        }
        storage.may_end.store(true, Relaxed);
        assert!(bank.is_locked(10, wait(slow)), "a prewrite of a free key succeeds");
        if has_waited {
            assert!(!bank.is_locked(11, wait(fast)), "a prewrite fails at another lock");
        }
        let has_first = bank.commit(10, "ann", 13);
        let balance = bank.get(14, "ann").unwrap();
        assert!(
            !(has_first && has_second),
            "An update is lost: deposits of 5 and 7 are committed, but ann has {balance}."
        );
    }

    /// A prewrite fails if the key was committed after the transaction's start, because it would overwrite that update.
    #[test]
    fn two_deposits_overlap() {
        let mut bank = Bank::new();
        let balances = [10, 11].map(|start_ts| bank.get(start_ts, "ann").unwrap());
        assert!(bank.prewrite(10, "ann", balances[0] + 5) && bank.commit(10, "ann", 12));
        let has_second = bank.prewrite(11, "ann", balances[1] + 7) && bank.commit(11, "ann", 13);
        let balance = bank.get(14, "ann").unwrap();
        assert!(
            !has_second,
            "An update is lost: deposits of 5 and 7 are committed, but ann has {balance}."
        );
    }

    /// A read waits for an older lock, because that transaction may be committed at its primary key already.
    #[test]
    fn a_reader_meets_half_a_transfer() {
        let mut bank = Bank::new();
        assert!(bank.prewrite(10, "ann", 70) && bank.prewrite(10, "bob", 130));
        assert!(bank.commit(10, "ann", 11));
        let ann = bank.get(12, "ann").unwrap();
        let bob = bank.get(12, "bob").unwrap_or_else(|| {
            assert!(bank.commit(10, "bob", 11));
            bank.get(12, "bob").unwrap()
        });
        assert!(
            ann + bob == 200,
            "A reader sees half a transfer: ann has {ann}, and bob has {bob}."
        );
    }
}

mod project4c {
    use super::Bank;
    use crate::txn::{CheckStatus, Rollback};

    /// A status check that finds nothing leaves a rollback record, because the prewrite of the primary may still arrive.
    #[test]
    fn the_prewrite_of_the_primary_is_late() {
        let mut bank = Bank::new();
        assert!(bank.prewrite(10, "bob", 130));
        assert_eq!(bank.get(11, "bob"), None, "the lock must stop the reader");
        let check = CheckStatus {
            primary: "ann".into(),
            lock_ts: 10.into(),
            current_ts: 11.into(),
            ..Default::default()
        };
        bank.run("the reader checks transaction 10 at its primary, ann", "ann", check);
        let rollback = Rollback { keys: vec!["bob".into()], start_ts: 10.into() };
        bank.run("the reader rolls transaction 10 back at bob", "bob", rollback);
        if bank.prewrite(10, "ann", 70) {
            bank.commit(10, "ann", 12);
        }
        let [ann, bob] = ["ann", "bob"].map(|account| bank.get(13, account).unwrap());
        assert!(
            ann + bob == 200,
            "Half a transfer is committed: ann has {ann}, and bob has {bob}."
        );
    }
}
