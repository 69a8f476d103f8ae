//! On the storage leader, brings a lagging replica up to date when it needs entries that Raft no longer has in memory.
//!
//! If the entries are still on disk, they are sent as ordinary appends. Otherwise the replica first gets a copy of the store. Raft sends
//! the replica nothing meanwhile, and takes over once the replica has acknowledged an entry that is in memory.

use std::collections::VecDeque;

use wrs_raft::{Body, Boot, Entries, Entry, Message, NodeId, ProgressState, Raft};

use super::checkpoint::{Checkpoint, Position};
use super::context::Context;
use super::peer::{Chunk, PeerMessage};
use super::segment::entries_after;
use super::store::Snapshot;
use super::wal::Wal;
use crate::machine::StoreError;

/// The most unacknowledged messages to one replica.
const WINDOW: usize = 8;
/// A transfer is abandoned after this long without an acknowledgement. The replica's next report starts another.
const STALL_MS: u64 = 10_000;
/// How long the log is kept for a replica that is checking its new store.
const OPENING_MS: u64 = 120_000;

/// The leader's log, in memory and on disk.
pub(super) struct Log<'a> {
    pub(super) raft: &'a Raft,
    pub(super) wal: &'a Wal,
    pub(super) checkpoint: &'a Checkpoint,
}

enum Source {
    /// `rows` is `None` once the last chunk is sent.
    Store { transfer: u64, incarnation: u64, rows: Option<Box<Snapshot>>, position: Position, next_sequence: u64 },
    /// The replica is opening its copy.
    Copied,
    /// `segment` caches the committed entries of the segment that is being sent.
    Log { sent: u64, segment: Option<Box<Boot>> },
    /// Raft sends the entries, but the replica is still behind.
    Raft,
}

/// A message that the replica has not acknowledged yet.
struct InFlight {
    /// The sequence number of a chunk, or the index of an append's last entry.
    id: u64,
    bytes: u64,
}

pub(super) struct Catchup {
    node: NodeId,
    session: u64,
    source: Source,
    /// The replica needs no entry up to this index.
    index: u64,
    in_flight: VecDeque<InFlight>,
    acknowledged_bytes: u64,
    progressed_at: u64,
}

impl Catchup {
    /// `rows` must be the store's contents at `position`.
    pub(super) fn from_store(
        cx: &mut Context<'_>,
        (node, session): (u64, u64),
        incarnation: u64,
        rows: Snapshot,
        position: Position,
    ) -> Catchup {
        let index = position.index;
        let transfer = cx.random.draw();
        let source = Source::Store { transfer, incarnation, rows: Some(Box::new(rows)), position, next_sequence: 0 };
        Catchup::new(cx, (node, session), source, index)
    }

    /// Returns `None` if the entries after `index` are no longer available.
    pub(super) fn from_log(cx: &Context<'_>, peer: (u64, u64), log: &Log<'_>, index: u64) -> Option<Catchup> {
        let segment = match log.raft.log().term(index) {
            Some(_) => None,
            None => Some(read_segment(cx, log, index)?),
        };
        Some(Catchup::new(cx, peer, Source::Log { sent: index, segment }, index))
    }

    fn new(cx: &Context<'_>, (node, session): (u64, u64), source: Source, index: u64) -> Catchup {
        let in_flight = VecDeque::new();
        Catchup { node: NodeId(node), session, source, index, in_flight, acknowledged_bytes: 0, progressed_at: cx.now }
    }

    pub(super) fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn is_sending(&self) -> bool {
        matches!(self.source, Source::Store { .. } | Source::Log { .. })
    }

    /// The position of a copy of the store, once the replica has acknowledged all of it.
    pub(super) fn copied_index(&self) -> Option<u64> {
        matches!(self.source, Source::Copied).then_some(self.index)
    }

    pub(super) fn progressed_at(&self) -> u64 {
        self.progressed_at
    }

