//! A distributed lock: an S3 object that exists while its owner runs.
//!
//! The owner writes the object again every five minutes. If it has not done so for half an hour, it has probably been
//! killed, and another process takes the lock over. A conditional write ensures that only one of several succeeds.
//!
//! The age of the object is the difference of two clocks, of this machine and of S3. S3 rejects the requests of a
//! machine whose clock differs by more than a quarter of an hour.
//!
//! An owner without a network for half an hour can lose the lock, and continues. So it checks the lock again before it
//! deletes older backups.

use std::io::{self, ErrorKind};
use std::process;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutMode, UpdateVersion};
use tokio::task::AbortHandle;
use util::clock::{Clock as _, SystemClock};

use super::Bucket;

/// The age at which the lock expires.
const EXPIRY: Duration = Duration::from_mins(30);

/// How often the owner writes the object.
const RENEWAL: Duration = Duration::from_mins(5);

/// A lock that this process owns.
pub(crate) struct Lock {
    bucket: Bucket,
    object: Arc<Object>,
    renewal: AbortHandle,
}

impl Lock {
    /// Takes the lock, or returns [`ErrorKind::WouldBlock`].
    pub(crate) fn take(bucket: Bucket, key: Key) -> io::Result<Self> {
        let now = SystemClock.wall();
        // The content identifies the owner.
        let owner = format!("process {} at {now:?}\n", process::id());
        let object = Arc::new(Object { store: bucket.store.clone(), key, owner });
        let version = bucket.wait(object.take(now))?.ok_or(ErrorKind::WouldBlock)?;
        let renewal = bucket.runtime.spawn(Arc::clone(&object).renew(version));
        Ok(Lock { bucket, object, renewal: renewal.abort_handle() })
    }
}

impl crate::location::Lock for Lock {
    fn check(&self) -> io::Result<()> {
        match self.bucket.wait(self.object.own_version())? {
            Some(_) => Ok(()),
            None => Err(io::Error::new(ErrorKind::WouldBlock, "another backup has begun")),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
        if let Ok(Some(_)) = self.bucket.wait(self.object.own_version()) {
            // After an error, the lock expires.
            let _ = self.bucket.wait(self.bucket.delete(&self.object.key));
        }
    }
}

/// The object of a lock.
struct Object {
    store: AmazonS3,
    key: Key,
    owner: String,
}

impl Object {
    /// Returns the version of the new object, or `None` if another owner has the lock.
    async fn take(&self, now: Duration) -> object_store::Result<Option<UpdateVersion>> {
        match self.write(PutMode::Create).await {
            Err(Error::AlreadyExists { .. }) => {}
            created => return created.map(Some),
        }
        let found = self.store.head(&self.key).await?;
        let written = u64::try_from(found.last_modified.timestamp()).unwrap_or_default();
        if now.saturating_sub(Duration::from_secs(written)) < EXPIRY {
            return Ok(None);
        }
        let expired = UpdateVersion { e_tag: found.e_tag, version: found.version };
        match self.write(PutMode::Update(expired)).await {
            Err(Error::Precondition { .. }) => Ok(None),
            written => written.map(Some),
        }
    }

    /// Returns the version of the object, or `None` if it belongs to another owner.
    async fn own_version(&self) -> object_store::Result<Option<UpdateVersion>> {
        let found = match self.store.get(&self.key).await {
            Err(Error::NotFound { .. }) => return Ok(None),
            found => found?,
        };
        let version = found.meta.clone();
        let version = UpdateVersion { e_tag: version.e_tag, version: version.version };
        Ok((found.bytes().await? == self.owner).then_some(version))
    }

    /// Renews the lock periodically, until another owner has taken it.
    async fn renew(self: Arc<Self>, mut version: UpdateVersion) {
        loop {
            tokio::time::sleep(RENEWAL).await;
            match self.write(PutMode::Update(version.clone())).await {
                Ok(written) => version = written,
                // The last version may be our own, if the response to its write was lost.
                Err(Error::Precondition { .. }) => match self.own_version().await {
                    Ok(Some(own)) => version = own,
                    Ok(None) => return,
                    Err(_) => {}
                },
                // Retried at the next renewal.
                Err(_) => {}
            }
        }
    }

    async fn write(&self, mode: PutMode) -> object_store::Result<UpdateVersion> {
        let written = self.store.put_opts(&self.key, self.owner.clone().into(), mode.into());
        Ok(written.await?.into())
    }
}
