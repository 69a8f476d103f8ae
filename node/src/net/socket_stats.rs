//! Queries the kernel for a socket's unread, unsent and acknowledged bytes, and its accept queue.
//!
//! This module uses `unsafe` to pass a buffer to `getsockopt`.
#![allow(unsafe_code)]

use socket2::Socket;

/// The byte offset of `tcpi_unacked` in Linux's `struct tcp_info`. For a listening socket, the field is the length of
/// the accept queue.
const UNACKED: usize = 24;
/// The byte offset of `tcpi_bytes_acked`, which exists since Linux 4.1. The struct only grows at its end.
const BYTES_ACKED: usize = 120;
/// The byte offset of `tcpi_notsent_bytes`, which exists since Linux 4.6.
const NOT_SENT: usize = 144;

/// Returns how many received bytes have not been read, or 0 if the system does not report it.
pub fn unread(socket: &Socket) -> u64 {
    #[cfg(unix)]
    return rustix::io::ioctl_fionread(socket).unwrap_or_default();
    #[cfg(not(unix))]
    return {
        _ = socket;
        0
    };
}

/// Returns how many bytes the peer has acknowledged since the connection was opened, or 0 if the system does not report
/// it.
pub fn acknowledged(socket: &Socket) -> u64 {
    tcp_info(socket, BYTES_ACKED).map_or(0, u64::from_ne_bytes)
}

/// Returns how many written bytes the kernel could not transmit yet, or `None` if the system does not report it.
pub(crate) fn unsent(socket: &Socket) -> Option<u64> {
    tcp_info(socket, NOT_SENT).map(|bytes| u32::from_ne_bytes(bytes).into())
}

/// Returns the length of a listening socket's accept queue, or 0 if the system does not report it.
pub fn unaccepted(listener: &Socket) -> usize {
    tcp_info(listener, UNACKED).map_or(0, u32::from_ne_bytes) as usize
}

/// Reads the field of `TCP_INFO` at the byte offset `at`.
#[cfg(target_os = "linux")]
fn tcp_info<const BYTES: usize>(socket: &Socket, at: usize) -> Option<[u8; BYTES]> {
    use std::os::fd::AsRawFd;
    let mut info = [0u8; NOT_SENT + size_of::<u32>()];
    let mut size = size_of_val(&info) as libc::socklen_t;
    let (fd, buffer) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `size` bytes, and `info` has that size and outlives the call.
    let result = unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut size) };
    // An older kernel fills in fewer fields.
    info.get(at..size as usize)?.first_chunk().copied().filter(|_| result == 0)
}

#[cfg(not(target_os = "linux"))]
fn tcp_info<const BYTES: usize>(_: &Socket, _: usize) -> Option<[u8; BYTES]> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reports_the_accept_queue_length() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _clients = [(); 3].map(|()| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let listener = Socket::from(listener);
        assert!((0..1_000_000).any(|_| unaccepted(&listener) == 3));
        listener.accept().unwrap();
        assert_eq!(unaccepted(&listener), 2);
    }

    #[test]
    fn reports_unread_unsent_and_acknowledged_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let server = Socket::from(listener.accept().unwrap().0);
        let before = acknowledged(&server);
        assert!(unread(&server) == 0 && before <= 1, "{before}");
        client.write_all(b"hello").unwrap();
        while unread(&server) < 5 {}
        // Write more than the peer's buffers hold.
        server.set_nonblocking(true).unwrap();
        let mut written = 0;
        while let Ok(count) = (&server).write(&[7; 1 << 16]) {
            written += count as u64;
        }
        let taken = acknowledged(&server) - before;
        assert!(taken > 0 && taken < written, "{taken} of {written}");
        assert!(unsent(&server).is_some_and(|unsent| unsent > 0 && unsent <= written - taken));
        client.read_exact(&mut vec![0; usize::try_from(written).unwrap()]).unwrap();
        while acknowledged(&server) - before < written {}
        assert_eq!(unsent(&server), Some(0));
    }
}
