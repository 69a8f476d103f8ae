//! Simulates how nodes find each other: dialing, DNS, and probes through the load balancer.

use super::*;

impl Sim {
    pub(super) fn node_at(&self, address: &NodeAddress) -> Option<usize> {
        let own = self.nodes.iter().find(|(_, peer)| peer.address == *address).map(|(n, _)| *n);
        own.or_else(|| self.aliases.get(address).copied())
    }

    pub(super) fn meet(&mut self, n: usize, dial: DialId, address: &NodeAddress) {
        if !self.nodes.contains_key(&n) {
            return;
        }
        let there = self.node_at(address).filter(|there| self.nodes.contains_key(there));
        let reached = there.filter(|other| self.can_reach(n, *other) && !self.is_paused(*other));
        match reached {
            _ if there == Some(n) => {
                let why = LinkEnd::Fault(LinkFault::Oneself);
                self.with(n, |cluster, now| cluster.unmet(now, dial, &why));
            }
            Some(other) => {
                let peer = &self.nodes[&other];
                let (introduction, from) = (peer.introduction.clone(), peer.from);
                self.with(n, |cluster, now| cluster.met(now, dial, &introduction, from));
                // The link stays open until either side closes it.
                self.met.insert((n.min(other), n.max(other)));
                self.relink();
            }
            None => {
                let nobody = LinkEnd::Unreachable("nobody".to_owned());
                let why = self.refusal.map_or(nobody, LinkEnd::Refused);
                self.with(n, |cluster, now| cluster.unmet(now, dial, &why));
            }
        }
    }

    pub(super) fn resolve(&mut self, n: usize, host: String) {
        if self.nodes.contains_key(&n) {
            let addresses = self.names.get(&host).cloned().ok_or_else(|| "no such name".to_owned());
            self.with(n, |cluster, now| cluster.resolved(now, &host, addresses));
        }
    }

    pub(super) fn probe(&mut self, n: usize) {
        if !self.nodes.contains_key(&n) {
            return;
        }
        let backends: Vec<usize> =
            self.load_balancer.iter().copied().filter(|other| self.nodes.contains_key(other)).collect();
        let Some(other) = backends.get(self.random.below(backends.len() as u64) as usize).copied() else {
            return self.with(n, |cluster, now| cluster.probed(now, None));
        };
        let peer = &self.nodes[&other].cluster;
        let nodes: Vec<String> =
            peer.members().iter().map(|(_, member)| format!(r#"{{"address":"{}"}}"#, member.address)).collect();
        let id = peer.cluster().map_or("null".to_owned(), |id| format!("\"{id:016x}\""));
        let body = format!(r#"{{"message":"x","data":{{"cluster":{id},"nodes":[{}]}}}}"#, nodes.join(","));
        self.with(n, |cluster, now| cluster.probed(now, Some(body.into())));
    }
}
