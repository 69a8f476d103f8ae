//! Decides whether the channels of durable namespaces are converted, and adjusts this shard to each stage of a conversion.

use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::durable_namespaces::DurableNamespaces;
use crate::context::Cx;
use crate::model::catalogue::{Removal, RemovedChannel};
use crate::model::channel::Channel;

impl Broker {
    /// Call it when the namespaces, the members or their summaries have changed, and when an epoch opens.
    pub(in crate::broker) fn review_conversions(&mut self, cx: &mut Cx) {
        let bus = &mut self.shared.bus(cx);
        let has_same_namespaces = self.settings.summaries.have_same_namespaces(bus);
        let durable = self.settings.namespaces.durable_histories().filter(|_| has_same_namespaces != Some(false));
        bus.common.durable_namespaces = DurableNamespaces::new(durable, has_same_namespaces == Some(true));
        self.changes.conversions.restart(bus);
        self.changes.copies.restart(bus, &self.settings.namespaces);
    }

    /// From now on, this shard holds the channel's new batches until it is durable or unsealed.
    pub(super) fn on_channel_sealed(&mut self, cx: &mut Cx, id: ChannelId) {
        let bus = &mut self.shared.bus(cx);
        bus.router.table.use_primary(id, false);
        self.store.partition_mut().on_control_change(bus);
        self.changes.copies.on_sealed(bus, id);
    }

    /// The channel stays in memory, so the batches and requests that have waited continue there.
    pub(super) fn on_channel_unsealed(&mut self, cx: &mut Cx, id: ChannelId, channel: &Channel) {
        let bus = &mut self.shared.bus(cx);
        bus.router.table.use_primary(id, true);
        self.store.partition_mut().on_control_change(bus);
        self.store.return_held(bus, id);
        self.changes.conversions.on_unsealed(bus, id);
        if let Some(name) = &channel.name {
            self.requests.openings.on_unfenced(name);
            self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
        }
    }

    /// The channel's history is on disk now, with the same cursors, so its clients and webhooks simply continue.
    pub(super) fn on_history_moved(&mut self, cx: &mut Cx, id: ChannelId, channel: &Channel) {
        let bus = &mut self.shared.bus(cx);
        bus.router.table.use_primary(id, false);
        self.store.on_history_moved(bus, id);
        self.clients.readers.repeat_for(bus, id, |key| self.clients.subscriptions.is_granted(key));
        if let Some(name) = &channel.name {
            self.clients.wildcards.on_channel_created(bus, &mut self.store, name.namespace());
            self.requests.openings.on_unfenced(name);
            self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
        }
        self.requests.unused.on_channel_removed(id);
        self.requests.unused.on_channel_created(bus, id, channel);
        self.on_channel_updated(cx, id);
    }

    /// The durable channel does not continue the history of the old one, so the clients start again.
    pub(super) fn on_channel_replaced(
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
