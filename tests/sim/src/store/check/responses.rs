//! Every command gets one response, from a region in the epoch of the request.

use proto::metapb::RegionEpoch;
use raftstore::{Admin, AdminResponse, Command, CommandResponse};

use super::{Property, Verdict};

pub(crate) static EPOCHS: Property = Property {
    name: "a command is executed in the epoch of its request",
    source: "the epoch guards every command, at propose and again at apply",
};

pub(crate) static ONE_RESPONSE: Property =
    Property { name: "every command gets one response", source: "`util::reply::Reply`" };

/// Checks the epoch of the region that has executed `command`. The client has sent the command for
/// the epoch `asked`.
pub(crate) fn check_epoch(
    asked: RegionEpoch,
    command: &Command,
    done: &CommandResponse,
) -> Verdict {
    let is_range = |found: RegionEpoch| {
        EPOCHS.require(found.is_same_range_as(&asked), || {
            format!("requested in {asked:?}, executed in {found:?}: {command:?}")
        })
    };
    let is_exactly = |found: RegionEpoch, wanted: RegionEpoch| {
        EPOCHS.require(found == wanted, || {
            format!("requested in {asked:?}, but the region is now in {found:?}: {command:?}")
        })
    };
    match done {
        CommandResponse::Written
        | CommandResponse::Admin(
            AdminResponse::CompactLog
            | AdminResponse::ComputeHash { .. }
            | AdminResponse::TransferLeader,
        ) => Ok(()),
        CommandResponse::Read(snapshot) => is_range(snapshot.region.epoch()),
        CommandResponse::Admin(AdminResponse::ChangePeer(region)) => {
            is_exactly(region.epoch(), asked.after_peer_change())
        }
        CommandResponse::Admin(AdminResponse::Merge(source)) => {
            is_exactly(source.epoch(), RegionEpoch { version: asked.version + 1, ..asked })
        }
        CommandResponse::Admin(AdminResponse::Split(regions)) => {
            let wants_split = matches!(command, Command::Admin(Admin::Split { .. }));
            EPOCHS.require(wants_split && regions.len() == 2, || {
                format!("{command:?} has returned {regions:?}")
            })?;
            regions.iter().try_for_each(|part| is_exactly(part.epoch(), asked.after_split()))
        }
    }
}
