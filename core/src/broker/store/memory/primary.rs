//! Appends messages to a log, replicates them, and commits them.

use std::collections::BTreeMap;

use wrs_storage::protocol::Verdict;

use super::Memory;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::mutation;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::directory::forwarding::Recipients;
use crate::broker::history::stream_end::{confirmation_after_end, outcome_unknown, refusal};
use crate::broker::history::{Histories, HistoryLog, Numbered, Origin, Stage};
use crate::codec::batch_keys::BatchKeys;
use crate::peer_message::{LinkMessage, Live, Put, ReplicatedBatch, Ticket};

/// Confirms a stored batch to its publisher's shard.
fn confirm(bus: &mut Bus, histories: &Histories, channel: ChannelId, batch: Numbered) {
    if let Some(end) = histories.copy(channel).map(|log| log.at(batch.last)) {
        bus.send(LinkMessage::Kept { to: batch.place, channel, number: batch.number, end });
    }
}

fn origin_of(put: &Put) -> Origin {
    Origin { place: (put.from.life, put.from.shard), number: put.number, heard: put.heard, key: put.key }
}

impl Memory {
    /// Handles `LinkMessage::Put`.
    pub(in crate::broker::store) fn append(&mut self, bus: &mut Bus, channel: ChannelId, epoch: u64, put: Box<Put>) {
        if let Some(queue) = self.request_queue(bus, channel) {
            return queue.push(LinkMessage::Put { channel, epoch, put });
        }
        let origin = origin_of(&put);
        let (keys, messages) = BatchKeys::split(&put.frames);
        let found =
            self.log(channel).map(|log| (log.check(&origin, keys, bus.now), log.end(), log.closed_at().is_some()));
        let (Some((verdict, before, is_closed)), Some(primary)) = (found, self.histories.keepers.get_mut(&channel))
        else {
            return;
        };
        let reply = |end| LinkMessage::Kept { to: origin.place, channel, number: origin.number, end };
        let numbered = |last| Numbered { last, place: origin.place, number: origin.number };
        match verdict {
            // A batch that is sent again gets its original offsets.
            Verdict::Stored(last) if last <= primary.released || mutant!(ConfirmsRepeatsEarly) => {
                return confirm(bus, &self.histories, channel, numbered(last));
            }
            Verdict::Stored(last) => return primary.repeats.push(numbered(last)),
            Verdict::PartlyKnown => return bus.send(reply(refusal())),
            Verdict::Unknown => return bus.send(reply(outcome_unknown())),
            Verdict::New if !is_closed || mutant!(AppendsAfterEnd) => {}
            // The end can still be lost in a failover, and the stream is then open.
            Verdict::New if primary.released < before.offset && !mutant!(RefusesBeforeEndIsCommitted) => {
                return primary.waiting.push(LinkMessage::Put { channel, epoch, put });
            }
            Verdict::New => return bus.send(reply(confirmation_after_end(messages, before))),
        }
        if !bus.catalogue.feeds().is_empty() {
            self.start_feeds(bus, channel, before);
        }
        let (born, time) = (bus.now, bus.millis());
        let append = |log: &mut HistoryLog| {
            Some((log.append_batch(&origin, put.from, &put.frames, born, time)?.last, log.first()))
        };
        let appended = self.histories.change(channel, append).flatten();
        let (Some((last, first)), Some(primary)) = (appended, self.histories.keepers.get_mut(&channel)) else {
            return;
        };
        primary.open.push_back(numbered(last));
        let replica = primary.heir;
        if replica.is_none() || mutant!(ReleasesBeforeTheHeirHasIt) {
            primary.copied = last;
        }
        if mutant!(ConfirmsEarly) {
            confirm(bus, &self.histories, channel, numbered(last));
        }
        if let Some(to) = replica {
            let run = Box::new(ReplicatedBatch { home: bus.addr(), before, first, time, born, put: *put });
            bus.send(LinkMessage::Copy { to, channel, epoch: bus.epoch(), run });
        }
        self.commit(bus, channel);
        self.arm_expiry(bus, channel, Time::ZERO);
    }

