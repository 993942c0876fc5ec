//! A simple model of the server's storage.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitResponse, GetRequest, GetResponse, KeyError,
    KvPair, LockInfo, LockType, RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse,
    RawPutRequest, RawPutResponse, ResolveLockRequest, ResolveLockResponse, ScanRequest,
    ScanResponse, TxnNotFound, WriteConflict,
};
use proto::region::is_before_end;
use proto::tikvpb::{
    BatchGetRequest, BatchGetResponse, CheckTxnStatusRequest, CheckTxnStatusResponse,
    CommitRequest, Mutation, Op, PessimisticAction, PessimisticLockKeyResult,
    PessimisticLockRequest, PessimisticLockResponse, PessimisticRollbackRequest,
    PessimisticRollbackResponse, PrewriteRequest, PrewriteResponse, RawBatchGetRequest,
    RawBatchGetResponse, RawCasRequest, RawCasResponse, RawScanRequest, RawScanResponse,
    TxnHeartBeatRequest, TxnHeartBeatResponse,
};

use crate::services::encode;

/// The data of the cluster.
#[derive(Default)]
pub(crate) struct Model {
    raw: BTreeMap<Bytes, Bytes>,
    rows: BTreeMap<Bytes, Row>,
    pub(crate) pessimistic: BTreeMap<Bytes, LockInfo>,
    /// The transactions that have released their pessimistic locks, which cancels their lock waits.
    released: BTreeSet<u64>,
    /// A new timestamp for the current request.
    pub(crate) now: u64,
    /// Gets before this timestamp are rejected.
    pub(crate) safe_point: u64,
    pub(crate) declines_one_phase: bool,
    /// The error that each compare-and-swap returns, although it is executed.
    pub(crate) swap_error: String,
    /// The range of the region that serves the current request, encoded.
    pub(crate) region: (Bytes, Bytes),
    /// The limit on the size of a response, if there is one.
    pub(crate) response_bytes: Option<usize>,
}

/// The limit of real stores on the data of a prewrite.
const PREWRITE_BYTES: usize = 16 << 20;

/// The overhead of a row, as real stores count it.
const ROW_BYTES: usize = 64;

#[derive(Default)]
struct Row {
    lock: Option<Lock>,
    /// By commit timestamp. A rollback has the start timestamp.
    records: BTreeMap<u64, Record>,
}

struct Lock {
    start: u64,
    primary: Bytes,
    ttl: u64,
    mutation: Mutation,
}

struct Record {
    start: u64,
    kind: Kind,
}

enum Kind {
    Put(Bytes),
    Delete,
    Lock,
    Rollback,
}

impl Row {
    /// Returns the commit timestamp of a transaction that wrote this row, or zero if it was rolled back here.
    fn end_of(&self, start: u64) -> Option<u64> {
        let (at, record) = self.records.iter().find(|(_, record)| record.start == start)?;
        Some(if matches!(record.kind, Kind::Rollback) { 0 } else { *at })
    }

    /// Returns the timestamp of the newest commit, or zero.
    fn newest(&self) -> u64 {
        let commit =
            self.records.iter().rfind(|(_, record)| !matches!(record.kind, Kind::Rollback));
        commit.map_or(0, |(at, _)| *at)
    }

    fn is_committed(&self, start: u64) -> bool {
        self.end_of(start).is_some_and(|at| at > 0)
    }

    fn read(&self, version: u64) -> Option<Bytes> {
        for (_, record) in self.records.range(..=version).rev() {
            match &record.kind {
                Kind::Put(value) => return Some(value.clone()),
                Kind::Delete => return None,
                Kind::Lock | Kind::Rollback => {}
            }
        }
        None
    }

    fn blocks(&self, version: u64) -> Option<&Lock> {
        let is_write = |lock: &&Lock| lock.mutation.op != i32::from(Op::Lock);
        self.lock.as_ref().filter(is_write).filter(|lock| lock.start <= version)
    }

