//! One iteration of a shard's event loop, in the same steps as on a real server.
//!
//! The shard gets its pending inputs, one read from each ready socket, some messages from its siblings, and a timeout if its
//! deadline has passed. Finally, each socket with queued bytes is written once.

use std::io::Read;

use wrs_core::host::perform;
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::invariants::{last_change, live_sessions, must_be_read};
use wrs_core::unstable::metrics::Gauge;
use wrs_core::unstable::peer_message::{Observed, observe};

use super::model::{EndReason, Timestamp};
use super::net::Chunk;
use super::state::{HostInput, SimHost, State, describe_input};
use super::world::World;
use crate::kit::client::Piece;

/// How many timeouts a shard may ask for within a millisecond without any other input, and without progress.
const CONSECUTIVE_TIMEOUTS_MAX: u32 = 500;

/// A shard's latest timeouts, to detect a busy loop.
#[derive(Debug, Default)]
pub struct TimeoutSeries {
    since: Time,
    /// A node that loads its catalogue asks for one timeout per step, and a simulator's step can be a single change.
    last_change: u64,
    count: u32,
}

impl TimeoutSeries {
    /// Records a timeout, and returns the length of its series.
    fn extend(&mut self, now: Time, last_change: u64) -> u32 {
        if now.since(self.since) > std::time::Duration::from_millis(1) || last_change > self.last_change {
            *self = TimeoutSeries { since: now, last_change, count: 0 };
        }
        self.count += 1;
        self.count
    }
}

impl World {
    /// Gives a shard an input and performs its actions.
    pub(super) fn handle_input(&mut self, slot: usize, shard: usize, input: Input<'_>) {
        let local_time = self.state.local_time(slot);
        let state = &mut self.state;
        state.model.now = Timestamp { tick: state.model.now.tick + 1, time: state.agenda.now() };
        let (kind, size) = match &input {
            Input::Opened { .. } => (1, 0),
            Input::Received { bytes, .. } => (2, bytes.len()),
            Input::Flushed { unsent, .. } => (3, *unsent),
            Input::Ended { .. } => (4, 0),
            Input::Closed { .. } => (5, 0),
            Input::Peer { peer, .. } => (6, usize::from(peer.0)),
            Input::Drain => (7, 0),
            Input::Timeout => (8, 0),
            _ => (9, 0),
        };
        state.digest.add(((slot * 64 + shard) * 16 + kind) as u64);
        state.digest.add(size as u64);
        if state.plan.aim.input_cost_ns > 0 {
            let cost = state.plan.aim.input_cost_ns * if kind == 2 { 1 + size as u64 / 64 } else { 1 };
            let busy_until = &mut state.nodes[slot].workers[shard].stalled_until;
            *busy_until = state.agenda.now().max(*busy_until) + cost;
        }
        let timeouts = &mut state.nodes[slot].workers[shard].timeouts;
        if !matches!(input, Input::Timeout) {
            timeouts.count = 0;
        } else if timeouts.extend(local_time, last_change(&self.processes[slot][shard])) > CONSECUTIVE_TIMEOUTS_MAX {
            state.model.record_violation(format!("shard {shard} of node {slot} is in a busy loop of timeouts"));
        }
        if let Input::Peer { peer, message } = &input
            && let Observed::Credit(bytes) = observe(message)
        {
            state.record_credit(slot, shard, usize::from(peer.0), bytes);
        }
        if let Input::Peer { message, .. } = &input
            && let Observed::Lease(until) = observe(message)
        {
            let worker = &mut state.nodes[slot].workers[shard];
            if worker.lease.replace(until).is_some_and(|previous| previous <= local_time) {
                worker.late_renewal_at = state.agenda.now();
            }
        }
        state.nodes[slot].workers[shard].has_filled_window = false;
        state.print_trace(|| format!("#{} {slot}.{shard} {}", state.model.now.tick, describe_input(&input)));
        self.processes[slot][shard].handle(local_time, input, &mut self.actions);
        if shard == 0 && state.model.strict.is_none() {
            let live = live_sessions(&self.processes[slot][shard]).collect();
            state.model.record_live_sessions((slot, state.nodes[slot].pid), live);
        }
        perform(&mut self.actions, &mut SimHost { slot, shard, state });
        self.check_pauses(slot, shard);
    }

