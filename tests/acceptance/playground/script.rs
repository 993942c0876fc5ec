//! Runs the playground with scripts: every command, on a real cluster.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use test_support::cluster::{Playground, ctl};
use test_support::wait::{eventually, until};
use tinykv_client::Client;

use super::server_process;

/// Runs a script on three stores.
fn run_script(flags: &[&str], script: impl AsRef<[u8]>) -> Output {
    let mut command = Playground::command(flags);
    if flags.contains(&"--schedulers") {
        command.env("TINYSCHEDULER_ETCD_BINARY", test_support::etcd::binary("etcd"));
    }
    command.stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary is built");
    let mut input = child.stdin.take().expect("the pipe was requested");
    input.write_all(script.as_ref()).expect("the playground reads its input");
    drop(input);
    child.wait_with_output().expect("the process is a child of this one")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the output is text")
}

const SCRIPT: &str = "\
# Keys, of which one is split off.
put apple red
put pear  green and round
get pear
split m
scan
regions
leaders
stores
region 4
delete apple
scan
help
";

#[test]
fn transactions_continue_after_the_leading_scheduler_is_killed() {
    let script = "put a 1\nkill-scheduler\nput a 2\nrestart-schedulers\nget a\n";
    let result = run_script(&["--stores", "1", "--schedulers", "3", "--tls"], script);
    let output = text(&result.stdout);
    assert!(result.status.success(), "{output}{}", text(&result.stderr));
    assert!(output.contains("killed scheduler") && output.contains("value  2"), "{output}");
}

#[test]
fn a_transaction_sees_its_own_writes_and_commits_all_or_none() {
    let script = "put a 1\nbegin\ndelete a\nput b 2\nscan\nrollback\nscan\n\
                  begin\nput a 3\nput c 4\nget c\ncommit\ncommit\nscan\nstatus\nbegin\nbegin\ncommit\n";
    let result = run_script(&[], script);
    let output = text(&result.stdout) + &text(&result.stderr);
    for part in [
        "key  value\nb    2\nrolled back\nkey  value\na    1\nstarted",
        "value  4\ncommitted at ",
        "key  value\na    3\nc    4\n",
        "the open transaction is rolled back",
        "a transaction is already open",
        "no transaction is open",
        "commands that failed: 3",
    ] {
        assert!(output.contains(part), "{part:?} is not in\n{output}");
    }
}

// The worker closes the connections while the test waits for the servers to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_failed_commit_ends_a_script() {
    let mut playground = Playground::start(&["--stores", "1"]);
    playground.run("begin\nput a 1");
    let client = Client::connect(&playground.scheduler).await.unwrap();
    let mut rival = client.begin().await.unwrap();
    rival.put("a", "2").unwrap();
    rival.commit().await.unwrap().settled().await;
    playground.enter("commit\nget a");
    assert_eq!(playground.line(), "stopping ...");
}

#[test]
fn a_command_succeeds_right_after_an_outage() {
    let script = "put a 1\nkill-scheduler\nput a 2\nrestart-schedulers\nget a\n";
    let result = run_script(&["--stores", "1"], script);
    assert!(text(&result.stdout).contains("value  1\n"), "{result:?}");
}

#[test]
fn starting_a_store_without_a_scheduler_names_the_remedy() {
    let script = "kill 1\nkill-scheduler\nrestart 1\nadd-store\nrestart-schedulers\nrestart 1\n";
    let result = run_script(&["--stores", "1"], script);
    assert_eq!(text(&result.stderr).matches("`restart-schedulers`").count(), 2, "{result:?}");
    assert!(text(&result.stdout).contains("store 1 serves again"), "{result:?}");
}

#[test]
fn a_script_runs_line_by_line() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().to_str().expect("the path is text").to_owned();
    let result = run_script(&["--dir", &dir, "--zones", "3"], SCRIPT);
    let output = text(&result.stdout);
    let errors = text(&result.stderr);
    assert!(result.status.success(), "{output}{errors}");
    let (_, output) = output.split_once("Ctrl-c stops the cluster.\n").expect("a banner");
    for part in [
        "key    pear\nvalue  green and round\n",
        "key    value\napple  red\npear   green and round\n",
        "region  start  end  leader",
        "store  address",
        "  z3",
        "peers:\npeer  store  role",
        "key   value\npear  green and round\n",
        "move-leader REGION STORE",
        "stopping ...\nstopped.\n",
    ] {
        assert!(output.contains(part), "{part:?} is not in\n{output}{errors}");
    }

    // The data is still there. Errors are printed and counted, and a line that does not parse ends the script.
    let script = "get pear\nget apple\nadd-store\nkill 4\ndance\nget apple\n";
    let result = run_script(&["--dir", &dir], script);
    let output = text(&result.stdout);
    let errors = text(&result.stderr);
    assert!(!result.status.success(), "{output}{errors}");
    assert!(output.contains("value  green and round\n"), "{output}{errors}");
    for part in [
        "there is no key apple",
        "there is no command \"dance\"",
        "no store 4; there are 1, 2, 3, ",
        "Did you mean ",
        "commands that failed: 3",
    ] {
        assert!(errors.contains(part), "{part:?} is not in\n{errors}");
    }
}

