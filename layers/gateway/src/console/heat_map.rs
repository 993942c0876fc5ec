//! The heat map: the last hour as columns, and the key space as rows.
//!
//! ```text
//!   12:00      12:01          rows
//!   region 2   region 2       ""        one region had requests for keys of all rows,
//!              region 7       "m"       and was split at m; each part is a block now
//! ```
//!
//! A row begins where some region began during the hour, so the rows change only with a split. If there are more than
//! [`ROWS_MAX`], cold neighbours share a row. A block covers a whole region, because requests are not counted per
//! key.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use proto::RegionId;
use serde::Serialize;
use tokio::task::spawn_blocking;

use super::heat::{Heat, Range, SLOT_MILLIS};
use super::load::round;
use super::recorder::SharedHeat;

/// Maximum number of rows.
const ROWS_MAX: usize = 200;

/// The number of regions in the list of the hottest ones.
const HOTTEST: usize = 5;

/// The heat of the last hour, as the page draws it.
#[derive(Debug, PartialEq, Serialize)]
struct HeatMap {
    /// The width of a column in milliseconds.
    period: u64,
    /// The first key of each row. An empty text is the beginning of the key space.
    rows: Vec<String>,
    columns: Vec<Column>,
    /// The regions with the most requests in the last column, the hottest first.
    hottest: Vec<Hot>,
    /// The number of regions with requests in the last column.
    regions: usize,
    /// All requests per second in the last column.
    requests: f64,
}

/// The blocks of half a minute. A column is missing if no store responded.
#[derive(Debug, PartialEq, Serialize)]
struct Column {
    /// When the column begins, in milliseconds since the Unix epoch.
    at: u64,
    blocks: Vec<Block>,
}

/// One or more rows that had requests: the first row, the number of rows, and reads and writes per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Block(usize, usize, f64, f64);

/// A hot region.
#[derive(Debug, PartialEq, Serialize)]
struct Hot {
    region: RegionId,
    start: String,
    end: String,
    reads: f64,
    writes: f64,
}

/// Returns the route of the heat map.
pub(super) fn routes(heat: SharedHeat) -> Router {
    let drawing = Drawing { heat, last: tokio::sync::Mutex::default() };
    Router::new().route("/console/heat", get(serve)).with_state(Arc::new(drawing))
}

/// The load, and the cached heat map with its version. Each version is computed once, however many pages ask.
struct Drawing {
    heat: SharedHeat,
    last: tokio::sync::Mutex<(u64, Bytes)>,
}

async fn serve(State(drawing): State<Arc<Drawing>>) -> Response {
    let mut last = drawing.last.lock().await;
    let version = drawing.heat.lock().version();
    if last.1.is_empty() || last.0 != version {
        let heat = Arc::clone(&drawing.heat);
        // This takes tens of milliseconds in a large cluster.
        let drawn = spawn_blocking(move || serde_json::to_vec(&draw(&heat.lock()))).await;
        let Ok(Ok(json)) = drawn else { return StatusCode::INTERNAL_SERVER_ERROR.into_response() };
        *last = (version, json.into());
    }
    ([(CONTENT_TYPE, "application/json")], last.1.clone()).into_response()
}

fn draw(heat: &Heat) -> HeatMap {
    let slots: Vec<(u64, Vec<(RegionId, Range)>)> =
        heat.slots().iter().map(|slot| (slot.at, slot.ranges())).collect();
    let all: Vec<&Range> = slots.iter().flat_map(|(_, ranges)| ranges).map(|(_, it)| it).collect();
    let rows = row_starts(&all);
    let mut now: Vec<&(RegionId, Range)> =
        slots.last().into_iter().flat_map(|(_, it)| it).collect();
    now.sort_by(|(_, a), (_, b)| b.requests().total_cmp(&a.requests()));
    HeatMap {
        period: SLOT_MILLIS,
        rows: rows.iter().copied().map(text).collect(),
        columns: slots
            .iter()
            .map(|(at, it)| Column { at: *at, blocks: blocks(&rows, it) })
            .collect(),
        regions: now.len(),
        requests: round(now.iter().map(|(_, range)| range.requests()).sum()),
        hottest: now.into_iter().take(HOTTEST).map(Hot::from).collect(),
    }
}

impl From<&(RegionId, Range)> for Hot {
    fn from((region, range): &(RegionId, Range)) -> Self {
        let start = text(&range.start);
        let end = text(&range.end);
        Hot { region: *region, start, end, reads: round(range.reads), writes: round(range.writes) }
    }
}

/// Returns the first key of each row.
fn row_starts<'a>(ranges: &[&'a Range]) -> Vec<&'a [u8]> {
    let boundaries = ranges.iter().flat_map(|range| [&*range.start, &*range.end]);
    let mut rows: Vec<&[u8]> = boundaries.chain([&[][..]]).collect();
    rows.sort_unstable();
    rows.dedup();
    if rows.len() <= ROWS_MAX {
        return rows;
    }
    // How the heat changes from each row to the next one.
    let mut changes = vec![0.0; rows.len() + 1];
    for range in ranges {
        let covered = rows_of(&rows, range);
        let share = range.requests() / float(covered.len());
        changes[covered.start] += share;
        changes[covered.end] -= share;
    }
    // Two neighbours together have more requests than this. So the number of rows is below its maximum.
    let shared_max =
        ranges.iter().map(|range| range.requests()).sum::<f64>() / float(ROWS_MAX / 2 - 1);
    let mut changes = changes.into_iter();
    let mut heat = 0.0;
    let mut shared = f64::INFINITY;
    rows.retain(|_| {
        heat += changes.next().unwrap_or_default();
        let begins = shared + heat > shared_max;
        shared = if begins { heat } else { shared + heat };
        begins
    });
    rows
}

