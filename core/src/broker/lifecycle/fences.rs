//! Passes the results of [`Fencing`](crate::broker::channels::fencing::Fencing) to expiry and eviction, and resumes what has waited
//! for a fence.

use crate::base::id::{ChannelId, ShardId};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::fences::{Cause, Fenced};
use crate::broker::bus::shard_lists::ShardLists;
use crate::broker::channels::{expiry, fence_requests};
use crate::broker::directory::usage;
use crate::context::Cx;
use crate::model::catalogue::Outcome;
use crate::peer_message::NodeCommand;

impl Broker {
    /// Handles [`NodeCommand::Expire`].
    pub(in crate::broker) fn on_expire(&mut self, cx: &mut Cx, owner: ShardId, channels: Vec<ChannelId>) {
        let bus = &mut self.shared.bus(cx);
        let mut ended = ShardLists::default();
        for channel in channels {
            if !self.session.fencing.add(channel, Cause::Timeout(owner)) {
                ended.push(owner, (channel, Some(expiry::retry_time(bus.now))));
            }
        }
        self.end_expiries(cx, ended);
    }

    pub(in crate::broker) fn on_fenced(&mut self, cx: &mut Cx, results: Vec<Fenced>) {
        let mut ended = ShardLists::default();
        for Fenced { channel, cause, asked, activity } in results {
            let bus = &mut self.shared.bus(cx);
            let owner = match cause {
                Cause::Timeout(owner) => owner,
                Cause::Inspection(id) => {
                    self.with_unused(cx, |unused, bus, parts| unused.on_fenced(bus, parts, id, channel, activity));
                    continue;
                }
            };
            let next_check = match activity {
                Some(activity) => expiry::deadline(bus, channel, activity.active),
                None => Some(expiry::retry_time(bus.now)),
            };
            if !usage::is_kept(bus, channel) && next_check.is_some_and(|deadline| deadline <= asked) {
                self.session.fencing.delete(bus, &mut self.requests.control, channel, false);
            } else {
                self.session.fencing.lift(channel);
                ended.push(owner, (channel, next_check));
            }
        }
        self.end_expiries(cx, ended);
    }

    /// The proposals to delete fenced channels have their outcomes.
    pub(in crate::broker) fn on_expiries_settled(&mut self, cx: &mut Cx, outcomes: Vec<(ChannelId, Outcome)>) {
        let mut ended = ShardLists::default();
        for (channel, outcome) in outcomes {
            let bus = &mut self.shared.bus(cx);
            match self.session.fencing.on_settled(bus, channel, outcome) {
                Some((Cause::Timeout(owner), is_deleted)) => {
                    let next_check = if is_deleted { None } else { Some(expiry::retry_time(bus.now)) };
                    ended.push(owner, (channel, next_check));
                }
                Some((Cause::Inspection(id), is_deleted)) => {
                    self.with_unused(cx, |unused, bus, parts| unused.on_settled(bus, parts, id, is_deleted))
                }
                None => {}
            }
        }
        self.end_expiries(cx, ended);
    }

    /// Tells the owners of these channels when to check them again, if at all, and continues with the other channels.
    fn end_expiries(&mut self, cx: &mut Cx, mut ended: ShardLists<(ChannelId, Option<Time>)>) {
        let bus = &mut self.shared.bus(cx);
        ended.send(bus, |channels| NodeCommand::ExpiriesEnded(channels.into_vec()));
        self.session.fencing.advance(bus);
    }

    /// These channels stay, and have no fence any more.
    pub(in crate::broker) fn on_unfenced(&mut self, cx: &mut Cx, channels: Vec<ChannelId>) {
        fence_requests::lift_on_siblings(&mut self.shared.bus(cx), &channels);
        for channel in channels {
            let bus = &mut self.shared.bus(cx);
            if let Some(name) = bus.catalogue.name_of(channel) {
                self.requests.openings.on_unfenced(name);
                self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
            }
            let sent = self.requests.publishes.release_held(bus, channel);
            self.send_receipts(cx, sent);
        }
    }
}
