//! Throughput across nodes, on many channels whose clients connect to random nodes.
//!
//! If the nodes are independent, all clients of a channel use the same node, and every node has the same number of
//! channels.
//!
//! Every delivery counts, whether of a message, a request or a reply. A message occupies its channel's window until all
//! of its deliveries have arrived. Senders refill the window once it has room for a batch.

use super::span::DRAIN_TIMEOUT;
use crate::load::bridge;
use crate::load::cluster::Cluster;
use crate::load::conn::{Conn, READ_SIZE};
use crate::load::frame::{Template, text};
use crate::load::poll::Poll;
use crate::load::server::Process;
use crate::load::service::{Room, Service};
use crate::payload;
use std::io;
use std::time::{Duration, Instant};
use wrs_core::unstable::pattern::{Pattern, To};

/// The parameters of the workload.
#[derive(Clone, Debug)]
pub struct Crossing {
    /// The pattern of the channels.
    pub pattern: Pattern,
    /// Channels per node, so that the load grows with the cluster.
    pub channels: usize,
    /// Senders per channel. It must be 1 in req-repl.
    pub senders: usize,
    /// Receivers per channel. They also reply to requests.
    pub receivers: usize,
    /// The payload size in bytes.
    pub size: usize,
    /// The maximum number of messages in flight per sender.
    pub window: usize,
    /// The number of free window slots at which a sender writes.
    pub batch: usize,
    /// Each node's CPU quota as a fraction of a core, or `None` for no limit. It applies once the clients have
    /// connected.
    pub share: Option<f64>,
    /// Whether the channels are those of [`bridge`], which all nodes share. Their senders are on the first node.
    pub is_shared: bool,
}

/// The results of a run.
#[derive(Clone, Copy, Debug)]
pub struct Crossed {
    /// Deliveries per CPU-second of all nodes.
    pub per_cpu: f64,
    /// Deliveries per second of wall-clock time.
    pub per_second: f64,
    /// Cores that all nodes together used.
    pub nodes: f64,
    /// Cores that the least busy node used.
    pub least: f64,
    /// Cores that the busiest node used.
    pub most: f64,
    /// Cores that the load generator used. A value near 1 means that it was the bottleneck.
    pub load: f64,
    /// The difference between the expected and the actual number of deliveries.
    pub lost: u64,
}

struct Channel {
    senders: Vec<usize>,
    sent: u64,
    got: u64,
}

/// A connection and the index of its channel.
type Client = (Conn, usize);

struct Reading {
    at: Instant,
    nodes: Vec<Duration>,
    load: Duration,
    got: u64,
}

impl Reading {
    fn now(cluster: &Cluster, got: u64) -> io::Result<Self> {
        let load = Process(std::process::id()).cpu()?;
        Ok(Self { at: Instant::now(), nodes: cluster.cpu()?, load, got })
    }
}

impl Crossing {
    /// The number of deliveries that one message causes.
    fn receipts(&self) -> u64 {
        let all = (self.senders + self.receivers) as u64;
        let receivers = match self.pattern.rules().messages.to() {
            To::Everyone => all,
            To::Others => all - 1,
            To::Next | To::NextOther | To::Sender => 1,
        };
        // Every recipient of a request replies to it.
        if self.pattern.has_requests() { 2 * receivers } else { receivers }
    }

