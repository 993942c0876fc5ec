//! The result of a command, and its two formats: tables for people, JSON for scripts.

use std::fmt::Write as _;
use std::iter::once;

use codec::text::{self, Text};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use crate::error::{CtlError, Exit};
use crate::moment::explain_timestamps;

/// The format of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Style {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON document.
    Json,
}

/// A cell of a table, or the value of a field.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// Text.
    Text(String),
    /// A key or a value; it may be empty.
    Key {
        /// The bytes in the requested notation, for a table.
        shown: String,
        /// The bytes, for JSON.
        bytes: Vec<u8>,
    },
    /// A number.
    Number(u64),
    /// Yes or no.
    Flag(bool),
    /// An unknown value, or one that does not apply.
    Empty,
    /// A nested table.
    Table(Table),
}

/// A table.
#[derive(Clone, Debug, PartialEq)]
pub struct Table {
    /// The names of the columns, from left to right.
    pub columns: &'static [&'static str],
    /// The rows; each has a cell for every column.
    pub rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Returns the table with only some of its columns.
    #[must_use]
    pub fn only(mut self, columns: &'static [&'static str]) -> Table {
        let indexes: Vec<usize> = columns
            .iter()
            .filter_map(|wanted| self.columns.iter().position(|it| it == wanted))
            .collect();
        for row in &mut self.rows {
            *row = indexes.iter().map(|&index| row[index].clone()).collect();
        }
        Table { columns, ..self }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Fields with their names.
    Record(Vec<(&'static str, Cell)>),
    /// The fields of `status`, and the exit status unless the cluster is healthy.
    Health(Vec<(&'static str, Cell)>, Option<Exit>),
    /// A table.
    Table(Table),
    /// The table of a command that has partly failed.
    Incomplete(Table),
    /// A sentence or a document, which is the member `text` in JSON. Without text, nothing is printed.
    Text(String),
}

impl Output {
    /// Returns the exit status, unless it is zero.
    pub(crate) fn exit(&self) -> Option<Exit> {
        match self {
            Output::Health(_, exit) => *exit,
            Output::Incomplete(_) => Some(Exit::Failed),
            Output::Record(_) | Output::Table(_) | Output::Text(_) => None,
        }
    }

    /// Formats the result, with a line feed at the end.
    pub fn render(&self, style: Style) -> String {
        match (style, self) {
            (_, Output::Text(text)) if text.is_empty() => String::new(),
            (Style::Table, Output::Text(text)) => format!("{}\n", text.trim_end()),
            (Style::Json, Output::Text(text)) => {
                let fields = [("text", Cell::Text(text.trim_end().to_owned()))];
                json(&Object::of(fields.iter()))
            }
            (Style::Table, Output::Record(fields) | Output::Health(fields, _)) => record(fields),
            (Style::Table, Output::Table(table) | Output::Incomplete(table)) => grid(table),
            (Style::Json, Output::Record(fields) | Output::Health(fields, _)) => {
                json(&Object::of(fields.iter()))
            }
            (Style::Json, Output::Table(table) | Output::Incomplete(table)) => json(table),
        }
    }
}

/// Formats an error, with a line feed at the end.
pub fn render_error(error: &CtlError, style: Style) -> String {
    let what = explain_timestamps(&error.what);
    match style {
        Style::Table => {
            let hint = error.hint.as_ref().map_or_default(|hint| format!("  {hint}\n"));
            format!("tinykv-ctl: {what}\n{hint}")
        }
        Style::Json => {
            let hint = error.hint.clone().map_or(Cell::Empty, Cell::Text);
            let code = Cell::Number(error.exit as u64);
            let fields = [("error", Cell::Text(what)), ("hint", hint), ("status", code)];
            json(&Object::of(fields.iter()))
        }
    }
}

impl Cell {
    /// Returns a number, or an empty cell if zero means that the number is unknown.
    pub(crate) fn nonzero(number: u64) -> Cell {
        if number == 0 { Cell::Empty } else { Cell::Number(number) }
    }

    fn text(&self) -> String {
        match self {
            Cell::Key { shown, .. } if shown.is_empty() => "\"\"".to_owned(),
            Cell::Text(text) | Cell::Key { shown: text, .. } => text.clone(),
            Cell::Number(number) => number.to_string(),
            Cell::Flag(flag) => if *flag { "yes" } else { "no" }.to_owned(),
            Cell::Empty => "-".to_owned(),
            Cell::Table(table) => format!("{} in all", table.rows.len()),
        }
    }
}

fn record(fields: &[(&'static str, Cell)]) -> String {
    let is_table = |cell: &Cell| matches!(cell, Cell::Table(_));
    let plain = || fields.iter().filter(|(_, cell)| !is_table(cell));
    let width = plain().map(|(name, _)| name.len()).max().unwrap_or_default();
    let mut out = String::new();
    for (name, cell) in plain() {
        let _ = writeln!(out, "{name:<width$}  {}", cell.text());
    }
    for (name, cell) in fields {
        if let Cell::Table(table) = cell {
            let _ = write!(out, "\n{name}:\n{}", grid(table));
        }
    }
    out
}

/// Formats a table. Each column is as wide as its longest cell, and numbers are aligned to the right.
fn grid(table: &Table) -> String {
    let mut lines = vec![String::new(); 1 + table.rows.len()];
    for (at, name) in table.columns.iter().enumerate() {
        let cells = || table.rows.iter().map(|row| &row[at]);
        let is_numeric = cells().any(|cell| matches!(cell, Cell::Number(_)))
            && cells().all(|cell| matches!(cell, Cell::Number(_) | Cell::Empty));
        let texts: Vec<String> = once((*name).to_owned()).chain(cells().map(Cell::text)).collect();
        let width = texts.iter().map(|text| text.chars().count()).max().unwrap_or_default();
        // The formatter panics at a larger width.
        let width = width.min(u16::MAX.into());
        for (line, text) in lines.iter_mut().zip(texts) {
            let _ = if is_numeric {
                write!(line, "{text:>width$}  ")
            } else {
                write!(line, "{text:<width$}  ")
            };
        }
    }
    lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

fn json(value: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(value).expect("cells are text and numbers");
    format!("{text}\n")
}

impl Serialize for Table {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.rows.iter().map(|row| Object(self.columns.iter().copied().zip(row).collect())),
        )
    }
}

/// Names and values, which JSON keeps in their order.
pub(crate) struct Object<'a>(pub(crate) Vec<(&'a str, &'a Cell)>);

impl<'a> Object<'a> {
    pub(crate) fn of(fields: impl Iterator<Item = &'a (&'static str, Cell)>) -> Self {
        Object(fields.map(|(name, cell)| (*name, cell)).collect())
    }
}

impl Serialize for Object<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for &(name, cell) in &self.0 {
            match cell {
                Cell::Text(text) => map.serialize_entry(name, text),
                // This is the notation of `export`, so that the same fields never mean other bytes.
                Cell::Key { bytes, .. } => match text::encode(bytes) {
                    Text::Plain(text) => map.serialize_entry(name, text),
                    Text::Base64(base64) => map.serialize_entry(&format!("{name}_base64"), &base64),
                },
                Cell::Number(number) => map.serialize_entry(name, number),
                Cell::Flag(flag) => map.serialize_entry(name, flag),
                Cell::Empty => map.serialize_entry(name, &()),
                Cell::Table(table) => map.serialize_entry(name, table),
            }?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_can_have_a_large_value() {
        let value = "v".repeat(70_000);
        let table = Table { columns: &["value"], rows: vec![vec![Cell::Text(value.clone())]] };
        assert_eq!(grid(&table), format!("value\n{value}\n"));
    }

    fn sample() -> Output {
        let peers = Table {
            columns: &["peer", "role"],
            rows: vec![
                vec![Cell::Number(3), Cell::Text("leader".to_owned())],
                vec![Cell::Number(12), Cell::Empty],
            ],
        };
        Output::Record(vec![
            ("region", Cell::Number(2)),
            ("start", crate::Form::Text.cell(b"")),
            ("is up", Cell::Flag(true)),
            ("peers", Cell::Table(peers)),
        ])
    }

    #[test]
    fn a_table_has_aligned_columns() {
        let expected =
            "region  2\nstart   \"\"\nis up   yes\n\npeers:\npeer  role\n   3  leader\n  12  -\n";
        assert_eq!(sample().render(Style::Table), expected);
    }

    #[test]
    fn json_has_the_same_fields() {
        let expected = r#"{
  "region": 2,
  "start": "",
  "is up": true,
  "peers": [
    {
      "peer": 3,
      "role": "leader"
    },
    {
      "peer": 12,
      "role": null
    }
  ]
}
"#;
        assert_eq!(sample().render(Style::Json), expected);
        let text = Output::Text("as it is".to_owned());
        assert_eq!(text.render(Style::Table), "as it is\n");
        assert_eq!(text.render(Style::Json), "{\n  \"text\": \"as it is\"\n}\n");
    }

    #[test]
    fn json_has_keys_and_values_as_export_has_them() {
        for form in [crate::Form::Text, crate::Form::Hex] {
            let pair =
                Output::Record(vec![("key", form.cell(b"a\\\"\n")), ("value", form.cell(b"\xff"))]);
            let found: serde_json::Value = serde_json::from_str(&pair.render(Style::Json)).unwrap();
            assert_eq!(found, serde_json::json!({"key": "a\\\"\n", "value_base64": "_w=="}));
        }
    }

    #[test]
    fn errors_contain_the_hint() {
        let error = CtlError::not_found("no region 7").hint("see `regions`");
        assert_eq!(
            render_error(&error, Style::Table),
            "tinykv-ctl: no region 7\n  see `regions`\n"
        );
        assert_eq!(
            render_error(&error, Style::Json),
            "{\n  \"error\": \"no region 7\",\n  \"hint\": \"see `regions`\",\n  \"status\": 4\n}\n"
        );
    }
}
