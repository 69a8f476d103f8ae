//! Latency at a fixed message rate.
//!
//! Latency is measured from the scheduled send time rather than the actual one. This avoids coordinated omission: a
//! stalled server is charged for every message that it delays.

use super::Outcome;
use super::span::{DRAIN_TIMEOUT, Span};
use crate::load::conn::{self, Conn, READ_SIZE};
use crate::load::frame::Template;
use crate::load::histogram::Histogram;
use crate::load::poll::Poll;
use crate::load::service::{Room, Service};
use crate::payload::sequence;
use std::io::{self, Read};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Latency {
    /// The number of subscribers, not counting the publisher.
    pub subscribers: usize,
    /// The payload size in bytes.
    pub size: usize,
    /// Messages per second.
    pub rate: u32,
    /// Clients that connect to the same channel and never read.
    pub stalled: usize,
}

/// The send schedule, and the counts of sent and delivered messages.
struct Tally {
    start: Instant,
    interval: Duration,
    sent: u64,
    delivered: u64,
    disordered: u64,
    times: Histogram,
}

impl Tally {
    fn due(&self, sequence: u64) -> Instant {
        self.start + self.interval.saturating_mul(u32::try_from(sequence).unwrap_or(u32::MAX))
    }

    fn arrive(&mut self, expected: &mut u64, sequence: u64, now: Instant, counts: bool) {
        self.delivered += 1;
        if sequence < *expected || sequence >= self.sent {
            self.disordered += 1;
            return;
        }
        *expected = sequence + 1;
        if counts {
            self.times.add(now.saturating_duration_since(self.due(sequence)));
        }
    }

    /// Sends the messages that are due, and returns the time until the next one.
    fn publish(&mut self, publisher: &mut Conn, template: &Template, poll: &Poll) -> io::Result<Duration> {
        let now = Instant::now();
        while self.due(self.sent) <= now {
            template.encode(self.sent, &mut publisher.outbox);
            self.sent += 1;
        }
        publisher.flush(poll)?;
        Ok(self.due(self.sent).saturating_duration_since(now))
    }
}

impl Latency {
    /// Runs the workload, and counts deliveries. A note says how many stalled clients the server disconnected.
    ///
    /// # Errors
    /// Fails if a connection fails or closes.
    pub fn run(&self, service: Service, mut span: Span) -> io::Result<Outcome> {
        let room = service.room("pub-sub")?;
        let mut poll = Poll::new()?;
        let open = |key| Conn::open(&room, key, &poll).map(|conn| (conn, 0_u64));
        let mut conns: Vec<(Conn, u64)> = (0..=self.subscribers).map(open).collect::<io::Result<_>>()?;
        let stalled: Vec<TcpStream> = (0..self.stalled).map(|_| stall(&room)).collect::<io::Result<_>>()?;
        let template = Template::new(self.size);
        let (mut buffer, mut ready) = (vec![0; READ_SIZE], Vec::new());
        span.restart();
        let (start, interval) = (Instant::now(), Duration::from_secs(1) / self.rate.max(1));
        let mut tally = Tally { start, interval, sent: 0, delivered: 0, disordered: 0, times: Histogram::default() };
        let mut progress = start;
        loop {
            let now = Instant::now();
            let is_running = span.is_running(now, tally.delivered)?;
            let late = now.saturating_duration_since(progress) > DRAIN_TIMEOUT;
            if late || (!is_running && tally.delivered >= tally.sent * conns.len() as u64) {
                break;
            }
            let pause = match conns.first_mut() {
                Some((publisher, _)) if is_running => tally.publish(publisher, &template, &poll)?,
                _ => Duration::from_millis(100),
            };
            poll.wait(pause, &mut ready)?;
            let now = Instant::now();
            for &key in &ready {
                let Some((conn, expected)) = conns.get_mut(key) else { continue };
                let counts = span.counts();
                conn.receive(&mut buffer, |payload| tally.arrive(expected, sequence(payload), now, counts))?;
                conn.flush(&poll)?;
                progress = now;
            }
        }
        let missing = (tally.sent * conns.len() as u64).abs_diff(tally.delivered);
        let cut = stalled.into_iter().filter_map(|socket| is_cut(socket, &mut buffer).ok()).filter(|cut| *cut).count();
        let note = (self.stalled > 0).then(|| format!("{cut} of {} stalled clients cut off", self.stalled));
        span.outcome(missing + tally.disordered, tally.times, note.into_iter().collect())
    }
}

/// A client that joins and never reads.
fn stall(room: &Room) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(room.address)?;
    conn::upgrade(&mut socket, room)?;
    Ok(socket)
}

/// Drains a stalled client's socket, and returns whether the server has closed it.
fn is_cut(mut socket: TcpStream, buffer: &mut [u8]) -> io::Result<bool> {
    // Wait longer than a server may keep a socket open after its Close frame.
    socket.set_read_timeout(Some(Duration::from_millis(6000)))?;
    loop {
        match socket.read(buffer) {
            Ok(0) => return Ok(true),
            Ok(_) => {}
            Err(error) => return Ok(error.kind() == io::ErrorKind::ConnectionReset),
        }
    }
}
