//! Rebalances in-memory histories after a node has joined or left, which starts a new *epoch*. Each history's log moves to its new primary
//! and replica in chunks (*pieces*), and all other copies are dropped. Only then does the primary *serve* requests.

use std::collections::BTreeMap;

use super::consumers::has_consumers;
use super::{Memory, is_in_memory};
use crate::base::cursor::LogId;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::StoreEvent;
use crate::broker::history::{HistoryLog, Keys, Move, PrimaryState, Stage};
use crate::codec::frame;
use crate::peer_message::records::RecordsPart;
use crate::peer_message::{LinkMessage, LogChunk, Unicast};

/// Sends the log's records of numbered idempotency keys, for which a [`LogChunk`] has no field. They precede the first piece.
fn send_records(bus: &mut Bus, to: ShardAddr, channel: ChannelId, keys: &Keys) {
    if bus.members().node_of(to.0).is_some() {
        for part in keys.export_records(bus.now, bus.list_max()) {
            bus.unicast(None, to, Unicast::Records(channel, bus.epoch(), Box::new(part)));
        }
    }
}

impl Memory {
    /// Starts a history from the logs that were reported for it, if this shard is its primary and has not started it yet.
    /// Returns whether it has done so.
    pub(super) fn start(&mut self, bus: &mut Bus, channel: ChannelId) -> bool {
        let is_started = self.histories.primaries.contains_key(&channel) || self.histories.idle_log(channel).is_some();
        if is_started || !is_in_memory(bus, channel) {
            return false;
        }
        // Between epochs, the logs of the other shards are unknown.
        if !bus.is_current(bus.epoch()) {
            return false;
        }
        let here = bus.addr();
        let Some((_, replica)) = bus.membership().placement(channel).filter(|(primary, _)| *primary == here) else {
            return false;
        };

        let logs = self.shard.log_ends(channel);
        let Some(&source) = logs.keys().next() else {
            self.start_empty(bus, channel, replica);
            return true;
        };

        let count = logs.len();
        let has_log = logs.contains_key(&here) && self.log(channel).is_some();
        self.histories.primaries.insert(channel, PrimaryState::new(replica, logs));
        if has_log {
            self.replicate(bus, channel);
        } else {
            bus.send(LinkMessage::Fetch { to: source, primary: here, channel, epoch: bus.epoch() });
        }
        if self.committed(channel).is_none() {
            self.shard.wait_for(channel, count);
        }
        true
    }

    /// Starts a history for which no shard has reported a log, so that there is nothing to fetch or to drop.
    fn start_empty(&mut self, bus: &mut Bus, channel: ChannelId, replica: Option<ShardAddr>) {
        // The history may have been lost. With a new id, its old cursors cannot match the new log.
        let log = HistoryLog::new(LogId::of_bits(bus.env.random.bits()));
        if replica.is_some() {
            // The replica must know the log's id before a reader does, or a failover would look like a loss.
            self.insert_log(bus, channel, log);
            self.histories.primaries.insert(channel, PrimaryState::new(replica, BTreeMap::new()));
            return self.replicate(bus, channel);
        }
        self.insert_log(bus, channel, self.histories.as_idle_primary(log));
        self.on_served(bus, channel);
    }

    /// Gives the replica a copy of the primary's log. Any surviving log will do, because each contains all committed messages.
    fn replicate(&mut self, bus: &mut Bus, channel: ChannelId) {
        let end = self.log(channel).map(HistoryLog::end);
        let (Some(end), Some(primary)) = (end, self.histories.primaries.get_mut(&channel)) else {
            return debug_assert!(false, "only a primary that has the log replicates it");
        };
        if primary.replica_has(end) {
            return self.drop_other_logs(bus, channel);
        }
        // The whole log counts as committed once it is served, so the replica must confirm it first.
        primary.stage = Stage::SendingToReplica;
        if let Some(replica) = primary.replica {
            self.send_log(bus, replica, channel);
        }
    }

    /// Tells all other shards to drop their copies, because an old log could later be mistaken for the newest.
    pub(super) fn drop_other_logs(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(primary) = self.histories.primaries.get_mut(&channel) else {
            return debug_assert!(false, "only a primary drops the other logs");
        };
        let others = primary.others(bus.addr());
        for to in &others {
            bus.send(LinkMessage::Drop { to: *to, primary: bus.addr(), channel, epoch: bus.epoch() });
        }
        let is_done = others.is_empty();
        primary.stage = Stage::Dropping(others);
        if is_done {
            self.serve(bus, channel);
        }
    }

    /// Handles `LinkMessage::Drop`.
    pub(in crate::broker::store) fn on_drop(
        &mut self,
        bus: &mut Bus,
        primary: ShardAddr,
        channel: ChannelId,
        epoch: u64,
    ) {
        self.remove_log(bus, channel);
        self.remove_offsets(channel);
        self.retry_afters.remove_channel(channel);
        bus.send(LinkMessage::Dropped { to: primary, from: bus.addr(), channel, epoch });
    }

