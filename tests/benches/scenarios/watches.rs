//! Measures the latency of watches, compared with etcd's, and what they cost writers and an idle cluster.

use std::sync::Arc;
use std::time::Duration;

use bench::cluster::Settings;
use bench::keys::{Values, key};
use bench::latency::Latencies;
use bench::number::{float, spread};
use bench::system::etcd::{Etcd, failure};
use bench::system::tinykv::TinyKv;
use bench::system::{Failure, System};
use bytes::Bytes;
use proto::etcdserverpb::PutRequest;
use security::Security;
use tinykv_client::Client;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;
use util::Rng;

use super::cluster::Cluster;
use super::context::{Context, Result, VALUE_BYTES};
use super::growth::regions::divide;
use super::report::Target::{AtLeast, AtMost};
use super::report::{Report, Table, shown};

const REGIONS: u64 = 50;
const BUSY_WATCHERS: u64 = 100;
const IDLE_WATCHERS: u64 = 1000;

/// The pause between two writes whose latency is measured.
const PAUSE: Duration = Duration::from_millis(20);

/// The used fields of etcd's `WatchRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct EtcdRequest {
    /// Its field 1 is the key, as in `WatchCreateRequest`.
    #[prost(message, optional, tag = "1")]
    create: Option<PutRequest>,
}

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let keys = context.arguments.puts;
    let scheduler = &["schedule.split-merge-interval=24h"];
    // The default periods: heartbeats every second would be a third of the idle cost.
    let settings = Settings { scheduler, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let etcd = context.start_etcd().await?;
    let starts = (1..REGIONS).map(|part| codec::boundary::at(&key(keys * part / REGIONS)).into());
    divide(context, &cluster, &starts.collect::<Vec<_>>()).await?;
    for first in (0..keys).step_by(5000) {
        let mut txn = cluster.client.begin().await?;
        (first..keys.min(first + 5000)).try_for_each(|number| txn.put(key(number), "v"))?;
        txn.commit().await?.settled().await;
    }

    let mut rounds: [Vec<f64>; 6] = Default::default();
    for _ in 0..context.arguments.rounds {
        rounds[0].push(etcd_latency(context, etcd.address.trim_start_matches("etcd://")).await?);
        rounds[1].push(latency(context, &cluster.client, 10).await?);
        rounds[2].push(latency(context, &cluster.client, keys).await?);
    }
    drop(etcd);
    for _ in 0..context.arguments.rounds {
        rounds[3].push(transactions(context, &cluster, 0).await?);
        rounds[4].push(transactions(context, &cluster, BUSY_WATCHERS).await?);
    }
    let mut watchers = watch_parts(&cluster, keys, IDLE_WATCHERS).await?;
    watchers.starting.recv().await;
    for _ in 0..context.arguments.rounds {
        let period = context.arguments.watch;
        let before = cluster.cpu()?;
        sleep(period).await;
        rounds[5].push(cluster.cpu()?.saturating_sub(before).div_duration_f64(period));
    }
    Ok(report(&rounds))
}

fn report(rounds: &[Vec<f64>; 6]) -> Report {
    let names = [
        "p50 from a write to its event in etcd, ms",
        "the same for a range of ten keys, ms",
        "the same for all keys, ms",
        "transactions/s without watchers",
        "transactions/s with 100 watchers",
        "cores of all servers with 1,000 idle watchers",
    ];
    let mut table = Table::new(&["", "median", "min to max"]);
    let all = rounds.each_ref().map(|values| spread(values.iter().copied()));
    for (name, it) in names.into_iter().zip(&all) {
        table.row([
            name.to_owned(),
            shown(it.median),
            format!("{} to {}", shown(it.min), shown(it.max)),
        ]);
    }
    let [etcd, small, large, alone, watched, cores] = all.map(|it| it.median);
    Report::new(table)
        .figure("latency / etcd's", small / etcd, AtMost(2.0))
        .figure("latency for all keys / for ten", large / small, AtMost(3.0))
        .figure("transactions with watchers / without", watched / alone, AtLeast(0.7))
        .figure("cores for idle watchers", cores, AtMost(0.1))
}

