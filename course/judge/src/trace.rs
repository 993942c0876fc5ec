//! The trace of a run: one line for each event, and a page.

use std::collections::BTreeMap;
use std::time::Duration;

use test_support::trace::{Kind, Recording};

use crate::history::{Event, is_client};
use crate::network::Address;
use crate::node::{Apply, NodeId};
use crate::view::View;

/// The page shows regions, and a group is one.
const REGION: u64 = 1;

/// The length to which a message is cut in a line. The page has more of it.
const MESSAGE_CHARS_MAX: usize = 140;

/// The number of lines at the end of a history that the terminal shows, and of a recovery.
const LINES_MAX: usize = 40;
const RECOVERY_LINES_MAX: usize = 6;

/// An event, and what it has changed.
struct Line {
    /// The position of the event in the run.
    position: usize,
    /// Its true time in milliseconds, if the nodes have clocks.
    time: Option<u64>,
    text: String,
    effects: Vec<String>,
}

pub(crate) struct Trace {
    pub(crate) recording: Recording,
    /// All events but the ticks.
    lines: Vec<Line>,
    views: BTreeMap<NodeId, View>,
    /// When each node has last changed its log or applied an entry.
    progressed: BTreeMap<NodeId, Duration>,
}

impl Trace {
    pub(crate) fn new(mut recording: Recording) -> Self {
        recording.keep_long_logs();
        Trace { recording, lines: Vec::new(), views: BTreeMap::new(), progressed: BTreeMap::new() }
    }

    /// Begins the event at `position`. `detail` is the text of its message, its command or its read.
    pub(crate) fn begin(
        &mut self,
        position: usize,
        event: Event,
        detail: &str,
        is_duplicate: bool,
    ) {
        let (kind, text) = match event {
            Event::Begin | Event::Time(_) => return,
            Event::Deliver(address) => {
                let Address { from, to, .. } = address;
                let message = detail.strip_prefix(&format!("{from} -> {to} ")).unwrap_or(detail);
                let again = if is_duplicate { " (a duplicate)" } else { "" };
                self.message(address, format!("{message}{again}"), false);
                return self.add_delivery(
                    position,
                    address.cause,
                    &format!("{from} -> {to} {message}"),
                    is_duplicate,
                );
            }
            Event::Tick(id) | Event::Timeout(id) => {
                (Kind::Note, format!("a timer of {} expires", name(id)))
            }
            Event::Propose(id) => {
                (Kind::Note, format!("command {detail} is proposed to node {id}"))
            }
            Event::Crash(id) => (Kind::Fault, format!("node {id} crashes")),
            Event::Start(id) => (Kind::Note, format!("node {id} restarts")),
            Event::Compact(id) => (Kind::Note, format!("node {id} compacts its log")),
            Event::Invoke(id, operation) => {
                (Kind::Note, format!("client {id} begins {operation:?}"))
            }
            Event::Read(id) => (Kind::Note, format!("read {detail} begins at node {id}")),
            Event::Drift(id, rate) => (
                Kind::Fault,
                format!("the clock of node {id} now runs at {rate}% of the true time"),
            ),
            Event::Busy(id) => (Kind::Note, format!("the Ready of node {id} is put off")),
            Event::Ready(id) => (Kind::Note, format!("the Ready of node {id} is taken")),
            Event::Lag(id) => (Kind::Fault, format!("the service of node {id} begins to lag")),
            Event::Apply(id) => (Kind::Note, format!("the service of node {id} takes a step")),
        };
        // The page cannot retract a tick that turns out to have no effect.
        if let Event::Tick(id) = event {
            self.recording.text(Kind::Work, format!("{}: tick", name(id)));
        } else {
            self.recording.text(kind, text.clone());
        }
        self.add_line(position, text);
    }

    /// Adds the line of the event at `position`.
    pub(crate) fn add_line(&mut self, position: usize, text: String) {
        self.lines.push(Line { position, time: None, text, effects: Vec::new() });
    }

    /// Notes the true time of the event at `position`.
    pub(crate) fn set_time(&mut self, position: usize, millis: u64) {
        self.recording.set_time(Duration::from_millis(millis));
        if let Some(line) = self.lines.last_mut().filter(|line| line.position == position) {
            line.time = Some(millis);
        }
    }

    /// Removes the line of a tick, because no timer has expired.
    pub(crate) fn retract_timeout(&mut self) {
        self.lines.pop();
    }

    /// Adds the line of a message, which was sent in the event at the position `cause`.
    pub(crate) fn add_delivery(
        &mut self,
        position: usize,
        cause: usize,
        message: &str,
        is_duplicate: bool,
    ) {
        let sent_in = self.lines.partition_point(|line| line.position <= cause);
        let remark = if is_duplicate {
            format!(" (from event {sent_in}, again)")
        } else if sent_in < self.lines.len() {
            format!(" (from event {sent_in})")
        } else {
            String::new()
        };
        self.add_line(position, format!("{}{remark}", shortened(message)));
    }

