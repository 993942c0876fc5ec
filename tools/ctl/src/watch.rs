//! Prints the changes of keys as they are committed.

use std::fmt::Write as _;
use std::io::{Write as _, stdout};

use bytes::Bytes;
use clap::Args;
use tinykv_client::{Event, KeyRange, Timestamp};

use crate::moment::{self, Moment};
use crate::output::{Cell, Object, Output, Style, Table};
use crate::{BoxedFuture, Form, Result, Session};

/// The arguments of `watch`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Watch {
    /// Only keys with this prefix.
    #[arg(default_value = "")]
    prefix: String,
    /// First key of a range, instead of a prefix.
    #[arg(long, value_name = "KEY", default_value = "", conflicts_with = "prefix")]
    start: String,
    /// End key of a range, exclusive.
    #[arg(long, value_name = "KEY", default_value = "", conflicts_with = "prefix")]
    end: String,
    /// Print the changes after a time such as 2026-01-31T14:00:00+01:00, an age such as 5m, or a timestamp [default: now].
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    since: Option<Moment>,
}

impl Watch {
    /// Returns the arguments for a prefix, from now on.
    pub fn of_prefix(prefix: &str) -> Self {
        Watch { prefix: prefix.to_owned(), start: String::new(), end: String::new(), since: None }
    }

    /// Starts the watch.
    pub async fn open(&self, session: &Session) -> Result<Lines> {
        let Session { client, form, style, .. } = session;
        let now = client.timestamp().await?;
        let since = match self.since {
            None => now,
            // The cluster may not have run at that time. Timestamps are never behind the clock, so this one misses nothing.
            Some(since @ Moment::TimeOfDay(wall_ms)) if wall_ms < now.physical_ms() => {
                session.timestamp_of(since).await.unwrap_or(Timestamp::from_physical_ms(wall_ms))
            }
            Some(since) => session.timestamp_of(since).await?,
        };
        let watch = if self.prefix.is_empty() {
            client.watch(form.read(&self.start)?..form.read(&self.end)?, since)
        } else {
            client.watch(KeyRange::prefix(form.read(&self.prefix)?), since)
        };
        Ok(Lines { watch, form: *form, style: *style })
    }
}

/// The events of a watch, as text.
pub struct Lines {
    watch: tinykv_client::Watch,
    form: Form,
    style: Style,
}

impl Lines {
    /// Returns the lines of the next event that has any. The caller may drop the future, and loses none.
    pub fn recv(&mut self) -> BoxedFuture<'_, String> {
        Box::pin(self.next_lines())
    }

    async fn next_lines(&mut self) -> Result<String> {
        let mut text = String::new();
        while text.is_empty() {
            let Event { at, changes } = self.watch.recv().await?;
            if self.style == Style::Json {
                let row = |(key, value): &(Bytes, Option<Bytes>)| {
                    vec![
                        self.form.cell(key),
                        value.as_ref().map_or(Cell::Empty, |it| self.form.cell(it)),
                    ]
                };
                let changes =
                    Table { columns: &["key", "value"], rows: changes.iter().map(row).collect() };
                let fields = [("at", Cell::Number(at.get())), ("changes", Cell::Table(changes))];
                let line = serde_json::to_string(&Object::of(fields.iter()));
                return Ok(line.expect("cells are text and numbers") + "\n");
            }
            for (key, value) in changes.iter() {
                let key = self.form.write(key);
                let _ = match value {
                    Some(value) => {
                        writeln!(text, "{at}  put     {key}  {}", self.form.write(value))
                    }
                    None => writeln!(text, "{at}  delete  {key}"),
                };
            }
        }
        Ok(text)
    }
}

/// Prints changes until the reader closes the pipe, as `head` does.
pub(crate) async fn run(session: &Session, args: &Watch) -> Result<Output> {
    let mut lines = args.open(session).await?;
    loop {
        let text = lines.recv().await?;
        if stdout().write_all(text.as_bytes()).is_err() {
            return Ok(Output::Text(String::new()));
        }
    }
}
