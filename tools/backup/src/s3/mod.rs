//! S3 as backup storage.
//!
//! ```text
//!   s3://backups/tinykv/monday/000001.data
//!        bucket  key of the object
//! ```
//!
//! S3 has no directories: a directory exists while the key of some object begins with its name. Nor does S3 rename
//! objects, so [`Bucket::rename`] copies the object, and then deletes the old one.
//!
//! S3 confirms a write when the object is durable, and all later reads return it. An object appears completely or not
//! at all.

mod lock;
mod upload;

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::location::{Entry, Files, NewFile};
use crate::{Error, Location};
use bytes::Bytes;
use object_store::Error::{AlreadyExists, NotFound, PermissionDenied};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as Key;
use object_store::{ClientConfigKey, ObjectStore as _, ObjectStoreExt as _};
use tokio::runtime::{Builder, Runtime};

use self::lock::Lock;
use self::upload::Upload;

/// The request timeout. Data files have about 64 MiB.
const REQUEST_MAX: &str = "10m";

/// Maximum number of attempts for a request that the library does not retry itself.
pub(crate) const ATTEMPTS: usize = 3;

/// The EC2 instance metadata service, which provides credentials if the environment contains none.
const METADATA: &str = "//169.254.169.254/";

/// Opens a directory in S3. The environment contains the credentials, the region and the endpoint.
pub(crate) fn open(path: &Path) -> crate::Result<Location> {
    let opened = parse(path).and_then(|(name, _)| Bucket::new(AmazonS3Builder::from_env(), &name));
    let bucket = opened.map_err(|error| {
        Error::rejected(format!("cannot use {}: {error}", path.display()), advice(error.kind()))
    })?;
    Ok(Location::new(Arc::new(bucket), path))
}

/// A bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    name: String,
    store: AmazonS3,
    /// The runtime is leaked, because the last user of the bucket may be inside another runtime.
    runtime: &'static Runtime,
}

impl Bucket {
    /// Creates a client for the bucket with this name.
    pub fn new(builder: AmazonS3Builder, name: &str) -> io::Result<Self> {
        security::provide_cryptography();
        let store = builder
            .with_bucket_name(name)
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_MAX)
            // Not all servers delete several objects with one request.
            .with_disable_bulk_delete(true)
            .build();
        let store = store.map_err(|error| explain(&error))?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Bucket { name: name.to_owned(), store, runtime: Box::leak(Box::new(runtime)) })
    }

    /// Waits for a request. The caller may be inside another runtime, whose tasks continue meanwhile.
    pub(crate) fn wait<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let done = tokio::task::block_in_place(|| self.runtime.block_on(request));
        done.map_err(|error| explain(&error))
    }

    /// Deletes an object. The library does not retry this request after a broken connection.
    pub(crate) async fn delete(&self, key: &Key) -> object_store::Result<()> {
        let mut attempts = 1;
        loop {
            match self.store.delete(key).await {
                Err(error) if attempts < ATTEMPTS && !matches!(error, NotFound { .. }) => {
                    attempts += 1;
                }
                done => return done,
            }
        }
    }

    /// Returns the key of the object that a path names.
    fn key(&self, path: &Path) -> io::Result<Key> {
        let (name, key) = parse(path)?;
        if name == self.name {
            return Ok(key);
        }
        let reason = format!("it is not in the bucket {}", self.name);
        Err(io::Error::new(ErrorKind::InvalidInput, reason))
    }
}

