//! The list of commands in `--help`, in groups. `clap` can only show one long list.

use std::fmt::Write as _;

use clap::Subcommand as _;

use crate::Command;

/// The groups, with what most users need first.
const GROUPS: [(&str, &str); 8] = [
    ("Look at the cluster", "status stores regions region members gateways operators locks check"),
    ("Read and write keys", "get put delete scan batch-get cas add delete-range watch txn raw"),
    ("Run the servers", "setup config store rolling-restart gc safe-point"),
    ("Back up and copy data", "backup restore revert export import"),
    ("Control access", "cert token proxy"),
    ("Change regions by hand", "split merge transfer-leader move-peer add-peer remove-peer"),
    ("Recover from a disaster", "offline recover inventory"),
    ("Set up your shell", "completion"),
];

/// Returns the template of the main help.
pub(crate) fn template() -> String {
    let commands = Command::augment_subcommands(clap::Command::new("commands"));
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{heading}:");
        for name in names.split(' ') {
            let command = commands.find_subcommand(name).expect("a test checks the names");
            let about = command.get_about().expect("each command has a comment");
            let _ = writeln!(text, "  {name:<16} {about}");
        }
    }
    text + "\nOptions:\n{options}{after-help}"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use crate::CommandLine;

    #[test]
    fn each_command_is_in_one_group() {
        let mut line = CommandLine::command();
        let help = line.render_help().to_string();
        for command in line.get_subcommands().filter(|it| it.get_name() != "help") {
            let name = command.get_name();
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in {help}");
        }
    }
}
