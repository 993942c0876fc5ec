//! What the runner and the shrinking know of a run. Project 6 simulates one group of nodes, and project 7 several groups.

use std::fmt;

use crate::network::{Address, Network};
use crate::trace::Trace;

/// Plays one event after the other, and checks the rules after each. Any list of events is a run that a correct solution survives.
pub(crate) trait Simulation: Sized {
    type Setup: AnySetup;
    type Event: AnyEvent;
    /// The content of a message.
    type Content;

    /// What a run has several of, such as "node". Their ids begin at 1.
    const MEMBER: &'static str;

    /// After so many events in all attempts, the shortest history so far is good enough. That takes some seconds. A limit on
    /// the time would make the result depend on the machine.
    const PLAYED_MAX: usize;

    /// Creates a simulation that waits for [`AnyEvent::BEGIN`]. Recording is slow, so only a run that is shown has a trace.
    fn new(setup: Self::Setup, trace: Option<Trace>) -> Self;

    /// Plays an event, unless it is impossible now. Returns whether it has done so. A violation of a rule is a panic.
    fn play(&mut self, event: Self::Event) -> bool;

    /// Ends all faults, and panics unless the solution then works.
    fn recover(&mut self);

    /// Returns the events that were played.
    fn events(&self) -> &[Self::Event];

    /// Returns the positions of the events that have changed some state. The shrinking tries to remove idle timers first.
    fn changes(&self) -> &[usize];

    fn network(&self) -> &Network<Self::Content>;

    fn trace(&mut self) -> Option<&mut Trace>;

    /// Returns a line for each member, which says in what state a recovery has left it.
    fn describe(&self) -> Vec<String>;

    fn record(&mut self, record: impl FnOnce(&mut Trace)) {
        if let Some(trace) = self.trace() {
            record(trace);
        }
    }
}

/// What a run begins with.
pub(crate) trait AnySetup: Copy {
    /// Returns the number of members.
    fn size(self) -> u64;

    /// Returns whether the events move a time of their own.
    fn has_clocks(self) -> bool;

    /// Returns the setup with only these members, which get the ids from 1 on. Returns `None` if a run needs more.
    fn with_only(self, members: &[u64]) -> Option<Self>;

    fn to_numbers(self) -> Vec<u64>;

    fn from_numbers(numbers: &[u64]) -> Option<Self>;
}

/// An event. Its text is a word and some numbers.
pub(crate) trait AnyEvent: Copy + fmt::Display {
    /// The first event of each run.
    const BEGIN: Self;

    fn deliver(address: Address) -> Self;

    fn cause(self) -> Cause;

    /// Replaces the ids in the event. Returns `None` if `rename` does so for one of them.
    fn renamed(self, rename: impl Fn(u64) -> Option<u64>) -> Option<Self>;

    fn parse(name: &str, numbers: &[u64]) -> Option<Self>;
}

/// Why an event happens, as far as the shrinking cares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Message(Address),
    /// A tick without a visible effect.
    Tick,
    /// As many ticks as it takes to get a visible effect.
    Timeout,
    /// An operation or a fault.
    Outside,
}

/// A run that can be replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History<S, E> {
    pub(crate) setup: S,
    pub(crate) events: Vec<E>,
    /// Whether all faults end after the events, and the solution must then work again.
    pub(crate) has_recovery: bool,
}

pub(crate) type HistoryOf<W> = History<<W as Simulation>::Setup, <W as Simulation>::Event>;

impl<S: AnySetup, E: AnyEvent> History<S, E> {
    /// Reads the text that `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(split);
        let (_, numbers) = lines.next()??;
        let (has_recovery, setup) = numbers.split_last()?;
        let events = lines.map(|line| line.and_then(|(name, numbers)| E::parse(name, &numbers)));
        Some(History {
            setup: S::from_numbers(setup)?,
            events: events.collect::<Option<_>>()?,
            has_recovery: *has_recovery == 1,
        })
    }
}

impl<S: AnySetup, E: AnyEvent> fmt::Display for History<S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "setup")?;
        self.setup.to_numbers().iter().try_for_each(|number| write!(f, " {number}"))?;
        writeln!(f, " {}", u8::from(self.has_recovery))?;
        self.events.iter().try_for_each(|event| writeln!(f, "{event}"))
    }
}

/// Splits a line into a word and numbers.
fn split(line: &str) -> Option<(&str, Vec<u64>)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let numbers = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    Some((name, numbers))
}
