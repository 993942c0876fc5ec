//! Holds of the safe point: timestamps at which backups, exports and long transactions read.
//!
//! ```text
//!   hold 100 until 12:00, hold 120 until 18:00
//!
//!   raise the safe point to 150 at 11:00  ->  100
//!                               at 13:00  ->  120
//!                               at 19:00  ->  150
//! ```
//!
//! Each hold ends by itself, so that a backup that never comes back does not fill the disks with old versions.
//! A hold has an owner and a name. A client changes only its own holds.

use bytes::Bytes;
use prost::Message as _;
use proto::tinykvext::Hold;
use tinykv_client::txn::LEASE_PREFIX;

use crate::error::{Error, Result};

/// Maximum number of holds.
const SERVICE_SAFE_POINTS_MAX: usize = 1000;

/// The longest time of a hold: a week, in seconds.
const SECONDS_MAX: u64 = 7 * 24 * 3600;

/// Maximum number of holds of one owner, so that one client cannot take the places of all others.
const OWNED_MAX: usize = 250;

/// The number of places within both limits that transactions leave to backups.
const RESERVED: usize = 50;

/// Maximum length of a name, in bytes.
const NAME_MAX: usize = 100;

/// The holds, in the order of their timestamps. All times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceSafePoints(Vec<Hold>);

impl ServiceSafePoints {
    /// Returns the holds with this one in place of its owner's hold of the same name. The new hold ends after `seconds`.
    pub fn with(&self, hold: Hold, seconds: u64, now: u64) -> Result<Self> {
        if seconds > SECONDS_MAX {
            return Err(Error::invalid("the safe point can be held for a week at most"));
        }
        if !(1..=NAME_MAX).contains(&hold.name.len()) || hold.name.contains(char::is_control) {
            return Err(Error::invalid(format!(
                "a hold needs a name of 1 to {NAME_MAX} printable bytes"
            )));
        }
        let is_other = |known: &&Hold| known.owner != hold.owner || known.name != hold.name;
        let mut holds: Vec<Hold> = self.valid(now).filter(is_other).cloned().collect();
        if seconds > 0 {
            let owned = holds.iter().filter(|known| known.owner == hold.owner).count();
            let reserved = if hold.name.starts_with(LEASE_PREFIX) { RESERVED } else { 0 };
            if holds.len() + reserved >= SERVICE_SAFE_POINTS_MAX || owned + reserved >= OWNED_MAX {
                return Err(Error::invalid("there are too many holds; see `tinykv-ctl hold list`"));
            }
            holds.push(Hold { ends: now.saturating_add(seconds), ..hold });
            holds.sort_by_key(|hold| hold.timestamp);
        }
        Ok(ServiceSafePoints(holds))
    }

    /// Returns the holds without those that have this name.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        ServiceSafePoints(self.0.iter().filter(|hold| hold.name != name).cloned().collect())
    }

    /// Returns the holds that have not ended.
    pub fn valid(&self, now: u64) -> impl Iterator<Item = &Hold> {
        self.0.iter().filter(move |hold| is_valid(hold.ends, now))
    }

    /// Returns the highest safe point up to `wanted` that no hold prevents.
    pub fn limit(&self, wanted: u64, now: u64) -> u64 {
        self.valid(now).map(|hold| hold.timestamp).fold(wanted, u64::min)
    }

    /// Encodes the holds, each after its length.
    pub fn to_bytes(&self) -> Bytes {
        self.0.iter().flat_map(Hold::encode_length_delimited_to_vec).collect()
    }

    /// Decodes the holds. Returns `None` if one is malformed.
    pub fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut holds = Vec::new();
        while !bytes.is_empty() {
            holds.push(Hold::decode_length_delimited(&mut bytes).ok()?);
        }
        Some(ServiceSafePoints(holds))
    }
}

/// Returns whether a hold counts at `now`. One that ends too late was made when the clock was wrong.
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
        let mut holds = ServiceSafePoints::default();
        for number in 0..OWNED_MAX {
            let lease = Hold { name: format!("{LEASE_PREFIX}{number}"), ..at(5) };
            holds = holds.with(lease, 10, 0).unwrap_or(holds);
        }
        assert!(holds.with(at(5), 10, 0).is_ok());
    }

    #[test]
    fn a_client_neither_ends_nor_crowds_out_the_holds_of_others() {
        let foreign = |timestamp| Hold { owner: "eve".to_owned(), ..at(timestamp) };
        let mut holds = ServiceSafePoints::default().with(at(100), 10, 0).unwrap();
        for seconds in [0, 1] {
            assert_eq!(holds.with(foreign(100), seconds, 0).unwrap().limit(150, 5), 100);
        }
        assert_eq!(holds.without("100").limit(150, 5), 150, "an administrator ends it");
        for timestamp in 0..OWNED_MAX as u64 {
            holds = holds.with(foreign(timestamp), 10, 0).unwrap();
        }
        assert!(holds.with(foreign(5000), 10, 0).is_err());
        assert!(holds.with(at(5000), 10, 0).is_ok());
    }

    #[test]
    fn the_oldest_hold_limits_the_safe_point_until_it_ends() {
        let holds = ServiceSafePoints::default()
            .with(at(100), 10, 0)
            .unwrap()
            .with(at(120), 20, 0)
            .unwrap();
        let limits = |holds: &ServiceSafePoints| [9, 10, 20].map(|now| holds.limit(150, now));
        assert_eq!(limits(&holds), [100, 120, 150]);
        assert_eq!(holds.limit(90, 0), 90);
        let wrong = ServiceSafePoints::default().with(at(100), 10, 2 * SECONDS_MAX).unwrap();
        assert_eq!(wrong.limit(150, 0), 150, "the clock was two weeks ahead");
        assert_eq!(limits(&holds.with(at(100), 0, 5).unwrap()), [120, 120, 150], "ended early");
        assert_eq!(limits(&holds.with(at(100), 30, 5).unwrap()), [100, 100, 100], "prolonged");
    }

    #[test]
    fn holds_are_limited_and_survive_their_encoding() {
        let mut holds = ServiceSafePoints::default();
        for timestamp in 0..SERVICE_SAFE_POINTS_MAX as u64 {
            holds = holds.with(at(timestamp), 10, 0).unwrap();
        }
        assert_eq!(ServiceSafePoints::parse(&holds.to_bytes()), Some(holds.clone()));
        assert_eq!(ServiceSafePoints::parse(&holds.to_bytes()[..3]), None);
        assert!(holds.with(at(5000), 10, 9).is_err(), "there are too many");
        assert!(holds.with(at(7), 10, 9).is_ok(), "it is there already");
        assert_eq!(holds.with(at(5000), 10, 10).unwrap().0.len(), 1, "the others have ended");
        assert!(ServiceSafePoints::default().with(at(7), SECONDS_MAX + 1, 0).is_err());
    }
}
