//! A server that serves etcd's API and stores nothing. It measures the overhead of the transport alone.

use std::io;
use std::net::SocketAddr;

use proto::etcdserverpb::kv_server::{Kv, KvServer};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use util::Rng;

use crate::keys::{Values, number};

/// Serves until the process ends. Each response to a get has a valid value, which is computed from the key.
pub(crate) async fn serve(address: SocketAddr, values: Values) -> io::Result<()> {
    let incoming = TcpIncoming::bind(address)?.with_nodelay(Some(true));
    let serving = Server::builder().add_service(KvServer::new(Bare { values }));
    serving.serve_with_incoming(incoming).await.map_err(io::Error::other)
}

struct Bare {
    values: Values,
}

/// Rejects RPCs that no workload sends.
fn unused<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("the bare server supports gets and puts"))
}

#[tonic::async_trait]
impl Kv for Bare {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let key = request.into_inner().key;
        let number =
            number(&key).ok_or_else(|| Status::invalid_argument("not a key of a workload"))?;
        let value = self.values.of(number, &mut Rng::new(number));
        let kvs = vec![KeyValue { key, value, ..KeyValue::default() }];
        Ok(Response::new(RangeResponse { kvs, count: 1, ..RangeResponse::default() }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Ok(Response::new(PutResponse::default()))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        unused()
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        unused()
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        unused()
    }
}
