//! The commands of the prompt. Most of them are commands of `tinykv-ctl`, with fewer arguments.

use std::str::FromStr;

use ctl::args::{Move, PeerLocation, Region, Regions};
use ctl::output::{Output, Style};
use ctl::{Command, Data, Scan, Session};
use proto::StoreId;

use crate::output::print;

/// The list of commands.
pub(crate) const HELP: &str = "\
put KEY VALUE             write a key; put quotes around a key with spaces
get KEY                   read a key
delete KEY                delete a key
scan [START [END]]        list keys and values
begin                     start a transaction for the following reads and writes
commit                    commit the transaction
rollback                  discard the transaction
watch [PREFIX]            show the changes of keys from now on
unwatch                   stop showing them
status                    show the health of the cluster
regions                   list the regions
region REGION             show a region and the state of its peers
leaders                   list the leader of each region
stores                    list the stores
operators                 list the scheduler's operators
split KEY                 split a region at a key
move-leader REGION STORE  transfer the leader of a region to a store
move REGION STORE STORE   move the replica of a region from one store to another
kill STORE                kill the process of a store
restart STORE             restart a killed store
members                   list the schedulers
kill-scheduler            kill the leading scheduler
restart-schedulers        restart the killed schedulers
add-store                 start one more store
help                      show this list
quit                      stop the cluster and exit";

/// A parsed line.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Input {
    /// A command of `tinykv-ctl`.
    Ctl(Command),
    /// Start a transaction.
    Begin,
    /// Commit the open transaction.
    Commit,
    /// Discard the open transaction.
    Rollback,
    /// Show the changes of the keys with a prefix, or stop that.
    Watch(Option<String>),
    /// List the leader of each region.
    Leaders,
    /// Kill the process of a store.
    Kill(StoreId),
    /// Restart a store.
    Restart(StoreId),
    /// Kill the leading scheduler.
    KillScheduler,
    /// Restart the killed schedulers.
    RestartSchedulers,
    /// Start one more store.
    AddStore,
    /// List the commands.
    Help,
    /// Stop the cluster.
    Quit,
    /// An empty line, or a comment.
    Nothing,
}

/// A line that is not a valid command, with a message for the user.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(String);

/// Parses a line. `is_raw` means that the keys in the line are raw keys.
pub(crate) fn parse(line: &str, is_raw: bool) -> Result<Input, UsageError> {
    let line = line.trim();
    let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim_start();
    if name.starts_with('#') {
        return Ok(Input::Nothing);
    }
    let words = if name == "put" { key_and_value(rest)? } else { split_words(rest)? };
    let data = |data| Input::Ctl(if is_raw { Command::Raw(data) } else { Command::Txn(data) });
    let input = match (name, words.as_slice()) {
        ("", _) => Input::Nothing,
        ("put", [key, value]) => {
            data(Data::Put { key: (*key).to_owned(), value: (*value).to_owned(), ttl: None })
        }
        ("get", [key]) => data(Data::Get { key: (*key).to_owned(), at: None }),
        ("delete", [key]) => data(Data::Delete { key: (*key).to_owned() }),
        ("scan", [] | [_] | [_, _]) => {
            let word = |at: usize| words.get(at).copied().unwrap_or_default().to_owned();
            data(Data::Scan(Scan { start: word(0), end: word(1), limit: 100, ..Scan::default() }))
        }
        ("begin", _) if is_raw => {
            return Err(UsageError("raw keys have no transactions".to_owned()));
        }
        ("begin", []) => Input::Begin,
        ("commit", []) => Input::Commit,
        ("rollback", []) => Input::Rollback,
        ("status", []) => Input::Ctl(Command::Status),
        ("watch", _) if is_raw => return Err(UsageError("raw keys cannot be watched".to_owned())),
        ("watch", [] | [_]) => Input::Watch(Some(words.concat())),
        ("unwatch", []) => Input::Watch(None),
        ("regions", []) => {
            let start = String::new();
            let limit = 1000;
            Input::Ctl(Command::Regions(Regions { start, raw: is_raw, limit }))
        }
        ("region", [which]) => {
            let which = (*which).to_owned();
            Input::Ctl(Command::Region(Region { which, by_key: false, raw: false }))
        }
        ("leaders", []) => Input::Leaders,
        ("stores", []) => Input::Ctl(Command::Stores { all: false }),
        ("operators", []) => Input::Ctl(Command::Operators { region: None }),
        ("split", [key]) => Input::Ctl(Command::Split { key: (*key).to_owned(), raw: is_raw }),
        ("move-leader", [region, store]) => {
            let place = PeerLocation { region: number(region)?, store: number(store)? };
            Input::Ctl(Command::TransferLeader(place))
        }
        ("move", [region, from, to]) => {
            let region = number(region)?;
            let from = number(from)?;
            let to = number(to)?;
            Input::Ctl(Command::MovePeer(Move { region, from, to }))
        }
        ("kill", [store]) => Input::Kill(number(store)?),
        ("restart", [store]) => Input::Restart(number(store)?),
        ("members", []) => Input::Ctl(Command::Members { change: None }),
        ("kill-scheduler", []) => Input::KillScheduler,
        ("restart-schedulers", []) => Input::RestartSchedulers,
        ("add-store", []) => Input::AddStore,
        ("help" | "?", _) => Input::Help,
        ("quit" | "exit", _) => Input::Quit,
        _ => return Err(UsageError(usage(name))),
    };
    Ok(input)
}

