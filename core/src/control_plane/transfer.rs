//! Transfers snapshots between nodes in chunks, separately from Raft's own messages.
//!
//! A leader sends at most one snapshot at a time to each node, for as long as it leads the same term and gets
//! responses. A node receives one snapshot at a time, from the newest leader. Raft gets the snapshot's message once all
//! bytes have arrived, and never reads the bytes.
//!
//! Invariants: two leaders that send to the same node do not keep cancelling each other's transfers, and a finished
//! transfer does not restart.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use wrs_raft::snapshot::{Incoming, Outgoing, Part, Received, SnapshotId};
use wrs_raft::{Body, Input, Message, Role, Term};

use super::Cluster;
use super::convert::{raft_id, raft_time};
use super::wire::ControlMessage;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::NodeId;
use crate::base::time::Time;

/// Bytes in the largest chunk of a transfer.
const CHUNK_BYTES: u64 = 256 * 1024;
/// Bytes in the first and smallest chunk.
const CHUNK_BYTES_MIN: u64 = 16 * 1024;
/// How long to wait for an acknowledgement before a chunk is resent.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How many consecutive chunks may go unacknowledged before the transfer is aborted. Raft starts another if it still
/// needs one.
const UNACKED_CHUNKS_MAX: u32 = 6;
/// The longest snapshot that is accepted from another node, in bytes.
const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;

/// Sizes chunks so that each is acknowledged before it would be resent. On a narrow link, the copies of a larger one would
/// pile up in front of the heartbeats.
#[derive(Debug)]
struct ChunkSize {
    chunk_bytes: u64,
    /// The offset that was last acknowledged, and since when.
    offset: u64,
    since: Time,
}

impl ChunkSize {
    fn new(now: Time) -> Self {
        ChunkSize { chunk_bytes: CHUNK_BYTES_MIN, offset: 0, since: now }
    }

    /// Handles an acknowledgement, and returns the size of the next chunk.
    fn on_acknowledged(&mut self, now: Time, offset: u64) -> u64 {
        if std::mem::replace(&mut self.offset, offset) != offset {
            let took = now.since(std::mem::replace(&mut self.since, now));
            if took < RETRY_AFTER / 3 {
                self.chunk_bytes = (self.chunk_bytes * 2).min(CHUNK_BYTES);
            } else if took > RETRY_AFTER * 3 / 4 {
                self.chunk_bytes = (self.chunk_bytes / 2).max(CHUNK_BYTES_MIN);
            }
        }
        self.chunk_bytes
    }
}

/// An outgoing transfer.
#[derive(Debug)]
struct Sending {
    outgoing: Outgoing,
    chunk_size: ChunkSize,
    id: SnapshotId,
    bytes: Bytes,
    /// Raft's message, which the other node hands to its Raft when all bytes have arrived.
    message: Bytes,
    /// The term in which this node leads.
    term: Term,
    /// The number of chunks sent since the last acknowledgement.
    unacked: u32,
}

/// An incoming transfer.
#[derive(Debug)]
struct Receiving {
    incoming: Incoming,
    bytes: BytesMut,
    /// The term of the leader that sends it.
    term: Term,
}

/// A chunk's offset, checksum and bytes.
type Chunk = (u64, u32, Bytes);

/// The transfers in progress.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    sending: BoxedMap<NodeId, Sending>,
    receiving: Option<Receiving>,
    /// The last completely received snapshot, with its encoded Raft message. A resent chunk of it only needs an
    /// acknowledgement.
    done: Option<(SnapshotId, Bytes)>,
    /// The bytes of a completely received snapshot, held while Raft processes its message.
    arrived: Option<Bytes>,
}

impl Transfers {
    /// Takes the bytes of the snapshot that Raft is installing.
    pub(super) fn arrived(&mut self) -> Option<Bytes> {
        self.arrived.take()
    }

    /// Whether the bytes for Raft's next snapshot message have arrived.
    pub(super) fn has_arrived(&self) -> bool {
        self.arrived.is_some()
    }

