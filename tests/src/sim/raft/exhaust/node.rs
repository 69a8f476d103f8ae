//! One node in the exhaustive search: its state machine and disk, its crashes, and the invariants that involve no other
//! node.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;
use wrs_raft::{
    Action, Body, Boot, ClusterId, Config, Entry, HardState, Incarnation, Index, Input, Message, NodeId, Progress,
    Raft, Record, Role, SnapshotMeta, Time,
};

use super::NODES;

/// The index of the bootstrap entry. Every node has it in its initial snapshot, so it is in no log.
pub(super) const BOOTSTRAP_INDEX: Index = 1;

/// A node: its state machine and its disk.
#[derive(Clone)]
pub(super) struct NodeState {
    pub(super) id: usize,
    pub(super) machine: Raft,
    /// Records that are not durable yet.
    pub(super) pending: Vec<Record>,
    pub(super) hard: HardState,
    pub(super) durable: Vec<Entry>,
    /// The number of restarts.
    pub(super) boot: u8,
    /// Whether it may still crash.
    pub(super) can_crash: bool,
}

fn config(id: usize) -> Config {
    let mut config = Config::new(NodeId(id as u64 + 1));
    config.pre_vote = false;
    config.check_quorum = false;
    config.apply_at_once = true;
    config
}

fn snapshot() -> SnapshotMeta {
    Boot::found((1..=NODES as u64).map(NodeId)).snapshot
}

pub(super) fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

impl NodeState {
    pub(super) fn new(id: usize, hard: HardState, durable: Vec<Entry>) -> NodeState {
        let boot =
            Boot { hard, snapshot: snapshot(), entries: durable.clone(), applied: BOOTSTRAP_INDEX, ..Boot::default() };
        let machine = Raft::new(config(id), boot, Time::ZERO).unwrap();
        NodeState { id, machine, pending: Vec::new(), hard, durable, boot: 0, can_crash: true }
    }

    /// A hash of the node's state that ignores ids, its disk and its knowledge of peers.
    pub(super) fn outline(&self) -> u64 {
        let (machine, log) = (&self.machine, self.machine.log());
        let terms: Vec<_> = (BOOTSTRAP_INDEX..=log.last_index()).map(|index| log.term(index)).collect();
        let voted = machine.vote().map(|node| index_of(node) == self.id);
        digest_of(&(machine.role() as u8, machine.term(), voted, terms, log.committed(), self.boot))
    }

    /// A hash of the node's state and disk that is the same under every permutation of ids.
    pub(super) fn shape(&self) -> u64 {
        let disk = (self.pending.len(), self.hard.term, self.hard.commit, self.durable.len());
        digest_of(&(self.outline(), disk, self.machine.log().stable(), self.can_crash))
    }

    /// A hash of everything that determines the node's future behaviour. With `reduced`, it omits leader state that has
    /// no effect.
    pub(super) fn digest(&mut self, reduced: bool) -> u64 {
        // Time stands still, so the randomized election timeout has no effect.
        self.machine.set_election_timeout(Duration::ZERO);
        let NodeState { id, machine, pending, hard, durable, boot, can_crash } = self;
        // Omit record ids, which follow from the position in the queue.
        let queue: Vec<_> = pending.iter().map(|record| (record.sync, record.hard, &record.entries)).collect();
        if reduced && machine.role() == Role::Leader {
            return digest_of(&(id, leader_digest(machine), queue, hard, durable, boot, can_crash));
        }
        digest_of(&(id, &*machine, queue, hard, durable, boot, can_crash))
    }

    /// Makes a record durable. The durable term must not decrease, and the vote must not change within a term.
    pub(super) fn make_durable(&mut self, record: &Record) -> Result<(), String> {
        if let Some(hard) = record.hard {
            let known = self.hard;
            let changed = hard.term == known.term && known.vote.is_some() && hard.vote != known.vote;
            if hard.term < known.term || changed {
                return Err(format!("node {} lowers its term or changes its vote: {known:?}, {hard:?}", self.id + 1));
            }
            self.hard = hard;
        }
        if let Some(first) = record.entries.first() {
            self.durable.retain(|entry| entry.index < first.index);
            self.durable.extend(record.entries.iter().cloned());
        }
        Ok(())
    }

