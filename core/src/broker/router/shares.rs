//! Messages that go to one client each, on their way from a run to the sockets.
//!
//! What a run holds for the clients of one shard is one piece of mail, and neighbours in it that are for the same client are one
//! send. So a run is dealt out receiver by receiver: with workers A and B, the messages 1 to 4 travel as 1, 3, 2, 4. Each client gets
//! its own in order, and nobody can see the order among several. What was sent on arrives as long as both nodes live.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::{Router, WayBill};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, ConnId, Life, ShardId};
use crate::broker::table::SlotIndex;
use crate::peer::{Handed, Mail, Parcel, Taken};
use crate::telemetry::metrics::Counter;
use crate::wire::frame;

/// Frames from this size on travel alone, so that they are not copied on their way to another node. In bytes.
const LARGE: usize = 4 << 10;
/// Frames below this size cost less to copy together than to send one by one. In bytes.
const SMALL: usize = 512;
/// Bytes of memory that are taken at once for frames that are copied together.
const BUNDLES: usize = 16 << 10;

/// What a run holds for the clients of one shard elsewhere.
#[derive(Debug)]
struct Share {
    to: (Life, ShardId),
    handed: Vec<Handed>,
    /// Whether others may travel with it.
    is_open: bool,
}

/// Working memory for the run that is being dealt out. No list is longer than a run.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// Where the run's frames are.
    ranges: Vec<Range<usize>>,
    /// For the clients of this shard.
    own: Vec<Handed>,
    others: Vec<Share>,
    bundles: BytesMut,
}

impl Shares {
    /// Adds frames for another shard behind those that went there last. A new list gets room for `expected` frames.
    fn add(&mut self, to: (Life, ShardId), parts: impl Iterator<Item = Handed>, expected: usize) {
        let mut last = self.others.iter_mut().rfind(|share| share.to == to);
        for part in parts {
            let is_open = part.end - part.start < LARGE;
            let share = match last {
                Some(share) if share.is_open && is_open => share,
                _ => {
                    // Behind a large frame few may follow.
                    let room = if is_open && last.is_none() { expected } else { 1 };
                    self.others.push_mut(Share { to, handed: Vec::with_capacity(room), is_open })
                }
            };
            share.handed.push(part);
            last = Some(share);
        }
    }

    /// These frames of a run in one piece. They are copied unless they lie in one already.
    fn bundle(&mut self, parts: &[Handed], run: &Bytes) -> Bytes {
        if let Some((first, last)) = parts.first().zip(parts.last())
            && parts.is_sorted_by(|one, next| one.end == next.start)
        {
            return Handed { end: last.end, ..*first }.frame(run);
        }
        let bytes: usize = parts.iter().map(length).sum();
        if self.bundles.capacity() < bytes {
            self.bundles.reserve(bytes.max(BUNDLES));
        }
        for part in parts {
            self.bundles.extend_from_slice(run.get(part.start..part.end).unwrap_or_default());
        }
        self.bundles.split().freeze()
    }
}

fn length(part: &Handed) -> usize {
    part.end.saturating_sub(part.start)
}

/// Whether two neighbours in a share go to a socket as one.
fn go_together(one: &Handed, next: &Handed) -> bool {
    one.serial == next.serial && length(one).max(length(next)) < SMALL
}

impl Router {
    /// Hands the messages of a run to those whose turns they are, which were taken in this epoch.
    pub(super) fn hand_over(
        &mut self,
        (channel, from, slot): (ChannelId, ClientId, Option<SlotIndex>),
        taken: &Taken,
        frames: &Bytes,
        epoch: u64,
        out: &mut Actions,
    ) {
        if let Some(stamp) = taken.passed {
            self.roster.stamp(from.serial, stamp);
        }
        let mut ranges = std::mem::take(&mut self.shares.ranges);
        ranges.extend(frame::ranges(frames));
        let (turns, round) = (taken.turns(), taken.round());
        for (first, (to, _)) in taken.iter().take(round).enumerate() {
            let parts = (first..).step_by(round).map_while(|at| {
                let (&(_, serial, stamp), &Range { start, end }) = turns.get(at).zip(ranges.get(at))?;
                Some(Handed { serial, stamp, start, end })
            });
            self.share(to, parts, turns.len().div_ceil(taken.shards().len()));
        }
        ranges.clear();
        self.shares.ranges = ranges;
        self.send_shares((channel, from, slot), Some(epoch), frames, None, out);
    }

