//! The stricter checks of a single-node run. No node dies and no clock drifts, so limits, deadlines and round-robin order are
//! exact, and every close code must have a cause.

use std::collections::BTreeMap;
use std::time::Duration;

use wrs_core::config::Config;

use super::super::flow::{ReadSpeed, nanos};
use super::super::model::{Client, Model, PendingRequest, RequestKind, Timestamp};
use crate::patterns::guarantee;

/// The model's additional state for a single node.
#[derive(Debug)]
pub struct StrictModel {
    /// The node's limits and timeouts.
    pub config: Config,
    /// Whether its drain has started.
    pub draining: bool,
    /// Whether its unsent bytes have ever exceeded `max-unsent`. It may then close clients with a backlog (`docs/limits.md`).
    pub exceeded_max_unsent: bool,
    /// When the node was last quiescent.
    pub quiescent_at: Timestamp,
}

impl StrictModel {
    /// Creates the state for a node that has not started yet.
    pub fn new(config: Config) -> StrictModel {
        StrictModel { config, draining: false, exceeded_max_unsent: false, quiescent_at: Timestamp::default() }
    }

    /// Whether `max-message-rate` is set. The node then pauses reading (`docs/limits.md`), so the model cannot know when it
    /// accepts a message.
    pub fn is_rate_limited(&self) -> bool {
        self.config.message_rate_max > 0
    }

    /// Whether the node may close a connection with responses outstanding.
    pub fn may_abort(&self) -> bool {
        // Permitted by docs/limits.md#configurable-limits: above `max-unsent`, clients with a backlog are closed.
        // Permitted by docs/spec/cluster.md#graceful-shutdown: a stopping node closes its clients, and can cut a response off.
        self.exceeded_max_unsent || self.draining
    }
}

impl Model {
    /// The matching clients that have asked to join, unless they had left when nothing was last in flight.
    fn contenders(&self, matches: impl Fn(&Client) -> bool) -> u64 {
        let settled = self.quiescent_times.last().copied().filter(|_| self.strict.is_some()).unwrap_or(0);
        let may_count = |client: &&Client| {
            client.join_requested_at.is_some() && client.ended.is_none_or(|(at, _)| at.time >= settled)
        };
        self.clients.iter().filter(may_count).filter(|client| matches(client)).count() as u64
    }

    /// Whether a client that asks to join may exceed the limit of its channel or of its address.
    pub fn may_be_at_limit(&self, client: &Client, channel_index: usize) -> bool {
        let per_address = self.strict.as_ref().map_or(0, |strict| strict.config.clients_per_address_max);
        let per_channel = self.channels[channel_index].limit;
        // Permitted by docs/errors.md#status-codes: 429 at a client limit.
        per_channel.is_some_and(|limit| self.contenders(|other| other.channel == client.channel) > limit)
            || per_address > 0 && self.contenders(|other| other.address == client.address) > per_address
    }

    /// Whether the node may refuse a request with this status, because it is stopping or at a limit.
    pub fn may_refuse(&self, request_kind: &RequestKind, status: u16) -> bool {
        // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable. `check_availability` requires a
        // fault.
        let Some(strict) = &self.strict else { return status == 503 };
        let creations = || {
            let alive = self.channels.iter().filter(|channel| channel.deleted_at.is_none()).count() as u64;
            alive + 1 + self.unknown_creations() >= strict.config.channels_max
        };
        // Permitted by docs/limits.md#configurable-limits: 503 at `max-clients` and `max-channels`.
        // Permitted by docs/spec/cluster.md#graceful-shutdown: a stopping node responds with 503.
        match (request_kind, status) {
            (RequestKind::Join, 503) => strict.draining || self.contenders(|_| true) > strict.config.clients_max,
            (RequestKind::Create(..), 503) => strict.draining || creations(),
            _ => false,
        }
    }

