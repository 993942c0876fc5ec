//! Finds out which application has sent a request.

use std::sync::Arc;

use axum::http::Extensions;
use etcd_layer::Layer;
use security::{Identity, Peer};

use crate::data::caller::{Caller, Callers};

#[derive(Clone)]
pub(super) struct Applications {
    pub(super) layer: Layer,
    pub(super) callers: Arc<Callers>,
}

impl Applications {
    /// Adds the quota of the application to a request that a guard has permitted, and the layer that serves it.
    pub(super) fn identify(&self, request: &mut Extensions) -> Caller {
        let of_certificate = || {
            let identity = request.get::<Peer>()?.identity()?;
            (!identity.is_plain()).then(|| Arc::new(identity.clone()))
        };
        let identity = request.get::<Arc<Identity>>().cloned().or_else(of_certificate);
        let (caller, client) = self.callers.of(identity);
        request.insert(self.layer.for_application(client, caller.scope.clone()));
        if let Some(quota) = &caller.quota {
            request.insert(Arc::clone(quota));
        }
        caller
    }
}