    /// Stores a chunk. Returns the number of bytes received so far, or `None` if a transfer from a newer leader, or of
    /// a newer snapshot from the same leader, is in progress.
    fn take(&mut self, id: SnapshotId, term: Term, (offset, checksum, bytes): Chunk) -> Option<u64> {
        match &mut self.receiving {
            Some(now) if now.incoming.id() == id => now.term = now.term.max(term),
            Some(now) if (term, id.index) < (now.term, now.incoming.id().index) => return None,
            _ => self.receiving = Some(Receiving { incoming: Incoming::new(id), bytes: BytesMut::new(), term }),
        }
        let receiving = self.receiving.as_mut()?;
        match receiving.incoming.receive(offset, checksum, bytes) {
            Received::Write { bytes, .. } => receiving.bytes.extend_from_slice(&bytes),
            Received::Nothing => {}
            // The transfer may have restarted, so drop the bytes that no longer count.
            Received::Damaged => {
                let have = usize::try_from(receiving.incoming.have()).unwrap_or(0);
                receiving.bytes.truncate(have);
            }
        }
        Some(receiving.incoming.have())
    }

    /// Returns the snapshot's bytes if the transfer is complete. `message` is the Raft message that came with them.
    fn take_complete(&mut self, message: &Bytes) -> Option<Bytes> {
        let Receiving { incoming, bytes, .. } = self.receiving.take_if(|now| now.incoming.is_complete())?;
        // Copied, because the message is a slice of the last chunk, which need not be kept.
        self.done = Some((incoming.id(), Bytes::copy_from_slice(message)));
        Some(bytes.freeze())
    }

    /// Drops an incoming snapshot that is obsolete because this node has committed up to `committed`.
    fn drop_obsolete(&mut self, committed: u64) {
        self.receiving.take_if(|now| now.incoming.id().index <= committed);
    }
}

impl Cluster {
    /// The term that this node leads, if it leads.
    fn leader_term(&self) -> Option<Term> {
        let raft = &self.group.as_ref()?.raft;
        (raft.role() == Role::Leader).then(|| raft.term())
    }

    /// Whether a snapshot at `index` is obsolete because this node has already committed that index.
    pub(super) fn is_committed(&self, index: u64) -> bool {
        self.group.as_ref().is_some_and(|group| group.raft.log().committed() >= index)
    }

    // Sending.

    /// Starts sending the latest snapshot to another node, at Raft's request.
    pub(super) fn send_snapshot(&mut self, to: wrs_raft::NodeId, message: &Message) {
        let node = NodeId(to.0);
        let Body::Snapshot { meta } = &message.body else { return };
        let Some(bytes) = self.snapshots.bytes_at(meta.index) else {
            self.want_snapshot();
            self.step(Input::SnapshotSent { to, delivered: false });
            return;
        };
        let id = SnapshotId::of(meta.index, meta.term, &bytes);
        let mut encoded = BytesMut::new();
        wrs_raft::wire::encode(message, &mut encoded);
        let chunk_size = ChunkSize::new(self.now);
        let outgoing = Outgoing::new(id, chunk_size.chunk_bytes, RETRY_AFTER);
        let (message, term) = (encoded.freeze(), message.term);
        self.transfers.sending.insert(node, Sending { outgoing, chunk_size, id, bytes, message, term, unacked: 0 });
        self.send_chunks(node);
    }

    /// Sends the next chunk if one is due, or reports the end of the transfer to Raft.
    fn send_chunks(&mut self, node: NodeId) {
        let (now, led) = (raft_time(self.now), self.leader_term());
        let Some(sending) = self.transfers.sending.get_mut(&node) else { return };
        let done = sending.outgoing.is_done();
        // Abort when this node no longer leads the term. The receiver would reject the snapshot, and the transfer would
        // delay the next leader's.
        if done || led != Some(sending.term) || sending.unacked > UNACKED_CHUNKS_MAX {
            return self.end_sending(node, done);
        }
        let Some(range) = sending.outgoing.next(now) else { return };
        sending.unacked += 1;
        let ends = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(sending.bytes.len());
        let chunk = sending.bytes.slice(ends(range.start)..ends(range.end));
        let mut part = BytesMut::new();
        wrs_raft::wire::encode_part(&Part::chunk(sending.id, range.start, chunk), &mut part);
        let message = sending.message.clone();
        if !self.post_to(node, &ControlMessage::Part { message, part: part.freeze() }) {
            self.end_sending(node, false);
        }
    }

    fn end_sending(&mut self, node: NodeId, delivered: bool) {
        self.transfers.sending.remove(&node);
        self.step(Input::SnapshotSent { to: raft_id(node), delivered });
    }