/// Returns the median time of `write_and_receive` in milliseconds, without the warm-up.
async fn median_ms(
    context: &Context<'_>,
    mut write_and_receive: impl AsyncFnMut() -> Result<()>,
) -> Result<f64> {
    let first = context.clock.now() + context.arguments.warm_up;
    let mut latencies = Latencies::default();
    while latencies.count() == 0 || context.clock.now() < first + context.arguments.seconds {
        let start = context.clock.now();
        write_and_receive().await?;
        if start >= first {
            latencies.record(context.clock.now().since(start));
        }
        sleep(PAUSE).await;
    }
    Ok(latencies.summary().p50_us / 1e3)
}

async fn latency(context: &Context<'_>, client: &Client, keys: u64) -> Result<f64> {
    let mut watch = client.watch(key(0)..key(keys), client.timestamp().await?);
    let (sender, mut commits) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Ok(event) = watch.recv().await {
            if !event.changes.is_empty() && sender.send(()).await.is_err() {
                return;
            }
        }
    });
    let mut rng = Rng::new(keys);
    median_ms(context, async || {
        let mut txn = client.begin().await?;
        txn.put(key(rng.below(keys)), vec![7; VALUE_BYTES])?;
        txn.commit().await?;
        Ok(commits
            .recv()
            .await
            .ok_or_else(|| Failure::Unknown("the watch has failed".to_owned()))?)
    })
    .await
}

async fn etcd_latency(context: &Context<'_>, hosts: &str) -> Result<f64> {
    let mut kv = Etcd::connect(hosts, &Arc::new(Values::new(VALUE_BYTES))).await?.kv;
    let host = hosts.split(',').next().expect("there is a member");
    let endpoint = Endpoint::try_from(format!("http://{host}")).expect("it is an address");
    let create = EtcdRequest { create: Some(PutRequest { key: key(0), ..PutRequest::default() }) };
    let mut grpc = Grpc::new(endpoint.connect_lazy());
    grpc.ready().await.map_err(|error| Failure::Unknown(error.to_string()))?;
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let events = grpc.server_streaming(Request::new(create), path, ProstCodec::<_, ()>::default());
    let mut events = events.await.map_err(|status| failure(&status))?.into_inner();
    events.message().await.map_err(|status| failure(&status))?;
    let put = PutRequest {
        key: key(0),
        value: Bytes::from(vec![7; VALUE_BYTES]),
        ..PutRequest::default()
    };
    median_ms(context, async || {
        kv.put(put.clone()).await.map_err(|status| failure(&status))?;
        let event = events.message().await.map_err(|status| failure(&status))?;
        Ok(event.ok_or_else(|| Failure::Unknown("the watch has ended".to_owned()))?)
    })
    .await
}

/// Returns the one-key transactions per second, while watchers follow all keys.
async fn transactions(context: &Context<'_>, cluster: &Cluster<'_>, watchers: u64) -> Result<f64> {
    let arguments = context.arguments;
    let _watchers = watch_parts(cluster, arguments.puts, watchers).await?;
    let values = Arc::new(Values::new(VALUE_BYTES));
    let system =
        TinyKv::connect(&cluster.address, &Security::default(), &values, true, true).await?;
    let system = System::TinyKv(system);
    let mut rate = 0.0;
    for length in [arguments.warm_up, arguments.seconds] {
        let mut clients = Vec::new();
        for _ in 0..arguments.clients {
            clients.push(system.session().await?);
        }
        let done = context.put(clients, arguments.puts, length, "transactions").await?.counts.done;
        rate = float(done) / length.as_secs_f64();
    }
    Ok(rate)
}

/// Watchers that run until they are dropped.
struct Watchers {
    _tasks: JoinSet<()>,
    /// Closes when each watcher has had its second event. Until then, the index of recent commits may be too new for it, so
    /// it scans its range.
    starting: mpsc::Receiver<()>,
}

/// Starts watchers of disjoint ranges, which share a client.
async fn watch_parts(cluster: &Cluster<'_>, keys: u64, count: u64) -> Result<Watchers> {
    let client = Client::connect(&cluster.address).await?;
    let now = client.timestamp().await?;
    let mut tasks = JoinSet::new();
    let (sender, starting) = mpsc::channel(1);
    for part in 0..count {
        let mut watch = client.watch(key(keys * part / count)..key(keys * (part + 1) / count), now);
        watch.recv().await?;
        let sender = sender.clone();
        tasks.spawn(async move {
            watch.recv().await.expect("nothing removes the history");
            drop(sender);
            loop {
                watch.recv().await.expect("nothing removes the history");
            }
        });
    }
    Ok(Watchers { _tasks: tasks, starting })
}
