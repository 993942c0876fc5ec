//! Starts, watches and stops the scheduler and the stores.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

use ctl::Session;
use ctl::args::Options;
use ctl::output::Style;
use engine::{Engines, OpenMode};
use futures_util::future::{join_all, try_join_all};
use gateway::Fault;
use launcher::{FAST_HEARTBEATS, Process, Server};
use proto::StoreId;
use rpc::Cluster as _;
use server_common::port_owner::{PortOwner, by};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use util::units::{ByteSize, Period};

use crate::arguments::{CommandLine, STORES_MAX};
use crate::certificates::Certificates;
use crate::command::UsageError;
use crate::faults::Faults;
use crate::memory::{self, TooLittleMemory};
use crate::output::print;

/// With the default sizes, a user would have to write 384 MiB to see a split.
const SMALL_REGIONS: [&str; 2] =
    ["raftstore.region-size-split=16MiB", "raftstore.region-size-max=24MiB"];

/// The same settings in the environment.
const REGION_VARIABLES: [&str; 2] =
    ["TINYKV_RAFTSTORE_REGION_SIZE_SPLIT", "TINYKV_RAFTSTORE_REGION_SIZE_MAX"];

/// The polling interval for a server.
pub(crate) const INTERVAL: Duration = Duration::from_millis(50);

/// The timeout for starting a server.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The timeout for reaching a server that runs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for stopping a server. Then the playground kills it.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout of a command, including elections.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a slow store pauses at a time. Then it runs for a quarter of this time.
const SLOW_PAUSE: Duration = Duration::from_millis(40);

