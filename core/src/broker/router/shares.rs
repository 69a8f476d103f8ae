//! Splits a batch whose messages each have a single recipient.
//!
//! The messages for one shard form a *share*, which is one peer message. Adjacent messages for the same client become
//! one send, so a batch is grouped by recipient: with two workers, messages 1 to 4 travel as 1, 3, 2, 4. Order is
//! preserved per client and is unobservable across clients. A forwarded share arrives unless either node fails.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::{Addressing, Router};
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::broker::router::table::SlotIndex;
use crate::codec::frame;
use crate::effect::Actions;
use crate::peer_message::{AssignedBatch, AssignedMessage, Assignments, LinkMessage};
use crate::telemetry::metrics::Counter;

/// Frames of at least this many bytes get their own share, so that sending them to another node does not copy them.
const LARGE: usize = 4 << 10;
/// Frames below this many bytes are cheaper to coalesce than to send separately.
const SMALL: usize = 512;
/// Allocation size for coalesced frames, in bytes.
const COALESCE_BUFFER: usize = 16 << 10;

/// The channel and publisher of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchHeader {
    pub(super) channel: ChannelId,
    pub(super) from: ClientId,
    /// The channel's slot in this shard's subscription table, if any.
    pub(super) slot: Option<SlotIndex>,
}

/// The messages of a batch that go to one other shard.
#[derive(Debug)]
struct Share {
    to: (NodeSession, ShardId),
    recipients: Vec<AssignedMessage>,
    /// Whether more frames may be added.
    is_open: bool,
}

/// Scratch space for splitting a batch. No list has more entries than the batch has messages.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// The byte range of each frame.
    ranges: Vec<Range<usize>>,
    /// The frames for local clients.
    own: Vec<AssignedMessage>,
    others: Vec<Share>,
    coalesced: BytesMut,
}

impl Shares {
    /// Appends frames to the last share for a shard. A new share is allocated for `expected` frames.
    fn add(&mut self, to: (NodeSession, ShardId), parts: impl Iterator<Item = AssignedMessage>, expected: usize) {
        let mut last = self.others.iter_mut().rfind(|share| share.to == to);
        for part in parts {
            let is_open = part.end - part.start < LARGE;
            let share = match last {
                Some(share) if share.is_open && is_open => share,
                _ => {
                    // Few frames may follow a large one, so do not preallocate.
                    let capacity = if is_open && last.is_none() { expected } else { 1 };
                    self.others.push_mut(Share { to, recipients: Vec::with_capacity(capacity), is_open })
                }
            };
            share.recipients.push(part);
            last = Some(share);
        }
    }

    /// Returns the given frames of a batch as one buffer. Copies them unless they are contiguous.
    fn coalesce(&mut self, parts: &[AssignedMessage], batch: &Bytes) -> Bytes {
        if let Some((first, last)) = parts.first().zip(parts.last())
            && parts.is_sorted_by(|one, next| one.end == next.start)
        {
            return AssignedMessage { end: last.end, ..*first }.frame(batch);
        }
        let bytes: usize = parts.iter().map(length).sum();
        if self.coalesced.capacity() < bytes {
            self.coalesced.reserve(bytes.max(COALESCE_BUFFER));
        }
        for part in parts {
            self.coalesced.extend_from_slice(batch.get(part.start..part.end).unwrap_or_default());
        }
        self.coalesced.split().freeze()
    }
}

fn length(part: &AssignedMessage) -> usize {
    part.end.saturating_sub(part.start)
}

/// Returns whether two adjacent frames of a share are coalesced into one send.
fn can_coalesce(one: &AssignedMessage, next: &AssignedMessage) -> bool {
    one.serial == next.serial && length(one).max(length(next)) < SMALL
}

impl Router {
    /// Sends each message of a batch to the recipient it was assigned to in `epoch`. Returns where the messages without one begin.
    pub(super) fn distribute(
        &mut self,
        BatchHeader { channel, from, slot }: BatchHeader,
        assignments: &Assignments,
        frames: &Bytes,
        epoch: u64,
        out: &mut Actions,
    ) -> usize {
        if let Some(position) = assignments.passed {
            self.table.position(from.serial, position);
        }
        let mut ranges = std::mem::take(&mut self.shares.ranges);
        ranges.extend(frame::ranges(frames));
        let (entries, round) = (assignments.entries(), assignments.round());
        for (first, (to, _)) in assignments.iter().take(round).enumerate() {
            let parts = (first..).step_by(round).map_while(|at| {
                let (&(_, serial, position), &Range { start, end }) = entries.get(at).zip(ranges.get(at))?;
                Some(AssignedMessage { serial, position, start, end })
            });
            self.share(to, parts, entries.len().div_ceil(assignments.shards().len()));
        }
        let end = ranges.get(entries.len()).map_or(frames.len(), |unassigned| unassigned.start);
        ranges.clear();
        self.shares.ranges = ranges;
        self.send_shares(BatchHeader { channel, from, slot }, Some(epoch), frames, None, out);
        end
    }

