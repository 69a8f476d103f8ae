//! Telling senders that a message of theirs reached nobody.
//!
//! The router says who is to be told what; here it becomes a message in the form that the sender can read. The rule it guards:
//! a sender hears of its messages in the order in which it sent them.

use bytes::BytesMut;

use super::Shard;
use crate::action::{Action, Actions};
use crate::base::id::ClientId;
use crate::broker::encoding::Place;
use crate::broker::table::Receiver;
use crate::model::pattern::envelope;
use crate::model::refusal::Refusal;
use crate::telemetry::metrics::Counter;
use crate::wire::frame::{self, OpCode};

/// Bytes that are set aside for what a sender is told: enough for every refusal.
const TOLD: usize = 192;

impl Shard {
    /// Sends what the router has gathered, and tells senders of what reached nobody.
    pub(super) fn flush(&mut self, out: &mut Actions) {
        self.router.flush(out);
        self.tell_refused(out);
    }

    /// Tells senders of messages that have turned out to reach nobody. To be called after whatever may add such.
    #[inline]
    pub(super) fn tell_refused(&mut self, out: &mut Actions) {
        if !self.router.refused.is_empty() {
            self.tell_all(out);
        }
    }

    #[cold]
    fn tell_all(&mut self, out: &mut Actions) {
        let mut refused = std::mem::take(&mut self.router.refused);
        for (sender, refusal) in refused.drain(..) {
            self.tell(sender, refusal, out);
        }
        self.router.refused = refused;
    }

    /// Tells a sender what became of the message that was taken in last, behind what is to be said of those before it.
    #[cold]
    pub(super) fn tell_in_order(&mut self, sender: ClientId, taken: Result<(), Refusal>, out: &mut Actions) {
        self.tell_refused(out);
        if let Err(refusal) = taken {
            self.flush(out);
            self.tell(sender, refusal, out);
        }
    }

    /// Tells a client of this shard, if it is still there, that a message of its own reached nobody. The connection stays.
    #[cold]
    pub(super) fn tell(&mut self, sender: ClientId, refusal: Refusal, out: &mut Actions) {
        let receiver = self.router.roster.receiver(sender.serial).copied();
        if receiver.is_none() && self.holders.sender(sender.serial).is_none() {
            return self.refuse_errand(sender.serial, refusal, out);
        }
        self.router.metrics.add(Counter::MessagesRefused, 1);
        let (mut text, mut run) = (BytesMut::with_capacity(TOLD), BytesMut::with_capacity(TOLD));
        envelope::error_message(&mut text, refusal.code(), refusal.reason());
        frame::encode(&mut run, OpCode::Text, &text);
        let mut bytes = run.freeze();
        let Some(Receiver { conn, form, .. }) = receiver else {
            return self.caught(self.router.scribe.now, sender.serial, &bytes, out);
        };
        self.router.scribe.write(&mut bytes, form, Place::Passing);
        out.push(Action::Send { conn, bytes });
    }
}
