//! A proxy that can interrupt the network.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Forwards connections to the target while the gate is open.
pub(crate) struct Gate {
    addr: SocketAddr,
    target: watch::Sender<Option<SocketAddr>>,
}

impl Gate {
    /// Returns a closed gate, which closes all connections immediately.
    pub(crate) async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let addr = listener.local_addr().expect("it is bound");
        let (target, watching) = watch::channel(None);
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut watching = watching.clone();
                let Some(addr) = *watching.borrow_and_update() else { continue };
                tokio::spawn(async move {
                    let Ok(mut far) = TcpStream::connect(addr).await else { return };
                    tokio::select! {
                        _ = copy_bidirectional(&mut near, &mut far) => {}
                        _ = watching.changed() => {}
                    }
                });
            }
        });
        Gate { addr, target }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Forwards new connections to `target`. Existing connections break.
    pub(crate) fn open(&self, target: SocketAddr) {
        self.target.send_replace(Some(target));
    }

    /// Breaks all connections, and accepts no new ones. Returns the old target.
    pub(crate) fn close(&self) -> Option<SocketAddr> {
        self.target.send_replace(None)
    }
}