    /// Handles `LinkMessage::Dropped`.
    pub(in crate::broker::store) fn on_dropped(&mut self, bus: &mut Bus, from: ShardAddr, channel: ChannelId) {
        if let Some(PrimaryState { stage: Stage::Dropping(others), .. }) = self.histories.primaries.get_mut(&channel) {
            others.remove(&from);
            if others.is_empty() {
                self.serve(bus, channel);
            }
        }
    }

    /// Opens a history. Everything in its log counts as committed.
    fn serve(&mut self, bus: &mut Bus, channel: ChannelId) {
        let last = self.log(channel).map(|log| log.last);
        let primary = self.histories.primaries.get_mut(&channel).filter(|primary| !primary.is_open());
        debug_assert!(primary.is_some(), "a primary opens once, at the end of its handover");
        let (Some(last), Some(primary)) = (last, primary) else { return };
        primary.stage = Stage::Open;
        primary.committed = last;
        primary.copied = last;
        let requests = std::mem::take(&mut primary.waiting);
        self.histories.set_readers_woken(channel, false);
        self.on_served(bus, channel);
        for request in requests {
            match request {
                LinkMessage::Put { epoch, put, .. } => self.append(bus, channel, epoch, put),
                LinkMessage::Read { epoch, request, .. } => self.request_page(bus, channel, epoch, request),
                // Resend the query to this shard, so that it is handled after the webhooks have started.
                LinkMessage::QueryHooks { .. } => bus.send(request),
                other => debug_assert!(false, "{other:?} is not a request to a primary"),
            }
        }
        self.free_if_idle(bus, channel);
    }

    fn on_served(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.finish_move(bus, channel);
        if has_consumers(bus, channel) {
            bus.report_store(StoreEvent::MayDeliver(channel));
        }
    }

    pub(in crate::broker::store) fn send_log(&mut self, bus: &mut Bus, to: ShardAddr, channel: ChannelId) {
        self.histories.moving.push_back(Move { to, channel, sent: None });
        self.send_logs(bus);
    }

    /// Sends the queued logs piece by piece while the windows have room.
    pub(super) fn send_logs(&mut self, bus: &mut Bus) {
        while let Some(Move { to, channel, sent }) = self.histories.moving.front().copied() {
            let (Some(hop), Some(log)) = (bus.membership().toward(to.0, to.1), self.histories.log(channel)) else {
                self.histories.moving.pop_front();
                continue;
            };
            if bus.router.windows.is_full(hop) {
                return;
            }

            let chunk = Box::new(log.piece(sent));
            let epoch = bus.epoch();
            if sent.is_none() {
                send_records(bus, to, channel, log.keys());
                if let Some(offsets) = self.offsets_to_send(bus, channel) {
                    bus.send(LinkMessage::Offsets { to, channel, epoch, offsets });
                    self.retry_afters.send_all(bus, to, channel);
                }
            }

            if chunk.is_last {
                self.histories.moving.pop_front();
            } else if let Some(front) = self.histories.moving.front_mut() {
                front.sent = Some(chunk.after + frame::count(&chunk.frames) as u64);
            }
            bus.send_to(hop, LinkMessage::LogChunk { to, from: bus.addr(), channel, epoch, chunk });
        }
    }

    /// Handles `Unicast::Records`.
    pub(super) fn on_records(&mut self, bus: &Bus, channel: ChannelId, epoch: u64, part: RecordsPart) {
        if !bus.is_stale(epoch) && is_in_memory(bus, channel) {
            self.arriving_records.entry(channel).or_default().import_records(part, bus.now);
        }
    }

    /// Handles `LinkMessage::LogChunk`, at a primary that has fetched the log or at a replica.
    pub(in crate::broker::store) fn on_piece(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        channel: ChannelId,
        epoch: u64,
        chunk: &LogChunk,
    ) {
        if !is_in_memory(bus, channel) {
            return;
        }
        let started = if chunk.is_first {
            Some(HistoryLog::of_chunk(chunk, self.arriving_records.remove(&channel).unwrap_or_default()))
        } else {
            self.histories.arriving.remove(&channel)
        };
        let Some(mut log) = started else { return };
        log.add(chunk);
        if !chunk.is_last {
            self.histories.arriving.insert(channel, log);
            return;
        }
        let end = log.end();
        log.forget_ended(|node| bus.members().node_of(node).is_some());
        self.insert_log(bus, channel, log);
        self.evict(bus);
        match self.histories.primaries.get(&channel) {
            Some(primary) if primary.stage == Stage::Fetching => self.replicate(bus, channel),
            _ => bus.send(LinkMessage::Replicated { to: from, channel, epoch, end }),
        }
    }
}
