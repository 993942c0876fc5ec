//! The simulated schedulers, etcd, network and time.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, TxnRequest, TxnResponse,
};
use proto::schedulerpb::Member;
use server_common::{Failure, LiveSettings};
use slog::{Discard, Logger, o};
use tokio::sync::oneshot;
use tonic::Status;
use util::Rng;
use util::clock::{Clock, Instant};
use util::metrics::Registry;
use util::shutdown::Stop;
use util::worker::{Inline, Tasks};

use super::clients::Clients;
use super::etcd::EtcdModel;
use crate::metadata::replicated::{Candidate, Etcd, EtcdClient, EtcdMetadataStore, RpcResult};
use crate::metadata::writer::{MetadataWriter, Task};
use crate::schedule::config::Config;
use crate::schedule::core::Core;
use crate::state::State;
use crate::state::member::Membership;
use crate::state::metrics::SchedulerMetrics;
use crate::time::tso::Tso;

/// Number of schedulers.
const SCHEDULERS: usize = 3;

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The id of the cluster.
const CLUSTER: u64 = 7;

/// The simulation, shared by all participants.
#[derive(Clone)]
pub(super) struct Simulation(Arc<Mutex<Inner>>);

// `Clock` requires this. A panic ends the test, so the state is never observed afterwards.
impl std::panic::RefUnwindSafe for Simulation {}

struct Inner {
    rng: Rng,
    now: Duration,
    etcd: EtcdModel,
    in_flight: Vec<InFlight>,
    processes: Vec<Process>,
    clients: Clients,
    is_healed: bool,
    /// The nesting depth of [`Simulation::meanwhile`].
    depth: u32,
    /// The shortest lease of a leader.
    ttl: Duration,
}

/// The machine of a scheduler.
#[derive(Default)]
struct Process {
    /// How far the wall clock is off, in milliseconds.
    wall: i64,
    is_cut_off: bool,
    /// The scheduler is suspended between two instructions, and may hold a lock.
    is_stopped: bool,
    running: Option<Running>,
}

type Candidacy = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A running scheduler.
struct Running {
    state: Arc<State>,
    tasks: Tasks<Task>,
    /// `None` while the metadata writer is active.
    writer: Option<Inline<MetadataWriter>>,
    candidacy: Option<Candidacy>,
    _stop: Stop,
}

/// A request on its way to etcd, or a response on its way back.
struct InFlight {
    from: usize,
    leg: Leg,
}

/// The effect of a request when it reaches etcd.
type Arrive = Box<dyn FnOnce(&mut EtcdModel, Instant) -> Deliver + Send>;

enum Leg {
    ToEtcd(Arrive),
    FromEtcd(Deliver),
}

type Deliver = Box<dyn FnOnce() + Send>;

/// The clock of a machine. The simulation can suspend a scheduler that reads it.
#[derive(Clone)]
struct ProcessClock(Simulation, usize);

impl Clock for ProcessClock {
    fn now(&self) -> Instant {
        self.0.maybe_suspend(self.1);
        Instant::from_start(self.0.lock().now)
    }

    fn wall(&self) -> Duration {
        let inner = self.0.lock();
        let since_1970 = Duration::from_secs(1_000_000_000) + inner.now;
        let off = Duration::from_millis(inner.processes[self.1].wall.unsigned_abs());
        let is_ahead = inner.processes[self.1].wall > 0;
        if is_ahead { since_1970 + off } else { since_1970.saturating_sub(off) }
    }
}

/// The connection of one scheduler to etcd.
#[derive(Clone)]
struct EtcdConnection(Simulation, usize);