    /// Hands each reply of a run to the client that asked. `source` is paused if too much is under way.
    pub(super) fn send_replies(
        &mut self,
        (channel, from): (ChannelId, ClientId),
        origins: &[ClientId],
        frames: &Bytes,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let (slot, mut ranges) = (self.roster.find(channel), frame::ranges(frames));
        for same in origins.chunk_by(ClientId::eq) {
            let Some(&to) = same.first() else { continue };
            let part = |Range { start, end }| Handed { serial: to.serial, stamp: 0, start, end };
            let parts = ranges.by_ref().take(same.len()).map(part);
            match self.toward(to.life, to.shard) {
                Some(_) => self.share(to, parts, same.len()),
                None => parts.for_each(|_| self.miss(WayBill { slot, from, to, tell: true }, out)),
            }
        }
        self.send_shares((channel, from, slot), None, frames, source, out);
    }

    /// Puts frames of the run with those that go to the same shard.
    #[inline]
    fn share(&mut self, to: ClientId, parts: impl Iterator<Item = Handed>, expected: usize) {
        if (to.life, to.shard) == (self.life, self.here) {
            self.shares.own.extend(parts);
        } else {
            self.shares.add((to.life, to.shard), parts, expected);
        }
    }

    /// Sends all shares of a run. Its turns were taken in this epoch, or none were needed.
    fn send_shares(
        &mut self,
        (channel, from, slot): (ChannelId, ClientId, Option<SlotIndex>),
        epoch: Option<u64>,
        frames: &Bytes,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let mut own = std::mem::take(&mut self.shares.own);
        let to = ClientId { life: self.life, shard: self.here, serial: 0 };
        self.give_share(WayBill { slot, from, to, tell: epoch.is_none() }, epoch.is_some(), &own, frames, out);
        own.clear();
        self.shares.own = own;
        if self.shares.others.is_empty() {
            return;
        }
        let source = source.or_else(|| Some(self.roster.receiver(from.serial)?.conn));
        let mut others = std::mem::take(&mut self.shares.others);
        for Share { to, handed, .. } in others.drain(..) {
            let Some(peer) = self.toward(to.0, to.1) else {
                self.metrics.add(Counter::Undelivered, handed.len() as u64);
                continue;
            };
            let parcel = Parcel { epoch, handed, frames: frames.clone() };
            self.forward(peer, Mail::Deliver { channel, from, to, parcel }, source, out);
        }
        self.shares.others = others;
    }

    /// At the receivers' shard: no further hop.
    pub fn deliver(
        &mut self,
        (channel, from): (ChannelId, ClientId),
        epoch: Option<u64>,
        ((life, shard), handed): ((Life, ShardId), Vec<Handed>),
        frames: &Bytes,
        out: &mut Actions,
    ) {
        let (slot, to) = (self.roster.find(channel), ClientId { life, shard, serial: 0 });
        // Places in the queue of an epoch that this shard has already reported mean nothing in the next.
        let moves = epoch.is_some_and(|epoch| epoch >= self.sealed);
        self.give_share(WayBill { slot, from, to, tell: epoch.is_none() }, moves, &handed, frames, out);
    }

    /// Gives frames of a run to clients of the shard that `way` leads to. If `moves`, they take their new places in the queue.
    #[inline]
    fn give_share(&mut self, mut way: WayBill, moves: bool, handed: &[Handed], run: &Bytes, out: &mut Actions) {
        // Once all earlier bundles are written their memory is used again.
        _ = self.shares.bundles.try_reclaim(BUNDLES);
        for parts in handed.chunk_by(go_together) {
            let Some(last) = parts.last() else { continue };
            way.to.serial = last.serial;
            let bytes = self.shares.bundle(parts, run);
            self.give(way, moves.then_some(last.stamp), (bytes, parts.len()), out);
        }
    }
}
