//! Polls the other servers for their clocks, and finds the schedulers that this one does not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::tinykvext::{MemberState, ProblemKind, ServerInfoResponse, ServerProblem};
use rpc::diagnostics::{InfoError, ServerClient};
use rpc::dial;
use server_common::problem;
use slog::{Logger, warn};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use util::clock::Instant;
use util::units::Period;

use crate::state::State;
use crate::tso::Time;

/// The problems that [`describe`] reports.
pub(crate) const PROBLEMS: [ProblemKind; 4] = [
    ProblemKind::MetadataDamaged,
    ProblemKind::MetadataStalled,
    ProblemKind::LinkCut,
    ProblemKind::ClockOffset,
];

const SCHEDULER_INTERVAL: Duration = Duration::from_millis(250);
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// A running scheduler is unreachable if all requests have failed for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The metadata is stalled if no read or no write has ended for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// With fewer schedulers, the machines of the stores also vote on the time.
const VOTERS_MIN: usize = 3;

/// Another server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    address: String,
    /// The name, if it is a scheduler that is registered as running.
    running: Option<String>,
    interval: Duration,
}

/// Returns the other servers, and tells the clock quorum which of them vote.
fn update_servers(state: &State) -> BTreeSet<Server> {
    let own = state.membership.me().client_urls.concat();
    let mut servers = BTreeSet::new();
    for member in state.membership.statuses() {
        if !member.client_url.is_empty() && member.name != state.membership.me().name {
            let running = (member.state() == MemberState::Up).then_some(member.name);
            servers.insert(Server {
                address: member.client_url,
                running,
                interval: SCHEDULER_INTERVAL,
            });
        }
    }
    let stores = state.membership.stores();
    let mut voters: Vec<&str> = servers.iter().map(|server| server.address.as_str()).collect();
    if voters.len() + 1 < VOTERS_MIN {
        let mut machines: BTreeSet<_> = voters.iter().map(|url| dial::machine(url)).collect();
        machines.extend([dial::machine(&own), "localhost"]);
        voters.extend(
            stores.iter().map(String::as_str).filter(|store| machines.insert(dial::machine(store))),
        );
    }
    state.clocks().set_voters(Some(voters.into_iter().map(str::to_owned).collect()));
    servers.extend(stores.into_iter().map(|address| Server {
        address,
        running: None,
        interval: STORE_INTERVAL,
    }));
    servers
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
        for name in state.membership.unreachable() {
            if servers.iter().all(|server| server.running.as_ref() != Some(&name)) {
                state.membership.set_reachable(&name, true);
            }
        }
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
    let mut first_failure: Option<Instant> = None;
    loop {
        let sent = state.clock.now();
        let response = client.info().await;
        let now = state.clock.now();
        if let Ok(info) = &response {
            state.clocks().add_sample(&server.address, info.wall_ms, sent, now);
        }
        // One failure is not enough, however long it took: this process may have been suspended.
        let has_failed = matches!(response, Err(InfoError::Unreachable(_)));
        let is_cut =
            has_failed && first_failure.is_some_and(|first| now.since(first) >= UNREACHABLE_AFTER);
        first_failure = has_failed.then(|| first_failure.unwrap_or(sent));
        if let Some(name) = &server.running {
            state.membership.set_reachable(name, !is_cut);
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
    let servers = schedulers.filter(|url| !url.is_empty()).chain(membership.stores()).collect();
    ServerInfoResponse { activity, servers, problems: problems(state), ..Default::default() }
}

fn problems(state: &State) -> Vec<ServerProblem> {
    let own = Time::of(state.clock.as_ref());
    let mut found = Vec::new();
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
    for name in state.membership.unreachable() {
        found.push(problem(ProblemKind::LinkCut, format!("does not reach the scheduler {name}")));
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
