//! Checks of a node's sockets, queues and metrics. Some hold at every step, others only when the node is quiescent.
//!
//! The checks of credit, flow control and send buffers also run in clusters. The others need a single node without faults.

use std::time::Duration;

use wrs_core::unstable::metrics::Gauge;

use super::super::flow::nanos;
use super::super::model::{Model, RequestKind};
use super::super::state::State;
use super::super::world::World;
use crate::kit::client::Piece;
use crate::sim::{MILLI, SECOND};

/// How long after its deadline a node may still be waiting for a client, in nanoseconds.
const SLACK: u64 = 3 * SECOND;
/// How many bytes, in addition to one message, may stay queued when a slow client is closed.
const TRUNCATION_SLACK_BYTES: usize = 300;

impl State {
    /// Records credit from a sibling. Invariant: a shard is never credited more than it has sent.
    pub fn record_credit(&mut self, slot: usize, shard: usize, from: usize, bytes: usize) {
        let uncredited = &mut self.nodes[slot].workers[shard].uncredited_bytes[from];
        match uncredited.checked_sub(bytes) {
            Some(left) => *uncredited = left,
            None => {
                let description = format!(
                    "shard {shard} of node {slot} got credit for {bytes} bytes, but had only {uncredited} in flight"
                );
                self.model.record_violation(description);
            }
        }
    }

    /// Invariant: if a read from a client fills the window to another shard, the node pauses that client.
    pub fn check_windows(&mut self, client_index: usize, filled: bool) {
        let client = &self.model.clients[client_index];
        let (is_subscribed, conn_index) = (client.is_subscribed(), client.conn_index);
        if filled
            && is_subscribed
            && self.connections[conn_index].ends[1].socket().is_some_and(|socket| socket.is_reading)
        {
            self.model.record_violation(format!("client {client_index} filled a sibling's window, but was not paused"));
        }
    }

    /// Records a write that has left `unsent` bytes. Invariant: a client's backlog exceeds `send-buffer` by no more than what was
    /// queued since the previous write.
    pub fn record_write(&mut self, client_index: usize, unsent: usize) {
        let now = self.now();
        let max = self.plan.config.send_buffer_bytes_max;
        let client = &mut self.model.clients[client_index];
        let new = client.flow.since_flush;
        client.flow.flush(now, unsent);
        if client.is_subscribed() && unsent > max + new {
            self.model.record_violation(format!(
                "client {client_index} exceeds its send buffer: {unsent} bytes unsent, {new} from this iteration"
            ));
        }
    }

    /// Invariant: when a slow client is closed with 1013, everything after the partly written frame is dropped.
    pub fn check_truncation(&mut self, client_index: usize, piece: &Piece) {
        let Piece::Frame(0x88, payload) = piece else { return };
        let conn_index = self.model.clients[client_index].conn_index;
        let queued = self.connections[conn_index].ends[1].socket().map_or(0, |socket| socket.send_queue.unsent());
        let max = self.plan.config.message_bytes_max + TRUNCATION_SLACK_BYTES;
        if payload.starts_with(&1013u16.to_be_bytes()) && queued > max {
            self.model.record_violation(format!(
                "slow client {client_index} was closed, but {queued} bytes are still queued for it"
            ));
        }
    }

    /// Called when a drain times out. Invariant: no well-behaved client is still connected to that shard.
    pub fn check_drain_timeout(&mut self, slot: usize, shard: usize) {
        let State { model, connections, .. } = self;
        // Permitted by docs/spec/cluster.md#graceful-shutdown: slow clients and the handover can last until `drain-timeout`.
        let well_behaved = model.clients.iter().position(|client| {
            let is_well_behaved = client.is_prompt() && !client.behavior.may_stall && !client.behavior.is_unchecked();
            is_well_behaved && connections[client.conn_index].ends[1].owner() == Some((slot, shard))
        });
        if let Some(client_index) = well_behaved.filter(|_| model.strict.is_some()) {
            model.record_violation(format!(
                "the drain timed out while well-behaved client {client_index} was still connected"
            ));
        }
    }
}

