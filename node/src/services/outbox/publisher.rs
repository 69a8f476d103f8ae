//! The forwarder's HTTP connection to its own node. Both ends belong to the process, so the node's address and TLS do not matter.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wrs_core::config::Secret;

/// The node ends a batch after 10 seconds without progress, so only a stalled shard reaches this.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 16 << 10;

pub(super) struct Publisher {
    stream: TcpStream,
    token: Secret,
}

impl Publisher {
    /// Opens a connection, and passes its other end to `adopt`. It is TCP, because the shards use the options of TCP sockets.
    pub(super) fn connect(adopt: impl FnOnce(Socket), token: Secret) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let own = std::net::TcpStream::connect(listener.local_addr()?)?;
        let (other, peer) = listener.accept()?;
        if peer != own.local_addr()? {
            return Err(io::Error::other("another process has connected first"));
        }
        for end in [&own, &other] {
            end.set_nonblocking(true)?;
            end.set_nodelay(true)?;
        }
        // Dropping the connection then resets it, which cancels a batch. After an orderly close, the node would complete it.
        SockRef::from(&own).set_linger(Some(Duration::ZERO))?;
        adopt(other.into());
        Ok(Publisher { stream: TcpStream::from_std(own)?, token })
    }

    /// Returns why the node should not forward, if so.
    pub(super) async fn check_ready(&mut self) -> Result<(), String> {
        match self.request("GET /readyz", b"").await? {
            (200, _) => Ok(()),
            _ => Err("the node is not ready".to_owned()),
        }
    }

    /// Returns the status and the body of the response.
    pub(super) async fn request(&mut self, line: &str, body: &[u8]) -> Result<(u16, Vec<u8>), String> {
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: {}\r\n\r\n",
            String::from_utf8_lossy(self.token.expose()),
            body.len()
        );
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.exchange(&[head.as_bytes(), body].concat())).await {
            Ok(response) => response.map_err(|error| format!("the connection to the node has failed: {error}")),
            Err(_) => Err("the node does not respond".to_owned()),
        }
    }

    async fn exchange(&mut self, request: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        self.stream.write_all(request).await?;
        let mut input = Vec::new();
        loop {
            input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut headers = [httparse::EMPTY_HEADER; 32];
            let mut response = httparse::Response::new(&mut headers);
            let httparse::Status::Complete(head) = response.parse(&input).map_err(io::Error::other)? else { continue };
            let length = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
            let length: Option<usize> = length.and_then(|header| str::from_utf8(header.value).ok()?.parse().ok());
            let (status, length) = response.code.zip(length).ok_or(io::ErrorKind::InvalidData)?;
            if input.len() >= head + length {
                return Ok((status, input.split_off(head)));
            }
        }
    }
}