    /// Invariant: no connection stays paused without a cause.
    fn check_pauses(&mut self, slot: usize, shard_index: usize) {
        let shard = &self.processes[slot][shard_index];
        let paused = &self.state.nodes[slot].workers[shard_index].paused;
        if let Some(conn) = paused.iter().find(|conn| must_be_read(shard, **conn)) {
            self.state.model.record_violation(format!(
                "{conn:?} on shard {shard_index} of node {slot} stays paused without a cause"
            ));
        }
    }

    pub(super) fn run_iteration(&mut self, slot: usize, pid: u64, shard: usize) {
        let now = self.state.now();
        if !self.is_current_process(slot, pid) || self.state.nodes[slot].workers[shard].next_iteration_at != Some(now) {
            return;
        }
        if self.state.nodes[slot].paused_until.is_some_and(|until| until > now) {
            return;
        }
        self.state.nodes[slot].workers[shard].next_iteration_at = None;
        let stalled_until = self.state.nodes[slot].workers[shard].stalled_until;
        if stalled_until > now {
            return self.state.wake_at(slot, shard, stalled_until);
        }
        self.begin_iteration(slot, shard);
        let local_time = self.state.local_time(slot);
        if self.processes[slot][shard].deadline().is_some_and(|at| at <= local_time) {
            if self.state.model.strict.is_some() {
                self.poll_due_connections(slot, shard);
            }
            self.handle_input(slot, shard, Input::Timeout);
        }
        self.flush(slot, shard);
        if self.state.model.strict.is_some() {
            self.report_backlog(slot, shard);
        }
        if self.state.nodes[slot].workers.iter().all(|worker| worker.stopped) {
            return self.exit(slot);
        }
        let worker = &self.state.nodes[slot].workers[shard];
        if worker.is_busy() {
            self.state.wake(slot, shard);
        } else if let Some(at) = self.processes[slot][shard].deadline().filter(|at| *at < Time::MAX) {
            let at = self.state.nodes[slot].clock.true_at(at.as_nanos());
            self.state.wake_at(slot, shard, at.max(now + 1_000));
        }
    }

    /// The first half of an iteration, which passes the shard what has arrived.
    pub(super) fn begin_iteration(&mut self, slot: usize, shard: usize) {
        while let Some(input) = self.state.nodes[slot].workers[shard].inputs.pop_front() {
            self.handle_host_input(slot, shard, input);
        }
        self.read(slot, shard);
        self.read_peer_messages(slot, shard);
    }

    fn handle_host_input(&mut self, slot: usize, shard: usize, input: HostInput) {
        match input {
            HostInput::Linked { conn, from, dial } => {
                self.handle_input(slot, shard, Input::Linked { conn, from, dial })
            }
            HostInput::Opened { conn, from } => self.handle_input(slot, shard, Input::Opened { conn, from }),
            HostInput::DialFailed(dial, reason) => {
                self.handle_input(slot, shard, Input::DialFailed { dial, why: reason })
            }
            HostInput::Resolved(host, addresses) => self.handle_input(slot, shard, Input::Resolved { host, addresses }),
            HostInput::Persisted(record) => self.handle_input(slot, shard, Input::Persisted { record }),
            HostInput::PersistFailed(reason) => self.handle_input(slot, shard, Input::PersistFailed { why: reason }),
            HostInput::StorePaused(reason) => {
                self.handle_input(slot, shard, Input::StorePaused { full: true, why: reason })
            }
            HostInput::StoreResumed => self.handle_input(slot, shard, Input::Storing),
            HostInput::UrlResponse(call, response) => {
                self.handle_input(slot, shard, Input::UrlAnswered { call, answer: response })
            }
            HostInput::Drain => self.handle_input(slot, shard, Input::Drain),
        }
    }

    fn read(&mut self, slot: usize, shard: usize) {
        let mut ready = std::mem::take(&mut self.state.nodes[slot].workers[shard].ready);
        if ready.len() > 1 {
            let start = self.state.random.below(ready.len() as u64) as usize;
            ready.rotate_left(start);
        }
        for (conn_index, side) in ready {
            self.read_once(slot, shard, conn_index, side);
        }
    }