    /// The bytes that were acknowledged since the last call.
    pub(super) fn take_acknowledged_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.acknowledged_bytes)
    }

    pub(super) fn on_chunk_written(&mut self, now: u64, acknowledged: u64, sequence: u64) {
        let Source::Store { transfer, rows, .. } = &self.source else { return };
        if *transfer == acknowledged {
            let is_all_sent = rows.is_none();
            self.acknowledge(now, sequence);
            if is_all_sent && self.in_flight.is_empty() {
                self.source = Source::Copied;
            }
        }
    }

    fn acknowledge(&mut self, now: u64, up_to: u64) {
        while let Some(message) = self.in_flight.pop_front_if(|message| message.id <= up_to) {
            self.acknowledged_bytes += message.bytes;
            self.progressed_at = now;
        }
    }

    /// Fills the window. Returns false if the catch-up has failed.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, log: &Log<'_>) -> Result<bool, StoreError> {
        let Some(progress) = log.raft.progress().get(self.node) else { return Ok(false) };
        if cx.session_of(self.node.0) != Some(self.session) {
            return Ok(false);
        }

        if progress.state == ProgressState::Replicate {
            self.source = Source::Raft;
            self.in_flight.clear();
        }
        if progress.matched > self.index {
            if matches!(self.source, Source::Raft) {
                self.acknowledged_bytes +=
                    log.raft.log().slice(self.index + 1, progress.matched, u64::MAX).payload_bytes();
            }
            self.index = progress.matched;
            self.progressed_at = cx.now;
        }
        if matches!(self.source, Source::Log { .. }) {
            self.acknowledge(cx.now, progress.matched);
        }

        let timeout_ms = if matches!(self.source, Source::Copied) { OPENING_MS } else { STALL_MS };
        if cx.now >= self.progressed_at + timeout_ms {
            cx.warn(format!("the transfer to node {:016x} has stalled", self.node.0));
            return Ok(false);
        }

        while self.in_flight.len() < WINDOW {
            let sent = match self.source {
                Source::Store { .. } => self.send_chunk(cx)?,
                Source::Log { .. } => self.send_entries(cx, log, progress.session),
                Source::Copied | Source::Raft => None,
            };
            let Some(sent) = sent else { break };
            self.in_flight.push_back(sent);
        }

        // A transfer with nothing in flight has found nothing to send, so it cannot continue.
        Ok(!self.is_sending() || !self.in_flight.is_empty())
    }

    fn send_chunk(&mut self, cx: &mut Context<'_>) -> Result<Option<InFlight>, StoreError> {
        let Source::Store { transfer, incarnation, rows: remaining, position, next_sequence } = &mut self.source else {
            debug_assert!(false, "a chunk is sent without a copy of the store");
            return Ok(None);
        };
        let Some(snapshot) = remaining else { return Ok(None) };
        let (rows, is_last) = snapshot.next_rows(cx.sizes.message)?;
        let bytes = rows.iter().map(|(key, value)| (key.0.len() + value.0.len()) as u64).sum();
        if is_last {
            *remaining = None;
        }

        let sequence = *next_sequence;
        *next_sequence += 1;
        let position = is_last.then(|| position.clone());
        let chunk = Chunk { transfer: *transfer, sequence, incarnation: *incarnation, rows, position };
        cx.send(self.session, &PeerMessage::Chunk(chunk));
        Ok(Some(InFlight { id: sequence, bytes }))
    }

    /// `raft_session` is the index of the entry that added the replica.
    fn send_entries(&mut self, cx: &mut Context<'_>, log: &Log<'_>, raft_session: u64) -> Option<InFlight> {
        let Source::Log { sent, segment } = &mut self.source else {
            debug_assert!(false, "entries are sent without a position in the log");
            return None;
        };
        let prev_index = self.index.max(*sent);
        let memory = log.raft.log();
        let (prev_term, entries) = match memory.term(prev_index) {
            // The acknowledgement of one message from memory hands the replica back to Raft.
            Some(_) if !self.in_flight.is_empty() => return None,
            Some(term) => (term, memory.slice(prev_index + 1, u64::MAX, cx.sizes.message)),
            None => {
                let is_cached = |boot: &Boot| entries_after(boot, prev_index).is_some_and(|(_, rest)| !rest.is_empty());
                if !segment.as_deref().is_some_and(is_cached) {
                    *segment = read_segment(cx, log, prev_index);
                }
                let (term, entries) = entries_after(segment.as_deref()?, prev_index)?;
                (term, first_entries(entries, cx.sizes.message))
            }
        };

        *sent = prev_index + entries.len() as u64;
        let bytes = entries.payload_bytes();
        let config = log.raft.config();
        cx.send_raft(&Message {
            cluster: config.cluster,
            from: config.id,
            incarnation: config.incarnation,
            to: self.node,
            term: log.raft.term(),
            session: raft_session,
            body: Body::Append { prev_index, prev_term, commit: memory.committed(), entries },
        });
        Some(InFlight { id: *sent, bytes })
    }
}

/// Reads the committed entries of the segment that continues after `index`. An unreadable segment only costs a copy of the store.
fn read_segment(cx: &Context<'_>, log: &Log<'_>, index: u64) -> Option<Box<Boot>> {
    let (id, next) = log.wal.segment_after(index)?;
    // The next segment supersedes the entries after its base. In the newest segment, those up to the checkpoint are committed.
    let (last_index, last_term) = match next {
        Some(next) => (next.base, next.term),
        None => (log.checkpoint.position.index, log.checkpoint.position.term),
    };

    let (mut boot, _) = id.read(cx.directory, log.checkpoint, 0).ok()?;
    boot.entries.retain(|entry| entry.index <= last_index);
    // A segment that was cut short may end in entries that a later leader replaced.
    let is_complete = boot.entries.last().is_some_and(|entry| entry.index == last_index && entry.term == last_term);
    (is_complete && index < last_index).then(|| Box::new(boot))
}

/// Returns the first entries until they reach `bytes_max`, so at least one.
fn first_entries(entries: &[Entry], bytes_max: u64) -> Entries {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let has_room = bytes < bytes_max;
        bytes += entry.size_bytes();
        has_room
    };
    entries.iter().take_while(fits).cloned().collect()
}
