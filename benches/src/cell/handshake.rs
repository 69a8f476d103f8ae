//! Connection throughput: concurrent clients repeatedly connect, upgrade and close. With `missed`, each also resumes
//! from a history.

use super::Outcome;
use super::span::{DRAIN_TIMEOUT, Span};
use crate::load::conn::{check, head_end, request};
use crate::load::frame;
use crate::load::histogram::Histogram;
use crate::load::poll::Poll;
use crate::load::service::{Room, Service, call};
use crate::payload;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The size of one read, in bytes.
const READ_SIZE: usize = 16 * 1024;
/// The size of a missed message, in bytes.
const SIZE: usize = 64;

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Handshake {
    /// The number of concurrent connections.
    pub clients: usize,
    /// Whether to drop the socket without a Close frame. Otherwise the client sends one, and waits for the server to
    /// disconnect.
    pub abrupt: bool,
    /// The number of messages after the cursor from which each client resumes, or 0 not to resume.
    pub missed: usize,
}

struct Client {
    socket: TcpStream,
    since: Instant,
    inbox: Vec<u8>,
    upgraded: bool,
    /// The number of messages that have not arrived yet.
    missing: usize,
}

impl Handshake {
    /// Runs the workload, and counts completed connections. A latency is the lifetime of a connection.
    ///
    /// # Errors
    /// Fails if the server refuses a connection or a handshake.
    pub fn run(&self, service: Service, mut span: Span) -> io::Result<Outcome> {
        let room = if self.missed > 0 { self.past(service)? } else { service.room("echo")? };
        let mut poll = Poll::new()?;
        let mut clients: Vec<Option<Client>> = Vec::new();
        for key in 0..self.clients.max(1) {
            clients.push(Some(self.open(&room, key, &poll)?));
        }
        let (mut buffer, mut ready, mut times) = (vec![0; READ_SIZE], Vec::new(), Histogram::default());
        let (mut count, mut open_now) = (0_u64, clients.len());
        span.restart();
        let mut progress = Instant::now();
        loop {
            let now = Instant::now();
            let is_running = span.is_running(now, count)?;
            let late = now.saturating_duration_since(progress) > DRAIN_TIMEOUT;
            if late || (!is_running && open_now == 0) {
                break;
            }
            poll.wait(Duration::from_millis(100), &mut ready)?;
            for &key in &ready {
                progress = Instant::now();
                let Some(slot) = clients.get_mut(key) else { continue };
                let Some(client) = slot else { continue };
                if !self.receive(client, &mut buffer)? {
                    continue;
                }
                times.add(client.since.elapsed());
                count += 1;
                open_now -= 1;
                *slot = None;
                if is_running {
                    *slot = Some(self.open(&room, key, &poll)?);
                    open_now += 1;
                }
            }
        }
        let kind = if self.abrupt { "ended by the client without a Close" } else { "ended by a Close each way" };
        span.outcome(open_now as u64, times, vec![kind.into()])
    }

    /// Handles the available input, and returns whether the connection has ended.
    fn receive(&self, client: &mut Client, buffer: &mut [u8]) -> io::Result<bool> {
        let taken = match client.socket.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset && client.upgraded => return Ok(true),
            taken => taken?,
        };
        if client.upgraded && client.missing == 0 {
            return Ok(taken == 0);
        }
        client.inbox.extend_from_slice(buffer.get(..taken).unwrap_or_default());
        if client.upgraded {
            return self.catch_up(client, taken == 0);
        }
        let Some(end) = head_end(&client.inbox) else {
            return if taken == 0 { Err(io::Error::other("no answer to a handshake")) } else { Ok(false) };
        };
        check(client.inbox.get(..end).unwrap_or_default())?;
        client.upgraded = true;
        client.inbox.drain(..end);
        self.catch_up(client, false)
    }

    /// Counts the received messages, and starts closing once all have arrived. Returns whether the connection has
    /// ended.
    fn catch_up(&self, client: &mut Client, has_ended: bool) -> io::Result<bool> {
        let missing = &mut client.missing;
        let used = frame::scan(&client.inbox, |opcode, _| *missing = missing.saturating_sub(usize::from(opcode < 8)))?;
        client.inbox.drain(..used);
        if client.missing > 0 {
            return if has_ended { Err(io::Error::other("messages were missing")) } else { Ok(false) };
        }
        if !self.abrupt {
            let mut close = Vec::new();
            frame::control(frame::CLOSE, &1000_u16.to_be_bytes(), &mut close);
            client.socket.write_all(&close)?;
        }
        Ok(self.abrupt)
    }

    fn open(&self, room: &Room, key: usize, poll: &Poll) -> io::Result<Client> {
        let mut socket = TcpStream::connect(room.address)?;
        socket.set_nodelay(true)?;
        socket.write_all(request(room).as_bytes())?;
        socket.set_nonblocking(true)?;
        poll.add(&socket, key)?;
        Ok(Client { socket, since: Instant::now(), inbox: Vec::new(), upgraded: false, missing: self.missed })
    }

    /// Creates a history, and returns an endpoint that resumes `missed` messages before its end.
    fn past(&self, service: Service) -> io::Result<Room> {
        let address = service.address();
        let (id, token) = Service::make(&mut TcpStream::connect(address)?, address, "pub-sub", true)?;
        let path = format!("/channels/{id}/messages?token={token}");
        let send = || call(&mut TcpStream::connect(address)?, address, "POST", &path, &payload::text(SIZE));
        let receipt: serde_json::Value = serde_json::from_str(&send()?)?;
        let cursor = receipt.get("data").and_then(|data| data.get("cursor")).and_then(|cursor| cursor.as_str());
        let cursor = cursor.ok_or_else(|| io::Error::other(format!("no cursor in {receipt}")))?;
        (0..self.missed).try_for_each(|_| send().map(drop))?;
        Ok(Room::plain(address, format!("/channels/{id}/connect?token={token}&since={cursor}")))
    }
}