    /// Marks the node as unable to crash, and discards the state that only a restart would read.
    pub(super) fn disable_crashes(&mut self) {
        self.can_crash = false;
        self.pending.retain(|record| record.sync);
        self.hard.commit = 0;
    }

    /// Whether the only change since `before` is a duplicate of a message that already waits for a write.
    pub(super) fn only_queued_duplicate(&self, before: &NodeState) -> bool {
        let waiting: Vec<&Message> = self.machine.held().map(|(_, message)| message).collect();
        let Some((newest, others)) = waiting.split_last() else { return false };
        let (now, then) = (self.machine.status(), before.machine.status());
        let same = (now.term, now.vote, now.role, now.leader, now.last_index, now.last_term, now.stable, now.commit)
            == (
                then.term,
                then.vote,
                then.role,
                then.leader,
                then.last_index,
                then.last_term,
                then.stable,
                then.commit,
            );
        same && now.progress == then.progress
            && self.pending.len() == before.pending.len()
            && now.messages_held == then.messages_held + 1
            && others.contains(newest)
    }

    pub(super) fn has_write(&self) -> bool {
        self.pending.iter().any(|record| record.sync)
    }

    /// The term and payload of the entry at `index`.
    pub(super) fn entry(&self, index: Index) -> Option<(u64, Bytes)> {
        match index {
            BOOTSTRAP_INDEX => Some((1, Bytes::new())),
            _ => self.machine.log().entry(index).map(|entry| (entry.term, entry.payload.clone())),
        }
    }

    /// Passes an input to the state machine, and returns the messages that it sends. It must not stop with a fatal
    /// error.
    pub(super) fn handle_input(&mut self, input: Input) -> Result<Vec<Message>, String> {
        let (mut actions, mut sent) = (Vec::new(), Vec::new());
        self.machine.handle(Time::ZERO, input, &mut actions);
        for action in actions {
            match action {
                Action::Send(message) => {
                    self.check_promise(&message)?;
                    sent.push(message);
                }
                Action::Persist(record) if self.can_crash || record.sync => self.pending.push(record),
                Action::Fatal(fatal) => return Err(format!("node {}: {fatal}", self.id + 1)),
                _ => {}
            }
        }
        Ok(sent)
    }

    /// Checks that a vote, a vote request or an acknowledgement is sent only after the state that it promises is
    /// durable.
    pub(super) fn check_promise(&self, message: &Message) -> Result<(), String> {
        let is_durable = match message.body {
            Body::Appended { index } if message.term == self.machine.term() => {
                let durable_term =
                    |index| self.durable.iter().find(|entry| entry.index == index).map(|entry| entry.term);
                (BOOTSTRAP_INDEX + 1..=index)
                    .all(|index| durable_term(index).is_some() && durable_term(index) == self.machine.log().term(index))
            }
            Body::VoteReply { granted: true } => self.hard.term == message.term && self.hard.vote == Some(message.to),
            Body::Vote { .. } => self.hard.term == message.term && self.hard.vote == Some(message.from),
            _ => true,
        };
        if is_durable { Ok(()) } else { Err(format!("node {} sends before it is durable: {message:?}", self.id + 1)) }
    }

    /// Checks that a leader counts replicas only to commit entries of its own term (figure 8 of the Raft paper).
    pub(super) fn check_commit(&self, before: &NodeState) -> Result<(), String> {
        let (machine, commit) = (&self.machine, self.machine.log().committed());
        let counted = machine.role() == Role::Leader && commit > before.machine.log().committed();
        if counted && machine.log().term(commit) != Some(machine.term()) {
            return Err(format!("node {} commits {commit}, of an earlier term, by counting", self.id + 1));
        }
        Ok(())
    }

