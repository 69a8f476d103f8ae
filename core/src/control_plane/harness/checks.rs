//! The harness's diagnostics, its continuous invariant checks, and the checks for the end of a test.

use super::*;

impl Sim {
    pub(in crate::control_plane) fn describe(&self) -> String {
        let mut out = String::new();
        for (n, peer) in &self.nodes {
            let c = &peer.cluster;
            out += &format!(
                "\n  {n}: {} node {} cluster {:?} term {} leader {:?} live {} of {} lease {} indexes {:?} ",
                c.part().as_str(),
                c.node(),
                c.cluster(),
                c.term(),
                c.leader(),
                c.members().live_count(),
                c.members().iter().count(),
                self.has_lease(*n),
                c.indexes(),
            );
        }
        out
    }

    pub(super) fn check_lease_of(&self, session: NodeSession) {
        for n in self.nodes.keys() {
            let peer = &self.nodes[n];
            assert!(
                peer.cluster.session() != session || !self.has_lease(*n),
                "node {n} holds a lease of {:?} and was ended",
                peer.lease.since(self.local_time(*n))
            );
        }
    }

    pub(super) fn settle(&mut self, n: usize, ticket: u64, outcome: Outcome) {
        let twice = self.nodes.get_mut(&n).unwrap().outcomes.insert(ticket, outcome);
        assert!(twice.is_none(), "duplicate outcome");
        let id = self.proposed[&ticket];
        match outcome {
            Outcome::Created => {
                self.created.insert(id);
                let cluster = self.nodes[&n].cluster.cluster();
                for (other, peer) in &self.nodes {
                    // Permitted by docs/manage.md#channel-operations-in-a-cluster: only the live nodes must have a confirmed change.
                    let holds = self.has_lease(*other) && peer.cluster.cluster() == cluster;
                    assert!(!holds || peer.catalogue.get(id).is_some(), "confirmed before node {other} applied it");
                }
            }
            Outcome::Deleted => assert!(self.nodes[&n].catalogue.get(id).is_none(), "a deleted channel exists"),
            // A conversion was applied, and has found no channel.
            Outcome::Absent => {
                assert!(self.nodes[&n].catalogue.get(id).is_none(), "a failed conversion has made a channel")
            }
            Outcome::NoLeader | Outcome::TooNew => {
                self.rejected.insert(id);
                assert!(
                    self.nodes.values().all(|peer| peer.catalogue.get(id).is_none()),
                    "a rejected change was applied"
                );
            }
            // Permitted by docs/errors.md#status-codes: a change with an unknown outcome may or may not be applied.
            Outcome::Unknown => {}
            other => panic!("{other:?}"),
        }
    }

    /// Asserts that every node has every channel whose creation was confirmed.
    pub(in crate::control_plane) fn check_nothing_lost(&self) {
        self.check_nothing_lost_except(usize::MAX);
    }

    /// Like `check_nothing_lost`, but skips one node that may be in another cluster.
    pub(in crate::control_plane) fn check_nothing_lost_except(&self, stranger: usize) {
        for (n, peer) in self.nodes.iter().filter(|(n, _)| **n != stranger) {
            for id in &self.created {
                assert!(peer.catalogue.get(*id).is_some(), "node {n} has lost a channel");
            }
        }
    }
}
