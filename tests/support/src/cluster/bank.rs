//! Transfers between accounts, which check what they read. Any request may fail, but none may return a wrong result.
//!
//! - Each snapshot of the accounts has the same sum, so no transfer is torn.
//! - Each teller counts its transfers in a journal, so none is lost or repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_client::{Client, Result, Transaction};
use util::Rng;

/// What each account has at first.
const BALANCE: u64 = 100;

/// The most that one transfer moves.
const AMOUNT: u64 = 7;

/// Some accounts. Their keys should be in different regions.
#[derive(Clone, Debug)]
pub struct Bank {
    accounts: Vec<String>,
}

impl Bank {
    /// Names the accounts of a bank, of which there must be at least two.
    pub fn new(accounts: impl IntoIterator<Item = String>) -> Self {
        Bank { accounts: accounts.into_iter().collect() }
    }

    /// Writes the first balances.
    pub async fn open(&self, client: &Client) {
        let open = client.transact(async |txn| {
            self.accounts.iter().try_for_each(|account| txn.put(account.clone(), encode(BALANCE)))
        });
        open.await.expect("the cluster serves");
    }

    /// Returns a teller, who must be the only one with this key as its journal.
    pub fn teller(self, journal: String) -> Teller {
        Teller { bank: self, journal, done: 0, is_in_doubt: false }
    }

    /// Reads the balances in a transaction, and checks their sum.
    pub async fn read(&self, txn: &Transaction) -> Result<Vec<u64>> {
        let mut found = BTreeMap::new();
        for account in &self.accounts {
            found.insert(account.as_bytes(), txn.get(account.clone()).await?);
        }
        Ok(self.audit(txn.start().get(), |key| found[key].as_ref()))
    }

    /// Checks the sum of the accounts in a state, and returns their balances. `at` names the state in a failure.
    pub fn audit<'a>(&self, at: u64, get: impl Fn(&[u8]) -> Option<&'a Bytes>) -> Vec<u64> {
        let balances: Vec<u64> =
            self.accounts.iter().map(|it| decode(get(it.as_bytes()))).collect();
        let expected = BALANCE * balances.len() as u64;
        assert_eq!(balances.iter().sum::<u64>(), expected, "{balances:?} at {at}");
        balances
    }
}

/// Makes one transfer after another.
pub struct Teller {
    bank: Bank,
    journal: String,
    /// The number of transfers that are known to be committed.
    done: u64,
    /// Whether the next one was attempted with an unknown outcome. All such attempts write the journal, so only one can commit.
    is_in_doubt: bool,
}

impl Teller {
    /// Moves money between two random accounts.
    pub async fn transfer(&mut self, client: &Client, rng: &mut Rng) -> Result<()> {
        let mut txn = client.begin().await?;
        self.check_journal(decode(txn.get(self.journal.clone()).await?.as_ref()));
        let accounts = &self.bank.accounts;
        let balances = self.bank.read(&txn).await?;

        let mut order: Vec<usize> = (0..accounts.len()).collect();
        rng.shuffle(&mut order);
        let from = order[0];
        let to = order[1];
        let amount = balances[from].min(AMOUNT);
        txn.put(accounts[from].clone(), encode(balances[from] - amount))?;
        txn.put(accounts[to].clone(), encode(balances[to] + amount))?;
        txn.put(self.journal.clone(), encode(self.done + 1))?;
        txn.commit().await.inspect_err(|error| self.is_in_doubt |= error.is_undetermined())?;
        self.count_transfer();
        Ok(())
    }

    fn check_journal(&mut self, counted: u64) {
        if self.is_in_doubt && counted == self.done + 1 {
            self.count_transfer();
        }
        assert_eq!(counted, self.done, "{} (left) has another number of transfers", self.journal);
    }

    fn count_transfer(&mut self) {
        self.done += 1;
        self.is_in_doubt = false;
    }
}

fn encode(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn decode(value: Option<&Bytes>) -> u64 {
    value.map_or(0, |value| {
        u64::from_be_bytes(value[..].try_into().expect("a number has eight bytes"))
    })
}
