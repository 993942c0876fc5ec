//! Reads the user's lines: with an editor at a terminal, and without one from a file or a pipe.
//!
//! ```text
//!   main task    next() ── request ──►  thread: shows the prompt, and reads one line
//!                next() ◄─── line ────
//! ```
//!
//! The thread reads a line only on request, so the next prompt appears after the output of the last command. The
//! editor is `rustyline`. While it is active, the terminal is in raw mode: ctrl-c is then a key and not a signal, and
//! other output would destroy the line. So notices go through the editor ([`Lines::notify`]), and [`Lines::close`]
//! restores the terminal before the playground ends.

use std::fs::DirBuilder;
use std::io::{BufRead as _, ErrorKind, IsTerminal as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use ctl::Session;
use rustix::termios::{OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcsetattr};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, ExternalPrinter, Helper};
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;
use util::worker::{Alarm, Thread};

use crate::cluster::{INTERVAL, PlaygroundError};
use crate::command::{Completion, completion};
use crate::output::{print, print_error, print_result};

const PROMPT: &str = "tinykv> ";

/// The number of lines that the history keeps.
const HISTORY_MAX: usize = 1000;

/// The number of notices that may wait for the editor.
const NOTICES_MAX: usize = 64;

/// The timeout for fetching the region or store ids for tab completion.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(1);

/// The lines of the standard input.
pub(crate) struct Lines {
    requests: Sender<()>,
    responses: Receiver<std::io::Result<Option<String>>>,
    /// Whether a line was requested that has not arrived yet.
    is_requested: bool,
    /// Whether at least one line has arrived.
    has_started: bool,
    /// The original settings of the terminal, if a user types the lines.
    terminal: Option<Termios>,
    /// The queue of the thread that passes notices to the editor.
    printer: Option<Sender<String>>,
}

impl Lines {
    /// Starts the thread that reads the standard input. The thread cannot be stopped while it waits for a line.
    /// An ignored input is like an empty one.
    pub(crate) fn open(session: &Session, is_ignored: bool) -> std::io::Result<Self> {
        let is_terminal =
            !is_ignored && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        let terminal = is_terminal.then(|| tcgetattr(std::io::stdin())).transpose()?;
        let (requests, mut requested) = channel(1);
        let (sender, responses) = channel(1);
        let mut printer = None;
        let mut read: Box<dyn FnMut() -> std::io::Result<Option<String>> + Send> =
            Box::new(move || if is_ignored { Ok(None) } else { read_line() });
        if is_terminal {
            let mut editor = editor(session).map_err(std::io::Error::other)?;
            // A terminal without cursor movement has no printer, and needs none.
            if let Ok(external) = editor.create_external_printer() {
                printer = Some(spawn_printer(external)?);
            }
            let history = open_history(&mut editor);
            read = Box::new(move || Ok(edit_line(&mut editor, history.as_ref())));
        }
        let serve = move || {
            while requested.blocking_recv().is_some() && sender.blocking_send(read()).is_ok() {}
        };
        drop(Thread::spawn("prompt", &Alarm::ignored(), serve)?);
        Ok(Lines {
            requests,
            responses,
            is_requested: false,
            has_started: false,
            terminal,
            printer,
        })
    }

    /// Returns whether a user types the lines.
    pub(crate) fn is_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Returns whether a signal is this user's ctrl-c.
    pub(crate) fn is_ctrl_c(&self, signal: SignalKind) -> bool {
        self.is_terminal() && signal == SignalKind::interrupt()
    }

    /// Returns whether a file or a pipe delivers commands. The first line may still be on its way, so this function
    /// waits a moment for that line, and discards it.
    pub(crate) async fn is_script(&mut self) -> bool {
        !self.is_terminal() && (self.has_started || timeout(INTERVAL, self.next()).await.is_ok())
    }

    /// Returns the next line, or `None` at the end of the input. If the input has no line at all, as `/dev/null`, this
    /// function never returns, and the cluster runs until a signal. The caller may drop the future and call again.
    pub(crate) async fn next(&mut self) -> Result<Option<String>, PlaygroundError> {
        if !self.is_requested {
            // An error means that the thread has ended. Then there is no line either.
            let _ = self.requests.try_send(());
            self.is_requested = true;
        }
        let response = self.responses.recv().await.unwrap_or(Ok(None));
        self.is_requested = false;
        let line = response.map_err(PlaygroundError::Input)?;
        if line.is_none() && !self.has_started && !self.is_terminal() {
            return std::future::pending().await;
        }
        self.has_started = true;
        Ok(line)
    }

    /// Prints a notice while the user may be typing. The editor then shows the unfinished line again.
    pub(crate) fn notify(&self, text: &str) -> Result<(), PlaygroundError> {
        if self.printer.as_ref().is_some_and(|printer| printer.try_send(text.to_owned()).is_ok()) {
            return Ok(());
        }
        print_result(text).map_err(PlaygroundError::Output)
    }

