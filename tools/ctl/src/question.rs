//! Asks before a command changes many keys.

use std::io::{self, IsTerminal as _, Write as _};

use crate::error::CtlError;
use crate::{Progress, Report, Result};

/// Says what the command is about to do, and fails unless the user agrees, or has done so with `--yes`.
pub(crate) fn confirm(intention: &str, has_agreed: bool, progress: Progress<'_>) -> Result<()> {
    if has_agreed {
        progress(Report::Notice(intention.to_owned()));
        return Ok(());
    }
    progress(Report::Warning(intention.to_owned()));
    let not_confirmed = CtlError::failed("nothing is changed");
    // The question must not go into a file while the command waits for the terminal.
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(not_confirmed.hint("there is no terminal to ask at; add --yes to confirm"));
    }
    let mut response = String::new();
    let asked = io::stderr()
        .write_all(b"Continue? [y/N] ")
        .and_then(|()| io::stdin().read_line(&mut response));
    let agrees = asked.is_ok() && ["y", "yes"].contains(&&*response.trim().to_lowercase());
    if agrees { Ok(()) } else { Err(not_confirmed) }
}