impl Files for Bucket {
    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        let key = self.key(path)?;
        Ok(Path::new("s3://").join(&self.name).join(key.as_ref()))
    }

    /// Only checks that no object is there. The first object creates the directory.
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        if self.list(directory)?.is_empty() { Ok(()) } else { Err(ErrorKind::AlreadyExists.into()) }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        let key = self.key(directory)?;
        let found = self.wait(self.store.list_with_delimiter(Some(&key)))?;
        let entry = |key: &Key, is_directory| {
            Some(Entry { name: key.filename()?.to_owned().into(), is_directory })
        };
        // Some tools create an object with the name of the directory.
        let files = found.objects.iter().filter(|object| object.location != key);
        let files = files.filter_map(|object| entry(&object.location, false));
        let directories = found.common_prefixes.iter().filter_map(|key| entry(key, true));
        Ok(files.chain(directories).collect())
    }

    fn length(&self, file: &Path) -> io::Result<u64> {
        let key = self.key(file)?;
        Ok(self.wait(self.store.head(&key))?.size)
    }

    fn read(&self, file: &Path) -> io::Result<Bytes> {
        let key = self.key(file)?;
        self.wait(async { self.store.get(&key).await?.bytes().await })
    }

    fn read_part(&self, file: &Path, part: Range<u64>) -> io::Result<Bytes> {
        let key = self.key(file)?;
        self.wait(self.store.get_range(&key, part))
    }

    fn create(&self, file: &Path) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload::new(self.clone(), self.key(file)?)))
    }

    /// Avoids S3's copy request, which can return status 200 with an error in the body.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.key(from)?;
        let to = self.key(to)?;
        self.wait(async {
            let content = self.store.get(&from).await?.bytes().await?;
            self.store.put(&to, content.into()).await?;
            self.delete(&from).await
        })
    }

    fn remove(&self, file: &Path) -> io::Result<()> {
        let key = self.key(file)?;
        self.wait(self.delete(&key))
    }

    /// Does nothing: the directory has disappeared with its last object.
    fn remove_directory(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, file: &Path) -> io::Result<Box<dyn crate::location::Lock>> {
        Ok(Box::new(Lock::take(self.clone(), self.key(file)?)?))
    }

    fn is_corruption(&self, error: ErrorKind) -> bool {
        error == ErrorKind::NotFound
    }

    fn advice(&self, error: ErrorKind) -> &'static str {
        advice(error)
    }
}

/// Returns the bucket that a path names, and the key of the object in it.
fn parse(path: &Path) -> io::Result<(String, Key)> {
    let part = |part: Component<'_>| match part {
        Component::Normal(part) => part.to_str().map(str::to_owned),
        Component::Prefix(_) | Component::RootDir | Component::CurDir | Component::ParentDir => {
            None
        }
    };
    let parts: Option<Vec<String>> = path.components().map(part).collect();
    if let Some([scheme, bucket, key @ ..]) = parts.as_deref()
        && scheme == "s3:"
        && let Ok(key) = Key::parse(key.join("/"))
    {
        return Ok((bucket.clone(), key));
    }
    Err(io::Error::new(ErrorKind::InvalidInput, "it does not have the form s3://BUCKET/DIRECTORY"))
}

fn advice(error: ErrorKind) -> &'static str {
    if error == ErrorKind::PermissionDenied {
        "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and what this key may do in the bucket"
    } else if [ErrorKind::NotFound, ErrorKind::InvalidInput].contains(&error) {
        "check the names of the bucket and of the directory, and AWS_ENDPOINT_URL"
    } else if error == ErrorKind::AlreadyExists {
        "choose a new directory"
    } else if error == ErrorKind::WouldBlock {
        "wait until it has ended; if it was killed, run the command again after half an hour"
    } else {
        "check AWS_ENDPOINT_URL, AWS_ALLOW_HTTP, AWS_REGION and the network"
    }
}

/// Returns the error that a file system would return, with the reason that the server gives.
pub fn explain(error: &object_store::Error) -> io::Error {
    let text = error.to_string();
    if text.contains(METADATA) {
        let reason = "AWS_ACCESS_KEY_ID is not set, and this machine has no role in AWS";
        return io::Error::new(ErrorKind::PermissionDenied, reason);
    }
    let field = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once(&format!("</{name}>"))?.0.to_owned())
    };
    let code = field("Code");
    let kind = match code.as_deref() {
        // A missing object is not an error for all callers.
        Some("NoSuchBucket") => ErrorKind::InvalidInput,
        Some(
            "AccessDenied"
            | "ExpiredToken"
            | "InvalidAccessKeyId"
            | "InvalidToken"
            | "SignatureDoesNotMatch",
        ) => ErrorKind::PermissionDenied,
        // The response to some requests has no body.
        _ if matches!(error, PermissionDenied { .. }) => ErrorKind::PermissionDenied,
        _ if matches!(error, NotFound { .. }) => ErrorKind::NotFound,
        _ if matches!(error, AlreadyExists { .. }) => ErrorKind::AlreadyExists,
        _ => ErrorKind::Other,
    };
    let reason = match (code, field("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code,
        (None, _) => innermost(error),
    };
    io::Error::new(kind, reason)
}

/// Returns the text of the root cause.
fn innermost(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
