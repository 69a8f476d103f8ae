//! Drives many connections from one thread, in a closed or an open loop.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use wrs_core::unstable::random::Random;

use super::histogram::Histogram;
use super::poll::Poll;
pub use crate::backend::MESSAGE_SIZE;
use crate::payload;

/// A server that is silent for this long has failed.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The client side of a protocol. Its methods append what must be sent to `out`.
pub trait Client {
    /// Starts a publish, or a worker.
    fn request(&mut self, out: &mut Vec<u8>);
    /// Parses the start of `input`. Returns the bytes used, which are 0 if it needs more, and the messages that they confirm.
    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)>;
}

/// A blocking socket and the client that uses it.
pub struct Connection {
    stream: TcpStream,
    client: Box<dyn Client>,
    input: Vec<u8>,
    /// When the pending request was due, and how many of its messages are confirmed.
    pending: (Instant, u64),
}

/// Opens a socket whose reads and writes time out.
pub fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(SILENCE_MAX))?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    Ok(stream)
}

/// Appends to `input` until it contains `text`.
pub fn read_until(stream: &mut TcpStream, mut input: Vec<u8>, text: &str) -> io::Result<Vec<u8>> {
    let mut buffer = [0; 4_096];
    while !input.windows(text.len()).any(|window| window == text.as_bytes()) {
        match stream.read(&mut buffer)? {
            0 => return Err(unexpected(&input)),
            length => input.extend_from_slice(buffer.get(..length).unwrap_or_default()),
        }
    }
    Ok(input)
}

/// A subscriber that counts the payloads of [`Messages`] by their only `#`. It suits any protocol that is framed as text.
pub struct PayloadCounter;

impl Client for PayloadCounter {
    fn request(&mut self, _: &mut Vec<u8>) {}

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        Ok((input.len(), input.iter().filter(|byte| **byte == b'#').count() as u64))
    }
}

/// The first line of `input` without its CRLF, and its length with it.
pub fn line(input: &[u8]) -> Option<(&[u8], usize)> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    Some((input.get(..end.saturating_sub(1))?, end + 1))
}

/// Parses a decimal number, which may have spaces around it.
pub fn number(digits: &[u8]) -> Option<usize> {
    str::from_utf8(digits).ok()?.trim().parse().ok()
}

/// An error that quotes the start of a response.
pub fn unexpected(response: &[u8]) -> io::Error {
    io::Error::other(format!("unexpected response: {:.600}", String::from_utf8_lossy(response)))
}

impl Connection {
    /// Pairs a socket with its client.
    pub fn new(stream: TcpStream, client: impl Client + 'static) -> Connection {
        Connection { stream, client: Box::new(client), input: Vec::new(), pending: (Instant::now(), 0) }
    }

    /// Adds bytes that were read together with a handshake.
    pub fn with_input(self, input: Vec<u8>) -> Connection {
        Connection { input, ..self }
    }

    fn request(&mut self, due: Instant, out: &mut Vec<u8>) -> io::Result<()> {
        self.pending = (due, 0);
        self.client.request(out);
        self.parse(out).map(drop)
    }

    fn receive(&mut self, buffer: &mut [u8], out: &mut Vec<u8>) -> io::Result<u64> {
        match self.stream.read(buffer)? {
            0 => return Err(io::Error::other("the server closed a connection")),
            length => self.input.extend_from_slice(buffer.get(..length).unwrap_or_default()),
        }
        self.parse(out)
    }

    fn parse(&mut self, out: &mut Vec<u8>) -> io::Result<u64> {
        let mut used = 0;
        let mut confirmed = 0;
        while let (length @ 1.., count) = self.client.parse(self.input.get(used..).unwrap_or_default(), out)? {
            used += length;
            confirmed += count;
        }
        self.input.drain(..used);
        self.pending.1 += confirmed;
        self.stream.write_all(out)?;
        out.clear();
        Ok(confirmed)
    }
}

/// A run ends at the first of its limits.
#[derive(Clone, Copy)]
pub struct Limits {
    /// How long to send new requests.
    pub duration: Duration,
    /// The maximum number of messages.
    pub messages: u64,
}

/// The result of a run.
#[derive(Default)]
pub struct Outcome {
    /// The messages that the server has confirmed.
    pub confirmed: u64,
    /// The time until the last confirmation.
    pub elapsed: Duration,
    /// The time from each request to its confirmation.
    pub latency: Histogram,
}

impl Outcome {
    /// Confirmed messages per second.
    pub fn rate(&self) -> f64 {
        self.confirmed as f64 / self.elapsed.as_secs_f64()
    }
}

fn watch<'c>(connections: impl IntoIterator<Item = &'c Connection>) -> io::Result<Poll> {
    let poll = Poll::new()?;
    connections.into_iter().enumerate().try_for_each(|(key, connection)| poll.add(&connection.stream, key))?;
    Ok(poll)
}

/// Publishes with one request of `batch` messages in flight per connection, and waits for the last confirmation.
///
/// With a `rate` in requests per second the loop is open: latency counts from the scheduled time, even if no connection was free.
pub fn publish(connections: &mut [Connection], batch: u64, rate: Option<f64>, limits: Limits) -> io::Result<Outcome> {
    publish_to(connections, batch, rate, limits, &mut [], 0)
}