    fn finish(&mut self, start: u64, commit: Option<u64>) {
        let Some(lock) = self.lock.take_if(|lock| lock.start == start) else {
            if commit.is_none() && self.end_of(start).is_none() {
                self.records.insert(start, Record { start, kind: Kind::Rollback });
            }
            return;
        };
        let kind = match (commit, lock.mutation.op()) {
            (None, _) => Kind::Rollback,
            (Some(_), Op::Put) => Kind::Put(lock.mutation.value),
            (Some(_), Op::Del) => Kind::Delete,
            (Some(_), _) => Kind::Lock,
        };
        self.records.insert(commit.unwrap_or(start), Record { start, kind });
    }
}

fn locked(key: &Bytes, lock: &Lock) -> KeyError {
    let info = LockInfo {
        primary_lock: lock.primary.clone(),
        lock_version: lock.start,
        key: key.clone(),
        lock_ttl: lock.ttl,
        ..LockInfo::default()
    };
    KeyError { locked: Some(info), ..KeyError::default() }
}

/// Returns the keys that a scan visits, in its order.
fn scanned<'a>(
    keys: impl DoubleEndedIterator<Item = &'a Bytes>,
    start: &Bytes,
    end: &Bytes,
    reverse: bool,
) -> Vec<&'a Bytes> {
    if reverse {
        keys.rev().filter(|key| *key >= end && is_before_end(key, start)).collect()
    } else {
        keys.filter(|key| *key >= start && is_before_end(key, end)).collect()
    }
}

impl Model {
    pub(crate) fn kv_get(&self, request: &GetRequest) -> GetResponse {
        let mut response = GetResponse::default();
        if request.version < self.safe_point {
            let error =
                KeyError { abort: "below the safe point".to_owned(), ..KeyError::default() };
            response.error = Some(error.into());
            return response;
        }
        let row = self.rows.get(&request.key);
        if let Some(lock) = row.and_then(|row| row.blocks(request.version)) {
            response.error = Some(Box::new(locked(&request.key, lock)));
            return response;
        }
        match row.and_then(|row| row.read(request.version)) {
            Some(value) => response.value = value,
            None => response.not_found = true,
        }
        response
    }

    fn pair(&self, key: &Bytes, version: u64) -> Option<KvPair> {
        let got = self.kv_get(&GetRequest {
            context: None,
            key: key.clone(),
            version,
            ..Default::default()
        });
        (!got.not_found).then(|| KvPair {
            error: got.error,
            key: key.clone(),
            value: got.value,
            ..Default::default()
        })
    }

    pub(crate) fn kv_batch_get(&self, request: &BatchGetRequest) -> BatchGetResponse {
        let pairs = request.keys.iter().filter_map(|key| self.pair(key, request.version));
        BatchGetResponse { pairs: self.bounded(pairs), ..BatchGetResponse::default() }
    }

    pub(crate) fn kv_scan(&self, request: &ScanRequest) -> ScanResponse {
        let keys = self.rows.keys().filter(|key| self.is_in_region(&encode(key)));
        let keys = scanned(keys, &request.start_key, &request.end_key, request.reverse);
        let pairs = keys.into_iter().filter_map(|key| self.pair(key, request.version));
        ScanResponse {
            pairs: self.bounded(pairs.take(request.limit as usize)),
            ..Default::default()
        }
    }

