//! The binary `tinykv-gateway`.

use std::process::ExitCode;

fn main() -> ExitCode {
    server_common::entry(gateway::run)
}
