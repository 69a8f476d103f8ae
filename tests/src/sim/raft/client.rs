//! The client workload and the checks of its responses. Clients send reads, and retry each write until it is
//! acknowledged.

use wrs_raft::{Input, NodeId, ReadToken, Ticket};

use super::app::{Command, KEYS};
use super::history::{Attempt, ProposalOutcome};
use super::linearizability::PendingWrite;
use super::node::State;
use super::plan::NODES;
use super::world::{Event, World};

/// The first ticket that is reserved for the operator's membership changes.
pub(crate) const OPERATOR_TICKET: u64 = 1 << 40;
/// The client id of proposals that no client waits for.
pub(crate) const NO_CLIENT: u8 = u8::MAX;

/// Disabling this name in a spec turns off the linearizability checks that use log positions. The search in
/// `linearizability` must then find the same violations by itself.
const WITNESS: &str = "witness";

/// A client, which has at most one request in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    sequence: u32,
    /// Increases whenever the client's timer is set, which invalidates earlier timers.
    timer_id: u64,
    waiting: Option<Waiting>,
    /// The slot of the node to contact next.
    hint: usize,
    /// Whether `hint` was set after a rejection. Otherwise the request has timed out, and the retry picks a random
    /// node.
    is_redirected: bool,
}

#[derive(Clone, Copy, Debug)]
enum Waiting {
    Write { floor: u64, key: u8, pending: PendingWrite },
    Read { token: u64 },
}

/// A read request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    client: usize,
    /// The highest log position that had been acknowledged when the read began.
    floor: u64,
    /// The logical time at which the read began, for the linearizability check.
    from: u64,
    is_complete: bool,
}

impl World {
    /// Handles a client's timer: retries a pending write, abandons a pending read, or starts a new request.
    pub(super) fn on_client_timer(&mut self, client_id: usize, timer_id: u64) {
        if self.clients[client_id].timer_id != timer_id {
            return;
        }
        let waiting = self.clients[client_id].waiting;
        match waiting {
            Some(Waiting::Write { .. }) => {
                if !std::mem::take(&mut self.clients[client_id].is_redirected) {
                    self.clients[client_id].hint = self.workload_random.below(NODES as u64) as usize;
                }
                self.try_write(client_id);
            }
            Some(Waiting::Read { .. }) => {
                self.clients[client_id].hint = self.workload_random.below(NODES as u64) as usize;
                self.clients[client_id].waiting = None;
                self.set_client_timer(client_id, self.plan.think_mean);
            }
            None if self.clients_stopped => {}
            None => self.start_request(client_id),
        }
    }

    fn start_request(&mut self, client_id: usize) {
        let floor = self.history.positions.begin();
        if self.workload_random.chance(self.plan.read_ppm) {
            self.start_read(client_id, floor);
        } else {
            let key = self.workload_random.below(KEYS as u64) as u8;
            self.clients[client_id].sequence += 1;
            let pending = self.history.operations.write(key, client_id as u8, self.clients[client_id].sequence);
            self.clients[client_id].waiting = Some(Waiting::Write { floor, key, pending });
            self.try_write(client_id);
        }
    }

    /// Sets the client's timer to a random delay with the mean `delay`.
    fn set_client_timer(&mut self, client_id: usize, delay: u64) {
        let delay = self.workload_random.exponential(delay);
        self.clients[client_id].timer_id += 1;
        let timer_id = self.clients[client_id].timer_id;
        self.agenda.after(delay, Event::Client { client: client_id, timer_id });
    }

    /// Returns the slot of the node to contact: the client's hint, or the next node that is running.
    fn target_slot(&self, client_id: usize) -> Option<usize> {
        let hint = self.clients[client_id].hint;
        (0..NODES).map(|step| (hint + step) % NODES).find(|slot| self.nodes[*slot].is_alive())
    }

    fn try_write(&mut self, client_id: usize) {
        self.set_client_timer(client_id, self.plan.election_timeout * 2);
        let Some(slot) = self.target_slot(client_id) else { return };
        let Some(Waiting::Write { key, .. }) = self.clients[client_id].waiting else { return };
        let sequence = self.clients[client_id].sequence;
        let attempt = self.record_attempt(slot, client_id as u8, sequence, 1);
        let size = self.workload_random.below(self.plan.payload_max + 1) as usize;
        let payload = Command { attempt, client: client_id as u8, key, sequence }.encode(size);
        self.handle_input(slot, Input::Propose { ticket: Ticket(attempt), payload });
    }

