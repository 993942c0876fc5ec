//! Selects, sorts and counts the keys of a Range.

use std::cmp::Ordering;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use tinykv_client::{Direction, Environment, KeyRange};

use super::Counts;
use super::view::View;
use crate::Result;
use crate::keys::{self, Span};

impl<E: Environment> View<E> {
    pub(super) async fn range(
        &mut self,
        request: &RangeRequest,
        counts: &Counts,
    ) -> Result<RangeResponse> {
        let span = Span::new(&request.key, &request.range_end);
        let mut selection = Selection::new(request);
        if span.is_single {
            let pair = self.get(&span.range.start, !request.keys_only).await?;
            if let Some(pair) = pair {
                selection.add(pair);
            }
        } else if selection.is_in_key_order() && self.written.range(span.bounds()).next().is_none()
        {
            Box::pin(self.select_first(&span, counts, &mut selection)).await?;
        } else {
            Box::pin(self.select_from_all(&span, &mut selection)).await?;
        }
        Ok(selection.finish())
    }

    /// Reads the keys up to the limit, and lets the stores count the others, unless an earlier page has done that.
    async fn select_first(
        &self,
        span: &Span,
        counts: &Counts,
        selection: &mut Selection<'_>,
    ) -> Result<()> {
        let is_reverse = selection.request.sort_order() == SortOrder::Descend;
        let direction = if is_reverse { Direction::Reverse } else { Direction::Forward };
        let mut entries =
            self.scan(span).direction(direction).limit(selection.wanted).into_stream();
        while let Some(entry) = entries.try_next().await? {
            selection.add(keys::decode_entry(&entry)?);
        }
        if selection.count < selection.wanted as u64 {
            return Ok(());
        }
        let after = |pair: Option<&KeyValue>| rest(span, direction, pair);
        selection.count = match counts.recall(&self.snapshot, &span.range).await? {
            // A range delete may have removed keys since they were counted.
            Some(count) => count.max(selection.count),
            None => selection.count + self.snapshot.count(after(selection.pairs.last())).await?,
        };
        // The last pair only shows that there are more.
        if let [page @ .., _] = &selection.pairs[..] {
            let keys = selection.count - page.len() as u64;
            counts.remember(self.snapshot.version(), after(page.last()), keys);
        }
        Ok(())
    }

    async fn select_from_all(&self, span: &Span, selection: &mut Selection<'_>) -> Result<()> {
        let mut entries = self.scan(span).into_stream();
        while let Some(entry) = entries.try_next().await? {
            if !self.written.contains_key(&entry.key) {
                selection.add(keys::decode_entry(&entry)?);
            }
        }
        for pair in self.written.range(span.bounds()).filter_map(|(_, pair)| pair.as_ref()) {
            selection.add(self.copy_of_written(pair)?);
        }
        Ok(())
    }
}

/// Returns the part of a span that a scan reaches after a pair.
fn rest(span: &Span, direction: Direction, last: Option<&KeyValue>) -> KeyRange {
    let KeyRange { start, end } = span.range.clone();
    match (last.map(|pair| Span::new(&pair.key, b"").range), direction) {
        (None, _) => KeyRange { start, end },
        (Some(last), Direction::Forward) => KeyRange { start: last.end, end },
        (Some(last), Direction::Reverse) => KeyRange { start, end: last.start },
    }
}

/// The pairs that may be in a response. With a limit, it holds at most twice as many, however large the range is.
struct Selection<'a> {
    request: &'a RangeRequest,
    /// The number of pairs that decide the response: one more than the limit shows whether there are more.
    wanted: usize,
    pairs: Vec<KeyValue>,
    count: u64,
}

impl<'a> Selection<'a> {
    fn new(request: &'a RangeRequest) -> Self {
        let wanted = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit.saturating_add(1),
        };
        Selection { request, wanted, pairs: Vec::new(), count: 0 }
    }

    /// Returns whether the response has the first or the last keys of the range.
    fn is_in_key_order(&self) -> bool {
        let request = self.request;
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        request.count_only || (request.sort_target() == SortTarget::Key && bounds == [0; 4])
    }

    fn add(&mut self, mut pair: KeyValue) {
        let request = self.request;
        self.count += 1;
        if !is_within(pair.mod_revision, request.min_mod_revision, request.max_mod_revision)
            || !is_within(
                pair.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
        {
            return;
        }
        if request.keys_only && request.sort_target() != SortTarget::Value {
            pair.value = Bytes::new();
        }
        self.pairs.push(pair);
        if self.pairs.len() > self.wanted.saturating_mul(2) {
            self.keep_first();
        }
    }

    fn keep_first(&mut self) {
        self.pairs.sort_by(|one, other| order(self.request, one, other));
        self.pairs.truncate(self.wanted);
    }

    fn finish(mut self) -> RangeResponse {
        self.keep_first();
        let more = self.pairs.len() == self.wanted && self.pairs.pop().is_some();
        if self.request.keys_only {
            self.pairs.iter_mut().for_each(|pair| pair.value = Bytes::new());
        }
        let count = i64::try_from(self.count).unwrap_or(i64::MAX);
        RangeResponse { header: None, kvs: self.pairs, more, count }
    }
}

/// A bound of zero is none.
fn is_within(revision: i64, min: i64, max: i64) -> bool {
    revision >= min && (max == 0 || revision <= max)
}

fn order(request: &RangeRequest, one: &KeyValue, other: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    };
    let is_descending = request.sort_order() == SortOrder::Descend;
    let order = if is_descending { ascending.reverse() } else { ascending };
    order.then_with(|| one.key.cmp(&other.key))
}
