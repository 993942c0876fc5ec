//! The console: pages for the browser, and their buttons.

use std::collections::BTreeMap;
use std::io::Error;
use std::sync::Arc;
use std::time::Duration;

use ctl::args::{Move, PeerLocation};
use ctl::{Command, Session};
use gateway::{Action, ActionError, ActionFuture, Actions, Fault};
use proto::{RegionId, StoreId};
use rpc::Cluster as _;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::faults::Faults;
use crate::load::Load;
use crate::port::Port;

/// The timeout for the change of a region. It includes an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a store to respond at all.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the console until the future is dropped or an error occurs. Without a console, waits forever.
pub(crate) async fn serve(
    console: Option<Port>,
    session: &Session,
    cluster: &Arc<Mutex<Cluster>>,
    shares: Arc<gateway::Shares>,
    config: &gateway::Config,
    is_raw: bool,
) -> Error {
    let Some(Port { listener, .. }) = console else { return std::future::pending().await };
    let faults = cluster.lock().await.faults.clone();
    let buttons = Arc::new(Buttons {
        faults,
        cluster: Arc::clone(cluster),
        session: session.clone(),
        is_raw,
        load: Load::default(),
        changing: Mutex::default(),
        slowing: Mutex::default(),
    });
    match gateway::serve_playground(listener, session.client().clone(), config, shares, buttons)
        .await
    {
        Ok(()) => Error::other("the console ended"),
        Err(error) => Error::other(error),
    }
}

/// Throttles a store by pausing it periodically.
async fn stall(cluster: Arc<Mutex<Cluster>>, store: StoreId) {
    loop {
        let Some(run) = cluster.lock().await.stall(store).await else { return };
        sleep(run).await;
    }
}

/// The buttons of the pages.
struct Buttons {
    cluster: Arc<Mutex<Cluster>>,
    faults: Faults,
    session: Session,
    is_raw: bool,
    load: Load,
    /// Held during a change of a region.
    changing: Mutex<()>,
    /// The tasks that make stores slow.
    slowing: Mutex<JoinSet<()>>,
}

impl Buttons {
    /// Changes a region, unless another change is in progress.
    async fn change<T>(
        &self,
        region: RegionId,
        change: impl Future<Output = ctl::Result<T>>,
    ) -> Result<(), ActionError> {
        let Ok(_changing) = self.changing.try_lock() else {
            return Err(ActionError::new("another region is being changed; try again in a moment"));
        };
        match timeout(CHANGE_TIMEOUT, change).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(ActionError::new(
                error.hint.into_iter().fold(error.what, |what, hint| format!("{what}; {hint}")),
            )),
            Err(_) => Err(ActionError::new(format!(
                "region {region} did not respond in time; most of its stores must run"
            ))),
        }
    }

    /// Partitions a store from the scheduler and from the other stores, or heals the partition.
    async fn cut_off(
        &self,
        store: StoreId,
        address: &str,
        is_cut_off: bool,
    ) -> Result<(), ActionError> {
        let admin = self.session.client().admin();
        let changed = admin.change_setting(address, "cut-off", &is_cut_off.to_string()).await;
        changed.map_err(ActionError::new)?;
        if is_cut_off {
            self.faults.begin(store, Fault::CutOff);
        } else {
            self.faults.end(store);
        }
        Ok(())
    }

    async fn lead(&self, region: RegionId, store: StoreId) -> Result<(), ActionError> {
        self.cluster.lock().await.store(store).map_err(ActionError::new)?;
        let responds =
            timeout(RESPONSE_TIMEOUT, self.session.client().admin().responds(store)).await;
        if responds != Ok(true) {
            return Err(ActionError::new(format!(
                "store {store} does not respond, and cannot lead"
            )));
        }
        let command = Command::TransferLeader(PeerLocation { region, store });
        self.change(region, self.session.run(&command, &mut |_| ())).await
    }
}

impl Actions for Buttons {
    fn run(&self, store: StoreId, action: Action) -> ActionFuture<'_> {
        Box::pin(async move {
            let mut cluster = self.cluster.lock().await;
            let result = match action {
                Action::Kill => cluster.kill(store),
                Action::Pause => cluster.pause(store),
                Action::Resume => cluster.resume(store),
                Action::Restart => cluster.restart(store).await,
                Action::SlowDown => match cluster.slow_down(store) {
                    Ok(true) => {
                        let slowing = stall(Arc::clone(&self.cluster), store);
                        self.slowing.lock().await.spawn(slowing);
                        Ok(())
                    }
                    done => done.map(drop),
                },
                Action::SpeedUp => {
                    cluster.speed_up(store);
                    Ok(())
                }
                Action::CutOff | Action::Connect => {
                    let address = cluster.address_of(store).map_err(ActionError::new)?;
                    // The store may not respond, and the other buttons must not wait for it.
                    drop(cluster);
                    return self.cut_off(store, &address, action == Action::CutOff).await;
                }
            };
            result.map_err(ActionError::new)
        })
    }

    fn faults(&self) -> BTreeMap<StoreId, Fault> {
        self.faults.all()
    }

    fn add_store(&self) -> ActionFuture<'_> {
        Box::pin(async move {
            let added = self.cluster.lock().await.add_store(&self.session).await;
            added.map(drop).map_err(ActionError::new)
        })
    }

    fn split(&self, region: RegionId) -> ActionFuture<'_> {
        Box::pin(self.change(region, self.session.halve(region)))
    }

    fn transfer_leader(&self, region: RegionId, store: StoreId) -> ActionFuture<'_> {
        Box::pin(self.lead(region, store))
    }

    fn move_replica(&self, region: RegionId, from: StoreId, to: StoreId) -> ActionFuture<'_> {
        Box::pin(async move {
            let command = Command::MovePeer(Move { region, from, to });
            self.change(region, self.session.run(&command, &mut |_| ())).await
        })
    }

    fn change_load(&self, load: gateway::Load) -> ActionFuture<'_> {
        match load {
            gateway::Load::Start => self.load.start(&self.session, self.is_raw),
            gateway::Load::Stop => self.load.stop(),
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn has_load(&self) -> bool {
        self.load.is_running()
    }
}
