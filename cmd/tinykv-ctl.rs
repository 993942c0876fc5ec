//! The binary `tinykv-ctl`.

use std::process::ExitCode;

fn main() -> ExitCode {
    ctl::main()
}