    /// Records an attempt to propose, and returns its number.
    fn record_attempt(&mut self, slot: usize, client: u8, sequence: u32, entries: u32) -> u64 {
        let node = (slot, self.nodes[slot].boot);
        let attempt = Attempt {
            outcome: ProposalOutcome::Pending,
            committed_at: 0,
            accepted_at: 0,
            forwarded: false,
            committed_entries: 0,
            entries,
            client,
            sequence,
            node,
        };
        self.history.attempts.push(attempt);
        self.history.attempts.len() as u64 - 1
    }

    /// Proposes a batch of `count` entries that no client waits for.
    pub(super) fn burst(&mut self, slot: usize, count: u32, bytes: u64) {
        let attempt = self.record_attempt(slot, NO_CLIENT, 0, count);
        let command = Command { attempt, client: NO_CLIENT, key: 0, sequence: 0 };
        let payloads = (0..count).map(|_| command.encode(bytes as usize)).collect();
        self.handle_input(slot, Input::ProposeMany { ticket: Ticket(attempt), payloads });
    }

    fn start_read(&mut self, client_id: usize, floor: u64) {
        self.set_client_timer(client_id, self.plan.election_timeout * 2);
        let Some(slot) = self.target_slot(client_id) else { return };
        let token = self.read_requests.len() as u64;
        let from = self.history.operations.begin();
        self.read_requests.push(ReadRequest { client: client_id, floor, from, is_complete: false });
        self.clients[client_id].waiting = Some(Waiting::Read { token });
        self.handle_input(slot, Input::Read { token: ReadToken(token) });
    }

    /// Serves the reads whose index the application has reached.
    pub(super) fn serve_reads(&mut self, slot: usize) {
        let applied = self.nodes[slot].app.applied;
        let mut position = 0;
        while let Some((token, index)) = self.nodes[slot].reads.get(position).copied() {
            if index > applied && !fault!(ReadsServedEarly) {
                position += 1;
                continue;
            }
            self.nodes[slot].reads.swap_remove(position);
            self.complete_read(slot, token, index, applied);
        }
    }

    /// Completes a read. Each read gets one response, and its index must cover everything that was acknowledged before
    /// it began.
    fn complete_read(&mut self, slot: usize, token: u64, index: u64, applied: u64) {
        let Some(request) = self.read_requests.get_mut(token as usize) else { return };
        let ReadRequest { client, floor, from, is_complete } =
            std::mem::replace(request, ReadRequest { is_complete: true, ..*request });
        if is_complete {
            return self.fail("a read has one response", format!("read {token} at node {}", slot + 1));
        }
        self.history.operations.record_read((token % KEYS as u64) as u8, from, &self.nodes[slot].app);
        if !self.history.positions.read(floor, index) && !self.spec.is_off(WITNESS) {
            let detail =
                format!("node {} reads at {index}, but {floor} was acknowledged before the read began", slot + 1);
            return self.fail("reads are linearizable", detail);
        }
        // The client sees the application's state, which may be newer than the read index.
        let _ = self.history.positions.read(floor, applied);
        self.coverage.hit("reads");
        if self.waits_for(client, token) {
            self.clients[client].waiting = None;
            self.set_client_timer(client, self.plan.think_mean);
        }
    }

    fn waits_for(&self, client: usize, token: u64) -> bool {
        let waiting = self.clients.get(client).and_then(|client| client.waiting);
        matches!(waiting, Some(Waiting::Read { token: awaited }) if awaited == token)
    }

    /// Sends a read to every other node that considers itself the leader. A write has just been acknowledged, so a
    /// deposed leader that served the read would return stale data.
    fn read_from_other_leaders(&mut self, acknowledged_by: usize) {
        if self.plan.read_ppm == 0 || self.healing {
            return;
        }
        for slot in (0..NODES).filter(|slot| *slot != acknowledged_by) {
            let node = &self.nodes[slot];
            if node.is_leader() && node.state == State::Up {
                self.start_probe_read(slot);
                self.coverage.hit("deposed leaders asked");
            }
        }
    }

    /// Starts a read that no client waits for.
    pub(super) fn start_probe_read(&mut self, slot: usize) {
        let floor = self.history.positions.begin();
        let token = self.read_requests.len() as u64;
        let from = self.history.operations.begin();
        self.read_requests.push(ReadRequest { client: usize::MAX, floor, from, is_complete: false });
        self.inputs.push_back((slot, self.nodes[slot].boot, Input::Read { token: ReadToken(token) }));
    }

