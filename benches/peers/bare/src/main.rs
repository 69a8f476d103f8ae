//! The upper bound for the socket benchmark: one thread, one epoll, and one `send()` per client and iteration.
//!
//! `peer-bare PORT` serves two paths. `/echo` returns each message to its sender, and `/pub` broadcasts it to all
//! clients of that path. It implements only what the load generator needs, so it has no fragmentation, UTF-8
//! validation, timeouts or channels. The difference from a real server is what that server costs beyond its system
//! calls.

mod frame;

use base64::Engine as _;
use rustix::event::epoll;
use sha1::{Digest, Sha1};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

/// The size of one read, in bytes.
const READ_SIZE: usize = 512 * 1024;
/// A client with more unsent bytes than this is disconnected.
const BACKLOG_MAX: usize = 64 * 1024 * 1024;
/// The largest accepted request head, in bytes.
const HEAD_MAX: usize = 16 * 1024;
/// The epoll key of the listener. It cannot collide with a client's index.
const LISTENER: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq)]
enum Path {
    /// The handshake is not complete yet.
    Unknown,
    Echo,
    Pub,
}

struct Client {
    socket: TcpStream,
    path: Path,
    /// An incomplete frame or request head.
    inbox: Vec<u8>,
    /// Bytes that the socket has not accepted yet.
    backlog: Vec<u8>,
    /// Whether to close the connection once the backlog is written.
    closing: bool,
}

struct Server {
    epoll: rustix::fd::OwnedFd,
    listener: TcpListener,
    clients: Vec<Option<Client>>,
    free: Vec<usize>,
    /// The clients of `/pub`.
    audience: Vec<usize>,
    /// The frames of this iteration for all clients of `/pub`.
    broadcast: Vec<u8>,
    /// The output for the client whose input is being handled.
    responses: Vec<u8>,
}

fn main() -> io::Result<()> {
    let port = std::env::args().nth(1).and_then(|port| port.parse().ok());
    let port: u16 = port.ok_or_else(|| io::Error::other("usage: peer-bare PORT"))?;
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    rustix::net::listen(&listener, 4096)?;
    listener.set_nonblocking(true)?;
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, epoll::EventData::new_u64(LISTENER), epoll::EventFlags::IN)?;
    println!("listening on 127.0.0.1:{port}");
    let mut server = Server {
        epoll,
        listener,
        clients: Vec::new(),
        free: Vec::new(),
        audience: Vec::new(),
        broadcast: Vec::new(),
        responses: Vec::new(),
    };
    let mut events = Vec::with_capacity(1024);
    let mut buffer = vec![0; READ_SIZE];
    loop {
        events.clear();
        match epoll::wait(&server.epoll, rustix::buffer::spare_capacity(&mut events), None) {
            Err(rustix::io::Errno::INTR) => continue,
            result => result?,
        };
        for event in &events {
            server.turn(event.data.u64(), event.flags, &mut buffer);
        }
        server.publish();
    }
}

