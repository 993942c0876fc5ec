//! The gRPC services of the scheduler.
//!
//! The functions of a service only convert requests and responses, and make no decisions. One function per
//! service checks the requests, and [`respond`] converts all errors.

#[cfg(feature = "rocksdb")]
pub mod console;
pub mod extension;
pub mod heartbeats;
pub mod keys;
pub mod limits;
pub mod pd;
pub mod respond;
mod routing;
pub mod scheduler;
pub mod status;

use std::sync::Arc;

use proto::pdpb::pd_server::PdServer;
use proto::schedulerpb::RequestHeader;
use proto::schedulerpb::scheduler_server::SchedulerServer;
use proto::tinykvext::scheduler_ext_server::SchedulerExtServer;
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use util::reply::Reply;
use util::worker::Tasks;

use crate::config::MESSAGE_BYTES_MAX;
use crate::error::Result;
use crate::metadata::replicated::members::Members;
use crate::metadata::writer::{Done, Task, record};
use crate::state::{Message, State};

/// Maximum number of messages of a stream that wait for the client.
pub const STREAM_QUEUE: usize = 1024;

/// Like [`STREAM_QUEUE`], for a stream that has one response for each request.
pub const RESPONSE_QUEUE: usize = 64;

/// The responses on a stream. A task sends them through a channel.
pub type ResponseStream<T> = ReceiverStream<Message<T>>;

/// Handles the RPCs of [`scheduler`], [`pd`] and [`extension`].
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) state: Arc<State>,
    /// The queue of the metadata writer.
    pub(crate) writer: Tasks<Task>,
    pub(crate) members: Members,
}

impl Service {
    pub(crate) fn scheduler(&self) -> SchedulerServer<Self> {
        SchedulerServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn pd(&self) -> PdServer<Self> {
        PdServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn extension(&self) -> SchedulerExtServer<Self> {
        SchedulerExtServer::new(self.clone())
    }

    fn check(&self, header: Option<&RequestHeader>) -> std::result::Result<(), Status> {
        respond::check(&self.state, header)
    }

    async fn record<T>(&self, task: impl FnOnce(Reply<Done<T>>) -> Task) -> Result<T> {
        record(&self.writer, task).await
    }
}