    /// Records a message on the page. Only nodes have a lane there.
    pub(crate) fn message(
        &mut self,
        Address { from, to, .. }: Address,
        text: String,
        is_lost: bool,
    ) {
        if is_client(from) || is_client(to) {
            let fate = if is_lost { "lost: " } else { "" };
            self.recording.text(Kind::Note, format!("{fate}{} → {} {text}", name(from), name(to)));
        } else {
            self.recording.message(REGION, (from, to), text, is_lost);
        }
    }

    /// Adds what a node or a client does in the current event.
    pub(crate) fn effect(&mut self, id: u64, text: String) {
        self.recording.text(Kind::Note, format!("{} {text}", name(id)));
        self.add_to_line(text);
    }

    /// Adds an effect of the current event, without recording it on the page.
    pub(crate) fn add_to_line(&mut self, text: String) {
        if let Some(line) = self.lines.last_mut() {
            line.effects.push(text);
        }
    }

    pub(crate) fn apply(&mut self, id: NodeId, input: &Apply) {
        let text = match input {
            Apply::Command { index, command } => format!("applies {command} at index {index}"),
            Apply::Snapshot { index, .. } => format!("applies the snapshot of index {index}"),
        };
        self.effect(id, text);
    }

    pub(crate) fn save(&mut self, id: NodeId, saved: &View, text: String) {
        let last_index = saved.status.last_index;
        if self.recording.disk(REGION, id, text, last_index, |index| saved.term_at(index)) {
            self.add_to_line("saves".to_owned());
        }
    }

    pub(crate) fn stop(&mut self, id: NodeId) {
        self.views.remove(&id);
        self.recording.stop_peers(id);
    }

    pub(crate) fn draw(&mut self, id: NodeId, view: View) {
        let last_index = view.status.last_index;
        self.recording
            .peer(REGION, id, format!("{id} {view}"), last_index, |index| view.term_at(index));
        let before = self.views.get(&id);
        let role = Some(view.role()).filter(|role| before.is_none_or(|it| it.role() != *role));
        let log = Some(view.log()).filter(|log| before.is_none_or(|it| it.log() != *log));
        if log.is_some() || before.is_some_and(|it| it.applied != view.applied) {
            self.progressed.insert(id, self.recording.time());
        }
        role.into_iter()
            .chain(log.map(|log| format!("log {log}")))
            .for_each(|it| self.add_to_line(it));
        self.views.insert(id, view);
    }

    /// Lets the page open where the progress has stopped: at the start of a wait, or at the last progress of a stuck node.
    pub(crate) fn stall(&mut self, since: Duration, stuck: &[NodeId]) {
        let progress = stuck.iter().filter_map(|id| self.progressed.get(id).copied());
        let stopped = progress.fold(since, Duration::max);
        let now = self.recording.time();
        self.recording.set_time(stopped);
        self.recording.text(Kind::Fault, "from here on, the test waits in vain".to_owned());
        self.recording.set_time(now);
        self.recording.open_at(stopped);
    }

    /// Returns the text for the terminal. The events from the position `recovery` on are those of the recovery, which
    /// has led to these `states`.
    pub(crate) fn text(
        &self,
        member: &str,
        size: u64,
        recovery: usize,
        states: Vec<String>,
    ) -> String {
        let members = if size == 1 { member.to_owned() } else { format!("{member}s") };
        let count = self.lines.partition_point(|line| line.position < recovery);
        let events = if count == 1 { "event" } else { "events" };
        let mut text = vec![format!(
            "The shortest history found has {size} {members} and {count} {events}. Each other message is lost."
        )];
        text.extend(self.last_lines(0..count, LINES_MAX));
        if count < self.lines.len() {
            text.push(format!("Then all {member}s run, and the network is healthy."));
            text.extend(self.last_lines(count..self.lines.len(), RECOVERY_LINES_MAX));
            text.extend(states);
        }
        text.join("\n")
    }

    fn last_lines(&self, range: std::ops::Range<usize>, most: usize) -> Vec<String> {
        let first = range.end.saturating_sub(most).max(range.start);
        let omitted =
            (first > range.start).then(|| "      ... (the page has all events)".to_owned());
        let numbered = (first + 1..).zip(&self.lines[first..range.end]);
        let lines = numbered.map(|(number, Line { time, text, effects, .. })| {
            let time = time.map_or_default(|millis| format!("{millis:>4} ms: "));
            let arrow = if effects.is_empty() { "" } else { "  => " };
            format!("{number:>4}. {time}{text}{arrow}{}", effects.join(", "))
        });
        omitted.into_iter().chain(lines).collect()
    }
}

/// Cuts a text to the length that a line allows.
pub(crate) fn shortened(text: &str) -> String {
    let short: String = text.chars().take(MESSAGE_CHARS_MAX).collect();
    if short.len() < text.len() { short + " ..." } else { short }
}

fn name(id: u64) -> String {
    if is_client(id) { format!("client {id}") } else { format!("node {id}") }
}
