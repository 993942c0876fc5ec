//! A gRPC server with the transport of a node and without storage. It may have the limits of a node.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::RawGetResponse;
use proto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use proto::tinykvpb::tiny_kv_server::{TinyKv, TinyKvServer};
use proto::{coprocessor, kvrpcpb};
use security::{Guard, Security};
use server::respond::{stalled, too_many_bytes, too_many_rpcs};
use server_common::incoming::Incoming;
use server_common::limiter::{Admission, Bounded, Limiter, RpcPolicy, peer_layer};
use slog::{Discard, Logger, o};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, Streaming};

/// If this environment variable is set, the process is the server without storage. The value [`LIMITED`] adds the limits
/// and the authorization of a node.
pub(super) const VARIABLE: &str = "TINYKV_BENCH_ECHO";
pub(super) const LIMITED: &str = "limited";

/// Serves until the process is killed.
pub(super) fn serve() {
    let runtime = server_common::async_runtime().expect("a runtime");
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        announce(&listener.local_addr().expect("it is bound").to_string());
        let echo = Echo { value: Bytes::from(vec![b'v'; super::VALUE_BYTES]) };
        let plain = Security::default().acceptor(Logger::root(Discard, o!()));
        let limiter = Limiter::new(4096, 256 << 20);
        let incoming = Incoming::new(listener, plain, &limiter);
        let echo = TinyKvServer::new(echo);
        let mut transport = server::node::TRANSPORT.server();
        let served = if std::env::var(VARIABLE).as_deref() == Ok(LIMITED) {
            let log = Logger::root(Discard, o!());
            let guarded =
                transport.layer(peer_layer()).layer(Guard::new(&Security::default(), log));
            let mut guarded = guarded;
            guarded.add_service(limited(echo, limiter)).serve_with_incoming(incoming).await
        } else {
            transport.add_service(echo).serve_with_incoming(incoming).await
        };
        served.expect("it serves until it is killed");
    });
}

fn limited<S>(service: S, limiter: Arc<Limiter>) -> Bounded<S> {
    const POLICY: RpcPolicy =
        RpcPolicy { too_much: too_many_bytes, stalled, no_slot: Some(too_many_rpcs) };
    Bounded::new(service, move |_, quota| {
        let permit = limiter.admit_rpc(quota).expect("the benchmark stays below the limits");
        Admission::Unary(permit, POLICY)
    })
}

#[expect(clippy::print_stderr, reason = "the other process waits for this line")]
fn announce(address: &str) {
    eprintln!("serving, addr: {address}");
}

struct Echo {
    value: Bytes,
}

/// Returns an empty response to every request, and the value to a raw get.
macro_rules! echo {
    ($($method:ident: $request:path => $response:path;)+) => {
        #[tonic::async_trait]
        impl TinyKv for Echo {
            $(async fn $method(
                &self,
                _: Request<$request>,
            ) -> Result<Response<$response>, Status> {
                let mut response = <$response>::default();
                if let Some(get) =
                    (&mut response as &mut dyn Any).downcast_mut::<RawGetResponse>()
                {
                    get.value = self.value.clone();
                }
                Ok(Response::new(response))
            })+

            async fn raft(
                &self,
                _: Request<Streaming<RaftMessage>>,
            ) -> Result<Response<Done>, Status> {
                Err(Status::unimplemented("the bare server has no peers"))
            }

            async fn snapshot(
                &self,
                _: Request<Streaming<SnapshotChunk>>,
            ) -> Result<Response<Done>, Status> {
                Err(Status::unimplemented("the bare server has no peers"))
            }
        }
    };
}

echo! {
    kv_get: kvrpcpb::GetRequest => kvrpcpb::GetResponse;
    kv_scan: kvrpcpb::ScanRequest => kvrpcpb::ScanResponse;
    kv_prewrite: kvrpcpb::PrewriteRequest => kvrpcpb::PrewriteResponse;
    kv_commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse;
    kv_check_txn_status: kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse;
    kv_batch_rollback: kvrpcpb::BatchRollbackRequest => kvrpcpb::BatchRollbackResponse;
    kv_resolve_lock: kvrpcpb::ResolveLockRequest => kvrpcpb::ResolveLockResponse;
    raw_get: kvrpcpb::RawGetRequest => kvrpcpb::RawGetResponse;
    raw_put: kvrpcpb::RawPutRequest => kvrpcpb::RawPutResponse;
    raw_delete: kvrpcpb::RawDeleteRequest => kvrpcpb::RawDeleteResponse;
    raw_scan: kvrpcpb::RawScanRequest => kvrpcpb::RawScanResponse;
    coprocessor: coprocessor::Request => coprocessor::Response;
}
