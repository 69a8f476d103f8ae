//! Chunked snapshot transfers over the faulty network. Received chunks are kept on a separate disk, where a crash may
//! tear them.
//!
//! This module does everything that [`wrs_raft::snapshot`] requires of a driver:
//!
//! - It runs one outgoing transfer per peer, and aborts it if the peer stops responding or, on some seeds, if the
//!   leader steps down.
//! - It accepts one incoming transfer, from the newest leader, and skips snapshots whose index is already committed.
//! - It keeps a partial snapshot across a crash.
//! - It passes the message to the state machine only once the whole snapshot is durable.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use wrs_raft::snapshot::{Incoming, Outgoing, Part, Received, SnapshotId};
use wrs_raft::wire::{decode_part, encode_part};
use wrs_raft::{Body, Input, Message, NodeId, Raft, Time};

use super::app::App;
use super::node::SavedSnapshot;
use super::world::{Event, World};
use crate::sim::{Crash, Disk, FileId, MICRO};

/// The number of unanswered chunks beyond which a transfer is aborted.
const UNACKNOWLEDGED_CHUNKS_MAX: u32 = 6;

/// An outgoing transfer.
#[derive(Debug)]
struct Sending {
    outgoing: Outgoing,
    id: SnapshotId,
    bytes: Bytes,
    message: Rc<Message>,
    /// Changes whenever the retransmission timer is set, which invalidates earlier timers.
    timer_id: u64,
    unacknowledged: u32,
    /// The offset that the peer requested last.
    requested_offset: Option<u64>,
}

/// An incoming transfer.
#[derive(Debug)]
struct Receiving {
    incoming: Incoming,
    /// The term of the leader that sends it.
    term: u64,
}

/// The transfers of one node.
#[derive(Debug)]
pub(crate) struct Transfers {
    sending: BTreeMap<u64, Sending>,
    receiving: Option<Receiving>,
    /// The last snapshot that arrived in full during this boot, and whether it is durable yet.
    done: Option<(SnapshotId, bool)>,
    /// The disk for partial snapshots.
    store: Disk,
    /// The partial snapshot and its file. This survives a crash, although some of the file's bytes may not.
    partial: Option<(SnapshotId, FileId)>,
    last_file: FileId,
    last_timer_id: u64,
}

impl Transfers {
    /// Creates the state of a node without transfers, which keeps partial snapshots in `store`.
    pub(crate) fn new(store: Disk) -> Transfers {
        Transfers {
            sending: BTreeMap::new(),
            receiving: None,
            done: None,
            store,
            partial: None,
            last_file: 0,
            last_timer_id: 0,
        }
    }

    /// Drops all transfers, and applies `crash` to the disk.
    pub(crate) fn crash(&mut self, crash: Crash) {
        self.sending.clear();
        self.receiving = None;
        self.done = None;
        self.store.crash(crash);
    }

    /// Drops all transfers and the partial snapshot, as when the disk is replaced.
    pub(crate) fn wipe(&mut self) {
        self.crash(Crash::LoseAll);
        self.store.wipe();
        self.partial = None;
    }

    /// Whether the node has a partial snapshot.
    pub(crate) fn is_receiving(&self) -> bool {
        self.partial.is_some()
    }

    /// Starts or resumes receiving `id`. Returns the number of bytes that are already stored.
    fn begin(&mut self, id: SnapshotId, term: u64) -> usize {
        let kept = self.partial.filter(|(known, _)| *known == id);
        let incoming = match kept {
            Some((_, file)) => {
                let incoming = Incoming::resume(id, &self.store.read(file));
                self.store.truncate(file, incoming.have() as usize);
                incoming
            }
            None => {
                self.new_file(id);
                Incoming::new(id)
            }
        };
        let have = incoming.have() as usize;
        self.receiving = Some(Receiving { incoming, term });
        have
    }

    /// Replaces the partial snapshot with an empty file for `id`.
    fn new_file(&mut self, id: SnapshotId) {
        self.drop_partial();
        self.last_file += 1;
        self.partial = Some((id, self.last_file));
    }

    fn drop_partial(&mut self) {
        if let Some((_, file)) = self.partial.take() {
            self.store.remove(file);
            self.store.sync_directory();
        }
    }
}

