//! The publish path of an in-memory history. The *primary* shard appends a batch to its log and sends it to the *replica* on another node.
//! Once the replica has it, the batch is *committed*: delivered to subscribers and confirmed to the publisher.

use bytes::Bytes;
use wrs_storage::protocol::Verdict;

use super::Memory;
use super::audience::Audience;
use super::consumers::has_consumers;
use super::limits::{arm_log_expiry, trim_log};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::stream_end::{confirmation_after_end, outcome_unknown, refusal, sealed};
use crate::broker::history::{Histories, HistoryLog, Numbered, Origin, Stage};
use crate::codec::batch_keys::BatchKeys;
use crate::peer_message::{LinkMessage, NodeCommand, Put, ReplicatedBatch, Ticket};

/// Confirms a stored batch to its publisher's shard.
fn confirm(bus: &mut Bus, histories: &Histories, channel: ChannelId, batch: Numbered) {
    if let Some(end) = histories.log(channel).map(|log| log.at(batch.last)) {
        bus.send(LinkMessage::Committed { to: batch.addr, channel, number: batch.number, end });
    }
}

fn origin_of(put: &Put) -> Origin {
    Origin { addr: (put.from.session, put.from.shard), number: put.number, confirmed: put.confirmed, key: put.key }
}

impl Memory {
    /// The fast path of a single node: appends and commits a new batch in one step, and returns the cursor after it. Returns `None`, and
    /// appends nothing, if the batch needs [`Memory::append`].
    ///
    /// `copy` returns the messages for the log, in an allocation that has nothing else.
    #[inline]
    pub(in crate::broker::store) fn commit_alone(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        put: &Put,
        mut copy: impl FnMut(&[u8]) -> Bytes,
    ) -> Option<Cursor> {
        if !self.returned.is_empty() && self.returned.contains_key(&channel) {
            return None;
        }
        // It loops because a history's first message must start the history and then try again.
        while bus.members().live_sessions().nth(1).is_none() && !has_consumers(bus, channel) {
            let end = self.commit_directly(bus, channel, put, &mut copy);
            if end.is_some() || !self.start(bus, channel) {
                return end;
            }
        }
        None
    }

    /// Fails if the batch is not new, or has to wait for a window. This looks the history up once, and does not wake an idle primary.
    fn commit_directly(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        put: &Put,
        copy: impl FnOnce(&[u8]) -> Bytes,
    ) -> Option<Cursor> {
        let limits = bus.catalogue.channel(channel).filter(|channel| channel.conversion.is_none())?.history?;
        let audience = Audience::of(bus, channel);
        let origin = origin_of(put);
        let (keys, messages) = BatchKeys::split(&put.frames);
        let (end, may_be_idle) = self.histories.change_settled(channel, |log, primary| {
            if log.closed_at().is_some()
                || log.check(&origin, keys, bus.now) != Verdict::New
                || !audience.has_room(bus, primary)
            {
                return None;
            }
            let before = log.last;
            log.remove_displaced(limits, messages);
            log.append_copy(&origin, put.from, (keys, copy(messages)), bus.now, bus.millis())?;
            audience.send(bus, primary, log, before);
            let end = log.end();
            trim_log(bus, channel, log, limits, log.last);
            arm_log_expiry(bus, channel, log, Some(limits), Time::ZERO);
            Some((end, primary.is_some_and(|primary| primary.followers.is_empty())))
        })?;
        self.evict(bus);
        if may_be_idle {
            self.free_if_idle(bus, channel);
        }
        Some(end)
    }

    /// Whether an earlier batch of the same sender was returned, and has not arrived again. Notes the arrival of that one.
    fn follows_returned(&mut self, channel: ChannelId, origin: &Origin) -> bool {
        let Some(senders) = self.returned.get_mut(&channel) else { return false };
        senders.retain(|(addr, first)| *addr != origin.addr || *first < origin.number);
        let follows = senders.iter().any(|(addr, _)| *addr == origin.addr);
        if senders.is_empty() {
            self.returned.remove(&channel);
        }
        follows
    }

