//! On shard 0: logs how many channels differ from their namespace, when the node starts to serve and after a reload.

use crate::base::allowance::next_iteration;
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};
use crate::telemetry::event::Event;
use crate::users::namespaces::Namespaces;
use crate::users::scan::{Differing, NamespaceScan};

#[derive(Debug, Default)]
pub(in crate::broker) struct NamespaceCheck {
    scan: Option<Box<NamespaceScan>>,
    timer: Option<Time>,
}

impl NamespaceCheck {
    /// Starts a check, in place of one that is in progress.
    pub(in crate::broker) fn start(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        if bus.is_first_shard() {
            let used = namespaces.iter().map(|(name, _)| name).filter(|name| bus.catalogue.namespace_len(name) > 0);
            self.scan = Some(Box::new(NamespaceScan::new(used)));
            self.step(bus, namespaces);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        self.timer = None;
        self.step(bus, namespaces);
    }

    fn step(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        if let Some(found) = self.scan.as_mut().and_then(|scan| scan.step(namespaces, bus.catalogue, bus.config)) {
            self.scan = None;
            for (namespace, differing) in found {
                bus.report(event(namespace, differing));
            }
        }
        let at = self.scan.as_ref().map(|_| next_iteration(bus.now));
        bus.set_timer(&mut self.timer, Timer::NamespaceCheck, at);
    }
}

fn event(namespace: String, Differing { channels, recreate, settings }: Differing) -> Event {
    let mut remedy = format!("run wrs update --namespace {namespace}");
    if recreate > 0 {
        remedy += &format!("; for {recreate} of them add --recreate, which deletes their data");
    }
    Event::NamespaceChannelsDiffer { namespace, channels, settings: Vec::from_iter(settings).join(", "), remedy }
}
