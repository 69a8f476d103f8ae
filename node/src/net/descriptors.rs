//! Keeps connections from taking the file descriptors that the node needs for itself.
//!
//! The highest descriptor numbers are divided into reserves:
//!
//! ```text
//! 0 ... shared by all ... | own | links | requests | overflow connections | limit
//! ```
//!
//! The system always assigns the lowest free number. Once the shared numbers are taken, a file therefore gets one from `own`, even if
//! a library opens it. A socket that gets such a number is moved to the reserve for its purpose, or closed if that is full.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};

use crate::process::limits::open_files_max;

/// What a socket is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A connection from a client. In its reserve, it is an overflow connection.
    Client,
    /// A connection to or from another node.
    Link,
    /// A request of a webhook, of `authorize`, or for a key set.
    Request,
    /// A tunnel's connection to its target. It lasts as long as a client wants, so it has no reserve.
    Tunnel,
}

/// Creates a TCP socket for a connection to `to`.
pub(crate) fn outgoing_socket(to: SocketAddr, purpose: Purpose) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    place(socket, purpose, open_files_max()).map(|(socket, _)| socket)
}

/// Gives a new socket a descriptor that it may keep, and returns whether that is a reserved one.
#[cfg(unix)]
pub(super) fn place(socket: Socket, purpose: Purpose, limit: Option<u64>) -> io::Result<(Socket, bool)> {
    use std::os::fd::{AsRawFd, RawFd};

    use rustix::io::{Errno, fcntl_dupfd_cloexec};
    use wrs_core::unstable::settings::{OPEN_FILES_FOR_OVERFLOW, ReservedFiles};

    let Some(limit) = limit else { return Ok((socket, false)) };
    let number = |socket: &Socket| u64::from(socket.as_raw_fd().unsigned_abs());
    let reserved = ReservedFiles::for_limit(limit);
    let overflow = limit.saturating_sub(OPEN_FILES_FOR_OVERFLOW);
    if number(&socket) + reserved.total() < overflow {
        return Ok((socket, false));
    }
    let requests = overflow.saturating_sub(reserved.requests);
    let reserve = match purpose {
        Purpose::Client => overflow..limit,
        Purpose::Request => requests..overflow,
        Purpose::Link => requests.saturating_sub(reserved.links)..requests,
        Purpose::Tunnel => return Err(Errno::MFILE.into()),
    };
    let socket = if number(&socket) < reserve.start {
        fcntl_dupfd_cloexec(socket, RawFd::try_from(reserve.start).map_err(io::Error::other)?)?.into()
    } else {
        socket
    };
    if reserve.contains(&number(&socket)) { Ok((socket, true)) } else { Err(Errno::MFILE.into()) }
}

/// Only Unix has a limit on open files.
#[cfg(not(unix))]
pub(super) fn place(socket: Socket, _: Purpose, _: Option<u64>) -> io::Result<(Socket, bool)> {
    Ok((socket, false))
}
