//! Binds listening sockets, accepts connections from them, and classifies accept errors.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use crate::net::descriptors::{self, Purpose};
use crate::net::privilege;
use crate::net::socket_stats;
use crate::net::tcp;
use crate::process::limits::open_files_max;

/// The requested length of the accept queue. The kernel may use a lower limit.
const BACKLOG: i32 = 4096;

/// The most connections that are accepted before the iteration continues with other work.
const ACCEPTS_PER_ITERATION: usize = 64;
/// The most overflow connections among them, so that the shard can close earlier ones before it gets more.
const OVERFLOW_ACCEPTS_PER_ITERATION: usize = 2;

/// How long accepting pauses after the process or the system has run out of file descriptors.
pub const PAUSE: Duration = Duration::from_millis(50);

/// One of the two ports that every node listens on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// The API port, for clients.
    Clients,
    /// The cluster port, for other nodes.
    Links,
}

/// The result of [`accept`].
#[derive(Debug, Default)]
pub struct Accepted {
    /// New connections, ready for use.
    pub connections: Vec<AcceptedSocket>,
    /// The error if file descriptors or memory ran out. Accepting must then stop for [`PAUSE`], because an immediate
    /// retry would spin. Pending connections stay in the accept queue.
    pub exhausted: Option<io::Error>,
}

/// A newly accepted connection.
#[derive(Debug)]
pub struct AcceptedSocket {
    /// The connection's socket.
    pub socket: Socket,
    /// The peer's address.
    pub from: SocketAddr,
    /// Whether it is an overflow connection: it uses one of the last file descriptors, so it must be closed soon.
    pub is_overflow: bool,
}

/// Accepts the pending connections of a listening socket, up to the limit per iteration.
pub fn accept(socket: &Socket) -> Accepted {
    accept_for(socket, Purpose::Client)
}

/// Does what [`accept`] does. A connection for which no descriptor is left is closed, and reported as [`Accepted::exhausted`].
pub(super) fn accept_for(socket: &Socket, purpose: Purpose) -> Accepted {
    let mut accepted = Accepted::default();
    let files = open_files_max();
    let mut overflow = 0;
    // An accept on an empty queue costs nearly as much as a successful one, because the kernel allocates the socket
    // first.
    let count = match socket_stats::unaccepted(socket) {
        0 => ACCEPTS_PER_ITERATION,
        waiting => waiting.min(ACCEPTS_PER_ITERATION),
    };
    for _ in 0..count {
        if overflow == OVERFLOW_ACCEPTS_PER_ITERATION {
            break;
        }
        match tcp::accept(socket).and_then(|(socket, from)| Ok((descriptors::place(socket, purpose, files)?, from))) {
            Ok(((socket, is_overflow), from)) => {
                overflow += usize::from(is_overflow);
                accepted.connections.push(AcceptedSocket { socket, from, is_overflow });
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if is_transient(&error) => {}
            Err(error) => {
                accepted.exhausted = Some(error);
                break;
            }
        }
    }
    accepted
}

/// Opens a listening socket. `::` stands for all addresses of the machine, including IPv4 addresses.
///
/// # Errors
/// The system call fails, for example because the port is in use or the address is not local.
pub fn bind(address: SocketAddr) -> io::Result<Socket> {
    let is_any = address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    match open(address, is_any) {
        Err(error) if is_any && lacks_ipv6(&error) => open((Ipv4Addr::UNSPECIFIED, address.port()).into(), false),
        opened => opened,
    }
}

fn open(address: SocketAddr, dual_stack: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // On Windows this option would let a second process take the port. On Unix it only permits binding despite old
    // connections.
    if cfg!(unix) {
        socket.set_reuse_address(true)?;
    }
    if dual_stack {
        // Some systems default to IPv6 only, and some do not support dual-stack sockets at all.
        let _ = socket.set_only_v6(false);
    }
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    privilege::bind(address.port(), || socket.bind(&address.into()))?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Whether the error means that the machine does not support IPv6.
fn lacks_ipv6(error: &io::Error) -> bool {
    #[cfg(unix)]
    let unknown = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    // WSAEAFNOSUPPORT.
    #[cfg(not(unix))]
    let unknown = 10047;
    error.raw_os_error() == Some(unknown)
}

/// Returns the local port of a socket, which the system has chosen if port 0 was requested.
pub fn port(socket: &Socket) -> u16 {
    socket.local_addr().ok().and_then(|address| address.as_socket()).map_or(0, |address| address.port())
}

/// Makes a dialed socket nonblocking and sets `TCP_NODELAY`. Returns the peer's address, with an IPv4-mapped address
/// converted to IPv4.
///
/// # Errors
/// A system call fails, which means that the connection has already failed.
pub fn prepare_dialed(socket: &Socket, peer: &socket2::SockAddr) -> io::Result<SocketAddr> {
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    let peer = peer.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    Ok(SocketAddr::new(peer.ip().to_canonical(), peer.port()))
}

/// Whether the error affects only the connection that was being accepted.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn accepted_socket_is_nonblocking_with_nodelay() {
        let listener = bind((Ipv6Addr::UNSPECIFIED, 0).into()).unwrap();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port(&listener))).unwrap();
        let accepted = std::iter::repeat_with(|| accept(&listener).connections.pop()).flatten().next().unwrap();
        assert_eq!(accepted.from, client.local_addr().unwrap());
        assert!(accepted.socket.tcp_nodelay().unwrap());
        assert_eq!(tcp::receive(&accepted.socket, &mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn unspecified_address_accepts_ipv4_and_ipv6() {
        let socket = bind((Ipv6Addr::UNSPECIFIED, 0).into()).unwrap();
        let port = port(&socket);
        assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
        // Check IPv6 only if the machine supports it.
        if std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            assert!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).is_ok());
        }
    }
}
