//! The metadata that is saved with each checkpoint of the store: the Raft group and the node that own it, and the last applied log entry.
//!
//! A `Founding` identifies a group by its creation. An *incarnation* is a random number that tells a node's files from its earlier ones.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wrs_raft::{Conf, Incarnation, NodeId, SnapshotMeta, Stay};

use crate::machine::StoreError;
use crate::protocol::{self, Founding};

/// The first byte of the encoded checkpoint. This version number also covers the formats of the rows and the log.
const FORMAT: u8 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) founding: Founding,
    pub(super) node: u64,
    pub(super) incarnation: u64,
    pub(super) position: Position,
    pub(super) log: LogState,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum LogState {
    /// The store was just created, copied or recovered. Opening it replaces any log with an empty one that has this term and vote.
    Pending { term: u64, vote: Option<u64> },
    /// The write-ahead log was durable up to this record number, so a log that ends earlier is damaged.
    Started { record: u64 },
}

/// The last applied entry, and the state of the group after it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) members: Vec<GroupMember>,
    /// Whether the state machine has applied any entry.
    pub(super) is_in_use: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct GroupMember {
    pub(super) node: u64,
    pub(super) incarnation: u64,
    /// The index of the entry that added it.
    pub(super) since: u64,
    pub(super) is_voter: bool,
}

/// Membership changes one node at a time, so a configuration is never joint.
pub(super) fn members_of(conf: &Conf) -> Vec<GroupMember> {
    debug_assert!(!conf.is_joint());
    let stays = conf.members().into_iter().filter_map(|node| conf.stay(node));
    let member = |stay: Stay| GroupMember {
        node: stay.node.0,
        incarnation: stay.incarnation.0,
        since: stay.since,
        is_voter: conf.is_voter(stay.node),
    };
    stays.map(member).collect()
}

impl Position {
    pub(super) fn new(meta: &SnapshotMeta, is_in_use: bool) -> Position {
        Position { index: meta.index, term: meta.term, members: members_of(&meta.conf), is_in_use }
    }

    pub(super) fn snapshot_meta(&self) -> SnapshotMeta {
        let mut conf = Conf::default();
        for member in &self.members {
            let node = NodeId(member.node);
            if member.is_voter { &mut conf.voters } else { &mut conf.learners }.push(node);
            conf.stays.push(Stay { node, since: member.since, incarnation: Incarnation(member.incarnation) });
        }
        SnapshotMeta { index: self.index, term: self.term, conf }
    }
}

impl Checkpoint {
    /// The start of a group whose only member is its founder.
    pub(super) fn founded(founding: Founding, index: u64, term: u64) -> Checkpoint {
        let Founding { node, incarnation, .. } = founding;
        let members = vec![GroupMember { node, incarnation, since: 0, is_voter: true }];
        let position = Position { index, term, members, is_in_use: index > 1 };
        Checkpoint { founding, node, incarnation, position, log: LogState::Pending { term, vote: None } }
    }

    /// Whether these are the files of a founder that has never run its group.
    pub(super) fn is_unused(&self) -> bool {
        self.position.index == 1 && matches!(self.log, LogState::Pending { .. })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(FORMAT, &protocol::encode(self))
    }

    pub(super) fn decode(record: &[u8]) -> Result<Checkpoint, StoreError> {
        unseal(FORMAT, record, "the checkpoint")
    }
}

/// Puts a format byte before `body`, and a checksum after both.
pub(super) fn seal(format: u8, body: &[u8]) -> Vec<u8> {
    let mut sealed = [&[format], body].concat();
    sealed.extend_from_slice(&crc32fast::hash(&sealed).to_le_bytes());
    sealed
}

/// Verifies and decodes the result of [`seal`]. `name` is for the error.
pub(super) fn unseal<T: DeserializeOwned>(format: u8, sealed: &[u8], name: &str) -> Result<T, StoreError> {
    let damaged = || StoreError::Damaged(format!("{name} is unreadable"));
    let checked = sealed.split_last_chunk().filter(|(body, crc)| crc32fast::hash(body).to_le_bytes() == **crc);
    match checked.and_then(|(body, _)| body.split_first()) {
        Some((found, body)) if *found == format => protocol::decode(body).ok_or_else(damaged),
        Some((found, _)) => Err(StoreError::Newer(format!("{name} has format {found}"))),
        None => Err(damaged()),
    }
}
