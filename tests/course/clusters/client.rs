//! The test client: it finds a region and its leader, sends a command, and retries.

use std::fmt;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, KeyRange, Op, WriteBatch};
use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};
use raftstore::{
    Admin, AdminResponse, Command, CommandResponse, CommandResult, Header, LocalRead, RegionError,
    RegionSnapshot,
};
use test_support::stores::scheduler::Operator;
use util::reply::Reply;

use crate::cluster::{Cluster, millis};

/// The response of a store, or `None` after a timeout.
pub(crate) type RequestResult = Option<Result<CommandResponse, RegionError>>;

/// Timeout of one request to a store.
const COMMAND_LIMIT: Duration = Duration::from_secs(1);

/// How long a client retries.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// Pause before a client tries another store, so that it cannot keep a core busy.
const NEXT_STORE: Duration = millis(1);

/// Pause before a client looks up the region again.
const NEXT_TRY: Duration = millis(100);

impl Cluster {
    /// Returns the region of a key, as the scheduler knows it.
    pub(crate) async fn region(&self, key: &str) -> Region {
        let found = self.find_region(key).await;
        found.unwrap_or_else(|| panic!("The regions cover all keys, but none reports {key:?}."))
    }

    /// Like `region`, but may return `None`. The scheduler learns of a new region only after that region has elected a
    /// leader, which can take long on an unreliable network.
    async fn find_region(&self, key: &str) -> Option<Region> {
        let look = || self.scheduler().region_by_key(key.as_bytes());
        self.poll_within(millis(2000), millis(20), look).await
    }

    /// Returns the leader of a region, as the scheduler knows it.
    pub(crate) async fn leader(&self, region: u64) -> Peer {
        let look = || self.scheduler().leader(region.into());
        let found = self.poll_within(REQUEST_LIMIT, millis(10), look);
        found.await.unwrap_or_else(|| {
            panic!(
                "A majority elects a leader, but region {region} has none after {REQUEST_LIMIT:?}."
            )
        })
    }

    /// Sends a command to one store now. The timeout begins when the caller waits for the response.
    pub(crate) fn send(
        &self,
        store: StoreId,
        header: Header,
        command: Command,
    ) -> impl Future<Output = RequestResult> {
        let (reply, response) = Reply::new();
        let asked = Described(command.clone());
        self.note(|| format!("a client asks store {store}: {asked}"));
        self.backend().command(store, header, command, reply);
        async move {
            let result = self.timeout(COMMAND_LIMIT, response).await;
            let result = result.map(|CommandResult(result)| result);
            self.note(|| format!("store {store}, asked to {asked}: {}", describe(&result)));
            result
        }
    }

    /// Sends a command to the leader of a region, and follows leader changes until the time limit. An epoch
    /// mismatch is returned to the caller.
    pub(crate) async fn ask_leader(
        &self,
        region: &Region,
        command: Command,
        limit: Duration,
    ) -> RequestResult {
        let until = self.now() + limit;
        let mut leader = self.leader(region.id).await;
        while self.now() < until {
            let header = header(region, leader);
            let result = self.send(leader.store_id.into(), header, command.clone()).await;
            leader = match self.next_leader(region, leader, result) {
                ControlFlow::Break(result) => return Some(result),
                ControlFlow::Continue(next) => next,
            };
            self.sleep(NEXT_STORE).await;
        }
        None
    }

    /// Returns the peer to try next, or the response.
    fn next_leader(
        &self,
        region: &Region,
        asked: Peer,
        result: RequestResult,
    ) -> ControlFlow<Result<CommandResponse, RegionError>, Peer> {
        let known = self.scheduler().leader(region.region_id()).unwrap_or(asked);
        match result {
            None if known == asked => {
                let any = self.chance(|rng| rng.pick(&region.peers).copied());
                ControlFlow::Continue(any.unwrap_or(known))
            }
            None | Some(Err(RegionError::StaleCommand)) => ControlFlow::Continue(known),
            Some(Err(RegionError::NotLeader { leader, .. })) => {
                ControlFlow::Continue(leader.unwrap_or(known))
            }
            Some(result) => ControlFlow::Break(result),
        }
    }

    /// Sends a command to the region of a key until it is done.
    pub(crate) async fn request(&self, key: &str, command: Command) -> CommandResponse {
        let began = self.now();
        let mut last = None;
        for attempt in 0.. {
            if attempt >= 10 && self.now() >= began + REQUEST_LIMIT {
                break;
            }
            let Some(region) = self.find_region(key).await else { continue };
            match self.ask_leader(&region, command.clone(), REQUEST_LIMIT).await {
                Some(Ok(done)) => return done,
                other => last = other,
            }
            self.sleep(NEXT_TRY).await;
        }
        self.went_wrong_at(began + COMMAND_LIMIT);
        panic!(
            "A region with a majority responds to every command, but for {:.0?} a client could not {}.\n\
             The last result: {}.",
            self.now().saturating_sub(began),
            Described(command),
            describe(&last),
        );
    }

