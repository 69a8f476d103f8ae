//! `Context`, which the storage thread passes to all its parts: the time, the cluster's membership, the data directory and the output.

use super::disk::Directory;
use super::peer::PeerMessage;
use super::sizes::Sizes;
use crate::protocol::{self, Blob, Member, Output, View};

/// How much shorter the log's segments are on a nearly full disk.
const LOW_DISK_SEGMENT_DIVISOR: u64 = 8;
/// The longest time to a checkpoint on a nearly full disk, where the space of deleted rows is needed soon.
const LOW_DISK_CHECKPOINT_INTERVAL_MS: u64 = 1_000;

/// SplitMix64. Its seed is the partition's only source of randomness.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(seed)
    }

    /// Never zero, which Raft reserves for an unknown group or incarnation.
    pub(crate) fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)).max(1)
    }
}

pub(super) struct Context<'a> {
    /// In milliseconds.
    pub(super) now: u64,
    /// The milliseconds since 1970.
    pub(super) millis: u64,
    pub(super) view: &'a View,
    pub(super) directory: &'a Directory,
    pub(super) sizes: &'a Sizes,
    /// The free disk space, as of the last check.
    pub(super) free_bytes: u64,
    pub(super) random: &'a mut Random,
    pub(super) output: &'a mut dyn FnMut(Output),
}

impl<'a> Context<'a> {
    pub(super) fn raft_time(&self) -> wrs_raft::Time {
        wrs_raft::Time::from_nanos(self.now.saturating_mul(1_000_000))
    }

    pub(super) fn is_disk_low(&self) -> bool {
        self.free_bytes < self.sizes.low_disk
    }

    /// The log bytes after which a new segment starts.
    pub(super) fn segment_size(&self) -> u64 {
        self.sizes.segment / if self.is_disk_low() { LOW_DISK_SEGMENT_DIVISOR } else { 1 }
    }

    /// When the checkpoint of a change that is made now starts at the latest.
    pub(super) fn checkpoint_deadline(&self) -> u64 {
        self.now + if self.is_disk_low() { LOW_DISK_CHECKPOINT_INTERVAL_MS } else { self.sizes.checkpoint_interval_ms }
    }

    pub(super) fn member(&self, node: u64) -> Option<&'a Member> {
        self.view.members.iter().find(|member| member.node == node)
    }

    pub(super) fn session_of(&self, node: u64) -> Option<u64> {
        self.member(node)?.session
    }

    /// The node id and session of every other live member.
    pub(super) fn peers(&self) -> impl Iterator<Item = (u64, u64)> + use<'a> {
        let view = self.view;
        let others = view.members.iter().filter(|member| member.node != view.node);
        others.filter_map(|member| Some((member.node, member.session?)))
    }

    /// Sends a message that concerns the current group.
    pub(super) fn send(&mut self, session: u64, message: &PeerMessage) {
        if let Some(message) = self.encode(message) {
            (self.output)(Output::Peer { session, message });
        }
    }

    fn encode(&self, message: &PeerMessage) -> Option<Blob> {
        self.view.founding.map(|founding| Blob(protocol::encode(&(founding.group, message))))
    }

    /// The message is lost if its recipient is not live. Appends stay in order. Heartbeats, votes and responses overtake them, so
    /// that a saturated link does not depose the leader.
    pub(super) fn send_raft(&mut self, message: &wrs_raft::Message) {
        if let Some(session) = self.session_of(message.to.0) {
            let mut encoded = bytes::BytesMut::new();
            wrs_raft::wire::encode(message, &mut encoded);
            let Some(encoded) = self.encode(&PeerMessage::Raft(Blob(encoded.freeze()))) else { return };
            (self.output)(match message.body {
                wrs_raft::Body::Append { .. } => Output::Peer { session, message: encoded },
                _ => Output::UrgentPeer { session, message: encoded },
            });
        }
    }

    pub(super) fn inform(&mut self, message: String) {
        (self.output)(Output::Log { is_warning: false, message });
    }

    pub(super) fn warn(&mut self, message: String) {
        (self.output)(Output::Log { is_warning: true, message });
    }
}
