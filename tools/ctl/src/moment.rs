//! Points in time, as a user writes and reads them.

use std::time::{Duration, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tinykv_client::Timestamp;
use util::clock::{Clock as _, SystemClock};

/// A number in an error counts as a timestamp if it is this close to the present. Ids of clusters are as large, but random.
const TIMESTAMPS_WITHIN: Duration = Duration::from_hours(366 * 24);

/// A point in the history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A timestamp of the scheduler.
    Timestamp(u64),
    /// Milliseconds since 1970.
    TimeOfDay(u64),
}

/// Parses a timestamp of the scheduler, a time of day, or an age. A time without an offset is in UTC.
pub(crate) fn parse(text: &str) -> Result<Moment, String> {
    parse_at(text, SystemClock.wall()).ok_or_else(|| {
        "write a time such as 2026-01-31T14:00:00+01:00 or 2026-01-31T13:00:00Z, an age such as 5m, or a timestamp".to_owned()
    })
}

fn parse_at(text: &str, now: Duration) -> Option<Moment> {
    if let Ok(timestamp) = text.parse() {
        return Some(Moment::Timestamp(timestamp));
    }
    let since_1970 = if let Ok(age) = humantime::parse_duration(text) {
        now.checked_sub(age)?
    } else {
        let with_offset = OffsetDateTime::parse(text, &Rfc3339).ok().map(Into::into);
        with_offset
            .or_else(|| humantime::parse_rfc3339_weak(text).ok())?
            .duration_since(UNIX_EPOCH)
            .ok()?
    };
    since_1970.as_millis().try_into().ok().map(Moment::TimeOfDay)
}

/// Returns how far a new timestamp is ahead of the clock. After a rebuild of the metadata, that is an hour for good.
pub(crate) fn lead(now: Timestamp) -> Duration {
    Duration::from_millis(now.physical_ms()).saturating_sub(SystemClock.wall())
}

/// Returns the time of a timestamp in UTC.
pub(crate) fn time_of_day(timestamp: Timestamp, lead: Duration) -> String {
    let since_1970 = Duration::from_millis(timestamp.physical_ms()).saturating_sub(lead);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_1970).to_string()
}

/// Adds the time of day to each timestamp in a sentence. Servers write many of these sentences, so this has only the text.
pub(crate) fn explain_timestamps(sentence: &str) -> String {
    explain_timestamps_at(sentence, SystemClock.wall())
}

fn explain_timestamps_at(sentence: &str, now: Duration) -> String {
    let is_recent =
        |it: &Timestamp| Duration::from_millis(it.physical_ms()).abs_diff(now) < TIMESTAMPS_WITHIN;
    let explain = |word: &str| {
        let number = word.trim_end_matches([',', ';', ':', '.']);
        match number.parse().ok().map(Timestamp::new).filter(is_recent) {
            Some(timestamp) => {
                format!(
                    "{number} ({}){}",
                    time_of_day(timestamp, Duration::ZERO),
                    &word[number.len()..]
                )
            }
            None => word.to_owned(),
        }
    };
    sentence.split(' ').map(explain).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-09T13:00:00Z.
    const NOW_MS: u64 = 1_799_499_600_000;
    const NOW: Duration = Duration::from_millis(NOW_MS);

    #[test]
    fn a_time_has_several_forms() {
        for text in [
            "2027-01-09T14:00:00+01:00",
            "2027-01-09T08:00:00-05:00",
            "2027-01-09T13:00:00Z",
            "2027-01-09 13:00:00",
            "0s",
        ] {
            assert_eq!(parse_at(text, NOW), Some(Moment::TimeOfDay(NOW_MS)), "{text}");
        }
        assert_eq!(parse_at("1m 30s", NOW), Some(Moment::TimeOfDay(NOW_MS - 90_000)));
        assert_eq!(parse_at("7", NOW), Some(Moment::Timestamp(7)));
        for text in ["noon", "14:00", "100years", "1969-12-31T23:00:00Z", ""] {
            assert_eq!(parse_at(text, NOW), None, "{text}");
        }
    }

    #[test]
    fn only_timestamps_get_a_time_of_day() {
        let at = Timestamp::from_physical_ms(NOW_MS);
        let others = format!("chain-{at} of the cluster 8355303058814912782 has 7 files");
        assert_eq!(
            explain_timestamps_at(&format!("it is {at}; {others}"), NOW),
            format!("it is {at} (2027-01-09T13:00:00Z); {others}")
        );
    }
}
