//! The boundary for a split that an administrator requests.

use bytes::Bytes;
use codec::boundary;
use engine::{Cf, KeyRange};
use proto::kvrpcpb::Context;

use crate::error::{Error, Result};
use crate::pipeline::{Pipeline, View};

/// Returns the boundary at which to split a region, as near to `wanted` as possible.
///
/// TinySQL decodes boundaries, so a region with transactional data is split at an encoded key. A first transaction
/// may write between this call and the split. That harms no data, because no boundary separates versions of a key.
pub(crate) async fn choose(pipeline: &Pipeline, context: &Context, wanted: &[u8]) -> Result<Bytes> {
    let wanted = boundary::shorten(wanted);
    let first = boundary::first_key(wanted);
    // Scans of both kinds continue at a boundary.
    pipeline.limits.check_boundary(wanted)?;
    let encoded = boundary::at(&first);
    if encoded == wanted {
        return Ok(encoded.into());
    }
    let reader = pipeline.storage.snapshot(context).await?;
    reader.check(wanted)?;
    let is_transactional = pipeline.look_up(&reader, has_transactional_keys).await?;
    if !is_transactional {
        return Ok(Bytes::copy_from_slice(wanted));
    }
    if first.is_empty() || reader.check(&encoded).is_err() {
        return Err(Error::invalid(
            "the region holds transactional keys, so it cannot be split at this raw key; first split it at a \
                 transactional key between them and the raw key",
        ));
    }
    Ok(encoded.into())
}

fn has_transactional_keys(view: &View<'_>) -> Result<bool> {
    for cf in Cf::TXN {
        if view.reader.cursor(cf, KeyRange::ALL)?.seek_to_first()? {
            return Ok(true);
        }
    }
    Ok(false)
}
