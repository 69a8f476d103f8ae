//! Passes the results of [`Fencing`](crate::broker::channels::fencing::Fencing) to expiry and eviction, and resumes what has waited
//! for a fence.

use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::fences::{Cause, Fenced};
use crate::broker::channels::expiry;
use crate::context::Cx;
use crate::model::catalogue::Outcome;

impl Broker {
    pub(in crate::broker) fn on_fenced(&mut self, cx: &mut Cx, results: Vec<Fenced>) {
        for Fenced { channel, cause, asked, tally } in results {
            let bus = &mut self.shared.bus(cx);
            match (cause, tally) {
                (Cause::Inspection(id), _) => {
                    self.with_unused(cx, |unused, bus, parts| unused.on_fenced(bus, parts, id, channel, tally))
                }
                (Cause::Timeout, Some(tally)) if expiry::check(bus, channel, asked, tally.active) => {
                    self.fencing.delete(bus, &mut self.control, channel, false)
                }
                (Cause::Timeout, _) => {
                    self.fencing.lift(channel);
                    self.expiries.finish(bus, channel);
                    if tally.is_none() {
                        expiry::retry(bus, channel);
                    }
                }
            }
        }
        self.fencing.advance(&mut self.shared.bus(cx));
    }

    /// The proposal to delete a fenced channel has its outcome.
    pub(in crate::broker) fn on_expiry_settled(&mut self, cx: &mut Cx, channel: ChannelId, outcome: Outcome) {
        let bus = &mut self.shared.bus(cx);
        match self.fencing.on_settled(bus, channel, outcome) {
            Some((Cause::Timeout, is_deleted)) => {
                self.expiries.finish(bus, channel);
                if !is_deleted {
                    expiry::retry(bus, channel);
                }
            }
            Some((Cause::Inspection(id), is_deleted)) => {
                self.with_unused(cx, |unused, bus, parts| unused.on_settled(bus, parts, id, is_deleted))
            }
            None => {}
        }
        self.fencing.advance(&mut self.shared.bus(cx));
    }

    /// These channels stay, and have no fence any more.
    pub(in crate::broker) fn on_unfenced(&mut self, cx: &mut Cx, channels: Vec<ChannelId>) {
        for channel in channels {
            let bus = &mut self.shared.bus(cx);
            if let Some(name) = bus.catalogue.name_of(channel) {
                self.openings.on_unfenced(name);
                self.openings.advance(bus, &mut self.control, &self.namespaces);
            }
            let sent = self.publishes.release_held(bus, channel);
            self.send_receipts(cx, sent);
        }
    }
}
