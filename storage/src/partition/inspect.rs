//! What the simulator sees of an open replica.

use super::Partition;

pub(crate) struct Inspection {
    /// The node id and the incarnation.
    pub(crate) identity: (u64, u64),
    /// The identities in the last checkpoint, and whether each votes.
    pub(crate) members: Vec<((u64, u64), bool)>,
    /// The nodes that vote now.
    pub(crate) voters: Vec<u64>,
    pub(crate) applied: u64,
}

impl Partition {
    pub(crate) fn inspect(&self) -> Option<Inspection> {
        let replica = self.lifecycle.open_replica()?;
        let checkpoint = replica.last_checkpoint();
        let members =
            checkpoint.position.members.iter().map(|member| ((member.node, member.incarnation), member.is_voter));
        Some(Inspection {
            identity: (checkpoint.node, checkpoint.incarnation),
            members: members.collect(),
            voters: replica.voters(),
            applied: replica.applied(),
        })
    }

    /// The keys and values of the state machine.
    pub(crate) fn rows(&mut self) -> Option<Vec<[Vec<u8>; 2]>> {
        self.lifecycle.replica().map(|replica| replica.rows().unwrap())
    }
}
