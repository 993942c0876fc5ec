//! Polls the other servers for their clocks, and runs the [probes](::fitness) of this scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fitness::Link;
use proto::tinykvext::{MemberState, ProblemKind, ServerInfoResponse, ServerProblem};
use rpc::diagnostics::ServerClient;
use rpc::dial;
use security::Security;
use server_common::problem;
use slog::{Logger, warn};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use util::units::Period;

use crate::metadata::TIME_JUMP;
use crate::state::State;
use crate::time::tso::Time;

/// The problems that [`describe`] reports, besides those of the probes.
pub(crate) const PROBLEMS: [ProblemKind; 5] = [
    ProblemKind::TimestampsAhead,
    ProblemKind::ReplicasDiffer,
    ProblemKind::MetadataDamaged,
    ProblemKind::MetadataStalled,
    ProblemKind::ClockOffset,
];

const SCHEDULER_INTERVAL: Duration = Duration::from_millis(250);
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// The metadata is stalled if no read or no write has ended for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// Timestamps are reported if they are further ahead of the clocks than a few recoveries would explain.
const LEAD_MAX: Duration = TIME_JUMP.saturating_mul(4);

/// With fewer schedulers, the machines of the stores also vote on the time.
const VOTERS_MIN: usize = 3;

/// Another server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    address: String,
    interval: Duration,
}

/// Returns the other servers, and tells the clock quorum which of them vote.
fn update_servers(state: &State) -> BTreeSet<Server> {
    let own = state.membership.me().client_urls.concat();
    let mut servers = BTreeSet::new();
    for member in state.membership.statuses() {
        if !member.client_url.is_empty() && member.name != state.membership.me().name {
            servers.insert(Server { address: member.client_url, interval: SCHEDULER_INTERVAL });
        }
    }
    let stores = state.membership.stores();
    let mut voters: Vec<&str> = servers.iter().map(|server| server.address.as_str()).collect();
    if voters.len() + 1 < VOTERS_MIN {
        let mut machines: BTreeSet<_> = voters.iter().map(|url| dial::machine(url)).collect();
        machines.extend([dial::machine(&own), "localhost"]);
        voters.extend(
            stores
                .values()
                .map(String::as_str)
                .filter(|store| machines.insert(dial::machine(store))),
        );
    }
    state.clocks().set_voters(Some(voters.into_iter().map(str::to_owned).collect()));
    servers
        .extend(stores.into_values().map(|address| Server { address, interval: STORE_INTERVAL }));
    servers
}

/// Returns the links to the stores, and to both ports of the other running schedulers.
fn links(state: &State) -> Vec<Link> {
    let stores = state.membership.stores();
    let mut links: Vec<_> =
        stores.iter().map(|(id, address)| Link::to_store(*id, address)).collect();
    for member in state.membership.statuses() {
        let is_other = !member.client_url.is_empty() && member.name != state.membership.me().name;
        if is_other && member.state() == MemberState::Up {
            links.push(Link::to_scheduler(&member.name, &member.client_url));
            if !member.etcd_url.is_empty() {
                links.push(Link::to_etcd(&member.name, &member.client_url, &member.etcd_url));
            }
        }
    }
    links
}

/// Runs the probes until the future is dropped. Timestamps need none: a leader that cannot reserve them loses its lease.
pub(crate) async fn probe(
    state: Arc<State>,
    directory: PathBuf,
    to_etcd: Security,
    logger: Logger,
) {
    let directories = Vec::from_iter(directory.exists().then_some(directory));
    let me = state.membership.me();
    let own = Link::to_scheduler(&me.name, &me.client_urls.concat());
    let sample_disk = async {
        loop {
            sleep(util::disk::TICK).await;
            state.prober.disk.tick(util::disk::TICK);
        }
    };
    tokio::join!(
        state.prober.run(&own, &directories, &logger, drop),
        state.prober.links.probe(&state.security, &to_etcd),
        sample_disk,
    );
}

/// Sets the voters of a single scheduler, before it takes its first timestamp.
pub(crate) fn prepare_single(state: &State, stores: &[proto::metapb::Store]) {
    state.membership.set_stores(stores);
    update_servers(state);
}