/// Returns the rows that have a part of a range.
fn rows_of(rows: &[&[u8]], range: &Range) -> std::ops::Range<usize> {
    // The first row begins at the empty key, which is not greater than any key.
    let first = rows.partition_point(|start| *start <= &*range.start) - 1;
    let end = if range.end.is_empty() {
        rows.len()
    } else {
        rows.partition_point(|start| *start < &*range.end)
    };
    first..end.max(first + 1)
}

/// Returns the blocks of a column, from the first row to the last one. No two of them overlap.
fn blocks(rows: &[&[u8]], ranges: &[(RegionId, Range)]) -> Vec<Block> {
    let mut ranges: Vec<&Range> = ranges.iter().map(|(_, range)| range).collect();
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    let mut blocks: Vec<Block> = Vec::new();
    for range in ranges {
        let covered = rows_of(rows, range);
        // Regions may share a row. It goes to the first one, unless the next one has no other row.
        match blocks.last_mut() {
            Some(last) if last.0 + last.1 >= covered.end => {
                last.2 += range.reads;
                last.3 += range.writes;
            }
            last => {
                let first = last.map_or(0, |last| last.0 + last.1).max(covered.start);
                blocks.push(Block(first, covered.end - first, range.reads, range.writes));
            }
        }
    }
    let rounded = |Block(row, rows, reads, writes)| Block(row, rows, round(reads), round(writes));
    blocks.into_iter().map(rounded).collect()
}

fn text(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

#[expect(clippy::cast_precision_loss, reason = "there are not 2^53 rows")]
fn float(count: usize) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::super::heat::tests::add;
    use super::*;

    #[test]
    fn a_region_is_a_block_and_its_split_makes_two() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ["", ""], [0, 0])])]);
        add(&mut heat, 40, &[Some(&[(2, ["", ""], [100, 0])])]);
        add(&mut heat, 60, &[Some(&[(2, ["", "m"], [100, 40]), (7, ["m", ""], [200, 0])])]);
        let map = draw(&heat);
        assert_eq!(map.rows, ["", "m"]);
        let blocks: Vec<&[Block]> = map.columns.iter().map(|column| &*column.blocks).collect();
        let whole = Block(0, 2, 10.0, 0.0);
        assert_eq!(blocks, [&[whole][..], &[Block(0, 1, 0.0, 2.0), Block(1, 1, 10.0, 0.0)]]);
        let hottest: Vec<(u64, &str)> =
            map.hottest.iter().map(|hot| (hot.region.get(), &*hot.start)).collect();
        assert_eq!((hottest, map.regions, map.requests), (vec![(7, "m"), (2, "")], 2, 12.0));
    }

    fn range(start: usize, end: usize, reads: f64) -> (RegionId, Range) {
        let [start, end] = [start, end].map(|key| format!("{key:04}").into_bytes());
        (RegionId::new(0), Range { start, end, reads, writes: 0.0 })
    }

    #[test]
    fn many_cold_regions_share_rows_and_a_hot_one_has_its_own() {
        let mut ranges: Vec<_> = (0..1000).map(|key| range(key, key + 1, 1.0)).collect();
        ranges[500].1.reads = 900.0;
        let all: Vec<&Range> = ranges.iter().map(|(_, range)| range).collect();
        let rows = row_starts(&all);
        assert!(rows.len() > ROWS_MAX / 4 && rows.len() <= ROWS_MAX, "{} rows", rows.len());
        let blocks = blocks(&rows, &ranges);
        let hot = rows.binary_search(&&b"0500"[..]).expect("the hot region begins a row");
        assert!(blocks.contains(&Block(hot, 1, 900.0, 0.0)), "{blocks:?}");
        let requests: f64 = blocks.iter().map(|block| block.2).sum();
        assert!((requests - 1899.0).abs() < 0.1, "no request is missing: {requests}");
    }

    #[test]
    fn blocks_do_not_overlap() {
        let rows: [&[u8]; 4] = [b"", b"0010", b"0020", b"0030"];
        // The second region shares a row with the first one. The third one has no other row than this. The last one has
        // an old range, which contains other regions.
        let ranges = [
            range(0, 12, 1.0),
            range(12, 25, 2.0),
            range(12, 13, 4.0),
            range(25, 40, 8.0),
            range(25, 30, 9.0),
        ];
        let expected = [Block(0, 2, 1.0, 0.0), Block(2, 1, 6.0, 0.0), Block(3, 1, 17.0, 0.0)];
        assert_eq!(blocks(&rows, &ranges), expected);
    }
}