impl World {
    /// Starts sending a snapshot. All nodes must send the same bytes for the same index.
    pub(super) fn begin_transfer(&mut self, slot: usize, to: NodeId, message: Message, saved: &SavedSnapshot) {
        let Body::Snapshot { meta } = &message.body else { return };
        let bytes = saved.app.encode(self.plan.snapshot_padding);
        let known = self.history.snapshots.entry(meta.index).or_insert_with(|| bytes.clone());
        if *known != bytes {
            let detail = format!("node {} sends another state at {}", slot + 1, meta.index);
            return self.fail("a snapshot matches the committed log", detail);
        }
        let id = SnapshotId::of(meta.index, meta.term, &bytes);
        let retry = Duration::from_nanos(self.plan.chunk_retry);
        let outgoing = Outgoing::new(id, self.plan.chunk_bytes, retry);
        let sending = Sending {
            outgoing,
            id,
            bytes,
            message: Rc::new(message),
            timer_id: 0,
            unacknowledged: 0,
            requested_offset: None,
        };
        if self.nodes[slot].transfers.sending.insert(to.0, sending).is_some() {
            self.coverage.hit("transfers replaced");
        }
        self.send_chunk(slot, to.0);
    }

    /// Sends the next chunk, or reports the end of the transfer to the state machine. A chunk must start at the offset
    /// that the peer requested last.
    pub(super) fn send_chunk(&mut self, slot: usize, to: u64) {
        let now = self.agenda.now();
        let node = &mut self.nodes[slot];
        let local = Time::from_nanos(node.clock.local(now));
        let leader_term = node.machine.as_ref().filter(|_| node.is_leader()).map(Raft::term);
        let transfers = &mut node.transfers;
        let Some(sending) = transfers.sending.get_mut(&to) else { return };
        let done = sending.outgoing.is_done();
        let stale = leader_term != Some(sending.message.term);
        if done || sending.unacknowledged > UNACKNOWLEDGED_CHUNKS_MAX || (self.plan.aborts_on_step_down && stale) {
            transfers.sending.remove(&to);
            self.coverage.hit(if done { "transfers done" } else { "transfers given up" });
            let input = Input::SnapshotSent { to: NodeId(to), delivered: done };
            self.inputs.push_back((slot, self.nodes[slot].boot, input));
            return;
        }
        transfers.last_timer_id += 1;
        sending.timer_id = transfers.last_timer_id;
        let (timer_id, boot) = (sending.timer_id, node.boot);
        let range = sending.outgoing.next(local);
        let wrong_range = range
            .as_ref()
            .filter(|range| sending.requested_offset.is_some_and(|wanted| wanted != range.start))
            .cloned();
        let part = range.map(|range| {
            sending.unacknowledged += 1;
            let bytes = sending.bytes.slice(range.start as usize..range.end as usize);
            (Part::chunk(sending.id, range.start, bytes), sending.message.clone())
        });
        let retry = local + Duration::from_nanos(self.plan.chunk_retry);
        let at = node.clock.true_at(retry.as_nanos()).max(now + MICRO);
        self.agenda.at(at, Event::Retry { node: slot, boot, to, timer_id });
        if let Some(range) = wrong_range {
            return self
                .fail("a sender sends the requested offset", format!("node {} sends {range:?} to {to}", slot + 1));
        }
        if let Some((part, message)) = part {
            self.send_part(slot, to, Some(message), part);
        }
    }

    /// Handles the retransmission timer of a transfer.
    pub(super) fn on_retry_timer(&mut self, slot: usize, to: u64, timer_id: u64) {
        if self.nodes[slot].transfers.sending.get(&to).is_some_and(|sending| sending.timer_id == timer_id) {
            self.send_chunk(slot, to);
        }
    }

    fn send_part(&mut self, slot: usize, to: u64, message: Option<Rc<Message>>, part: Part) {
        if self.plan.codec {
            let mut out = BytesMut::new();
            encode_part(&part, &mut out);
            if decode_part(&out.freeze()).as_ref() != Ok(&part) {
                return self.fail("a message survives encoding and decoding", format!("{part:?}"));
            }
        }
        let (now, to_slot) = (self.agenda.now(), to as usize - 1);
        let mut arrivals = [None; 2];
        self.network.transmit(now, slot, to_slot, |at| arrivals[usize::from(arrivals[0].is_some())] = Some(at));
        for at in arrivals.into_iter().flatten() {
            let part = Box::new(self.damage(&part));
            self.agenda.at(at, Event::Part { to: to_slot, from: slot, message: message.clone(), part });
        }
    }

