//! The playground as a fixture for the tests of other projects.

use std::fs::read_to_string;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tinykv_client::Client;

/// Stops the playground, and so its servers.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Returns the memory in KiB of a process and of each child, without the code, whose size depends on the build.
fn memory(id: u32) -> Vec<u32> {
    let of = |status: String| {
        let field =
            |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u32>().ok();
        field("RssAnon:").filter(|_| [field("\nPid:"), field("PPid:")].contains(&Some(id)))
    };
    let processes = std::fs::read_dir("/proc").expect("this is Linux").flatten();
    processes.filter_map(|entry| of(read_to_string(entry.path().join("status")).ok()?)).collect()
}

// The worker closes the connections while the test waits for the servers to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn single_store_starts_quickly_in_little_memory() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-playground"));
    command.args(["--scheduler-port", "0", "--store-port", "0", "--console-port", "0"]);
    command.args(["--stores", "1", "--no-prompt"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    // A start that waits for this timeout fails, on a fast machine as on a slow one.
    command.env("TINYKV_RAFTSTORE_ELECTION_TICKS", "600");
    let mut playground = Running(command.spawn().unwrap());
    playground.0.stdin.take().unwrap().write_all(b"quit\n").unwrap();
    let lines = BufReader::new(playground.0.stdout.as_mut().unwrap()).lines();
    let line = lines.map_while(Result::ok).find(|line| line.starts_with("  scheduler ")).unwrap();
    let client = Client::connect(line.split_whitespace().nth(1).unwrap()).await.unwrap();
    let mut txn = client.begin().await.unwrap();
    txn.put("apple", "red").unwrap();
    txn.commit().await.unwrap().settled().await;
    let used = memory(playground.0.id());
    assert!(used.len() == 3 && used.iter().sum::<u32>() < 90_000, "{used:?} KiB");
}
