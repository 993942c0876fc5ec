//! `tinykv-playground`.

mod console;
mod fixture;
mod script;
mod terminal;

use std::process::Child;

use rustix::process::Pid;

/// Returns the process of a server: the child of the playground that has this data directory.
fn server_process(playground: &Child, data: &str) -> Option<Pid> {
    let mut processes = std::fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let path = entry.ok()?.path();
        let stat = std::fs::read_to_string(path.join("stat")).ok()?;
        // The parent is the second field after the name.
        let parent: u32 = stat.rsplit(") ").next()?.split(' ').nth(1)?.parse().ok()?;
        let line = std::fs::read_to_string(path.join("cmdline")).ok()?;
        let is_server = parent == playground.id() && line.contains(data);
        is_server.then(|| Pid::from_raw(stat.split(' ').next()?.parse().ok()?))?
    });
    let process = processes.next()?;
    assert_eq!(processes.next(), None, "only one process has the data of {data}");
    Some(process)
}
