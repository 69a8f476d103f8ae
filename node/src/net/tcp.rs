//! The system calls on the hot path of every connection and message.
//!
//! On Linux they bypass the C library. In a multithreaded process it makes each of them a cancellation point, which
//! costs two atomic operations.

use std::io;
use std::net::SocketAddr;

#[cfg(target_os = "linux")]
use rustix::net::{self, RecvFlags, SendFlags, SocketFlags};
use socket2::Socket;

/// Accepts a connection as a nonblocking socket with `TCP_NODELAY`. The listener must have both options too.
///
/// # Errors
/// The system call fails.
pub fn accept(listener: &Socket) -> io::Result<(Socket, SocketAddr)> {
    #[cfg(target_os = "linux")]
    let (socket, peer) = {
        // `TCP_NODELAY` is inherited from the listener.
        let (socket, peer) = net::acceptfrom_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?;
        (Socket::from(socket), peer.and_then(|peer| SocketAddr::try_from(peer).ok()))
    };
    #[cfg(not(target_os = "linux"))]
    let (socket, peer) = {
        let (socket, peer) = listener.accept()?;
        let is_ready = socket.set_nonblocking(true).and_then(|()| socket.set_tcp_nodelay(true)).is_ok();
        (socket, peer.as_socket().filter(|_| is_ready))
    };
    let peer = peer.ok_or(io::ErrorKind::ConnectionAborted)?;
    Ok((socket, SocketAddr::new(peer.ip().to_canonical(), peer.port())))
}

/// Limits the unsent bytes in the kernel's buffer, where a heartbeat cannot overtake them and a timeout cannot observe them.
/// This does not limit the bytes in flight, so throughput is unaffected.
pub(crate) fn limit_unsent(socket: &Socket) {
    #[cfg(target_os = "linux")]
    {
        const UNSENT_BYTES_MAX: u32 = 128 << 10;
        // Without it, only the link's own window applies.
        let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
}

/// Reads the available bytes.
///
/// # Errors
/// The system call fails.
#[inline]
pub fn receive(socket: &Socket, buffer: &mut [u8]) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    return Ok(net::recv(socket, buffer, RecvFlags::empty())?.0);
    #[cfg(not(target_os = "linux"))]
    io::Read::read(&mut &*socket, buffer)
}

/// Writes as much as the socket accepts. Set `is_finishing` if the socket is shut down once everything is written, so
/// that the last bytes and the FIN can share a packet.
///
/// # Errors
/// The system call fails.
#[inline]
pub fn send(socket: &Socket, bytes: &[u8], is_finishing: bool) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    return Ok(net::send(socket, bytes, send_flags(is_finishing))?);
    #[cfg(not(target_os = "linux"))]
    {
        _ = is_finishing;
        io::Write::write(&mut &*socket, bytes)
    }
}

/// Returns the flags of [`send`]. A full or closed socket causes an error instead of blocking or raising SIGPIPE.
#[cfg(target_os = "linux")]
#[inline]
pub fn send_flags(is_finishing: bool) -> SendFlags {
    SendFlags::DONTWAIT | SendFlags::NOSIGNAL | if is_finishing { SendFlags::MORE } else { SendFlags::empty() }
}
