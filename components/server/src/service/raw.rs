//! The handlers of raw RPCs.

use bytes::Bytes;
use proto::kvrpcpb::{
    self, KvPair, RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse,
    RawPutRequest, RawPutResponse,
};
use proto::tikvpb::{
    KeyRange, RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchGetRequest,
    RawBatchGetResponse, RawBatchPutRequest, RawBatchPutResponse, RawBatchScanRequest,
    RawBatchScanResponse, RawCasRequest, RawCasResponse, RawDeleteRangeRequest,
    RawDeleteRangeResponse, RawGetKeyTtlRequest, RawGetKeyTtlResponse, RawScanRequest,
    RawScanResponse,
};
use server_common::limiter::Permit;
use storage::expiry::{plain, stored_form};
use storage::{RawPair, RawScan, RegionError, RequestContext};

use super::read_pool::ResponseMemory;
use super::{Service, check_pairs, context};
use crate::respond::RequestError;

impl Service {
    pub(super) async fn raw_get(
        &self,
        request: RawGetRequest,
        _: &Permit,
    ) -> Result<RawGetResponse, RequestError> {
        let found = self.kv.live_get(&context(request.context), &request.cf, request.key).await?;
        let not_found = found.is_none();
        let (value, ttl) = found.unwrap_or_default();
        Ok(RawGetResponse { value, not_found, ttl, ..RawGetResponse::default() })
    }

    pub(super) async fn raw_get_key_ttl(
        &self,
        request: RawGetKeyTtlRequest,
        permit: &Permit,
    ) -> Result<RawGetKeyTtlResponse, RequestError> {
        let RawGetKeyTtlRequest { context, key, cf } = request;
        let RawGetResponse { ttl, not_found, .. } =
            self.raw_get(RawGetRequest { context, key, cf }, permit).await?;
        Ok(RawGetKeyTtlResponse { ttl, not_found, ..RawGetKeyTtlResponse::default() })
    }

    pub(super) async fn raw_batch_get(
        &self,
        request: RawBatchGetRequest,
        permit: &Permit,
    ) -> Result<RawBatchGetResponse, RequestError> {
        let context = context(request.context);
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let pairs = self.kv.live_batch_get(context, &request.cf, request.keys).await?;
        Ok(RawBatchGetResponse { region_error: None, pairs: kv_pairs(permit, pairs, plain)? })
    }

    pub(super) async fn raw_put(
        &self,
        request: RawPutRequest,
        _: &Permit,
    ) -> Result<RawPutResponse, RequestError> {
        let context = context(request.context);
        self.check_space(&context)?;
        let value = stored_form(request.value, request.ttl, self.time_for(&[request.ttl]).await?);
        if request.ttl == 0 {
            self.kv.raw_put(&context, &request.cf, request.key, value).await?;
        } else {
            let puts = vec![(request.key, Some(value))];
            Box::pin(self.kv.raw_batch_write(&context, &request.cf, puts)).await?;
        }
        Ok(RawPutResponse::default())
    }

    pub(super) async fn raw_batch_put(
        &self,
        request: RawBatchPutRequest,
        _: &Permit,
    ) -> Result<RawBatchPutResponse, RequestError> {
        let context = context(request.context);
        self.check_space(&context)?;
        let ttls = if request.ttls.is_empty() { vec![request.ttl] } else { request.ttls };
        if ttls.len() != 1 && ttls.len() != request.pairs.len() {
            let why = "a batch needs one time to live, or one for each pair";
            return Err(RequestError::Rejected(why.to_owned()));
        }
        let expires = |pair: &KvPair| codec::expiry::decode(&pair.value).1.is_some();
        if request.stored_form && request.pairs.iter().any(expires) {
            // A node without a clock could never read these values.
            self.kv.expiry_time().await?;
        }
        let now_ms = self.time_for(&ttls).await?;
        let put = |(KvPair { key, value, .. }, &ttl)| {
            (key, Some(if request.stored_form { value } else { stored_form(value, ttl, now_ms) }))
        };
        let puts = request.pairs.into_iter().zip(ttls.iter().cycle()).map(put).collect();
        self.kv.raw_batch_write(&context, &request.cf, puts).await?;
        Ok(RawBatchPutResponse::default())
    }

    pub(super) async fn raw_delete(
        &self,
        request: RawDeleteRequest,
        _: &Permit,
    ) -> Result<RawDeleteResponse, RequestError> {
        self.kv.raw_delete(&context(request.context), &request.cf, request.key).await?;
        Ok(RawDeleteResponse::default())
    }

    pub(super) async fn raw_batch_delete(
        &self,
        request: RawBatchDeleteRequest,
        _: &Permit,
    ) -> Result<RawBatchDeleteResponse, RequestError> {
        let deletes = request.keys.into_iter().map(|key| (key, None)).collect();
        self.kv.raw_batch_write(&context(request.context), &request.cf, deletes).await?;
        Ok(RawBatchDeleteResponse::default())
    }