    pub(crate) async fn put_cf(&self, cf: Cf, key: &str, value: &str) {
        let done = self.request(key, put(cf, key, value)).await;
        assert!(matches!(done, CommandResponse::Written), "unexpected response to a put: {done:?}");
    }

    pub(crate) async fn put(&self, key: &str, value: &str) {
        self.put_cf(Cf::Default, key, value).await;
    }

    pub(crate) async fn delete_cf(&self, cf: Cf, key: &str) {
        let mut batch = WriteBatch::new();
        batch.delete(cf, bytes(key));
        let done = self.request(key, Command::Write(batch)).await;
        assert!(
            matches!(done, CommandResponse::Written),
            "unexpected response to a delete: {done:?}"
        );
    }

    pub(crate) async fn delete(&self, key: &str) {
        self.delete_cf(Cf::Default, key).await;
    }

    /// Reads a key through the log.
    pub(crate) async fn get(&self, key: &str) -> Option<String> {
        let snapshot = self.log_read(key).await;
        let value = snapshot.snapshot.get(Cf::Default, key.as_bytes()).expect("the disk works");
        value.map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    /// Returns a snapshot of the region of a key, read through the log.
    async fn log_read(&self, key: &str) -> RegionSnapshot {
        let done = self.request(key, get(key)).await;
        done.into_snapshot().expect("a read returns a snapshot")
    }

    /// Returns the values of all keys in `[start, end)`, region by region.
    pub(crate) async fn scan(&self, start: &str, end: &str) -> Vec<String> {
        let mut values = Vec::new();
        let mut key = bytes(start);
        let end = bytes(end);
        while key < end {
            let snapshot = self.snapshot(std::str::from_utf8(&key).expect("keys are text")).await;
            assert!(
                snapshot.region.contains(&key),
                "a snapshot of {:?} for {key:?}",
                snapshot.region
            );
            let until = match &snapshot.region.end_key {
                here if here.is_empty() => &end,
                here => here.min(&end),
            };
            let range = KeyRange::new(&key, until);
            let mut cursor = snapshot.snapshot.cursor(Cf::Default, range).expect("the disk works");
            let mut is_valid = cursor.seek_to_first().expect("the disk works");
            while is_valid {
                values.push(String::from_utf8_lossy(cursor.value()).into_owned());
                is_valid = cursor.next().expect("the disk works");
            }
            if snapshot.region.end_key.is_empty() {
                break;
            }
            key = snapshot.region.end_key.clone();
        }
        values
    }

    /// Returns a snapshot of the region of a key, by a random method: log read, `ReadIndex`, or lease read.
    async fn snapshot(&self, key: &str) -> RegionSnapshot {
        let way = self.chance(|rng| rng.below(3));
        for _ in 0..50 {
            if way == 0 {
                break;
            }
            let Some(region) = self.find_region(key).await else { break };
            let leader = self.leader(region.id).await;
            if way == 2
                && let LocalRead::Served(Ok(snapshot)) =
                    self.backend().read(leader.store_id.into(), &header(&region, leader))
            {
                return snapshot;
            }
            match self.ask_leader(&region, Command::Read, REQUEST_LIMIT).await {
                Some(Ok(CommandResponse::Read(snapshot))) => return snapshot,
                Some(_) => self.sleep(NEXT_TRY).await,
                // A read through the log tries for longer, and then fails the test.
                None => break,
            }
        }
        self.log_read(key).await
    }

    /// Returns the command that splits a region at a key.
    pub(crate) fn split(&self, region: &Region, key: impl AsRef<[u8]>) -> Command {
        let new_region = RegionId::new(self.scheduler().next_id());
        let new_peers = region.peers.iter().map(|_| self.scheduler().next_id().into()).collect();
        let key = Bytes::copy_from_slice(key.as_ref());
        Command::Admin(Admin::Split { key, new_region, new_peers })
    }

    /// Sends commands to the leader of a region at the same instant, and returns their results.
    pub(crate) async fn ask_together<const N: usize>(
        &self,
        region: &Region,
        commands: [Command; N],
    ) -> Vec<RequestResult> {
        let leader = self.leader(region.id).await;
        let sent = commands
            .map(|command| self.send(leader.store_id.into(), header(region, leader), command));
        let mut results = Vec::new();
        for response in sent {
            results.push(response.await);
        }
        results
    }

    /// Requests a leader transfer once. The response is immediate, because nothing is replicated.
    async fn transfer_leader(&self, region: RegionId, to: Peer) {
        let Some(region) = self.scheduler().region_by_id(region) else { return };
        let command = Command::Admin(Admin::TransferLeader { to });
        match self.ask_leader(&region, command, REQUEST_LIMIT).await {
            // A rejection means that a transfer is already in progress, or that the region has changed.
            Some(
                Ok(CommandResponse::Admin(AdminResponse::TransferLeader))
                | Err(RegionError::Busy(_) | RegionError::EpochNotMatch { .. }),
            ) => {}
            other => panic!("unexpected response to a leader transfer: {other:?}"),
        }
    }

    /// Transfers the leadership to this peer.
    pub(crate) async fn must_transfer_leader(&self, region: u64, to: Peer) {
        let region = RegionId::new(region);
        let until = self.now() + REQUEST_LIMIT;
        while self.scheduler().leader(region) != Some(to) {
            assert!(
                self.now() < until,
                "A leader transfer succeeds, but peer {} does not become leader of region {region}.",
                to.id
            );
            self.transfer_leader(region, to).await;
            self.sleep(millis(10)).await;
        }
    }

    /// Adds a peer to a region.
    pub(crate) async fn must_add_peer(&self, region: u64, peer: Peer) {
        self.must_add_peer_within(REQUEST_LIMIT, region.into(), peer).await;
    }

    /// Removes a peer from a region.
    pub(crate) async fn must_remove_peer(&self, region: u64, peer: Peer) {
        self.must_remove_peer_within(REQUEST_LIMIT, region.into(), peer).await;
    }

    /// Adds a peer to a region, within a time limit.
    pub(crate) async fn must_add_peer_within(&self, limit: Duration, region: RegionId, peer: Peer) {
        self.scheduler().set_operator(region, Operator::AddPeer(peer));
        let is_there =
            || self.scheduler().region_by_id(region)?.peers.contains(&peer).then_some(());
        let done = self.poll_within(limit, millis(10), is_there).await;
        assert!(
            done.is_some(),
            "A membership change is applied and reported, but region {region} still lacks {peer:?}.\n\
             The scheduler knows {:?}.",
            self.scheduler_view(region)
        );
    }

    /// Removes a peer from a region, within a time limit.
    pub(crate) async fn must_remove_peer_within(
        &self,
        limit: Duration,
        region: RegionId,
        peer: Peer,
    ) {
        self.scheduler().set_operator(region, Operator::RemovePeer(peer));
        let is_gone = || {
            let known = self.scheduler().region_by_id(region)?;
            (!known.peers.contains(&peer)).then_some(())
        };
        let done = self.poll_within(limit, millis(10), is_gone).await;
        assert!(
            done.is_some(),
            "A membership change is applied and reported, but region {region} still has {peer:?}.\n\
             The scheduler knows {:?}.",
            self.scheduler_view(region)
        );
    }

    fn scheduler_view(&self, region: RegionId) -> (Option<Region>, Option<Peer>) {
        (self.scheduler().region_by_id(region), self.scheduler().leader(region))
    }
}

/// Displays a command.
struct Described(Command);

impl fmt::Display for Described {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Command::Write(batch) => batch.ops().iter().try_for_each(|op| match op {
                Op::Put { key, .. } => write!(f, "put \"{}\"", key.escape_ascii()),
                Op::Delete { key, .. } | Op::DeleteRange { start: key, .. } => {
                    write!(f, "delete \"{}\"", key.escape_ascii())
                }
            }),
            Command::LogRead { .. } => f.write_str("read through the log"),
            Command::Read => f.write_str("read"),
            Command::Admin(admin) => write!(f, "execute {admin:?}"),
        }
    }
}

fn describe(result: &RequestResult) -> String {
    match result {
        None => "no response in time".to_owned(),
        Some(Ok(_)) => "done".to_owned(),
        Some(Err(error)) => error.to_string(),
    }
}

/// Returns a command that writes one key.
pub(crate) fn put(cf: Cf, key: &str, value: &str) -> Command {
    let mut batch = WriteBatch::new();
    batch.put(cf, bytes(key), bytes(value));
    Command::Write(batch)
}

/// Returns a command that reads one key through the log.
pub(crate) fn get(key: &str) -> Command {
    Command::LogRead { keys: vec![bytes(key)] }
}

pub(crate) fn header(region: &Region, leader: Peer) -> Header {
    Header { region: region.region_id(), peer: Some(leader), epoch: region.epoch(), term: 0 }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
