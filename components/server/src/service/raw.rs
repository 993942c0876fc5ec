//! The handlers of raw calls.

use proto::kvrpcpb::{
    KvPair, RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse, RawPutRequest,
    RawPutResponse, RawScanRequest, RawScanResponse,
};
use server_common::limiter::Permit;
use storage::RequestContext;
use tonic::Status;

use super::{Service, check_pairs, context};

impl Service {
    pub(super) async fn raw_get(
        &self,
        request: RawGetRequest,
        _: &Permit,
    ) -> Result<RawGetResponse, Status> {
        let context = context(request.context);
        let mut response = RawGetResponse::default();
        match self.kv.raw_get(&context, &request.cf, request.key).await {
            Ok(Some(value)) => response.value = value,
            Ok(None) => response.not_found = true,
            Err(error) => {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.text);
            }
        }
        Ok(response)
    }

    pub(super) async fn raw_put(
        &self,
        request: RawPutRequest,
        _: &Permit,
    ) -> Result<RawPutResponse, Status> {
        let context = context(request.context);
        let mut response = RawPutResponse::default();
        if let Err(error) = self.check_space(&context) {
            response.error = error.to_string();
            return Ok(response);
        }
        let put = self.kv.raw_put(&context, &request.cf, request.key, request.value);
        if let Err(error) = put.await {
            let errors = self.error_fields(&error)?;
            (response.region_error, response.error) = (errors.region, errors.text);
        }
        Ok(response)
    }

    pub(super) async fn raw_delete(
        &self,
        request: RawDeleteRequest,
        _: &Permit,
    ) -> Result<RawDeleteResponse, Status> {
        let context = context(request.context);
        let mut response = RawDeleteResponse::default();
        if let Err(error) = self.kv.raw_delete(&context, &request.cf, request.key).await {
            let errors = self.error_fields(&error)?;
            (response.region_error, response.error) = (errors.region, errors.text);
        }
        Ok(response)
    }

    pub(super) async fn raw_scan(
        &self,
        request: RawScanRequest,
        permit: &Permit,
    ) -> Result<RawScanResponse, Status> {
        let context = context(request.context);
        let mut response = RawScanResponse::default();
        let budget = |bytes| permit.acquire_bytes(bytes);
        let context = RequestContext::new(&context, &budget);
        let _scans = permit.begin_scan().await;
        let scan = self.kv.raw_scan(context, &request.cf, request.start_key, request.limit);
        match scan.await.and_then(|pairs| check_pairs(permit, pairs.len()).map(|()| pairs)) {
            Ok(pairs) => {
                let pair = |(key, value)| KvPair { error: None, key, value };
                response.kvs = pairs.into_iter().map(pair).collect();
            }
            Err(error) => {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.text);
            }
        }
        Ok(response)
    }
}
