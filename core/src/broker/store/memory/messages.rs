//! Dispatches the messages between shards about in-memory histories: those of publishers, readers, primaries and replicas.

use wrs_storage::protocol::Size;

use super::{Memory, is_in_memory};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::NumberedBatch;
use crate::broker::history::event::{StoreEvent, WatchEvent};
use crate::broker::history::page::StoredBatch;
use crate::broker::store::{LinkMessageOutcome, refusal_by_feed};
use crate::peer_message::feeds::FeedMessage;
use crate::peer_message::wildcards::WildcardMessage;
use crate::peer_message::{LinkMessage, Live, PeerId, Ticket, Unicast, WebhookOffset};

/// Handles a batch of new messages. Shard 0 forwards a batch from another node to the other shards that it lists.
#[inline]
fn on_live(bus: &mut Bus, channel: ChannelId, epoch: u64, live: Live) -> LinkMessageOutcome {
    let (here, mut full) = (bus.shard(), None);
    for shard in live.shards.iter().copied().filter(|shard| *shard != here) {
        let (peer, live) = (PeerId::Shard(shard), Box::new(Live { shards: vec![shard], ..live.clone() }));
        bus.send_to(peer, LinkMessage::Live { channel, epoch, live });
        full = bus.router.windows.is_full(peer).then_some(peer).or(full);
    }
    let is_for_readers = live.shards.contains(&here) && epoch == bus.authority().opened();
    let Live { before, time, from, frames, .. } = live;
    LinkMessageOutcome {
        event: is_for_readers.then(|| StoreEvent::Live(channel, StoredBatch { before, time, from, frames })),
        full,
    }
}

impl Memory {
    #[inline]
    pub(in crate::broker::store) fn on_link_message(
        &mut self,
        bus: &mut Bus,
        message: LinkMessage,
    ) -> LinkMessageOutcome {
        match message {
            LinkMessage::Put { channel, epoch, put } => match refusal_by_feed(bus, channel, put.from) {
                Some(end) => bus.send(LinkMessage::Committed {
                    to: (put.from.session, put.from.shard),
                    channel,
                    number: put.number,
                    end,
                }),
                None => self.append(bus, channel, epoch, put),
            },
            LinkMessage::Committed { channel, number, end, .. } => {
                let batch = bus.take_confirmed(channel, number);
                let event = batch.map(|batch| {
                    StoreEvent::Stored(NumberedBatch { channel, number, batch, copied_bytes: 0 }, Ok(end), None)
                });
                return LinkMessageOutcome { event, full: None };
            }
            LinkMessage::Read { channel, epoch, request } => self.request_page(bus, channel, epoch, request),
            // The read is repeated in the new epoch.
            LinkMessage::Page { epoch, .. } if epoch != bus.authority().opened() => {}
            LinkMessage::Page { channel, page, .. } => {
                return LinkMessageOutcome { event: Some(StoreEvent::Page(channel, page, None)), full: None };
            }
            LinkMessage::Live { channel, epoch, live } => return on_live(bus, channel, epoch, *live),
            LinkMessage::Unfollow { channel, from, ticket, .. } => self.on_unfollow(channel, from, ticket),

            // Ignore a command from before this shard last reported its logs, and a response from another epoch.
            LinkMessage::Fetch { epoch, .. }
            | LinkMessage::LogChunk { epoch, .. }
            | LinkMessage::Replicate { epoch, .. }
            | LinkMessage::Drop { epoch, .. }
            | LinkMessage::Offsets { epoch, .. }
            | LinkMessage::ReplicateOffset { epoch, .. }
                if bus.is_stale(epoch) => {}
            LinkMessage::Replicated { epoch, .. } | LinkMessage::Dropped { epoch, .. } if !bus.is_current(epoch) => {}

            LinkMessage::Fetch { primary, channel, .. } => self.send_log(bus, primary, channel),
            LinkMessage::LogChunk { from, channel, epoch, chunk, .. } => {
                self.on_piece(bus, from, channel, epoch, &chunk)
            }
            LinkMessage::Replicate { channel, epoch, batch, .. } => self.append_to_replica(bus, channel, epoch, &batch),
            LinkMessage::Replicated { channel, end, .. } => self.on_replicated(bus, channel, end),
            LinkMessage::Drop { primary, channel, epoch, .. } => self.on_drop(bus, primary, channel, epoch),
            LinkMessage::Dropped { from, channel, .. } => self.on_dropped(bus, from, channel),
            LinkMessage::Offsets { channel, offsets, .. } => self.replace_offsets(channel, offsets),
            LinkMessage::ReplicateOffset {
                primary,
                channel,
                epoch,
                consumer_offset: WebhookOffset { hook, consumer_offset },
                ..
            } => {
                if is_in_memory(bus, channel) {
                    self.offsets.insert((channel, hook), consumer_offset);
                }
                bus.send(LinkMessage::OffsetReplicated { to: primary, channel, epoch, hook });
            }
            other => debug_assert!(false, "{other:?} is not about histories"),
        }
        LinkMessageOutcome::default()
    }

    pub(in crate::broker::store) fn on_unicast(&mut self, bus: &mut Bus, from: ShardAddr, message: Unicast) {
        match message {
            Unicast::History(notice) => self.on_notice(bus, from, notice),
            Unicast::RetryAfter(wait) => self.retry_afters.on_message(bus, wait),
            Unicast::Records(channel, epoch, part) => self.on_records(bus, channel, epoch, *part),
            Unicast::HistorySizeQuery(ticket, channel) => {
                let (messages, bytes) = self.log(channel).map_or((0, 0), |log| log.size());
                bus.unicast(None, from, Unicast::HistorySize(ticket, channel, messages, bytes));
            }
            Unicast::HistorySize(ticket, channel, messages, bytes) => {
                bus.report_store(StoreEvent::Sizes(Ticket(ticket), vec![(channel, Size { messages, bytes })]));
            }
            Unicast::Feed(FeedMessage::Positions(feed, positions)) => {
                for (source, at) in positions {
                    self.advance_position(source, feed, at);
                }
            }
            // The sender starts over in the next epoch.
            Unicast::Wildcard(WildcardMessage::Read(epoch, ..)) if epoch != bus.epoch() => {}
            Unicast::Wildcard(WildcardMessage::Read(_, ticket, channels)) => {
                self.send_latest(bus, (from, ticket), channels)
            }
            Unicast::Wildcard(WildcardMessage::Values(ticket, values, again)) => {
                bus.report_store(StoreEvent::Watch(WatchEvent::latest(ticket, values, again)));
            }
            other => debug_assert!(false, "{other:?} is not about histories"),
        }
    }
}
