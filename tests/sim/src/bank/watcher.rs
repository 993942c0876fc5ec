//! An application that keeps a mirror of the accounts with a watch. It is cut off at random, and resumes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::KeyRange;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Error, Event, Timestamp, Watch};

use super::application::SUM;
use super::environment::Environment;
use super::history::Watched;
use super::link::Link;
use super::transfer::{INITIAL, balance};
use crate::store::Property;

pub(super) static WATCHED: Property = Property {
    name: "a watch delivers each committed transaction once, as a whole, and in order",
    source: "docs/use/watch.md",
};

/// An application; see the [module](self).
pub(super) struct WatchingApplication {
    pub(super) environment: Rc<Environment>,
    pub(super) client: Client<Link>,
    pub(super) accounts: Vec<Bytes>,
    pub(super) with_previous: bool,
}

impl WatchingApplication {
    /// Runs until the mirror has caught up with the moment at which all faults were repaired.
    pub(super) async fn run(self) {
        loop {
            let at = self.environment.next_ts();
            let snapshot = self.client.snapshot(Timestamp::new(at));
            let Ok(pairs) = snapshot.scan(KeyRange::new(&self.accounts[0], self.end())).await
            else {
                self.environment.think().await;
                continue;
            };
            let mut watched = Watched { since: at, until: at, events: Vec::new() };
            let result = self.follow(pairs.into_iter().collect(), &mut watched).await;
            let until = watched.until;
            self.environment.history.borrow_mut().watched.push(watched);
            let Err(error) = result else { return };
            self.check_error(until, &error);
        }
    }

    fn end(&self) -> Bytes {
        KeyRange::prefix(self.accounts.last().expect("there are accounts")).end
    }

    fn watch(&self, since: u64) -> Watch<Link> {
        let watch = self.client.watch(KeyRange::new(&self.accounts[0], self.end()), since.into());
        if self.with_previous { watch.with_previous() } else { watch }
    }

    async fn follow(
        &self,
        mut mirror: BTreeMap<Bytes, Bytes>,
        watched: &mut Watched,
    ) -> Result<(), Error> {
        let environment = &*self.environment;
        let mut watch = self.watch(watched.until);
        let mut healed_at = None;
        while healed_at.is_none_or(|at| watched.until < at) {
            if environment.is_healed.get() {
                healed_at.get_or_insert(environment.last_ts());
            }
            if environment.chance(1, 2) {
                environment.add_service_safe_point(
                    "watch".to_owned(),
                    watched.until,
                    Duration::from_secs(2),
                );
            }
            let is_cut = environment.fault(1, 3);
            let limit = if is_cut { environment.delay() } else { Duration::from_hours(1) };
            if let Some(event) = environment.time.within(limit, watch.recv()).await {
                self.apply(&event?, &mut mirror, watched);
            }
            if is_cut && environment.chance(1, 2) {
                environment.update_counts(|counts| counts.resumed += 1);
                watch = self.watch(watched.until);
            }
        }
        Ok(())
    }

    /// Checks the sum after each transaction, and records the mirror as a read at each progress notification.
    fn apply(&self, event: &Event, mirror: &mut BTreeMap<Bytes, Bytes>, watched: &mut Watched) {
        let mut history = self.environment.history.borrow_mut();
        let at = event.at.get();
        if at < watched.until {
            history.report_violation(&WATCHED, format!("{event:?} follows {}", watched.until));
        }
        watched.until = at;
        let replaced = event.changes.iter().filter_map(|(key, _)| mirror.get_key_value(key));
        let previous = event.changes.previous();
        if self.with_previous && !replaced.eq(previous.iter().map(|it| (&it.key, &it.value))) {
            history.report_violation(&WATCHED, format!("{event:?} has not replaced {previous:?}"));
        }
        for (key, value) in event.changes.iter().cloned() {
            match value {
                Some(value) => mirror.insert(key, value),
                None => mirror.remove(&key),
            };
        }
        let sum: u64 = self.accounts.iter().map(|account| balance(mirror.get(account))).sum();
        if sum != INITIAL * self.accounts.len() as u64 {
            history.report_violation(&SUM, format!("the mirror at {at} is {mirror:?}"));
        }
        if event.changes.is_empty() {
            history.counts.progress += 1;
            for account in &self.accounts {
                history.read(account, mirror.get(account).cloned(), at..=at);
            }
        } else {
            history.counts.watched += 1;
            // A copy, which does not count against the memory quota.
            watched.events.push(Event { at: event.at, changes: event.changes.to_vec().into() });
        }
    }

    /// A watch may end only below the safe point. The range deletes are beside its range.
    fn check_error(&self, since: u64, error: &Error) {
        let garbage = self.environment.garbage.borrow();
        let may_be_lost = since < garbage.safe_point;
        if !may_be_lost || !matches!(error.cause(), Cause::HistoryLost(_)) {
            let detail = format!("the watch from {since} has failed: {error}");
            self.environment.history.borrow_mut().report_violation(&WATCHED, detail);
        }
    }
}
