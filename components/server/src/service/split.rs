//! Splits a region on request.
//!
//! A request with several keys becomes several splits, from right to left: the left part keeps its id and its leader.
//! If one of them fails, the earlier ones stay, and the client retries the request with the remaining keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use proto::RegionId;
use proto::kvrpcpb::Context;
use proto::metapb::Region;
use proto::tikvpb::{SplitRegionRequest, SplitRegionResponse};
use raftstore::{Admin, AdminResponse, RegionError};
use server_common::limiter::Permit;

use super::{Handler, Service, context};
use crate::respond::{RequestError, thread_panicked};

/// Maximum number of keys in a request. TiKV's Go client sends no more.
const KEYS_MAX: usize = 2048;

impl Handler for SplitRegionRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<SplitRegionResponse, RequestError> {
        let mut context = context(self.context);
        let mut keys = self.split_keys;
        let region = RegionId::new(context.region_id);
        let delegate =
            service.store()?.router.delegate(region).ok_or(RegionError::NotFound { region })?;
        if !self.split_key.is_empty() {
            keys.push(self.split_key);
        }
        if keys.is_empty() || keys.len() > KEYS_MAX {
            return Err(RequestError::Rejected(format!("a split needs 1 to {KEYS_MAX} keys")));
        }
        let mut boundaries = BTreeSet::new();
        for key in keys.into_iter().filter(|key| !key.is_empty()) {
            let wanted = if self.is_raw_kv { key } else { codec::boundary::at(&key).into() };
            if wanted != delegate.region.start_key {
                boundaries.insert(service.boundary(&context, &delegate.region, &wanted).await?);
            }
        }
        let mut regions = vec![Region::clone(&delegate.region)];
        for boundary in boundaries.into_iter().rev() {
            let parts = service.split(&context, regions.remove(0), boundary).await?;
            context.region_epoch = parts[0].region_epoch;
            regions.splice(..0, parts);
        }
        let part = |index: usize| (regions.len() == 2).then(|| regions[index].clone());
        let left = part(0);
        let right = part(1);
        Ok(SplitRegionResponse { region_error: None, left, right, regions })
    }
}

impl Service {
    async fn boundary(
        &self,
        context: &Context,
        region: &Region,
        wanted: &[u8],
    ) -> Result<Bytes, RequestError> {
        // The leader checks the key again. This check avoids allocating ids for an invalid request.
        if !region.contains_inside(wanted) {
            return Err(RegionError::key_not_in_region(wanted, region).into());
        }
        let boundary = self.kv.choose_boundary(context, wanted).await?;
        if boundary == region.start_key {
            let text =
                "the key is among the versions of the region's first key; choose a later key";
            return Err(RequestError::Rejected(text.to_owned()));
        }
        Ok(boundary)
    }

    /// Returns the left and the right part.
    async fn split(
        &self,
        context: &Context,
        region: Region,
        key: Bytes,
    ) -> Result<Vec<Region>, RequestError> {
        let scheduler = Arc::clone(&self.store()?.scheduler);
        let ids = tokio::task::spawn_blocking(move || scheduler.ask_split(&region)).await;
        let ids = ids.map_err(|error| thread_panicked(&error))?;
        // The scheduler rejects an outdated epoch, and a new region before its first heartbeat. The client retries.
        let (new_region, new_peers) = ids
            .map_err(|_| RegionError::Busy("the scheduler has not allocated ids for the split"))?;
        let admin = Admin::Split { key, new_region, new_peers };
        let AdminResponse::Split(parts) = self.command(Some(context.clone()), admin).await? else {
            unreachable!("a split returns the regions")
        };
        Ok(parts)
    }
}