impl Model {
    /// Invariant: a node does not close a socket while its client is reading fast enough.
    pub fn check_socket_close(&mut self, client_index: usize, unsent: usize) {
        let Some(strict) = self.strict.as_ref().filter(|strict| !strict.may_abort()) else { return };
        let now = self.now.time;
        let client = &self.clients[client_index];
        let period = strict.config.keepalive_timeout;
        let bytes_min = strict.config.response_bytes_min();
        let is_api_client = client.behavior.is_api_client();
        let meets_rate =
            client.flow.progress.as_ref().is_some_and(|progress| progress.meets_recent_rate(now, period, bytes_min));
        let is_too_slow =
            client.flow.progress.as_ref().is_some_and(|progress| progress.has_waited_for(now, period) && !meets_rate);
        let is_reading = now.saturating_sub(client.flow.flushed_at) < 100 * MILLI && !is_too_slow && client.is_prompt();
        let well_behaved = !client.behavior.may_stall && (!client.has_sent_fin || is_api_client);
        // Permitted by docs/spec/limits.md#slow-connections: a client that sends or reads too slowly is closed.
        if is_reading && unsent > 0 && well_behaved {
            self.record_violation(format!(
                "client {client_index} was closed with {unsent} bytes unsent although it is reading"
            ));
        } else if meets_rate && is_api_client && !client.got_request_timeout {
            self.record_violation(format!("client {client_index} was closed while it read a response fast enough"));
        }
    }
}

impl World {
    /// Checks the invariants that hold on a quiescent node. No client is paused without a cause, waits for a response, or is still connected
    /// after it should have been closed. The queues between shards are bounded, and the gauges are exact.
    pub(super) fn check_quiescent(&mut self) {
        self.state.model.check_quiescent();
        for client_index in 0..self.state.model.clients.len() {
            if let Err(reason) = self.check_client(client_index) {
                return self.state.model.record_violation(format!("client {client_index} {reason}"));
            }
        }
        self.check_queues();
        self.check_gauges();
    }

    fn check_client(&mut self, client_index: usize) -> Result<(), String> {
        let State { model, connections, .. } = &mut self.state;
        let (Some(strict), client) = (&model.strict, &model.clients[client_index]) else { return Ok(()) };
        let Some(socket) = connections[client.conn_index].ends[1].socket() else { return Ok(()) };
        let config = &strict.config;
        let now = model.now.time;
        let flow = &client.flow;
        let is_subscribed = client.is_subscribed();
        let is_prompt = client.is_prompt();
        // Permitted by docs/limits.md#configurable-limits: `max-message-rate` pauses a connection, which delays all that it has
        // sent.
        let is_rate_limited = is_subscribed && strict.is_rate_limited();
        let is_backlogged = !is_subscribed && !is_prompt;
        if !socket.is_reading && !is_rate_limited && !is_backlogged {
            return Err("is paused without a cause".to_owned());
        }
        if let Some(request) = model.oldest_pending_request(client_index).filter(|_| is_prompt && !is_rate_limited) {
            return Err(format!("has no response to {:?}", request.kind));
        }
        let period = config.keepalive_timeout;
        let bytes_min = config.response_bytes_min();
        // After a stall, a node gives each client its full timeout again.
        let since = now.saturating_sub(nanos(period) + SLACK);
        let is_too_slow =
            flow.progress.as_ref().is_some_and(|progress| !progress.meets_average_rate(since, period, bytes_min));
        if is_too_slow && client.admitted_at.is_none() && !client.behavior.is_unchecked() {
            return Err("reads a response too slowly, but is still connected".to_owned());
        }
        // The same applies to pings. A client with a backlog may also be slow to send its pong.
        // Permitted by docs/spec/api.md#pings: a ping can wait behind a download.
        let grace = if flow.unsent > 0 { config.keepalive_timeout } else { Duration::ZERO };
        let silence = now.saturating_sub(client.last_read_at.max(flow.read));
        let missed_pings = config.ping_interval.is_some_and(|ping| silence >= nanos(ping * 4 + grace) + SLACK);
        if is_subscribed && missed_pings && !strict.is_rate_limited() {
            return Err(format!("has been silent for {} ms, but is still connected", silence / MILLI));
        }
        if is_subscribed && !client.expected_close_codes.is_empty() && socket.inbox.is_empty() && !is_rate_limited {
            return Err(format!("should have been closed with one of {:?}", client.expected_close_codes));
        }
        if is_subscribed && flow.unsent > config.send_buffer_bytes_max {
            return Err(format!("exceeds its send buffer with {} bytes, but is still connected", flow.unsent));
        }
        if is_subscribed
            && client.channel.is_some_and(|channel_index| model.channels[channel_index].deleted_at.is_some())
        {
            return Err("is still connected to a deleted channel".to_owned());
        }
        Ok(())
    }