    /// Sends each reply of a batch to its requester. Pauses `source` if a window is full.
    pub(super) fn send_replies(
        &mut self,
        channel: ChannelId,
        from: ClientId,
        origins: &[ClientId],
        frames: &Bytes,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let slot = self.table.find(channel);
        let mut ranges = frame::ranges(frames);
        for same in origins.chunk_by(ClientId::eq) {
            let Some(&to) = same.first() else { continue };
            let part = |Range { start, end }| AssignedMessage { serial: to.serial, position: 0, start, end };
            let parts = ranges.by_ref().take(same.len()).map(part);
            match self.membership.toward(to.session, to.shard) {
                Some(_) => self.share(to, parts, same.len()),
                None => {
                    for _ in parts {
                        self.miss(Addressing { slot, from, to, notifies_publisher: true }, out);
                    }
                }
            }
        }
        self.send_shares(BatchHeader { channel, from, slot }, None, frames, source, out);
    }

    /// Adds frames to the share of the recipient's shard.
    #[inline]
    fn share(&mut self, to: ClientId, parts: impl Iterator<Item = AssignedMessage>, expected: usize) {
        if (to.session, to.shard) == (self.membership.node_session(), self.membership.shard()) {
            self.shares.own.extend(parts);
        } else {
            self.shares.add((to.session, to.shard), parts, expected);
        }
    }

    /// Sends all shares of a batch. `epoch` is that of its assignments, or `None` for replies.
    fn send_shares(
        &mut self,
        BatchHeader { channel, from, slot }: BatchHeader,
        epoch: Option<u64>,
        frames: &Bytes,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let mut own = std::mem::take(&mut self.shares.own);
        let to = ClientId { session: self.membership.node_session(), shard: self.membership.shard(), serial: 0 };
        self.deliver_share(
            Addressing { slot, from, to, notifies_publisher: epoch.is_none() },
            epoch.is_some(),
            &own,
            frames,
            out,
        );
        own.clear();
        self.shares.own = own;
        if self.shares.others.is_empty() {
            return;
        }
        let source = source.or_else(|| Some(self.table.receiver(from.serial)?.conn));
        let mut others = std::mem::take(&mut self.shares.others);
        for Share { to, recipients, .. } in others.drain(..) {
            let Some(peer) = self.membership.toward(to.0, to.1) else {
                self.metrics.increase(Counter::Undelivered, recipients.len() as u64);
                continue;
            };
            let assigned = AssignedBatch { epoch, messages: recipients, frames: frames.clone() };
            self.forward(peer, LinkMessage::Deliver { channel, from, to, assigned }, source, out);
        }
        self.shares.others = others;
    }

    /// Delivers a share that has reached its recipients' shard.
    pub(crate) fn deliver(
        &mut self,
        (channel, from): (ChannelId, ClientId),
        epoch: Option<u64>,
        ((node_session, shard), recipients): ((NodeSession, ShardId), Vec<AssignedMessage>),
        frames: &Bytes,
        out: &mut Actions,
    ) {
        let (slot, to) = (self.table.find(channel), ClientId { session: node_session, shard, serial: 0 });
        // Ignore queue positions from an epoch whose state this shard has already handed over.
        let moves = epoch.is_some_and(|epoch| epoch >= self.authority.sealed());
        self.deliver_share(
            Addressing { slot, from, to, notifies_publisher: epoch.is_none() },
            moves,
            &recipients,
            frames,
            out,
        );
    }

    /// Delivers a share to clients of the shard in `address`. Updates their queue positions if `moves` is set.
    #[inline]
    fn deliver_share(
        &mut self,
        mut address: Addressing,
        moves: bool,
        recipients: &[AssignedMessage],
        batch: &Bytes,
        out: &mut Actions,
    ) {
        // Reuse the buffer if all earlier coalesced frames have been written.
        _ = self.shares.coalesced.try_reclaim(COALESCE_BUFFER);
        for parts in recipients.chunk_by(can_coalesce) {
            let Some(last) = parts.last() else { continue };
            address.to.serial = last.serial;
            let bytes = self.shares.coalesce(parts, batch);
            self.deliver_local(address, moves.then_some(last.position), bytes, parts.len(), out);
        }
    }
}
