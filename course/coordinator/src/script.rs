//! What happens in a run: its regions, its transactions, and the faults.

use std::fmt;

use util::Rng;

/// The keys, in their order. Each has a balance of 100 at first.
pub const ACCOUNTS: [&str; 5] = ["ann", "bob", "cat", "dan", "eve"];

/// How long the regions have no leader in a [`Fault::Election`].
pub(crate) const ELECTION_MS: u64 = 2000;

/// A client. Each runs one transaction, so this names the transaction too.
pub type Name = char;

/// A step of a script. Any list of steps is a valid script, as long as no two clients have the same name.
#[derive(Clone, Debug)]
pub enum Step {
    /// A region begins at this key. Without such a step, one region has all keys.
    Boundary(&'static str),
    /// A client begins its transaction after so many milliseconds.
    Begin(Name, u64, Work),
    /// Something happens to a request of a client. Its requests for timestamps and to stores are numbered from 1 on, except for
    /// its heartbeats.
    Fault(Name, u32, Fault),
}

/// What a transaction does. Its first key is its primary key.
#[derive(Clone, Debug)]
pub enum Work {
    /// Reads these accounts, and moves 30 from the first one to each of the others.
    Transfer(Vec<&'static str>),
    /// Writes these accounts without reading them. So it meets foreign locks in its prewrite.
    Overwrite(Vec<&'static str>),
    /// Reads these accounts.
    Audit(Vec<&'static str>),
    /// Reads every key that another transaction has tried to write.
    ReadAll,
    /// Writes so many keys after each of these accounts, with values of so many bytes.
    Load(Vec<&'static str>, usize, usize),
    /// Overwrites these accounts with another library. That locks the primary key last, after this many milliseconds or never, and
    /// commits only the primary key. Readers cannot push it.
    Foreign(Vec<&'static str>, Option<u64>),
}

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The client dies instead of sending it.
    Crash,
    /// It does not arrive.
    LoseRequest,
    /// It is executed, but the response does not arrive.
    LoseResponse,
    /// It arrives after so many milliseconds.
    Delay(u64),
    /// It arrives a second time after so many milliseconds.
    Repeat(u64),
    /// It is lost, like all messages from and to the client for so many milliseconds.
    CutOff(u64),
    /// It arrives, but then all messages from and to the client are lost for so many milliseconds.
    CutOffAfter(u64),
    /// A region splits at this key just before.
    Split(&'static str),
    /// From now on, no region has a leader for two seconds.
    Election,
    /// From now on, the region of this key has no leader for so many milliseconds.
    Outage(&'static str, u64),
    /// The store aborts it: a retry would not help, and the error says nothing about the transaction.
    Abort,
}

impl Step {
    /// Returns an upper bound for the milliseconds that the step makes any client wait.
    pub(crate) fn costs_ms(&self) -> u64 {
        const TIMEOUT: u64 = 5000;
        const EXPIRY: u64 = 3500;
        const PAUSE: u64 = 500;
        match *self {
            Step::Begin(_, _, Work::Foreign(..)) | Step::Fault(_, _, Fault::Crash) => EXPIRY,
            Step::Fault(_, _, Fault::LoseRequest | Fault::LoseResponse) => TIMEOUT,
            Step::Fault(_, _, Fault::Delay(ms)) => ms.min(TIMEOUT),
            Step::Fault(_, _, Fault::CutOff(ms) | Fault::CutOffAfter(ms)) => ms + TIMEOUT,
            Step::Fault(_, _, Fault::Election) => ELECTION_MS + PAUSE,
            Step::Fault(_, _, Fault::Outage(_, ms)) => ms + PAUSE,
            Step::Fault(_, _, Fault::Repeat(_) | Fault::Split(_) | Fault::Abort)
            | Step::Begin(..)
            | Step::Boundary(_) => 0,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Boundary(key) => write!(f, "a region begins at {key}"),
            Step::Begin(client, ms, work) => write!(f, "at {ms} ms, {client} begins to {work}"),
            Step::Fault(client, number, fault) => {
                let request = format!("request {number} of {client}");
                match fault {
                    Fault::Crash => write!(f, "{client} dies before its request {number}"),
                    Fault::LoseRequest => write!(f, "{request} is lost"),
                    Fault::LoseResponse => write!(f, "the response to {request} is lost"),
                    Fault::Delay(ms) => write!(f, "{request} takes {ms} ms"),
                    Fault::Repeat(ms) => write!(f, "{request} arrives again after {ms} ms"),
                    Fault::CutOff(ms) => {
                        write!(f, "before its request {number}, {client} is cut off for {ms} ms")
                    }
                    Fault::CutOffAfter(ms) => write!(
                        f,
                        "after sending its request {number}, {client} is cut off for {ms} ms"
                    ),
                    Fault::Split(key) => write!(f, "before {request}, a region splits at {key}"),
                    Fault::Election => {
                        write!(f, "from {request} on, no region has a leader for {ELECTION_MS} ms")
                    }
                    Fault::Outage(key, ms) => write!(
                        f,
                        "from {request} on, the region of {key} has no leader for {ms} ms"
                    ),
                    Fault::Abort => write!(f, "the store aborts {request}"),
                }
            }
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Work::Transfer(keys) => {
                write!(f, "move money from {} to {}", keys[0], keys[1..].join(", "))
            }
            Work::Overwrite(keys) => write!(f, "overwrite {}", keys.join(", ")),
            Work::Audit(keys) => write!(f, "read {}", keys.join(", ")),
            Work::ReadAll => write!(f, "read all keys"),
            Work::Load(keys, count, bytes) => {
                write!(f, "write {count} values of {bytes} bytes after each of {}", keys.join(", "))
            }
            Work::Foreign(keys, pause) => {
                let when = pause.map_or("never".to_owned(), |ms| format!("after {ms} ms"));
                write!(
                    f,
                    "overwrite {} with another library, which locks {} {when}",
                    keys.join(", "),
                    keys[0]
                )
            }
        }
    }
}

/// Returns a script in which a few transactions collide, under a few faults.
pub fn random_script(rng: &mut Rng) -> Vec<Step> {
    let mut script: Vec<Step> = some_accounts(rng).into_iter().map(Step::Boundary).collect();
    let clients = &['A', 'B', 'C', 'D'][..pick(rng, &[2, 3, 4])];
    for client in clients {
        // Around these times, other transactions are running, their locks expire, or their requests time out.
        let start_ms = pick(rng, &[0, 0, 0, 150, 3200, 5000]) + rng.below(20);
        let keys = some_accounts(rng);
        let work = match rng.below(8) {
            0..3 => Work::Transfer(keys),
            3..5 => Work::Overwrite(keys),
            5..7 => Work::Audit(keys),
            _ => Work::Foreign(keys, pick(rng, &[None, Some(10), Some(500), Some(4000)])),
        };
        script.push(Step::Begin(*client, start_ms, work));
    }
    for _ in 0..rng.below(7) {
        let faults = [
            Fault::Crash,
            Fault::LoseRequest,
            Fault::LoseResponse,
            Fault::Delay(pick(rng, &[5, 300, 4500, 7000])),
            Fault::Delay(300),
            Fault::Repeat(pick(rng, &[5, 8000])),
            Fault::CutOff(pick(rng, &[4000, 40_000])),
            Fault::CutOffAfter(pick(rng, &[4000, 40_000])),
            Fault::Split(pick(rng, &ACCOUNTS)),
            Fault::Outage(pick(rng, &ACCOUNTS), pick(rng, &[4000, 40_000])),
            pick(rng, &[Fault::Election, Fault::Abort]),
        ];
        let number = u32::try_from(rng.range(2..13)).expect("it is small");
        script.push(Step::Fault(pick(rng, clients), number, pick(rng, &faults)));
    }
    script
}

/// Returns two or three accounts, in their order.
fn some_accounts(rng: &mut Rng) -> Vec<&'static str> {
    let mut accounts = ACCOUNTS.to_vec();
    rng.shuffle(&mut accounts);
    accounts.truncate(pick(rng, &[2, 3]));
    accounts.sort_unstable();
    accounts
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.pick(choices).expect("there is a choice")
}
