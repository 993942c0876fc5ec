//! Golden scripts: scenarios for a simulated cluster, with the messages between its nodes.
//!
//! A script under `testscripts/` is a list of commands. After each block of commands follow `---`
//! and the output. The first line says what the script shows. `UPDATE_GOLDENFILES=1` writes the new
//! output, and the change is then reviewed like code.
//!
//! | command | what it does |
//! |---|---|
//! | `cluster 3 leader=1 check-quorum ...` | creates the nodes 1 to 3; options are fields of `Config` |
//! | `campaign 2`, `beat 1`, `tick 1 5` | calls a node |
//! | `propose 1 a b`, `add 4 at=1`, `remove 3 at=1`, `transfer 2 at=1`, `read 1 r` | sends a request to a node |
//! | `run`, `settle` | delivers all messages; `settle` also completes all writes |
//! | `collect` | takes the nodes' messages, but does not deliver them |
//! | `... quiet`, `... show=vote/append` | shows none of the messages, or only these types |
//! | `deliver`, `lose`, `repeat`, `delay` | delivers, loses, repeats or delays the messages selected by `from= to= kind=vote/append` |
//! | `release` | puts delayed messages back on the network |
//! | `cut 1 2`, `cut 1 2 one-way`, `isolate 3`, `heal` | changes the links |
//! | `crash 1`, `restart 1 wait=10`, `restart 1 wiped`, `join 4` | changes the machines |
//! | `disk 2 term=3 1 1 2` | replaces a machine by one whose log has these terms |
//! | `persist 1`, `slow-apply 1`, `apply 1`, `compact 1` | controls disks and state machines |
//! | `report-snapshot 3 at=1 ok`, `unreachable 3 at=1` | sends a report of the transport |
//! | `status`, `log`, `applied`, `reads`, `lease 1` | prints the state |
//! | `hits "a mark"` | prints how often the branch with this mark was reached |

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use util_core::mark;

use super::cluster::Cluster;
use super::{add_node, beat, remove_node};
use crate::message::Message;
use crate::{Config, NodeId};

type Output = Result<String, Box<dyn Error>>;

/// Runs all scripts in a directory of `testscripts`, and returns their number.
fn run_scripts(directory: &str) -> usize {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts").join(directory);
    test_support::scripts::run_all(&directory, Script::default)
}

#[test]
fn election() {
    assert!(run_scripts("election") > 0);
}

#[test]
fn replication() {
    assert!(run_scripts("replication") > 0);
}

#[test]
fn snapshots() {
    assert!(run_scripts("snapshots") > 0);
}

#[test]
fn membership() {
    assert!(run_scripts("membership") > 0);
}

#[test]
fn transfer() {
    assert!(run_scripts("transfer") > 0);
}

#[test]
fn reads() {
    assert!(run_scripts("reads") > 0);
}

#[test]
fn durability() {
    assert!(run_scripts("durability") > 0);
}

/// Each rare branch of the code has a script that reaches it.
#[test]
fn every_rare_branch_has_a_script() {
    let reaches = |script: &str, hits: fn() -> u64| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts").join(script);
        let text = fs::read_to_string(path).unwrap();
        goldenscript::generate(&mut Script::default(), &text).unwrap();
        assert!(hits() > 0, "{script} does not reach its branch");
    };
    reaches("election/shorter_log_loses", || mark::hits("vote rejected: the log is behind"));
    reaches("election/votes_of_an_old_campaign", || mark::hits("message of an earlier term"));
    reaches("election/one_way_link", || mark::hits("candidate ignored: a leader may have a lease"));
    reaches("election/a_restarted_voter_waits", || mark::hits("campaign rejected"));
    reaches("election/check_quorum", || mark::hits("leader without a quorum"));
    reaches("replication/conflicting_tail", || mark::hits("log truncated at a conflict"));
    reaches("replication/append_before_the_commit_index", || {
        mark::hits("append before the commit index")
    });
    reaches("replication/too_much_pending", || {
        mark::hits("proposal rejected: too much is pending")
    });
    reaches("replication/wiped_disk", || mark::hits("heartbeat commits more than the log has"));
    reaches("replication/wiped_disk", || mark::hits("rejection of accepted entries"));
    reaches("snapshots/late", || mark::hits("snapshot older than the commit index"));
    reaches("snapshots/already_in_the_log", || mark::hits("snapshot of entries that the log has"));
    reaches("snapshots/before_the_voter_was_added", || mark::hits("snapshot without this node"));
    reaches("membership/add_a_node", || mark::hits("append before the voters are known"));
    reaches("membership/remove_the_leader", || mark::hits("leader removed"));
    reaches("transfer/to_a_non_voter", || {
        mark::hits("response from a node that is not a follower")
    });
    reaches("transfer/transfer_times_out", || mark::hits("transfer cancelled"));
    reaches("transfer/second_request_replaces_first", || {
        mark::hits("repeated transfer to the same transferee")
    });
    reaches("transfer/back_to_the_leader", || mark::hits("transfer to the leader itself"));
    reaches("durability/reappended_while_being_written", || {
        mark::hits("late report of replaced entries")
    });
    reaches("reads/too_many", || mark::hits("read rejected: too many are pending"));
}