    /// Returns `part` as it arrives. A chunk may have a flipped bit that the link did not detect.
    fn damage(&mut self, part: &Part) -> Part {
        let mut part = part.clone();
        if let Part::Chunk { bytes, .. } = &mut part
            && !bytes.is_empty()
            && !self.healing
            && self.random.chance(self.plan.chunk_damage_ppm)
        {
            let mut corrupted = bytes.to_vec();
            let at = self.random.below(corrupted.len() as u64) as usize;
            corrupted[at] ^= 1 << self.random.below(8);
            *bytes = Bytes::from(corrupted);
        }
        part
    }

    /// Handles a received chunk, or a peer's request for the next one.
    pub(super) fn on_part(&mut self, slot: usize, from: usize, message: Option<Rc<Message>>, part: Part) {
        if !self.nodes[slot].is_alive() {
            return;
        }
        match (part, message) {
            (Part::Want { id, offset }, _) => {
                let to = from as u64 + 1;
                let sending = self.nodes[slot].transfers.sending.get_mut(&to);
                if let Some(sending) = sending.filter(|sending| sending.id == id) {
                    sending.unacknowledged = 0;
                    sending.requested_offset = Some(offset);
                    sending.outgoing.wanted(offset);
                    self.send_chunk(slot, to);
                }
            }
            (Part::Chunk { id, offset, checksum, bytes }, Some(message)) => {
                let Some(offset) = self.receive_chunk(slot, &message, id, (offset, checksum, bytes)) else { return };
                self.send_part(slot, from as u64 + 1, None, Part::Want { id, offset });
            }
            (Part::Chunk { .. }, None) => {}
        }
    }

    /// Handles a chunk, and returns the offset to request next. Returns `None` if a newer transfer takes precedence.
    ///
    /// A receiver that requests no more bytes must have the complete snapshot.
    fn receive_chunk(
        &mut self,
        slot: usize,
        message: &Rc<Message>,
        id: SnapshotId,
        (offset, checksum, bytes): (u64, u32, Bytes),
    ) -> Option<u64> {
        let transfers = &mut self.nodes[slot].transfers;
        if let Some((_, durable)) = transfers.done.filter(|(done, _)| *done == id) {
            if durable {
                // The same snapshot is being sent again. The state machine may have ignored the earlier message, so
                // pass this one on.
                let boot = self.nodes[slot].boot;
                self.inputs.push_back((slot, boot, Input::Receive((**message).clone())));
            }
            return Some(id.bytes);
        }
        let machine = self.nodes[slot].machine.as_ref()?;
        if machine.log().committed() >= id.index {
            // The snapshot contains nothing new. The state machine responds with its current position.
            self.coverage.hit("transfers of nothing new");
            let boot = self.nodes[slot].boot;
            self.inputs.push_back((slot, boot, Input::Receive((**message).clone())));
            return Some(id.bytes);
        }
        let transfers = &mut self.nodes[slot].transfers;
        let mut begun = false;
        match &mut transfers.receiving {
            Some(current) if current.incoming.id() == id => current.term = current.term.max(message.term),
            Some(current) if (message.term, id.index) < (current.term, current.incoming.id().index) => return None,
            interrupted => {
                if interrupted.is_some() {
                    self.coverage.hit("transfers interrupted");
                }
                if transfers.begin(id, message.term) > 0 {
                    self.coverage.hit("transfers resumed");
                }
                begun = true;
            }
        }
        let receiving = transfers.receiving.as_mut()?;
        let received = receiving.incoming.receive(offset, checksum, bytes.clone());
        let (have, complete) = (receiving.incoming.have(), receiving.incoming.is_complete());
        match received {
            Received::Write { offset, bytes } => self.write_chunk(slot, id, offset, &bytes),
            Received::Damaged => self.refuse_chunk(slot, id, offset, &bytes),
            Received::Nothing => self.coverage.hit("chunks out of turn"),
        }
        if begun {
            self.crash_within(slot, self.plan.chunk_retry * 2, 12);
        }
        if have == id.bytes && !complete {
            let detail = format!("node {} requests no more of {}, but its snapshot is incomplete", slot + 1, id.index);
            self.fail("a finished receiver has the whole snapshot", detail);
        }
        if complete && self.violation.is_none() {
            self.finish_transfer(slot, message, id);
        }
        Some(have)
    }

