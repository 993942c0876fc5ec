//! Prints the changes of keys as they are committed.

use std::fmt::Write as _;
use std::io::{Write as _, stdout};

use clap::Args;
use serde_json::json;
use tinykv_client::Event;
use tinykv_client::KeyRange;

use crate::args::{Moment, parse_timestamp};
use crate::output::{Output, Style};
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
    /// Print the changes after this timestamp, or after a time such as 2026-01-31T14:00:00Z [default: now].
    #[arg(long, value_name = "TIMESTAMP", value_parser = parse_timestamp)]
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
        let since = match self.since {
            Some(since) => session.timestamp_of(since).await?,
            None => client.timestamp().await?,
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
            let changes = changes.iter().map(|(key, value)| {
                (self.form.write(key), value.as_ref().map(|value| self.form.write(value)))
            });
            if self.style == Style::Json {
                let changes: Vec<_> =
                    changes.map(|(key, value)| json!({"key": key, "value": value})).collect();
                return Ok(json!({"at": at.get(), "changes": changes}).to_string() + "\n");
            }
            for (key, value) in changes {
                let _ = match value {
                    Some(value) => writeln!(text, "{at}  put     {key}  {value}"),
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
