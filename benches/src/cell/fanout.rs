//! Fan-out throughput: each channel has subscribers, and one publisher that also receives its own messages.

use super::Outcome;
use super::ledger::Ledger;
use super::span::Span;
use crate::load::conn::{Conn, READ_SIZE};
use crate::load::frame::Template;
use crate::load::poll::Poll;
use crate::load::service::Service;
use crate::load::wire::Wire;
use crate::payload::sequence;
use std::io;
use std::time::{Duration, Instant};

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Fanout {
    /// The number of channels.
    pub channels: usize,
    /// Subscribers per channel, not counting the publisher.
    pub subscribers: usize,
    /// The payload size in bytes.
    pub size: usize,
    /// Messages in each write of a publisher.
    pub window: usize,
    /// Whether to use TLS or compression.
    pub wire: Wire,
}

impl Fanout {
    /// One channel, without TLS and compression.
    pub fn plain(subscribers: usize, size: usize, window: usize) -> Self {
        Fanout { channels: 1, subscribers, size, window, wire: Wire::Plain }
    }

    /// Runs the workload, and counts deliveries. A latency is the time until the slowest receiver has the message.
    ///
    /// # Errors
    /// Fails if a connection fails or closes.
    pub fn run(&self, service: Service, mut span: Span) -> io::Result<Outcome> {
        let (mut poll, clients) = (Poll::new()?, self.subscribers + 1);
        let mut conns: Vec<(Conn, u64)> = Vec::new();
        for channel in 0..self.channels {
            let room = service.nth_room("pub-sub", channel, self.wire)?;
            for _ in 0..clients {
                conns.push((Conn::open(&room, conns.len(), &poll)?, 0));
            }
        }
        let template = Template::new(self.size);
        let mut ledger = Ledger::new(self.channels, clients, self.window);
        // Channels whose windows may have room.
        let mut moved: Vec<usize> = (0..self.channels).collect();
        let (mut buffer, mut ready) = (vec![0; READ_SIZE], Vec::new());
        span.restart();
        let (mut progress, mut is_running) = (Instant::now(), true);
        loop {
            let now = Instant::now();
            let silence = now.saturating_duration_since(progress);
            if ledger.can_sample(silence) {
                is_running = span.is_running(now, ledger.delivered)?;
            }
            if ledger.is_over(is_running, silence) {
                break;
            }
            moved.dedup();
            for channel in moved.drain(..).filter(|_| is_running) {
                if let Some((publisher, _)) = conns.get_mut(channel * clients)
                    && ledger.fill(channel, |number| template.encode(number, &mut publisher.outgoing))
                {
                    publisher.flush(&poll)?;
                }
            }
            poll.wait(Duration::from_millis(100), &mut ready)?;
            let now = Instant::now();
            for &key in &ready {
                let Some((conn, expected)) = conns.get_mut(key) else { continue };
                let channel = key / clients;
                moved.push(channel);
                conn.receive(&mut buffer, |payload| ledger.arrive(channel, expected, sequence(payload), now))?;
                conn.flush(&poll)?;
                progress = now;
            }
        }
        let bytes = conns.iter().map(|(conn, _)| conn.received()).sum::<u64>() as f64 / ledger.delivered.max(1) as f64;
        let note = (self.wire == Wire::Deflate).then(|| format!("{bytes:.0} bytes per frame"));
        span.outcome(ledger.lost(), ledger.times, note.into_iter().collect())
    }
}
