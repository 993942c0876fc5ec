//! Handles the responses to operations.

use std::collections::BTreeMap;

use engine::Cf;
use raftstore::{Command, CommandResponse, CommandResult, Header, RegionError, RegionSnapshot};
use test_support::stores::SimulatedCluster;
use test_support::stores::settings::draw;

use super::{
    Computed, LIST_MAX, Operation, PendingOperation, Workload, is_list, list_of, name, register_of,
};
use crate::store::Verdict;
use crate::store::check::{Checks, STORES, responses};
use test_support::registers::Moment;

/// The base id of the alarms for appends. The offset is the number of the append, which must now write
/// its lists.
pub(crate) const APPENDS: u64 = 1 << 32;

impl Workload {
    pub(super) fn handle_response(
        &mut self,
        cluster: &mut SimulatedCluster,
        checks: &mut Checks,
        number: u64,
        pending: PendingOperation,
        response: CommandResult,
    ) -> Verdict {
        let PendingOperation { operation, header, command, store, begun, .. } = pending;
        cluster.trace.event(number, || format!("response to {number}: {response:?}"));
        let outcome = response.0;
        match &outcome {
            Ok(done) => {
                cluster.counts.done += 1;
                responses::check_epoch(header.epoch, &command, done)?;
            }
            Err(RegionError::StaleCommand) => cluster.counts.unknown += 1,
            Err(_) => cluster.counts.rejected += 1,
        }
        match operation {
            Operation::Write { id, keys } => self.settle_write(checks, id, &keys, &outcome),
            Operation::Read { keys } => {
                if let Ok(CommandResponse::Read(snapshot)) = &outcome {
                    let lists = self.found(checks, snapshot, &keys, begun)?;
                    if matches!(command, Command::LogRead { .. }) {
                        self.read.extend(keys);
                        self.finally.extend(lists);
                    }
                }
            }
            Operation::ReadLists { id, keys } => {
                let lists = match &outcome {
                    Ok(CommandResponse::Read(snapshot)) => {
                        self.found(checks, snapshot, &keys, begun)?
                    }
                    Ok(_) | Err(_) => BTreeMap::new(),
                };
                if lists.is_empty() || lists.values().any(|list| list.len() >= LIST_MAX) {
                    self.unlatch(store, &keys);
                } else if let Ok(CommandResponse::Read(snapshot)) = &outcome {
                    let header = Header { term: snapshot.term, ..header };
                    self.computed.insert(id, Computed { id, store, header, lists });
                    let thinking =
                        draw(&mut self.rng, &(std::time::Duration::ZERO..self.rates.thinking));
                    cluster.alarm(thinking, APPENDS + id);
                }
            }
            Operation::Append { id, keys } => {
                self.unlatch(store, &keys);
                self.settle_write(checks, id, &keys, &outcome);
                if outcome.is_ok() {
                    cluster.counts.appends += 1;
                    for key in &keys {
                        checks.lists.appended(*key, id);
                    }
                }
            }
            Operation::DeleteRange => cluster.counts.range_deletes += u64::from(outcome.is_ok()),
            Operation::Scratch | Operation::Admin => {}
        }
        Ok(())
    }

    fn unlatch(&mut self, store: u64, keys: &[usize]) {
        for key in keys {
            self.latches.remove(&(store, *key));
        }
    }

    fn settle_write(
        &mut self,
        checks: &mut Checks,
        id: u64,
        keys: &[usize],
        outcome: &Result<CommandResponse, RegionError>,
    ) {
        let now = self.now();
        for key in keys {
            match outcome {
                Ok(_) => checks.registers.written(*key, id, now),
                Err(error) if error.is_undetermined() => {}
                Err(_) => checks.registers.rejected(*key, id),
            }
        }
    }

    /// Handles a lease read.
    pub(super) fn found_locally(
        &mut self,
        cluster: &mut SimulatedCluster,
        checks: &mut Checks,
        header: &Header,
        snapshot: &RegionSnapshot,
        keys: &[usize],
    ) -> Verdict {
        // No other operation has begun or ended since the read began.
        let begun = self.now();
        cluster.trace.event(begun, || format!("read under a lease by {header:?}: {snapshot:?}"));
        let done = CommandResponse::Read(snapshot.clone());
        responses::check_epoch(header.epoch, &Command::Read, &done)?;
        self.found(checks, snapshot, keys, begun).map(drop)
    }

    /// Handles a read. Returns the lists among its keys.
    fn found(
        &mut self,
        checks: &mut Checks,
        snapshot: &RegionSnapshot,
        keys: &[usize],
        begun: Moment,
    ) -> Verdict<BTreeMap<usize, Vec<u64>>> {
        let now = self.now();
        let mut lists = BTreeMap::new();
        for key in keys {
            let value = snapshot.snapshot.get(Cf::Default, &name(*key));
            let value = value.map_err(|error| STORES.violated(error.to_string()))?;
            checks.registers.read(*key, register_of(*key, value.as_ref()), begun, now)?;
            if is_list(*key) {
                lists.insert(*key, list_of(value.as_ref()));
            }
        }
        checks.lists.read(&lists)?;
        Ok(lists)
    }
}
