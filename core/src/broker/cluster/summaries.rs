//! The release of each live node, and whether its namespaces, schedules and JWT settings are the same as this node's.
//!
//! Shard 0 sends its summary to the other nodes when an epoch opens and when its namespaces change. It passes theirs on to its
//! siblings, so that every shard can respond to `GET /cluster`.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{FIRST_SHARD, NodeSession};
use crate::broker::bus::Bus;
use crate::peer_message::summary::NodeSummary;
use crate::peer_message::{Message, Unicast};
use crate::settings::VERSION;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Gauge;

pub(in crate::broker) struct Summaries {
    /// The digest of the namespaces includes the schedules.
    own: NodeSummary,
    has_schedules: bool,
    /// By node session. Sessions that have ended are removed when an epoch opens.
    others: BoxedMap<NodeSession, NodeSummary>,
    /// On shard 0: the differences that were logged last, for the nodes that have some.
    logged: BoxedMap<NodeSession, Vec<&'static str>>,
}

impl Summaries {
    /// Takes the digests of this node's settings.
    pub(in crate::broker) fn new(namespaces: u64, schedules: u64, jwt: u64) -> Self {
        let own = NodeSummary { release: VERSION.to_owned(), namespaces: namespaces ^ schedules, jwt };
        Summaries { own, has_schedules: schedules != 0, others: BoxedMap::new(), logged: BoxedMap::new() }
    }

    pub(in crate::broker) fn own(&self) -> &NodeSummary {
        &self.own
    }

    pub(in crate::broker) fn of(&self, node: NodeSession) -> Option<&NodeSummary> {
        self.others.get(&node)
    }

    /// Whether all live nodes have this node's namespaces. `None` if none is known to differ, but some have not reported theirs.
    pub(in crate::broker) fn have_same_namespaces(&self, bus: &Bus) -> Option<bool> {
        let mut result = Some(true);
        for node in bus.members().live_sessions().filter(|node| *node != bus.node_session()) {
            match self.of(node) {
                Some(summary) if summary.namespaces != self.own.namespaces => return Some(false),
                Some(_) => {}
                None => result = None,
            }
        }
        result
    }

    pub(in crate::broker) fn on_epoch_opened(&mut self, bus: &mut Bus) {
        let members = bus.members();
        self.others.retain(|node, _| members.node_of(*node).is_some());
        self.logged.retain(|node, _| members.node_of(*node).is_some());
        self.announce(bus);
    }

    pub(in crate::broker) fn set_namespaces(&mut self, bus: &mut Bus, namespaces: u64, schedules: u64) {
        let digest = namespaces ^ schedules;
        self.has_schedules = schedules != 0;
        if std::mem::replace(&mut self.own.namespaces, digest) != digest {
            self.announce(bus);
        }
    }

    pub(in crate::broker) fn on_summary(&mut self, bus: &mut Bus, node: NodeSession, summary: NodeSummary) {
        if bus.shard() == FIRST_SHARD {
            for shard in bus.membership().siblings() {
                let (to, body) = ((bus.addr().0, shard), Unicast::Summary(summary.clone()));
                bus.send_to_shard(shard, Message::Unicast { to, from: (node, FIRST_SHARD), body });
            }
        }
        self.others.insert(node, summary);
        self.compare(bus);
    }

    fn announce(&mut self, bus: &mut Bus) {
        let (own, nodes): (Vec<NodeSession>, Vec<NodeSession>) =
            bus.members().live_sessions().partition(|node| *node == bus.addr().0);
        if bus.shard() == FIRST_SHARD && !own.is_empty() {
            for node in nodes {
                bus.unicast(None, (node, FIRST_SHARD), Unicast::Summary(self.own.clone()));
            }
        }
        self.compare(bus);
    }

    /// On shard 0: logs what has changed, and updates the gauge.
    fn compare(&mut self, bus: &mut Bus) {
        if bus.shard() != FIRST_SHARD {
            return;
        }
        for (node_session, summary) in &self.others {
            let Some(node) = bus.members().node_of(*node_session) else { continue };
            let differences = self.own.differences(summary);
            if differences.is_empty() {
                if self.logged.remove(node_session).is_some() {
                    bus.report(Event::NodeSettingsAgree { node });
                }
            } else if self.logged.get(node_session) != Some(&differences) {
                let label = if self.has_schedules { "namespaces or schedules" } else { "namespaces" };
                bus.report(Event::NodeSettingsDiffer {
                    node,
                    settings: differences.join(", ").replace("namespaces", label),
                });
                self.logged.insert(*node_session, differences);
            }
        }
        bus.metrics().set_gauge(Gauge::NodesWithOtherSettings, self.logged.len() as u64);
    }
}
