//! Runs the steps that wait until all earlier events have been handled.

use super::deliver;
use crate::base::id::FIRST_SHARD;
use crate::broker::Broker;
use crate::broker::bus::Deferred;
use crate::context::Cx;
use crate::peer_message::NodeCommand;

impl Broker {
    /// Runs one deferred step. Returns false if there is none.
    pub(crate) fn run_deferred(&mut self, cx: &mut Cx) -> bool {
        let Some(step) = self.shared.common.next_deferred() else { return false };
        let bus = &mut self.shared.bus(cx);
        match step {
            Deferred::Deliver { channel, from, to, assigned } => deliver(bus, channel, from, to, *assigned),
            Deferred::Publish(sender, frames, count) => bus.router.publish(sender, &frames, count, true, bus.out),
            Deferred::StoreEvents => self.run_store_events(cx),
            Deferred::Acknowledge(number) if self.changes.acknowledgements.hold(number) => {}
            Deferred::Acknowledge(number) => bus.send_to_shard(FIRST_SHARD, NodeCommand::Applied(number)),
            Deferred::AskBackend => self.clients.rights.flush(bus),
            Deferred::Report(event) => bus.report(*event),
            Deferred::StepDone(tag, result) => self.on_step_done(cx, tag, *result),
            Deferred::UnfollowIfIdle(channel) => {
                self.clients.readers.unfollow_if_idle(bus, channel);
                bus.remove_if_idle(channel);
            }
            Deferred::Proposals => self.requests.control.send(bus),
            Deferred::Expire(asked, channels) => self.expire(cx, asked, channels),
            Deferred::Fenced(results) => self.on_fenced(cx, results),
            Deferred::Inspected(id, description) => {
                self.with_unused(cx, |unused, bus, parts| unused.on_described(bus, parts, id, &description));
                self.session.fencing.advance(&mut self.shared.bus(cx));
            }

            Deferred::UserJoined(user, conn) => bus.count_towards_limit(NodeCommand::UserJoined(user, conn)),
            Deferred::UserLeft(user, conn) => bus.release_from_limit(NodeCommand::UserLeft(user, conn)),
            Deferred::Reset(evictions) => self.reset(cx, evictions),
        }
        true
    }

    /// Acknowledges a change once the adapters have handled its events.
    pub(super) fn acknowledge(&mut self, cx: &mut Cx, number: u64) {
        self.shared.bus(cx).defer(Deferred::Acknowledge(number));
    }
}
