//! The meaning of an atomic operation. A store evaluates it, and so does a client whose keys are in several regions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, Bytes};
use prost::Message as _;

use crate::tinykvext::atomic_write::Change;
use crate::tinykvext::condition::Expected;
use crate::tinykvext::{
    AtomicOperation, AtomicResult, AtomicWrite, Condition, ValuePart, Versioned,
};

/// Maximum number of conditions, reads and writes together.
pub const ENTRIES_MAX: usize = 1000;

/// The length of the two numbers at the start of the value of a counted put.
const COUNTERS_BYTES: usize = 16;

/// The approximate overhead of each of them.
const ENTRY_BYTES: usize = 64;

/// Those of the [keys that are read](AtomicOperation::read_keys) that have a value.
pub type State = BTreeMap<Bytes, Versioned>;

/// What an operation does in a state.
#[derive(Debug, Default, PartialEq)]
pub struct Evaluation {
    /// The result, without its version.
    pub result: AtomicResult,
    /// The keys to write, each with its value, or `None` for a delete.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
}

impl AtomicOperation {
    /// Returns why the operation is malformed. The sizes of its keys and values are not checked.
    pub fn check(&self) -> Result<(), String> {
        if self.entries() > ENTRIES_MAX {
            return Err(format!(
                "an atomic operation has at most {ENTRIES_MAX} conditions, reads and writes"
            ));
        }
        if self.conditions.iter().any(|condition| condition.expected.is_none()) {
            return Err("a condition expects nothing".to_owned());
        }
        if self.writes.iter().any(|write| write.change.is_none()) {
            return Err("a write is neither a put, a delete nor an add".to_owned());
        }
        let is_too_short = |write: &AtomicWrite| matches!(&write.change, Some(Change::CountedPut(value)) if value.len() < COUNTERS_BYTES);
        if self.writes.iter().any(is_too_short) {
            return Err(format!("the value of a counted put has at least {COUNTERS_BYTES} bytes"));
        }
        if self.writes.len() > 1
            && self.written_keys().collect::<BTreeSet<_>>().len() < self.writes.len()
        {
            return Err("an atomic operation writes each key only once".to_owned());
        }
        Ok(())
    }

    /// Returns the number of conditions, reads and writes.
    pub fn entries(&self) -> usize {
        self.conditions.len() + self.reads.len() + self.writes.len()
    }

    /// Returns about how many bytes the request takes, in memory or in a write.
    pub fn size(&self) -> usize {
        self.encoded_len() + self.entries() * ENTRY_BYTES
    }

    /// Returns the keys on whose values the operation depends. A key may repeat.
    pub fn read_keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        let compared = self.conditions.iter().map(|condition| &condition.key);
        let updated = self.writes.iter().filter(|write| write.reads_its_key());
        compared.chain(&self.reads).chain(updated.map(|write| &write.key))
    }

    /// Returns those of the [keys that are read](Self::read_keys) of which the version alone says too little. A key may repeat.
    pub fn keys_whose_values_matter(&self) -> impl Iterator<Item = &Bytes> {
        let compared = self.conditions.iter().filter(|condition| condition.compares_value());
        let updated = self.writes.iter().filter(|write| write.reads_its_key());
        let compared = compared.map(|condition| &condition.key);
        compared.chain(&self.reads).chain(updated.map(|write| &write.key))
    }

    /// Returns the keys that are written if the conditions hold. The first one is the primary key.
    pub fn written_keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.writes.iter().map(|write| &write.key)
    }

    /// Returns all keys. A key may repeat.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.written_keys().chain(self.read_keys())
    }

    /// Returns the values of the puts.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.writes.iter().filter_map(AtomicWrite::value)
    }

    /// Evaluates an operation that is not malformed. Fails if an add or a counted put is impossible.
    pub fn evaluate(&self, state: &State) -> Result<Evaluation, String> {
        let reads: BTreeSet<&Bytes> = self.reads.iter().collect();
        let reads = reads.into_iter().filter_map(|key| state.get(key).cloned()).collect();
        let mut result = AtomicResult { reads, ..AtomicResult::default() };
        let mut changes = Vec::new();
        if let Some(failed) = self.conditions.iter().find(|it| !it.holds(state.get(&it.key))) {
            let missing = Versioned { key: failed.key.clone(), ..Versioned::default() };
            result.failed = Some(state.get(&failed.key).cloned().unwrap_or(missing));
            return Ok(Evaluation { result, changes });
        }
        for write in &self.writes {
            let value = match &write.change {
                Some(Change::Put(value)) => Some(value.clone()),
                Some(Change::CountedPut(value)) => Some(count(value, state.get(&write.key))?),
                Some(Change::Add(delta)) => {
                    let sum = add(&write.key, state.get(&write.key), *delta)?;
                    result.sums.push(sum);
                    Some(sum.to_string().into())
                }
                Some(Change::Delete(_)) | None => None,
            };
            changes.push((write.key.clone(), value));
        }
        Ok(Evaluation { result, changes })
    }
}

