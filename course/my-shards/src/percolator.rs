//! An optimistic protocol that the client coordinates, as in Percolator.
//!
//! An attempt reads at its start timestamp, locks its keys unless one has changed since then, and commits at its primary
//! key. Unlike Percolator, it also locks the keys that it only reads, which prevents write skew. A shard keeps only the last
//! version of a key, so a reader that comes too late for its version begins again.

use std::collections::BTreeMap;

use judge::shards::{Id, Key, Shard, Transaction, Value, shard_of};

use crate::message::{Driver, Progress, Protocol, Request, To, Values};

/// After a client has met the same lock this many times, it takes the owner for dead.
const PATIENCE: u32 = 6;

type Timestamp = u64;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    CommittedAt(Timestamp),
    RolledBack,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Lock {
    /// The start timestamp, which names the attempt.
    start: Timestamp,
    primary: Key,
    /// What the attempt writes, unless it only reads the key.
    value: Option<Value>,
}

/// A message about one key and one attempt.
#[derive(Clone, Copy, Debug)]
pub struct Message {
    start: Timestamp,
    key: Key,
    body: Body,
}

#[derive(Clone, Copy, Debug)]
enum Body {
    Get,
    Prewrite(Lock),
    /// Ends the attempt at this key, unless it has ended there. At the primary key, this decides the outcome.
    End(Outcome),

    Value(Value),
    Prewritten,
    Ended(Outcome),
    /// Another attempt has this lock.
    Blocked(Lock),
    /// The key has a newer version, or the attempt was rolled back.
    Conflict,
}

/// The transactions of a shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percolator {
    locks: BTreeMap<Key, Lock>,
    /// The commit timestamp of each value.
    versions: BTreeMap<Key, Timestamp>,
    /// How each attempt has ended at each key. That keeps a late prewrite from locking the key again.
    outcomes: BTreeMap<(Timestamp, Key), Outcome>,
}

impl Percolator {
    fn has_changed(&self, key: Key, start: Timestamp) -> bool {
        self.versions.get(&key).is_some_and(|version| *version > start)
    }

    fn get(&self, values: &Values, key: Key, start: Timestamp) -> Body {
        // An attempt that has begun later also commits later.
        if let Some(lock) = self.locks.get(&key).filter(|it| it.start < start && it.value.is_some())
        {
            return Body::Blocked(*lock);
        }
        if self.has_changed(key, start) {
            return Body::Conflict;
        }
        Body::Value(values.get(&key).copied().unwrap_or_default())
    }

    fn prewrite(&mut self, key: Key, lock: Lock) -> Body {
        if self.outcomes.contains_key(&(lock.start, key)) || self.has_changed(key, lock.start) {
            return Body::Conflict;
        }
        let holder = *self.locks.entry(key).or_insert(lock);
        if holder == lock { Body::Prewritten } else { Body::Blocked(holder) }
    }

    fn end(&mut self, values: &mut Values, key: Key, start: Timestamp, wanted: Outcome) -> Body {
        let outcome = *self.outcomes.entry((start, key)).or_insert(wanted);
        if let Some(lock) = self.locks.get(&key).copied().filter(|lock| lock.start == start) {
            self.locks.remove(&key);
            if let (Outcome::CommittedAt(version), Some(value)) = (outcome, lock.value) {
                values.insert(key, value);
                self.versions.insert(key, version);
            }
        }
        Body::Ended(outcome)
    }
}

impl Protocol for Percolator {
    type Message = Message;
    type Driver = Coordinator;

    fn apply(&mut self, values: &mut Values, from: Id, message: Message) -> Vec<(To, Message)> {
        let Message { start, key, body } = message;
        let body = match body {
            Body::Get => self.get(values, key, start),
            Body::Prewrite(lock) => self.prewrite(key, lock),
            Body::End(outcome) => self.end(values, key, start, outcome),
            Body::Value(_)
            | Body::Prewritten
            | Body::Ended(_)
            | Body::Blocked(_)
            | Body::Conflict => unreachable!("it goes to a client"),
        };
        vec![(To::Client(from), Message { start, key, body })]
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Begin,
    /// Reads the key at this position.
    Read(usize),
    Prewrite(usize),
    Prepared,
    Commit(Timestamp),
}

/// A foreign lock that is in the way.
#[derive(Clone, Copy)]
struct Obstacle {
    key: Key,
    lock: Lock,
    /// How often the client has met it.
    count: u32,
    /// What its primary key has said.
    outcome: Option<Outcome>,
}

/// The client's side of a transaction.
pub struct Coordinator {
    transaction: Transaction,
    /// The keys in ascending order. With locks in that order, no two attempts wait for each other. The first is the primary key.
    keys: Vec<Key>,
    phase: Phase,
    start: Timestamp,
    reads: Values,
    obstacle: Option<Obstacle>,
}

impl Coordinator {
    /// Returns the request with which the client removes the lock of a dead one: first at the primary key, and then at its own key.
    fn resolution(&self) -> Option<Message> {
        let Obstacle { key, lock, outcome, .. } =
            self.obstacle.filter(|it| it.count >= PATIENCE)?;
        let (key, outcome) = outcome.map_or((lock.primary, Outcome::RolledBack), |it| (key, it));
        Some(Message { start: lock.start, key, body: Body::End(outcome) })
    }