    /// At the replica: handles `LinkMessage::Copy`.
    pub(in crate::broker::store) fn append_to_replica(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        epoch: u64,
        batch: &ReplicatedBatch,
    ) {
        let ReplicatedBatch { home: reply_to, before, first, time, born, put } = batch;
        // Without a log the channel is deleted here, and will be at the primary.
        let Some(end) = self.log(channel).map(HistoryLog::end) else { return };
        debug_assert!(end == *before || mutation::is_any_on(), "a log has a hole: {end}, then {before}");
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
        if let Some(end) = end {
            bus.send(LinkMessage::Copied { to: *reply_to, channel, epoch, end });
        }
    }

    /// Handles `LinkMessage::Copied`: the replica has everything up to `end`.
    pub(in crate::broker::store) fn on_replicated(&mut self, bus: &mut Bus, channel: ChannelId, end: Cursor) {
        let Some(primary) = self.histories.keepers.get_mut(&channel) else { return };
        match primary.stage {
            Stage::Giving => self.drop_other_logs(bus, channel),
            Stage::Open => {
                primary.copied = primary.copied.max(end.offset);
                self.commit(bus, channel);
            }
            Stage::Fetching | Stage::Dropping(_) => {}
        }
    }

    /// Delivers and confirms, in order, what the replica has.
    pub(super) fn commit(&mut self, bus: &mut Bus, channel: ChannelId) {
        let wildcards = Recipients::of_channel(bus, channel);
        while let Some(primary) = self.histories.keepers.get_mut(&channel)
            && primary.has_copied()
        {
            if !primary.followers.keys().all(|follower| bus.router.has_room_toward(*follower))
                || wildcards.as_ref().is_some_and(|(_, recipients)| recipients.full_peer(bus).is_some())
            {
                self.histories.stalled.insert(channel);
                break;
            }
            let Some(batch) = primary.open.pop_front() else { break };
            let before = std::mem::replace(&mut primary.released, batch.last);
            self.send_to_followers(bus, channel, before);
            if let Some(wildcards) = &wildcards {
                self.send_to_wildcards(bus, wildcards, channel, before);
            }
            if !bus.catalogue.feeds().is_empty() {
                self.offer_to_feeds(bus, channel, before);
            }
            if !mutant!(ConfirmsEarly) {
                confirm(bus, &self.histories, channel, batch);
            }
        }
        if let Some(primary) = self.histories.keepers.get_mut(&channel) {
            let is_settled = !primary.waiting.is_empty() && primary.is_open() && primary.open.is_empty();
            let after_end = if is_settled { std::mem::take(&mut primary.waiting) } else { Vec::new() };
            for duplicate in primary.released_repeats() {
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

    /// Sends the batch after offset `before` to every shard with a live group, in one message per other node.
    fn send_to_followers(&self, bus: &mut Bus, channel: ChannelId, before: u64) {
        let (Some(log), Some(primary)) = (self.log(channel), self.histories.keepers.get(&channel)) else { return };
        let Some(batch) = log.runs_behind(before).next() else { return };
        let mut nodes: BTreeMap<NodeSession, Vec<ShardId>> = BTreeMap::new();
        for (node, shard) in primary.followers.keys() {
            nodes.entry(*node).or_default().push(*shard);
        }
        for (to, shards) in nodes {
            for shards in shards.chunks(if to == bus.node_session() { 1 } else { shards.len().max(1) }) {
                let (shards, before, frames) = (shards.to_vec(), log.at(before), batch.frames.clone());
                let live = Box::new(Live { to, shards, before, time: batch.time, from: batch.from, frames });
                bus.send(LinkMessage::Live { channel, epoch: bus.epoch(), live });
            }
        }
    }

    /// Handles `LinkMessage::Unfollow`. A later request of the same shard takes precedence.
    pub(in crate::broker::store) fn on_unfollow(&mut self, channel: ChannelId, from: ShardAddr, ticket: Ticket) {
        if let Some(primary) = self.histories.keepers.get_mut(&channel)
            && primary.followers.get(&from).is_some_and(|newest| *newest <= ticket)
        {
            primary.followers.remove(&from);
        }
    }
}