    /// Handles a failed read. It must not have had a response before.
    pub(super) fn on_read_failed(&mut self, token: u64) {
        let Some(request) = self.read_requests.get_mut(token as usize) else { return };
        let ReadRequest { client, is_complete, .. } =
            std::mem::replace(request, ReadRequest { is_complete: true, ..*request });
        if is_complete {
            return self.fail("a read has one response", format!("read {token} fails after it had a response"));
        }
        // Permitted by docs/spec/cluster.md#when-the-network-fails: a request fails without a leader.
        self.coverage.hit("reads failed");
        if self.waits_for(client, token) {
            self.clients[client].waiting = None;
            self.clients[client].hint = self.workload_random.below(NODES as u64) as usize;
            self.set_client_timer(client, self.plan.think_mean);
        }
    }

    /// Handles the report that a proposal was committed at `first..=last`.
    ///
    /// A proposal has only one reported outcome, and must really be committed at those indexes. A write must take
    /// effect after everything that was acknowledged before it began.
    pub(super) fn on_committed(&mut self, slot: usize, ticket: u64, first: u64, last: u64) {
        let Some(attempt) = self.history.attempts.get_mut(ticket as usize) else { return };
        let before = *attempt;
        attempt.outcome = ProposalOutcome::Committed;
        if before.outcome != ProposalOutcome::Pending {
            return self.fail("an outcome is reported once", format!("proposal {ticket} was {:?}", before.outcome));
        }
        let position = (before.accepted_at, before.committed_at, u64::from(before.entries));
        if position != (first, first, last + 1 - first) || last > self.history.committed.last() {
            let detail = format!(
                "node {}: proposal {ticket} was reported at {first}, but is at {}",
                slot + 1,
                before.committed_at
            );
            return self.fail("entries reported as committed are committed", detail);
        }
        let client = usize::from(before.client);
        let Some(Waiting::Write { floor, pending, .. }) = self.clients.get(client).and_then(|client| client.waiting)
        else {
            return;
        };
        if self.clients[client].sequence != before.sequence {
            return;
        }
        let effect = self.history.effects[client].get(before.sequence as usize - 1).copied().unwrap_or(0);
        self.history.operations.complete_write(pending);
        if !self.history.positions.write(floor, effect) && !self.spec.is_off(WITNESS) {
            let detail = format!("a write took effect at {effect}, but {floor} was acknowledged before it began");
            return self.fail("writes are linearizable", detail);
        }
        self.clients[client].waiting = None;
        self.clients[client].hint = slot;
        self.set_client_timer(client, self.plan.think_mean);
        self.read_from_other_leaders(slot);
    }

    /// Handles the report that a proposal has failed, or that its outcome is unknown.
    ///
    /// A proposal has only one reported outcome, and one that is reported as failed must not be committed.
    pub(super) fn on_not_committed(
        &mut self,
        ticket: u64,
        outcome: ProposalOutcome,
        forwarded: bool,
        hint: Option<NodeId>,
    ) {
        let Some(attempt) = self.history.attempts.get_mut(ticket as usize) else { return };
        let before = *attempt;
        attempt.outcome = outcome;
        attempt.forwarded |= forwarded;
        if before.outcome != ProposalOutcome::Pending {
            return self.fail("an outcome is reported once", format!("proposal {ticket} was {:?}", before.outcome));
        }
        // Permitted by docs/errors.md#status-codes: a change with an unknown outcome may be committed.
        if outcome == ProposalOutcome::Failed && before.committed_at != 0 {
            let detail =
                format!("proposal {ticket} is committed at {} and was reported as failed", before.committed_at);
            return self.fail("a failed proposal stays failed", detail);
        }
        let client = usize::from(before.client);
        let waits = self.clients.get(client).is_some_and(|client| client.sequence == before.sequence);
        if waits
            && outcome == ProposalOutcome::Failed
            && matches!(self.clients[client].waiting, Some(Waiting::Write { .. }))
        {
            let next = hint.map(|node| node.0 as usize - 1);
            let next = next.unwrap_or_else(|| self.workload_random.below(NODES as u64) as usize);
            self.clients[client].hint = next;
            self.clients[client].is_redirected = true;
            self.set_client_timer(client, self.plan.think_mean + self.plan.election_timeout / 20);
        }
    }
}
