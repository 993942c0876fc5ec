//! Forwards the RPCs of other clients to the scheduler leader, without decoding them.
//!
//! This module is for a proxy. The proxied client does its own retries, so each request is sent once. After a request
//! fails with `UNAVAILABLE`, the leader is looked up again.

use std::future::poll_fn;
use std::sync::Arc;

use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;

use super::SchedulerClient;
use crate::dial::with_sources;

/// The status `UNAVAILABLE`, as gRPC sends it.
const UNAVAILABLE: &str = "14";

impl SchedulerClient {
    /// Sends a request to the leader, and returns its response unchanged. A request that cannot be sent gets the status
    /// `UNAVAILABLE`.
    pub async fn forward(&self, call: Request<Body>) -> Response<Body> {
        let leader = match self.members.leader().await {
            Ok(leader) => leader,
            Err(error) => return Status::unavailable(error.to_string()).into_http(),
        };
        let mut channel = leader.channel.clone();
        let sent = async {
            poll_fn(|context| channel.poll_ready(context)).await?;
            channel.call(call).await
        };
        let response = sent
            .await
            .unwrap_or_else(|error| Status::unavailable(with_sources(&error)).into_http());
        if is_unavailable(response.headers()) {
            self.members.forget(&leader).await;
            return response;
        }
        // A follower accepts a stream of timestamps, and rejects it only in the trailers.
        let members = Arc::clone(&self.members);
        let mut leader = Some(leader);
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                if frame.trailers_ref().is_some_and(is_unavailable)
                    && let Some(leader) = leader.take()
                {
                    let members = Arc::clone(&members);
                    tokio::spawn(async move { members.forget(&leader).await });
                }
                frame
            }))
        })
    }
}

fn is_unavailable(headers: &HeaderMap) -> bool {
    headers.get("grpc-status").is_some_and(|status| status == UNAVAILABLE)
}