impl EtcdConnection {
    async fn call<T: Send + 'static>(
        &self,
        execute: impl FnOnce(&mut EtcdModel, Instant) -> RpcResult<T> + Send + 'static,
    ) -> RpcResult<T> {
        let (sender, receiver) = oneshot::channel();
        let there = |etcd: &mut EtcdModel, now: Instant| -> Deliver {
            let response = execute(etcd, now);
            Box::new(move || drop(sender.send(response)))
        };
        let asked = {
            let mut inner = self.0.lock();
            inner.in_flight.push(InFlight { from: self.1, leg: Leg::ToEtcd(Box::new(there)) });
            inner.now
        };
        let mut receiver = pin!(receiver);
        let late = || Err(Status::deadline_exceeded("no response in time"));
        std::future::poll_fn(|context| match receiver.as_mut().poll(context) {
            Poll::Ready(Ok(response)) => Poll::Ready(response),
            Poll::Ready(Err(_)) => Poll::Ready(Err(Status::unavailable("the request was lost"))),
            Poll::Pending if self.0.lock().now > asked + REQUEST_TIMEOUT => Poll::Ready(late()),
            Poll::Pending => Poll::Pending,
        })
        .await
    }
}

/// Hides a key of a read, or flips a bit of its value, as a corrupt member of etcd would.
fn corrupt(response: &mut TxnResponse, rng: &mut Rng) {
    let first = response.responses.first_mut().and_then(|first| first.response.as_mut());
    let Some(Response::ResponseRange(range)) = first else { return };
    let mut below = |end: usize| usize::try_from(rng.below(end.max(1) as u64)).unwrap();
    let index = below(range.kvs.len());
    let Some(kv) = range.kvs.get_mut(index) else { return };
    let mut value = kv.value.to_vec();
    if let Some(byte) = value.get_mut(below(2 * kv.value.len())) {
        *byte ^= 1 << below(8);
        kv.value = value.into();
    } else {
        range.kvs.remove(index);
    }
}

impl Etcd for EtcdConnection {
    async fn txn(&self, request: TxnRequest) -> RpcResult<TxnResponse> {
        let mut response = self.call(move |etcd, _| etcd.txn(request)).await?;
        let mut inner = self.0.lock();
        if !inner.is_healed && inner.rng.chance(1, 50) {
            corrupt(&mut response, &mut inner.rng);
        }
        Ok(response)
    }

    fn switch_member(&self) {}

    async fn grant(&self, request: LeaseGrantRequest) -> RpcResult<LeaseGrantResponse> {
        let (id, ttl) = self.call(move |etcd, now| Ok(etcd.grant(request.ttl, now))).await?;
        Ok(LeaseGrantResponse { id, ttl, ..LeaseGrantResponse::default() })
    }

    async fn renew(&self, request: LeaseKeepAliveRequest) -> RpcResult<LeaseKeepAliveResponse> {
        let ttl = self.call(move |etcd, now| Ok(etcd.renew(request.id, now))).await?;
        Ok(LeaseKeepAliveResponse { header: None, id: request.id, ttl })
    }

    async fn revoke(&self, request: LeaseRevokeRequest) -> RpcResult<()> {
        self.call(move |etcd, _| {
            etcd.revoke(request.id);
            Ok(())
        })
        .await
    }

    async fn pause(&self, time: Duration) {
        let end = self.0.lock().now + time;
        let is_over = || self.0.lock().now >= end;
        std::future::poll_fn(|_| if is_over() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        loop {
            if let Poll::Ready(response) =
                call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return response;
            }
            self.0.meanwhile();
        }
    }
}

