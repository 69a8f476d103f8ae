//! The stricter checks of a single-node run. No node dies and no clock drifts, so limits, deadlines and round-robin order are
//! exact, and every close code must have a cause.

use std::collections::BTreeMap;
use std::time::Duration;

use wrs_core::config::Config;

use super::super::flow::{Reading, nanos};
use super::super::model::{Asked, At, Client, Model, Want};
use crate::patterns::promise;

/// A client limit below this number is low enough to be reached.
const FAR_AWAY: u64 = 1_000;

/// The model's additional state for a single node.
#[derive(Debug)]
pub struct Exact {
    /// The node's limits and timeouts.
    pub config: Config,
    /// Whether its drain has started.
    pub draining: bool,
    /// Whether its unsent bytes have ever exceeded `max-unsent`. It may then close clients with a backlog (`docs/limits.md`).
    pub crowded: bool,
    /// The true time until which the node may time clients out because its own shards were stalled.
    pub late_until: u64,
    /// When the node was last quiescent.
    pub rest: At,
}

impl Exact {
    /// Creates the state for a node that has not started yet.
    pub fn new(config: Config) -> Exact {
        Exact { config, draining: false, crowded: false, late_until: 0, rest: At::default() }
    }

    /// Whether `max-message-rate` is set. The node then pauses reading (`docs/limits.md`), so the model cannot know when it
    /// accepts a message.
    pub fn rates(&self) -> bool {
        self.config.message_rate_max > 0
    }

    /// Whether the node may close a connection with responses outstanding: above `max-unsent` (`docs/limits.md`), during a drain
    /// (`docs/cluster.md`, "Graceful shutdown"), or after a stall of about `keepalive-timeout`, in which a client's deadline may
    /// have passed without a chance to read.
    pub fn may_break_off(&self, now: u64) -> bool {
        self.crowded || self.draining || now < self.late_until
    }
}

impl Model {
    /// Whether the node may refuse a request with this status, because it is stopping or at a limit (`docs/limits.md`). In a
    /// cluster, 503 is always accepted (`docs/cluster.md`, "When a node fails").
    pub fn may_refuse(&self, want: &Want, status: u16) -> bool {
        let Some(exact) = &self.exact else { return status == 503 };
        let creations = || {
            let alive = self.channels.iter().filter(|channel| channel.gone.is_none()).count() as u64;
            alive + 1 + self.unknown_creations() >= exact.config.channels_max
        };
        match (want, status) {
            (Want::Join, 429) => exact.config.clients_per_address_max > 0,
            (Want::Join, 503) => exact.draining || exact.config.clients_max < FAR_AWAY,
            (Want::Create(..), 503) => exact.draining || creations(),
            _ => false,
        }
    }

    /// Whether the node has reached `max-clients`.
    pub fn is_full(&self) -> bool {
        let all = || self.clients.iter().filter(|client| client.is_there()).count() as u64;
        self.exact.as_ref().is_some_and(|exact| all() >= exact.config.clients_max)
    }

    /// Invariant: admitting a client exceeds neither `max-clients` nor `max-clients-per-address`.
    pub fn check_limits(&self, number: usize) -> Result<(), String> {
        let Some(exact) = &self.exact else { return Ok(()) };
        let there = || self.clients.iter().filter(|client| client.is_there());
        let all = there().count() as u64;
        let most = exact.config.clients_max;
        if all > most {
            return Err(format!("the node has {all} clients, above max-clients of {most}"));
        }
        let (of_address, most) = (
            there().filter(|client| client.from == self.clients[number].from).count() as u64,
            exact.config.clients_per_address_max,
        );
        if most > 0 && of_address > most {
            return Err(format!("one address has {of_address} clients, above max-clients-per-address of {most}"));
        }
        Ok(())
    }

    /// Whether the node has a cause to close a client with this code.
    pub fn may_close(&self, exact: &Exact, client: &Client, code: u16) -> bool {
        let now = self.at.time;
        let silent = |ping: Duration| now >= client.heard + nanos(ping);
        let channel = client.channel.map(|at| &self.channels[at]);
        match code {
            1001 => exact.draining,
            // A ping timeout is valid only if the last ping was written to the client's socket.
            1008 => client.flow.unsent == 0 && (exact.rates() || exact.config.ping_interval.is_some_and(silent)),
            1013 => self.is_slow(exact, client),
            4404 => channel.is_some_and(|channel| channel.removers > 0 || channel.gone.is_some()),
            4408 => channel.is_some_and(|channel| {
                let may_end = channel.timeout.is_some() && (now >= channel.lives_until || exact.rates());
                channel.timed_out.is_some() || may_end
            }),
            _ => false,
        }
    }

