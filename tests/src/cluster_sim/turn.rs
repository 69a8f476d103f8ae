//! One iteration of a shard's event loop, in the same steps as on a real server.
//!
//! The shard gets its pending inputs, one read from each ready socket, some messages from its siblings, and a timeout if its
//! deadline has passed. Finally, each socket with queued bytes is written once.

use std::io::Read;

use wrs_core::host::{PeerMessage, perform};
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::invariants::must_be_read;
use wrs_core::unstable::metrics::Gauge;
use wrs_core::unstable::peer_message::{Mail, Order};

use super::model::{At, Why};
use super::net::Chunk;
use super::state::{Fact, Hands, State, shown};
use super::world::World;
use crate::kit::client::Piece;

/// How many timeouts a shard may ask for within a millisecond without any other input.
const TIMEOUTS_AT_ONCE_MAX: u32 = 500;

impl World {
    /// Gives a shard an input and performs its actions.
    pub(super) fn tell(&mut self, slot: usize, here: usize, input: Input<'_>) {
        let local = self.state.local(slot);
        let state = &mut self.state;
        state.model.at = At { tick: state.model.at.tick + 1, time: state.agenda.now() };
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
        state.digest.add(((slot * 64 + here) * 16 + kind) as u64);
        state.digest.add(size as u64);
        let (since, count) = &mut state.nodes[slot].desks[here].timeouts;
        if kind == 8 {
            if local.since(*since) > std::time::Duration::from_millis(1) {
                *since = local;
                *count = 0;
            }
            *count += 1;
            if *count > TIMEOUTS_AT_ONCE_MAX {
                state.model.break_off(format!("shard {here} of node {slot} is in a busy loop of timeouts"));
            }
        } else {
            *count = 0;
        }
        if let Input::Peer { peer, message: PeerMessage::Mail(Mail::Credit { bytes }) } = &input {
            state.credit(slot, here, usize::from(peer.0), *bytes);
        }
        if let Input::Peer { message: PeerMessage::Order(Order::Lease(until)), .. } = &input {
            let desk = &mut state.nodes[slot].desks[here];
            if desk.lease.replace(*until).is_some_and(|previous| previous <= local) {
                desk.renewed_late = state.agenda.now();
            }
        }
        state.nodes[slot].desks[here].has_filled = false;
        state.say(|| format!("#{} {slot}.{here} {}", state.model.at.tick, shown(&input)));
        self.processes[slot][here].handle(local, input, &mut self.actions);
        perform(&mut self.actions, &mut Hands { slot, shard: here, state });
        self.check_pauses(slot, here);
    }

    /// Invariant: no connection stays paused without a cause.
    fn check_pauses(&mut self, slot: usize, here: usize) {
        let shard = &self.processes[slot][here];
        let paused = &self.state.nodes[slot].desks[here].paused;
        if let Some(conn) = paused.iter().find(|conn| must_be_read(shard, **conn)) {
            self.state.model.break_off(format!("{conn:?} on shard {here} of node {slot} stays paused without a cause"));
        }
    }

    pub(super) fn turn(&mut self, slot: usize, run: u64, here: usize) {
        let now = self.state.now();
        if !self.is_run(slot, run) || self.state.nodes[slot].desks[here].turn_at != Some(now) {
            return;
        }
        if self.state.nodes[slot].paused.is_some_and(|until| until > now) {
            return;
        }
        self.state.nodes[slot].desks[here].turn_at = None;
        let late = self.state.nodes[slot].desks[here].late_until;
        if late > now {
            return self.state.wake_at(slot, here, late);
        }
        self.begin_turn(slot, here);
        let local = self.state.local(slot);
        if self.processes[slot][here].deadline().is_some_and(|at| at <= local) {
            if self.state.model.exact.is_some() {
                self.look_at_the_due(slot, here);
            }
            self.tell(slot, here, Input::Timeout);
        }
        self.flush(slot, here);
        if self.state.model.exact.is_some() {
            self.tell_backlog(slot, here);
        }
        if self.state.nodes[slot].desks.iter().all(|desk| desk.stopped) {
            return self.exit(slot);
        }
        let desk = &self.state.nodes[slot].desks[here];
        if desk.is_busy() {
            self.state.wake(slot, here);
        } else if let Some(at) = self.processes[slot][here].deadline().filter(|at| *at < Time::MAX) {
            let at = self.state.nodes[slot].clock.true_at(at.as_nanos());
            self.state.wake_at(slot, here, at.max(now + 1_000));
        }
    }

    /// The first half of an iteration, which passes the shard what has arrived.
    pub(super) fn begin_turn(&mut self, slot: usize, here: usize) {
        while let Some(fact) = self.state.nodes[slot].desks[here].facts.pop_front() {
            self.tell_fact(slot, here, fact);
        }
        self.read(slot, here);
        self.open_parcels(slot, here);
    }

