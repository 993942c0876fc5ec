//! Clients that constantly request timestamps from several schedulers, and the conditions that the timestamps
//! must meet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{GetMembersRequest, RequestHeader, TsoRequest};
use scheduler::time::tso::compose;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::channel;

/// Number of clients, and of timestamps in a request.
const CLIENTS: usize = 4;
const COUNT: u32 = 10;

/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(1);

/// The last timestamp of a response, and the index of the scheduler that issued it.
type Issued = (u64, usize);

struct Shared {
    channels: Vec<Channel>,
    header: Option<RequestHeader>,
    /// The greatest timestamp that a client has received.
    newest: AtomicU64,
    issued: Mutex<Vec<Issued>>,
    is_over: AtomicBool,
}

/// The clients of several schedulers.
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Load {
    /// Starts the clients.
    pub(crate) async fn start(urls: &[String]) -> Self {
        let mut channels = Vec::new();
        for url in urls {
            channels.push(channel(url).await);
        }
        let mut client = SchedulerClient::new(channels[0].clone());
        let members = client.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
        let cluster_id = members.header.unwrap().cluster_id;
        let shared = Arc::new(Shared {
            channels,
            header: Some(RequestHeader { cluster_id }),
            newest: AtomicU64::new(0),
            issued: Mutex::default(),
            is_over: AtomicBool::new(false),
        });
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(Arc::clone(&shared).ask_everywhere());
        }
        Load { shared, clients }
    }

    pub(crate) fn header(&self) -> Option<RequestHeader> {
        self.shared.header
    }

    /// Returns a client for one of the schedulers.
    pub(crate) fn client(&self, place: usize) -> SchedulerClient<Channel> {
        SchedulerClient::new(self.shared.channels[place].clone())
    }

    /// Returns the scheduler that issued the newest timestamp.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.shared.issued.lock().last().map(|(_, place)| *place)
    }

    /// Returns the number of responses so far.
    pub(crate) fn responses(&self) -> usize {
        self.shared.issued.lock().len()
    }

    /// Stops the clients, and checks that no timestamp repeats.
    pub(crate) async fn stop(mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("timestamps never decrease");
        }
        let mut issued = std::mem::take(&mut *self.shared.issued.lock());
        issued.sort_unstable();
        let twice = issued.windows(2).find(|pair| pair[1].0 - pair[0].0 < u64::from(COUNT));
        assert_eq!(twice, None, "batches of {COUNT} timestamps must not overlap");
    }
}

impl Shared {
    async fn ask_everywhere(self: Arc<Self>) {
        let mut place = 0;
        while !self.is_over.load(Ordering::SeqCst) {
            // This scheduler is not the leader, has stopped, or has just lost its lease.
            let _rejected = self.ask(place).await;
            place = (place + 1) % self.channels.len();
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask(&self, place: usize) -> Result<(), Status> {
        let mut client = SchedulerClient::new(self.channels[place].clone());
        let (sender, receiver) = mpsc::channel(1);
        let mut responses = client.tso(ReceiverStream::new(receiver)).await?.into_inner();
        let gone = || Status::unavailable("the stream is closed");
        while !self.is_over.load(Ordering::SeqCst) {
            let floor = self.newest.load(Ordering::SeqCst);
            let request = TsoRequest { header: self.header, count: COUNT };
            sender.send(request).await.map_err(|_| gone())?;
            let response = responses.message().await?.ok_or_else(gone)?;
            let last = compose(response.timestamp.unwrap()).get();
            let first = last + 1 - u64::from(response.count);
            assert!(first > floor && response.count == COUNT, "{first} of {place} after {floor}");
            self.newest.fetch_max(last, Ordering::SeqCst);
            self.issued.lock().push((last, place));
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}
