//! What a plain `cargo run` starts: `make playground`. Cargo builds only the binary that it runs, but the playground also
//! needs those of the servers.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Cargo sets these variables for a binary. With them, the next Cargo would compile some libraries again.
const OF_CARGO_RUN: [&str; 3] = ["CARGO_MANIFEST_", "CARGO_PKG_", "MAKEFLAGS"];

fn main() -> Result<(), String> {
    let options: Vec<String> =
        std::env::args().skip(1).map(|option| format!("{option:?}")).collect();
    let mut make = Command::new("make");
    make.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    make.arg("playground").arg(format!("OPTIONS={}", options.join(" ")));
    if !cfg!(debug_assertions) {
        make.arg("RELEASE=1");
    }
    for (name, _) in std::env::vars_os() {
        if OF_CARGO_RUN.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            make.env_remove(name);
        }
    }
    // With the wrapper that Cargo sets, make would not notice that the compiler is missing.
    if std::env::var("CXX").is_ok_and(|it| it.ends_with("scripts/c++")) {
        make.env_remove("CXX");
    }
    Err(format!("cannot run make: {}", make.exec()))
}