    /// Resends unacknowledged chunks, and drops an obsolete incoming snapshot.
    pub(super) fn tick_transfers(&mut self) {
        let nodes: Vec<NodeId> = self.transfers.sending.keys().copied().collect();
        for node in nodes {
            self.send_chunks(node);
        }
        let committed = self.group.as_ref().map_or(0, |group| group.raft.log().committed());
        self.transfers.drop_obsolete(committed);
    }

    // Receiving.

    pub(super) fn handle_snapshot_part(&mut self, node: NodeId, message: &Bytes, part: &Bytes) {
        match wrs_raft::wire::decode_part(part) {
            Ok(Part::Want { id, offset }) => {
                let sending = self.transfers.sending.get_mut(&node);
                if let Some(sending) = sending.filter(|sending| sending.id == id) {
                    sending.unacked = 0;
                    sending.outgoing.set_chunk_bytes(sending.chunk_size.on_acknowledged(self.now, offset));
                    sending.outgoing.wanted(offset);
                    self.send_chunks(node);
                }
            }
            Ok(Part::Chunk { id, offset, checksum, bytes }) if id.bytes <= SNAPSHOT_BYTES_MAX => {
                if let Some(offset) = self.take_chunk(node, message, id, (offset, checksum, bytes)) {
                    let mut part = BytesMut::new();
                    wrs_raft::wire::encode_part(&Part::Want { id, offset }, &mut part);
                    self.post_to(node, &ControlMessage::Part { message: Bytes::new(), part: part.freeze() });
                }
                self.install_if_complete(node, message);
            }
            _ => self.drop_malformed(node, "snapshot", part),
        }
    }

    /// Handles a chunk. Returns the number of bytes to acknowledge, or `None` if no acknowledgement is due.
    fn take_chunk(&mut self, node: NodeId, message: &Bytes, id: SnapshotId, chunk: Chunk) -> Option<u64> {
        if wrs_raft::wire::decode(message).is_err() {
            self.drop_malformed(node, "raft", message);
        }
        let term = sender_term(node, message, id).filter(|_| self.group.is_some())?;
        if self.is_committed(id.index) {
            // Raft then reports its log position to the leader.
            self.handle_raft(node, message);
            return Some(id.bytes);
        }
        if self.transfers.done.as_ref().is_some_and(|(done, known)| *done == id && known == message) {
            // Raft ignored this snapshot, and the final acknowledgement was lost.
            return Some(id.bytes);
        }
        self.transfers.take(id, term, chunk)
    }

    /// Hands a snapshot to Raft if all of it has arrived.
    fn install_if_complete(&mut self, node: NodeId, message: &Bytes) {
        let Some(bytes) = self.transfers.take_complete(message) else { return };
        self.transfers.arrived = Some(bytes);
        self.handle_raft(node, message);
        // Raft either installs the snapshot immediately or ignores it.
        self.run();
        self.transfers.arrived = None;
    }
}

/// Returns the sender's term from the Raft message that came with a chunk of snapshot `id`. Returns `None` if the
/// message is not from `node` or is about another snapshot.
fn sender_term(node: NodeId, message: &Bytes, id: SnapshotId) -> Option<Term> {
    let message = wrs_raft::wire::decode(message).ok()?;
    let Body::Snapshot { meta } = &message.body else { return None };
    let fits = message.from == raft_id(node) && (meta.index, meta.term) == (id.index, id.term);
    fits.then_some(message.term)
}

#[cfg(test)]
mod tests {
    use wrs_raft::{ClusterId, Conf, Incarnation, SnapshotMeta};

    use super::super::harness::{Sim, millis};
    use super::super::snapshot::tests::snapshot_of;
    use super::*;
    use crate::control_plane::Directive;

    /// One node of a three-node cluster, whose incoming messages the test controls.
    struct Fixture {
        sim: Sim,
        /// The index of the node under test.
        n: usize,
        restored: u32,
    }

    impl Fixture {
        /// Selects the leader if `leads`, and otherwise a follower.
        fn new(leads: bool) -> Fixture {
            let mut sim = Sim::of(1, 3);
            sim.converge_within(millis(4_000));
            let leader = sim.leader().unwrap();
            Fixture { sim, n: if leads { leader } else { (leader + 1) % 3 }, restored: 0 }
        }

