//! Minimal HTTP and WebSocket clients.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use wrs_benches::load::wire::{Stream, Wire};

/// How long a client waits for the server before the load fails.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Requests that are sent before their responses are read.
const PIPELINE: usize = 64;

pub(crate) fn request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

pub(crate) fn upgrade(path: &str) -> Vec<u8> {
    let headers = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n").into_bytes()
}

/// Encodes a text message with a mask of zeros.
pub(crate) fn frame(text: &str) -> Vec<u8> {
    let length = match text.len() {
        length @ ..126 => vec![0x80 | length as u8],
        length @ ..65_536 => [&[0xFE][..], &(length as u16).to_be_bytes()].concat(),
        length => [&[0xFF][..], &(length as u64).to_be_bytes()].concat(),
    };
    [&[0x81][..], &length, &[0; 4], text.as_bytes()].concat()
}

/// A channel's id and token.
pub(crate) struct Channel(String, String);

impl Channel {
    /// Reads the response to `POST /channels`.
    pub(crate) fn parse(body: &[u8]) -> io::Result<Self> {
        let created: Value = serde_json::from_slice(body)?;
        let text = |pointer| created.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        Ok(Channel(text("/data/id"), text("/token")))
    }

    pub(crate) fn path(&self, resource: &str, query: &str) -> String {
        format!("/channels/{}/{resource}?token={}{query}", self.0, self.1)
    }
}

/// A blocking connection.
pub(crate) struct Client(BufReader<Stream>);

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Self> {
        Client::connect_over(address, Wire::Plain)
    }

    pub(crate) fn connect_over(address: SocketAddr, wire: Wire) -> io::Result<Self> {
        let stream = Stream::connect(address, wire)?;
        stream.socket().set_read_timeout(Some(TIMEOUT))?;
        stream.socket().set_write_timeout(Some(TIMEOUT))?;
        Ok(Client(BufReader::new(stream)))
    }

    /// Continues on a stream that has sent its WebSocket handshake.
    pub(crate) fn upgraded(stream: TcpStream) -> io::Result<Self> {
        let mut client = Client(BufReader::new(Stream::Plain(stream)));
        client.response()?;
        Ok(client)
    }

    pub(crate) fn websocket(address: SocketAddr, path: &str) -> io::Result<Self> {
        Client::websocket_over(address, Wire::Plain, path)
    }

    pub(crate) fn websocket_over(address: SocketAddr, wire: Wire, path: &str) -> io::Result<Self> {
        let mut client = Client::connect_over(address, wire)?;
        client.write(&upgrade(path))?;
        client.response()?;
        Ok(client)
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Reads a response and returns its body. A status of 300 or more is an error.
    pub(crate) fn response(&mut self) -> io::Result<Vec<u8>> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.0.read_exact(&mut body)?;
        if head.starts_with("HTTP/1.1 1") || head.starts_with("HTTP/1.1 2") {
            return Ok(body);
        }
        Err(io::Error::other(format!("{}: {}", head.lines().next().unwrap_or(""), String::from_utf8_lossy(&body))))
    }

    pub(crate) fn call(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        self.write(&request(method, path, body))?;
        self.response()
    }

    /// Sends the requests pipelined, and returns the bodies of their responses.
    pub(crate) fn call_all(&mut self, requests: &[Vec<u8>]) -> io::Result<Vec<Vec<u8>>> {
        let mut bodies = Vec::new();
        for batch in requests.chunks(PIPELINE) {
            self.write(&batch.concat())?;
            for _ in batch {
                bodies.push(self.response()?);
            }
        }
        Ok(bodies)
    }

    pub(crate) fn create_all(&mut self, settings: &str, count: usize) -> io::Result<Vec<Channel>> {
        self.call_all(&vec![request("POST", "/channels", settings.as_bytes()); count])?
            .iter()
            .map(|body| Channel::parse(body))
            .collect()
    }

    pub(crate) fn create(&mut self, settings: &str) -> io::Result<Channel> {
        self.create_all(settings, 1)?.pop().ok_or_else(|| io::Error::other("no channel was created"))
    }

    /// Reads the next text message. A close frame is an error.
    pub(crate) fn message(&mut self) -> io::Result<String> {
        loop {
            let [first, length] = self.bytes()?;
            let length = match length {
                126 => u16::from_be_bytes(self.bytes()?).into(),
                127 => u64::from_be_bytes(self.bytes()?) as usize,
                length => length.into(),
            };
            let mut payload = vec![0; length];
            self.0.read_exact(&mut payload)?;
            let text = |from: usize| String::from_utf8_lossy(payload.get(from..).unwrap_or_default()).into_owned();
            match first & 0x0F {
                0x1 => return Ok(text(0)),
                0x8 => return Err(io::Error::other(format!("the server closed a WebSocket: {}", text(2)))),
                _ => {}
            }
        }
    }

    /// Reads the events of a multiplexed connection until `count` subscriptions are open.
    pub(crate) fn wait_for_subscriptions(&mut self, count: usize) -> io::Result<()> {
        let mut open = 0;
        while open < count {
            let event = self.message()?;
            if event.starts_with(r#"{"event":"error""#) {
                return Err(io::Error::other(event));
            }
            open += usize::from(event.starts_with(r#"{"event":"open""#));
        }
        Ok(())
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn into_stream(self) -> TcpStream {
        match self.0.into_inner() {
            Stream::Plain(socket) => socket,
            Stream::Secure(stream) => stream.sock,
        }
    }
}

/// Connects with a small receive buffer and Ethernet's segment size. Otherwise the loopback interface buffers megabytes.
pub(crate) fn connect_narrow(address: SocketAddr, first: &[u8]) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_recv_buffer_size(4_096)?;
    socket.set_tcp_mss(1_400)?;
    socket.connect(&address.into())?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(first)?;
    Ok(stream)
}

/// Reads and discards what arrives on the streams, until nothing has arrived for `quiet`. Returns the bytes of each stream.
pub(crate) fn discard(streams: &[TcpStream], quiet: Duration) -> io::Result<Vec<usize>> {
    let (mut counts, mut buffer) = (vec![0; streams.len()], vec![0; 1 << 20]);
    let mut open: Vec<(&TcpStream, &mut usize)> = streams.iter().zip(&mut counts).collect();
    let timeout = Timespec::try_from(quiet).map_err(io::Error::other)?;
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        let mut fds: Vec<PollFd<'_>> = open.iter().map(|(stream, _)| PollFd::new(*stream, PollFlags::IN)).collect();
        if poll(&mut fds, Some(&timeout))? == 0 {
            break;
        }
        let mut is_ready = fds.iter().map(|fd| !fd.revents().is_empty());
        open.retain_mut(|(stream, count)| {
            if is_ready.next() != Some(true) {
                return true;
            }
            let read = stream.read(&mut buffer).unwrap_or(0);
            **count += read;
            read > 0
        });
    }
    Ok(counts)
}
