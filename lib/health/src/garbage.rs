//! Describes the progress of garbage collection.

use proto::tinykvext::GcStatusResponse;
use util::units::Period;

/// The safe point is usually a little older than `gc.life-time`. From this multiple on, `status` warns.
const LONG_HOLD_LIFE_TIMES: u64 = 3;

/// Describes the live data and the garbage of transactions, the age of the safe point, and what blocks it.
pub fn describe_garbage(gc: &GcStatusResponse) -> String {
    let live = size(gc.live_bytes);
    let garbage = size(gc.garbage_bytes);
    let mut sentences =
        vec![format!("Transactions have {live} of live data and {garbage} of garbage.")];
    sentences.push(match gc.age_seconds / 60 {
        _ if gc.safe_point == 0 => "There is no safe point yet.".to_owned(),
        0 => "The safe point is less than a minute old.".to_owned(),
        minutes => format!("The safe point is {} old.", Period::secs(minutes * 60)),
    });
    if !gc.held_by.is_empty() {
        sentences.push(format!("Garbage collection waits for {}.", gc.held_by));
    }
    if !gc.stuck.is_empty() {
        sentences.push(format!("Garbage collection is stuck: {}.", gc.stuck));
    } else if !gc.error.is_empty() {
        sentences.push(format!("The last attempt has failed: {}.", gc.error));
    }
    if !gc.is_enabled {
        sentences.push("Automatic garbage collection is off.".to_owned());
    }
    sentences.join(" ")
}

/// Names what keeps the safe point at a multiple of the age that `gc.life-time` asks for, if anything does.
pub(crate) fn describe_long_hold(gc: &GcStatusResponse) -> Option<String> {
    let is_long = gc.age_seconds * 1000 >= LONG_HOLD_LIFE_TIMES * gc.life_time_ms;
    if !gc.is_enabled || gc.held_by.is_empty() || !is_long {
        return None;
    }
    let minutes = gc.age_seconds / 60;
    let age = Period::secs(if minutes > 0 { minutes * 60 } else { gc.age_seconds });
    Some(format!(
        "The old versions of the last {age} stay on the disks, because garbage collection waits for {}.",
        gc.held_by
    ))
}

/// Returns a size in the largest unit that leaves two digits.
fn size(bytes: u64) -> String {
    let mut units = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (bits, unit) = units.find(|&(bits, _)| bytes >> bits >= 10).unwrap_or((0, "bytes"));
    format!("{} {unit}", bytes >> bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_sizes_age_and_blocker() {
        let held = GcStatusResponse {
            safe_point: 1,
            age_seconds: 3725,
            held_by: "the transaction 7".to_owned(),
            is_enabled: true,
            live_bytes: 500 << 10,
            garbage_bytes: 5 << 30,
            ..GcStatusResponse::default()
        };
        let expected = "Transactions have 500 KiB of live data and 5120 MiB of garbage. The safe point is 1h 2m old. \
                        Garbage collection waits for the transaction 7.";
        assert_eq!(describe_garbage(&held), expected);
        let off = describe_garbage(&GcStatusResponse::default());
        assert!(off.ends_with("no safe point yet. Automatic garbage collection is off."), "{off}");
    }

    #[test]
    fn only_a_long_hold_causes_a_warning() {
        let warning = |age_seconds, held_by: &str| {
            describe_long_hold(&GcStatusResponse {
                is_enabled: true,
                life_time_ms: 600_000,
                age_seconds,
                held_by: held_by.to_owned(),
                ..GcStatusResponse::default()
            })
        };
        assert_eq!((warning(1799, "a backup"), warning(7200, "")), (None, None));
        let text = warning(7200, "a backup").unwrap();
        assert!(text.contains("the last 2h") && text.ends_with("waits for a backup."), "{text}");
    }
}
