//! Configures the bridge, and decides which names it exports.

use crate::bridge::Control;
use crate::broker::Broker;
use crate::broker::router::export::Exports;
use crate::context::Cx;
use crate::model::name::ChannelName;
use crate::settings::Config;

impl Broker {
    pub(in crate::broker) fn configure_bridge(&mut self, config: &Config) {
        self.shared.router.exports =
            config.bridge.as_ref().map(|_| Box::new(Exports::new(self.settings.namespaces.clone())));
    }

    pub(in crate::broker) fn update_bridged_namespaces(&mut self, cx: &mut Cx) {
        if self.shared.router.exports.as_mut().is_some_and(|exports| exports.set_namespaces(&self.settings.namespaces))
        {
            self.session.imports.review_all(&mut self.shared.bus(cx));
        }
    }

    /// On shard 0: the node is in the cluster with this id, if any.
    pub(crate) fn set_cluster(&mut self, cx: &mut Cx, cluster: Option<u64>) {
        if let Some(id) = cluster.filter(|_| self.shared.router.exports.is_some()) {
            cx.out.send_to_bridge(Control::Cluster(id));
        }
    }

    /// Whether messages for this name go out through the bridge.
    pub(crate) fn is_exported(&self, name: &ChannelName) -> bool {
        self.shared.router.exports.as_ref().is_some_and(|exports| exports.is_exported(name))
    }
}