    fn tell_fact(&mut self, slot: usize, here: usize, fact: Fact) {
        match fact {
            Fact::Linked { conn, from, dial } => self.tell(slot, here, Input::Linked { conn, from, dial }),
            Fact::Opened { conn, from } => self.tell(slot, here, Input::Opened { conn, from }),
            Fact::DialFailed(dial, why) => self.tell(slot, here, Input::DialFailed { dial, why }),
            Fact::Resolved(host, addresses) => self.tell(slot, here, Input::Resolved { host, addresses }),
            Fact::Persisted(record) => self.tell(slot, here, Input::Persisted { record }),
            Fact::PersistFailed(why) => self.tell(slot, here, Input::PersistFailed { why }),
            Fact::StorePaused(why) => self.tell(slot, here, Input::StorePaused { full: true, why }),
            Fact::Storing => self.tell(slot, here, Input::Storing),
            Fact::UrlAnswered(call, answer) => self.tell(slot, here, Input::UrlAnswered { call, answer }),
            Fact::Drain => self.tell(slot, here, Input::Drain),
        }
    }

    fn read(&mut self, slot: usize, here: usize) {
        let mut ready = std::mem::take(&mut self.state.nodes[slot].desks[here].ready);
        if ready.len() > 1 {
            let start = self.state.random.below(ready.len() as u64) as usize;
            ready.rotate_left(start);
        }
        for (wire, side) in ready {
            self.read_once(slot, here, wire, side);
        }
    }

