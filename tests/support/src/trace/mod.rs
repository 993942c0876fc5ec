//! Records a simulated run, and writes it as one HTML file that needs no network.
//!
//! A [`Recording`] is a list of events. The page computes from them the state of all peers at any step, and draws it
//! with the console's diagrams of messages and logs.
//!
//! The module does not use `raft`, so that the tests of `raft` can use it. Messages and peers therefore arrive as
//! the text of `raft::Message` and `raft::Status`, which `page.js` reads.

mod hashed;
mod page;
mod shell;
mod test;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

pub use hashed::{Trace, mix};
pub use page::Page;
pub use test::{Test, catch_silently, for_each_seed, is_traced, seeds, setting};

/// The number of events that a recording keeps. A page with so many has about 10 MB.
const EVENTS_MAX: usize = 100_000;

/// The length to which the text of a message is cut. An append may contain long commands.
const TEXT_BYTES_MAX: usize = 400;

/// The number of entries at the end of a log whose terms are recorded. The picture of the logs has as many columns.
const TERMS: u64 = 16;

/// The same for a short run, whose page can show any part of the logs.
const TERMS_OF_LONG_LOGS: u64 = 64;

/// The kind of an event that is only a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A tick, or a step of a thread. The page hides these at first.
    Work,
    /// A request, a response, or a line of a log.
    Note,
    /// A fault or its repair.
    Fault,
    /// The failure of the run. The page opens here.
    Violation,
}

#[derive(Debug)]
enum What {
    Text(Kind),
    Message { region: u64, from: u64, to: u64, is_lost: bool },
    Peer { region: u64, store: u64, terms: Vec<u64> },
    Disk { region: u64, store: u64, first: u64, terms: Vec<u64> },
    Key(String),
    Lane { name: String, look: String },
}

#[derive(Debug)]
struct Event {
    at: Duration,
    what: What,
    text: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.what {
            What::Text(_) => {}
            What::Message { region, from, to, is_lost } => {
                let fate = if is_lost { "lost" } else { "arrives" };
                write!(f, "{fate}: store {from} -> store {to}, region {region}: ")?;
            }
            What::Peer { region, store, .. } => write!(f, "store {store}, region {region}: ")?,
            What::Disk { region, store, .. } => write!(f, "disk {store}, region {region}: ")?,
            What::Key(ref key) => write!(f, "key {key}: ")?,
            What::Lane { ref name, .. } => write!(f, "{name}: ")?,
        }
        f.write_str(&self.text)
    }
}

/// The latest events of a run.
#[derive(Debug, Default)]
pub struct Recording {
    now: Duration,
    /// The time at which the page opens, if not at the end.
    opens_at: Option<Duration>,
    events: VecDeque<Event>,
    /// The number of earlier events.
    dropped: u64,
    /// The last of them for each store and region, so that the page knows the peers at its first step.
    first_peers: BTreeMap<(u64, u64), Event>,
    /// The status and the terms of the peer for each store and region.
    peers: BTreeMap<(u64, u64), (String, Vec<u64>)>,
    /// The text of the disk for each store and region.
    disks: BTreeMap<(u64, u64), String>,
    /// The last text of each row that [`Recording::key`] draws.
    keys: BTreeMap<String, String>,
    /// The look and the label of each lane that [`Recording::lane`] draws.
    lanes: BTreeMap<String, (String, String)>,
    keeps_long_logs: bool,
    /// The page of the test that owns this recording.
    test_page: Option<test::TestPage>,
}

impl Recording {
    /// Sets the time of the next events.
    pub fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Returns the time of the next events.
    pub fn time(&self) -> Duration {
        self.now
    }

    /// Lets the page open at this time. After a timeout, the cause is usually at the start of the wait.
    pub fn open_at(&mut self, time: Duration) {
        self.opens_at = Some(time);
    }

    /// Records more entries of each log than the page shows at once.
    pub fn keep_long_logs(&mut self) {
        self.keeps_long_logs = true;
    }

    /// Records a text.
    pub fn text(&mut self, kind: Kind, text: String) {
        self.push(What::Text(kind), text);
    }

    /// Records a message between two stores.
    pub fn message(&mut self, region: u64, (from, to): (u64, u64), text: String, is_lost: bool) {
        self.push(What::Message { region, from, to, is_lost }, shortened(text));
    }

    /// Records the status of a peer, if it has changed. Its log ends at `last`, and `term` returns the term of an entry.
    pub fn peer(
        &mut self,
        region: u64,
        store: u64,
        status: String,
        last: u64,
        term: impl Fn(u64) -> Option<u64>,
    ) {
        let known = (status, self.terms(last, term));
        if self.peers.get(&(store, region)) != Some(&known) {
            let (status, terms) = known.clone();
            self.push(What::Peer { region, store, terms }, status);
            self.peers.insert((store, region), known);
        }
    }