    pub(crate) fn kv_prewrite(&mut self, request: &PrewriteRequest) -> PrewriteResponse {
        let start = request.start_version;
        let mut errors = Vec::new();
        let written = |it: &Mutation| it.key.len() + it.value.len() + request.primary_lock.len();
        let bytes: usize = request.mutations.iter().map(|it| written(it) + ROW_BYTES).sum();
        if bytes > PREWRITE_BYTES {
            let abort = format!("{bytes} bytes would be written");
            errors.push(KeyError { abort, ..KeyError::default() });
            return PrewriteResponse { errors, ..PrewriteResponse::default() };
        }
        for (index, Mutation { key, .. }) in request.mutations.iter().enumerate() {
            let known = self.known(request, index);
            let row = self.rows.entry(key.clone()).or_default();
            if let Some(one_pc_commit_ts @ 1..) = row.end_of(start) {
                return PrewriteResponse { one_pc_commit_ts, ..PrewriteResponse::default() };
            }
            if row.lock.as_ref().is_some_and(|lock| lock.start == start) {
                continue;
            }
            if row.newest() > known || row.end_of(start).is_some() {
                let conflict = WriteConflict {
                    start_ts: start,
                    conflict_ts: row.newest(),
                    key: key.clone(),
                    ..WriteConflict::default()
                };
                errors.push(KeyError { conflict: Some(conflict), ..KeyError::default() });
            } else {
                errors.extend(self.foreign_lock(key, start));
            }
        }
        let mut one_pc_commit_ts = 0;
        if errors.is_empty() {
            for mutation in &request.mutations {
                let row = self.rows.entry(mutation.key.clone()).or_default();
                row.lock = Some(Lock {
                    start,
                    primary: request.primary_lock.clone(),
                    ttl: request.lock_ttl,
                    mutation: mutation.clone(),
                });
                self.pessimistic.remove(&mutation.key);
                if request.try_one_pc && !self.declines_one_phase {
                    one_pc_commit_ts = self.now;
                    row.finish(start, Some(self.now));
                }
            }
        }
        PrewriteResponse { errors, one_pc_commit_ts, ..PrewriteResponse::default() }
    }

    /// Returns the timestamp up to which commits do not conflict for a key of a prewrite.
    fn known(&self, request: &PrewriteRequest, index: usize) -> u64 {
        let lock = self.pessimistic.get(&request.mutations[index].key);
        if lock.is_none_or(|lock| lock.lock_version != request.start_version)
            || request.pessimistic_actions().nth(index)
                != Some(PessimisticAction::DoPessimisticCheck)
        {
            return request.start_version;
        }
        let constraint =
            request.for_update_ts_constraints.iter().find(|it| it.index as usize == index);
        constraint.map_or(u64::MAX, |it| it.expected_for_update_ts)
    }

    fn foreign_lock(&self, key: &Bytes, start: u64) -> Option<KeyError> {
        if let Some(lock) = self.pessimistic.get(key).filter(|lock| lock.lock_version != start) {
            return Some(KeyError { locked: Some(lock.clone()), ..KeyError::default() });
        }
        let lock = self.rows.get(key)?.lock.as_ref()?;
        (lock.start != start).then(|| locked(key, lock))
    }

    pub(crate) fn kv_pessimistic_lock(
        &mut self,
        request: &PessimisticLockRequest,
    ) -> PessimisticLockResponse {
        let key = &request.mutations[0].key;
        let start = request.start_version;
        let mut response = PessimisticLockResponse::default();
        if self.released.contains(&start) {
            response.errors.push(KeyError { retryable: "ended".to_owned(), ..KeyError::default() });
        } else if let Some(error) = self.foreign_lock(key, start) {
            response.errors.push(error);
        } else {
            let lock = LockInfo {
                primary_lock: request.primary_lock.clone(),
                lock_version: start,
                key: key.clone(),
                lock_ttl: request.lock_ttl,
                lock_type: LockType::Pessimistic.into(),
                ..LockInfo::default()
            };
            self.pessimistic.insert(key.clone(), lock);
            let row = self.rows.entry(key.clone()).or_default();
            let value = row.read(u64::MAX);
            let newest = row.newest();
            response.results.push(PessimisticLockKeyResult {
                existence: value.is_some(),
                value: value.unwrap_or_default(),
                locked_with_conflict_ts: if newest > request.for_update_ts { newest } else { 0 },
                ..PessimisticLockKeyResult::default()
            });
        }
        response
    }

