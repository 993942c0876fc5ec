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
    RawDeleteRangeResponse, RawScanRequest, RawScanResponse,
};
use server_common::limiter::Permit;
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
        let value = self.kv.raw_get(&context(request.context), &request.cf, request.key).await?;
        let not_found = value.is_none();
        let value = value.unwrap_or_default();
        Ok(RawGetResponse { value, not_found, ..RawGetResponse::default() })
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
        let pairs = self.kv.raw_batch_get(context, &request.cf, request.keys).await?;
        Ok(RawBatchGetResponse { region_error: None, pairs: kv_pairs(permit, pairs)? })
    }

    pub(super) async fn raw_put(
        &self,
        request: RawPutRequest,
        _: &Permit,
    ) -> Result<RawPutResponse, RequestError> {
        let context = context(request.context);
        self.check_space(&context)?;
        self.kv.raw_put(&context, &request.cf, request.key, request.value).await?;
        Ok(RawPutResponse::default())
    }

    pub(super) async fn raw_batch_put(
        &self,
        request: RawBatchPutRequest,
        _: &Permit,
    ) -> Result<RawBatchPutResponse, RequestError> {
        let context = context(request.context);
        self.check_space(&context)?;
        let puts = request.pairs.into_iter().map(|pair| (pair.key, Some(pair.value))).collect();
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
        let pair = (request.key, request.value);
        self.check_space(&context)?;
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
        let pairs =
            self.kv.raw_scan(context, &request.cf, request.start_key, request.limit).await?;
        Ok(kvrpcpb::RawScanResponse { kvs: kv_pairs(permit, pairs)?, ..Default::default() })
    }

    pub(super) async fn raw_scan(
        &self,
        request: RawScanRequest,
        permit: &Permit,
    ) -> Result<RawScanResponse, RequestError> {
        let RawScanRequest { context, start_key, limit, key_only, cf, reverse, end_key } = request;
        let ranges = vec![KeyRange { start_key, end_key }];
        let each_limit = limit;
        let batch = RawBatchScanRequest { context, ranges, each_limit, key_only, cf, reverse };
        let kvs = self.raw_batch_scan(batch, permit).await?.kvs;
        Ok(RawScanResponse { region_error: None, kvs })
    }

    pub(super) async fn raw_batch_scan(
        &self,
        request: RawBatchScanRequest,
        permit: &Permit,
    ) -> Result<RawBatchScanResponse, RequestError> {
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
        let scan = RawScan { ranges, limit, reverse, key_only };
        let pairs = self.kv.raw_batch_scan(context, &request.cf, scan).await?;
        Ok(RawBatchScanResponse { region_error: None, kvs: kv_pairs(permit, pairs)? })
    }
}

fn kv_pairs(permit: &Permit, pairs: Vec<RawPair>) -> storage::Result<Vec<KvPair>> {
    check_pairs(permit, pairs.len())?;
    Ok(pairs
        .into_iter()
        .map(|(key, value)| KvPair { error: None, key, value, ..Default::default() })
        .collect())
}