    fn check_queues(&mut self) {
        let plan = &self.state.plan;
        let workers = &self.state.nodes[0].workers;
        // Once its window is full, a shard may still forward one read from each socket, and the messages that awaited a
        // round-robin assignment. Between shards, a message counts for up to 128 bytes more than its length.
        let read = plan.config.read_buffer_bytes.min(70_000) * 24 + plan.config.message_bytes_max + 512;
        let bound = (plan.config.peer_window_bytes + plan.conns_max * read) * workers.len().max(2);
        let max = workers.iter().map(|worker| worker.peak_queued_bytes).max().unwrap_or(0);
        if max > bound {
            self.state
                .model
                .record_violation(format!("{max} bytes were queued between two shards, above the bound of {bound}"));
        }
    }

    fn check_gauges(&mut self) {
        for (shard_index, shard) in self.processes[0].iter().enumerate() {
            let read_gauge = |gauge| shard.metrics().gauge(gauge) as usize;
            // Count all accepted sockets, because the node also connects to itself when it polls its domain.
            let accepted = || {
                self.state.nodes[0].workers[shard_index]
                    .sockets
                    .iter()
                    .filter_map(|(_, endpoint)| *endpoint)
                    .filter(|endpoint| endpoint.1 == 1)
            };
            let model = &self.state.model;
            let is_subscribed = |conn_index| {
                model.client_of(conn_index).is_some_and(|client_index| model.clients[client_index].is_subscribed())
            };
            let expected =
                (accepted().filter(|(conn_index, _)| is_subscribed(*conn_index)).count(), accepted().count());
            let reported = (read_gauge(Gauge::Clients), read_gauge(Gauge::Connections));
            if reported != expected {
                let description = format!(
                    "the gauges (clients, connections) of shard {shard_index} are {reported:?}, expected {expected:?}"
                );
                return self.state.model.record_violation(description);
            }
        }
    }

    /// Invariant: a stopped node has no client socket, listener or client memory left, and no timer except for a channel's
    /// expiry.
    pub fn check_stopped_node(&mut self, slot: usize) {
        if self.state.model.strict.is_none() {
            return;
        }
        let workers = &self.state.nodes[slot].workers;
        if workers.iter().any(|worker| worker.listening) {
            self.state.model.record_violation("a stopped shard is still listening".to_owned());
        }
        let mut open = workers
            .iter()
            .flat_map(|worker| &worker.sockets)
            .filter_map(|(_, endpoint)| self.state.model.client_of(endpoint.as_ref()?.0));
        if let Some(client_index) = open.next() {
            self.state
                .model
                .record_violation(format!("client {client_index} is still connected after the node has stopped"));
        }
        let charged = self.client_memory[slot].used();
        if charged > 0 {
            self.state.model.record_violation(format!("{charged} bytes of client memory are charged without a client"));
        }
        let may_need_timer = |request_kind: &RequestKind| matches!(request_kind, RequestKind::Create(..));
        let has_pending_create = self
            .state
            .model
            .clients
            .iter()
            .flat_map(|client| &client.pending_requests)
            .any(|has_pending_create| may_need_timer(&has_pending_create.kind));
        let may_need_timer =
            self.state.model.channels.iter().any(|channel| channel.deleted_at.is_none() && channel.timeout.is_some());
        let timer = self.processes[slot].iter().find_map(wrs_core::shard::Shard::deadline);
        if let Some(timer) = timer.filter(|_| !has_pending_create && !may_need_timer) {
            self.state.model.record_violation(format!("a stopped shard still has a timer at {timer:?}"));
        }
    }
}