    /// Runs the workload on a cluster, and then kills its nodes.
    ///
    /// # Errors
    /// Fails if a connection fails or closes, a node exits, or [`Cluster::limit`] fails.
    pub fn run(&self, mut cluster: Cluster, warm_up: Duration, length: Duration) -> io::Result<Crossed> {
        let mut poll = Poll::new()?;
        let (mut conns, mut channels) = self.open(&cluster, &poll)?;
        self.share.map_or(Ok(()), |share| cluster.limit(share))?;
        let template = Template::new(self.size);
        let (filler, mut request) = (payload::text(self.size.saturating_sub(26)), Vec::new());
        text(format!(r#"{{"type":"request","d":"{filler}"}}"#).as_bytes(), &mut request);
        let (mut buffer, mut ready) = (vec![0; READ_SIZE], Vec::new());
        let (mut first, mut last): (Option<Reading>, Option<Reading>) = (None, None);
        let start = Instant::now();
        let mut progress = start;
        loop {
            let got = channels.iter().map(|channel| channel.got).sum();
            if first.is_none() && start.elapsed() >= warm_up {
                first = Some(Reading::now(&cluster, got)?);
            }
            if last.is_none() && start.elapsed() >= warm_up + length {
                last = Some(Reading::now(&cluster, got)?);
            }
            let owed = channels.iter().map(|channel| channel.sent).sum::<u64>() * self.receipts();
            if last.is_some() && (got >= owed || progress.elapsed() > DRAIN_TIMEOUT) {
                return outcome(first, last, owed.abs_diff(got));
            }
            if last.is_none() {
                for channel in &mut channels {
                    self.fill(channel, &mut conns, &template, &request, &poll)?;
                }
            }
            poll.wait(Duration::from_millis(100), &mut ready)?;
            for &key in &ready {
                let Some((conn, at)) = conns.get_mut(key) else { continue };
                let Some(channel) = channels.get_mut(*at) else { continue };
                let mut replies = Vec::new();
                conn.receive(&mut buffer, |payload| {
                    channel.got += 1;
                    if self.pattern.has_requests() {
                        reply(payload, &mut replies);
                    }
                })?;
                conn.outbox.append(&mut replies);
                conn.flush(&poll)?;
                progress = Instant::now();
            }
        }
    }

    /// Creates the channels, and connects each client to its node.
    fn open(&self, cluster: &Cluster, poll: &Poll) -> io::Result<(Vec<Client>, Vec<Channel>)> {
        let addresses = cluster.addresses();
        let (mut conns, mut channels, mut seed) = (Vec::new(), Vec::new(), 1_u64);
        let mut draw = || {
            // Knuth's MMIX generator, with a fixed seed so that every run picks the same nodes.
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            addresses.get((seed >> 33) as usize % addresses.len()).copied().ok_or_else(|| io::Error::other("no node"))
        };
        for number in 0..self.channels * addresses.len() {
            let own = addresses.get(number % addresses.len()).copied().filter(|_| !cluster.joined && !self.is_shared);
            let path = match self.is_shared {
                true => bridge::path(number),
                false => Service::Relay(own.map_or_else(&mut draw, Ok)?).room(self.pattern.as_str())?.path,
            };
            let mut channel = Channel { senders: Vec::new(), sent: 0, got: 0 };
            for client in 0..self.senders + self.receivers {
                let sends = client < self.senders;
                let path = if sends { format!("{path}&pull=false") } else { path.clone() };
                if sends {
                    channel.senders.push(conns.len());
                }
                let first = addresses.first().copied().filter(|_| self.is_shared && sends);
                let address = own.or(first).map_or_else(&mut draw, Ok)?;
                let conn = Conn::open(&Room::plain(address, path), conns.len(), poll)?;
                conns.push((conn, number));
            }
            channels.push(channel);
        }
        Ok((conns, channels))
    }

    /// Refills a channel's window, with one write per sender.
    fn fill(
        &self,
        channel: &mut Channel,
        conns: &mut [Client],
        template: &Template,
        request: &[u8],
        poll: &Poll,
    ) -> io::Result<()> {
        let senders = channel.senders.len().max(1) as u64;
        let outstanding = channel.sent.saturating_sub(channel.got / self.receipts());
        let room = (self.window as u64 * senders).saturating_sub(outstanding);
        // Wait for room for a whole batch, so that the size of a write does not depend on the timing of the receivers.
        if room < self.batch as u64 * senders {
            return Ok(());
        }
        for sender in &channel.senders {
            let Some((conn, _)) = conns.get_mut(*sender) else { continue };
            for _ in 0..room / senders {
                if self.pattern.has_requests() {
                    conn.outbox.extend_from_slice(request);
                } else {
                    template.encode(channel.sent, &mut conn.outbox);
                }
                channel.sent += 1;
            }
            conn.flush(poll)?;
        }
        Ok(())
    }
}

/// Replies to a request.
fn reply(payload: &[u8], out: &mut Vec<u8>) {
    let Ok(message) = std::str::from_utf8(payload) else { return };
    if !message.contains(r#""type":"request""#) {
        return;
    }
    let origin = message.split_once(r#""origin":""#).and_then(|(_, rest)| rest.split_once('"'));
    if let Some((origin, _)) = origin {
        text(format!(r#"{{"type":"reply","origin":"{origin}"}}"#).as_bytes(), out);
    }
}

fn outcome(first: Option<Reading>, last: Option<Reading>, lost: u64) -> io::Result<Crossed> {
    let (Some(first), Some(last)) = (first, last) else {
        return Err(io::Error::other("the run ended before its time"));
    };
    let got = (last.got - first.got) as f64;
    let length = (last.at - first.at).as_secs_f64();
    let cores = |first: Duration, last: Duration| last.saturating_sub(first).as_secs_f64() / length;
    let each: Vec<f64> = first.nodes.iter().zip(&last.nodes).map(|(first, last)| cores(*first, *last)).collect();
    let nodes: f64 = each.iter().sum();
    Ok(Crossed {
        per_cpu: got / length / nodes,
        per_second: got / length,
        nodes,
        least: each.iter().copied().fold(f64::INFINITY, f64::min),
        most: each.iter().copied().fold(0.0, f64::max),
        load: cores(first.load, last.load),
        lost,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_get_a_reply_which_goes_to_their_origin() {
        let mut out = Vec::new();
        reply(br#"{"type":"reply","origin":"a"}"#, &mut out);
        reply(br#"{"type":"request"}"#, &mut out);
        assert!(out.is_empty());
        reply(br#"{"type":"request","d":"x","origin":"ab-1"}"#, &mut out);
        let mut same = Vec::new();
        text(br#"{"type":"reply","origin":"ab-1"}"#, &mut same);
        assert_eq!(out, same);
    }
}
