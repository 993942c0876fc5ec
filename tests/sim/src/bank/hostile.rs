//! A [hostile client](storage::testing::hostile) in the bank. It writes only its own keys, which share regions with accounts.
//!
//! The rules of transactions do not hold for these keys. But when the client has stopped, all locks must be resolved,
//! the safe point must advance, and each of its keys must be readable and writable.

use std::rc::Rc;

use bytes::Bytes;
use proto::Timestamp;
use storage::testing::hostile::Hostile;
use tinykv_client::{Client, Transaction};
use util::Rng;

use super::environment::Environment;
use super::history::Outcome;
use super::link::Link;

/// The keys lie before and after the accounts, where scans find their locks.
const KEYS: [&str; 4] = ["!1", "!2", "q1", "q2"];

/// Returns whether the hostile client writes a key.
pub(super) fn is_hostile(key: &[u8]) -> bool {
    KEYS.iter().any(|own| own.as_bytes() == key)
}

/// Sends requests until all faults are repaired.
pub(super) async fn attack(environment: Rc<Environment>, accounts: Vec<Bytes>, rng: Rng) {
    let mut hostile = Hostile::new(rng, KEYS.map(Bytes::from).into(), &accounts);
    while !environment.is_healed.get() {
        let request = hostile
            .draw(environment.next_ts().into(), newest_commit(&environment).map(Timestamp::new));
        environment.record(0, || format!("the hostile client sends {request:?}"));
        let keys = [request.key.clone()];
        let send = |kv: std::sync::Arc<storage::Kv>, context, _| {
            let request = request.clone();
            async move { Box::pin(request.send(&kv, &context)).await }
        };
        let responses = environment.request_at_most(3, &keys, |key| key, send).await;
        let is_accepted = matches!(responses, Some(Ok(accepted)) if accepted[0].1);
        environment.update_counts(|counts| counts.hostile += u64::from(is_accepted));
        environment.think().await;
    }
}

/// Returns a recent commit timestamp of a correct client.
fn newest_commit(environment: &Environment) -> Option<u64> {
    let history = environment.history.borrow();
    history.transactions.values().rev().find_map(|transaction| match &transaction.reported {
        Some(Outcome::Committed(at)) if at.start() == at.end() => Some(*at.start()),
        Some(_) | None => None,
    })
}

/// Reads and writes all keys of the hostile client, until that succeeds.
pub(super) async fn reclaim(client: Client<Link>) {
    let overwrite = async |txn: &mut Transaction<Link>| -> tinykv_client::Result<()> {
        for key in KEYS {
            txn.get(key).await?;
            txn.put(key, "reclaimed")?;
        }
        Ok(())
    };
    while Box::pin(client.transact(overwrite)).await.is_err() {}
}