    /// Whether a client's backlog justifies closing it with 1013 (`docs/limits.md`, "Slow subscribers").
    fn is_slow(&self, exact: &Exact, client: &Client) -> bool {
        let quiet = self.at.time.saturating_sub(client.flow.read.max(client.heard));
        let waits = quiet >= nanos(exact.config.keepalive_timeout) || client.reading != Reading::Prompt;
        let unsent = client.flow.unsent;
        unsent > exact.config.send_buffer_bytes_max || unsent > 0 && waits || exact.crowded
    }

    /// Invariant: on a quiescent node, every message has reached its receivers, every expired channel is gone, and `max-channels` holds.
    pub fn settle(&mut self) {
        let Some(exact) = &self.exact else { return };
        let last = exact.rest;
        let rates = exact.rates();
        let most = exact.config.channels_max;
        if !rates {
            let open = self.open.clone();
            self.judge();
            self.check_turns(last, &open);
            self.check_times();
        }
        let sure = (0..self.channels.len()).filter(|at| self.is_sure(*at)).count() as u64;
        if sure > most {
            self.break_off(format!("the node has {sure} channels, above max-channels of {most}"));
        }
        self.settled.push(self.at.time);
        if let Some(exact) = &mut self.exact {
            exact.rest = self.at;
        }
    }

    /// Invariant: round-robin is fair. While no worker joins, leaves or sends, their message counts differ by at most one.
    fn check_turns(&mut self, last: At, open: &[usize]) {
        let mut turns: BTreeMap<usize, BTreeMap<usize, u64>> = BTreeMap::new();
        let mut mixed = Vec::new();
        for message in open.iter().map(|number| &self.messages[*number]).filter(|message| message.taken.is_some()) {
            if self.clients[message.sender].pull {
                mixed.push(message.channel);
            }
            if message.is_in_turn(self.channels[message.channel].pattern) {
                for (receiver, _) in &message.got {
                    *turns.entry(message.channel).or_default().entry(*receiver).or_default() += 1;
                }
            }
        }
        for (at, given) in turns {
            let is_steady = |number: &usize| {
                let client = &self.clients[*number];
                let came = client.seated.is_some_and(|at| at > last);
                !came && client.ended.is_none_or(|(at, _)| at < last)
            };
            let channel = &self.channels[at];
            if !promise(channel.pattern).one || mixed.contains(&at) || !channel.clients.iter().all(is_steady) {
                continue;
            }
            let queued = channel.clients.iter().filter(|number| {
                let client = &self.clients[**number];
                client.is_there() && client.pull
            });
            let counts: Vec<(usize, u64)> =
                queued.map(|number| (*number, given.get(number).copied().unwrap_or(0))).collect();
            let least = counts.iter().map(|c| c.1).min();
            let most = counts.iter().map(|c| c.1).max();
            if most.unwrap_or(0) > least.unwrap_or(0) + 1 {
                return self
                    .break_off(format!("round-robin on channel {at} is unfair: the workers' counts are {counts:?}"));
            }
        }
    }

    fn check_times(&mut self) {
        let now = self.at.time;
        let mut broken = None;
        for (at, channel) in self.channels.iter_mut().enumerate() {
            let Some(timeout) = channel.timeout else { continue };
            if channel.gone.is_some() || channel.removers > 0 || channel.timed_out.is_some() {
                continue;
            }
            let latest = channel.active.max(channel.made.time) + timeout * 1_000_000;
            if now > latest {
                broken = Some(format!("channel {at} should have expired at {:.6}", latest as f64 / 1e9));
            }
            // The channel still exists, so its last message arrived before it could expire.
            channel.lives_until = channel.lives_until.max(channel.active + timeout * 1_000_000);
        }
        if let Some(broken) = broken {
            self.break_off(broken);
        }
    }

    /// Invariant: a channel does not expire before its timeout.
    pub fn check_countdown(&mut self, at: usize) {
        let (now, channel) = (self.at.time, &self.channels[at]);
        let rates = self.exact.as_ref().is_some_and(Exact::rates);
        if now < channel.lives_until && !rates {
            let until = channel.lives_until as f64 / 1e9;
            let timeout = channel.timeout;
            self.break_off(format!("channel {at} expired before {until:.6} s (timeout {timeout:?} ms)"));
        }
    }

    /// The oldest request that the node has read completely and not responded to.
    pub(super) fn waits_for(&self, number: usize) -> Option<&Asked> {
        self.clients[number].asked.iter().find(|asked| asked.since.is_some())
    }
}
