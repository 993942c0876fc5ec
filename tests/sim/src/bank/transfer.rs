//! The transaction of the bank, which is the same for all clients.

use bytes::Bytes;
use storage::txn::Mutation;
use util::Rng;

use super::garbage::RECEIPTS;
use super::history::Read;

/// The balance of an account without a value.
pub(super) const INITIAL: u64 = 100;

/// Returns the balance of an account.
pub(super) fn balance(value: Option<&Bytes>) -> u64 {
    let Some(value) = value else { return INITIAL };
    let text = std::str::from_utf8(value).expect("balances are text");
    let number = text.split(' ').next().and_then(|number| number.parse().ok());
    number.expect("balances begin with a number")
}

/// Moves money from the first account to the others.
pub(super) struct Transfer {
    /// The accounts, in the order in which the client reads them.
    pub(super) accounts: Vec<Bytes>,
    pub(super) amount: u64,
    /// Whether the last account is only read, and must not change until the commit.
    pub(super) guards_last: bool,
    pub(super) has_receipt: bool,
}

impl Transfer {
    /// Draws a transfer. Most are between neighbours, which often share a region.
    pub(super) fn draw(rng: &mut Rng, all: &[Bytes]) -> Self {
        let mut accounts = all.to_vec();
        accounts.rotate_left(usize::try_from(rng.below(all.len() as u64)).expect("few accounts"));
        if rng.chance(1, 4) {
            rng.shuffle(&mut accounts);
        }
        accounts.truncate(*rng.pick(&[1, 1, 1, 2, 2, 2, 3, 4]).expect("not empty"));
        rng.shuffle(&mut accounts);
        let guards_last = accounts.len() > 1 && rng.chance(1, 4);
        Transfer {
            accounts,
            amount: 25 * rng.below(3),
            guards_last,
            has_receipt: rng.chance(1, 20),
        }
    }

    /// Returns the key of the receipt, if there is one.
    pub(super) fn receipt(&self, start_ts: u64) -> Option<Bytes> {
        self.has_receipt.then(|| format!("{RECEIPTS}{start_ts}").into())
    }

    /// Returns the writes, with the receipt first. Each balance names its transaction.
    pub(super) fn writes(&self, start_ts: u64, reads: &[Read]) -> Vec<Mutation> {
        let (written, guarded) = reads.split_at(reads.len() - usize::from(self.guards_last));
        let mut balances: Vec<_> =
            written.iter().map(|read| balance(read.value.as_ref())).collect();
        for idx in 1..balances.len() {
            let amount = self.amount.min(balances[0]);
            balances[0] -= amount;
            balances[idx] += amount;
        }
        let accounts = written.iter().zip(balances).map(|(read, balance)| match balance {
            INITIAL => Mutation::Delete(read.key.clone()),
            _ => Mutation::Put(read.key.clone(), format!("{balance} by {start_ts}").into()),
        });
        let receipt = self.receipt(start_ts).map(|key| Mutation::Put(key, "paid".into()));
        let locks = guarded.iter().map(|read| Mutation::Lock(read.key.clone()));
        receipt.into_iter().chain(accounts).chain(locks).collect()
    }
}
