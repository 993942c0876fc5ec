//! Bootstrapping a cluster: its first store and its first region.
//!
//! A bootstrap has several steps, on two engines and at the scheduler. A crash may follow each step, so the next start
//! can repeat each of them:
//!
//! 1. The store gets an id from the scheduler, and writes it to disk ([`bootstrap_store`]).
//! 2. If the cluster has no region yet, the store writes the first region, and a prepare record that the scheduler has not
//!    confirmed the region yet ([`prepare_bootstrap`]).
//! 3. The store asks the scheduler for the confirmation. The store removes the prepare record if the scheduler confirms the
//!    region, or has done so before the crash ([`clear_prepare`]). If another store was first, the store also removes
//!    the region ([`clear_prepare_bootstrap`]).
//!
//! A start that finds the prepare record continues with step 3.

use engine::{Cf, Durability, Engine, Engines, KeyRange, WriteBatch};
use prost::Message;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::StoreIdent;
use proto::{PeerId, RegionId, StoreId};

use crate::error::{Error, Result};
use crate::{keys, state};

/// Writes the ids of the cluster and the store. Both engines must be empty.
pub fn bootstrap_store(engines: &Engines, cluster: u64, store: StoreId) -> Result<()> {
    for engine in [&engines.kv, &engines.raft] {
        if !is_empty(&**engine)? {
            return Err(Error::corrupt(
                "store ident",
                RegionId::new(0),
                "it is missing, but the engine is not empty; was a file of the directory removed?",
            ));
        }
    }
    let ident = StoreIdent { cluster_id: cluster, store_id: store.get() };
    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, keys::STORE_IDENT, ident.encode_to_vec());
    engines.kv.write(&batch, Durability::Synced)?;
    Ok(())
}

/// Writes the first region of the cluster, whose only peer is on this store, and the prepare record that the
/// scheduler has not confirmed the region yet. A start may repeat this step.
pub fn prepare_bootstrap(
    engines: &Engines,
    store: StoreId,
    region: RegionId,
    peer: PeerId,
) -> Result<Region> {
    let region = Region::new(region, "", "").with_peers([Peer::new(peer, store)]);
    write_initial_region(engines, &region, true)?;
    Ok(region)
}

/// Writes the initial state of a region. The kv engine comes first and is synced: a raft state without a
/// region has no meaning, and a region without a raft state begins with the initial one.
pub fn write_initial_region(engines: &Engines, region: &Region, is_prepared: bool) -> Result<()> {
    let id = region.region_id();
    let mut batch = WriteBatch::new();
    state::put_region(&mut batch, region);
    state::put_apply_state(&mut batch, id, &state::initial_apply_state());
    if is_prepared {
        batch.put(Cf::Local, keys::PREPARE_BOOTSTRAP, region.encode_to_vec());
    }
    engines.kv.write(&batch, Durability::Synced)?;

    let mut batch = WriteBatch::new();
    state::put_raft_state(&mut batch, id, &state::initial_raft_state());
    engines.raft.write(&batch, Durability::Synced)?;
    Ok(())
}

/// Returns the prepared region, if the scheduler has not confirmed it yet.
pub fn prepared(engines: &Engines) -> Result<Option<Region>> {
    state::load(&*engines.kv, keys::PREPARE_BOOTSTRAP, "prepared region", RegionId::INVALID)
}

/// Removes the prepare record, after the scheduler has confirmed the region.
pub fn clear_prepare(engines: &Engines) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Local, keys::PREPARE_BOOTSTRAP);
    engines.kv.write(&batch, Durability::Synced)?;
    Ok(())
}

/// Removes the prepare record and the region, because another store was first. The raft engine comes first: as long
/// as the prepare record exists, a start repeats this step.
pub fn clear_prepare_bootstrap(engines: &Engines, region: RegionId) -> Result<()> {
    let mut batch = WriteBatch::new();
    state::clear_raft(&mut batch, region);
    engines.raft.write(&batch, Durability::Synced)?;

    let mut batch = WriteBatch::new();
    batch.delete(Cf::Local, keys::region_state(region));
    batch.delete(Cf::Local, keys::apply_state(region));
    batch.delete(Cf::Local, keys::PREPARE_BOOTSTRAP);
    engines.kv.write(&batch, Durability::Synced)?;
    Ok(())
}

fn is_empty(engine: &dyn Engine) -> Result<bool> {
    let has_keys = engine.snapshot()?.has_keys(engine.layout().cfs(), KeyRange::ALL)?;
    Ok(!has_keys)
}
