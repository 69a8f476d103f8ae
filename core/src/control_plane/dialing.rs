//! Decides which cluster nodes to dial (connect to), and which links to them to keep open.
//!
//! A link leads to a *session*, one continuous period in which a node is live. A node that restarts has a new session.

use std::time::Duration;

use super::{Cluster, Directive};
use crate::base::id::NodeSession;
use crate::settings::NodeAddress;

/// The interval between attempts to identify the node at a member's address.
const DIAL_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Queues a `Directive::Expect` if the set of nodes to link with has changed.
    pub(super) fn update_expected_links(&mut self) {
        let mut wanted: Vec<(NodeSession, NodeAddress)> = Vec::new();
        for (node, member) in self.members.iter().filter(|(node, _)| *node != self.me.node) {
            if let Some(session) = member.session {
                wanted.push((session, member.address.clone()));
            }
            if let Some(session) = self.links.session_of(node)
                && let Some(link) = self.links.get(session)
            {
                wanted.push((session, link.address()));
            } else if let Some(Ok(who)) = self.discovery.found(&member.address).map(|found| &found.who)
                && who.node == node
            {
                wanted.push((who.session, member.address.clone()));
            }
        }
        wanted.extend(self.seeds_to_link());
        wanted.extend(self.joining_through());
        if let Some(expected) = self.links.update_expected(wanted) {
            self.output.push_back(Directive::Expect(expected));
        }
    }

    /// Closes the links to nodes that have been neither members nor expected for a while. Such links only serve to
    /// identify a node, and either side can dial again.
    pub(super) fn close_idle_links(&mut self) {
        if self.group.is_none() || self.joining.is_some() {
            // The members of this node's future cluster are not known yet.
            return self.links.keep_all();
        }
        let idle = self.links.check_idle(self.now, &self.members);
        self.output.extend(idle.into_iter().map(Directive::HangUp));
    }

    /// Dials the members that have no link, because they may be running under a new session.
    pub(super) fn dial_members(&mut self) {
        let mut lost: Vec<NodeAddress> = self
            .members
            .iter()
            .filter(|(node, _)| *node != self.me.node && !self.links.reaches(*node))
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
