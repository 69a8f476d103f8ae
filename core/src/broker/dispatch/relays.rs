//! Handles what the engine's link reports about the other relays.

use crate::broker::Broker;
use crate::context::Cx;
use crate::model::leases::Leases;

impl Broker {
    /// The node has renewed its lease in the engine.
    pub(super) fn on_leases(&mut self, cx: &mut Cx, leases: Leases) {
        let bus = &mut self.shared.bus(cx);
        bus.common.leases = leases;
    }
}
