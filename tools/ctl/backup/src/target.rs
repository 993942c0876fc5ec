//! Writes pairs into a cluster.

use tinykv_client::Client;

use crate::data_file::Pair;
use crate::mark::{self, Mark};
use crate::{Kind, Result};

/// Maximum number of attempts for a write that conflicts, or whose outcome is unknown.
const ATTEMPTS: usize = 10;

/// The cluster that gets the data.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) client: Client,
    /// The marker that a restore must own.
    pub(crate) mark: Option<Mark>,
}

impl Target {
    /// Writes pairs with different keys. Transactional ones are written in one transaction.
    pub(crate) async fn write(&self, kind: Kind, pairs: Vec<Pair>) -> Result<()> {
        match kind {
            Kind::Transactional => self.write_transaction(&pairs, false).await,
            Kind::Raw => self.write_raw(&pairs).await,
        }
    }

    /// Deletes transactional keys, in one transaction.
    pub(crate) async fn delete(&self, keys: &[Pair]) -> Result<()> {
        self.write_transaction(keys, true).await
    }

    async fn write_transaction(&self, pairs: &[Pair], is_deleted: bool) -> Result<()> {
        let mut attempts = 0;
        loop {
            let mut txn = self.client.begin().await?;
            if let Some(mark) = &self.mark {
                mark.check(txn.get(mark::KEY).await?.as_ref())?;
            }
            for (key, value) in pairs {
                if is_deleted {
                    txn.delete(key.clone())?;
                } else {
                    txn.put(key.clone(), value.clone())?;
                }
            }
            attempts += 1;
            match txn.commit().await {
                Ok(committed) => {
                    committed.settled().await;
                    return Ok(());
                }
                Err(error) if attempts < ATTEMPTS && may_retry(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn write_raw(&self, pairs: &[Pair]) -> Result<()> {
        let raw = self.client.raw();
        if let Some(mark) = &self.mark {
            mark.check(self.client.begin().await?.get(mark::KEY).await?.as_ref())?;
        }
        let mut attempts = 1;
        while let Err(error) = raw.batch_put(pairs).await {
            if attempts == ATTEMPTS || !may_retry(&error) {
                return Err(error.into());
            }
            attempts += 1;
        }
        Ok(())
    }
}

/// Returns whether to retry a write. Writes are idempotent, so an unknown outcome does not matter.
fn may_retry(error: &tinykv_client::Error) -> bool {
    error.is_retryable() || error.is_undetermined()
}
