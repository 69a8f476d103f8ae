//! Checks of a node's sockets, queues and metrics. Some hold at every step, others only when the node is quiescent.
//!
//! The checks of credit, flow control and send buffers also run in clusters. The others need a single node without faults.

use std::time::Duration;

use wrs_core::unstable::metrics::Gauge;

use super::super::flow::nanos;
use super::super::model::{Model, Want};
use super::super::state::State;
use super::super::world::World;
use crate::kit::client::Piece;
use crate::sim::{MILLI, SECOND};

/// How long after its deadline a node may still be waiting for a client, in nanoseconds.
const SLACK: u64 = 3 * SECOND;
/// How many bytes, in addition to one message, may stay queued when a slow client is closed.
const KEPT_BESIDE_A_MESSAGE: usize = 300;

impl State {
    /// Records credit from a sibling. Invariant: a shard is never credited more than it has sent.
    pub fn credit(&mut self, slot: usize, shard: usize, from: usize, bytes: usize) {
        let owed = &mut self.nodes[slot].desks[shard].owed[from];
        match owed.checked_sub(bytes) {
            Some(left) => *owed = left,
            None => {
                let what =
                    format!("shard {shard} of node {slot} got credit for {bytes} bytes, but had only {owed} in flight");
                self.model.break_off(what);
            }
        }
    }

    /// Invariant: if a read from a client fills the window to another shard, the node pauses that client.
    pub fn check_windows(&mut self, number: usize, filled: bool) {
        let client = &self.model.clients[number];
        let (is_there, wire) = (client.is_there(), client.wire);
        if filled && is_there && self.wires[wire].ends[1].sock().is_some_and(|sock| sock.reads) {
            self.model.break_off(format!("client {number} filled a sibling's window, but was not paused"));
        }
    }

    /// Records a write that has left `unsent` bytes. Invariant: a client's backlog exceeds `send-buffer` by no more than what was
    /// queued since the previous write.
    pub fn has_written(&mut self, number: usize, unsent: usize) {
        let now = self.now();
        let most = self.plan.config.send_buffer_bytes_max;
        let client = &mut self.model.clients[number];
        let new = client.flow.since_flush;
        client.flow.flush(now, unsent);
        if client.is_there() && unsent > most + new {
            self.model.break_off(format!(
                "client {number} exceeds its send buffer: {unsent} bytes unsent, {new} from this iteration"
            ));
        }
    }

    /// Invariant: when a slow client is closed with 1013, everything after the partly written frame is dropped.
    pub fn check_what_is_kept(&mut self, number: usize, piece: &Piece) {
        let Piece::Frame(0x88, payload) = piece else { return };
        let wire = self.model.clients[number].wire;
        let kept = self.wires[wire].ends[1].sock().map_or(0, |sock| sock.line.unsent());
        let most = self.plan.config.message_bytes_max + KEPT_BESIDE_A_MESSAGE;
        if payload.starts_with(&1013u16.to_be_bytes()) && kept > most {
            self.model.break_off(format!("slow client {number} was closed, but {kept} bytes are still queued for it"));
        }
    }

    /// Called when a drain times out. Invariant: no well-behaved client is still connected to that shard.
    pub fn check_who_holds_up(&mut self, slot: usize, shard: usize) {
        let State { model, wires, .. } = self;
        let polite = model.clients.iter().position(|client| {
            let whole = client.is_prompt() && !client.program.dawdles && !client.program.is_opaque();
            whole && wires[client.wire].ends[1].place() == Some((slot, shard))
        });
        if let Some(number) = polite.filter(|_| model.exact.is_some()) {
            model.break_off(format!("the drain timed out while well-behaved client {number} was still connected"));
        }
    }
}

impl Model {
    /// Invariant: a node does not close a socket while its client is reading fast enough.
    pub fn check_cut(&mut self, number: usize, unsent: usize) {
        let Some(exact) = self.exact.as_ref().filter(|exact| !exact.may_break_off(self.at.time)) else { return };
        let now = self.at.time;
        let client = &self.clients[number];
        let time = exact.config.keepalive_timeout;
        let least = exact.config.answer_bytes_min();
        let is_user = client.program.is_user();
        let kept_up = client.flow.taking.as_ref().is_some_and(|taking| taking.kept_up(now, time, least));
        let drips = client.flow.taking.as_ref().is_some_and(|taking| taking.lasts(now, time) && !kept_up);
        let moves = now.saturating_sub(client.flow.flushed) < 100 * MILLI && !drips && client.is_prompt();
        let polite = !client.program.dawdles && (!client.fin || is_user);
        if moves && unsent > 0 && polite {
            self.break_off(format!("client {number} was closed with {unsent} bytes unsent although it is reading"));
        } else if kept_up && is_user && !client.late {
            self.break_off(format!("client {number} was closed while it read a response fast enough"));
        }
    }
}

impl World {
    /// Checks the invariants that hold on a quiescent node. No client is paused without a cause, waits for a response, or is still connected
    /// after it should have been closed. The queues between shards are bounded, and the gauges are exact.
    pub(super) fn check(&mut self) {
        self.state.model.settle();
        for number in 0..self.state.model.clients.len() {
            if let Err(why) = self.check_client(number) {
                return self.state.model.break_off(format!("client {number} {why}"));
            }
        }
        self.check_queues();
        self.check_gauges();
    }