        fn cluster(&mut self) -> &mut Cluster {
            &mut self.sim.nodes.get_mut(&self.n).unwrap().cluster
        }

        /// Returns the index of the `nth` node after the one under test.
        fn other(&self, nth: usize) -> usize {
            (self.n + nth) % 3
        }

        fn node(&self, nth: usize) -> NodeId {
            self.sim.nodes[&self.other(nth)].cluster.node()
        }

        /// Builds a Raft message from the `nth` node.
        fn message(&mut self, nth: usize, term: Term, body: Body) -> Message {
            let (from, to) = (raft_id(self.node(nth)), raft_id(self.cluster().node()));
            Message { cluster: ClusterId(77), from, incarnation: Incarnation(0), to, term, session: 0, body }
        }

        fn meta(&mut self, index: u64) -> SnapshotMeta {
            let conf: Conf = self.cluster().group.as_ref().unwrap().raft.conf().clone();
            SnapshotMeta { index, term: 1, conf }
        }

        /// A snapshot that another leader sends.
        fn snapshot(&mut self, nth: usize, term: Term, index: u64) -> Snapshot {
            let meta = self.meta(index);
            let bytes = snapshot_of(self.cluster().members(), 16_000);
            assert!(bytes.len() as u64 > 3 * CHUNK_BYTES);
            let id = SnapshotId::of(index, meta.term, &bytes);
            let mut message = BytesMut::new();
            wrs_raft::wire::encode(&self.message(nth, term, Body::Snapshot { meta: Box::new(meta) }), &mut message);
            Snapshot { nth, id, bytes, message: message.freeze() }
        }

        /// Delivers a snapshot part from the `nth` node. Returns the parts that are sent in response.
        fn deliver_part(&mut self, nth: usize, message: Bytes, part: &Part) -> Vec<Sent> {
            let mut bytes = BytesMut::new();
            wrs_raft::wire::encode_part(part, &mut bytes);
            self.deliver(nth, &ControlMessage::Part { message, part: bytes.freeze() })
        }

        fn deliver(&mut self, nth: usize, message: &ControlMessage) -> Vec<Sent> {
            let session = self.sim.nodes[&self.other(nth)].cluster.session();
            let now = self.cluster().now;
            self.cluster().on_message(now, session, &super::super::wire::encode(message));
            self.sent_parts()
        }

        fn sent_parts(&mut self) -> Vec<Sent> {
            let mut sent_parts = Vec::new();
            while let Some(directive) = self.cluster().next_directive() {
                match directive {
                    Directive::Post { bytes, .. } => {
                        if let Some(ControlMessage::Part { part, .. }) = super::super::wire::decode(&bytes) {
                            sent_parts.push(match wrs_raft::wire::decode_part(&part).unwrap() {
                                Part::Chunk { id, offset, .. } => Sent::Chunk(id, offset),
                                Part::Want { id, offset } => Sent::Want(id, offset),
                            });
                        }
                    }
                    Directive::Restore(_) => self.restored += 1,
                    Directive::Fail(why) => panic!("{why}"),
                    _ => {}
                }
            }
            sent_parts
        }

        /// Delivers the chunk at `offset`. Returns the acknowledged offset, if there is a response.
        fn chunk(&mut self, snapshot: &Snapshot, offset: u64) -> Option<u64> {
            let Snapshot { nth, id, bytes, message } = snapshot;
            let end = (offset + CHUNK_BYTES).min(id.bytes);
            let part = Part::chunk(*id, offset, bytes.slice(offset as usize..end as usize));
            match &self.deliver_part(*nth, message.clone(), &part)[..] {
                [] => None,
                [Sent::Want(about, offset)] if about == id => Some(*offset),
                other => panic!("{other:?}"),
            }
        }

        /// Delivers all chunks.
        fn deliver_all(&mut self, snapshot: &Snapshot) {
            let mut offset = 0;
            while offset < snapshot.id.bytes {
                offset = self.chunk(snapshot, offset).unwrap();
            }
        }

        fn term(&mut self) -> Term {
            self.cluster().term()
        }

