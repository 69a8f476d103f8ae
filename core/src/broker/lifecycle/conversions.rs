//! Decides whether the channels of durable namespaces are converted, and adjusts this shard to a conversion.

use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::context::Cx;
use crate::model::catalogue::{Removal, RemovedChannel};
use crate::model::channel::Channel;
use crate::record::versions::CONVERSIONS_SINCE;

impl Broker {
    /// Call it when the namespaces, the members or their summaries have changed, and when an epoch opens.
    pub(in crate::broker) fn review_conversions(&mut self, cx: &mut Cx) {
        let bus = &mut self.shared.bus(cx);
        let has_same_namespaces = self.settings.summaries.have_same_namespaces(bus);
        let applies = bus.all_support(CONVERSIONS_SINCE) && has_same_namespaces != Some(false);
        let durable = self.settings.namespaces.durable_histories().filter(|_| applies);
        bus.common.durable_namespaces.replace(durable, has_same_namespaces == Some(true), bus.now);
        self.changes.conversions.restart(bus);
    }

    pub(super) fn on_channel_converted(
        &mut self,
        cx: &mut Cx,
        (old, removed): (ChannelId, &RemovedChannel),
        (id, channel): (ChannelId, &Channel),
    ) {
        self.on_channel_removed(cx, old, removed.clone(), Removal::Converted);
        self.on_channel_created(cx, id, channel);
        self.update_feeds(cx);
        // The webhooks' cursors are from another log, so each gets a gap, and then every message of the new one.
        let bus = &mut self.shared.bus(cx);
        if self.store.may_deliver(bus, id) {
            self.webhooks.open(bus, &mut self.store, id);
        }
    }
}
