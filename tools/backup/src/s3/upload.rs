//! Uploads an object, with a multipart upload if it is large.
//!
//! A large object is sent in parts, so an upload needs the memory of one part. S3 keeps the parts of an upload that the
//! process has neither completed nor cancelled, for example after a crash. A lifecycle rule of the bucket can delete
//! them.

use std::io::{self, Write};
use std::mem;

use crate::location::NewFile;
use bytes::Bytes;
use object_store::path::Path as Key;
use object_store::{Error, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, PutMode};

use super::{ATTEMPTS, Bucket};

/// The size at which a part is sent. S3's minimum is 5 MiB.
const PART_BYTES: usize = 8 << 20;

/// An object that is being written.
pub(crate) struct Upload {
    bucket: Bucket,
    key: Key,
    /// The next part.
    part: Vec<u8>,
    /// The parts that are sent, if there are some.
    sent: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    pub(crate) fn new(bucket: Bucket, key: Key) -> Self {
        Upload { bucket, key, part: Vec::new(), sent: None }
    }

    fn send_part(&mut self) -> io::Result<()> {
        let part = mem::take(&mut self.part);
        let sent = match self.sent.take() {
            Some(sent) => sent,
            None => self.bucket.wait(self.bucket.store.put_multipart(&self.key))?,
        };
        let sent = self.sent.insert(sent);
        self.bucket.wait(sent.put_part(part.into()))
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.part.extend_from_slice(bytes);
        if self.part.len() >= PART_BYTES {
            self.send_part()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Upload {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        if self.sent.is_none() {
            let content = Bytes::from(mem::take(&mut self.part));
            return self.bucket.wait(create(&self.bucket, &self.key, content));
        }
        if !self.part.is_empty() {
            self.send_part()?;
        }
        if let Some(sent) = &mut self.sent {
            self.bucket.wait(sent.complete())?;
        }
        // Nothing is left to cancel.
        self.sent = None;
        Ok(())
    }
}

/// Creates a small object.
async fn create(bucket: &Bucket, key: &Key, content: Bytes) -> object_store::Result<()> {
    let store = &bucket.store;
    let mut attempts = 1;
    loop {
        match store.put_opts(key, content.clone().into(), PutMode::Create.into()).await {
            // An earlier attempt whose response was lost may have created it. Only its content proves that.
            Err(Error::AlreadyExists { .. })
                if !content.is_empty() && store.get(key).await?.bytes().await? == content =>
            {
                return Ok(());
            }
            Err(error) if attempts < ATTEMPTS && !matches!(error, Error::AlreadyExists { .. }) => {
                attempts += 1;
            }
            done => return done.map(drop),
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(sent) = &mut self.sent {
            let _ = self.bucket.wait(sent.abort());
        }
    }
}