    pub(crate) fn kv_pessimistic_rollback(
        &mut self,
        request: &PessimisticRollbackRequest,
    ) -> PessimisticRollbackResponse {
        let is_named = |key: &Bytes| request.keys.is_empty() || request.keys.contains(key);
        self.pessimistic
            .retain(|key, lock| lock.lock_version != request.start_version || !is_named(key));
        self.released.insert(request.start_version);
        PessimisticRollbackResponse::default()
    }

    pub(crate) fn kv_txn_heart_beat(
        &mut self,
        request: &TxnHeartBeatRequest,
    ) -> TxnHeartBeatResponse {
        if let Some(ttl) = self.ttl(&request.primary_lock, request.start_version) {
            *ttl = request.advise_lock_ttl;
        }
        TxnHeartBeatResponse::default()
    }

    /// Returns the time to live of a transaction's lock of either kind.
    fn ttl(&mut self, key: &Bytes, start: u64) -> Option<&mut u64> {
        if let Some(lock) = self.pessimistic.get_mut(key) {
            return (lock.lock_version == start).then_some(&mut lock.lock_ttl);
        }
        let lock = self.rows.get_mut(key)?.lock.as_mut()?;
        (lock.start == start).then_some(&mut lock.ttl)
    }

    pub(crate) fn kv_commit(&mut self, request: &CommitRequest) -> CommitResponse {
        let start = request.start_version;
        let is_lost = |row: &Row| {
            let holds = row.lock.as_ref().is_some_and(|lock| lock.start == start);
            !holds && !row.is_committed(start)
        };
        if request.keys.iter().any(|key| self.rows.get(key).is_none_or(is_lost)) {
            let error = KeyError { retryable: "rolled back".to_owned(), ..KeyError::default() };
            return CommitResponse { region_error: None, error: Some(Box::new(error)) };
        }
        for key in &request.keys {
            let row = self.rows.get_mut(key).expect("the row was checked above");
            row.finish(start, Some(request.commit_version));
        }
        CommitResponse::default()
    }

    pub(crate) fn kv_batch_rollback(
        &mut self,
        request: &BatchRollbackRequest,
    ) -> BatchRollbackResponse {
        for key in &request.keys {
            let row = self.rows.entry(key.clone()).or_default();
            if row.is_committed(request.start_version) {
                let error = KeyError { abort: "committed".to_owned(), ..KeyError::default() };
                return BatchRollbackResponse { region_error: None, error: Some(error.into()) };
            }
            row.finish(request.start_version, None);
        }
        BatchRollbackResponse::default()
    }

    pub(crate) fn kv_check_txn_status(
        &mut self,
        request: &CheckTxnStatusRequest,
    ) -> CheckTxnStatusResponse {
        let mut response = CheckTxnStatusResponse::default();
        let ttl = self.ttl(&request.primary_key, request.lock_ts).copied();
        let row = self.rows.entry(request.primary_key.clone()).or_default();
        let age = (request.current_ts / proto::Timestamp::PER_MS)
            - (request.lock_ts / proto::Timestamp::PER_MS);
        match (ttl, row.end_of(request.lock_ts)) {
            (_, Some(end)) => response.commit_version = end,
            (Some(ttl), None) if ttl > age => response.lock_ttl = ttl,
            (None, None) if !request.rollback_if_not_exist => {
                let txn_not_found = Some(TxnNotFound::default());
                response.error = Some(KeyError { txn_not_found, ..KeyError::default() }.into());
            }
            _ if request.resolving_pessimistic_lock => {}
            _ => row.finish(request.lock_ts, None),
        }
        response
    }

