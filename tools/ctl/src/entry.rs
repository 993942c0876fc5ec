//! The binary `tinykv-ctl`: it parses its arguments, runs the command, and prints the result.

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use indicatif::{ProgressBar, ProgressDrawTarget};

use crate::output::{Style, render_error};
use crate::{Command, CommandLine, CtlError, Output, Report, Result, Session, status};

/// The frame interval of the progress spinner.
const SPINNER_TICK: Duration = Duration::from_millis(100);

/// Runs the command of this process, and prints the result.
pub fn main() -> ExitCode {
    if let Some(status) = server_common::write_man_pages(CommandLine::command()) {
        return status;
    }
    // Exits with the status 0 after `--help` and `--version`, and with 2 if the command line is invalid.
    let line = CommandLine::parse();
    match run(&line) {
        Ok(output) => {
            print(&output.render(line.options.output));
            output.exit().map_or(ExitCode::SUCCESS, |exit| ExitCode::from(exit as u8))
        }
        Err(error) => {
            print_error(&render_error(&error, line.options.output));
            ExitCode::from(error.exit as u8)
        }
    }
}

fn run(line: &CommandLine) -> Result<Output> {
    if let Some(result) = Session::run_locally(&line.command, line.options.form) {
        return result;
    }
    // A backup reads several regions at the same time.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CtlError::system(&error))?;
    let is_table = line.options.output == Style::Table;
    let mut spinner = None;
    let mut progress = |report: Report| {
        if is_table {
            show_progress(&mut spinner, report);
        } else if let Report::Warning(text) = report {
            // A script that reads JSON expects nothing else.
            print_error(&format!("{}\n", serde_json::json!({"warning": text})));
        }
    };
    let result = runtime.block_on(async {
        let mut connected = Session::connect(&line.options).await;
        if let (Err(error), Command::Status) = (&mut connected, &line.command) {
            error.what += &status::describe_servers(&line.options).await?;
        }
        connected?.run(&line.command, &mut progress).await
    });
    if let Some(spinner) = spinner {
        spinner.finish_and_clear();
    }
    result
}

/// At a terminal, a status replaces the previous one. Everything else is a plain line.
fn show_progress(spinner: &mut Option<ProgressBar>, report: Report) {
    match report {
        Report::Status(text) if !ProgressDrawTarget::stderr().is_hidden() => {
            let start = || {
                let new = ProgressBar::new_spinner();
                new.enable_steady_tick(SPINNER_TICK);
                new
            };
            spinner.get_or_insert_with(start).set_message(text);
        }
        Report::Status(text) | Report::Notice(text) | Report::Warning(text) => {
            if let Some(spinner) = spinner.take() {
                spinner.finish_and_clear();
            }
            print_error(&format!("{text}\n"));
        }
    }
}

/// An error means that the reader has closed the pipe, as `head` does.
fn print(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
}

fn print_error(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
}