#[derive(Default)]
struct Script {
    cluster: Cluster,
}

impl Runner for Script {
    type Command = Command;

    fn start_script(&mut self) -> Result<(), Box<dyn Error>> {
        mark::reset();
        Ok(())
    }

    fn run(&mut self, command: &Command, _context: &Context) -> Output {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "cluster" => self.start(&mut args)?,
            "run" | "settle" | "collect" | "deliver" | "lose" | "repeat" | "delay" | "release" => {
                self.move_messages(&command.name, &mut args)?
            }
            "cut" | "isolate" | "heal" | "crash" | "restart" | "join" | "disk" => {
                self.disturb(&command.name, &mut args)?
            }
            "persist" | "slow-apply" | "apply" | "compact" => {
                self.work(&command.name, &mut args)?
            }
            "status" | "log" | "applied" | "reads" | "lease" => {
                self.look(&command.name, &mut args)?
            }
            "hits" => match mark::hits(args.next_pos().ok_or("which mark?")?) {
                1 => "once".into(),
                count => format!("{count} times"),
            },
            name => self.command(name, &mut args)?,
        };
        args.reject_next()?;
        self.cluster.check();
        Ok(output)
    }
}

impl Script {
    fn start(&mut self, args: &mut ArgumentConsumer<'_>) -> Output {
        let mut config = Config { election_ticks: 10, heartbeat_ticks: 2, ..Config::default() };
        let size = position(args)?;
        let leader: NodeId = args.take_key("leader").unwrap_or("0").parse()?;
        while let Some((key, value)) = args.next_key() {
            set_limit(&mut config, key, value)?;
        }
        while let Some(option) = args.next_pos() {
            match option {
                "pre-vote" => config.pre_vote = true,
                "check-quorum" => config.check_quorum = true,
                "async" => config.async_persist = true,
                _ => return Err(format!("no option {option}").into()),
            }
        }
        self.cluster = Cluster::new(size, config);
        if leader != 0 {
            self.cluster.node(leader).campaign()?;
            self.cluster.settle()?;
        }
        Ok(String::new())
    }

    /// Handles the commands that call one node.
    fn command(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let id = position(args)?;
        let at: NodeId = args.take_key("at").map_or(Ok(id), str::parse)?;
        match name {
            "campaign" => self.cluster.node(id).campaign()?,
            "tick" => {
                let count: u64 = args.next_pos().unwrap_or("1").parse()?;
                for _ in 0..count {
                    self.cluster.node(id).tick()?;
                }
            }
            // Corresponds to a tick at which the heartbeat interval ends.
            "beat" => self.cluster.node(id).raft.step(beat(id))?,
            "propose" => {
                while let Some(command) = args.next_pos() {
                    self.cluster.node(id).propose(command.to_owned())?;
                }
            }
            "add" => {
                self.cluster.node(at).propose_conf_change(&add_node(id))?;
            }
            "remove" => {
                self.cluster.node(at).propose_conf_change(&remove_node(id))?;
            }
            "transfer" => self.cluster.node(at).transfer_leader(id)?,
            "read" => {
                while let Some(context) = args.next_pos() {
                    self.cluster.node(id).read_index(context.to_owned())?;
                }
            }
            "unreachable" => self.cluster.node(at).report_unreachable(id),
            "report-snapshot" => {
                let delivered = args.next_pos() == Some("ok");
                self.cluster.node(at).report_snapshot(id, delivered);
            }
            _ => return Err(format!("no command {name}").into()),
        }
        Ok(String::new())
    }

    fn move_messages(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let mut output = String::new();
        if matches!(name, "run" | "settle" | "collect") {
            let shown = Selector::new(args, "show")?;
            let is_quiet = args.next_pos() == Some("quiet");
            let moved = match name {
                "run" => self.cluster.run()?,
                "settle" => self.cluster.settle()?,
                _ => self.cluster.collect()?.into_iter().map(|message| (message, true)).collect(),
            };
            for (message, arrives) in moved {
                if !is_quiet && shown.has(&message) {
                    writeln!(output, "{message}{}", if arrives { "" } else { " (lost)" })?;
                }
            }
            return Ok(output);
        }
        if name == "release" {
            self.cluster.network.extend(self.cluster.late.drain(..));
            return Ok(output);
        }
        let selected = Selector::new(args, "kind")?;
        self.cluster.collect()?;
        for message in std::mem::take(&mut self.cluster.network) {
            if !selected.has(&message) {
                self.cluster.network.push_back(message);
                continue;
            }
            writeln!(output, "{message}")?;
            match name {
                "deliver" => {
                    self.cluster.deliver(message);
                }
                "repeat" => {
                    self.cluster.deliver(message.clone());
                    self.cluster.network.push_back(message);
                }
                "delay" => self.cluster.late.push_back(message),
                _ => self.cluster.group.lose(&message),
            }
        }
        Ok(output)
    }

