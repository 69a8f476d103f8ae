//! Routing for channels with a history: to the primary, which assigns offsets, and from there to the subscribers.

use bytes::Bytes;

use super::{Router, Sender};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::broker::history::Batch;
use crate::broker::router::table::SlotIndex;
use crate::codec::encoding::{Form, Place};
use crate::codec::{frame, meta};
use crate::effect::{Actions, Effect};
use crate::peer_message::{Mail, Put};
use crate::telemetry::metrics::Counter;

impl Router {
    /// Sends a batch to the channel's primary, and retains it until the primary confirms it.
    /// In a work queue, its tasks become available after `delay_ms`.
    pub(crate) fn store(&mut self, sender: Sender, key: Option<u128>, delay_ms: u64, frames: Bytes, out: &mut Actions) {
        let accepted = if self.exports.is_some() { self.without_oversized(&sender, frames) } else { Some(frames) };
        let (Some(frames), Sender { client: from, conn, channel, .. }) = (accepted, sender) else { return };
        let number = self.outgoing.add_delayed(channel, Batch { from, key, frames }, delay_ms);
        if self.outgoing.is_full(channel) && self.outgoing.pause(conn, channel) {
            self.metrics.increase(Counter::Paused, 1);
            out.emit(Effect::Pause { conn });
        }
        if self.authority.is_open(self.membership.epoch()) {
            self.send_to_primary(channel, number, Some(conn), out);
        }
    }

    /// Like [`Router::store`] for the records of a feed, which have no connection to pause. Returns the batch's number.
    pub(crate) fn store_records(&mut self, feed: ChannelId, from: ClientId, frames: Bytes, out: &mut Actions) -> u64 {
        let number = self.outgoing.add(feed, Batch { from, key: None, frames });
        if self.authority.is_open(self.membership.epoch()) {
            self.send_to_primary(feed, number, None, out);
        }
        number
    }

    /// Sends an unconfirmed batch to its primary in the current epoch.
    fn send_to_primary(&mut self, channel: ChannelId, number: u64, source: Option<ConnId>, out: &mut Actions) {
        let (epoch, primary) = (self.membership.members().epoch(), self.primary(channel));
        let batch = self.outgoing.get(channel, number);
        debug_assert!(batch.is_some(), "batch {number} is not awaiting confirmation");
        let (Some((Batch { from, key, frames }, heard)), Some(primary)) = (batch, primary) else {
            return;
        };
        let put = Box::new(Put { from: *from, number, heard, key: *key, frames: frames.clone() });
        self.forward(primary, Mail::Put { channel, epoch, put }, source, out);
    }

    /// Resends all unconfirmed batches in order. Call this when a new epoch opens.
    pub(crate) fn resend(&mut self, out: &mut Actions) {
        if mutant!(KeepsWhatIsNotConfirmed) {
            return;
        }
        for (channel, number) in self.outgoing.open() {
            self.send_to_primary(channel, number, None, out);
        }
    }

    /// Like [`Router::spread`], but returns the subscribers whose sink is an adapter, for the caller to deliver to.
    pub(crate) fn deliver_committed(
        &mut self,
        slot: SlotIndex,
        (before, time): (Cursor, u64),
        from: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) -> Vec<u64> {
        let mut held = Vec::new();
        let own = (from.life == self.membership.life() && from.shard == self.membership.shard()).then_some(from.serial);
        let Some(local) = self.table.at(slot) else { return held };
        let Some(reading) = local.reading.as_deref() else { return held };
        let stripped;
        let plain = if frame::is_annotated(frames) {
            stripped = meta::strip(frames);
            &stripped
        } else {
            frames
        };
        let mut copies =
            self.encoder.copies_for(Some(&local.id), frames, Place::Kept { before, time }, local.receivers.len());
        let mut receivers = 0;
        for (serial, receiver) in local.receivers.iter() {
            let is_unwanted = Some(*serial) == own && !receiver.echo;
            if is_unwanted || reading.apart.contains_key(serial) {
                continue;
            }
            receivers += 1;
            let bytes = match receiver.form {
                Form::Frames => plain.clone(),
                Form::Held => {
                    held.push(*serial);
                    continue;
                }
                form => copies.get(form),
            };
            out.emit(Effect::Send { conn: receiver.conn, bytes });
        }
        self.metrics.messages_out((frame::count(frames) * receivers) as u64, plain.len() * receivers);
        held
    }
}
