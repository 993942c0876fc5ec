//! The regions that a page shows.
//!
//! A page shows a range of the key space. Each region has a column, unless there are more than [`REGIONS_MAX`]. Then a
//! column is a *span* of neighbouring regions, and links to the range of that span:
//!
//! ```text
//!   100,000 regions  ──►  256 spans  ──click──►  391 regions
//! ```
//!
//! So a page costs the same however large the cluster is. A region keeps its first key, so the ids of two regions name
//! a range. If one of them is merged away, the range is open on that side.

use std::sync::Arc;

use proto::{RegionId, StoreId};
use serde::{Deserialize, Serialize};

use super::parts::Parts;
use health::Region;

/// Maximum number of regions with a column of their own.
const REGIONS_MAX: usize = 512;

/// Maximum number of spans.
const SPANS_MAX: usize = 256;

/// The region or range that a page shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct View {
    /// The region whose peers the page shows. Without it, the page shows a range.
    pub(super) region: Option<RegionId>,
    /// The first region of the range. Without it, the range begins with the first region of all.
    pub(super) from: Option<RegionId>,
    /// The region at which the range ends.
    pub(super) to: Option<RegionId>,
}

/// A sample of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterSample {
    /// The parts for all pages.
    pub(super) parts: Parts,
    /// The ids of the stores, in their order.
    pub(super) stores: Vec<StoreId>,
    pub(super) regions: Arc<Vec<Region>>,
    /// Regions that pages show, and that are not in `regions` yet.
    pub(super) others: Vec<Region>,
}

/// The range that a page shows.
#[derive(Serialize)]
struct Range<'a> {
    start: &'a str,
    end: &'a str,
    /// The number of its regions.
    regions: usize,
    is_whole: bool,
}

/// Neighbouring regions that share a column.
#[derive(Serialize)]
struct Span<'a> {
    /// The first region.
    from: RegionId,
    /// The region after the last one.
    to: Option<RegionId>,
    start: &'a str,
    end: &'a str,
    /// The number of the regions.
    regions: usize,
    /// The number of those without a leader.
    leaderless: usize,
    /// How many of them each store leads, in the order of the stores.
    leaders: Vec<usize>,
    /// How many of them have a replica on each store.
    replicas: Vec<usize>,
}

impl ClusterSample {
    /// Returns the parts for a page.
    pub(super) fn shown(&self, view: View) -> Parts {
        let shown =
            view.region.map(|region| [format!("moment/{region}/"), format!("said/{region}/")]);
        let is_of_region = |name: &str| name.starts_with("moment/") || name.starts_with("said/");
        let is_shown = |name: &str| shown.iter().flatten().any(|start| name.starts_with(start));
        let mut parts = self.parts.only(|name| !is_of_region(name) || is_shown(name));
        match view.region {
            Some(region) => self.put_region(region, &mut parts),
            None => self.put_range(view, &mut parts),
        }
        parts
    }

    fn position(&self, id: Option<RegionId>) -> Option<usize> {
        let id = id?;
        self.regions.iter().position(|region| region.id == id)
    }

    fn put_region(&self, id: RegionId, parts: &mut Parts) {
        let Some(position) = self.position(Some(id)) else {
            if let Some(region) = self.others.iter().find(|region| region.id == id) {
                parts.put(format!("region/{id}"), region);
            }
            return;
        };
        let neighbour = |position: Option<usize>| Some(self.regions.get(position?)?.id);
        parts.put(format!("region/{id}"), &self.regions[position]);
        parts.put("neighbours", &[position.checked_sub(1), Some(position + 1)].map(neighbour));
    }