#[test]
fn region_sizes_in_the_environment_replace_those_of_the_playground() {
    let mut command = Playground::command(&["--stores", "1"]);
    let playground = Playground::spawn(command.env("TINYKV_RAFTSTORE_REGION_SIZE_MAX", "500MiB"));
    let show = ["--scheduler", &playground.scheduler, "config", "show", "1"];
    let settings = ctl(show).success();
    assert!(settings.contains("500MiB") && !settings.contains("split = \"16MiB"), "{settings}");
    playground.quit();
}

#[test]
fn a_signal_fails_a_script_but_not_an_idle_cluster() {
    for (script, last_line, code) in [
        ("begin\nrollback\n", "starting the scheduler", 1),
        ("begin\nrollback\n", "rolled back", 1),
        ("", "Ctrl-c", 0),
    ] {
        let mut child = Playground::command(&["--stores", "1"]).spawn().unwrap();
        // The input stays open, so the script has not ended when the signal arrives.
        let mut input = child.stdin.take().unwrap();
        input.write_all(script.as_bytes()).unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().starts_with(last_line)));
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(code), "after {last_line:?}");
    }
}

#[tokio::test]
async fn a_crash_during_the_last_command_fails_a_script() {
    let home = tempfile::tempdir().unwrap();
    let flags = ["--stores", "1", "--dir", home.path().to_str().unwrap()];
    let mut child = Playground::command(&flags).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("Ctrl-c")));
    // The command cannot end while the scheduler is paused.
    let scheduler = server_process(&child, "/scheduler").unwrap();
    kill_process(scheduler, Signal::STOP).unwrap();
    child.stdin.take().unwrap().write_all(b"add-store\n").unwrap();
    eventually("the command", async || server_process(&child, "/node2")).await;
    kill_process(server_process(&child, "/node1").unwrap(), Signal::KILL).unwrap();
    until("the crash", async || server_process(&child, "/node1").is_none()).await;
    kill_process(scheduler, Signal::CONT).unwrap();

    let result = child.wait_with_output().unwrap();
    assert_eq!(result.status.code(), Some(1), "{result:?}");
    assert!(text(&result.stderr).contains("store 1 ended"), "{result:?}");
}

#[test]
fn a_playground_under_nohup_survives_a_hangup() {
    let plain = Playground::command(&["--stores", "1"]);
    let mut nohup = Command::new("nohup");
    nohup.arg(plain.get_program()).args(plain.get_args());
    let mut playground = Playground::spawn(nohup.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let process = Pid::from_raw(playground.id().cast_signed()).unwrap();
    kill_process(process, Signal::HUP).unwrap();
    playground.run("put a 1");
    playground.quit();
}

#[test]
fn an_unreadable_input_is_an_error() {
    let directory = std::fs::File::open("/").unwrap();
    let result = Playground::command(&["--stores", "1"]).stdin(directory).output().unwrap();
    assert_eq!(result.status.code(), Some(1), "{result:?}");
    assert!(text(&result.stderr).contains("cannot read the next command"), "{result:?}");
}

#[test]
fn a_closed_output_ends_a_script() {
    let mut child = Playground::command(&["--stores", "1"]).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    child.stdin.take().unwrap().write_all(b"stores\nstores\n").unwrap();
    let result = child.wait_with_output().unwrap();
    assert_eq!(result.status.code(), Some(1), "{result:?}");
    assert_eq!(text(&result.stderr).matches("cannot be printed").count(), 1, "{result:?}");
}

#[tokio::test]
async fn a_closed_output_ends_a_script_that_only_watches() {
    let mut child = Playground::command(&["--stores", "1"]).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"watch a\n").unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let banner: Vec<_> = lines.take_while(|line| !line.starts_with("watching")).collect();

    let scheduler = banner.iter().find_map(|line| line.strip_prefix("  scheduler ")).unwrap();
    let address = scheduler.split_whitespace().next().unwrap();
    let client = Client::connect(address).await.unwrap();
    let mut txn = client.begin().await.unwrap();
    txn.put("a", "1").unwrap();
    // The cluster may stop before the response arrives.
    let _ = txn.commit().await;
    let status = eventually("the end of the script", async || child.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(1));
}

#[test]
fn a_script_may_have_any_bytes() {
    let result = run_script(&["--stores", "1"], b"put a 1\nput a caf\xe9\r\nget a\n");
    assert!(text(&result.stdout).contains("value  caf\\xe9\n"), "{result:?}");
}

#[test]
fn an_encrypted_playground_warns_of_its_open_console() {
    let result = run_script(&["--tls", "--stores", "1"], "stores\n");
    assert!(text(&result.stdout).contains("Warning: this port is not encrypted"), "{result:?}");
}

#[test]
fn a_store_is_killed_and_restarted_while_the_others_serve() {
    let mut playground = Playground::start(&["--raw"]);
    playground.run("put k before");
    // The first store has the id 1. Wait for its region's replicas before killing it.
    let mut regions = String::new();
    for _ in 0..60_000 {
        regions = playground.run("regions");
        if regions.matches(',').count() == 2 {
            break;
        }
    }
    assert_eq!(regions.matches(',').count(), 2, "{regions}");
    assert_eq!(playground.run("kill 1"), "killed store 1\n");
    // The client retries a failed read at another store. It must not retry a raw write.
    assert!(playground.run("get k").contains("value  before\n"));
    playground.run("put k while");
    assert!(playground.run("get k").contains("value  while\n"));
    assert_eq!(playground.run("restart 1"), "store 1 serves again\n");
    playground.run("put k after");
    assert!(playground.run("get k").contains("value  after\n"));
    playground.quit();
}