    fn check_client(&mut self, number: usize) -> Result<(), String> {
        let State { model, wires, .. } = &mut self.state;
        let (Some(exact), client) = (&model.exact, &model.clients[number]) else { return Ok(()) };
        let Some(sock) = wires[client.wire].ends[1].sock() else { return Ok(()) };
        let config = &exact.config;
        let now = model.at.time;
        let flow = &client.flow;
        let is_there = client.is_there();
        let is_prompt = client.is_prompt();
        let rated = is_there && exact.rates();
        let clogged = !is_there && !is_prompt;
        if !sock.reads && !rated && !clogged {
            return Err("is paused without a cause".to_owned());
        }
        if let Some(asked) = model.waits_for(number).filter(|_| is_prompt && !rated) {
            return Err(format!("has no response to {:?}", asked.want));
        }
        let time = config.keepalive_timeout;
        let least = config.answer_bytes_min();
        // After a stall, a node gives each client its full timeout again.
        let since = now.saturating_sub(nanos(time) + SLACK);
        let drips = flow.taking.as_ref().is_some_and(|taking| !taking.keeps_up(since, time, least));
        if drips && client.seated.is_none() && !client.program.is_opaque() {
            return Err("reads a response too slowly, but is still connected".to_owned());
        }
        // The same applies to pings. A client with a backlog may also be slow to send its pong.
        let patience = if flow.unsent > 0 { config.keepalive_timeout } else { Duration::ZERO };
        let silence = now.saturating_sub(client.heard.max(flow.read));
        let lost = config.ping_interval.is_some_and(|ping| silence >= nanos(ping * 4 + patience) + SLACK);
        if is_there && lost && !exact.rates() {
            return Err(format!("has been silent for {} ms, but is still connected", silence / MILLI));
        }
        if is_there && !client.faults.is_empty() && sock.inbox.is_empty() && !rated {
            return Err(format!("should have been closed with one of {:?}", client.faults));
        }
        if is_there && flow.unsent > config.send_buffer_bytes_max {
            return Err(format!("exceeds its send buffer with {} bytes, but is still connected", flow.unsent));
        }
        if is_there && client.channel.is_some_and(|at| model.channels[at].gone.is_some()) {
            return Err("is still connected to a deleted channel".to_owned());
        }
        Ok(())
    }

    fn check_queues(&mut self) {
        let plan = &self.state.plan;
        let desks = &self.state.nodes[0].desks;
        // Once its window is full, a shard may still forward one read from each socket, and the messages that awaited a
        // round-robin assignment. Between shards, a message counts for up to 128 bytes more than its length.
        let read = plan.config.read_buffer_bytes.min(70_000) * 24 + plan.config.message_bytes_max + 512;
        let bound = (plan.config.peer_window_bytes + plan.conns_max * read) * desks.len().max(2);
        let most = desks.iter().map(|desk| desk.most_waiting).max().unwrap_or(0);
        if most > bound {
            self.state
                .model
                .break_off(format!("{most} bytes were queued between two shards, above the bound of {bound}"));
        }
    }

    fn check_gauges(&mut self) {
        for (here, shard) in self.processes[0].iter().enumerate() {
            let of = |gauge| shard.metrics().gauge(gauge) as usize;
            // Count all accepted sockets, because the node also connects to itself when it polls its domain.
            let accepted =
                || self.state.nodes[0].desks[here].slab.iter().filter_map(|(_, at)| *at).filter(|at| at.1 == 1);
            let model = &self.state.model;
            let is_there = |wire| model.client_of(wire).is_some_and(|number| model.clients[number].is_there());
            let there = (accepted().filter(|(wire, _)| is_there(*wire)).count(), accepted().count());
            let told = (of(Gauge::Clients), of(Gauge::Connections));
            if told != there {
                let what =
                    format!("the gauges (clients, connections) of shard {here} are {told:?}, expected {there:?}");
                return self.state.model.break_off(what);
            }
        }
    }

    /// Invariant: a stopped node has no client socket, listener or client memory left, and no timer except for a channel's
    /// expiry.
    pub fn check_end(&mut self, slot: usize) {
        if self.state.model.exact.is_none() {
            return;
        }
        let desks = &self.state.nodes[slot].desks;
        if desks.iter().any(|desk| desk.listening) {
            self.state.model.break_off("a stopped shard is still listening".to_owned());
        }
        let mut open =
            desks.iter().flat_map(|desk| &desk.slab).filter_map(|(_, at)| self.state.model.client_of(at.as_ref()?.0));
        if let Some(number) = open.next() {
            self.state.model.break_off(format!("client {number} is still connected after the node has stopped"));
        }
        let charged = self.client_memory[slot].used();
        if charged > 0 {
            self.state.model.break_off(format!("{charged} bytes of client memory are charged without a client"));
        }
        let counts = |want: &Want| matches!(want, Want::Create(..));
        let asked = self.state.model.clients.iter().flat_map(|client| &client.asked).any(|asked| counts(&asked.want));
        let counts =
            self.state.model.channels.iter().any(|channel| channel.gone.is_none() && channel.timeout.is_some());
        let timer = self.processes[slot].iter().find_map(wrs_core::shard::Shard::deadline);
        if let Some(timer) = timer.filter(|_| !asked && !counts) {
            self.state.model.break_off(format!("a stopped shard still has a timer at {timer:?}"));
        }
    }
}