    fn put_range(&self, view: View, parts: &mut Parts) {
        let start = self.position(view.from).unwrap_or_default();
        let end = self.position(view.to).filter(|end| *end > start).unwrap_or(self.regions.len());
        let regions = &self.regions[start..end];
        let (Some(first), Some(last)) = (regions.first(), regions.last()) else { return };
        let is_whole = regions.len() == self.regions.len();
        let range = Range { start: &first.start, end: &last.end, regions: regions.len(), is_whole };
        parts.put("range", &range);
        if regions.len() <= REGIONS_MAX {
            parts.put("order", &regions.iter().map(|region| region.id).collect::<Vec<_>>());
            for region in regions {
                parts.put(format!("region/{}", region.id), region);
            }
            return;
        }
        let length = regions.len().div_ceil(SPANS_MAX);
        let starts: Vec<RegionId> =
            regions.iter().step_by(length).map(|region| region.id).collect();
        let after = self.regions.get(end).map(|region| region.id);
        let ends = starts.iter().skip(1).copied().map(Some).chain([after]);
        for (regions, to) in regions.chunks(length).zip(ends) {
            let span = self.span(regions, to);
            parts.put(format!("span/{}", span.from), &span);
        }
        parts.put("spans", &starts);
    }

    fn span<'a>(&self, regions: &'a [Region], to: Option<RegionId>) -> Span<'a> {
        let mut leaders = vec![0; self.stores.len()];
        let mut replicas = vec![0; self.stores.len()];
        let mut leaderless = 0;
        let add = |counts: &mut Vec<usize>, store: StoreId| {
            if let Ok(position) = self.stores.binary_search(&store) {
                counts[position] += 1;
            }
        };
        for region in regions {
            match region.leader {
                Some(leader) => add(&mut leaders, leader),
                None => leaderless += 1,
            }
            region.stores.iter().for_each(|store| add(&mut replicas, *store));
        }
        let first = &regions[0];
        let last = &regions[regions.len() - 1];
        Span {
            from: first.id,
            to,
            start: &first.start,
            end: &last.end,
            regions: regions.len(),
            leaderless,
            leaders,
            replicas,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the parts that a page gets of a cluster with three stores. Region 1 is the first one.
    fn shown(regions: u64, view: View) -> Value {
        let key = |number: u64| if number == 0 { String::new() } else { format!("{number:06}") };
        let region = |id: u64| Region {
            id: RegionId::new(id),
            start: key(id - 1),
            end: key(id % regions),
            stores: vec![StoreId::new(4), StoreId::new(5)],
            leader: (!id.is_multiple_of(10)).then_some(StoreId::new(4 + id % 2)),
            ..Region::default()
        };
        let regions = Arc::new((1..=regions).map(region).collect());
        let seen = ClusterSample {
            stores: vec![StoreId::new(1), StoreId::new(4), StoreId::new(5)],
            regions,
            ..ClusterSample::default()
        };
        let change = Parts::default().change(&seen.shown(view)).expect("there are regions");
        serde_json::from_str(&change).expect("a change is JSON")
    }

    #[test]
    fn a_few_regions_have_a_column_each() {
        let all = shown(3, View::default());
        assert_eq!(all["order"], json!([1, 2, 3]));
        assert_eq!(all["range"], json!({"start": "", "end": "", "regions": 3, "is_whole": true}));
        assert_eq!(all["region/2"]["start"], "000001");
        let one = shown(3, View { region: Some(RegionId::new(3)), ..View::default() });
        assert_eq!((&one["neighbours"], &one["order"]), (&json!([2, null]), &Value::Null));
    }

    #[test]
    fn many_regions_share_columns_and_a_click_leads_to_fewer() {
        let all = shown(100_000, View::default());
        let spans = all["spans"].as_array().expect("a list");
        assert_eq!((spans.len(), &spans[1], &all["order"]), (256, &json!(392), &Value::Null));
        let span = json!({
            "from": 392, "to": 783, "start": "000391", "end": "000782", "regions": 391, "leaderless": 39,
            "leaders": [0, 157, 195], "replicas": [0, 391, 391],
        });
        assert_eq!(all["span/392"], span);
        let last = &all[format!("span/{}", spans[255])];
        assert_eq!((&last["to"], &last["end"]), (&Value::Null, &json!("")));

        let view = View {
            from: Some(RegionId::new(392)),
            to: Some(RegionId::new(783)),
            ..View::default()
        };
        let part = shown(100_000, view);
        let order = part["order"].as_array().expect("a list");
        assert_eq!((order.len(), &order[0], &order[390]), (391, &json!(392), &json!(782)));
        let unknown =
            View { from: Some(RegionId::new(0)), to: Some(RegionId::new(0)), ..View::default() };
        assert_eq!(shown(100_000, unknown), all, "an unknown region id opens the range");
    }
}