        /// Delivers a heartbeat that makes the `nth` node the leader of `term`.
        fn led_by(&mut self, nth: usize, term: Term) {
            let message = self.message(nth, term, Body::Heartbeat { commit: 0, round: 1 });
            let mut bytes = BytesMut::new();
            wrs_raft::wire::encode(&message, &mut bytes);
            self.deliver(nth, &ControlMessage::Raft(bytes.freeze()));
            assert_eq!(self.term(), term);
        }

        /// Starts sending a snapshot at `index` to the `nth` node, as leader of `term`.
        fn send(&mut self, nth: usize, term: Term, index: u64) -> (SnapshotId, Vec<Sent>) {
            let (meta, to) = (self.meta(index), raft_id(self.node(nth)));
            let bytes = snapshot_of(self.cluster().members(), 16_000);
            let id = SnapshotId::of(index, meta.term, &bytes);
            let message = self.message(nth, term, Body::Snapshot { meta: Box::new(meta) });
            self.cluster().snapshots.keep(index, bytes);
            self.cluster().send_snapshot(to, &message);
            (id, self.sent_parts())
        }

        fn is_sending(&mut self) -> bool {
            !self.cluster().transfers.sending.is_empty()
        }
    }

    /// A sent snapshot part, without its bytes.
    #[derive(Debug, PartialEq, Eq)]
    enum Sent {
        Chunk(SnapshotId, u64),
        Want(SnapshotId, u64),
    }

    struct Snapshot {
        nth: usize,
        id: SnapshotId,
        bytes: Bytes,
        message: Bytes,
    }

    const FAR: u64 = 1_000_000;

