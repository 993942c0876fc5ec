//! The consistency check: compares the replicas of all regions.

use std::collections::BTreeSet;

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
    let mut is_recording = true;
    loop {
        let hashed = admin.compare_replicas(&start, &mut unresponsive).await?;
        // The result is useful even if the scheduler cannot record it.
        if is_recording
            && let Some(comparison) = hashed.comparison()
            && let Err(error) = admin.scheduler().put_comparison(&comparison).await
        {
            progress(Report::Notice(format!("`status` will not show these results: {error}")));
            is_recording = false;
        }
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
        let hint = "remove no readable replica yet, because two equal ones may lack the same data; docs/operate/corruption.md \
                    explains how to choose; for a store that cannot read its data, follow the advice of `status`";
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
    if hashed.differs() || hashed.unreadable().next().is_some() {
        return Verdict::Different(hashed.describe());
    }
    let Some(peer) = hashed.missing().next() else { return Verdict::Same };
    Verdict::Incomplete(format!(
        "region {} was not compared on store {}",
        hashed.region.id, peer.store_id
    ))
}

#[cfg(test)]
mod tests {
    use proto::ReplicaHash::{self, Computed, Corrupt, ReadError};
    use proto::metapb::{Peer, Region};

    use super::*;

    #[test]
    fn replicas_are_equal_only_if_all_respond_with_the_same_hash() {
        let verdict = |hashes: [Option<ReplicaHash>; 3]| {
            let region = Region { id: 7, ..Region::default() };
            let peer = |store_id| Peer { id: store_id, store_id };
            let replicas = (1..).map(peer).zip(hashes).collect();
            compare(&Hashed { region, index: 9, replicas })
        };
        let five = Some(Computed(5));
        assert_eq!(verdict([five, five, five]), Verdict::Same);
        let text = "region 7 was not compared on store 2".to_owned();
        assert_eq!(verdict([five, None, five]), Verdict::Incomplete(text));
        let text = "region 7 differs at entry 9: store 1 cannot read its data";
        let Verdict::Different(found) = verdict([Corrupt, ReadError, Corrupt].map(Some)) else {
            panic!()
        };
        assert!(found.starts_with(text), "{found}");
        let text = "region 7 differs at entry 9: store 1 has 5 records (checksum 00000000), store 2 has not responded, \
                    store 3 has 6 records (checksum 00000000)";
        assert_eq!(verdict([five, None, Some(Computed(6))]), Verdict::Different(text.to_owned()));
    }
}
