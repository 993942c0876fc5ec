//! A trace of the latest Raft messages to other stores, for the console.
//!
//! A store records the messages of a region only while a client polls them. Otherwise a message costs one atomic load.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::RegionId;
use proto::raft_serverpb::RaftMessage;
use proto::tinykvext::SentMessage;
use util::clock::{Clock, SystemClock};

/// Maximum number of messages of a region.
const MESSAGES_MAX: usize = 1024;

/// Maximum number of regions. The store does not record further ones.
const REGIONS_MAX: usize = 64;

/// How long the store keeps recording a region after the last poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The latest messages of the watched regions.
#[derive(Default)]
pub struct MessageTrace {
    /// Whether any region is watched.
    is_on: AtomicBool,
    regions: Mutex<BTreeMap<RegionId, Recorded>>,
}

/// The latest messages of a region.
struct Recorded {
    /// The time of the last poll.
    asked: util::clock::Instant,
    /// The number of the last message.
    last: u64,
    messages: VecDeque<SentMessage>,
}

impl MessageTrace {
    /// Records a message, if its region is watched.
    pub(super) fn add(&self, message: &RaftMessage) {
        if self.is_on.load(Relaxed) {
            self.add_at(&SystemClock, message);
        }
    }

    fn add_at(&self, clock: &dyn Clock, message: &RaftMessage) {
        let mut regions = self.regions();
        let now = clock.now();
        regions.retain(|_, region| now.since(region.asked) <= POLL_TIMEOUT);
        self.is_on.store(!regions.is_empty(), Relaxed);
        let Some(region) = regions.get_mut(&RegionId::new(message.region_id)) else { return };
        let Some(inner) = &message.message else { return };
        region.last += 1;
        region.messages.push_back(SentMessage {
            number: region.last,
            sent_at: u64::try_from(clock.wall().as_micros()).unwrap_or(u64::MAX),
            to_store: message.to_peer.unwrap_or_default().store_id,
            kind: inner.msg_type,
            term: inner.term,
            index: inner.index,
            entries: inner.entries.len() as u64,
            commit: inner.commit,
            reject: inner.reject,
        });
        if region.messages.len() > MESSAGES_MAX {
            region.messages.pop_front();
        }
    }

    /// Returns the messages of a region after the one with this number, and records the next ones.
    pub(crate) fn after(&self, region: RegionId, number: u64) -> Vec<SentMessage> {
        self.after_at(&SystemClock, region, number)
    }

    fn after_at(&self, clock: &dyn Clock, region: RegionId, number: u64) -> Vec<SentMessage> {
        let mut regions = self.regions();
        let asked = clock.now();
        if regions.len() >= REGIONS_MAX && !regions.contains_key(&region) {
            return Vec::new();
        }
        self.is_on.store(true, Relaxed);
        let new = || Recorded { asked, last: 0, messages: VecDeque::new() };
        let region = regions.entry(region).or_insert_with(new);
        region.asked = asked;
        // A greater number is from before a restart, or from before a pause in polling.
        let known = if number <= region.last { number } else { 0 };
        region.messages.iter().filter(|message| message.number > known).copied().collect()
    }

    fn regions(&self) -> MutexGuard<'_, BTreeMap<RegionId, Recorded>> {
        self.regions.lock()
    }
}

#[cfg(test)]
mod tests {
    use proto::eraftpb::{Message, MessageType};
    use util::clock::ManualClock;

    use super::*;

    fn heartbeat(region_id: u64) -> RaftMessage {
        let msg_type = MessageType::MsgHeartbeat.into();
        let message = Some(Message { msg_type, term: 7, ..Message::default() });
        RaftMessage { region_id, message, ..RaftMessage::default() }
    }

    #[test]
    fn only_watched_regions_are_recorded() {
        let record = MessageTrace::default();
        let clock = ManualClock::default();
        let send = |region| record.add_at(&clock, &heartbeat(region));
        let numbers = |region, after| {
            let messages = record.after_at(&clock, region, after);
            messages.iter().map(|message| message.number).collect::<Vec<u64>>()
        };
        send(2);
        assert!(numbers(RegionId::new(2), 0).is_empty());
        send(2);
        send(8);
        send(2);
        assert_eq!(
            [
                numbers(RegionId::new(2), 0),
                numbers(RegionId::new(2), 1),
                numbers(RegionId::new(2), 2)
            ],
            [vec![1, 2], vec![2], vec![]]
        );
        assert_eq!(numbers(RegionId::new(2), 99), [1, 2], "a number from before a restart");
        for _ in 0..MESSAGES_MAX {
            send(2);
        }
        assert_eq!(numbers(RegionId::new(2), 0).len(), MESSAGES_MAX);

        clock.advance(POLL_TIMEOUT + Duration::from_millis(1));
        send(2);
        assert!(record.regions().is_empty() && !record.is_on.load(Relaxed));
    }
}