    /// Reads a socket once.
    pub(super) fn read_once(&mut self, slot: usize, shard: usize, conn_index: usize, side: usize) {
        let limit = self.state.plan.config.read_buffer_bytes;
        let limit = if self.state.random.below(8) == 0 {
            1 + self.state.random.below(limit.min(200) as u64) as usize
        } else {
            limit
        };
        let Some(socket) = self.state.connections[conn_index].ends[side].socket() else { return };
        socket.is_read_scheduled = false;
        let conn = socket.id;
        if socket.reset {
            if let Some(client_index) = self.client_at(conn_index, side) {
                self.state.model.record_end(client_index, EndReason::ClientLeft);
            }
            self.state.close_end(conn_index, side, false);
            return self.handle_input(slot, shard, Input::Closed { conn });
        }
        if !socket.is_readable() {
            return;
        }
        let count = limit.min(socket.inbox.len());
        if count == 0 {
            socket.is_end_reported = true;
            // An API client that half-closes still waits for its responses, so only a channel client counts as gone.
            if let Some(client_index) = self
                .client_at(conn_index, side)
                .filter(|client_index| self.state.model.clients[*client_index].is_subscribed())
            {
                self.state.model.record_end(client_index, EndReason::ClientLeft);
            }
            return self.handle_input(slot, shard, Input::Ended { conn });
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        buffer.resize(count, 0);
        socket.inbox.read_exact(&mut buffer).expect("the inbox has at least this many bytes");
        let client = self.client_at(conn_index, side);
        if let Some(client_index) = client {
            self.state.digest.add_bytes(&buffer);
            self.state.model.now.tick += 1;
            self.state.model.record_read(client_index, count);
        }
        self.handle_input(slot, shard, Input::Received { conn, bytes: &mut buffer });
        self.buffer = buffer;
        if let Some(client_index) = client {
            let filled = self.state.nodes[slot].workers[shard].has_filled_window;
            self.state.check_windows(client_index, filled);
        }
        self.wake_blocked_writer(conn_index, 1 - side);
        self.state.schedule_read(conn_index, side);
    }

    /// The client at the other end of a shard's socket.
    fn client_at(&self, conn_index: usize, side: usize) -> Option<usize> {
        self.state.model.client_of(conn_index).filter(|_| side == 1)
    }

    fn read_peer_messages(&mut self, slot: usize, shard: usize) {
        let shards = self.state.nodes[slot].workers.len();
        // A shard's own queue has the outputs of the storage thread.
        if shards == 1 && self.state.nodes[slot].workers[shard].peer_queues[shard].is_empty() {
            return;
        }
        let mut limit = match self.state.random.below(4) {
            0 => 1 + self.state.random.below(6) as usize,
            _ => 256,
        };
        while limit > 0 {
            let first = self.state.random.below(shards as u64) as usize;
            let peer_queues = &mut self.state.nodes[slot].workers[shard].peer_queues;
            let Some(from) = (0..shards).map(|n| (first + n) % shards).find(|from| !peer_queues[*from].is_empty())
            else {
                return;
            };
            let Some(message) = peer_queues[from].pop_front() else { return };
            self.state.nodes[slot].workers[shard].queued_bytes[from] -= message.weight();
            self.handle_input(slot, shard, Input::Peer { peer: ShardId(from as u16), message });
            limit -= 1;
        }
    }

    fn flush(&mut self, slot: usize, shard: usize) {
        for (conn_index, side) in std::mem::take(&mut self.state.nodes[slot].workers[shard].dirty) {
            self.write(slot, shard, conn_index, side);
        }
    }

    /// Writes as much as the socket takes, and tells the shard how much is left.
    pub(super) fn write(&mut self, slot: usize, shard: usize, conn_index: usize, side: usize) {
        let room = self.write_limit(conn_index, side);
        let State { connections, nodes, .. } = &mut self.state;
        let Some(socket) = connections[conn_index].ends[side].socket() else { return };
        let out = socket.write(room, &mut self.scratch, &mut nodes[slot].workers[shard].backlog);
        let conn = socket.id;
        let unsent = socket.send_queue.unsent();
        let blocked = socket.blocked;
        let fin = socket.send_queue.is_finished()
            && !std::mem::replace(&mut socket.fin_sent, socket.send_queue.is_finished());
        if !out.is_empty() {
            self.state.send(conn_index, side, Chunk::Data(out));
        }
        if fin {
            self.state.send(conn_index, side, Chunk::Fin);
        }
        if blocked && self.state.connections[conn_index].available_window(side) > 0 {
            // The write was cut at random, so the next one can follow at once.
            self.state.schedule_flush(conn_index, side);
        }
        if let Some(client_index) = self.client_at(conn_index, side) {
            self.state.record_write(client_index, unsent);
        }
        self.handle_input(slot, shard, Input::Flushed { conn, unsent });
    }

    /// How many bytes the next write may take. Some writes are shortened at random.
    fn write_limit(&mut self, conn_index: usize, side: usize) -> usize {
        let room = self.state.connections[conn_index].available_window(side);
        let between_nodes = self.state.connections[conn_index].route.is_some();
        let shortens_writes = self.state.plan.alone.as_ref().is_some_and(|workload| workload.cuts);
        if between_nodes && self.state.random.below(16) == 0 || shortens_writes && self.state.random.below(4) == 0 {
            return room.min(1 + self.state.random.below(300) as usize);
        }
        room
    }

    /// Updates the shard about the clients whose deadline has passed. It first gets their unread input and learns how much they
    /// have read, so that it does not time them out because of its own delay.
    fn poll_due_connections(&mut self, slot: usize, shard: usize) {
        let mut due = Vec::new();
        self.processes[slot][shard].due(self.state.local_time(slot), &mut due);
        for conn in due {
            let Some((conn_index, side)) = self.state.nodes[slot].workers[shard].find(conn) else { continue };
            while self.state.connections[conn_index].ends[side].socket().is_some_and(|socket| socket.is_readable()) {
                self.read_once(slot, shard, conn_index, side);
            }
            if self.state.connections[conn_index].ends[side]
                .socket()
                .is_some_and(|socket| socket.blocked || socket.dirty)
            {
                self.write(slot, shard, conn_index, side);
            }
            if let Some(client_index) = self.client_at(conn_index, side)
                && self.state.nodes[slot].workers[shard].find(conn).is_some()
            {
                let bytes = self.state.model.clients[client_index].flow.bytes_read;
                self.handle_input(slot, shard, Input::Taken { conn, bytes });
            }
        }
    }

    /// Tells the shard how much memory unsent bytes take, as long as there are any.
    fn report_backlog(&mut self, slot: usize, shard_index: usize) {
        let all: Vec<usize> =
            self.state.nodes[slot].workers.iter().map(|worker| worker.backlog_memory.bytes()).collect();
        let shard = all[shard_index];
        let max = all.iter().copied().max().unwrap_or_default();
        let node = all.iter().sum();
        if shard > 0 || self.processes[slot][shard_index].metrics().gauge(Gauge::Unsent) > 0 {
            if let Some(strict) = &mut self.state.model.strict {
                strict.exceeded_max_unsent |= node > strict.config.unsent_bytes_max;
            }
            self.handle_input(slot, shard_index, Input::Backlog { shard, most: max, node });
        }
    }
}

impl State {
    /// Parses the bytes that a node has queued for a client, and checks each response and frame against the model.
    pub(super) fn check_queued_bytes(&mut self, client_index: usize, bytes: &[u8]) {
        let is_opaque =
            self.model.clients[client_index].behavior.is_unchecked() || self.recorded.contains_key(&client_index);
        if is_opaque || self.is_history_client(client_index) || self.is_presence_client(client_index) {
            return;
        }
        self.model.clients[client_index].stream.feed(bytes);
        loop {
            let piece = match self.model.clients[client_index].stream.next(&mut self.inflate) {
                Err(reason) => {
                    return self
                        .model
                        .record_violation(format!("client {client_index} was sent malformed data: {reason}"));
                }
                Ok(None) => return,
                Ok(Some(piece)) => piece,
            };
            if self.model.strict.is_some() {
                self.model.clients[client_index].flow.expect(&piece);
                self.check_truncation(client_index, &piece);
            }
            match piece {
                Piece::Response(response) if response.status >= 200 || response.status == 101 => {
                    self.model.check_response(client_index, &response);
                }
                Piece::Response(_) => {}
                Piece::Frame(first, payload) => self.model.check_frame(client_index, first, &payload),
            }
        }
    }
}
