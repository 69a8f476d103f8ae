//! The latency that a hop between nodes adds, at a fixed message rate.
//!
//! Half of the channels have their sender and receiver on the same node (near), and half on different nodes (far).
//! Latency is measured from the scheduled send time.

use super::span::DRAIN_TIMEOUT;
use crate::load::cluster::Cluster;
use crate::load::conn::{Conn, READ_SIZE};
use crate::load::frame::{Template, text};
use crate::load::poll::Poll;
use crate::load::service::{Room, Service};
use crate::payload::{self, sequence};
use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wrs_core::unstable::pattern::Pattern;

/// The parameters of the workload.
#[derive(Clone, Debug)]
pub struct Hop {
    /// The pattern of the channels. In patterns with replies, only the requests are sent.
    pub pattern: Pattern,
    /// The number of near channels per node, and also of far ones.
    pub channels: usize,
    /// The payload size in bytes.
    pub size: usize,
    /// Messages per second, over all channels.
    pub rate: u32,
    /// Whether the channels keep a history.
    pub history: bool,
}

/// The results of a run. The latencies are sorted.
#[derive(Clone, Debug, Default)]
pub struct Hopped {
    /// The latencies of messages whose receiver is on the sender's node.
    pub near: Vec<Duration>,
    /// The latencies of messages whose receiver is on another node.
    pub far: Vec<Duration>,
    /// The number of lost or duplicated messages.
    pub lost: u64,
}

impl Hop {
    /// Runs the workload on a cluster. Messages that are scheduled during `warm_up` are not measured.
    ///
    /// # Errors
    /// Fails if a connection fails or closes.
    pub fn run(&self, cluster: &Cluster, warm_up: Duration, length: Duration) -> io::Result<Hopped> {
        let mut poll = Poll::new()?;
        let mut senders = Vec::new();
        let mut receivers = Vec::new();
        self.open(cluster, &poll, &mut senders, &mut receivers)?;
        let template = Template::new(self.size);
        let filler = payload::text(self.size.saturating_sub(60));
        let interval = Duration::from_secs(1) / self.rate.max(1);
        let count = |span: Duration| (span.as_secs_f64() * f64::from(self.rate)) as u64;
        let skipped = count(warm_up);
        let all = count(warm_up + length);
        let start = Instant::now();
        let due = |number: u64| start + interval.saturating_mul(u32::try_from(number).unwrap_or(u32::MAX));
        let mut sent = 0;
        let mut came = vec![false; all as usize];
        let mut progress = start;
        let mut hopped = Hopped::default();
        let mut left = all;
        let mut buffer = vec![0; READ_SIZE];
        let mut ready = Vec::new();
        while left > 0 && progress.elapsed() < DRAIN_TIMEOUT {
            while sent < all && due(sent) <= Instant::now() {
                let at = sent as usize % senders.len();
                let Some(sender) = senders.get_mut(at) else { break };
                if self.pattern.has_requests() {
                    let request = format!(r#"{{"type":"request","n":"{sent}","d":"{filler}"}}"#);
                    text(request.as_bytes(), &mut sender.outbox);
                } else {
                    template.encode(sent, &mut sender.outbox);
                }
                sender.flush(&poll)?;
                sent += 1;
            }
            let pause = if sent < all { due(sent).saturating_duration_since(Instant::now()) } else { DRAIN_TIMEOUT };
            poll.wait(pause, &mut ready)?;
            let now = Instant::now();
            for &key in &ready {
                let Some(conn) = receivers.get_mut(key) else { continue };
                conn.receive(&mut buffer, |payload| {
                    let number = number(payload);
                    match came.get_mut(number as usize).filter(|came| !**came) {
                        Some(came) => {
                            *came = true;
                            left -= 1;
                        }
                        None => return hopped.lost += 1,
                    }
                    let times = if key.is_multiple_of(2) { &mut hopped.near } else { &mut hopped.far };
                    if number >= skipped {
                        times.push(now.saturating_duration_since(due(number)));
                    }
                })?;
                progress = now;
            }
        }
        hopped.lost += left;
        hopped.near.sort_unstable();
        hopped.far.sort_unstable();
        Ok(hopped)
    }

    /// Creates alternately near and far channels, each with a sender and a receiver, spread evenly over the nodes.
    fn open(
        &self,
        cluster: &Cluster,
        poll: &Poll,
        senders: &mut Vec<Conn>,
        receivers: &mut Vec<Conn>,
    ) -> io::Result<()> {
        let addresses = cluster.addresses();
        let place = |number: usize| addresses.get(number % addresses.len()).copied();
        let count = 2 * self.channels * addresses.len();
        for key in 0..count {
            let (own, other) = (place(key / 2), place(key / 2 + key % 2));
            let (Some(own), Some(other)) = (own, other) else { return Err(io::Error::other("no node")) };
            let mut stream = TcpStream::connect(own)?;
            let (id, token) = Service::make(&mut stream, own, self.pattern.as_str(), self.history)?;
            let path = format!("/channels/{id}/connect?token={token}");
            receivers.push(Conn::open(&Room::plain(other, path.clone()), key, poll)?);
            // Senders never read, so they must not receive messages.
            let path = format!("{path}&echo=false&pull=false");
            senders.push(Conn::open(&Room::plain(own, path), count + key, poll)?);
        }
        Ok(())
    }
}

/// Returns the sequence number of a request or of a plain message.
fn number(payload: &[u8]) -> u64 {
    let named = std::str::from_utf8(payload).ok().and_then(|text| text.split_once(r#""n":""#));
    let digits = named.and_then(|(_, rest)| rest.split_once('"')).and_then(|(digits, _)| digits.parse().ok());
    digits.unwrap_or_else(|| sequence(payload))
}

impl Hopped {
    /// Returns the near and the far latency at the quantile `share`, from 0 to 1.
    pub fn percentiles(&self, share: f64) -> (Duration, Duration) {
        let of = |times: &[Duration]| {
            let at = (times.len() as f64 * share).ceil() as usize;
            times.get(at.saturating_sub(1)).copied().unwrap_or(Duration::MAX)
        };
        (of(&self.near), of(&self.far))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_carries_its_number_in_every_pattern() {
        let mut payload = br##"{"seq":"#00000000007","note":""}"##.to_vec();
        assert_eq!(number(&payload), 7);
        payload = br#"{"type":"request","n":"12","d":"x","origin":"a"}"#.to_vec();
        assert_eq!(number(&payload), 12);
        assert_eq!(number(b"x"), u64::MAX);
    }

    #[test]
    fn percentiles_are_computed_per_kind() {
        let times = |from: u64| (from..from + 100).map(Duration::from_micros).collect();
        let hopped = Hopped { near: times(1), far: times(101), lost: 0 };
        assert_eq!(hopped.percentiles(0.5), (Duration::from_micros(50), Duration::from_micros(150)));
        assert_eq!(hopped.percentiles(0.99), (Duration::from_micros(99), Duration::from_micros(199)));
    }
}