    /// Reads a socket once.
    pub(super) fn read_once(&mut self, slot: usize, here: usize, wire: usize, side: usize) {
        let most = self.state.plan.config.read_buffer_bytes;
        let most = if self.state.random.below(8) == 0 {
            1 + self.state.random.below(most.min(200) as u64) as usize
        } else {
            most
        };
        let Some(sock) = self.state.wires[wire].ends[side].sock() else { return };
        sock.listed = false;
        let conn = sock.id;
        if sock.reset {
            if let Some(number) = self.client_at(wire, side) {
                self.state.model.end(number, Why::Left);
            }
            self.state.drop_end(wire, side, false);
            return self.tell(slot, here, Input::Closed { conn });
        }
        if !sock.is_readable() {
            return;
        }
        let count = most.min(sock.inbox.len());
        if count == 0 {
            sock.end_told = true;
            // An API client that half-closes still waits for its responses, so only a channel client counts as gone.
            if let Some(number) =
                self.client_at(wire, side).filter(|number| self.state.model.clients[*number].is_there())
            {
                self.state.model.end(number, Why::Left);
            }
            return self.tell(slot, here, Input::Ended { conn });
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        buffer.resize(count, 0);
        sock.inbox.read_exact(&mut buffer).expect("the inbox has at least this many bytes");
        let client = self.client_at(wire, side);
        if let Some(number) = client {
            self.state.digest.add_bytes(&buffer);
            self.state.model.at.tick += 1;
            self.state.model.deliver(number, count);
        }
        self.tell(slot, here, Input::Received { conn, bytes: &mut buffer });
        self.buffer = buffer;
        if let Some(number) = client {
            let filled = self.state.nodes[slot].desks[here].has_filled;
            self.state.check_windows(number, filled);
        }
        self.room_again(wire, 1 - side);
        self.state.list(wire, side);
    }

    /// The client at the other end of a shard's socket.
    fn client_at(&self, wire: usize, side: usize) -> Option<usize> {
        self.state.model.client_of(wire).filter(|_| side == 1)
    }

    fn open_parcels(&mut self, slot: usize, here: usize) {
        let shards = self.state.nodes[slot].desks.len();
        // A shard's own queue has the outputs of the storage thread.
        if shards == 1 && self.state.nodes[slot].desks[here].parcels[here].is_empty() {
            return;
        }
        let mut most = match self.state.random.below(4) {
            0 => 1 + self.state.random.below(6) as usize,
            _ => 256,
        };
        while most > 0 {
            let first = self.state.random.below(shards as u64) as usize;
            let parcels = &mut self.state.nodes[slot].desks[here].parcels;
            let Some(from) = (0..shards).map(|n| (first + n) % shards).find(|from| !parcels[*from].is_empty()) else {
                return;
            };
            let Some(message) = parcels[from].pop_front() else { return };
            self.state.nodes[slot].desks[here].waiting[from] -= message.data().unwrap_or(0);
            self.tell(slot, here, Input::Peer { peer: ShardId(from as u16), message });
            most -= 1;
        }
    }

    fn flush(&mut self, slot: usize, here: usize) {
        for (wire, side) in std::mem::take(&mut self.state.nodes[slot].desks[here].dirty) {
            self.write(slot, here, wire, side);
        }
    }

    /// Writes as much as the socket takes, and tells the shard how much is left.
    pub(super) fn write(&mut self, slot: usize, here: usize, wire: usize, side: usize) {
        let room = self.room_for_a_write(wire, side);
        let State { wires, nodes, .. } = &mut self.state;
        let Some(sock) = wires[wire].ends[side].sock() else { return };
        let out = sock.write(room, &mut self.scratch, &mut nodes[slot].desks[here].backlog);
        let conn = sock.id;
        let unsent = sock.line.unsent();
        let blocked = sock.blocked;
        let fin = sock.line.is_finished() && !std::mem::replace(&mut sock.fin_sent, sock.line.is_finished());
        if !out.is_empty() {
            self.state.send(wire, side, Chunk::Data(out));
        }
        if fin {
            self.state.send(wire, side, Chunk::Fin);
        }
        if blocked && self.state.wires[wire].room(side) > 0 {
            // The write was cut at random, so the next one can follow at once.
            self.state.mark(wire, side);
        }
        if let Some(number) = self.client_at(wire, side) {
            self.state.has_written(number, unsent);
        }
        self.tell(slot, here, Input::Flushed { conn, unsent });
    }

    /// How many bytes the next write may take. Some writes are shortened at random.
    fn room_for_a_write(&mut self, wire: usize, side: usize) -> usize {
        let room = self.state.wires[wire].room(side);
        let between_nodes = self.state.wires[wire].route.is_some();
        let cuts = self.state.plan.alone.as_ref().is_some_and(|alone| alone.cuts);
        if between_nodes && self.state.random.below(16) == 0 || cuts && self.state.random.below(4) == 0 {
            return room.min(1 + self.state.random.below(300) as usize);
        }
        room
    }

    /// Updates the shard about the clients whose deadline has passed. It first gets their unread input and learns how much they
    /// have read, so that it does not time them out because of its own delay.
    fn look_at_the_due(&mut self, slot: usize, here: usize) {
        let mut due = Vec::new();
        self.processes[slot][here].due(self.state.local(slot), &mut due);
        for conn in due {
            let Some((wire, side)) = self.state.nodes[slot].desks[here].find(conn) else { continue };
            while self.state.wires[wire].ends[side].sock().is_some_and(|sock| sock.is_readable()) {
                self.read_once(slot, here, wire, side);
            }
            if self.state.wires[wire].ends[side].sock().is_some_and(|sock| sock.blocked || sock.dirty) {
                self.write(slot, here, wire, side);
            }
            if let Some(number) = self.client_at(wire, side)
                && self.state.nodes[slot].desks[here].find(conn).is_some()
            {
                let bytes = self.state.model.clients[number].flow.taken;
                self.tell(slot, here, Input::Taken { conn, bytes });
            }
        }
    }

    /// Tells the shard how much memory unsent bytes take, as long as there are any.
    fn tell_backlog(&mut self, slot: usize, here: usize) {
        let all: Vec<usize> = self.state.nodes[slot].desks.iter().map(|desk| desk.held.bytes()).collect();
        let shard = all[here];
        let most = all.iter().copied().max().unwrap_or_default();
        let node = all.iter().sum();
        if shard > 0 || self.processes[slot][here].metrics().gauge(Gauge::Unsent) > 0 {
            if let Some(exact) = &mut self.state.model.exact {
                exact.crowded |= node > exact.config.unsent_bytes_max;
            }
            self.tell(slot, here, Input::Backlog { shard, most, node });
        }
    }
}

impl State {
    /// Parses the bytes that a node has queued for a client, and checks each response and frame against the model.
    pub(super) fn queued(&mut self, number: usize, bytes: &[u8]) {
        let is_opaque = self.model.clients[number].program.is_opaque() || self.recorded.contains_key(&number);
        if is_opaque || self.is_kepts(number) || self.is_presents(number) {
            return;
        }
        self.model.clients[number].stream.feed(bytes);
        loop {
            let piece = match self.model.clients[number].stream.next(&mut self.inflate) {
                Err(why) => return self.model.break_off(format!("client {number} was sent malformed data: {why}")),
                Ok(None) => return,
                Ok(Some(piece)) => piece,
            };
            if self.model.exact.is_some() {
                self.model.clients[number].flow.expect(&piece);
                self.check_what_is_kept(number, &piece);
            }
            match piece {
                Piece::Answer(response) if response.status >= 200 || response.status == 101 => {
                    self.model.answered(number, &response);
                }
                Piece::Answer(_) => {}
                Piece::Frame(first, payload) => self.model.frame(number, first, &payload),
            }
        }
    }
}
