//! One store with all regions. A region here is only a range with an epoch, and a request takes no time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Layout, MemoryEngine};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use rpc::failure::Failure;
use rpc::keys::encode;
use storage::mvcc::{Lock, Write, WriteKind, decode_user_key, split_key};
use storage::txn::{Commit, Mutation, Prewrite};
use storage::{Kv, Limits, Standalone};
use test_support::futures::wait;
use test_support::property::{Property, enforce};

use crate::script::ACCOUNTS;
use crate::serve::serve;

/// The commit timestamp of the first balances.
pub(crate) const OPENED_AT: Timestamp = Timestamp::new(2);

/// The first balance of each account.
pub(crate) const BALANCE: &str = "100";

static OWN_KEYS: Property = Property {
    name: "a request has only keys of the region to which it is sent",
    source: "lesson 4D",
};

/// What a key has of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Nothing,
    Locked { ttl_ms: u64 },
    Committed(Timestamp),
    RolledBack,
}

/// The state of each key and transaction, by start timestamp.
#[derive(Clone, Default)]
pub(crate) struct Records(BTreeMap<(Bytes, Timestamp), State>);

impl Records {
    pub(crate) fn state(&self, key: &Bytes, start_ts: Timestamp) -> State {
        self.0.get(&(key.clone(), start_ts)).copied().unwrap_or(State::Nothing)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, Timestamp, State)> {
        self.0.iter().map(|((key, start_ts), state)| (key, *start_ts, *state))
    }
}

pub(crate) struct Store {
    engine: Arc<MemoryEngine>,
    kv: Kv,
    regions: Vec<Region>,
}

impl Store {
    /// Creates a store with one region, which has the accounts.
    pub(crate) fn new() -> Self {
        let engine = Arc::new(MemoryEngine::new(Layout::Kv));
        let kv = open(&engine);
        let context = Context::default();
        let start_ts = Timestamp::new(1);
        let keys = ACCOUNTS.map(Bytes::from).to_vec();
        let mutations = keys.iter().map(|key| Mutation::Put(key.clone(), BALANCE.into())).collect();
        let prewrite =
            Prewrite { mutations, primary: keys[0].clone(), start_ts, ..Default::default() };
        wait(kv.run(&context, prewrite)).expect("the prewrite of lesson 4B works");
        let commit = Commit { keys, start_ts, commit_ts: OPENED_AT };
        wait(kv.run(&context, commit)).expect("the commit of lesson 4B works");
        let region = Region {
            id: 1,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: vec![Peer { id: 1, store_id: 1 }],
            ..Region::default()
        };
        Store { engine, kv, regions: vec![region] }
    }

    /// Forgets what only a leader has in its memory.
    pub(crate) fn change_leaders(&mut self) {
        self.kv = open(&self.engine);
    }

    /// Returns the region of an encoded key.
    pub(crate) fn region(&self, key: &[u8]) -> &Region {
        self.regions.iter().find(|region| region.contains(key)).expect("the regions cover all keys")
    }

    /// Lets a region begin at this key.
    pub(crate) fn split(&mut self, key: &str) {
        let key = encode(key.as_bytes());
        let id = self.regions.len() as u64 + 1;
        let mut regions = self.regions.iter_mut();
        let Some(left) = regions.find(|it| it.contains(&key) && it.start_key != key) else {
            return;
        };
        left.region_epoch.get_or_insert_default().version += 1;
        let peers = vec![Peer { id, store_id: 1 }];
        let right = Region { id, start_key: key.clone(), peers, ..left.clone() };
        left.end_key = key;
        self.regions.push(right);
    }

    /// Executes a request, unless its region has changed.
    pub(crate) fn execute(
        &self,
        context: &Context,
        request: &AnyRequest,
    ) -> Result<AnyResponse, Failure> {
        let region = self.regions.iter().find(|region| region.id == context.region_id);
        let Some(region) = region.filter(|region| region.region_epoch == context.region_epoch)
        else {
            return Err(Failure::EpochNotMatch { regions: self.regions.clone() });
        };
        for key in keys_of(request) {
            enforce(OWN_KEYS.require(region.contains(&encode(&key)), || {
                format!("A request to region {} has the key {}.", region.id, key.escape_ascii())
            }));
        }
        let mut request = request.clone();
        if let AnyRequest::ResolveLock(resolve) = &mut request
            && resolve.keys.is_empty()
        {
            // The storage below knows no regions, and would resolve the locks in all of them.
            let records = self.records();
            let own =
                records.iter().filter(|(_, start_ts, _)| start_ts.get() == resolve.start_version);
            let keys = own.map(|(key, ..)| key.clone()).filter(|key| region.contains(&encode(key)));
            resolve.keys = keys.collect();
            if resolve.keys.is_empty() {
                return Ok(
                    AnyResponse::ResolveLock(proto::kvrpcpb::ResolveLockResponse::default()),
                );
            }
        }
        wait(serve(&self.kv, context, &request))
    }

    pub(crate) fn records(&self) -> Records {
        let mut records = BTreeMap::new();
        for (key, value) in self.rows(Cf::Write) {
            let Write { kind, start_ts } = Write::parse(&value).expect("it is a record");
            let (_, commit_ts) = split_key(&key).expect("it has a timestamp");
            let state = if kind == WriteKind::Rollback {
                State::RolledBack
            } else {
                State::Committed(commit_ts)
            };
            records.insert((decode_user_key(&key).expect("it is encoded").into(), start_ts), state);
        }
        for (key, value) in self.rows(Cf::Lock) {
            let lock = Lock::parse(&value).expect("it is a lock");
            records.insert((key, lock.ts), State::Locked { ttl_ms: lock.ttl });
        }
        Records(records)
    }

    fn rows(&self, cf: Cf) -> Vec<(Bytes, Bytes)> {
        let read = || {
            let snapshot = self.engine.snapshot()?;
            let mut cursor = snapshot.cursor(cf, KeyRange::ALL)?;
            let mut rows = Vec::new();
            let mut is_valid = cursor.seek_to_first()?;
            while is_valid {
                rows.push((
                    Bytes::copy_from_slice(cursor.key()),
                    Bytes::copy_from_slice(cursor.value()),
                ));
                is_valid = cursor.next()?;
            }
            engine::Result::Ok(rows)
        };
        read().expect("an engine in memory does not fail")
    }
}

fn open(engine: &Arc<MemoryEngine>) -> Kv {
    let storage =
        Standalone::unsynced(Arc::clone(engine) as _).expect("an engine in memory does not fail");
    Kv::new(Arc::new(storage), Limits::default())
}

/// Returns the keys that a request names.
#[expect(clippy::wildcard_enum_match_arm, reason = "a two-phase commit sends only these")]
pub(crate) fn keys_of(request: &AnyRequest) -> Vec<Bytes> {
    match request {
        AnyRequest::Get(it) => vec![it.key.clone()],
        AnyRequest::Prewrite(it) => {
            it.mutations.iter().map(|mutation| mutation.key.clone()).collect()
        }
        AnyRequest::Commit(it) => it.keys.clone(),
        AnyRequest::BatchRollback(it) => it.keys.clone(),
        AnyRequest::CheckTxnStatus(it) => vec![it.primary_key.clone()],
        AnyRequest::ResolveLock(it) => it.keys.clone(),
        AnyRequest::TxnHeartBeat(it) => vec![it.primary_lock.clone()],
        _ => Vec::new(),
    }
}
