//! Plays a script in simulated time. A message takes a millisecond, unless the script says otherwise.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use rpc::Config;
use rpc::failure::Failure;
use rpc::keys::encode;
use test_support::executor::{Executor, Time};
use test_support::property::enforce;
use test_support::trace::{Kind, Recording};
use tinykv_client::Client;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use util::Rng;

use crate::judge::{Judge, LOCK_TTL_MS, Report};
use crate::link::{Call, Link, connect};
use crate::narrator::Narrator;
use crate::script::{ACCOUNTS, ELECTION_MS, Fault, Name, Step, Work};
use crate::store::Store;
use crate::{serve, work};

const LATENCY: Duration = Duration::from_millis(1);

/// All clients have given up by then.
const LIMIT: Duration = Duration::from_mins(10);

/// The client that reads all keys at the end.
pub const LAST_READER: Name = 'Z';

/// What the clients of a run have done.
pub struct Outcome<'a> {
    judge: &'a Judge,
    requests: &'a BTreeMap<Name, u32>,
}

impl Outcome<'_> {
    /// Returns what a client has told its application, unless it has died before.
    pub fn report(&self, client: Name) -> Option<&Report> {
        self.judge.txns.get(&client)?.report.as_ref()
    }

    /// Returns the number of keys in each prewrite that a client has sent.
    pub fn prewrites(&self, client: Name) -> &[usize] {
        &self.judge.txns[&client].prewrites
    }

    /// Returns the number of requests with which a client has resolved locks.
    pub fn resolves(&self, client: Name) -> usize {
        self.judge.txns[&client].resolves
    }

    /// Returns the number of requests with which a client has rolled its own locks back.
    pub fn rollbacks(&self, client: Name) -> usize {
        self.judge.txns[&client].rollbacks
    }

    /// Returns the number of locks that a client has left to the last reader.
    pub fn locks_left(&self, client: Name) -> usize {
        self.judge.txns[&client].locks_left
    }

    /// Returns whether the store has aborted a request of a client.
    pub fn was_aborted(&self, client: Name) -> bool {
        self.judge.txns[&client].was_aborted
    }

    /// Returns the number of requests that a client has sent, without its heartbeats.
    pub fn requests(&self, client: Name) -> u32 {
        self.requests[&client]
    }
}

/// What the network does with a request and its response.
#[derive(Default)]
struct Fate {
    /// The request as the trace names it, such as `A 3`.
    label: String,
    is_lost: bool,
    loses_response: bool,
    is_aborted: bool,
    delay: Duration,
    repeats_after: Option<Duration>,
}

pub(crate) struct World {
    script: Vec<Step>,
    time: Arc<Time>,
    /// A task belongs to a client, or else to the network.
    executor: Executor<Option<Name>>,
    store: RefCell<Store>,
    judge: RefCell<Judge>,
    narrator: Option<RefCell<Narrator>>,
    requests: RefCell<BTreeMap<Name, u32>>,
    /// The clients that still have a task.
    running: RefCell<BTreeSet<Name>>,
    crashed: RefCell<BTreeSet<Name>>,
    cut_off_until: RefCell<BTreeMap<Name, Duration>>,
    /// Until when the region of each of these keys has no leader.
    leaderless_until: RefCell<BTreeMap<&'static str, Duration>>,
}

/// Drops the tasks at the end of a run, also of one that fails. They would keep the world alive.
struct Tasks<'a>(&'a World);

impl Drop for Tasks<'_> {
    fn drop(&mut self) {
        self.0.executor.clear();
    }
}