    /// Handles `LinkMessage::Put`.
    pub(in crate::broker::store) fn append(&mut self, bus: &mut Bus, channel: ChannelId, epoch: u64, put: Box<Put>) {
        if let Some(end) = self.commit_alone(bus, channel, &put, Bytes::copy_from_slice) {
            return bus.send(LinkMessage::Committed { to: origin_of(&put).addr, channel, number: put.number, end });
        }
        if let Some(queue) = self.request_queue(bus, channel) {
            return queue.push(LinkMessage::Put { channel, epoch, put });
        }
        // The first batch of an epoch wakes the shards with subscribers. A resent batch does too, because it may be stored but not
        // delivered.
        if bus.members().live_count() > 1 && self.histories.set_readers_woken(channel, true) {
            bus.send_to_shard(FIRST_SHARD, NodeCommand::FirstBatch(channel));
        }

        let origin = origin_of(&put);
        let (keys, messages) = BatchKeys::split(&put.frames);
        let follows_returned = self.follows_returned(channel, &origin);
        let Some(log) = self.log(channel) else { return };
        let verdict = log.check(&origin, keys, bus.now);
        let before = log.end();
        let is_closed = log.closed_at().is_some();
        let Some(primary) = self.histories.primaries.get_mut(&channel) else { return };

        let reply = |end| LinkMessage::Committed { to: origin.addr, channel, number: origin.number, end };
        let numbered = |last| Numbered { last, addr: origin.addr, number: origin.number };
        match verdict {
            // A batch that is sent again gets its original offsets. Its confirmation still waits until it is committed.
            Verdict::Stored(last) if last <= primary.committed => {
                return confirm(bus, &self.histories, channel, numbered(last));
            }
            Verdict::Stored(last) => return primary.repeats.push(numbered(last)),
            Verdict::PartlyKnown => return bus.send(reply(refusal())),
            Verdict::Unknown => return bus.send(reply(outcome_unknown())),
            Verdict::New if follows_returned => return bus.send(reply(sealed())),
            Verdict::New if bus.catalogue.is_converting(channel) => {
                self.returned.entry(channel).or_default().push((origin.addr, origin.number));
                return bus.send(reply(sealed()));
            }
            Verdict::New if !is_closed => {}
            // The stream's end is not committed yet. A failover could lose it and reopen the stream, so the batch waits.
            Verdict::New if primary.committed < before.offset => {
                return primary.waiting.push(LinkMessage::Put { channel, epoch, put });
            }
            Verdict::New => return bus.send(reply(confirmation_after_end(messages, before))),
        }

        if !bus.catalogue.feeds().is_empty() {
            self.start_feeds(bus, channel, before);
        }
        let born = bus.now;
        let time = bus.millis();
        let append = |log: &mut HistoryLog| {
            Some((log.append_batch(&origin, put.from, &put.frames, born, time)?.last, log.first()))
        };
        let Some((last, first)) = self.histories.change(channel, append).flatten() else { return };

        // The batch is delivered and confirmed only when the replica has it, so that a failover cannot lose it afterwards.
        let Some(primary) = self.histories.primaries.get_mut(&channel) else {
            return debug_assert!(false, "a history has lost its primary during an append");
        };
        primary.open.push_back(numbered(last));
        match primary.replica {
            None => primary.copied = last,
            Some(to) => {
                let batch = Box::new(ReplicatedBatch { primary: bus.addr(), before, first, time, born, put: *put });
                bus.send(LinkMessage::Replicate { to, channel, epoch: bus.epoch(), batch });
            }
        }
        self.commit(bus, channel);
        self.arm_expiry(bus, channel, Time::ZERO);
    }

    /// At the replica: handles `LinkMessage::Replicate`.
    pub(in crate::broker::store) fn append_to_replica(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        epoch: u64,
        batch: &ReplicatedBatch,
    ) {
        let ReplicatedBatch { primary: reply_to, before, first, time, born, put } = batch;
        // Without a log the channel is deleted here, and will be at the primary.
        let Some(end) = self.log(channel).map(HistoryLog::end) else { return };
        debug_assert!(end == *before, "a log has a hole: {end}, then {before}");
        if end != *before {
            return;
        }
        let end = self.histories.change(channel, |log| {
            log.append_batch(&origin_of(put), put.from, &put.frames, *born, *time);
            log.trim_to(*first);
            log.end()
        });
        self.evict(bus);
        self.arm_expiry(bus, channel, Time::ZERO);
        debug_assert!(end.is_some(), "a replica has lost its log during an append");
        if let Some(end) = end {
            bus.send(LinkMessage::Replicated { to: *reply_to, channel, epoch, end });
        }
    }

    /// Handles `LinkMessage::Replicated`: the replica has everything up to `end`.
    pub(in crate::broker::store) fn on_replicated(&mut self, bus: &mut Bus, channel: ChannelId, end: Cursor) {
        let Some(primary) = self.histories.primaries.get_mut(&channel) else { return };
        match primary.stage {
            Stage::SendingToReplica => self.drop_other_logs(bus, channel),
            Stage::Open => {
                primary.copied = primary.copied.max(end.offset);
                self.commit(bus, channel);
            }
            Stage::Fetching | Stage::Dropping(_) => {}
        }
    }

    /// Delivers and confirms, in order, what the replica has.
    pub(super) fn commit(&mut self, bus: &mut Bus, channel: ChannelId) {
        let audience = Audience::of(bus, channel);
        while let Some(primary) = self.histories.primaries.get_mut(&channel)
            && primary.replica_has_next_batch()
        {
            if !audience.has_room(bus, Some(primary)) {
                self.histories.stalled.insert(channel);
                break;
            }
            let Some(batch) = primary.open.pop_front() else { break };
            let before = std::mem::replace(&mut primary.committed, batch.last);
            if let Some(log) = self.histories.logs.get(&channel) {
                audience.send(bus, Some(primary), log, before);
            }
            if !bus.catalogue.feeds().is_empty() {
                self.offer_to_feeds(bus, channel, before);
            }
            confirm(bus, &self.histories, channel, batch);
        }

        if let Some(primary) = self.histories.primaries.get_mut(&channel) {
            let is_settled = !primary.waiting.is_empty() && primary.is_open() && primary.open.is_empty();
            let after_end = if is_settled { std::mem::take(&mut primary.waiting) } else { Vec::new() };
            for duplicate in primary.committed_repeats() {
                confirm(bus, &self.histories, channel, duplicate);
            }
            for message in after_end {
                match message {
                    LinkMessage::Put { epoch, put, .. } => self.append(bus, channel, epoch, put),
                    other => debug_assert!(false, "{other:?} does not wait for the end of a stream"),
                }
            }
        }

        self.trim(bus, channel);
        if !bus.catalogue.hooks().is_empty() {
            self.report_to_webhooks(bus, channel);
        }
        self.free_if_idle(bus, channel);
    }

    /// Handles `LinkMessage::Unfollow`. A later request of the same shard takes precedence.
    pub(in crate::broker::store) fn on_unfollow(&mut self, channel: ChannelId, from: ShardAddr, ticket: Ticket) {
        if let Some(primary) = self.histories.primaries.get_mut(&channel)
            && primary.followers.get(&from).is_some_and(|newest| *newest <= ticket)
        {
            primary.followers.remove(&from);
        }
    }
}