/// The characters that can enclose a word.
const QUOTES: [char; 2] = ['"', '\''];

/// Splits a text into its first word, without the quotes around it, and the rest.
fn first_word(text: &str) -> Result<(&str, &str), UsageError> {
    let Some(quote) = QUOTES.into_iter().find(|quote| text.starts_with(*quote)) else {
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        return Ok((word, rest.trim_start()));
    };
    match text[1..].split_once(quote) {
        Some((word, rest)) if rest.is_empty() || rest.starts_with(char::is_whitespace) => {
            Ok((word, rest.trim_start()))
        }
        Some(_) | None => Err(UsageError(format!(
            "a word that begins with {quote} must end with it; write \\x{:x} for a {quote} inside",
            u32::from(quote)
        ))),
    }
}

fn split_words(mut text: &str) -> Result<Vec<&str>, UsageError> {
    let mut words = Vec::new();
    while !text.is_empty() {
        let (word, rest) = first_word(text)?;
        words.push(word);
        text = rest;
    }
    Ok(words)
}

/// Returns the arguments of a put. A value without quotes is the rest of the line, so that a sentence or JSON needs none.
fn key_and_value(text: &str) -> Result<Vec<&str>, UsageError> {
    let (key, value) = first_word(text)?;
    if value.is_empty() || value.starts_with(QUOTES) {
        return split_words(text);
    }
    Ok(vec![key, value])
}

fn number<I: FromStr>(word: &str) -> Result<I, UsageError> {
    word.parse().map_err(|_| {
        UsageError(format!("{word:?} is not a number; `regions` and `stores` show them"))
    })
}

/// Returns an error message for a command with wrong arguments, or for an unknown command.
fn usage(name: &str) -> String {
    match synopsis(name) {
        Some(synopsis) => format!("usage: {synopsis}"),
        None => format!("there is no command {name:?}; `help` lists them"),
    }
}

/// Returns a command with its arguments, as `help` shows it.
fn synopsis(name: &str) -> Option<&'static str> {
    synopses().find(|synopsis| synopsis.split(' ').next() == Some(name))
}

fn synopses() -> impl Iterator<Item = &'static str> {
    HELP.lines().filter_map(|line| line.split("  ").next())
}

/// The candidates for completing the last word of a line.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Completion {
    /// One of these commands.
    Command(Vec<&'static str>),
    /// The id of a region.
    Region,
    /// The id of a store.
    Store,
    /// Unknown: the word is a key or a value, or one word too many.
    Unknown,
}

/// Returns what can complete a line after these words.
pub(crate) fn completion(words: &[&str]) -> Completion {
    let Some((name, arguments)) = words.split_first() else {
        let names = synopses().filter_map(|synopsis| synopsis.split(' ').next());
        return Completion::Command(names.collect());
    };
    let synopsis = synopsis(name).unwrap_or_default();
    match synopsis.split(' ').nth(1 + arguments.len()) {
        Some("REGION") => Completion::Region,
        Some("STORE") => Completion::Store,
        Some(_) | None => Completion::Unknown,
    }
}

/// Runs a command of `tinykv-ctl`, and returns its output.
pub(crate) async fn run(session: &Session, command: &Command) -> ctl::Result<String> {
    let output = session.run(command, &mut |line| print(&line.into_text())).await?;
    Ok(output.render(Style::Table))
}

