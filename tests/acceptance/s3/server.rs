//! A server with the protocol of S3, for tests. Each object is a file in a directory, so tests can corrupt it.

use std::path::PathBuf;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s_fs::FileSystem;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// The id of the only key that the server accepts.
pub(crate) const KEY_ID: &str = "tester";

/// The secret of this key.
pub(crate) const SECRET: &str = "the secret of the tester";

/// The only bucket.
pub(crate) const BUCKET: &str = "backups";

/// A running server. It ends when this is dropped, and its objects are deleted.
pub(crate) struct Server {
    endpoint: String,
    directory: TempDir,
    _runtime: Runtime,
}

impl Server {
    /// Starts a server with an empty bucket.
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("there is space");
        std::fs::create_dir(directory.path().join(BUCKET)).expect("there is space");
        let files = FileSystem::new(directory.path()).expect("the directory exists");
        let mut service = S3ServiceBuilder::new(files);
        service.set_auth(SimpleAuth::from_single(KEY_ID, SECRET));
        let service = service.build();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a thread can start");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        runtime.spawn(serve(listener, service));
        Server { endpoint: format!("http://{address}"), directory, _runtime: runtime }
    }

    /// Returns the address, as clients expect it.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the file with the content of an object.
    pub(crate) fn file(&self, key: &str) -> PathBuf {
        self.directory.path().join(BUCKET).join(key)
    }
}

async fn serve(listener: TcpListener, service: S3Service) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let connection =
            http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone());
        connections.spawn(connection);
        while connections.try_join_next().is_some() {}
    }
}