    /// Completes the oldest write that requires a sync, together with all earlier writes.
    pub(super) fn persist(&mut self) -> Result<Vec<Message>, String> {
        let Some(at) = self.pending.iter().position(|record| record.sync) else { return Ok(Vec::new()) };
        let records: Vec<Record> = self.pending.drain(..=at).collect();
        for record in &records {
            self.make_durable(record)?;
        }
        if !self.can_crash {
            self.hard.commit = 0;
        }
        let Some(record) = records.last().map(|record| record.id) else { return Ok(Vec::new()) };
        self.handle_input(Input::Persisted { record })
    }

    /// Returns the possible nodes after a crash: one for each prefix of the pending records, up to a length of `max`.
    pub(super) fn after_crash(&self, max: usize) -> Result<Vec<NodeState>, String> {
        let mut disk = self.clone();
        let mut restarted: Vec<NodeState> = Vec::new();
        for surviving in 0..=max.min(self.pending.len()) {
            if let Some(record) = surviving.checked_sub(1).and_then(|at| self.pending.get(at)) {
                disk.make_durable(record)?;
            }
            let mut fresh = NodeState::new(self.id, disk.hard, disk.durable.clone());
            fresh.boot = self.boot + 1;
            restarted.push(fresh);
        }
        Ok(restarted)
    }
}

/// Hashes the observable state that determines a leader's future behaviour. The rest is derived from it, or is equal
/// for all leaders in this search.
///
/// Appends in flight are omitted, because their limit exceeds the number of entries. A peer's recent activity is
/// omitted unless that peer would be sent a snapshot.
fn leader_digest(machine: &Raft) -> u64 {
    let (log, own) = (machine.log(), machine.config().id);
    let entries: Vec<_> = (BOOTSTRAP_INDEX + 1..=log.last_index()).map(|index| log.entry(index)).collect();
    let peers = machine.progress().iter().filter(|(id, _)| *id != own);
    let peers: Vec<_> = peers
        .map(|(id, peer)| {
            let Progress { matched, next, sent_commit, state, pending_snapshot, recent_active, paused, .. } = peer;
            let snapshot = *next <= BOOTSTRAP_INDEX && *recent_active;
            (id, (matched, next, sent_commit), state, pending_snapshot, snapshot, paused)
        })
        .collect();
    let held: Vec<&Message> = machine.held().map(|(_, message)| message).collect();
    let hard = (machine.term(), machine.vote(), log.committed());
    digest_of(&(hard, machine.role(), machine.leader(), entries, log.stable(), log.applied(), peers, held))
}

/// Builds a proposal as if the next node had forwarded it, so that the leader keeps no ticket for it.
pub(super) fn proposal(leader: &NodeState) -> Message {
    let term = leader.machine.term();
    Message {
        cluster: ClusterId(0),
        from: NodeId(((leader.id + 1) % NODES) as u64 + 1),
        incarnation: Incarnation(0),
        to: NodeId(leader.id as u64 + 1),
        term: 0,
        session: 0,
        // Make the payload unique to the leader and its term.
        body: Body::Propose { payloads: vec![Bytes::from(vec![leader.id as u8 + 1, term as u8])] },
    }
}

/// A deterministic hasher based on folded multiplication, which mixes well enough for fingerprints.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoldHasher(u64);

impl Default for FoldHasher {
    fn default() -> FoldHasher {
        FoldHasher(0x243F_6A88_85A3_08D3)
    }
}

impl Hasher for FoldHasher {
    fn finish(&self) -> u64 {
        let wide = u128::from(self.0) * 0x9E37_79B9_7F4A_7C15;
        (wide as u64) ^ (wide >> 64) as u64
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        for byte in rest {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(u64::from(value));
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(u64::from(value));
    }

    fn write_u64(&mut self, value: u64) {
        let wide = u128::from(self.0 ^ value.wrapping_mul(0xA24B_AED4_963E_E407)) * 0x9FB2_1C65_1E98_DF25;
        self.0 = ((wide as u64) ^ (wide >> 64) as u64).wrapping_add(0xD6E8_FEB8_6659_FD93);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }
}

pub(super) fn digest_of(value: &impl Hash) -> u64 {
    let mut hasher = FoldHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}
