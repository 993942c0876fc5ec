//! Describes the long work of the scheduler.

use proto::tinykvext::{Bottleneck, MoveProgress, SchedulingStatus};

/// Returns sentences about a repair, a rebalancing, and a region that limits the throughput. Empty if there is none of these.
pub(crate) fn describe(status: SchedulingStatus) -> String {
    let sentences = [
        status.repair.map(|progress| moves("Repairing", progress)),
        status.rebalancing.map(|progress| moves("Rebalancing", progress)),
        status.bottleneck.map(bottleneck),
    ];
    sentences.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn moves(activity: &str, MoveProgress { done, left, seconds_left }: MoveProgress) -> String {
    let all = done.saturating_add(left);
    let time = match seconds_left {
        0 => String::new(),
        1..60 => ", less than a minute left".to_owned(),
        60..7200 => format!(", about {} min left", seconds_left.div_ceil(60)),
        7200.. => format!(", about {} hours left", seconds_left.div_ceil(3600)),
    };
    format!("{activity}: {done} of about {all} replicas copied{time}.")
}

fn bottleneck(Bottleneck { store_id, region_id }: Bottleneck) -> String {
    format!(
        "Region {region_id} limits the throughput: it keeps store {store_id} busy, and no split can divide its load. More \
         stores will not help, so spread the requests over more keys, and avoid ascending ones."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_in_progress_is_described() {
        assert_eq!(describe(SchedulingStatus::default()), "");
        let status = SchedulingStatus {
            repair: Some(MoveProgress { done: 10, left: 30, seconds_left: 170 }),
            rebalancing: Some(MoveProgress { done: 0, left: 5, seconds_left: 0 }),
            bottleneck: None,
        };
        let expected = "Repairing: 10 of about 40 replicas copied, about 3 min left. \
                        Rebalancing: 0 of about 5 replicas copied.";
        assert_eq!(describe(status), expected);
    }
}