    fn disturb(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        if name == "heal" {
            self.cluster.group.recover();
            return Ok(String::new());
        }
        let id = position(args)?;
        match name {
            "cut" => {
                let other = position(args)?;
                match args.next_pos() {
                    Some("one-way") => self.cluster.group.cut_one_way(id, other),
                    None => self.cluster.group.cut(id, other),
                    Some(word) => return Err(format!("`cut` does not know `{word}`").into()),
                }
            }
            "isolate" => self.cluster.group.isolate(id),
            "crash" => self.cluster.crash(id),
            "restart" => {
                let wait_ticks = args.take_key("wait").unwrap_or("0").parse()?;
                match args.next_pos() {
                    Some("wiped") => self.cluster.restart_wiped(id),
                    None => self.cluster.restart(id, wait_ticks),
                    Some(word) => return Err(format!("`restart` does not know `{word}`").into()),
                }
            }
            "disk" => {
                let term = args.take_key("term").ok_or("which term?")?.parse()?;
                let terms: Result<Vec<_>, _> =
                    std::iter::from_fn(|| args.next_pos()).map(str::parse).collect();
                self.cluster.preload(id, term, &terms?);
            }
            _ => self.cluster.join(id),
        }
        Ok(String::new())
    }

    fn work(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let id = position(args)?;
        let mut output = String::new();
        match name {
            "persist" => {
                let count = args.next_pos().unwrap_or("1000").parse()?;
                self.cluster.collect()?;
                for message in self.cluster.persist(id, count)? {
                    writeln!(output, "{message}")?;
                }
            }
            "slow-apply" => self.cluster.group.at(id).applies_by_hand = true,
            "apply" => {
                self.cluster.collect()?;
                self.cluster.apply(id)?;
            }
            _ => self.cluster.compact(id),
        }
        Ok(output)
    }

    fn look(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let only: Option<NodeId> = args.next_pos().map(str::parse).transpose()?;
        let mut output = String::new();
        for (id, machine) in &self.cluster.group.members {
            if only.is_some_and(|only| only != *id) {
                continue;
            }
            match name {
                "status" => writeln!(output, "{}", machine.node.status())?,
                "log" => writeln!(output, "{id}: {}", machine.log())?,
                "applied" => writeln!(output, "{id}: {}", machine.commands())?,
                "lease" => match machine.node.lease() {
                    Some(lease) => writeln!(output, "{id}: round {}", lease.round)?,
                    None => writeln!(output, "{id}: none")?,
                },
                _ => {
                    for read in &machine.reads {
                        let context = read.context.escape_ascii();
                        writeln!(output, "{id}: {context} at {}", read.index)?;
                    }
                }
            }
        }
        Ok(output)
    }
}

/// Selects messages by the options `from=`, `to=` and `kind=`, or all messages without them.
struct Selector {
    from: Option<NodeId>,
    to: Option<NodeId>,
    kind: Option<String>,
}

impl Selector {
    fn new(args: &mut ArgumentConsumer<'_>, kind: &str) -> Result<Self, Box<dyn Error>> {
        Ok(Selector {
            from: args.take_key("from").map(str::parse).transpose()?,
            to: args.take_key("to").map(str::parse).transpose()?,
            kind: args.take_key(kind).map(str::to_owned),
        })
    }

    fn has(&self, message: &Message) -> bool {
        let kind = message.body.to_string();
        let kind = kind.split(' ').next().unwrap_or_default().trim_end_matches('?');
        self.from.is_none_or(|from| from == message.from)
            && self.to.is_none_or(|to| to == message.to)
            && self.kind.as_ref().is_none_or(|wanted| wanted.split('/').any(|one| one == kind))
    }
}

fn position(args: &mut ArgumentConsumer<'_>) -> Result<u64, Box<dyn Error>> {
    Ok(args.next_pos().ok_or("a number is missing")?.parse()?)
}

fn set_limit(config: &mut Config, key: &str, value: &str) -> Result<(), Box<dyn Error>> {
    match key {
        "message-bytes" => config.message_bytes_max = value.parse()?,
        "inflight" => config.inflight_messages_max = value.parse()?,
        "pending-bytes" => config.pending_bytes_max = value.parse()?,
        "applying-bytes" => config.applying_bytes_max = value.parse()?,
        "pending-reads" => config.pending_reads_max = value.parse()?,
        "snapshot-ticks" => config.snapshot_ticks_max = value.parse()?,
        _ => return Err(format!("no option {key}").into()),
    }
    Ok(())
}
