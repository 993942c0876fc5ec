//! Missing features are rejected by name, and unknown outcomes have the forms that TiKV's clients understand.

use std::sync::Arc;

use engine::{Layout, MemoryEngine};
use proto::kvrpcpb::{self, Context, RawGetRequest, RawPutRequest, ScanRequest};
use proto::tikvpb::batched_request::Request;
use proto::tikvpb::batched_response::Response;
use proto::tikvpb::{CommitRequest, PrewriteRequest};
use proto::tinykvpb::tiny_kv_server::TinyKv;
use server_common::limiter::Limiter;
use storage::testing::Wrapper;
use storage::{Changes, Kv, Limits, Pending, RegionError, Standalone, Storage};
use tonic::Code;

use super::tikv::{Fixed, put};
use crate::service::Service;

/// A storage that applies each write, and reports that the outcome is unknown.
struct Deposed(Standalone);

impl Wrapper for Deposed {
    fn inner(&self) -> &dyn Storage {
        &self.0
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        Box::pin(async move {
            self.0.write(context, changes).await?;
            Err(RegionError::StaleCommand.into())
        })
    }
}

fn service() -> Service {
    let storage = Deposed(Standalone::unsynced(Arc::new(MemoryEngine::new(Layout::Kv))).unwrap());
    let kv = Kv::new(Arc::new(storage), Limits::default()).with_timestamps(Arc::new(Fixed));
    Service::detached(Arc::new(kv))
}

fn raw_put(context: Option<Context>) -> RawPutRequest {
    RawPutRequest { context, key: "k".into(), ..Default::default() }
}

#[tokio::test]
async fn a_missing_feature_is_rejected_by_name_and_nothing_is_written() {
    let service = service();
    let with = |context| Request::RawPut(raw_put(Some(context)).into());
    for (name, request) in [
        ("API V2", with(Context { api_version: 2, ..Context::default() })),
        ("stale reads", with(Context { stale_read: true, ..Context::default() })),
        ("follower reads", with(Context { replica_read: true, ..Context::default() })),
        ("isolation level", with(Context { isolation_level: 2, ..Context::default() })),
        ("sampling", Request::Scan(ScanRequest { sample_step: 2, ..Default::default() }.into())),
        ("TiDB", Request::Coprocessor(Box::default())),
    ] {
        let response = format!("{:?}", service.respond(request).await);
        assert!(response.contains(name) && response.contains("region_error: None"), "{response}");
    }
    let get = RawGetRequest { key: "k".into(), ..Default::default() };
    let response = service.respond(Request::RawGet(get.into())).await;
    assert!(matches!(response, Response::RawGet(get) if get.not_found));
}

#[tokio::test]
async fn the_unknown_outcome_of_a_raw_write_is_a_region_error_only_in_tinykvpb() {
    let service = service();
    let response = service.respond(Request::RawPut(raw_put(None).into())).await;
    let Response::RawPut(kvrpcpb::RawPutResponse {
        region_error: None,
        error,
        is_not_done: false,
        ..
    }) = &response
    else {
        panic!("{response:?}")
    };
    assert!(error.starts_with("outcome unknown"), "{error}");

    let mut request = tonic::Request::new(raw_put(None));
    request.extensions_mut().insert(Arc::new(Limiter::new(1, 1000).admit_rpc(None).unwrap()));
    let response = TinyKv::raw_put(&service, request).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().stale_command.is_some());
}

#[tokio::test]
async fn the_unknown_outcome_of_a_commit_is_a_status() {
    let service = service();
    let response = service.respond(Request::Prewrite(put("a", 1).into())).await;
    assert!(matches!(response, Response::Prewrite(it) if it.region_error.is_some()));
    let keys = vec!["a".into()];
    let commit = CommitRequest { context: None, start_version: 1, keys, commit_version: 2 };
    let one_phase = PrewriteRequest { try_one_pc: true, ..put("b", 3) };
    for request in [Request::Commit(commit.into()), Request::Prewrite(one_phase.into())] {
        let response = service.respond(request).await;
        assert!(matches!(response, Response::Failure(it) if it.code == Code::Aborted as u32));
    }
}
