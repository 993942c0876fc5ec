//! The consistency check: compares the replicas of all regions.

use std::collections::BTreeSet;

use proto::metapb::Region;
use rpc::Cluster as _;
use rpc::admin::Hashed;

use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::{PROGRESS_EVERY, Progress, Report, Result, Session};

/// Makes all replicas of each region compute a hash at the same log entry, and compares the hashes. Succeeds only if
/// all replicas respond with the same hash.
pub(crate) async fn replicas(session: &Session, progress: Progress<'_>) -> Result<Output> {
    let admin = session.client.admin();
    let mut regions = 0;
    let mut replicas = 0;
    let mut different = Vec::new();
    let mut incomplete = Vec::new();
    let mut start = bytes::Bytes::new();
    let mut unresponsive = BTreeSet::new();
    loop {
        let hashed = admin.hash_replicas(&start, &mut unresponsive).await?;
        regions += 1;
        replicas += hashed.replicas.len() as u64;
        match compare(&hashed) {
            Verdict::Same => {}
            Verdict::Different(what) => different.push(what),
            Verdict::Incomplete(what) => incomplete.push(what),
        }
        start = hashed.region.end_key;
        if start.is_empty() || regions % PROGRESS_EVERY == 0 {
            let found = different.len();
            progress(Report::Status(format!(
                "{regions} regions: {found} with replicas that differ"
            )));
        }
        if start.is_empty() {
            break;
        }
    }
    if !different.is_empty() {
        let hint = "a store that cannot read its data repairs itself if a majority is intact; start all stores, and repeat this command; then use `remove-peer` for a replica that differs from two \
                    equal ones: the scheduler replaces it; for two unreadable ones, see docs/corruption.md";
        return Err(CtlError::failed(different.join("\n")).hint(hint));
    }
    if !incomplete.is_empty() {
        let error = CtlError::unknown(incomplete.join("\n"));
        return Err(error.hint("all other replicas are equal; try again when all stores are up"));
    }
    Ok(Output::Record(vec![
        ("regions", Cell::Number(regions)),
        ("replicas", Cell::Number(replicas)),
        ("different", Cell::Number(0)),
    ]))
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Same,
    Different(String),
    /// The replicas that have responded are equal.
    Incomplete(String),
}

fn compare(hashed: &Hashed) -> Verdict {
    let Hashed { region: Region { id, .. }, index, replicas } = hashed;
    let distinct: BTreeSet<u64> = hashed.readable().map(|(_, hash)| hash).collect();
    if distinct.len() > 1 || hashed.unreadable().next().is_some() {
        let found: Vec<String> = replicas
            .iter()
            .map(|(peer, hash)| match hash {
                Some(0) => format!("store {} cannot read its data", peer.store_id),
                Some(hash) => format!("store {} has {hash:016x}", peer.store_id),
                None => format!("store {} has not responded", peer.store_id),
            })
            .collect();
        let found = found.join(", ");
        return Verdict::Different(format!("region {id} differs at entry {index}: {found}"));
    }
    let Some((peer, _)) = replicas.iter().find(|(_, hash)| hash.is_none()) else {
        return Verdict::Same;
    };
    Verdict::Incomplete(format!("region {id} was not compared on store {}", peer.store_id))
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    #[test]
    fn replicas_are_equal_only_if_all_respond_with_the_same_hash() {
        let verdict = |hashes: [Option<u64>; 3]| {
            let region = Region { id: 7, ..Region::default() };
            let peer = |store_id| Peer { id: store_id, store_id };
            let replicas = (1..).map(peer).zip(hashes).collect();
            compare(&Hashed { region, index: 9, replicas })
        };
        assert_eq!(verdict([Some(5), Some(5), Some(5)]), Verdict::Same);
        let text = "region 7 was not compared on store 2".to_owned();
        assert_eq!(verdict([Some(5), None, Some(5)]), Verdict::Incomplete(text));
        let text = "region 7 differs at entry 9: store 1 cannot read its data";
        let Verdict::Different(found) = verdict([Some(0), Some(0), Some(0)]) else { panic!() };
        assert!(found.starts_with(text), "{found}");
        let text = "region 7 differs at entry 9: store 1 has 0000000000000005, store 2 has not responded, store 3 has 0000000000000006";
        assert_eq!(verdict([Some(5), None, Some(6)]), Verdict::Different(text.to_owned()));
    }
}