    #[test]
    fn an_old_leader_and_a_new_one_do_not_undo_each_others_transfer() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term();
        let (old, new) = (fixture.snapshot(1, term + 1, FAR + 7), fixture.snapshot(2, term + 2, FAR));
        assert_eq!(fixture.chunk(&old, 0), Some(CHUNK_BYTES));
        let mut offset = 0;
        for _ in 0..new.id.bytes.div_ceil(CHUNK_BYTES) {
            offset = fixture.chunk(&new, offset).unwrap();
            let acknowledged = fixture.chunk(&old, CHUNK_BYTES);
            assert!(
                acknowledged.is_none() || offset == new.id.bytes,
                "{acknowledged:?} with {offset} bytes of the newer snapshot received"
            );
        }
        assert_eq!((offset, fixture.restored), (new.id.bytes, 1));
    }

    #[test]
    fn a_newer_snapshot_from_the_same_leader_replaces_the_older() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term() + 1;
        let (old, new) = (fixture.snapshot(1, term, FAR), fixture.snapshot(1, term, FAR + 1));
        assert_eq!(fixture.chunk(&old, 0), Some(CHUNK_BYTES));
        assert_eq!(fixture.chunk(&new, 0), Some(CHUNK_BYTES));
        assert_eq!(fixture.chunk(&old, CHUNK_BYTES), None);
        fixture.deliver_all(&new);
        assert_eq!(fixture.restored, 1);
    }

    #[test]
    fn a_resent_last_chunk_is_acknowledged_as_complete() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term() + 1;
        let snapshot = fixture.snapshot(1, term, FAR);
        fixture.deliver_all(&snapshot);
        let last = (snapshot.id.bytes - 1) / CHUNK_BYTES * CHUNK_BYTES;
        assert_eq!(fixture.chunk(&snapshot, last), Some(snapshot.id.bytes));
        // A transfer of an older snapshot does not start either.
        let less = fixture.snapshot(2, term + 1, FAR - 1);
        assert_eq!(fixture.chunk(&less, 0), Some(less.id.bytes));
        assert_eq!(fixture.restored, 1);
        assert!(fixture.cluster().transfers.receiving.is_none());
    }

    #[test]
    fn an_ignored_snapshot_is_complete_only_for_its_sender() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term();
        fixture.led_by(2, term + 5);
        let stale = fixture.snapshot(1, term + 1, FAR);
        fixture.deliver_all(&stale);
        assert_eq!(fixture.restored, 0);
        let last = (stale.id.bytes - 1) / CHUNK_BYTES * CHUNK_BYTES;
        assert_eq!(fixture.chunk(&stale, last), Some(stale.id.bytes));
        let same = fixture.snapshot(2, term + 5, FAR);
        assert_eq!(same.id, stale.id);
        assert_eq!(fixture.chunk(&same, 0), Some(CHUNK_BYTES));
        fixture.deliver_all(&same);
        assert_eq!(fixture.restored, 1);
    }

    #[test]
    fn a_chunk_with_a_mismatched_message_is_ignored() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term() + 1;
        let (one, other) = (fixture.snapshot(1, term, FAR), fixture.snapshot(1, term, FAR + 1));
        let mixed = Snapshot { message: other.message, ..one };
        assert_eq!(fixture.chunk(&mixed, 0), None);
        let mixed = Snapshot { nth: 2, ..fixture.snapshot(1, term, FAR) };
        assert_eq!(fixture.chunk(&mixed, 0), None);
        let mixed = Snapshot { message: Bytes::new(), ..fixture.snapshot(1, term, FAR) };
        assert_eq!(fixture.chunk(&mixed, 0), None);
        assert!(fixture.cluster().transfers.receiving.is_none());
    }

    #[test]
    fn an_obsolete_incoming_snapshot_is_dropped() {
        let mut fixture = Fixture::new(false);
        let term = fixture.term() + 1;
        let snapshot = fixture.snapshot(1, term, FAR);
        fixture.chunk(&snapshot, 0);
        let transfers = &mut fixture.cluster().transfers;
        transfers.drop_obsolete(FAR - 1);
        assert!(transfers.receiving.is_some());
        transfers.drop_obsolete(FAR);
        assert!(transfers.receiving.is_none());
    }

    #[test]
    fn a_deposed_leader_stops_sending() {
        let mut fixture = Fixture::new(true);
        let term = fixture.term();
        let (id, sent) = fixture.send(1, term, 5);
        assert_eq!(sent, [Sent::Chunk(id, 0)]);
        let sent = fixture.deliver_part(1, Bytes::new(), &Part::Want { id, offset: CHUNK_BYTES });
        assert_eq!(sent, [Sent::Chunk(id, CHUNK_BYTES)]);
        fixture.led_by(2, term + 1);
        let sent = fixture.deliver_part(1, Bytes::new(), &Part::Want { id, offset: 2 * CHUNK_BYTES });
        assert_eq!((sent, fixture.is_sending()), (vec![], false));
    }

    #[test]
    fn a_snapshot_from_an_earlier_term_is_not_sent() {
        let mut fixture = Fixture::new(true);
        let term = fixture.term();
        let (_, sent) = fixture.send(1, term - 1, 5);
        assert_eq!((sent, fixture.is_sending()), (vec![], false));
    }

    #[test]
    fn no_chunk_takes_so_long_that_it_is_resent() {
        for (bytes_per_second, last_chunk) in
            [(30_000, CHUNK_BYTES_MIN), (125_000, 64 << 10), (10_000_000, CHUNK_BYTES)]
        {
            let (mut now, mut offset) = (Time::ZERO, 0);
            let mut chunk_size = ChunkSize::new(now);
            let mut chunk = chunk_size.chunk_bytes;
            for _ in 0..20 {
                let took = millis(50 + chunk * 1_000 / bytes_per_second);
                assert!(took < RETRY_AFTER, "{chunk} bytes at {bytes_per_second} a second");
                now = now + took;
                offset += chunk;
                chunk = chunk_size.on_acknowledged(now, offset);
            }
            assert_eq!(chunk, last_chunk);
        }
    }

    #[test]
    fn a_transfer_is_aborted_only_without_acknowledgements() {
        for is_acknowledged in [false, true] {
            let mut fixture = Fixture::new(true);
            let term = fixture.term();
            let (id, mut sent) = fixture.send(1, term, 5);
            for _ in 0..3 * UNACKED_CHUNKS_MAX {
                let cluster = fixture.cluster();
                cluster.now = cluster.now + RETRY_AFTER;
                cluster.tick_transfers();
                sent.extend(fixture.sent_parts());
                if is_acknowledged {
                    // The receiver requests the chunk again, as if it had been corrupted.
                    assert_eq!(fixture.deliver_part(1, Bytes::new(), &Part::Want { id, offset: 0 }), []);
                }
            }
            assert_eq!(fixture.is_sending(), is_acknowledged);
            let most = if is_acknowledged { 1 + 3 * UNACKED_CHUNKS_MAX } else { 1 + UNACKED_CHUNKS_MAX };
            assert_eq!(sent.len(), most as usize);
        }
    }
}