    pub(crate) fn kv_resolve_lock(&mut self, request: &ResolveLockRequest) -> ResolveLockResponse {
        let commit = Some(request.commit_version).filter(|&at| at > 0);
        let (start, end) = self.region.clone();
        for (key, row) in &mut self.rows {
            let key = encode(key);
            let is_inside = start <= key && is_before_end(&key, &end);
            if is_inside
                && row.lock.as_ref().is_some_and(|lock| lock.start == request.start_version)
            {
                row.finish(request.start_version, commit);
            }
        }
        ResolveLockResponse::default()
    }

    pub(crate) fn raw_get(&self, request: &RawGetRequest) -> RawGetResponse {
        let value = self.raw.get(&request.key).cloned();
        let not_found = value.is_none();
        RawGetResponse { value: value.unwrap_or_default(), not_found, ..RawGetResponse::default() }
    }

    pub(crate) fn raw_put(&mut self, request: &RawPutRequest) -> RawPutResponse {
        self.raw.insert(request.key.clone(), request.value.clone());
        RawPutResponse::default()
    }

    pub(crate) fn raw_delete(&mut self, request: &RawDeleteRequest) -> RawDeleteResponse {
        self.raw.remove(&request.key);
        RawDeleteResponse::default()
    }

    pub(crate) fn raw_compare_and_swap(&mut self, request: &RawCasRequest) -> RawCasResponse {
        let found = self.raw.get(&request.key).cloned();
        let succeed =
            found == (!request.previous_not_exist).then(|| request.previous_value.clone());
        if succeed {
            self.raw.insert(request.key.clone(), request.value.clone());
        }
        RawCasResponse {
            region_error: None,
            error: self.swap_error.clone(),
            is_not_done: false,
            succeed,
            previous_not_exist: found.is_none(),
            previous_value: found.unwrap_or_default(),
        }
    }

    fn raw_pair(&self, key: &Bytes) -> Option<KvPair> {
        Some(KvPair {
            error: None,
            key: key.clone(),
            value: self.raw.get(key)?.clone(),
            ..Default::default()
        })
    }

    pub(crate) fn raw_batch_get(&self, request: &RawBatchGetRequest) -> RawBatchGetResponse {
        let pairs = self.bounded(request.keys.iter().filter_map(|key| self.raw_pair(key)));
        RawBatchGetResponse { pairs, ..RawBatchGetResponse::default() }
    }

    pub(crate) fn raw_scan(&self, request: &RawScanRequest) -> RawScanResponse {
        let keys = self.raw.keys().filter(|key| self.is_in_region(key));
        let keys = scanned(keys, &request.start_key, &request.end_key, request.reverse);
        let pairs = keys.into_iter().filter_map(|key| self.raw_pair(key));
        RawScanResponse {
            kvs: self.bounded(pairs.take(request.limit as usize)),
            ..Default::default()
        }
    }

    fn is_in_region(&self, key: &Bytes) -> bool {
        self.region.0 <= *key && is_before_end(key, &self.region.1)
    }

    /// Returns the pairs of a response, or one with an error if they are too large.
    fn bounded(&self, pairs: impl Iterator<Item = KvPair>) -> Vec<KvPair> {
        let pairs: Vec<_> = pairs.collect();
        let bytes: usize =
            pairs.iter().map(|pair| pair.key.len() + pair.value.len() + ROW_BYTES).sum();
        if self.response_bytes.is_none_or(|most| bytes <= most) {
            return pairs;
        }
        let error = KeyError { abort: "too large".to_owned(), ..KeyError::default() };
        vec![KvPair { error: Some(error.into()), ..KvPair::default() }]
    }

    /// Returns the start timestamp of the last transaction that ended at a key.
    pub(crate) fn latest_start(&self, key: &'static str) -> u64 {
        let row = self.rows.get(key.as_bytes()).expect("the key was written");
        row.records.last_key_value().expect("a transaction has ended").1.start
    }

    /// Returns the number of locked keys.
    pub(crate) fn locks(&self) -> usize {
        self.rows.values().filter(|row| row.lock.is_some()).count() + self.pessimistic.len()
    }
}
