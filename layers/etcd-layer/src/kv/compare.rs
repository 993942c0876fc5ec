//! Evaluates the compares of a Txn.

use std::cmp::Ordering;

use futures_util::TryStreamExt as _;
use proto::etcdserverpb::Compare;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::mvccpb::KeyValue;
use tinykv_client::Environment;

use super::view::View;
use crate::Result;
use crate::keys::{self, Span};

impl<E: Environment> View<E> {
    /// Returns whether a compare holds for each key of its range. The view must have no writes yet.
    pub(super) async fn holds(&mut self, compare: &Compare) -> Result<bool> {
        let span = Span::new(&compare.key, &compare.range_end);
        self.depend_on(span.range.clone());
        if span.is_single {
            let pair =
                self.get(&span.range.start, compare.target() == CompareTarget::Value).await?;
            return Ok(pair.map_or_else(|| holds_without_keys(compare), |it| holds(compare, &it)));
        }
        let mut entries = self.scan(&span).into_stream();
        let mut is_empty = true;
        while let Some(entry) = entries.try_next().await? {
            if !holds(compare, &keys::decode_entry(&entry)?) {
                return Ok(false);
            }
            is_empty = false;
        }
        Ok(!is_empty || holds_without_keys(compare))
    }
}

/// A missing key has zero for each number. It has no value, not even an empty one.
fn holds_without_keys(compare: &Compare) -> bool {
    compare.target() != CompareTarget::Value && holds(compare, &KeyValue::default())
}

fn holds(compare: &Compare, pair: &KeyValue) -> bool {
    // An operand of another kind than the target counts as zero.
    let order = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(it))) => pair.version.cmp(it),
        (CompareTarget::Version, _) => pair.version.cmp(&0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(it))) => {
            pair.create_revision.cmp(it)
        }
        (CompareTarget::Create, _) => pair.create_revision.cmp(&0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(it))) => pair.mod_revision.cmp(it),
        (CompareTarget::Mod, _) => pair.mod_revision.cmp(&0),
        (CompareTarget::Value, Some(TargetUnion::Value(it))) => pair.value.cmp(it),
        (CompareTarget::Value, _) => pair.value.len().cmp(&0),
        (CompareTarget::Lease, Some(TargetUnion::Lease(it))) => pair.lease.cmp(it),
        (CompareTarget::Lease, _) => pair.lease.cmp(&0),
    };
    match compare.result() {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
        CompareResult::NotEqual => order != Ordering::Equal,
    }
}
