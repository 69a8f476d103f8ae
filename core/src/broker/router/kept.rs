//! Messages of channels with a history: to the home, which numbers them, and from there to the readers.

use bytes::Bytes;

use super::{Router, Sender};
use crate::action::{Action, Actions};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::broker::encoding::Place;
use crate::broker::history::Batch;
use crate::broker::table::SlotIndex;
use crate::peer::{Mail, Put};
use crate::telemetry::metrics::Counter;
use crate::wire::frame;

impl Router {
    /// Sends messages to the home that keeps them. They stay here as well until it has confirmed them.
    pub fn keep(&mut self, sender: Sender, key: Option<u128>, frames: Bytes, out: &mut Actions) {
        let Sender { client: from, conn, channel, .. } = sender;
        let number = self.outgoing.add(channel, Batch { from, key, frames });
        if self.outgoing.is_full(channel) && self.outgoing.pause(conn, channel) {
            self.metrics.add(Counter::Paused, 1);
            out.push(Action::Pause { conn });
        }
        if self.opened > 0 && self.opened == self.members.epoch() {
            self.put_out(channel, number, Some(conn), out);
        }
    }

    /// Sends one run to its home, in the epoch that is open.
    fn put_out(&mut self, channel: ChannelId, number: u64, source: Option<ConnId>, out: &mut Actions) {
        let (epoch, home) = (self.members.epoch(), self.home(channel));
        let (Some((Batch { from, key, frames }, heard)), Some(home)) = (self.outgoing.get(channel, number), home)
        else {
            return;
        };
        let put = Box::new(Put { from: *from, number, heard, key: *key, frames: frames.clone() });
        self.forward(home, Mail::Put { channel, epoch, put }, source, out);
    }

    /// The homes of a new epoch are open: whatever is not confirmed goes to them, in order.
    pub fn put_out_again(&mut self, out: &mut Actions) {
        if mutant!(KeepsWhatIsNotConfirmed) {
            return;
        }
        for (channel, number) in self.outgoing.open() {
            self.put_out(channel, number, None, out);
        }
    }

    /// Gives messages that are released to all on this shard who stand at their place.
    pub fn spread(
        &mut self,
        slot: SlotIndex,
        (before, time): (Cursor, u64),
        from: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) {
        let own = (from.life == self.life && from.shard == self.here).then_some(from.serial);
        let Some(local) = self.roster.at(slot) else { return };
        let Some(reading) = local.reading.as_deref() else { return };
        let mut copies = self.scribe.copies(frames, Place::Kept { before, time });
        let mut receivers = 0;
        for (serial, receiver) in local.receivers.iter() {
            let is_unwanted = Some(*serial) == own && !receiver.echo;
            if is_unwanted || reading.apart.contains_key(serial) {
                continue;
            }
            receivers += 1;
            out.push(Action::Send { conn: receiver.conn, bytes: copies.get(receiver.form) });
        }
        self.metrics.messages_out((frame::count(frames) * receivers) as u64, frames.len() * receivers);
    }
}
