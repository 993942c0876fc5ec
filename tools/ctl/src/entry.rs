//! The program `tinykv-ctl`: it parses its arguments, runs the command, and prints the result.

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};

use crate::output::{Style, render_error};
use crate::{CommandLine, CtlError, Output, Result, Session};

/// Runs the command of this process, and prints the result.
pub fn main() -> ExitCode {
    if let Some(status) = server_common::write_man_pages(CommandLine::command()) {
        return status;
    }
    let line = match CommandLine::try_parse() {
        Ok(line) => line,
        // `--help` and `--version` also end here, with the status 0. An invalid command line ends with 2.
        Err(error) => error.exit(),
    };
    match run(&line) {
        Ok(output) => {
            print(&output.render(line.options.output));
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&render_error(&error, line.options.output));
            ExitCode::from(error.exit.code())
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
    // A program that reads JSON expects only one document.
    let is_table = line.options.output == Style::Table;
    let mut progress = |text: String| {
        if is_table {
            print_error(&format!("{text}\n"));
        }
    };
    runtime.block_on(async {
        let session = Session::connect(&line.options).await?;
        session.run(&line.command, &mut progress).await
    })
}

/// An error means that the reader has closed the pipe, as `head` does.
fn print(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
}

fn print_error(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
}
