//! The playground as a fixture for the tests of other projects.

use std::fs::read_to_string;

use test_support::cluster::Playground;
use tinykv_client::Client;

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
    let mut command = Playground::command(&["--stores", "1", "--no-prompt"]);
    // A start that waits for this timeout fails, on a fast machine as on a slow one.
    command.env("TINYKV_RAFTSTORE_ELECTION_TICKS", "600");
    let mut playground = Playground::spawn(&mut command);
    // Without a prompt, it ignores its input.
    playground.enter("quit");
    let client = Client::connect(&playground.scheduler).await.unwrap();
    let mut txn = client.begin().await.unwrap();
    txn.put("apple", "red").unwrap();
    txn.commit().await.unwrap().settled().await;
    let used = memory(playground.id());
    assert!(used.len() == 3 && used.iter().sum::<u32>() < 90_000, "{used:?} KiB");
}