impl Simulation {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let ttl = *rng.pick(&[1000, 2000, 3000].map(Duration::from_millis)).unwrap();
        let clients = Clients::new(rng.fork("clients"));
        Simulation(Arc::new(Mutex::new(Inner {
            rng,
            now: Duration::from_secs(1),
            etcd: EtcdModel::default(),
            in_flight: Vec::new(),
            processes: (0..SCHEDULERS).map(|_| Process::default()).collect(),
            clients,
            is_healed: false,
            depth: 0,
            ttl,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Ends the simulation. Returns how many requests for timestamps succeeded, and how often the scheduler
    /// that issues them changed.
    pub(super) fn end(self) -> (u64, u64) {
        // The processes refer to the simulation, and the simulation to the processes. They are dropped without
        // its lock.
        let processes = std::mem::take(&mut self.lock().processes);
        drop(processes);
        let inner = self.lock();
        (inner.clients.given, inner.clients.changes)
    }

    /// Lets the others continue while one scheduler waits.
    fn meanwhile(&self) {
        self.lock().depth += 1;
        self.step();
        self.lock().depth -= 1;
    }

    /// Suspends a scheduler that reads its clock, with a small probability.
    fn maybe_suspend(&self, who: usize) {
        let steps = {
            let mut inner = self.lock();
            if inner.is_healed || inner.depth > 3 || !inner.rng.chance(1, 200) {
                return;
            }
            inner.processes[who].is_stopped = true;
            inner.rng.below(300)
        };
        for _ in 0..steps {
            self.meanwhile();
        }
        self.lock().processes[who].is_stopped = false;
    }

    /// Simulates one event.
    pub(super) fn step(&self) {
        let (what, who) = {
            let mut inner = self.lock();
            (inner.rng.below(100), usize::try_from(inner.rng.below(SCHEDULERS as u64)).unwrap())
        };
        match what {
            0..25 => self.pass(),
            25..50 => self.carry(),
            50..65 => self.poll(who),
            65..78 => self.keep(who),
            78..99 => self.ask(who),
            _ => self.disturb(who),
        }
    }

    /// Advances the time, in most cases by little.
    fn pass(&self) {
        let mut inner = self.lock();
        let most = if inner.rng.chance(1, 50) && !inner.is_healed { 3000 } else { 20 };
        let millis = inner.rng.below(most);
        inner.now += Duration::from_millis(millis);
        // A real etcd expires leases with a delay, and never early.
        if inner.is_healed || inner.rng.chance(1, 3) {
            let now = Instant::from_start(inner.now);
            inner.etcd.expire(now);
        }
    }

    /// Delivers or loses a request or a response.
    fn carry(&self) {
        let mut inner = self.lock();
        let count = inner.in_flight.len() as u64;
        if count == 0 {
            return;
        }
        let place = usize::try_from(inner.rng.below(count)).unwrap();
        let from = inner.in_flight[place].from;
        if inner.processes[from].is_cut_off {
            return;
        }
        let InFlight { leg, .. } = inner.in_flight.swap_remove(place);
        if !inner.is_healed && inner.rng.chance(1, 40) {
            return;
        }
        match leg {
            Leg::ToEtcd(execute) => {
                let inner = &mut *inner;
                let now = Instant::from_start(inner.now);
                let deliver = execute(&mut inner.etcd, now);
                inner.in_flight.push(InFlight { from, leg: Leg::FromEtcd(deliver) });
            }
            Leg::FromEtcd(deliver) => deliver(),
        }
    }

    /// Takes a part of a scheduler that can continue now.
    fn take<T>(&self, who: usize, part: impl FnOnce(&mut Running) -> Option<T>) -> Option<T> {
        let mut inner = self.lock();
        let process = &mut inner.processes[who];
        if process.is_stopped { None } else { part(process.running.as_mut()?) }
    }

    fn give(&self, who: usize, part: impl FnOnce(&mut Running)) {
        let mut inner = self.lock();
        part(inner.processes[who].running.as_mut().expect("an active scheduler must not crash"));
    }

    /// Continues the election of a scheduler.
    fn poll(&self, who: usize) {
        let Some(mut candidacy) = self.take(who, |running| running.candidacy.take()) else {
            return;
        };
        let polled = candidacy.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "the election runs until it is stopped");
        self.give(who, |running| running.candidacy = Some(candidacy));
    }

    /// Runs the metadata writer of a scheduler.
    fn keep(&self, who: usize) {
        let Some(mut writer) = self.take(who, |running| running.writer.take()) else { return };
        if !writer.step() {
            writer.tick();
        }
        self.give(who, |running| running.writer = Some(writer));
    }

    /// Sends a client's request to a scheduler.
    fn ask(&self, who: usize) {
        let parts =
            |running: &mut Running| Some((Arc::clone(&running.state), running.tasks.clone()));
        let Some((state, tasks)) = self.take(who, parts) else { return };
        let request = self.lock().clients.next_request();
        // The scheduler reads its clock, which needs the lock of the simulation.
        let response = request.ask(&state, &tasks);
        self.lock().clients.check(who, request, response);
    }

    /// Causes or ends a fault.
    fn disturb(&self, who: usize) {
        let (what, is_up) = {
            let mut inner = self.lock();
            let kinds = if inner.is_healed { 1 } else { 12 };
            let what = inner.rng.below(kinds);
            (what, inner.processes[who].running.is_some())
        };
        match what {
            _ if !is_up => self.start(who),
            1 => self.crash(who),
            2 | 3 => {
                let mut inner = self.lock();
                let is_cut_off = inner.processes[who].is_cut_off;
                inner.processes[who].is_cut_off = !is_cut_off;
            }
            4 | 5 => {
                let mut inner = self.lock();
                let far = *inner.rng.pick(&[10, 5_000, 100_000_000]).unwrap();
                let off = i64::try_from(inner.rng.below(2 * far)).unwrap();
                inner.processes[who].wall = off - i64::try_from(far).unwrap();
            }
            _ => {}
        }
    }

    fn start(&self, who: usize) {
        let etcd = EtcdConnection(self.clone(), who);
        let clock: Arc<dyn Clock> = Arc::new(ProcessClock(self.clone(), who));
        let (rng, ttl, now) = {
            let mut inner = self.lock();
            (Rng::new(inner.rng.next_u64()), inner.ttl, Instant::from_start(inner.now))
        };
        let core = Core::new(Config::default(), rng, now);
        let tso = Tso::new(Duration::from_secs(3));
        let me = Member { name: format!("s{who}"), member_id: who as u64 + 1, ..Member::default() };
        let membership = Membership::new(me);
        let metrics = SchedulerMetrics::new(&Registry::new("test"));
        let state = Arc::new(State::new(CLUSTER, clock, membership, core, tso, metrics));
        let stop = Stop::new();
        let logger = Logger::root(Discard, o!());
        let failure = Arc::new(Failure::new(stop.trigger()));
        let client = EtcdClient::new(etcd, CLUSTER);
        let store = Arc::new(EtcdMetadataStore::new(client, Arc::clone(&state), ttl));
        let metadata = Arc::clone(&store) as Arc<_>;
        let writer =
            MetadataWriter::new(Arc::clone(&state), metadata, None, failure, 3, logger.clone());
        let (tasks, writer) = Inline::new(64, writer);
        let own = Arc::clone(&state);
        let recording = tasks.clone();
        let candidate = Candidate {
            store,
            state: own,
            writer: recording,
            settings: LiveSettings::default(),
            logger,
        };
        let candidacy: Candidacy = Box::pin(candidate.run(stop.stopping()));
        let writer = Some(writer);
        let candidacy = Some(candidacy);
        let running = Running { state, tasks, writer, candidacy, _stop: stop };
        self.lock().processes[who].running = Some(running);
    }

    /// Crashes a scheduler, unless one of its parts is active.
    fn crash(&self, who: usize) {
        let is_still = |running: &mut Running| {
            (running.writer.is_some() && running.candidacy.is_some()).then_some(())
        };
        if self.take(who, is_still).is_none() {
            return;
        }
        let ended = self.lock().processes[who].running.take();
        // Requests in progress continue. The scheduler is dropped without the lock of the simulation.
        drop(ended);
    }

    /// Ends all faults.
    pub(super) fn heal(&self) {
        let mut inner = self.lock();
        inner.is_healed = true;
        for process in &mut inner.processes {
            process.is_cut_off = false;
        }
    }

    /// Runs the simulation until all kinds of requests succeed, and checks that this does not take longer than
    /// `most`.
    pub(super) fn until_all_is_served(&self, most: Duration) {
        let end = {
            let mut inner = self.lock();
            inner.clients.reset_served();
            inner.now + most
        };
        while !self.lock().clients.has_all() {
            assert!(self.lock().now < end, "requests fail {most:?} after the last fault");
            self.step();
        }
    }
}
