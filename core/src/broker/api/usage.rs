//! Keeps channels that are in use from expiring: adapters report the uses that the broker cannot see by itself.
//! A channel is *fenced* while it may be about to be deleted as unused, or must be converted to a durable one.

use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::directory::usage;
use crate::broker::store;
use crate::context::Cx;
use crate::model::catalogue::Command;

impl Broker {
    /// A request has used a channel without publishing to it or reading its history.
    pub(crate) fn record_use(&mut self, cx: &mut Cx, channel: ChannelId) {
        usage::record(&mut self.shared.bus(cx), channel);
    }

    /// Records a request that describes or manages a channel. That normally does not count as a use. But a relay (a server whose channels
    /// are in Redis) must keep its catalogue entry until Redis has responded, or the request would get 404 for a channel that exists.
    pub(super) fn record_query(&mut self, cx: &mut Cx, channel: ChannelId) {
        if store::outlives_entry(self.catalogue(), channel) {
            usage::record(&mut self.shared.bus(cx), channel);
        }
    }

    /// A request waits for a task, which keeps a named queue in use until [`Broker::end_wait`].
    pub(crate) fn begin_wait(&mut self, cx: &mut Cx, channel: ChannelId, key: Key) {
        let bus = &mut self.shared.bus(cx);
        bus.begin_request(channel, key);
        self.clients.publisher_reports.on_wait(bus, channel);
    }

    pub(crate) fn end_wait(&mut self, cx: &mut Cx, channel: ChannelId, key: Key) {
        let bus = &mut self.shared.bus(cx);
        usage::record_read(bus, channel);
        bus.end_request(channel, key);
    }

    /// Proposes a change that keeps a channel from expiring, and keeps the channel until every node has applied it. The channel must not
    /// be [fenced](Broker::is_fenced). `Notification::Changed` follows.
    pub(crate) fn propose_keeping(&mut self, cx: &mut Cx, tag: Tag, channel: ChannelId, command: Command) {
        if store::outlives_entry(self.catalogue(), channel) {
            return self.propose(cx, tag, command, None);
        }
        let bus = &mut self.shared.bus(cx);
        let key = Key::of(bus.next_client());
        usage::record(bus, channel);
        bus.begin_request(channel, key);
        self.requests.control.propose(bus, Proposer::Keeping(tag, channel, key), command, None);
    }

    /// Whether a channel may be about to be deleted as unused, or must be converted. A request to its name must then wait in
    /// [`Broker::open`].
    #[inline]
    pub(crate) fn is_fenced(&self, channel: ChannelId) -> bool {
        let common = &self.shared.common;
        common.fences.contains(channel) || common.durable_namespaces.is_due(self.catalogue(), channel)
    }
}
