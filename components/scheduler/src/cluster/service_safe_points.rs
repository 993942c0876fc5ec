//! Service safe points: timestamps at which backups, exports and long transactions read. The GC safe point stays at
//! or below them. The protocol and `tinykv-ctl` call a service safe point a [`Hold`].
//!
//! ```text
//!   service safe points: 100 until 12:00, 120 until 18:00
//!
//!   raise the safe point to 150 at 11:00  ->  100
//!                               at 13:00  ->  120
//!                               at 19:00  ->  150
//! ```
//!
//! Each service safe point has a TTL, so that a crashed backup does not fill the disks with old versions. It also has
//! an owner and a name. A client changes only its own ones.

use std::collections::BTreeSet;

use proto::Timestamp;
use proto::tinykvext::Hold;
use rpc::lease::LEASE_PREFIX;

use crate::error::{Error, Result};

/// Maximum number of service safe points.
const SERVICE_SAFE_POINTS_MAX: usize = 1000;

/// Maximum TTL: a week, in seconds.
const SECONDS_MAX: u64 = 7 * 24 * 3600;

/// Maximum number per owner, so that one client cannot exhaust the total limit.
const OWNED_MAX: usize = 250;

/// Number of slots within both limits that transactions cannot use, so that backups can.
const RESERVED: usize = 50;

/// Maximum length of a name, in bytes.
const NAME_MAX: usize = 100;

/// The service safe points, ordered by timestamp. All times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceSafePoints(Vec<Hold>);

impl ServiceSafePoints {
    /// Returns a copy in which `point` replaces the entry with the same owner and name, and expires after `seconds`.
    pub fn with(&self, point: Hold, seconds: u64, now: u64) -> Result<Self> {
        if seconds > SECONDS_MAX {
            return Err(Error::invalid("the safe point can be held for a week at most"));
        }
        if !(1..=NAME_MAX).contains(&point.name.len()) || point.name.contains(char::is_control) {
            return Err(Error::invalid(format!(
                "a service safe point needs a name of 1 to {NAME_MAX} printable bytes"
            )));
        }
        let is_other = |known: &&Hold| identity(known) != identity(&point);
        let mut points: Vec<Hold> = self.valid(now).filter(is_other).cloned().collect();
        if seconds > 0 {
            let owned = points.iter().filter(|known| known.owner == point.owner).count();
            let reserved = if point.name.starts_with(LEASE_PREFIX) { RESERVED } else { 0 };
            if points.len() + reserved >= SERVICE_SAFE_POINTS_MAX || owned + reserved >= OWNED_MAX {
                let why =
                    "there are too many service safe points; see `tinykv-ctl safe-point list`";
                return Err(Error::invalid(why));
            }
            points.push(Hold { ends: now.saturating_add(seconds), ..point });
            points.sort_by_key(|point| point.timestamp);
        }
        Ok(ServiceSafePoints(points))
    }

    /// Returns a copy without the entries that have this name.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        ServiceSafePoints(self.0.iter().filter(|point| point.name != name).cloned().collect())
    }

    /// Returns the entries that have not expired.
    pub fn valid(&self, now: u64) -> impl Iterator<Item = &Hold> {
        self.0.iter().filter(move |point| is_valid(point.ends, now))
    }

    /// Returns the highest GC safe point up to `wanted` that passes no service safe point.
    pub fn limit(&self, wanted: Timestamp, now: u64) -> Timestamp {
        self.valid(now).map(|point| point.timestamp.into()).fold(wanted, Timestamp::min)
    }

    /// Adds an entry that is on disk.
    pub fn insert(&mut self, point: Hold) {
        self.0.retain(|known| identity(known) != identity(&point));
        let index = self.0.partition_point(|known| known.timestamp <= point.timestamp);
        self.0.insert(index, point);
    }

    /// Returns the entries whose owner and name are not in `other`.
    pub fn missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Hold> {
        let kept: BTreeSet<_> = other.0.iter().map(identity).collect();
        self.0.iter().filter(move |point| !kept.contains(&identity(point)))
    }

    /// Returns the entry that has the owner and the name of `point`.
    pub fn get(&self, point: &Hold) -> Option<&Hold> {
        self.0.iter().find(|known| identity(known) == identity(point))
    }
}

fn identity(point: &Hold) -> (&str, &str) {
    (&point.owner, &point.name)
}

/// Returns whether an expiry time is valid at `now`. One beyond the maximum TTL was set while the clock was wrong.
fn is_valid(end: u64, now: u64) -> bool {
    end > now && end - now <= SECONDS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(timestamp: u64) -> Hold {
        Hold { name: timestamp.to_string(), owner: (timestamp % 5).to_string(), timestamp, ends: 0 }
    }

    #[test]
    fn transactions_leave_room_for_backups() {
        let mut points = ServiceSafePoints::default();
        for number in 0..OWNED_MAX {
            let lease = Hold { name: format!("{LEASE_PREFIX}{number}"), ..at(5) };
            points = points.with(lease, 10, 0).unwrap_or(points);
        }
        assert!(points.with(at(5), 10, 0).is_ok());
    }

    #[test]
    fn owners_are_isolated_from_each_other() {
        let foreign = |timestamp| Hold { owner: "eve".to_owned(), ..at(timestamp) };
        let mut points = ServiceSafePoints::default().with(at(100), 10, 0).unwrap();
        for seconds in [0, 1] {
            assert_eq!(
                points.with(foreign(100), seconds, 0).unwrap().limit(150.into(), 5).get(),
                100
            );
        }
        assert_eq!(
            points.without("100").limit(150.into(), 5).get(),
            150,
            "an administrator may remove any entry"
        );
        for timestamp in 0..OWNED_MAX as u64 {
            points = points.with(foreign(timestamp), 10, 0).unwrap();
        }
        assert!(points.with(foreign(5000), 10, 0).is_err());
        assert!(points.with(at(5000), 10, 0).is_ok());
    }

    #[test]
    fn oldest_service_safe_point_limits_gc_until_it_expires() {
        let points = ServiceSafePoints::default()
            .with(at(100), 10, 0)
            .unwrap()
            .with(at(120), 20, 0)
            .unwrap();
        let limits =
            |points: &ServiceSafePoints| [9, 10, 20].map(|now| points.limit(150.into(), now).get());
        assert_eq!(limits(&points), [100, 120, 150]);
        assert_eq!(points.limit(90.into(), 0).get(), 90);
        let wrong = ServiceSafePoints::default().with(at(100), 10, 2 * SECONDS_MAX).unwrap();
        assert_eq!(wrong.limit(150.into(), 0).get(), 150, "the clock was two weeks ahead");
        assert_eq!(limits(&points.with(at(100), 0, 5).unwrap()), [120, 120, 150], "ended early");
        assert_eq!(limits(&points.with(at(100), 30, 5).unwrap()), [100, 100, 100], "prolonged");
    }

    #[test]
    fn count_is_limited() {
        let mut points = ServiceSafePoints::default();
        for timestamp in 0..SERVICE_SAFE_POINTS_MAX as u64 {
            points = points.with(at(timestamp), 10, 0).unwrap();
        }
        assert!(points.with(at(5000), 10, 9).is_err(), "the limit must be enforced");
        assert!(points.with(at(7), 10, 9).is_ok(), "a renewal must pass at the limit");
        assert_eq!(
            points.with(at(5000), 10, 10).unwrap().0.len(),
            1,
            "expired entries must be dropped"
        );
        assert!(ServiceSafePoints::default().with(at(7), SECONDS_MAX + 1, 0).is_err());
    }
}