    /// Whether the node has reached `max-clients`.
    pub fn is_full(&self) -> bool {
        let all = || self.clients.iter().filter(|client| client.is_subscribed()).count() as u64;
        self.strict.as_ref().is_some_and(|strict| all() >= strict.config.clients_max)
    }

    /// Invariant: admitting a client exceeds neither `max-clients` nor `max-clients-per-address`.
    pub fn check_limits(&self, client_index: usize) -> Result<(), String> {
        let Some(strict) = &self.strict else { return Ok(()) };
        let subscribers = || self.clients.iter().filter(|client| client.is_subscribed());
        let all = subscribers().count() as u64;
        let max = strict.config.clients_max;
        if all > max {
            return Err(format!("the node has {all} clients, above max-clients of {max}"));
        }
        let (of_address, max) = (
            subscribers().filter(|client| client.address == self.clients[client_index].address).count() as u64,
            strict.config.clients_per_address_max,
        );
        if max > 0 && of_address > max {
            return Err(format!("one address has {of_address} clients, above max-clients-per-address of {max}"));
        }
        Ok(())
    }

    /// Whether the node has a cause to close a client with this code.
    pub fn may_close(&self, strict: &StrictModel, client: &Client, code: u16) -> bool {
        let now = self.now.time;
        let silent = |ping: Duration| now >= client.last_read_at + nanos(ping);
        let channel = client.channel.map(|channel_index| &self.channels[channel_index]);
        // Permitted by docs/subscribe.md#close-codes: each of these codes, with its cause.
        match code {
            1001 => strict.draining,
            // A ping timeout is valid only if the last ping was written to the client's socket.
            1008 => {
                client.flow.unsent == 0 && (strict.is_rate_limited() || strict.config.ping_interval.is_some_and(silent))
            }
            1013 => self.is_slow(strict, client),
            4404 => channel.is_some_and(|channel| channel.pending_deletes > 0 || channel.deleted_at.is_some()),
            4408 => channel.is_some_and(|channel| {
                let may_end = channel.timeout.is_some() && (now >= channel.earliest_expiry || strict.is_rate_limited());
                channel.expired_at.is_some() || may_end
            }),
            _ => false,
        }
    }

    /// Whether a client's backlog justifies closing it with 1013 (`docs/limits.md`, "Slow subscribers").
    fn is_slow(&self, strict: &StrictModel, client: &Client) -> bool {
        let idle = self.now.time.saturating_sub(client.flow.read.max(client.last_read_at));
        let waits = idle >= nanos(strict.config.keepalive_timeout) || client.reading != ReadSpeed::Prompt;
        let unsent = client.flow.unsent;
        // Permitted by docs/limits.md#slow-subscribers: a backlog above `send-buffer`.
        // Permitted by docs/spec/limits.md#slow-connections: a backlog that does not move.
        unsent > strict.config.send_buffer_bytes_max || unsent > 0 && waits || strict.exceeded_max_unsent
    }

    /// Invariant: on a quiescent node, every message has reached its receivers, every expired channel is gone, and `max-channels` holds.
    pub fn check_quiescent(&mut self) {
        let Some(strict) = &self.strict else { return };
        let last_quiescent = strict.quiescent_at;
        let is_rate_limited = strict.is_rate_limited();
        let max = strict.config.channels_max;
        // Permitted by docs/limits.md#configurable-limits: `max-message-rate` pauses a connection, so its messages may still be
        // waiting.
        if !is_rate_limited {
            let unchecked = self.unchecked_messages.clone();
            self.check_deliveries();
            self.check_round_robin(last_quiescent, &unchecked);
            self.check_expirations();
        }
        let existing =
            (0..self.channels.len()).filter(|channel_index| self.certainly_exists(*channel_index)).count() as u64;
        if existing > max {
            self.record_violation(format!("the node has {existing} channels, above max-channels of {max}"));
        }
        self.quiescent_times.push(self.now.time);
        if let Some(strict) = &mut self.strict {
            strict.quiescent_at = self.now;
        }
    }

