//! Publish-only clients, such as HTTP requests.
//!
//! Each has its own client id so that replies can reach it. It receives no other messages.

use bytes::Bytes;

use super::{Addressing, BatchOptions, NewMessage, Router, Sender};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::router::table::{FirstHop, SlotIndex};
use crate::effect::Actions;
use crate::model::pattern::To;
use crate::peer_message::AssignmentRule;

impl Router {
    /// Registers a publish-only client that waits for replies.
    pub(crate) fn admit(&mut self, slot: SlotIndex, serial: u64) {
        if let Some(entry) = self.table.at(slot) {
            entry.publishers.get_or_insert_default().insert(serial);
        }
    }

    /// Unregisters a publish-only client.
    pub(crate) fn dismiss(&mut self, channel: ChannelId, serial: u64) {
        if let Some(entry) = self.table.find(channel).and_then(|slot| self.table.at(slot))
            && let Some(publishers) = &mut entry.publishers
        {
            publishers.remove(&serial);
            if publishers.is_empty() {
                entry.publishers = None;
            }
        }
    }

    /// Returns whether a client is registered as a publish-only client of a channel.
    pub(crate) fn is_admitted(&self, channel: ChannelId, serial: u64) -> bool {
        let publishers = self.table.get(channel).and_then(|entry| entry.publishers.as_ref());
        publishers.is_some_and(|publishers| publishers.contains(&serial))
    }

    /// Returns whether the recipient is a publish-only client of this shard.
    pub(super) fn is_publish_only(&mut self, address: Addressing) -> bool {
        let is_here =
            (address.to.session, address.to.shard) == (self.membership.node_session(), self.membership.shard());
        let entry = address.slot.filter(|_| is_here).and_then(|slot| self.table.at(slot));
        entry
            .and_then(|entry| entry.publishers.as_ref())
            .is_some_and(|publishers| publishers.contains(&address.to.serial))
    }

    /// Publishes the messages of one request as one batch. On a round-robin channel they are assigned like requests,
    /// because the publisher is not in the queue and must not get them back.
    pub(crate) fn post_messages<'m>(
        &mut self,
        now: Time,
        sender: Sender,
        first_hop: FirstHop,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>>,
        out: &mut Actions,
    ) {
        let Some((frames, count)) = self.encode_batch(now, sender.slot, &options, messages, out) else {
            return;
        };
        match first_hop {
            FirstHop::Store => self.store(sender, options, frames, out),
            FirstHop::Plain(To::Next | To::NextOther) => {
                self.assign(now, sender, AssignmentRule::WholeRequest, frames, count, out)
            }
            FirstHop::Plain(to @ (To::Everyone | To::Others)) => {
                self.publish(sender, &frames, count, to == To::Everyone, out)
            }
            // The caller handles envelopes one by one, and returns echoes directly.
            FirstHop::Plain(To::Sender) | FirstHop::Envelopes(_) => {}
        }
    }

    /// Returns the frames of a request's messages, and their number. Earlier messages are sent first.
    #[inline]
    pub(crate) fn encode_batch<'m>(
        &mut self,
        now: Time,
        slot: SlotIndex,
        options: &BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>>,
        out: &mut Actions,
    ) -> Option<(Bytes, usize)> {
        self.flush(out);
        let entry = self.table.at(slot)?;
        entry.active = now;
        let pattern = entry.pattern;
        let mut frames = options.start_frames();
        let mut count = 0;
        for NewMessage { kind, payload, meta } in messages {
            if !options.is_repeated {
                self.metrics.message_in(pattern, payload.len());
            }
            meta.encode(&mut frames, kind.opcode(), payload);
            count += 1;
        }
        Some((frames.freeze(), count))
    }
}