    fn own_request(&self) -> Option<Message> {
        let start = self.start;
        let (key, body) = match self.phase {
            Phase::Begin | Phase::Prepared => return None,
            Phase::Read(position) => (self.keys[position], Body::Get),
            Phase::Prewrite(position) => {
                let key = self.keys[position];
                let is_written = self.transaction.writes.contains(&key);
                let value = is_written.then(|| self.transaction.write(self.reads[&key]));
                (key, Body::Prewrite(Lock { start, primary: self.keys[0], value }))
            }
            Phase::Commit(at) => (self.keys[0], Body::End(Outcome::CommittedAt(at))),
        };
        Some(Message { start, key, body })
    }

    fn on_blocked(&mut self, key: Key, lock: Lock) -> Progress {
        let earlier = self.obstacle.filter(|it| it.key == key && it.lock == lock);
        let count = earlier.map_or(1, |it| it.count + 1);
        self.obstacle = Some(Obstacle { key, lock, count, outcome: None });
        if count < PATIENCE { Progress::None } else { Progress::Advanced }
    }

    /// Tells all keys the outcome. If such a message is lost, the next client that meets the lock asks the primary key.
    fn end(&mut self, outcome: Outcome, notices: &mut Vec<(Shard, Message)>) -> Progress {
        let notice = |&key: &Key| {
            (shard_of(key), Message { start: self.start, key, body: Body::End(outcome) })
        };
        notices.extend(self.keys.iter().map(notice));
        if outcome == Outcome::RolledBack { self.enter(Phase::Begin) } else { self.committed() }
    }

    fn enter(&mut self, phase: Phase) -> Progress {
        self.phase = phase;
        self.obstacle = None;
        Progress::Advanced
    }

    fn committed(&self) -> Progress {
        Progress::Committed(self.transaction.keys.iter().map(|key| self.reads[key]).collect())
    }
}

impl Driver<Message> for Coordinator {
    fn new(transaction: Transaction) -> Self {
        let mut keys = transaction.keys.clone();
        keys.sort_unstable();
        Coordinator {
            transaction,
            keys,
            phase: Phase::Begin,
            start: 0,
            reads: Values::new(),
            obstacle: None,
        }
    }

    fn request(&self) -> Request<Message> {
        let message = self.resolution().or_else(|| self.own_request());
        message.map_or(Request::Timestamp, |it| Request::Shard(shard_of(it.key), it))
    }

    fn on_timestamp(&mut self, timestamp: Timestamp) {
        if self.phase == Phase::Begin {
            self.start = timestamp;
            self.enter(Phase::Read(0));
        } else {
            self.enter(Phase::Commit(timestamp));
        }
    }

    fn on_response(&mut self, response: Message, notices: &mut Vec<(Shard, Message)>) -> Progress {
        let Message { start, key, body } = response;
        let Request::Shard(_, request) = self.request() else { return Progress::None };
        if request.start != start || request.key != key {
            return Progress::None;
        }
        if self.resolution().is_some() {
            let Body::Ended(outcome) = body else { return Progress::None };
            let unresolved = self.obstacle.filter(|obstacle| obstacle.key != key);
            self.obstacle = unresolved.map(|it| Obstacle { outcome: Some(outcome), ..it });
            return Progress::Advanced;
        }
        let is_last = self.keys.last() == Some(&key);
        match (self.phase, body) {
            (Phase::Read(position), Body::Value(value)) => {
                self.reads.insert(key, value);
                if !is_last {
                    self.enter(Phase::Read(position + 1))
                } else if self.transaction.writes.is_empty() {
                    // A snapshot is all that a reader needs.
                    self.committed()
                } else {
                    self.enter(Phase::Prewrite(0))
                }
            }
            (Phase::Prewrite(_), Body::Prewritten) if is_last => self.enter(Phase::Prepared),
            (Phase::Prewrite(position), Body::Prewritten) => {
                self.enter(Phase::Prewrite(position + 1))
            }
            (Phase::Read(_) | Phase::Prewrite(_), Body::Blocked(lock)) => {
                self.on_blocked(key, lock)
            }
            (Phase::Read(_), Body::Conflict) => self.enter(Phase::Begin),
            (Phase::Prewrite(_), Body::Conflict) => self.end(Outcome::RolledBack, notices),
            (Phase::Commit(_), Body::Ended(outcome)) => self.end(outcome, notices),
            // It belongs to an earlier phase.
            _ => Progress::None,
        }
    }
}
