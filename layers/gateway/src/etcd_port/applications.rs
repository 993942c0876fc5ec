//! Finds out which application has sent a request.

use std::sync::Arc;

use axum::http::Extensions;
use etcd_layer::Layer;
use security::{Identity, Peer};
use tinykv_client::Client;

use super::rpcs::KEEP_ALIVE;
use crate::data::caller::{Caller, Callers};

#[derive(Clone)]
pub(super) struct Applications {
    pub(super) layer: Layer,
    pub(super) callers: Arc<Callers>,
    /// It has connections of its own, so that keep-alives do not queue behind the large reads of others.
    pub(super) for_keep_alives: Client,
}

impl Applications {
    /// Adds the quota of the application to a request that a guard has permitted, and the layer that serves it.
    pub(super) fn identify(&self, rpc: &str, request: &mut Extensions) -> Caller {
        let of_certificate = || {
            let identity = request.get::<Peer>()?.identity()?;
            (!identity.is_plain()).then(|| Arc::new(identity.clone()))
        };
        let identity = request.get::<Arc<Identity>>().cloned().or_else(of_certificate);
        let (caller, client) = self.callers.of(identity);
        let client = if rpc == KEEP_ALIVE { self.for_keep_alives.clone() } else { client };
        request.insert(self.layer.for_application(client, caller.scope.clone()));
        if let Some(quota) = &caller.quota {
            request.insert(Arc::clone(quota));
        }
        caller
    }
}