/// Keeps one task for each other server, and logs new problems, until the future is dropped.
pub(crate) async fn run(state: Arc<State>, has_etcd: bool, logger: Logger) {
    let mut tasks = JoinSet::new();
    let mut polled: BTreeMap<Server, AbortHandle> = BTreeMap::new();
    let mut known = Vec::new();
    while has_etcd && !state.membership.is_loaded() {
        sleep(SCHEDULER_INTERVAL / 10).await;
    }
    loop {
        if !has_etcd {
            state
                .membership
                .set_stores(state.core().cluster.stores.iter().map(|store| &store.meta));
        }
        let servers = update_servers(&state);
        for (_, task) in polled.extract_if(.., |server, _| !servers.contains(server)) {
            task.abort();
        }
        while tasks.try_join_next().is_some() {}
        state.prober.links.set(links(&state));
        for server in servers {
            polled
                .entry(server)
                .or_insert_with_key(|server| tasks.spawn(poll(Arc::clone(&state), server.clone())));
        }
        sleep(SCHEDULER_INTERVAL).await;
        let problems = problems(&state);
        for problem in problems.iter().filter(|problem| !known.contains(&problem.kind)) {
            warn!(logger, "this scheduler {}", problem.text);
        }
        known = problems.iter().map(|problem| problem.kind).collect();
    }
}

async fn poll(state: Arc<State>, server: Server) {
    let mut client = ServerClient::new(&server.address, &state.security);
    loop {
        let sent = state.clock.now();
        if let Ok(info) = client.info().await {
            state.clocks().add_sample(&server.address, info.wall_ms, sent, state.clock.now());
        }
        sleep(server.interval).await;
    }
}

/// Returns what a running scheduler knows about itself.
pub(crate) fn describe(state: &State) -> ServerInfoResponse {
    let membership = &state.membership;
    let activity = match membership.leader(state.clock.now()) {
        Some(leader) if leader == *membership.me() => "leads".to_owned(),
        Some(leader) => format!("follows {}", leader.name),
        None => "knows no leader".to_owned(),
    };
    let schedulers = membership.statuses().into_iter().map(|member| member.client_url);
    let servers =
        schedulers.filter(|url| !url.is_empty()).chain(membership.stores().into_values()).collect();
    let report = Some(state.prober.report());
    ServerInfoResponse {
        activity,
        servers,
        problems: problems(state),
        report,
        ..Default::default()
    }
}

fn problems(state: &State) -> Vec<ServerProblem> {
    let own = Time::of(state.clock.as_ref());
    let mut found = state.prober.problems();
    if let Some(read) = state.membership.last_read() {
        if !read.is_intact {
            found.push(problem(ProblemKind::MetadataDamaged, "has corrupt metadata in its etcd"));
        }
        if own.now.since(read.at) > STALLED_AFTER {
            found.push(problem(ProblemKind::MetadataStalled, "cannot read from its etcd"));
        }
    }
    let time = state.time_of_day().earliest();
    if state.tso().overdue(time) > STALLED_AFTER {
        found.push(problem(ProblemKind::MetadataStalled, "cannot write its metadata"));
    }
    let physical = state.tso().physical(time);
    if let Some((physical, agreed)) = physical.zip(state.time_of_day().agreed()) {
        let lead = Duration::from_millis(physical.saturating_sub(agreed));
        if lead > LEAD_MAX {
            let text =
                format!("issues timestamps {} hours ahead of the clocks", lead.as_secs() / 3600);
            found.push(problem(ProblemKind::TimestampsAhead, text));
        }
    }
    if let Some(first) = state.core().cluster.comparisons.different.first() {
        found.push(problem(
            ProblemKind::ReplicasDiffer,
            format!("has recorded that {}", first.difference),
        ));
    }
    let me = state.membership.me().client_urls.concat();
    let mut clocks = state.clocks();
    if clocks.read(own).agreed().is_none() {
        found.push(problem(ProblemKind::ClockOffset, "finds no majority of clocks that agree"));
    }
    for (server, offset_ms) in clocks.outliers(&me, own) {
        let offset =
            Period::secs(u64::try_from((offset_ms.abs() + 500) / 1000).unwrap_or(u64::MAX));
        let direction = if offset_ms > 0 { "ahead" } else { "behind" };
        found.push(problem(
            ProblemKind::ClockOffset,
            format!("finds the clock of {server} {offset} {direction}"),
        ));
    }
    found
}
