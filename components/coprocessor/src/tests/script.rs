//! Golden scripts of encodings.
//!
//! A script in `testscripts/` contains blocks of commands, each followed by `---` and the expected
//! output. `UPDATE_GOLDENFILES=1` writes the new output; review the difference like code.
//! `tests/language.rs` describes the notation of values.
//!
//! | command | output |
//! |---|---|
//! | `key 1 "'ab'" null`, `value 1 "'ab'"` | datums |
//! | `record 41 1`, `index-prefix 41 1`, `index 41 1 10 handle=4` | keys |
//! | `handle 5` | a handle as the value of an entry |
//! | `handle-in-key` | the value of an entry whose key has the handle |
//! | `is-point START END`, `is-sorted HEX...` | whether a range contains only one key, and whether bytes are in ascending order |
//! | `row 2=10 3=null` | a row |
//! | `decode HEX`, `cut HEX` | the datums in some bytes |

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{Argument, ArgumentConsumer, Command, Context, Runner};

use super::fixture::format_datum;
use super::language::datum;
use crate::datum::Datum;
use crate::error::hex;
use crate::{row, table};

#[test]
fn encodings_match_go_tinykv() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts/encodings");
    goldenscript::run(&mut Script, path).unwrap();
}

struct Script;

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut arguments = command.consume_args();
        let out = match command.name.as_str() {
            "decode" => return Ok(decoded(&unhex(&next(&mut arguments)), false)),
            "cut" => return Ok(decoded(&unhex(&next(&mut arguments)), true)),
            "is-point" => {
                let start = unhex(&next(&mut arguments));
                let end = unhex(&next(&mut arguments));
                table::is_point(&start, &end).to_string()
            }
            "is-sorted" => {
                let bytes: Vec<_> = positions(&mut arguments).map(|text| unhex(&text)).collect();
                bytes.is_sorted_by(|left, right| left < right).to_string()
            }
            name => hex(&encoded(name, &mut arguments), ""),
        };
        arguments.reject_next()?;
        Ok(format!("{out}\n"))
    }
}

/// Returns the next argument, or an empty text.
fn next(arguments: &mut ArgumentConsumer<'_>) -> String {
    arguments.next_pos().unwrap_or_default().to_owned()
}

/// Returns the positional arguments.
fn positions(arguments: &mut ArgumentConsumer<'_>) -> impl Iterator<Item = String> {
    std::iter::from_fn(|| arguments.next_pos().map(str::to_owned))
}

fn encoded(name: &str, arguments: &mut ArgumentConsumer<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    match name {
        "row" => {
            let columns = arguments.filter_map(|argument| match argument {
                Argument::KeyValue(id, value) => Some((id.parse().unwrap(), datum(value))),
                Argument::Positional(_) => None,
                _ => panic!("there is no other kind of argument"),
            });
            return row::encode(&columns.collect::<Vec<_>>());
        }
        "key" | "value" => {
            for argument in positions(arguments) {
                let datum = datum(&argument);
                match name {
                    "key" => datum.as_ref().encode_key(&mut out),
                    _ => datum.as_ref().encode_value(&mut out),
                }
            }
            return out;
        }
        "index" => {
            let handle = arguments.take_key("handle").map(|handle| handle.parse().unwrap());
            let table = next(arguments);
            let index = next(arguments);
            let values: Vec<Datum> = positions(arguments).map(|text| datum(&text)).collect();
            let values: Vec<_> = values.iter().map(Datum::as_ref).collect();
            let table = table.parse().unwrap();
            let index = index.parse().unwrap();
            return table::index_key(table, index, &values, handle);
        }
        "handle-in-key" => return vec![table::HANDLE_IN_KEY],
        _ => {}
    }
    let first = next(arguments);
    let int = || first.parse::<i64>().expect("a signed integer");
    match name {
        "record" => out = table::record_key(int(), next(arguments).parse().unwrap()),
        "index-prefix" => out = table::index_prefix(int(), next(arguments).parse().unwrap()),
        "handle" => out.extend_from_slice(&int().to_be_bytes()),
        other => panic!("there is no command {other}"),
    }
    out
}

fn decoded(mut bytes: &[u8], only_cut: bool) -> String {
    let mut out = String::new();
    while !bytes.is_empty() {
        let datum = if only_cut {
            Datum::cut(&mut bytes).map(|datum| hex(datum, ""))
        } else {
            Datum::decode(&mut bytes).map(|datum| format_datum(&datum.as_ref()))
        };
        match datum {
            Ok(text) => writeln!(out, "{text}").unwrap(),
            Err(error) => return format!("{out}error: {error}\n"),
        }
    }
    out
}

/// Decodes hexadecimal digits.
pub(super) fn unhex(text: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}
