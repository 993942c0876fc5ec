//! Compares what the clients of the etcd layer have seen with the commit records that were ever on a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd_layer::revision::revision;
use proto::Timestamp;
use proto::mvccpb::KeyValue;
use tinykv_client::RESERVED_PREFIX;

use super::{MUTEX, START_MS};
use crate::bank::Verdict;
use crate::store::Property;

const SOURCE: &str = "docs/internals/etcd-layer.md";

static SERIAL: Property = Property {
    name: "a Txn takes effect at its revision, between its start and its end",
    source: SOURCE,
};

static LEASED: Property = Property {
    name: "the keys of a lease last for its TTL, and then go at one revision",
    source: SOURCE,
};

static EXCLUSIVE: Property =
    Property { name: "the holder of a lock is its oldest candidate", source: SOURCE };

static KEPT: Property =
    Property { name: "a holder keeps its lock as long as its lease", source: SOURCE };

static GAPLESS: Property =
    Property { name: "a watcher gets each event once, and no progress before it", source: SOURCE };

/// The first key, and the exclusive end.
type Range = (Bytes, Bytes);

/// What a client has seen.
#[derive(Debug)]
pub(in crate::bank) enum Claim {
    /// The revision of a request, and the newest timestamps at its start and its end.
    During {
        at: u64,
        began: u64,
        ended: u64,
    },
    /// Whether all versions in a range were below a limit.
    Compared {
        at: u64,
        range: Range,
        limit: i64,
        holds: bool,
    },
    Read {
        at: u64,
        range: Range,
        pairs: Vec<KeyValue>,
    },
    /// Whether a key was put, which may have required a mod revision.
    Updated {
        at: u64,
        key: Bytes,
        expected: Option<i64>,
        succeeded: bool,
    },
    /// The client is about to put these keys.
    Attached {
        lease: i64,
        keys: [Bytes; 2],
    },
    /// The put has failed with the error after which etcd's clients repeat it.
    NotWritten {
        keys: [Bytes; 2],
    },
    Alive {
        lease: i64,
        until: Duration,
    },
    Gone {
        lease: i64,
        at: u64,
    },
    Holds {
        at: u64,
        key: Bytes,
    },
    /// The key of a holder is gone, although its lease lives.
    Withdrawn {
        key: Bytes,
    },
    Watched {
        range: Range,
        after: u64,
        until: u64,
        events: Vec<KeyValue>,
    },
    Failed(String),
}

/// The versions of each of etcd's keys by revision, without values and leases. That of a delete is zero.
struct Truth(BTreeMap<Bytes, BTreeMap<u64, KeyValue>>);

impl Truth {
    fn new(changes: BTreeSet<(Bytes, u64, bool)>) -> Self {
        let records = [RESERVED_PREFIX, b"k"].concat();
        let mut keys: BTreeMap<Bytes, BTreeMap<u64, KeyValue>> = BTreeMap::new();
        for (stored, at, is_put) in changes.into_iter().filter(|it| it.0.starts_with(&records)) {
            let key = stored.slice(records.len()..);
            let versions = keys.entry(key.clone()).or_default();
            let mut pair =
                KeyValue { key, mod_revision: revision(at.into()), ..KeyValue::default() };
            if is_put {
                let before = versions.values().next_back().filter(|it| it.version > 0);
                pair.version = before.map_or(1, |it| it.version + 1);
                pair.create_revision = before.map_or(pair.mod_revision, |it| it.create_revision);
            }
            versions.insert(at, pair);
        }
        Truth(keys)
    }

    fn read(&self, (start, end): &Range, at: u64) -> Vec<KeyValue> {
        let keys = self.0.range(start.clone()..end.clone());
        let newest = keys.filter_map(|(_, versions)| versions.range(..=at).next_back());
        newest.map(|(_, pair)| pair.clone()).filter(|pair| pair.version > 0).collect()
    }

    /// Returns zero for a missing key.
    fn mod_revision(&self, key: &Bytes, at: u64) -> i64 {
        let range = (key.clone(), [&key[..], b"\0"].concat().into());
        self.read(&range, at).first().map_or(0, |pair| pair.mod_revision)
    }

    fn events(&self, (start, end): &Range, after: u64, until: u64) -> Vec<KeyValue> {
        let versions = self.0.range(start.clone()..end.clone()).flat_map(|(_, versions)| versions);
        let events = versions.filter(|(at, _)| after < **at && **at <= until);
        let mut events: Vec<_> = events.map(|(_, pair)| pair.clone()).collect();
        events.sort_by_key(|pair| pair.mod_revision);
        events
    }

    /// Returns the revision at which the keys of each lease were deleted. All leases must have ended.
    fn ends(&self, claims: &[Claim]) -> Verdict<BTreeMap<i64, u64>> {
        let mut ends = BTreeMap::new();
        for claim in claims {
            let Claim::Attached { lease, keys } = claim else { continue };
            for (at, last) in keys.iter().filter_map(|key| self.0.get(key)?.last_key_value()) {
                let end = *ends.entry(*lease).or_insert(*at);
                LEASED
                    .require(last.version == 0 && end == *at, || format!("{last:?}, not {end}"))?;
            }
        }
        Ok(ends)
    }
}

/// Checks the claims. `changes` has each committed key with its timestamp, and whether it was put.
pub(in crate::bank) fn verify(claims: &[Claim], changes: BTreeSet<(Bytes, u64, bool)>) -> Verdict {
    let truth = Truth::new(changes);
    let ends = truth.ends(claims)?;
    for claim in claims {
        let (property, is_true) = match claim {
            Claim::During { at, began, ended } => (&SERIAL, began < at && at <= ended),
            Claim::Compared { at, range, limit, holds } => {
                (&SERIAL, *holds == truth.read(range, *at).iter().all(|it| it.version < *limit))
            }
            Claim::Read { at, range, pairs } => (&SERIAL, *pairs == truth.read(range, *at)),
            Claim::Updated { at, key, expected, succeeded } => {
                let before = truth.mod_revision(key, at - u64::from(*succeeded));
                let is_put = truth.mod_revision(key, *at) == revision((*at).into());
                let holds = expected.is_none_or(|expected| expected == before);
                // As in etcd, a Txn that has lost a race may have the revision of the winner's put.
                (&SERIAL, holds == *succeeded && (is_put || !*succeeded))
            }
            Claim::Attached { .. } => continue,
            Claim::NotWritten { keys } => {
                (&SERIAL, !keys.iter().any(|it| truth.0.contains_key(it)))
            }
            Claim::Alive { lease, until } => {
                let ended = ends.get(lease).map(|at| Timestamp::new(*at).physical_ms() - START_MS);
                (&LEASED, ended.is_none_or(|ms| Duration::from_millis(ms) >= *until))
            }
            Claim::Gone { lease, at } => (&LEASED, ends.get(lease).is_none_or(|end| end <= at)),
            Claim::Holds { at, key } => {
                let candidates = (format!("{MUTEX}/").into(), format!("{MUTEX}0").into());
                let candidates = truth.read(&candidates, *at);
                let oldest = candidates.iter().min_by_key(|pair| pair.create_revision);
                (&EXCLUSIVE, oldest.is_some_and(|pair| pair.key == key))
            }
            Claim::Withdrawn { key } => return Err(KEPT.violated(format!("{key:?} is gone"))),
            Claim::Watched { range, after, until, events } => {
                (&GAPLESS, after <= until && *events == truth.events(range, *after, *until))
            }
            Claim::Failed(error) => return Err(SERIAL.violated(error.clone())),
        };
        property.require(is_true, || format!("{claim:?}"))?;
    }
    Ok(())
}
