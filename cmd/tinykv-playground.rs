//! The binary `tinykv-playground`.

use std::process::ExitCode;

fn main() -> ExitCode {
    playground::main()
}