impl AtomicWrite {
    /// Returns the value of a put. That of a counted put has only its final length.
    pub fn value(&self) -> Option<&Bytes> {
        match self.change.as_ref()? {
            Change::Put(value) | Change::CountedPut(value) => Some(value),
            Change::Add(_) | Change::Delete(_) => None,
        }
    }

    fn reads_its_key(&self) -> bool {
        match self.change {
            Some(Change::Add(_) | Change::CountedPut(_)) => true,
            Some(Change::Put(_) | Change::Delete(_)) | None => false,
        }
    }
}

impl Condition {
    fn compares_value(&self) -> bool {
        match self.expected {
            Some(Expected::Value(_) | Expected::Part(_)) => true,
            Some(Expected::Exists(_) | Expected::Version(_)) | None => false,
        }
    }

    fn holds(&self, found: Option<&Versioned>) -> bool {
        match &self.expected {
            Some(Expected::Exists(exists)) => found.is_some() == *exists,
            Some(Expected::Value(value)) => found.is_some_and(|found| found.value == value),
            Some(Expected::Version(version)) => found.map_or(0, |found| found.version) == *version,
            Some(Expected::Part(ValuePart { offset, bytes })) => found.is_none_or(|found| {
                found.value.get(*offset as usize..).is_some_and(|rest| rest.starts_with(bytes))
            }),
            None => false,
        }
    }
}

/// Returns the value that a counted put writes.
fn count(value: &[u8], found: Option<&Versioned>) -> Result<Bytes, String> {
    let (created, writes) = match found {
        None => (0, 1),
        Some(found) => next_counters(found).ok_or_else(|| {
            format!("the value of the key \"{}\" has no valid counters", found.key.escape_ascii())
        })?,
    };
    let rest = &value[COUNTERS_BYTES..];
    Ok([&created.to_be_bytes()[..], &writes.to_be_bytes(), rest].concat().into())
}

fn next_counters(found: &Versioned) -> Option<(u64, u64)> {
    let mut counters = &found.value[..];
    let created = match counters.try_get_u64().ok()? {
        0 => found.version,
        // A restored value comes from a cluster whose clock may be ahead.
        created => created.min(found.version),
    };
    Some((created, counters.try_get_u64().ok()?.checked_add(1)?))
}

fn add(key: &[u8], found: Option<&Versioned>, delta: i64) -> Result<i64, String> {
    let key = key.escape_ascii();
    let parse = |found: &Versioned| str::from_utf8(&found.value).ok()?.parse::<i64>().ok();
    let Some(number) = found.map_or(Some(0), parse) else {
        return Err(format!("the value of the key \"{key}\" is not a decimal number of 64 bits"));
    };
    let overflow =
        || format!("adding {delta} to the value {number} of the key \"{key}\" overflows");
    number.checked_add(delta).ok_or_else(overflow)
}