    pub(super) async fn raw_delete_range(
        &self,
        request: RawDeleteRangeRequest,
        permit: &Permit,
    ) -> Result<RawDeleteRangeResponse, RequestError> {
        let context = context(request.context);
        let start = request.start_key;
        let end = request.end_key;
        self.log_range_delete("raw", &start, &end);
        let _scans = permit.begin_scan().await;
        self.kv.raw_delete_range(&context, &request.cf, start, end).await?;
        Ok(RawDeleteRangeResponse::default())
    }

    pub(super) async fn raw_compare_and_swap(
        &self,
        request: RawCasRequest,
        permit: &Permit,
    ) -> Result<RawCasResponse, RequestError> {
        let context = context(request.context);
        self.check_space(&context)?;
        let value = stored_form(request.value, request.ttl, self.time_for(&[request.ttl]).await?);
        let pair = (request.key, value);
        let expected = (!request.previous_not_exist).then_some(&request.previous_value[..]);
        let previous = self.kv.raw_compare_and_swap(&context, &request.cf, pair, expected).await?;
        let succeed = previous.as_deref() == expected;
        // Only a failed comparison has a response that is larger than its request, and it has written nothing.
        if !succeed && !permit.acquire_bytes(previous.as_ref().map_or(0, Bytes::len)) {
            return Err(RegionError::Busy("responses take too much memory").into());
        }
        Ok(RawCasResponse {
            succeed,
            previous_not_exist: previous.is_none(),
            previous_value: previous.unwrap_or_default(),
            ..RawCasResponse::default()
        })
    }

    pub(super) async fn course_raw_scan(
        &self,
        request: kvrpcpb::RawScanRequest,
        permit: &Permit,
    ) -> Result<kvrpcpb::RawScanResponse, RequestError> {
        let context = context(request.context);
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let kvrpcpb::RawScanRequest { cf, start_key, limit, .. } = request;
        let rows = self.kv.raw_scan(context, &cf, start_key.clone(), limit).await?;
        let scan = RawScan { ranges: vec![(start_key, Bytes::new())], limit, ..RawScan::default() };
        let pairs = self.kv.live_rows(context, &cf, scan, rows).await?;
        Ok(kvrpcpb::RawScanResponse { kvs: kv_pairs(permit, pairs, plain)?, ..Default::default() })
    }

    pub(super) async fn raw_scan(
        &self,
        request: RawScanRequest,
        permit: &Permit,
    ) -> Result<RawScanResponse, RequestError> {
        let form = if request.stored_form { std::convert::identity } else { plain };
        let RawScanRequest { context, start_key, limit, key_only, cf, reverse, end_key, .. } =
            request;
        let ranges = vec![KeyRange { start_key, end_key }];
        let each_limit = limit;
        let batch = RawBatchScanRequest { context, ranges, each_limit, key_only, cf, reverse };
        let kvs = kv_pairs(permit, self.scan_ranges(batch, permit).await?, form)?;
        Ok(RawScanResponse { region_error: None, kvs })
    }

    pub(super) async fn raw_batch_scan(
        &self,
        request: RawBatchScanRequest,
        permit: &Permit,
    ) -> Result<RawBatchScanResponse, RequestError> {
        let kvs = kv_pairs(permit, self.scan_ranges(request, permit).await?, plain)?;
        Ok(RawBatchScanResponse { region_error: None, kvs })
    }

    async fn scan_ranges(
        &self,
        request: RawBatchScanRequest,
        permit: &Permit,
    ) -> storage::Result<Vec<RawPair>> {
        let limit = request.each_limit;
        let reverse = request.reverse;
        let key_only = request.key_only;
        let bounds = |KeyRange { start_key, end_key }| {
            if reverse { (end_key, start_key) } else { (start_key, end_key) }
        };
        let ranges = request.ranges.into_iter().map(bounds).collect();
        let context = context(request.context);
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let scan = RawScan { ranges, limit, reverse, key_only, now_ms: 0 };
        let rows = self.kv.raw_batch_scan(context, &request.cf, scan.clone()).await?;
        self.kv.live_rows(context, &request.cf, scan, rows).await
    }

    /// Returns the time from which times to live count. A write without one does not ask the scheduler.
    async fn time_for(&self, ttls: &[u64]) -> storage::Result<u64> {
        if ttls.iter().all(|ttl| *ttl == 0) { Ok(0) } else { self.kv.ttl_start().await }
    }
}

/// Returns the pairs of a response. `form` converts the stored form of each value.
fn kv_pairs(
    permit: &Permit,
    pairs: Vec<RawPair>,
    form: fn(Bytes) -> Bytes,
) -> storage::Result<Vec<KvPair>> {
    check_pairs(permit, pairs.len())?;
    let pair = |(key, stored)| KvPair { key, value: form(stored), ..KvPair::default() };
    Ok(pairs.into_iter().map(pair).collect())
}