/// Returns a table with the leader of each region.
pub(crate) async fn leaders(session: &Session) -> ctl::Result<String> {
    let all = Regions { start: String::new(), raw: false, limit: u32::MAX };
    let regions = session.run(&Command::Regions(all), &mut |_| ()).await?;
    let output = match regions {
        Output::Table(table) => Output::Table(table.only(&["region", "leader"])),
        Output::Record(_) | Output::Health(..) | Output::Incomplete(_) | Output::Text(_) => regions,
    };
    Ok(output.render(Style::Table))
}

#[cfg(test)]
mod tests {
    use proto::RegionId;

    use super::*;

    #[test]
    fn lines_are_parsed() {
        let put =
            |key: &str, value: &str| Data::Put { key: key.into(), value: value.into(), ttl: None };
        let cases = [
            ("", Input::Nothing),
            ("  # a comment", Input::Nothing),
            ("put k v", Input::Ctl(Command::Txn(put("k", "v")))),
            (" put  k  two words ", Input::Ctl(Command::Txn(put("k", "two words")))),
            (
                r#"put "my key" 'hello "you"'"#,
                Input::Ctl(Command::Txn(put("my key", "hello \"you\""))),
            ),
            (r#"put k {"it's": 1}"#, Input::Ctl(Command::Txn(put("k", r#"{"it's": 1}"#)))),
            ("put k ''", Input::Ctl(Command::Txn(put("k", "")))),
            ("watch 'my '", Input::Watch(Some("my ".into()))),
            ("split m", Input::Ctl(Command::Split { key: "m".into(), raw: false })),
            (
                "move-leader 2 3",
                Input::Ctl(Command::TransferLeader(PeerLocation {
                    region: RegionId::new(2),
                    store: StoreId::new(3),
                })),
            ),
            ("kill 1", Input::Kill(StoreId::new(1))),
            (
                "move 2 3 4",
                Input::Ctl(Command::MovePeer(Move {
                    region: RegionId::new(2),
                    from: StoreId::new(3),
                    to: StoreId::new(4),
                })),
            ),
            ("restart 1", Input::Restart(StoreId::new(1))),
            ("add-store", Input::AddStore),
            ("leaders", Input::Leaders),
            ("quit", Input::Quit),
        ];
        for (line, expected) in cases {
            assert_eq!(parse(line, false), Ok(expected), "{line}");
        }
        let raw = Input::Ctl(Command::Raw(put("k", "v")));
        assert_eq!(parse("put k v", true), Ok(raw), "--raw changes the kind of keys");
    }

    #[test]
    fn an_invalid_line_has_an_error_message() {
        let cases = [
            ("get", "usage: get KEY"),
            ("put k", "usage: put KEY VALUE"),
            ("put k 'one' two", "usage: put KEY VALUE"),
            ("get 'open", r"a word that begins with ' must end with it; write \x27 for a ' inside"),
            ("move-leader 2", "usage: move-leader REGION STORE"),
            ("kill one", "\"one\" is not a number; `regions` and `stores` show them"),
            ("dance", "there is no command \"dance\"; `help` lists them"),
        ];
        for (line, expected) in cases {
            assert_eq!(parse(line, false), Err(UsageError(expected.to_owned())), "{line}");
        }
    }

    #[test]
    fn every_command_of_the_help_exists() {
        for line in HELP.lines() {
            let name = line.split(' ').next().unwrap_or_default();
            let unknown = format!("there is no command {name:?}");
            let parsed = parse(name, false);
            assert!(parsed.is_ok() || parsed.is_err_and(|e| !e.0.contains(&unknown)), "{name}");
        }
    }

    #[test]
    fn commands_and_ids_are_completed_where_they_are_expected() {
        let Completion::Command(names) = completion(&[]) else { panic!("a command comes first") };
        assert!(names.contains(&"move-leader") && names.contains(&"quit"), "{names:?}");
        let cases: [(&[&str], Completion); 6] = [
            (&["region"], Completion::Region),
            (&["kill"], Completion::Store),
            (&["move-leader"], Completion::Region),
            (&["move-leader", "2"], Completion::Store),
            (&["move-leader", "2", "3"], Completion::Unknown),
            (&["get"], Completion::Unknown),
        ];
        for (words, expected) in cases {
            assert_eq!(completion(words), expected, "{words:?}");
        }
    }
}
