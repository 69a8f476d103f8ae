//! An HTTP connection of the forwarder to its own node. Both ends belong to the process, so the node's address and TLS do not matter.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wrs_core::config::Secret;
use wrs_core::unstable::batch::DEADLINE_HEADER;
use wrs_outbox::{Request, Standing};

/// The node ends a batch at its deadline, so only a stalled shard reaches this.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const READ_BYTES: usize = 16 << 10;

/// Passes a connection to a shard.
type Adopt = Rc<dyn Fn(Socket) + Send>;

/// It connects when it is used, and again after a failure.
pub(super) struct Publisher {
    stream: Option<TcpStream>,
    adopt: Adopt,
    token: Secret,
}

impl Publisher {
    pub(super) fn new(adopt: Adopt, token: Secret) -> Self {
        Publisher { stream: None, adopt, token }
    }

    /// Opens a connection, and passes its other end to a shard. It is TCP, because the shards use the options of TCP sockets.
    fn connect(&self) -> io::Result<TcpStream> {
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
        (self.adopt)(other.into());
        TcpStream::from_std(own)
    }

    /// Returns `None` unless the node is ready.
    pub(super) async fn probe(&mut self) -> Option<Standing> {
        let (status, body) = self.request("GET /readyz", "", b"").await.ok()?;
        (status == 200).then(|| Standing::parse(&String::from_utf8_lossy(&body)))
    }

    pub(super) async fn publish(&mut self, request: &Request) -> Result<(u16, Vec<u8>), String> {
        let header = format!("{DEADLINE_HEADER}: {} {}\r\n", request.deadline.as_nanos(), request.patience.as_nanos());
        self.request("POST /messages?errors=each", &header, &request.body).await
    }

    /// Returns the status and the body of the response.
    async fn request(&mut self, line: &str, headers: &str, body: &[u8]) -> Result<(u16, Vec<u8>), String> {
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n{headers}Content-Length: {}\r\n\r\n",
            String::from_utf8_lossy(self.token.expose()),
            body.len()
        );
        // The node closes a connection that has been idle for long.
        let is_open = |stream: &TcpStream| {
            stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        let exchange = async {
            let mut stream = self.stream.take().filter(is_open).map_or_else(|| self.connect(), Ok)?;
            let response = exchange(&mut stream, &[head.as_bytes(), body].concat()).await?;
            self.stream = Some(stream);
            io::Result::Ok(response)
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await {
            Ok(response) => response.map_err(|error| format!("the connection to the node has failed: {error}")),
            Err(_) => Err("the node does not respond".to_owned()),
        }
    }
}

async fn exchange(stream: &mut TcpStream, request: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    stream.write_all(request).await?;
    let mut input = Vec::new();
    loop {
        input.reserve(READ_BYTES);
        if stream.read_buf(&mut input).await? == 0 {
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
