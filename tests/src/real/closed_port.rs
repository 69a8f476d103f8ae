//! A loopback port that refuses connections and belongs to the test.

use std::net::{SocketAddr, TcpListener, TcpStream};

/// The port is reserved as the local end of a connection, so nothing listens on it.
#[derive(Debug)]
pub struct ClosedPort {
    connection: TcpStream,
    _peer: TcpListener,
}

impl ClosedPort {
    /// Reserves a port until the value is dropped.
    pub fn reserve() -> ClosedPort {
        let peer = TcpListener::bind("127.0.0.1:0").unwrap();
        ClosedPort { connection: TcpStream::connect(peer.local_addr().unwrap()).unwrap(), _peer: peer }
    }

    /// The address at which connections are refused.
    pub fn address(&self) -> SocketAddr {
        self.connection.local_addr().unwrap()
    }
}
