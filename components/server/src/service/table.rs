//! The facts about each request, from the table in [`proto::calls`]. No request is executed here.

use prost::Message;
use proto::calls::Effect;
use proto::kvrpcpb::{self, Context};
use proto::tikvpb;
use proto::tikvpb::batched_response::Response as AnyResponse;
use util::metrics::{Counter, Latency, Registry, Unit};

use crate::respond::{ErrorResponse, busy};

/// A request to a region.
pub(super) trait RpcRequest: Send + 'static {
    type Response: Message + ErrorResponse + 'static;
    const EFFECT: Effect;
    /// The name of the RPC in metrics and in the log.
    const NAME: &str;

    /// Returns the metric for the latency of this RPC.
    fn latency(metrics: &RequestMetrics) -> &Latency;

    /// Returns a response with the region error *busy*.
    fn busy(reason: &'static str) -> Self::Response {
        Self::Response::with_region_error(busy(reason))
    }

    fn context(&self) -> Option<&Context>;
}

/// A request that a batch can contain.
pub(super) trait Batchable: RpcRequest {
    fn into_any(response: Self::Response) -> AnyResponse;
}

macro_rules! request {
    ($metric:ident, $effect:ident: $request:path => $response:path) => {
        impl RpcRequest for $request {
            type Response = $response;
            const EFFECT: Effect = Effect::$effect;
            const NAME: &str = stringify!($metric);

            fn latency(metrics: &RequestMetrics) -> &Latency {
                &metrics.$metric
            }

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }
        }
    };
}

macro_rules! table {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        /// The latency of each RPC, and the counts for the alerts.
        #[derive(Clone)]
        pub(super) struct RequestMetrics {
            $($method: Latency,)+
            split_region: Latency,
            pub(super) slow: Counter,
            pub(super) failed: Counter,
        }

        impl RequestMetrics {
            pub(super) fn new(registry: &Registry) -> Self {
                let help = "Latency of requests, without rejected ones";
                let latencies = registry.latency_by("call", help, "call");
                let count = |name, help| registry.counter(name, Unit::Count, help);
                RequestMetrics {
                    $($method: latencies.of(stringify!($method)),)+
                    split_region: latencies.of("split_region"),
                    slow: count("calls_slow", "Requests that have taken slow-threshold or longer"),
                    failed: count("calls_failed", "Requests that this store could not execute"),
                }
            }

            /// Returns the effect and the latency of each RPC, except for lock scans, which GC sends even in an idle
            /// cluster.
            pub(super) fn all(&self) -> impl Iterator<Item = (Effect, &Latency)> {
                let all = [$((Effect::$effect, &self.$method),)+].into_iter();
                all.filter(|(_, latency)| !std::ptr::eq(*latency, &raw const self.kv_scan_lock))
            }
        }

        $(request!($method, $effect: $request => $response);

        impl Batchable for $request {
            fn into_any(response: $response) -> AnyResponse {
                AnyResponse::$batched(response)
            }
        })+
    };
}

proto::for_each_rpc!(table);

// The course has its own variants of four RPCs of the table.
request!(kv_prewrite, Idempotent: kvrpcpb::PrewriteRequest => kvrpcpb::PrewriteResponse);
request!(kv_commit, Commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse);
request!(kv_check_txn_status, Idempotent:
    kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse);
request!(raw_scan, Read: kvrpcpb::RawScanRequest => kvrpcpb::RawScanResponse);

// A batch cannot contain these RPCs.
request!(split_region, Idempotent: tikvpb::SplitRegionRequest => tikvpb::SplitRegionResponse);
request!(raw_get, Read: tikvpb::RawGetKeyTtlRequest => tikvpb::RawGetKeyTtlResponse);
request!(kv_delete_range, Idempotent:
    tikvpb::UnsafeDestroyRangeRequest => tikvpb::UnsafeDestroyRangeResponse);
