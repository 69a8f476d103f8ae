//! Decides which nodes to dial, and which links to keep.

use std::time::Duration;

use super::{Cluster, DIAL_INTERVAL, Directive, links};
use crate::base::id::NodeSession;
use crate::settings::NodeAddress;

/// How long an unneeded link to a non-member stays open. This is longer than a join takes.
const IDLE_LINK_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Queues a `Directive::Expect` if the set of nodes to link with has changed.
    pub(super) fn update_expected_links(&mut self) {
        let mut wanted: Vec<(NodeSession, NodeAddress)> = Vec::new();
        for (node, member) in self.members.iter().filter(|(node, _)| *node != self.me.node) {
            if let Some(session) = member.life {
                wanted.push((session, member.address.clone()));
            }
            if let Some((session, linked)) =
                self.links.session_of(node).and_then(|session| Some((session, self.links.get(session)?)))
            {
                wanted.push((session, linked.address()));
            } else if let Some(Ok(who)) = self.discovery.found(&member.address).map(|found| &found.who)
                && who.node == node
            {
                wanted.push((who.life, member.address.clone()));
            }
        }
        wanted.extend(self.seeds_to_link());
        wanted.extend(self.joining_through());
        wanted.sort_by_key(|(session, _)| *session);
        wanted.dedup_by_key(|(session, _)| *session);
        if wanted != self.expected {
            self.expected.clone_from(&wanted);
            self.output.push_back(Directive::Expect(wanted));
        }
    }

    /// Closes the links to nodes that have been neither members nor expected for a while. Such links only serve to
    /// identify a node, and either side can dial again.
    pub(super) fn close_idle_links(&mut self) {
        let is_unneeded = |session: &NodeSession, linked: &links::Link| {
            let expected = self.expected.binary_search_by_key(session, |(wanted, _)| *wanted).is_ok();
            !expected && self.members.get(linked.introduction.node).is_none()
        };
        let settled = self.group.is_some() && self.joining.is_none();
        let idle: Vec<NodeSession> = self
            .links
            .iter()
            .filter(|(session, linked)| settled && is_unneeded(session, linked))
            .map(|(session, _)| session)
            .collect();
        self.idle_links.update(self.now, idle);
        let over: Vec<NodeSession> = self.idle_links.before(self.now - IDLE_LINK_TIMEOUT).collect();
        self.output.extend(over.into_iter().map(Directive::HangUp));
    }

    /// Dials the members that have no link, because they may be running under a new session.
    pub(super) fn dial_members(&mut self) {
        let mut lost: Vec<NodeAddress> = self
            .members
            .iter()
            .filter(|(node, _)| *node != self.me.node && self.links.session_of(*node).is_none())
            .map(|(_, member)| member.address.clone())
            .collect();
        if self.leader.is_none() && self.group.is_some() {
            // All members may have moved to other addresses.
            lost.extend(self.seeds());
        }
        for address in lost {
            self.dial(&address, DIAL_INTERVAL);
        }
    }

    /// Identifies the node at `address`, at most once per `every`.
    pub(super) fn dial(&mut self, address: &NodeAddress, every: Duration) {
        if let Some(dial) = self.discovery.begin(self.now, address, self.now - every) {
            self.output.push_back(Directive::Meet { dial, address: address.clone() });
        }
    }
}