/// Plays a script, lets a last reader clean up, and calls `expect`. Panics at the first violation of a rule.
pub(crate) fn play(script: &[Step], recording: Option<Recording>, expect: &dyn Fn(&Outcome<'_>)) {
    let world = World::new(script, recording);
    let _tasks = Tasks(&world);
    for step in script {
        match step.clone() {
            Step::Boundary(key) => world.store.borrow_mut().split(key),
            Step::Begin(name, start_ms, work) => {
                world.start(name, Duration::from_millis(start_ms), work);
            }
            Step::Fault(..) => {}
        }
    }
    world.run_until_quiet();
    enforce(world.judge().on_quiet(&world.crashed.borrow()));

    // By then all regions have leaders, and all locks have expired.
    let healed =
        world.leaderless_until.borrow().values().copied().fold(world.time.now(), Duration::max);
    let later = healed + Duration::from_millis(LOCK_TTL_MS);
    world.start(LAST_READER, later, Work::ReadAll);
    world.run_until_quiet();
    enforce(world.judge().on_last_read(LAST_READER));
    expect(&Outcome { judge: &world.judge.borrow(), requests: &world.requests.borrow() });
}

impl World {
    fn new(script: &[Step], recording: Option<Recording>) -> Rc<Self> {
        let store = Store::new();
        let judge = Judge::new(script, store.records());
        let mut narrator = recording.map(|recording| Narrator::new(script, recording));
        if let Some(narrator) = &mut narrator {
            narrator.draw(&judge);
        }
        Rc::new(World {
            script: script.to_vec(),
            time: Arc::default(),
            executor: Executor::default(),
            store: RefCell::new(store),
            judge: RefCell::new(judge),
            narrator: narrator.map(RefCell::new),
            requests: RefCell::default(),
            running: RefCell::default(),
            crashed: RefCell::default(),
            cut_off_until: RefCell::default(),
            leaderless_until: RefCell::default(),
        })
    }

    pub(crate) fn judge(&self) -> RefMut<'_, Judge> {
        self.judge.borrow_mut()
    }

    fn say(&self, kind: Kind, text: impl FnOnce(&Judge) -> String) {
        if let Some(narrator) = &self.narrator {
            narrator.borrow_mut().say(self.time.now(), kind, text(&self.judge.borrow()));
        }
    }

    fn start(self: &Rc<Self>, name: Name, at: Duration, work: Work) {
        let (client, calls): (Client<Link>, _) =
            connect(&self.time, Config::default(), Rng::new(name.into()));
        self.running.borrow_mut().insert(name);
        self.executor.spawn(Some(name), Rc::clone(self).serve_client(name, calls));
        let world = Rc::clone(self);
        self.executor.spawn(Some(name), async move {
            world.time.sleep_until(at).await;
            work::run(&world, name, &client, &work).await;
        });
    }

    fn run_until_quiet(&self) {
        loop {
            while self.executor.poll_next().is_some() {}
            let Some(next) = self.time.next_timer().filter(|next| *next < LIMIT) else { break };
            self.time.pass_to(next);
        }
        if let Some(name) = self.running.borrow().first() {
            enforce(Judge::unfinished(*name));
        }
    }

    /// Takes what a client returns to its application.
    pub(crate) fn on_return(&self, name: Name, result: Result<Option<Timestamp>, &rpc::Error>) {
        let report =
            Report { result: result.map_err(|error| error.cause().clone()), at: self.time.now() };
        self.say(Kind::Note, |judge| format!("{name} returns: {}", judge.describe_report(&report)));
        enforce(self.judge().on_return(name, report));
    }

    /// Handles the calls of a client until it is gone.
    async fn serve_client(self: Rc<Self>, name: Name, mut calls: UnboundedReceiver<Call>) {
        while let Some(call) = calls.recv().await {
            let world = Rc::clone(&self);
            match call {
                Call::Spawn(task) => self.executor.spawn(Some(name), task),
                Call::Region(key, reply) => {
                    let region = self.store.borrow().region(&key).clone();
                    let leader = region.peers.first().copied();
                    // The client may have stopped waiting.
                    let _ = reply.send((region, leader));
                }
                Call::Timestamp(reply) => {
                    let Some(fate) = self.next_request(name) else { break };
                    self.executor.spawn(None, world.issue_timestamp(name, fate, reply));
                }
                Call::Store(addressed, reply) => {
                    let (context, request) = *addressed;
                    let is_heartbeat = matches!(request, AnyRequest::TxnHeartBeat(_));
                    let fate = if is_heartbeat {
                        Some(self.usual_fate(name))
                    } else {
                        self.next_request(name)
                    };
                    let Some(fate) = fate else { break };
                    self.executor.spawn(None, world.deliver(name, fate, context, request, reply));
                }
            }
        }
        self.running.borrow_mut().remove(&name);
    }

    fn usual_fate(&self, name: Name) -> Fate {
        Fate { label: name.to_string(), is_lost: self.is_cut_off(name), ..Fate::default() }
    }

    fn is_cut_off(&self, name: Name) -> bool {
        self.cut_off_until.borrow().get(&name).is_some_and(|until| self.time.now() < *until)
    }

    /// Counts a request, and injects its faults. Returns `None` if the client dies instead of sending it.
    fn next_request(&self, name: Name) -> Option<Fate> {
        let number = *self.requests.borrow_mut().entry(name).and_modify(|it| *it += 1).or_insert(1);
        let mut fate = Fate { label: format!("{name} {number}"), ..self.usual_fate(name) };
        for step in &self.script {
            let Step::Fault(client, request, fault) = *step else { continue };
            if (client, request) != (name, number) {
                continue;
            }
            self.say(Kind::Fault, |_| step.to_string());
            match fault {
                Fault::Crash => {
                    self.crashed.borrow_mut().insert(name);
                    self.executor.crash(Some(name));
                    return None;
                }
                Fault::LoseRequest => fate.is_lost = true,
                Fault::LoseResponse => fate.loses_response = true,
                Fault::Delay(ms) => fate.delay = Duration::from_millis(ms),
                Fault::Repeat(ms) => fate.repeats_after = Some(Duration::from_millis(ms)),
                Fault::CutOff(ms) | Fault::CutOffAfter(ms) => {
                    self.cut_off_until
                        .borrow_mut()
                        .insert(name, self.time.now() + Duration::from_millis(ms));
                    fate.is_lost |= matches!(fault, Fault::CutOff(_));
                }
                Fault::Split(key) => self.store.borrow_mut().split(key),
                Fault::Election => self.depose_leaders(&ACCOUNTS, ELECTION_MS),
                Fault::Outage(key, ms) => self.depose_leaders(&[key], ms),
                Fault::Abort => fate.is_aborted = true,
            }
        }
        Some(fate)
    }

    fn depose_leaders(&self, keys: &[&'static str], ms: u64) {
        let until = self.time.now() + Duration::from_millis(ms);
        self.leaderless_until.borrow_mut().extend(keys.iter().map(|key| (*key, until)));
        self.store.borrow_mut().change_leaders();
    }

    fn is_leaderless(&self, region: u64) -> bool {
        let store = self.store.borrow();
        let is_affected = |(key, until): (&&str, &Duration)| {
            self.time.now() < *until && store.region(&encode(key.as_bytes())).id == region
        };
        self.leaderless_until.borrow().iter().any(is_affected)
    }

    async fn issue_timestamp(
        self: Rc<Self>,
        name: Name,
        fate: Fate,
        reply: oneshot::Sender<Timestamp>,
    ) {
        if fate.is_lost {
            return self.say(Kind::Note, |_| format!("{}: timestamp, which is lost", fate.label));
        }
        self.time.sleep(LATENCY + fate.delay).await;
        let now_ms = u64::try_from(self.time.now().as_millis()).expect("a run is short");
        let last = *self.judge().timestamps.last().expect("the accounts have a timestamp");
        let ts = last.next().max(Timestamp::from_physical_ms(now_ms));
        self.judge().timestamps.push(ts);
        self.say(Kind::Note, |judge| format!("{}: timestamp => {}", fate.label, judge.show(ts)));
        self.time.sleep(LATENCY).await;
        if !fate.loses_response && !self.is_cut_off(name) {
            let _ = reply.send(ts);
        }
    }

    async fn deliver(
        self: Rc<Self>,
        name: Name,
        fate: Fate,
        context: Context,
        request: AnyRequest,
        reply: oneshot::Sender<Result<AnyResponse, Failure>>,
    ) {
        enforce(self.judge().on_request(name, &request, self.time.now()));
        if fate.is_lost {
            let text = |judge: &Judge| {
                format!("{}: {}, which is lost", fate.label, judge.describe_request(&request))
            };
            return self.say(kind_of(&request), text);
        }
        self.time.sleep(LATENCY + fate.delay).await;
        let response = self.execute(name, &fate, &context, &request);
        self.time.sleep(LATENCY).await;
        if !fate.loses_response && !self.is_cut_off(name) && !reply.is_closed() {
            self.judge().on_response(name, &request, &response, self.time.now());
            let _ = reply.send(response);
        }
        if let Some(pause) = fate.repeats_after {
            self.time.sleep(pause).await;
            let again = Fate { label: format!("{} again", fate.label), ..fate };
            drop(self.execute(name, &again, &context, &request));
        }
    }

    fn execute(
        &self,
        name: Name,
        fate: &Fate,
        context: &Context,
        request: &AnyRequest,
    ) -> Result<AnyResponse, Failure> {
        let response = if self.is_leaderless(context.region_id) {
            Err(Failure::NotLeader { leader: None })
        } else if fate.is_aborted {
            self.judge().on_abort(name, request);
            Ok(serve::abort(request, "the store cannot read the key"))
        } else {
            self.store.borrow().execute(context, request)
        };
        self.say(kind_of(request), |judge| {
            let [request, response] =
                [judge.describe_request(request), judge.describe_response(&response)];
            format!("{}: {request} => {response}", fate.label)
        });
        if !matches!(request, AnyRequest::Get(_)) {
            let verdict =
                self.judge().on_records(name, self.store.borrow().records(), self.time.now());
            if let Some(narrator) = &self.narrator {
                narrator.borrow_mut().draw(&self.judge.borrow());
            }
            enforce(verdict);
        }
        response
    }
}

fn kind_of(request: &AnyRequest) -> Kind {
    if matches!(request, AnyRequest::TxnHeartBeat(_)) { Kind::Work } else { Kind::Note }
}
