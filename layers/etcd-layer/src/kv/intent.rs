//! Keeps a Txn from starving while others write to a range that it compares or deletes.
//!
//! A range cannot be locked. So such a Txn publishes an *intent*, and all layers hold back new writes to that range for a
//! moment. No guarantee depends on this: the Txn still validates its ranges.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use parking_lot::Mutex;
use tinykv_client::{Atomic, Budget, Environment, KeyRange};
use tokio::sync::Notify;
use util_core::clock::Instant;

use super::check::Writes;
use crate::{Layer, Result, keys};

/// How long a Txn retries without an intent.
const PATIENCE: Duration = Duration::from_secs(1);

/// An intent lasts this long, plus the time of `ATTEMPTS` attempts, unless its Txn ends before.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 4;

/// The longest time for which a write is held back.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause after a failed watch.
const RETRY: Duration = Duration::from_millis(250);

/// A value of the key of the intents. Each version of that key is a message to all layers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Intent {
    id: u64,
    /// Zero ends the intent.
    pause: Duration,
    range: KeyRange,
}

impl Intent {
    fn encode(&self) -> Bytes {
        let KeyRange { start, end } = &self.range;
        let mut value = Vec::new();
        value.put_u64(self.id);
        value.put_u64(u64::try_from(self.pause.as_millis()).unwrap_or(u64::MAX));
        value.put_u64(start.len() as u64);
        value.put_slice(start);
        value.put_slice(end);
        value.into()
    }

    fn decode(mut value: Bytes) -> Option<Self> {
        let id = value.try_get_u64().ok()?;
        let pause = Duration::from_millis(value.try_get_u64().ok()?);
        let start_len = usize::try_from(value.try_get_u64().ok()?).ok()?;
        let (start, end) = value.split_at_checked(start_len)?;
        let range = KeyRange::new(value.slice_ref(start), value.slice_ref(end));
        (start <= end).then_some(Intent { id, pause, range })
    }
}

/// The intents that a layer knows, by their id, with their ends.
#[derive(Default)]
pub(crate) struct Intents {
    active: Mutex<BTreeMap<u64, (KeyRange, Instant)>>,
    has_changed: Notify,
}

impl Intents {
    fn apply(&self, intent: Intent, now: Instant) {
        let mut active = self.active.lock();
        active.insert(intent.id, (intent.range, now + intent.pause.min(PAUSE_MAX)));
        active.retain(|_, (_, end)| *end > now);
        self.has_changed.notify_waiters();
    }

    /// Returns how long the intents still hold back these writes.
    fn pause_of(&self, writes: &Writes, now: Instant) -> Option<Duration> {
        let active = self.active.lock();
        let blocking = active.values().filter(|(range, end)| *end > now && writes.overlap(range));
        blocking.map(|(_, end)| end.since(now)).max()
    }
}

impl<E: Environment> Layer<E> {
    pub(crate) async fn follow_intents(&self) -> Infallible {
        loop {
            // Requests of clients report the same errors.
            let Err(_) = self.watch_intents().await;
            self.client.sleep(RETRY).await;
        }
    }

    async fn watch_intents(&self) -> Result<Infallible> {
        let since = self.client.timestamp().await?;
        let mut changes = self.client.watch(keys::intent()..=keys::intent(), since);
        loop {
            for (_, value) in changes.recv().await?.changes.iter() {
                if let Some(intent) = value.clone().and_then(Intent::decode) {
                    self.intents.apply(intent, self.client.now());
                }
            }
        }
    }

    /// Waits for the intents that overlap these writes. Later ones do not prolong the wait, or the writes could starve.
    pub(super) async fn yield_to_intents(&self, writes: &Writes) {
        let pause = || self.intents.pause_of(writes, self.client.now());
        let Some(longest) = pause() else { return };
        let ended = async {
            loop {
                let changed = self.intents.has_changed.notified();
                if pause().is_none() {
                    return;
                }
                changed.await;
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = self.client.sleep(longest) => {}
        }
    }
}

/// The attempts of one Txn. Its intent ends when this is dropped.
pub(super) struct Attempts<'a, E: Environment> {
    layer: &'a Layer<E>,
    start: Instant,
    count: AtomicU32,
    published: Mutex<Option<Intent>>,
}

impl<'a, E: Environment> Attempts<'a, E> {
    pub(super) fn new(layer: &'a Layer<E>) -> Self {
        let start = layer.client.now();
        Attempts { layer, start, count: AtomicU32::new(0), published: Mutex::default() }
    }

    /// Counts an attempt that depends on a range, and publishes an intent if the Txn starves. `id` is unique to the attempt.
    pub(super) fn count(&self, id: u64, range: KeyRange) {
        let failed = self.count.fetch_add(1, Ordering::Relaxed);
        let spent = self.layer.client.now().since(self.start);
        if failed == 0 || spent < PATIENCE {
            return;
        }
        let mut published = self.published.lock();
        let id = published.as_ref().map_or(id, |first| first.id);
        let pause = PAUSE_MIN + spent / failed * ATTEMPTS;
        self.publish(published.insert(Intent { id, pause, range }));
    }

    /// The Txn may hold locks, so it does not wait. An error only delays it, or the other writers.
    fn publish(&self, intent: &Intent) {
        let put = Atomic::new().put(keys::intent(), intent.encode());
        // The end of an intent must get through even if the Txn has failed for lack of memory.
        let client = self.layer.client.clone().with_budget(Budget::default());
        self.layer.client.spawn(async move { drop(client.atomic(put).await) });
    }
}

impl<E: Environment> Drop for Attempts<'_, E> {
    fn drop(&mut self) {
        if let Some(intent) = self.published.get_mut().take() {
            self.publish(&Intent { pause: Duration::ZERO, ..intent });
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::request_op::Request;
    use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

    use super::*;
    use crate::keys::Span;
    use crate::kv::check;

    fn put(key: &'static str) -> Writes {
        let put = Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() });
        let success = vec![RequestOp { request: Some(put) }];
        check::txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap()
    }

    #[test]
    fn an_intent_holds_back_writes_to_its_range_until_it_ends() {
        let intent = Intent { id: 7, pause: 9 * PAUSE_MAX, range: Span::new(b"b", b"d").range };
        assert_eq!(Intent::decode(intent.encode()), Some(intent.clone()));
        let intents = Intents::default();
        let now = Instant::default();
        intents.apply(intent.clone(), now);
        let pauses = ["a", "b", "d"].map(|key| intents.pause_of(&put(key), now));
        assert_eq!(pauses, [None, Some(PAUSE_MAX), None]);
        assert_eq!(intents.pause_of(&put("b"), now + PAUSE_MAX), None);
        intents.apply(Intent { pause: Duration::ZERO, ..intent }, now);
        assert_eq!(intents.pause_of(&put("b"), now), None);
    }
}