/// Why the cluster does not run, or why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaygroundError {
    /// A port is in use.
    #[error("port {port} is in use{}; stop that process, or use free ports:\n  bin/tinykv-playground --scheduler-port 0 --store-port 0", by(.listener.as_ref()))]
    PortInUse {
        /// The port.
        port: u16,
        /// The process that listens on it.
        listener: Option<PortOwner>,
    },
    /// A server would have to advertise a port that it does not know yet.
    #[error("--expose needs fixed ports for the scheduler and the stores")]
    ExposedAnyPort,
    /// The servers cannot reach each other at the advertised host.
    #[error(
        "cannot connect to {0}; --expose needs a name or an IPv4 address under which this machine also reaches itself"
    )]
    ExposedUnreachable(String),
    /// The machine or the container is too small.
    #[error(transparent)]
    Memory(#[from] TooLittleMemory),
    /// The directory for the data cannot be used.
    #[error(transparent)]
    Directory(#[from] server_common::DirectoryError),
    /// The engines of a new store cannot be created.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// The id of a new store cannot be written.
    #[error(transparent)]
    Bootstrap(#[from] raftstore::Error),
    /// A server did not start.
    #[error("{name} did not start: {why}; its log is {}", log.display())]
    NotStarted {
        /// The name of the server.
        name: String,
        /// The reason.
        why: std::io::Error,
        /// The file with its log.
        log: PathBuf,
    },
    /// A server exited unexpectedly.
    #[error(transparent)]
    Ended(#[from] Ended),
    /// The store does not exist, or the command does not fit its state.
    #[error("{0}")]
    Store(String),
    /// The user has killed too many schedulers.
    #[error("a store cannot start while no scheduler serves; run `restart-schedulers` first")]
    NoScheduler,
    /// A command on the cluster failed.
    #[error("{}{}", .0.what, .0.hint.as_ref().map_or_default(|hint| format!("\n  {hint}")))]
    Ctl(#[from] ctl::CtlError),
    /// `begin` has come twice.
    #[error("a transaction is already open; `commit` or `rollback` ends it")]
    OpenTransaction,
    /// `commit` or `rollback` has come without `begin`.
    #[error("no transaction is open; `begin` starts one")]
    NoTransaction,
    /// Ctrl-c or another signal has interrupted a command.
    #[error("cancelled; the command may have taken effect")]
    Cancelled,
    /// A signal has arrived while the servers were starting.
    #[error("interrupted before the cluster was ready")]
    InterruptedStart,
    /// A signal has arrived between two commands of a script.
    #[error("interrupted before the end of the script")]
    InterruptedScript,
    /// Reading the standard input has failed.
    #[error("cannot read the next command: {0}; --no-prompt runs a cluster without commands")]
    Input(std::io::Error),
    /// The standard output is closed or full.
    #[error("the last command has run, but its result cannot be printed: {0}")]
    Output(std::io::Error),
    /// A line is not a valid command.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// Commands of a script failed.
    #[error("commands that failed: {failed}")]
    Commands {
        /// The number of failed commands.
        failed: u32,
    },
    /// The certificates cannot be made.
    #[error(transparent)]
    Certificates(#[from] security::CredentialsError),
    /// The operating system reported an error.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A server that exited unexpectedly.
#[derive(Debug, thiserror::Error)]
#[error("{name} ended ({status}); its log is {}", log.display())]
pub(crate) struct Ended {
    name: String,
    status: String,
    log: PathBuf,
    /// The id, if the server is a store.
    pub(crate) store: Option<StoreId>,
}

/// A store, whether or not its process runs.
struct Store {
    /// The id that the scheduler has given to the store; zero until it is known.
    id: StoreId,
    server: Server,
}

/// A scheduler and its stores.
pub(crate) struct Cluster {
    line: CommandLine,
    /// The directory with the data and the logs.
    pub(crate) dir: PathBuf,
    /// The same directory, if it is to be deleted at the end.
    temporary: Option<TempDir>,
    pub(crate) certificates: Certificates,
    /// The [share](memory::share) of the memory that each server has got at the start.
    memory: Option<ByteSize>,
    schedulers: Vec<Server>,
    stores: Vec<Store>,
    /// The stores that are slow or partitioned.
    pub(crate) faults: Faults,
}

impl Cluster {
    /// Creates the directory. No server runs yet.
    pub(crate) fn new(line: &CommandLine) -> Result<Self, PlaygroundError> {
        let (dir, temporary) = if let Some(dir) = &line.dir {
            server_common::check_directory(dir)?;
            (dir.clone(), None)
        } else {
            let temporary = tempfile::Builder::new().prefix("tinykv-playground-").tempdir()?;
            (temporary.path().to_owned(), Some(temporary))
        };
        Ok(Cluster {
            line: line.clone(),
            dir,
            temporary,
            certificates: Certificates::default(),
            memory: None,
            schedulers: Vec::new(),
            stores: Vec::new(),
            faults: Faults::default(),
        })
    }

    /// Starts the scheduler, and then the stores, one after another.
    pub(crate) async fn start(&mut self) -> Result<(), PlaygroundError> {
        // Stores that were added in an earlier run may have the only replicas of a region.
        while self.line.stores < STORES_MAX
            && self.dir.join(data_dir(self.line.stores + 1)).exists()
        {
            self.line.stores += 1;
        }
        self.memory = memory::share(self.line.stores)?;
        if self.line.expose.is_some() && self.line.ports().any(|port| port == 0) {
            return Err(PlaygroundError::ExposedAnyPort);
        }
        for port in self.line.ports() {
            check_is_free(port)?;
        }
        if self.line.tls {
            self.certificates = Certificates::make(&self.dir)?;
        }
        let encryption = &self.certificates.scheduler_settings;
        let encryption: Vec<&str> = encryption.iter().map(String::as_str).collect();
        print("starting the scheduler ...");
        let scheme = if self.line.tls { "https" } else { "http" };
        self.schedulers =
            Server::schedulers(&self.dir, self.line.schedulers.into(), scheme, &encryption)?;
        self.schedulers[0].address = self.line.advertised(self.line.scheduler_port);
        self.schedulers[0].is_exposed = self.line.expose.is_some();
        self.start_schedulers().await?;
        // The stores use the advertised address too, and would only keep trying.
        let address = &self.schedulers[0].address;
        if self.line.expose.is_some()
            && !matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
        {
            return Err(PlaygroundError::ExposedUnreachable(address.clone()));
        }
        self.create_stores().await?;
        for number in 1..=self.line.stores {
            print(&format!("starting the stores: {number} of {} ...", self.line.stores));
            self.start_store(number, self.memory).await?;
        }
        Ok(())
    }

    /// Does the first step of each new store's start, which gives it an id. Regions and peers take their ids from the same
    /// sequence, so stores that start one after another would be 1, 4 and 5.
    async fn create_stores(&self) -> Result<(), PlaygroundError> {
        let session = Session::connect(&self.options()).await?;
        let scheduler = session.client().scheduler();
        let dirs = (1..=self.line.stores).map(|number| self.dir.join(data_dir(number)));
        for dir in dirs.filter(|dir| !dir.exists()) {
            let id = scheduler.alloc_id().await.map_err(ctl::CtlError::from)?;
            DirBuilder::new().mode(0o700).create(&dir)?;
            let engines =
                Engines::open(&dir, &engine::Config::default(), OpenMode::CreateIfMissing)?;
            raftstore::bootstrap::bootstrap_store(&engines, scheduler.cluster_id(), id.into())?;
        }
        Ok(())
    }

    /// Starts the schedulers that do not run, all at once, because each waits for a majority.
    pub(crate) async fn start_schedulers(&mut self) -> Result<(), PlaygroundError> {
        try_join_all(self.schedulers.iter_mut().map(start)).await.map(drop)
    }

    /// Kills the leading scheduler with its etcd, and returns its name.
    pub(crate) async fn kill_scheduler(
        &mut self,
        session: &Session,
    ) -> Result<String, PlaygroundError> {
        let leader = session.leading_scheduler().await?;
        let index = self.schedulers.iter().position(|server| Some(&server.name) == leader.as_ref());
        // A single scheduler has another name in the cluster.
        let server = &mut self.schedulers[index.unwrap_or(0)];
        server.process = None;
        Ok(server.name.clone())
    }

    /// Starts a store, by its number from 1 on.
    async fn start_store(
        &mut self,
        number: u16,
        memory: Option<ByteSize>,
    ) -> Result<(), PlaygroundError> {
        let data = data_dir(number);
        let encryption = &self.certificates.store_settings;
        // A flag would override the user's variables. The two sizes depend on each other, so either one turns both off.
        let has_own_sizes = REGION_VARIABLES.iter().any(|name| std::env::var_os(name).is_some());
        let sizes = SMALL_REGIONS.into_iter().filter(|_| !has_own_sizes);
        let settings = FAST_HEARTBEATS.into_iter().chain(sizes);
        let settings = settings.chain(encryption.iter().map(String::as_str));
        let zone =
            self.line.zones.map(|zones| format!("labels=zone=z{}", (number - 1) % zones + 1));
        let memory = memory.map(|memory| format!("memory={memory}"));
        let settings: Vec<&str> =
            settings.chain(zone.as_deref()).chain(memory.as_deref()).collect();
        let mut server = Server::store(&self.dir, data, &self.scheduler_address(), &settings)?;
        server.address = self.line.advertised(self.line.port_of_store(number));
        server.is_exposed = self.line.expose.is_some();
        start(&mut server).await?;
        self.stores.push(Store { id: StoreId::INVALID, server });
        Ok(())
    }

    /// Starts one more store. Returns its id.
    pub(crate) async fn add_store(
        &mut self,
        session: &Session,
    ) -> Result<StoreId, PlaygroundError> {
        let number = u16::try_from(self.stores.len() + 1).unwrap_or(u16::MAX);
        if number > STORES_MAX {
            let text = format!("a playground has at most {STORES_MAX} stores");
            return Err(PlaygroundError::Store(text));
        }
        self.check_schedulers()?;
        check_is_free(self.line.port_of_store(number))?;
        self.start_store(number, memory::share(number)?).await?;
        self.name_stores(session).await?;
        Ok(self.stores.last().map_or(StoreId::INVALID, |store| store.id))
    }

    /// Returns the options of a connection to this cluster.
    pub(crate) fn options(&self) -> Options {
        Options {
            scheduler: Some(self.scheduler_address()),
            bundle: None,
            output: Style::Table,
            form: ctl::Form::Text,
            timeout: Period::from(COMMAND_TIMEOUT),
            security: self.certificates.user.clone(),
        }
    }

    /// Returns the settings of the console and of etcd's API.
    pub(crate) fn gateway(&self) -> gateway::Config {
        gateway::Config {
            advertise_host: self.line.expose.clone().unwrap_or_default(),
            limits: memory::gateway_limits(self.memory),
            ..Default::default()
        }
    }

    /// Names each store after the id that the scheduler has given to it.
    pub(crate) async fn name_stores(&mut self, session: &Session) -> Result<(), PlaygroundError> {
        for (id, address) in session.store_addresses().await? {
            let mut stores = self.stores.iter_mut();
            if let Some(store) = stores.find(|store| store.server.address == address) {
                store.id = id;
                store.server.name = format!("store {id}");
            }
        }
        Ok(())
    }

    /// Kills the process of a store.
    pub(crate) fn kill(&mut self, id: StoreId) -> Result<(), PlaygroundError> {
        if self.store(id)?.process.take().is_none() {
            return Err(not_running(id));
        }
        self.faults.end(id);
        Ok(())
    }

    /// Pauses the process of a store, so that the store does not respond.
    pub(crate) fn pause(&mut self, id: StoreId) -> Result<(), PlaygroundError> {
        self.speed_up(id);
        self.process(id).map(Process::pause)
    }

    /// Throttles a store. Returns `true` if it was not throttled yet: then the caller has to call [`Self::stall`].
    pub(crate) fn slow_down(&mut self, id: StoreId) -> Result<bool, PlaygroundError> {
        self.process(id)?;
        let is_new = !self.faults.has(id, Fault::Slow);
        self.faults.begin(id, Fault::Slow);
        Ok(is_new)
    }

    /// Stops throttling a store.
    pub(crate) fn speed_up(&mut self, id: StoreId) {
        if self.faults.has(id, Fault::Slow) {
            self.faults.end(id);
        }
    }

    /// Pauses a slow store for a moment. Returns how long it may run then, or `None` if it is not slow any more.
    pub(crate) async fn stall(&mut self, id: StoreId) -> Option<Duration> {
        if !self.faults.has(id, Fault::Slow) {
            return None;
        }
        let process = self.process(id).ok()?;
        process.pause();
        sleep(SLOW_PAUSE).await;
        process.resume();
        Some(SLOW_PAUSE / 4)
    }

    /// Returns the address of a store that runs.
    pub(crate) fn address_of(&mut self, id: StoreId) -> Result<String, PlaygroundError> {
        self.process(id)?;
        Ok(self.store(id)?.address.clone())
    }

    /// Lets a paused store continue.
    pub(crate) fn resume(&mut self, id: StoreId) -> Result<(), PlaygroundError> {
        self.speed_up(id);
        self.process(id).map(Process::resume)
    }

    fn process(&mut self, id: StoreId) -> Result<&Process, PlaygroundError> {
        let process = self.store(id)?.process.as_ref();
        process.ok_or_else(|| not_running(id))
    }

    /// Restarts a store that was killed, with its data and its address.
    pub(crate) async fn restart(&mut self, id: StoreId) -> Result<(), PlaygroundError> {
        if self.store(id)?.process.is_some() {
            return Err(PlaygroundError::Store(format!("store {id} runs; `kill {id}` stops it")));
        }
        self.check_schedulers()?;
        // It may have exited unexpectedly.
        self.faults.end(id);
        start(self.store(id)?).await
    }

    /// Fails unless a majority of the schedulers runs, because a starting store would wait for them until the timeout.
    fn check_schedulers(&self) -> Result<(), PlaygroundError> {
        let running = self.schedulers.iter().filter(|server| server.process.is_some()).count();
        if running <= self.schedulers.len() / 2 {
            return Err(PlaygroundError::NoScheduler);
        }
        Ok(())
    }

    /// Returns the server of a store, whether or not its process runs.
    pub(crate) fn store(&mut self, id: StoreId) -> Result<&mut Server, PlaygroundError> {
        let ids: Vec<StoreId> = self.stores.iter().map(|store| store.id).collect();
        let found = self.stores.iter_mut().find(|store| store.id == id);
        found.map(|store| &mut store.server).ok_or_else(|| unknown_store(id, &ids))
    }

    /// Returns all servers, the scheduler first.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.schedulers.iter().chain(self.stores.iter().map(|store| &store.server))
    }

    /// Returns the addresses of the schedulers, separated by commas.
    pub(crate) fn scheduler_address(&self) -> String {
        let addresses: Vec<&str> = self.schedulers.iter().map(|server| &*server.address).collect();
        addresses.join(",")
    }

    /// Returns a server that has exited unexpectedly. `restart` can start it again.
    pub(crate) fn ended(&mut self) -> Option<Ended> {
        let stores = self.stores.iter_mut().map(|store| (Some(store.id), &mut store.server));
        let scheduler = self.schedulers.iter_mut().map(|scheduler| (None, scheduler));
        scheduler.chain(stores).find_map(|(store, server)| {
            let status = server.exit_status()?.to_string();
            server.process = None;
            Some(Ended { name: server.name.clone(), status, log: server.log.clone(), store })
        })
    }

    /// Keeps the directory after the end, so that the user can read the logs.
    pub(crate) fn keep_dir(&mut self) {
        if let Some(temporary) = &mut self.temporary {
            temporary.disable_cleanup(true);
        }
    }

    /// Stops all servers. The stores are first, because they still send messages to the scheduler.
    pub(crate) async fn stop(&mut self) {
        // A paused store would not notice that it has to end, and the others would wait for it.
        self.servers().filter_map(|server| server.process.as_ref()).for_each(Process::resume);
        for store in self.stores.drain(..).rev() {
            stop(store.server).await;
        }
        join_all(self.schedulers.drain(..).map(stop)).await;
    }
}

/// Returns the name of a store's data directory and of its log. It is not `store4`, because a store that is added later has a higher id.
fn data_dir(number: u16) -> String {
    format!("node{number}")
}

/// Returns the error for a wrong id. A small number is usually meant as a position among the stores.
fn unknown_store(id: StoreId, ids: &[StoreId]) -> PlaygroundError {
    let known: Vec<String> = ids.iter().map(StoreId::to_string).collect();
    let meant = (1..).zip(ids).find(|(position, _)| *position == id.get());
    let why = "A store that is added later gets a higher id, because regions and their replicas take ids too.";
    let hint = meant.map(|(_, meant)| format!("\n  {why} Did you mean {meant}?"));
    PlaygroundError::Store(format!(
        "there is no store {id}; there are {}{}",
        known.join(", "),
        hint.unwrap_or_default()
    ))
}

fn not_running(id: StoreId) -> PlaygroundError {
    PlaygroundError::Store(format!("store {id} does not run; `restart {id}` starts it"))
}

/// Starts a server unless it runs, and waits until it serves. A server that does not is killed.
async fn start(server: &mut Server) -> Result<(), PlaygroundError> {
    let result = timeout(START_TIMEOUT, serve(server)).await;
    let late = |_| Err(std::io::Error::other(format!("it does not serve after {START_TIMEOUT:?}")));
    result.unwrap_or_else(late).map_err(|why| {
        server.process = None;
        PlaygroundError::NotStarted { name: server.name.clone(), why, log: server.log.clone() }
    })
}

/// Like [`start`], without a timeout. The error is the reason why the server does not serve.
async fn serve(server: &mut Server) -> std::io::Result<()> {
    if server.process.is_none() {
        // The terminal sends ctrl-c to a process group. The servers have their own, because the playground stops them.
        server.start(server.command().process_group(0))?;
    }
    while !server.is_serving() {
        if let Some(status) = server.exit_status() {
            let log = server.process.as_ref().map_or_default(Process::log);
            let reason =
                log.rsplit_once("cannot serve, error").map_or("", |(_, reason)| reason.trim_end());
            return Err(std::io::Error::other(format!("it ended ({status}){reason}")));
        }
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// Stops a server, and kills it after a timeout.
async fn stop(mut server: Server) {
    let Some(process) = &mut server.process else { return };
    if process.exit_status().is_none() {
        process.terminate();
        let ended = async {
            while process.exit_status().is_none() {
                sleep(INTERVAL).await;
            }
        };
        // A server that still runs then is killed when it is dropped.
        let _ = timeout(STOP_TIMEOUT, ended).await;
    }
}

/// Fails if a port is in use. Otherwise the user would find the reason only in the log of a server.
fn check_is_free(port: u16) -> Result<(), PlaygroundError> {
    match std::net::TcpListener::bind(("127.0.0.1", port)) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            Err(PlaygroundError::PortInUse { port, listener: PortOwner::on(port) })
        }
        // The server that needs the port reports all other errors.
        Ok(_) | Err(_) => Ok(()),
    }
}
