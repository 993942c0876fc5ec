//! Watchers and leases: their order, and what they cost.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, WatchResponse};
use util::Rng;

use super::space::{Fixture, bytes};
use crate::meta::key_range::KeyRange;
use crate::meta::watch::{SendResult, Sink, WatchOptions, Watchers};
use crate::meta::{KeySpace, MetaError};

#[test]
fn leases_have_a_limit_and_expire_in_order() {
    let mut fixture = Fixture::new();
    let mut rng = Rng::new(1);
    fixture.space.limits.leases = 4;
    let now = fixture.now;
    let mut grant = |id: i64, ttl: i64, now| {
        let granted = fixture.space.grant(LeaseGrantRequest { ttl, id }, &mut rng, now);
        granted.map(|granted| granted.ttl)
    };
    let granted =
        [(1, 900), (2, 500), (3, 300), (4, 700), (5, 9)].map(|(id, ttl)| grant(id, ttl, now));
    let expected = [Ok(900), Ok(500), Ok(300), Ok(60), Err(MetaError::TooManyLeases)];
    assert_eq!(granted, expected, "a new lease is short while more than half are in use");
    let later = |seconds| now + Duration::from_secs(seconds);
    assert_eq!(fixture.space.leases.renew(4, later(50)), Some(60));
    assert_eq!(fixture.space.leases.expired(later(109), 9), [0; 0]);
    assert_eq!(fixture.space.leases.expired(later(600), 9), [4, 3, 2]);
    fixture.space.expire(later(600), 2);
    assert_eq!(fixture.space.leases.ids().collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_watcher_without_room_costs_nothing_at_a_write() {
    let mut fixture = Fixture::new();
    let sink = SlowSink::default();
    let mut watchers = Watchers::default();
    watchers.insert((1, 0), options("a", "z", 2), Box::new(sink.clone()), &fixture.space);
    fixture.put("a", "1");
    show_newest(&mut watchers, &fixture.space);
    sink.make(9);
    for value in ["2", "3"] {
        fixture.put("a", value);
        show_newest(&mut watchers, &fixture.space);
        watchers.sync_untried(&fixture.space);
    }
    assert_eq!(sink.seen(), Vec::<Vec<i64>>::new(), "it is not asked before the next tick");
    watchers.sync(&fixture.space);
    fixture.put("a", "4");
    show_newest(&mut watchers, &fixture.space);
    assert_eq!(sink.seen(), [vec![2, 3, 4], vec![5]]);
}

/// A stream with limited room.
#[derive(Clone, Default)]
struct SlowSink(Arc<Mutex<(usize, Vec<WatchResponse>)>>);

impl Sink for SlowSink {
    fn send(&self, response: WatchResponse) -> SendResult {
        let mut sink = self.0.lock().unwrap();
        if sink.0 == 0 {
            return SendResult::Full;
        }
        sink.0 -= 1;
        sink.1.push(response);
        SendResult::Sent
    }
}

impl SlowSink {
    fn make(&self, room: usize) {
        self.0.lock().unwrap().0 = room;
    }

    /// Returns the revisions of the events in each message.
    fn seen(&self) -> Vec<Vec<i64>> {
        let of = |response: &WatchResponse| {
            response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
        };
        self.0.lock().unwrap().1.iter().map(of).collect()
    }
}

fn options(key: &str, end: &str, from: i64) -> WatchOptions {
    WatchOptions {
        range: KeyRange::new(&bytes(key), &bytes(end)),
        from,
        wants_prev: false,
        no_puts: false,
        no_deletes: false,
        wants_progress: false,
    }
}

fn show_newest(watchers: &mut Watchers, space: &KeySpace) {
    for revision in space.since(space.revision()) {
        watchers.notify(revision, space);
    }
}

#[test]
fn a_watcher_sees_every_change_once_however_slow_it_is() {
    let mut fixture = Fixture::new();
    for value in ["1", "2", "3"] {
        fixture.put("a", value);
    }
    let sink = SlowSink::default();
    let mut watchers = Watchers::default();
    watchers.insert((1, 0), options("a", "", 3), Box::new(sink.clone()), &fixture.space);
    watchers.sync(&fixture.space);
    assert_eq!(sink.seen(), Vec::<Vec<i64>>::new(), "there is no room");
    sink.make(1);
    watchers.sync(&fixture.space);
    assert_eq!(sink.seen(), [[3, 4]]);
    fixture.put("a", "4");
    show_newest(&mut watchers, &fixture.space);
    fixture.put("a", "5");
    show_newest(&mut watchers, &fixture.space);
    assert!(!watchers.is_synced(1));
    sink.make(5);
    watchers.sync(&fixture.space);
    fixture.put("b", "x");
    show_newest(&mut watchers, &fixture.space);
    fixture.put("a", "6");
    show_newest(&mut watchers, &fixture.space);
    assert_eq!(sink.seen(), [vec![3, 4], vec![5, 6], vec![8]]);
    assert!(watchers.is_synced(1) && watchers.remove((1, 0)) && watchers.is_empty());
}

#[test]
fn an_unsynced_watcher_gets_large_values_in_several_messages() {
    let mut fixture = Fixture::new();
    for _ in 0..5 {
        fixture.put("a", &"x".repeat(600_000));
    }
    let sink = SlowSink::default();
    let mut watchers = Watchers::default();
    sink.make(9);
    watchers.insert((1, 0), options("a", "", 2), Box::new(sink.clone()), &fixture.space);
    watchers.sync(&fixture.space);
    assert_eq!(sink.seen(), [vec![2, 3], vec![4, 5], vec![6]]);
}

#[test]
fn a_watcher_of_compacted_revisions_is_canceled() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    fixture.put("a", "3");
    fixture.space.compact(CompactionRequest { revision: 3, physical: false }).unwrap();
    let sink = SlowSink::default();
    let mut watchers = Watchers::default();
    sink.make(9);
    watchers.insert((1, 0), options("a", "", 2), Box::new(sink.clone()), &fixture.space);
    watchers.insert((1, 1), options("a", "", 3), Box::new(sink.clone()), &fixture.space);
    watchers.sync(&fixture.space);
    let seen = sink.0.lock().unwrap().1.clone();
    assert!(seen[0].canceled && seen[0].compact_revision == 3 && seen[0].watch_id == 0);
    assert_eq!(seen[1].events.len(), 2);
    assert!(!watchers.contains((1, 0)) && watchers.contains((1, 1)));
}
