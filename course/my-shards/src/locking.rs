//! Two-phase locking with a replicated coordinator, as in Spanner.
//!
//! The client hands its transaction to the shard of the first key, and is not needed any more. That shard locks one key
//! after the other in ascending order, so no two transactions can wait for each other, and none is ever aborted. The command
//! that brings the last lock is the commit point.

use std::collections::{BTreeMap, BTreeSet};

use judge::shards::{Id, Key, Shard, Transaction, Value, shard_of};

use crate::message::{Driver, Progress, Protocol, Request, To, Values};

#[derive(Clone, Debug)]
pub enum Message {
    Run(Transaction),
    Ran {
        id: u64,
        reads: Vec<Value>,
    },
    Lock {
        owner: Owner,
        key: Key,
    },
    Locked {
        id: u64,
        key: Key,
        value: Value,
    },
    /// Writes the value, if there is one, and releases the lock.
    Commit {
        owner: Owner,
        key: Key,
        value: Option<Value>,
    },
    Committed {
        id: u64,
        key: Key,
    },
}

/// A transaction, as the shards of its keys know it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Owner {
    id: u64,
    client: Id,
    coordinator: Shard,
}

/// A transaction, as its coordinator knows it.
#[derive(Clone, Debug, PartialEq)]
struct Record {
    transaction: Transaction,
    client: Id,
    /// The values of the keys that it has locked.
    reads: Values,
    /// The keys that have not confirmed the commit.
    uncommitted: BTreeSet<Key>,
}

impl Record {
    fn next_lock(&self) -> Option<Key> {
        self.transaction.keys.iter().copied().filter(|key| !self.reads.contains_key(key)).min()
    }

    fn requests(&self) -> Vec<(To, Message)> {
        let Transaction { id, keys, writes } = &self.transaction;
        let owner = Owner { id: *id, client: self.client, coordinator: shard_of(keys[0]) };
        if let Some(key) = self.next_lock() {
            return vec![(To::Holder(shard_of(key)), Message::Lock { owner, key })];
        }
        let commit = |&key: &Key| {
            let value = writes.contains(&key).then(|| self.transaction.write(self.reads[&key]));
            (To::Holder(shard_of(key)), Message::Commit { owner, key, value })
        };
        self.uncommitted.iter().map(commit).collect()
    }
}

/// The transactions of a shard, which is both a participant and a coordinator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Locking {
    /// The transaction that holds each locked key.
    locks: BTreeMap<Key, u64>,
    /// The last transaction of each client that has released a lock here. It had all its locks by then, so it needs no more.
    released: BTreeMap<Id, u64>,
    /// The transactions that this shard coordinates, until all their keys are committed.
    records: BTreeMap<u64, Record>,
    /// The last of them that has committed for each client, with its reads.
    results: BTreeMap<Id, (u64, Vec<Value>)>,
}

impl Locking {
    fn run(&mut self, client: Id, transaction: Transaction) -> Vec<(To, Message)> {
        if let Some((id, reads)) = self.results.get(&client).filter(|it| it.0 >= transaction.id) {
            return vec![(To::Client(client), Message::Ran { id: *id, reads: reads.clone() })];
        }
        let record = self.records.entry(transaction.id).or_insert_with(|| {
            let uncommitted = transaction.keys.iter().copied().collect();
            Record { transaction, client, reads: Values::new(), uncommitted }
        });
        record.requests()
    }

    /// A key that is locked causes no response, and the coordinator asks again later.
    fn lock(&mut self, values: &Values, from: Id, owner: Owner, key: Key) -> Vec<(To, Message)> {
        let is_late = self.released.get(&owner.client).is_some_and(|last| *last >= owner.id);
        if is_late || *self.locks.entry(key).or_insert(owner.id) != owner.id {
            return Vec::new();
        }
        let value = values.get(&key).copied().unwrap_or_default();
        vec![(To::Requester(from, owner.coordinator), Message::Locked { id: owner.id, key, value })]
    }

    fn on_locked(&mut self, id: u64, key: Key, value: Value) -> Vec<(To, Message)> {
        let Some(record) = self.records.get_mut(&id).filter(|it| it.next_lock() == Some(key))
        else {
            return Vec::new();
        };
        record.reads.insert(key, value);
        let mut messages = record.requests();
        if record.next_lock().is_none() {
            // The client need not wait for the writes, because the locks keep everybody from the old values.
            let reads: Vec<_> =
                record.transaction.keys.iter().map(|key| record.reads[key]).collect();
            self.results.insert(record.client, (id, reads.clone()));
            messages.push((To::Client(record.client), Message::Ran { id, reads }));
        }
        messages
    }

    fn commit(
        &mut self,
        values: &mut Values,
        from: Id,
        owner: Owner,
        key: Key,
        value: Option<Value>,
    ) -> Vec<(To, Message)> {
        if self.locks.get(&key) == Some(&owner.id) {
            self.locks.remove(&key);
            values.extend(value.map(|value| (key, value)));
            let last = self.released.entry(owner.client).or_default();
            *last = owner.id.max(*last);
        }
        vec![(To::Requester(from, owner.coordinator), Message::Committed { id: owner.id, key })]
    }

    fn on_committed(&mut self, id: u64, key: Key) {
        let Some(record) = self.records.get_mut(&id) else { return };
        record.uncommitted.remove(&key);
        if record.uncommitted.is_empty() {
            self.records.remove(&id);
        }
    }
}

impl Protocol for Locking {
    type Message = Message;
    type Driver = Submitter;

    fn apply(&mut self, values: &mut Values, from: Id, message: Message) -> Vec<(To, Message)> {
        match message {
            Message::Run(transaction) => self.run(from, transaction),
            Message::Lock { owner, key } => self.lock(values, from, owner, key),
            Message::Locked { id, key, value } => self.on_locked(id, key, value),
            Message::Commit { owner, key, value } => self.commit(values, from, owner, key, value),
            Message::Committed { id, key } => {
                self.on_committed(id, key);
                Vec::new()
            }
            Message::Ran { .. } => unreachable!("it goes to a client"),
        }
    }

    fn unanswered(&self) -> Vec<(To, Message)> {
        self.records.values().flat_map(Record::requests).collect()
    }
}

/// The client only asks the coordinator.
pub struct Submitter(Transaction);

impl Driver<Message> for Submitter {
    fn new(transaction: Transaction) -> Self {
        Submitter(transaction)
    }

    fn request(&self) -> Request<Message> {
        Request::Shard(shard_of(self.0.keys[0]), Message::Run(self.0.clone()))
    }

    fn on_response(&mut self, response: Message, _: &mut Vec<(Shard, Message)>) -> Progress {
        let Message::Ran { id, reads } = response else { unreachable!("it goes to a shard") };
        if id == self.0.id { Progress::Committed(reads) } else { Progress::None }
    }
}