    /// Invariant: round-robin is fair. While no worker joins, leaves or sends, their message counts differ by at most one.
    fn check_round_robin(&mut self, last_quiescent: Timestamp, unchecked: &[usize]) {
        let mut deliveries: BTreeMap<usize, BTreeMap<usize, u64>> = BTreeMap::new();
        let mut with_sending_workers = Vec::new();
        for message in
            unchecked.iter().map(|index| &self.messages[*index]).filter(|message| message.accepted_at.is_some())
        {
            if self.clients[message.sender].pull {
                with_sending_workers.push(message.channel);
            }
            if message.is_round_robin(self.channels[message.channel].pattern) {
                for (receiver, _) in &message.deliveries {
                    *deliveries.entry(message.channel).or_default().entry(*receiver).or_default() += 1;
                }
            }
        }
        for (at, received) in deliveries {
            let is_steady = |index: &usize| {
                let client = &self.clients[*index];
                let has_joined = client.admitted_at.is_some_and(|at| at > last_quiescent);
                !has_joined && client.ended.is_none_or(|(at, _)| at < last_quiescent)
            };
            let channel = &self.channels[at];
            // Permitted by docs/spec/patterns.md#push-pull: the distribution is exact for a fixed set of workers, and skips a worker
            // for its own message.
            if !guarantee(channel.pattern).one
                || with_sending_workers.contains(&at)
                || !channel.clients.iter().all(is_steady)
            {
                continue;
            }
            let workers = channel.clients.iter().filter(|index| {
                let client = &self.clients[**index];
                client.is_subscribed() && client.pull
            });
            let counts: Vec<(usize, u64)> =
                workers.map(|index| (*index, received.get(index).copied().unwrap_or(0))).collect();
            let min = counts.iter().map(|c| c.1).min();
            let max = counts.iter().map(|c| c.1).max();
            if max.unwrap_or(0) > min.unwrap_or(0) + 1 {
                return self.record_violation(format!(
                    "round-robin on channel {at} is unfair: the workers' counts are {counts:?}"
                ));
            }
        }
    }

    fn check_expirations(&mut self) {
        let now = self.now.time;
        let mut violation = None;
        for (channel_index, channel) in self.channels.iter_mut().enumerate() {
            let Some(timeout) = channel.timeout else { continue };
            if channel.deleted_at.is_some() || channel.pending_deletes > 0 || channel.expired_at.is_some() {
                continue;
            }
            let latest = channel.last_active_at.max(channel.created_at.time) + timeout * 1_000_000;
            if now > latest {
                violation = Some(format!("channel {channel_index} should have expired at {:.6}", latest as f64 / 1e9));
            }
            // The channel still exists, so its last message arrived before it could expire.
            channel.earliest_expiry = channel.earliest_expiry.max(channel.last_active_at + timeout * 1_000_000);
        }
        if let Some(violation) = violation {
            self.record_violation(violation);
        }
    }

    /// Invariant: a channel does not expire before its timeout.
    pub fn check_countdown(&mut self, channel_index: usize) {
        let (now, channel) = (self.now.time, &self.channels[channel_index]);
        let is_rate_limited = self.strict.as_ref().is_some_and(StrictModel::is_rate_limited);
        // Permitted by docs/limits.md#configurable-limits: `max-message-rate` pauses a connection, and a message that waits is
        // no use of its channel.
        if now < channel.earliest_expiry && !is_rate_limited {
            let until = channel.earliest_expiry as f64 / 1e9;
            let timeout = channel.timeout;
            self.record_violation(format!(
                "channel {channel_index} expired before {until:.6} s (timeout {timeout:?} ms)"
            ));
        }
    }

    /// The oldest request that the node has read completely and not responded to.
    pub(super) fn oldest_pending_request(&self, client_index: usize) -> Option<&PendingRequest> {
        self.clients[client_index].pending_requests.iter().find(|request| request.received_at.is_some())
    }
}