    /// Appends an accepted chunk to the partial snapshot. It must leave no gap, and have the bytes that were sent.
    fn write_chunk(&mut self, slot: usize, id: SnapshotId, offset: u64, bytes: &Bytes) {
        self.coverage.hit("chunks");
        let sync = self.random.below(8) == 0;
        let transfers = &mut self.nodes[slot].transfers;
        let Some((_, file)) = transfers.partial else { return };
        let (stored, at) = (transfers.store.len(file), offset as usize);
        let sent = self.history.snapshots.get(&id.index).and_then(|whole| whole.get(at..at + bytes.len()));
        if stored != at || sent != Some(&bytes[..]) {
            let detail = format!(
                "node {} writes {} bytes of {} at {at}, with {stored} already stored",
                slot + 1,
                bytes.len(),
                id.index
            );
            return self.fail("a chunk is written as it was sent", detail);
        }
        transfers.store.append(file, bytes.to_vec());
        if sync {
            transfers.store.sync_directory();
            transfers.store.sync_begin(file);
            transfers.store.sync_end(file);
        }
    }

    /// Checks that a chunk is refused only if it is corrupted, or if a crash has damaged the chunks before it.
    fn refuse_chunk(&mut self, slot: usize, id: SnapshotId, offset: u64, bytes: &Bytes) {
        self.coverage.hit("chunks refused");
        let transfers = &mut self.nodes[slot].transfers;
        let Some((_, file)) = transfers.partial else { return };
        let have = transfers.receiving.as_ref().map_or(0, |receiving| receiving.incoming.have()) as usize;
        let stored = transfers.store.read(file);
        let whole = self.history.snapshots.get(&id.index);
        let sent = |at: usize, bytes: &[u8]| whole.and_then(|whole| whole.get(at..at + bytes.len())) == Some(bytes);
        let is_intact = sent(offset as usize, bytes) && sent(0, &stored);
        if have < stored.len() {
            self.coverage.hit("transfers begun again");
            transfers.new_file(id);
        }
        if is_intact {
            self.fail("only corrupted chunks are refused", format!("node {}: {} at {offset}", slot + 1, id.index));
        }
    }

    /// Checks that a complete snapshot has the bytes that were sent, and starts making it durable. The state machine
    /// learns of it only afterwards.
    fn finish_transfer(&mut self, slot: usize, message: &Rc<Message>, id: SnapshotId) {
        let node = &mut self.nodes[slot];
        let transfers = &mut node.transfers;
        let Some((_, file)) = transfers.partial else { return };
        let bytes = transfers.store.read(file);
        transfers.receiving = None;
        transfers.done = Some((id, false));
        let Body::Snapshot { meta } = &message.body else { return };
        let sent = self.history.snapshots.get(&id.index).is_some_and(|whole| *whole == bytes);
        let Some(app) = App::decode(&bytes).filter(|_| sent) else {
            let detail = format!("node {} has another state at {}", slot + 1, id.index);
            return self.fail("a snapshot arrives as it was sent", detail);
        };
        let saved = Rc::new(SavedSnapshot { meta: (**meta).clone(), app, is_local: false });
        let (boot, delay) = (node.boot, transfers.store.sync_delay());
        let message = Box::new((**message).clone());
        self.agenda.after(delay, Event::Stored { node: slot, boot, saved, message });
        self.crash_within(slot, delay, 3);
    }

    /// Schedules a crash within `span` with a probability of 1 in `one_in`. The nemesis alone would rarely hit a
    /// transfer.
    fn crash_within(&mut self, slot: usize, span: u64, one_in: u64) {
        if self.random.below(one_in) > 0 || self.spec.is_off("crash") || self.healing {
            return;
        }
        let (boot, delay) = (self.nodes[slot].boot, self.random.below(span));
        self.agenda.after(delay, Event::PowerCut { node: slot, boot });
    }

    /// Passes a received snapshot to the state machine, now that it is durable.
    pub(super) fn on_snapshot_stored(&mut self, slot: usize, saved: Rc<SavedSnapshot>, message: Message) {
        let transfers = &mut self.nodes[slot].transfers;
        if let Some((done, durable)) = &mut transfers.done {
            *durable |= done.index == saved.meta.index;
            if transfers.partial.is_some_and(|(id, _)| id == *done) {
                transfers.drop_partial();
            }
        }
        self.nodes[slot].snapshots.push(saved);
        self.handle_input(slot, Input::Receive(message));
    }
}