impl Server {
    fn turn(&mut self, key: u64, flags: epoll::EventFlags, buffer: &mut [u8]) {
        if key == LISTENER {
            return self.accept();
        }
        let index = key as usize;
        if flags.contains(epoll::EventFlags::OUT) {
            self.send(index, &[]);
        }
        if flags.intersects(epoll::EventFlags::IN | epoll::EventFlags::HUP | epoll::EventFlags::ERR) {
            self.receive(index, buffer);
        }
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            if socket.set_nonblocking(true).and_then(|()| socket.set_nodelay(true)).is_err() {
                continue;
            }
            let index = self.free.pop().unwrap_or_else(|| {
                self.clients.push(None);
                self.clients.len() - 1
            });
            let data = epoll::EventData::new_u64(index as u64);
            if epoll::add(&self.epoll, &socket, data, epoll::EventFlags::IN).is_err() {
                self.free.push(index);
                continue;
            }
            let client = Client { socket, path: Path::Unknown, inbox: Vec::new(), backlog: Vec::new(), closing: false };
            self.clients[index] = Some(client);
        }
    }

    fn drop_client(&mut self, index: usize) {
        if let Some(client) = self.clients[index].take() {
            if client.path == Path::Pub {
                self.audience.retain(|&other| other != index);
            }
            self.free.push(index);
        }
    }

    fn receive(&mut self, index: usize, buffer: &mut [u8]) {
        let Some(client) = &mut self.clients[index] else { return };
        let taken = match client.socket.read(buffer) {
            Ok(0) => return self.drop_client(index),
            Ok(taken) => taken,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(_) => return self.drop_client(index),
        };
        if client.closing {
            return;
        }
        let rest = if client.inbox.is_empty() {
            self.consume(index, &mut buffer[..taken])
        } else {
            let mut inbox = std::mem::take(&mut client.inbox);
            inbox.extend_from_slice(&buffer[..taken]);
            self.consume(index, &mut inbox)
        };
        let Some(rest) = rest else { return self.drop_client(index) };
        if let Some(client) = &mut self.clients[index] {
            client.inbox = rest;
        }
        if !self.responses.is_empty() {
            let responses = std::mem::take(&mut self.responses);
            self.send(index, &responses);
            self.responses = responses;
            self.responses.clear();
        }
    }

    /// Handles the complete frames in `bytes`. Returns the remaining bytes, or `None` if the client must be
    /// disconnected.
    fn consume(&mut self, index: usize, bytes: &mut [u8]) -> Option<Vec<u8>> {
        let client = self.clients[index].as_mut()?;
        let mut at = 0;
        if client.path == Path::Unknown {
            let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
                return (bytes.len() < HEAD_MAX).then(|| bytes.to_vec());
            };
            at = end + 4;
            let (path, response) = upgrade(std::str::from_utf8(&bytes[..at]).ok()?)?;
            client.path = path;
            self.responses.extend_from_slice(response.as_bytes());
            if path == Path::Pub {
                self.audience.push(index);
            }
        }
        let out = if client.path == Path::Pub { &mut self.broadcast } else { &mut self.responses };
        while let Some(head) = frame::head(&bytes[at..])? {
            let end = at + head.size + head.payload;
            if end > bytes.len() {
                break;
            }
            let payload = &bytes[at + head.size..end];
            match head.opcode {
                frame::TEXT | frame::BINARY => frame::relay(out, head.opcode, payload, head.key),
                frame::PONG => {}
                frame::PING => frame::relay(&mut client.backlog, frame::PONG, payload, head.key),
                _ => {
                    frame::relay(&mut client.backlog, frame::CLOSE, payload, head.key);
                    client.closing = true;
                }
            }
            at = end;
        }
        if !client.backlog.is_empty() {
            self.send(index, &[]);
        }
        Some(bytes[at..].to_vec())
    }

    /// Writes this iteration's frames to each client of `/pub`, with one `send()` each.
    fn publish(&mut self) {
        if self.broadcast.is_empty() {
            return;
        }
        let frames = std::mem::take(&mut self.broadcast);
        let audience = std::mem::take(&mut self.audience);
        let mut gone = Vec::new();
        for &index in &audience {
            if !self.try_send(index, &frames) {
                gone.push(index);
            }
        }
        self.audience = audience;
        for index in gone {
            self.drop_client(index);
        }
        self.broadcast = frames;
        self.broadcast.clear();
    }

    fn send(&mut self, index: usize, bytes: &[u8]) {
        if !self.try_send(index, bytes) {
            self.drop_client(index);
        }
    }

    /// Writes or queues `bytes`. Returns false if the client must be disconnected.
    fn try_send(&mut self, index: usize, bytes: &[u8]) -> bool {
        let Some(client) = &mut self.clients[index] else { return true };
        if client.backlog.is_empty() {
            return match client.socket.write(bytes) {
                Ok(sent) if sent == bytes.len() => !client.closing,
                Ok(sent) => wait_for_room(&self.epoll, index, client, &bytes[sent..]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wait_for_room(&self.epoll, index, client, bytes)
                }
                Err(_) => false,
            };
        }
        client.backlog.extend_from_slice(bytes);
        match client.socket.write(&client.backlog) {
            Ok(sent) => drop(client.backlog.drain(..sent)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return false,
        }
        if client.backlog.is_empty() {
            let data = epoll::EventData::new_u64(index as u64);
            return !client.closing && epoll::modify(&self.epoll, &client.socket, data, epoll::EventFlags::IN).is_ok();
        }
        wait_for_room(&self.epoll, index, client, &[])
    }
}

/// Queues `rest` until the socket is writable. Returns false if the backlog exceeds its limit.
fn wait_for_room(epoll: &rustix::fd::OwnedFd, index: usize, client: &mut Client, rest: &[u8]) -> bool {
    client.backlog.extend_from_slice(rest);
    let (data, flags) = (epoll::EventData::new_u64(index as u64), epoll::EventFlags::IN | epoll::EventFlags::OUT);
    client.backlog.len() <= BACKLOG_MAX && epoll::modify(epoll, &client.socket, data, flags).is_ok()
}

/// Returns the path and the 101 response for a handshake (RFC 6455 section 4.2.2), or `None` if the request is invalid.
fn upgrade(head: &str) -> Option<(Path, String)> {
    let path = match head.strip_prefix("GET ")?.split(' ').next()? {
        "/echo" => Path::Echo,
        "/pub" => Path::Pub,
        _ => return None,
    };
    let key = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("sec-websocket-key").then(|| value.trim())
    })?;
    let digest = Sha1::new().chain_update(key).chain_update("258EAFA5-E914-47DA-95CA-C5AB0DC85B11").finalize();
    let accept = base64::engine::general_purpose::STANDARD.encode(digest);
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n\r\n"
    );
    Some((path, response))
}
