//! Decides whether a request may connect to an address. The core has the rules, and the system knows which addresses
//! belong to this machine.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use wrs_core::unstable::webhook::Callable;

/// The address filter that applies to a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Filter {
    Strict,
    /// For a URL from the node's settings.
    Configured,
}

impl Filter {
    /// Applies the address filter. The system is asked only about addresses that the filter would otherwise permit.
    pub(super) fn check(self, callable: &Callable, to: SocketAddr) -> Result<(), String> {
        let check = match self {
            Filter::Strict => Callable::check,
            Filter::Configured => Callable::check_configured,
        };
        check(callable, to, false)?;
        check(callable, to, is_local_address(to).map_err(|error| format!("cannot connect: {error}"))?)
    }
}

/// Whether an address belongs to this machine, in which case it is also the source address for packets to it. Nothing
/// is sent.
fn is_local_address(to: SocketAddr) -> io::Result<bool> {
    let address = to.ip().to_canonical();
    // Linux would choose the interface's primary IPv4 address as the source for a secondary one, so the source is named.
    // Binding alone proves nothing where `ip_nonlocal_bind` is set.
    let source = if address.is_ipv4() { address } else { [0; 16].into() };
    match UdpSocket::bind((source, 0)) {
        Ok(socket) => Ok(socket.connect((address, to.port())).is_ok() && socket.local_addr()?.ip() == address),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
        Err(error) => Err(error),
    }
}