    /// Records what a peer has saved: as text, and the log as for [`Recording::peer`]. Returns whether it has changed.
    pub fn disk(
        &mut self,
        region: u64,
        store: u64,
        text: String,
        last: u64,
        term: impl Fn(u64) -> Option<u64>,
    ) -> bool {
        if self.disks.insert((store, region), text.clone()).as_ref() == Some(&text) {
            return false;
        }
        let terms = self.terms(last, term);
        let first = last + 1 - terms.len() as u64;
        self.push(What::Disk { region, store, first, terms }, shortened(text));
        true
    }

    /// Returns the terms at the end of a log, from the last entry backwards.
    fn terms(&self, last: u64, term: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let count = if self.keeps_long_logs { TERMS_OF_LONG_LOGS } else { TERMS };
        (last.saturating_sub(count) + 1..=last).rev().map_while(term).collect()
    }

    /// Records how a lane looks from now on, if that has changed. `look` is a class of the style sheet.
    pub fn lane(&mut self, name: String, look: String, label: String) {
        let known = (look.clone(), label.clone());
        if self.lanes.insert(name.clone(), known.clone()) != Some(known) {
            self.push(What::Lane { name, look }, label);
        }
    }

    /// Records a row of the table of a page without peers, such as the versions and the lock that a key has now, if it has changed.
    pub fn key(&mut self, key: &str, records: String) {
        if self.keys.insert(key.to_owned(), records.clone()).as_ref() != Some(&records) {
            self.push(What::Key(key.to_owned()), records);
        }
    }

    /// Records that a store has peers only of these regions.
    pub fn retain_peers(&mut self, store: u64, regions: &BTreeSet<u64>) {
        for region in self.regions_of(store).difference(regions) {
            self.peer(*region, store, "removed".to_owned(), 0, |_| None);
            self.peers.remove(&(store, *region));
        }
    }

    /// Records that the peers of a store have stopped.
    pub fn stop_peers(&mut self, store: u64) {
        for region in self.regions_of(store) {
            self.peer(region, store, "down".to_owned(), 0, |_| None);
        }
    }

    /// Returns the last events as lines.
    pub fn last_lines(&self, count: usize) -> Vec<String> {
        let skipped = self.events.len().saturating_sub(count);
        self.events.iter().skip(skipped).map(Event::to_string).collect()
    }

    fn regions_of(&self, store: u64) -> BTreeSet<u64> {
        self.peers.range((store, 0)..=(store, u64::MAX)).map(|((_, region), _)| *region).collect()
    }

    fn push(&mut self, what: What, text: String) {
        self.events.push_back(Event { at: self.now, what, text });
        if self.events.len() > EVENTS_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.dropped += 1;
            if let What::Peer { region, store, .. } = oldest.what {
                self.first_peers.insert((store, region), oldest);
            }
        }
        self.stream_last_event();
    }
}

fn shortened(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        // The commit index is at the end of an append.
        let start = text.floor_char_boundary(TEXT_BYTES_MAX / 4 * 3);
        let end = text.ceil_char_boundary(text.len() - TEXT_BYTES_MAX / 4);
        text.replace_range(start..end, " … ");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_recorded_when_it_changes_stops_and_is_removed() {
        let mut recording = Recording::default();
        for term in [1, 1, 2] {
            recording.peer(7, 1, "leads".to_owned(), 3, |_| Some(term));
        }
        recording.stop_peers(1);
        recording.retain_peers(1, &BTreeSet::new());
        recording.stop_peers(1);
        let expected = ["leads", "leads", "down", "removed"];
        assert_eq!(recording.last_lines(9), expected.map(|it| format!("store 1, region 7: {it}")));
    }

    #[test]
    fn the_long_line_with_the_parameters_of_a_run_is_not_cut() {
        let mut recording = Recording::default();
        let line = "x".repeat(2 * TEXT_BYTES_MAX);
        recording.text(Kind::Note, line.clone());
        assert_eq!(recording.last_lines(1), [line]);
    }

    #[test]
    fn a_long_run_keeps_its_end_and_the_state_of_a_quiet_peer() {
        let mut recording = Recording::default();
        recording.peer(7, 1, "quiet".to_owned(), 0, |_| None);
        for _ in 0..EVENTS_MAX {
            recording.text(Kind::Work, String::new());
        }
        recording.message(7, (1, 2), format!("</script>{}end", "é".repeat(TEXT_BYTES_MAX)), false);
        assert_eq!((recording.events.len(), recording.dropped), (EVENTS_MAX, 2));
        let page = Page { name: "run", headline: "</script>", replay: "", noun: "store" };
        let html = page.html(&recording);
        assert!(html.contains("\"quiet\"") && html.contains("é … é") && html.contains("éend\""));
        assert_eq!(html.matches("</script>").count(), 1);
    }
}