    /// Waits until the queue of notices is empty.
    pub(crate) fn drained(&self) -> impl Future<Output = ()> + use<> {
        let printer = self.printer.clone();
        async move {
            if let Some(printer) = printer {
                // An error means that the thread has ended. Then notices are printed directly.
                let _ = printer.reserve_many(NOTICES_MAX).await;
            }
        }
    }

    /// Gives the terminal its settings back if the editor is active, because the editor cannot be interrupted.
    pub(crate) fn close(self) {
        if let Some(settings) = self.terminal.filter(|_| self.is_requested) {
            // An error means that the terminal is closed.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &settings);
            print("");
        }
    }
}

/// Starts the thread that passes notices to the editor. That blocks while the editor is busy, as in a search of the
/// history, so it must not happen on the thread of the runtime.
fn spawn_printer(
    mut editor: impl ExternalPrinter + Send + 'static,
) -> std::io::Result<Sender<String>> {
    let (sender, mut notices) = channel::<String>(NOTICES_MAX);
    let serve = move || {
        while let Some(text) = notices.blocking_recv() {
            if editor.print(format!("{text}\n")).is_err() {
                print(&text);
            }
        }
    };
    drop(Thread::spawn("notices", &Alarm::ignored(), serve)?);
    Ok(sender)
}

/// Reads a line without an editor. Bytes that are not UTF-8 become escapes, which stand for the same bytes in a key or a value.
fn read_line() -> std::io::Result<Option<String>> {
    let Some(bytes) = std::io::stdin().lock().split(b'\n').next().transpose()? else {
        return Ok(None);
    };
    let mut line = String::new();
    for chunk in bytes.utf8_chunks() {
        line.push_str(chunk.valid());
        line.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    Ok(Some(line))
}

type LineEditor = Editor<Completions, FileHistory>;

fn editor(session: &Session) -> rustyline::Result<LineEditor> {
    let config = Config::builder()
        .auto_add_history(true)
        // Pasted lines are commands that run one after another, and not one long line.
        .bracketed_paste(false)
        .completion_type(CompletionType::List)
        .max_history_size(HISTORY_MAX)?
        .build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(Completions { session: session.clone(), runtime: Handle::current() }));
    Ok(editor)
}

/// Loads the history of earlier sessions. Returns its file, or `None` if the user has no home directory.
fn open_history(editor: &mut LineEditor) -> Option<PathBuf> {
    let configured = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from);
    let data = configured
        .filter(|dir| dir.is_absolute())
        .or_else(|| Some(std::env::home_dir()?.join(".local/share")))?;
    let dir = data.join("tinykv");
    // Lines may contain values that only this user may read. The editor also protects the file.
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).ok()?;
    let file = dir.join("playground-history");
    // An error means that there is no history yet.
    let _ = editor.load_history(&file);
    Some(file)
}

/// Reads a line with the editor. Returns `None` after ctrl-d.
fn edit_line(editor: &mut LineEditor, history: Option<&PathBuf>) -> Option<String> {
    match editor.readline(PROMPT) {
        Ok(line) => {
            if let Some(file) = history {
                // A failure to save the history must not fail the command.
                let _ = editor.append_history(file);
            }
            Some(line)
        }
        // Ctrl-c clears the line. The next prompt waits for a request, because the playground may be stopping.
        Err(ReadlineError::Interrupted) => Some(String::new()),
        Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
            // The editor has dropped its buffer, so the rest of a paste would begin in the middle of a line.
            let _ = tcflush(std::io::stdin(), QueueSelector::IFlush);
            print_error("the input is not UTF-8, and is discarded; write other bytes like \\xe9");
            Some(String::new())
        }
        Err(_) => None,
    }
}

/// Completes commands, and the ids of regions and stores.
struct Completions {
    session: Session,
    runtime: Handle,
}

impl Completions {
    /// Requests ids from the cluster. An error means that there is nothing to complete.
    fn request<I: ToString>(&self, ids: impl Future<Output = ctl::Result<Vec<I>>>) -> Vec<String> {
        // The timer must be created inside the runtime.
        let found = self.runtime.block_on(async { timeout(COMPLETION_TIMEOUT, ids).await });
        let ids = found.ok().and_then(Result::ok).unwrap_or_default();
        ids.iter().map(I::to_string).collect()
    }
}

impl Completer for Completions {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..cursor].rfind([' ', '\t']).map_or(0, |space| space + 1);
        let words: Vec<&str> = line[..start].split_whitespace().collect();
        let mut found = match completion(&words) {
            Completion::Command(names) => names.iter().map(|name| format!("{name} ")).collect(),
            Completion::Region => self.request(self.session.region_ids()),
            Completion::Store => self.request(async {
                let stores = self.session.store_addresses().await?;
                Ok(stores.into_iter().map(|(id, _)| id).collect())
            }),
            Completion::Unknown => Vec::new(),
        };
        found.retain(|word| word.starts_with(&line[start..cursor]));
        Ok((start, found))
    }
}

impl Helper for Completions {}
impl Highlighter for Completions {}
impl Validator for Completions {}
impl Hinter for Completions {
    type Hint = String;
}
