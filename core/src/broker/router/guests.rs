//! Senders that are no clients: requests over HTTP.
//!
//! A guest has a client id of its own, so that a reply finds it, and gets nothing else.

use bytes::BytesMut;

use super::{Router, Sender, WayBill};
use crate::action::Actions;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::table::{SlotIndex, Way};
use crate::model::pattern::To;
use crate::peer::Wish;
use crate::wire::frame;
use crate::wire::message::Kind;

impl Router {
    /// Lets a request wait for replies.
    pub fn admit(&mut self, slot: SlotIndex, serial: u64) {
        if let Some(local) = self.roster.at(slot) {
            local.guests.get_or_insert_default().insert(serial);
        }
    }

    /// A request waits no more.
    pub fn dismiss(&mut self, channel: ChannelId, serial: u64) {
        if let Some(local) = self.roster.find(channel).and_then(|slot| self.roster.at(slot))
            && let Some(guests) = &mut local.guests
        {
            guests.remove(&serial);
            if guests.is_empty() {
                local.guests = None;
            }
        }
    }

    /// Whether a message is for a request that waits here.
    pub(super) fn is_guest(&mut self, way: WayBill) -> bool {
        let is_here = (way.to.life, way.to.shard) == (self.life, self.here);
        let local = way.slot.filter(|_| is_here).and_then(|slot| self.roster.at(slot));
        local.and_then(|local| local.guests.as_ref()).is_some_and(|guests| guests.contains(&way.to.serial))
    }

    /// Messages that came in one request: they go one way together. Of a queue they take turns as requests do, since their sender
    /// does not stand there and wants none of them back.
    pub fn post<'m>(
        &mut self,
        now: Time,
        sender: Sender,
        way: Way,
        key: Option<u128>,
        messages: impl Iterator<Item = (Kind, &'m [u8])>,
        out: &mut Actions,
    ) {
        self.flush(out);
        let Some(local) = self.roster.at(sender.slot) else { return };
        local.active = now;
        let pattern = local.pattern;
        let (mut frames, mut count) = (BytesMut::new(), 0);
        for (kind, payload) in messages {
            self.metrics.message_in(pattern, payload.len());
            frame::encode(&mut frames, kind.opcode(), payload);
            count += 1;
        }
        let frames = frames.freeze();
        match way {
            Way::Kept => self.keep(sender, key, frames, out),
            Way::Plain(To::Next | To::NextOther) => self.take_turns(now, (sender, Wish::Request), (frames, count), out),
            Way::Plain(to @ (To::Everyone | To::Others)) => {
                self.publish(sender, &frames, count, to == To::Everyone, out)
            }
            // These are dealt with one by one, or given back at once.
            Way::Plain(To::Sender) | Way::Envelopes(_) => {}
        }
    }
}
