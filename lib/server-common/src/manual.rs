//! Man pages. Each binary writes its own, from the same text as `--help`, so a package needs no second build.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::Command;

use crate::entry::print_error;

/// The flag is not in `--help`, because only packages need it.
const FLAG: &str = "--man-pages";

/// Writes one man page for the binary, and one for each subcommand, if the arguments are `--man-pages DIR`. Returns
/// the exit status in this case, and `None` otherwise.
pub fn write_man_pages(command: Command) -> Option<ExitCode> {
    let dir = directory(std::env::args_os())?;
    let name = command.get_name().to_owned();
    Some(match write(command, dir.as_ref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&name, format!("cannot write man pages to {}: {error}", dir.display()));
            ExitCode::FAILURE
        }
    })
}

/// Returns the directory, if these are the arguments for man pages.
fn directory(arguments: impl IntoIterator<Item = OsString>) -> Option<OsString> {
    let mut arguments = arguments.into_iter().skip(1);
    arguments.next().filter(|flag| flag == FLAG)?;
    arguments.next()
}

fn write(command: Command, dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(command, dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flag_with_a_directory_asks_for_man_pages() {
        let directory = |line: &str| directory(line.split(' ').map(OsString::from));
        assert_eq!(directory("tinykv-ctl --man-pages man"), Some("man".into()));
        for line in ["tinykv-ctl", "tinykv-ctl --man-pages", "tinykv-ctl stores --man-pages man"] {
            assert_eq!(directory(line), None, "{line}");
        }
    }
}
