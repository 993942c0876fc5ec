//! The handlers of raw RPCs.

use std::num::NonZeroU32;

use bytes::Bytes;
use prost::Message as _;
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
use storage::raw::{RawBatchGet, RawPair, RawPut, RawScan};
use storage::{RegionError, RequestContext};

use super::read_pool::ResponseMemory;
use super::{Handler, Service, check_pairs, context};
use crate::respond::RequestError;

impl Handler for RawGetRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<RawGetResponse, RequestError> {
        let found = service.kv.raw().get(&context(self.context), &self.cf, self.key).await?;
        let not_found = found.is_none();
        let (value, ttl) = found.unwrap_or_default();
        Ok(RawGetResponse { value, not_found, ttl, ..RawGetResponse::default() })
    }
}

impl Handler for RawGetKeyTtlRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawGetKeyTtlResponse, RequestError> {
        let RawGetKeyTtlRequest { context, key, cf } = self;
        let RawGetResponse { ttl, not_found, .. } =
            RawGetRequest { context, key, cf }.handle(service, permit).await?;
        Ok(RawGetKeyTtlResponse { ttl, not_found, ..RawGetKeyTtlResponse::default() })
    }
}

impl Handler for RawBatchGetRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawBatchGetResponse, RequestError> {
        let context = context(self.context);
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let get = RawBatchGet { keys: self.keys, page_bytes: NonZeroU32::new(self.page_bytes) };
        let pairs = service.kv.raw().batch_get(context, &self.cf, get).await?;
        Ok(RawBatchGetResponse { region_error: None, pairs: kv_pairs(permit, pairs)? })
    }
}

impl Handler for RawPutRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<RawPutResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context);
        let _admitted = service.admit_data(&context, bytes)?;
        let put = RawPut { key: self.key, value: self.value, ttl_secs: self.ttl };
        service.kv.raw().put(&context, &self.cf, put).await?;
        Ok(RawPutResponse::default())
    }
}

impl Handler for RawBatchPutRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<RawBatchPutResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context);
        let _admitted = service.admit_data(&context, bytes)?;
        let ttls = if self.ttls.is_empty() { vec![self.ttl] } else { self.ttls };
        if ttls.len() != 1 && ttls.len() != self.pairs.len() {
            let why = "a batch needs one time to live, or one for each pair";
            return Err(RequestError::Rejected(why.to_owned()));
        }
        let pairs = self.pairs.into_iter().map(|pair| (pair.key, pair.value));
        if self.stored_form {
            service.kv.raw().restore(&context, &self.cf, pairs.collect()).await?;
        } else {
            let put = |((key, value), &ttl_secs)| RawPut { key, value, ttl_secs };
            let puts = pairs.zip(ttls.iter().cycle()).map(put).collect();
            service.kv.raw().batch_put(&context, &self.cf, puts).await?;
        }
        Ok(RawBatchPutResponse::default())
    }
}

impl Handler for RawDeleteRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<RawDeleteResponse, RequestError> {
        service.kv.raw().delete(&context(self.context), &self.cf, self.key).await?;
        Ok(RawDeleteResponse::default())
    }
}

impl Handler for RawBatchDeleteRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<RawBatchDeleteResponse, RequestError> {
        service.kv.raw().batch_delete(&context(self.context), &self.cf, self.keys).await?;
        Ok(RawBatchDeleteResponse::default())
    }
}

impl Handler for RawDeleteRangeRequest {
    const NEEDS_CALLER: bool = true;

    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawDeleteRangeResponse, RequestError> {
        let context = context(self.context);
        let start = self.start_key;
        let end = self.end_key;
        service.log_range_delete("raw", &start, &end);
        let _scans = permit.begin_scan().await;
        service.kv.raw().delete_range(&context, &self.cf, start, end).await?;
        Ok(RawDeleteRangeResponse::default())
    }
}

impl Handler for RawCasRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawCasResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context);
        let _admitted = service.admit_data(&context, bytes)?;
        let put = RawPut { key: self.key, value: self.value, ttl_secs: self.ttl };
        let expected = (!self.previous_not_exist).then_some(self.previous_value);
        let swap = service.kv.raw().compare_and_swap(&context, &self.cf, put, expected.clone());
        let previous = swap.await?;
        let succeed = previous == expected;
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
}

impl Handler for kvrpcpb::RawScanRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<kvrpcpb::RawScanResponse, RequestError> {
        let context = context(self.context);
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let pairs = service.kv.raw().scan(context, &self.cf, self.start_key, self.limit).await?;
        Ok(kvrpcpb::RawScanResponse { kvs: kv_pairs(permit, pairs)?, ..Default::default() })
    }
}

impl Handler for RawScanRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawScanResponse, RequestError> {
        let range = KeyRange { start_key: self.start_key, end_key: self.end_key };
        let scan = RawScan {
            ranges: vec![bounds(range, self.reverse)],
            limit: self.limit,
            reverse: self.reverse,
            key_only: self.key_only,
            for_backup: self.stored_form,
            page_bytes: NonZeroU32::new(self.page_bytes),
        };
        let kvs = service.scan_ranges(&context(self.context), &self.cf, scan, permit).await?;
        Ok(RawScanResponse { region_error: None, kvs })
    }
}

impl Handler for RawBatchScanRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<RawBatchScanResponse, RequestError> {
        let scan = RawScan {
            ranges: self.ranges.into_iter().map(|range| bounds(range, self.reverse)).collect(),
            limit: self.each_limit,
            reverse: self.reverse,
            key_only: self.key_only,
            ..RawScan::default()
        };
        let kvs = service.scan_ranges(&context(self.context), &self.cf, scan, permit).await?;
        Ok(RawBatchScanResponse { region_error: None, kvs })
    }
}

/// Returns the lower and the upper bound of a range. A reverse scan starts at its upper bound.
fn bounds(KeyRange { start_key, end_key }: KeyRange, reverse: bool) -> (Bytes, Bytes) {
    if reverse { (end_key, start_key) } else { (start_key, end_key) }
}

impl Service {
    async fn scan_ranges(
        &self,
        region: &kvrpcpb::Context,
        cf: &str,
        scan: RawScan,
        permit: &Permit,
    ) -> storage::Result<Vec<KvPair>> {
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(region, &budget);
        let _scans = permit.begin_scan().await;
        kv_pairs(permit, self.kv.raw().batch_scan(context, cf, scan).await?)
    }
}

/// Returns the pairs of a response.
fn kv_pairs(permit: &Permit, pairs: Vec<RawPair>) -> storage::Result<Vec<KvPair>> {
    check_pairs(permit, pairs.len())?;
    let pair = |(key, value)| KvPair { key, value, ..KvPair::default() };
    Ok(pairs.into_iter().map(pair).collect())
}
