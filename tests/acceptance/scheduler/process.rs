//! The scheduler as a process that is killed, paused and restarted.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use proto::metapb::Store;
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{
    AllocIdRequest, BootstrapRequest, GetMembersRequest, GetStoreRequest, RequestHeader, TsoRequest,
};
use scheduler::time::tso::compose;
use test_support::cluster::Process;
use tonic::transport::{Channel, Endpoint};

struct Running {
    process: Process,
    channel: Channel,
    client: SchedulerClient<Channel>,
    header: Option<RequestHeader>,
}

fn command(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinyscheduler-server"));
    command.args(["-client-urls=http://127.0.0.1:0", "-status-addr=127.0.0.1:0"]);
    command.arg(format!("-data-dir={}", dir.display()));
    command
}

async fn start(dir: &Path) -> Running {
    let mut process = Process::start(&mut command(dir));
    let address = process.wait_until_serving();
    let endpoint = Endpoint::try_from(format!("http://{address}")).unwrap();
    let channel = endpoint.connect().await.expect("it serves");
    let mut client = SchedulerClient::new(channel.clone());
    let members = client.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    let header = Some(RequestHeader { cluster_id: members.header.unwrap().cluster_id });
    Running { process, channel, client, header }
}

impl Running {
    async fn timestamps(&mut self, count: usize) -> Vec<u64> {
        let header = self.header;
        let requests = (0..count).map(move |_| TsoRequest { header, count: 100 });
        let stream = Stream(requests);
        let mut responses = self.client.tso(stream).await.unwrap().into_inner();
        let mut given = Vec::new();
        while let Some(response) = responses.message().await.unwrap() {
            given.push(compose(response.timestamp.unwrap()).get());
        }
        given
    }

    async fn id(&mut self) -> u64 {
        let request = AllocIdRequest { header: self.header };
        self.client.alloc_id(request).await.unwrap().into_inner().id
    }
}

struct Stream<I>(I);

impl<I: Iterator + Unpin> tonic::codegen::tokio_stream::Stream for Stream<I> {
    type Item = I::Item;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<I::Item>> {
        std::task::Poll::Ready(self.0.next())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn kills_lose_no_data_and_repeat_no_timestamp() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("deep/data");
    let mut newest = 0;
    let mut newest_id = 0;
    let mut written = None;
    for round in 0..4 {
        let mut running = start(&dir).await;
        let store = Store { id: 1, address: "127.0.0.1:20160".to_owned(), ..Store::default() };
        if round == 0 {
            let request = BootstrapRequest { header: running.header, store: Some(store.clone()) };
            running.client.bootstrap(request).await.unwrap();
        }
        let given = running.timestamps(200).await;
        assert!(given.len() == 200 && given.is_sorted_by(|a, b| a + 99 < *b));
        assert!(given[0] - 99 > newest, "round {round}");
        newest = given[199];
        let id = running.id().await;
        assert!(id > newest_id, "round {round}");
        newest_id = id;
        let mut kv = KvClient::new(running.channel.clone());
        let read = RangeRequest { key: Bytes::from_static(b"/tidb/k"), ..RangeRequest::default() };
        let found = kv.range(read).await.unwrap().into_inner();
        assert_eq!(found.kvs.first().map(|kv| kv.value.clone()), written);
        let value = Bytes::from(format!("round {round}"));
        let put = PutRequest {
            key: Bytes::from_static(b"/tidb/k"),
            value: value.clone(),
            ..PutRequest::default()
        };
        kv.put(put).await.unwrap();
        written = Some(value);
        let request = GetStoreRequest { header: running.header, store_id: 1 };
        let known = running.client.get_store(request).await.unwrap().into_inner();
        assert_eq!(known.store, Some(store));
        running.process.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn timestamps_catch_up_after_a_pause() {
    let home = tempfile::tempdir().unwrap();
    let begin = tokio::time::Instant::now();
    let mut running = start(home.path()).await;
    let before = running.timestamps(1).await[0];
    // This much of the TSO window may have passed before the first timestamp.
    let used = begin.elapsed().as_millis();
    running.process.pause();
    // The pause must be longer than the TSO window.
    tokio::time::sleep(Duration::from_millis(3500)).await;
    running.process.resume();
    let after = running.timestamps(1).await[0];
    assert!(after > before);
    let ms = (after >> 18) - (before >> 18);
    assert!(u128::from(ms) + used >= 2_926, "the reserve of the old window, or later: {ms}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stops_on_a_signal_and_logs_startup_errors() {
    let home = tempfile::tempdir().unwrap();
    let running = start(home.path()).await;
    let second = Process::start(&mut command(home.path()));
    let (status, log) = second.finish();
    assert!(!status.success() && log.iter().any(|line| line.contains("in use")), "{log:?}");
    running.process.terminate();
    let (status, log) = running.process.finish();
    assert!(status.success(), "{log:?}");
    assert!(log.last().unwrap().contains("stopped"), "{log:?}");

    let mut foreign = command(home.path());
    foreign.args(["--set", "cluster-id=5"]);
    let (status, log) = Process::start(&mut foreign).finish();
    assert!(!status.success());
    assert!(log.iter().any(|line| line.contains("belongs to cluster")), "{log:?}");
    let mut unknown = command(home.path());
    unknown.arg("-unknown-flag=x");
    let (status, log) = Process::start(&mut unknown).finish();
    assert_eq!(status.code(), Some(2), "{log:?}");
    assert!(log.iter().any(|line| line.contains("--unknown-flag")), "{log:?}");
}