/// Like [`publish`], and also waits until `subscribers` have received `copies` of each message.
pub fn publish_to(
    connections: &mut [Connection],
    batch: u64,
    rate: Option<f64>,
    limits: Limits,
    subscribers: &mut [Connection],
    copies: u64,
) -> io::Result<Outcome> {
    let mut poll = watch(connections.iter().chain(&*subscribers))?;
    let (mut ready, mut buffer, mut out, mut delivered) = (Vec::new(), vec![0; 1 << 16], Vec::new(), 0);
    let mut idle: VecDeque<usize> = (0..connections.len()).collect();
    let (start, mut sent, mut outcome) = (Instant::now(), 0, Outcome::default());
    loop {
        let now = start.elapsed();
        let due = rate.map_or(now, |rate| Duration::from_secs_f64(sent as f64 / rate));
        let has_more = due < limits.duration && sent * batch < limits.messages;
        if !has_more && idle.len() == connections.len() && delivered == sent * batch * copies {
            return Ok(Outcome { elapsed: now, ..outcome });
        }
        if has_more
            && due <= now
            && let Some(connection) = idle.pop_front().and_then(|key| connections.get_mut(key))
        {
            connection.request(start + due, &mut out)?;
            sent += 1;
            continue;
        }
        let can_send = has_more && !idle.is_empty();
        poll.wait(if can_send { due - now } else { SILENCE_MAX }, &mut ready)?;
        if ready.is_empty() && start.elapsed() >= now + SILENCE_MAX {
            return Err(io::Error::other("a publish was not confirmed, or not delivered exactly once"));
        }
        for &key in &ready {
            if let Some(subscriber) = key.checked_sub(connections.len()).and_then(|key| subscribers.get_mut(key)) {
                delivered += subscriber.receive(&mut buffer, &mut out)?;
            }
            let Some(connection) = connections.get_mut(key) else { continue };
            let confirmed = connection.receive(&mut buffer, &mut out)?;
            outcome.confirmed += confirmed;
            if confirmed > 0 && connection.pending.1 == batch {
                outcome.latency.add(connection.pending.0.elapsed());
                idle.push_back(key);
            }
        }
    }
}

/// Like [`publish`], with up to `window` messages in flight per connection. Each confirmation makes room for another message.
///
/// The messages that a connection can send at one time share a write. `rate` is in messages per second.
pub fn publish_ahead(
    connections: &mut [Connection],
    window: usize,
    rate: Option<f64>,
    duration: Duration,
) -> io::Result<Outcome> {
    let (mut poll, mut ready, mut buffer, mut out) = (watch(&*connections)?, Vec::new(), vec![0; 1 << 16], Vec::new());
    let count = connections.len();
    // For each connection, the number of its next message in the schedule, and when those in flight were due.
    let mut flights: Vec<(usize, VecDeque<Duration>)> = (0..count).map(|first| (first, VecDeque::new())).collect();
    let (start, mut outcome) = (Instant::now(), Outcome::default());
    loop {
        let (now, mut next_due) = (start.elapsed(), None::<Duration>);
        for (connection, (next, in_flight)) in connections.iter_mut().zip(&mut flights) {
            while in_flight.len() < window {
                let due = rate.map_or(now, |rate| Duration::from_secs_f64(*next as f64 / rate));
                if due >= duration {
                    break;
                }
                if due > now {
                    next_due = Some(next_due.map_or(due, |other| other.min(due)));
                    break;
                }
                connection.client.request(&mut out);
                in_flight.push_back(due);
                *next += count;
            }
            connection.stream.write_all(&out)?;
            out.clear();
        }
        if next_due.is_none() && flights.iter().all(|(_, in_flight)| in_flight.is_empty()) {
            return Ok(Outcome { elapsed: now, ..outcome });
        }
        poll.wait(next_due.map_or(SILENCE_MAX, |due| due.saturating_sub(start.elapsed())), &mut ready)?;
        if ready.is_empty() && start.elapsed() >= now + SILENCE_MAX {
            return Err(io::Error::other("a publish was not confirmed"));
        }
        for &key in &ready {
            let Some((connection, (_, in_flight))) = connections.get_mut(key).zip(flights.get_mut(key)) else {
                continue;
            };
            let (confirmed, now) = (connection.receive(&mut buffer, &mut out)?, start.elapsed());
            for _ in 0..confirmed {
                let due = in_flight.pop_front().ok_or_else(|| io::Error::other("a publish was confirmed twice"))?;
                outcome.latency.add(now.saturating_sub(due));
            }
            outcome.confirmed += confirmed;
        }
    }
}

/// Runs workers and counts their confirmed acks.
pub fn consume(connections: &mut [Connection], start: Instant, limits: Limits) -> io::Result<Outcome> {
    let (mut poll, mut ready, mut buffer, mut out) = (watch(&*connections)?, Vec::new(), vec![0; 1 << 18], Vec::new());
    connections.iter_mut().try_for_each(|connection| connection.request(start, &mut out))?;
    let mut confirmed = 0;
    while confirmed < limits.messages && start.elapsed() < limits.duration {
        poll.wait(SILENCE_MAX, &mut ready)?;
        if ready.is_empty() {
            return Err(io::Error::other(format!("only {confirmed} of {} tasks were acknowledged", limits.messages)));
        }
        for &key in &ready {
            let Some(connection) = connections.get_mut(key) else { continue };
            confirmed += connection.receive(&mut buffer, &mut out)?;
        }
    }
    Ok(Outcome { confirmed, elapsed: start.elapsed(), ..Outcome::default() })
}

/// Draws the channel and the payload of each publish.
pub struct Messages {
    payloads: Vec<String>,
    random: Random,
}

impl Messages {
    /// Equal seeds draw equal sequences.
    pub fn new(seed: usize) -> Messages {
        Messages { payloads: payload::pool(MESSAGE_SIZE), random: Random::from_key([seed as u8; 32]) }
    }

    /// The index of one of `count` channels.
    pub fn channel(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    /// A payload of [`MESSAGE_SIZE`] bytes.
    pub fn payload(&mut self) -> &str {
        self.payloads.get(self.random.below(self.payloads.len() as u64) as usize).map_or("", String::as_str)
    }
}
