//! Ports for servers that cannot choose one themselves, such as etcd.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

/// Returns an address of this machine at which nothing listens, and which a server can bind.
///
/// The port of a listener that was merely closed may be the next one that the kernel chooses, in any process. Two
/// servers would then get the same port, and the clients of one would reach the other. So the port is left in
/// `TIME_WAIT`: for about a minute the kernel does not choose it, but a server with `SO_REUSEADDR` may name it.
pub fn reserve_address() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let client = TcpStream::connect(address)?;
    let (server, _) = listener.accept()?;
    // The side that closes first enters `TIME_WAIT`.
    drop(server);
    drop(client);
    Ok(address)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Without a reservation, some of so many ports are equal.
    const COUNT: usize = 500;

    #[test]
    fn a_reserved_port_is_not_chosen_again_and_can_be_bound() {
        let reserved: BTreeSet<_> = (0..COUNT).map(|_| reserve_address().unwrap()).collect();
        assert_eq!(reserved.len(), COUNT);
        for address in reserved {
            TcpListener::bind(address).unwrap();
        }
    }
}
