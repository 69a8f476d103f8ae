//! Backpressure from the disk: slows writes down while checkpoints fall behind, so that the storage thread never waits for one. A
//! *checkpoint* writes the rows that have changed in memory to the disk, and a *merge* compacts the resulting files.
//!
//! The changes that collect during a checkpoint have a size limit. Appends may use half of it at once. The other half becomes available in
//! proportion to the checkpoint's progress, so appends are admitted at the rate at which the disk takes them. While merges are behind, the
//! whole limit also becomes available only in proportion to their progress.

use std::collections::VecDeque;

use wrs_raft::{Body, Message};

/// The share of the limit that appends may use before the checkpoint has made any progress.
const FREE_PERCENT: u64 = 50;
/// Acks, leases and expiry cause changes too. They stop at this share, which bounds the memory if a checkpoint hangs.
const STOP_PERCENT: u64 = 200;
/// The most messages with entries that a follower holds back. A leader has far fewer in flight, unless they are small.
const HELD_MESSAGES_MAX: usize = 4_096;
const HELD_BYTES_MAX: u64 = 64 << 20;

/// Which writes may enter the log. Reads and heartbeats always continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AdmittedWrites {
    All,
    NoAppends,
    NoWrites,
}

/// The work that waits for the disk. All values are percentages.
#[derive(Clone, Copy, Default)]
pub(super) struct Backlog {
    /// How much of their limit the changes for the next checkpoint use.
    pub(super) fill: u64,
    /// The progress of the work that the next checkpoint has to wait for, if there is any.
    pub(super) checkpoint_progress: Option<u64>,
    /// While merges are behind, how much they have written of what the next checkpoint will cause.
    pub(super) merge_progress: Option<u64>,
}

pub(super) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole.max(1)
}

impl Backlog {
    pub(super) fn admitted_writes(&self) -> AdmittedWrites {
        let checkpoint_limit =
            self.checkpoint_progress.map(|progress| FREE_PERCENT + progress.min(100) * (100 - FREE_PERCENT) / 100);
        if self.checkpoint_progress.is_some() && self.fill >= STOP_PERCENT {
            AdmittedWrites::NoWrites
        } else if checkpoint_limit.into_iter().chain(self.merge_progress).any(|limit| self.fill >= limit) {
            AdmittedWrites::NoAppends
        } else {
            AdmittedWrites::All
        }
    }
}

/// The leader's appends that a follower does not accept yet. The missing acknowledgements slow the leader down.
#[derive(Default)]
pub(super) struct HeldAppends {
    messages: VecDeque<Message>,
    bytes: u64,
}

fn payload_bytes(message: &Message) -> Option<u64> {
    match &message.body {
        Body::Append { entries, .. } => Some(entries.payload_bytes()),
        _ => None,
    }
}

impl HeldAppends {
    /// Whether a message has to wait. Appends keep their order.
    pub(super) fn must_hold(&self, message: &Message, admitted_writes: AdmittedWrites) -> bool {
        payload_bytes(message).is_some() && (admitted_writes == AdmittedWrites::NoWrites || !self.messages.is_empty())
    }

    /// Returns false if there is no room. Raft repeats a lost message.
    pub(super) fn push(&mut self, message: Message) -> bool {
        let has_room = self.messages.len() < HELD_MESSAGES_MAX && self.bytes < HELD_BYTES_MAX;
        if has_room {
            self.bytes += payload_bytes(&message).unwrap_or(0);
            self.messages.push_back(message);
        }
        has_room
    }

    pub(super) fn can_release(&self, admitted_writes: AdmittedWrites) -> bool {
        admitted_writes != AdmittedWrites::NoWrites && !self.messages.is_empty()
    }

    pub(super) fn release(&mut self) -> VecDeque<Message> {
        std::mem::take(self).messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted_writes(fill: u64, checkpoint_progress: Option<u64>) -> AdmittedWrites {
        Backlog { fill, checkpoint_progress, merge_progress: None }.admitted_writes()
    }

    #[test]
    fn nothing_waits_while_a_checkpoint_can_start() {
        assert_eq!(admitted_writes(1_000, None), AdmittedWrites::All);
    }

    #[test]
    fn appends_follow_the_progress_of_the_checkpoint() {
        for (progress, limit) in [(0, 50), (10, 55), (50, 75), (100, 100), (130, 100)] {
            assert_eq!(admitted_writes(limit - 1, Some(progress)), AdmittedWrites::All);
            assert_eq!(admitted_writes(limit, Some(progress)), AdmittedWrites::NoAppends);
        }
    }

    #[test]
    fn a_follower_holds_a_limited_number_of_appends_in_order() {
        use wrs_raft::{ClusterId, Incarnation, NodeId};

        let append = |prev_index| Message {
            cluster: ClusterId(1),
            from: NodeId(1),
            incarnation: Incarnation(1),
            to: NodeId(2),
            term: 1,
            session: 0,
            body: Body::Append { prev_index, prev_term: 1, commit: 0, entries: std::iter::empty().collect() },
        };
        let mut held = HeldAppends::default();
        assert!(
            !held.must_hold(&append(0), AdmittedWrites::NoAppends)
                && held.must_hold(&append(0), AdmittedWrites::NoWrites)
        );
        assert!((0..HELD_MESSAGES_MAX as u64).all(|index| held.push(append(index))) && !held.push(append(0)));
        assert!(held.must_hold(&append(0), AdmittedWrites::All) && !held.can_release(AdmittedWrites::NoWrites));
        assert_eq!(held.release().len(), HELD_MESSAGES_MAX);
        assert!(!held.can_release(AdmittedWrites::All));
    }

    #[test]
    fn late_merges_slow_only_appends() {
        let admitted_writes = |fill, progress| {
            Backlog { fill, checkpoint_progress: None, merge_progress: Some(progress) }.admitted_writes()
        };
        assert_eq!(
            [admitted_writes(9, 10), admitted_writes(10, 10), admitted_writes(500, 10)],
            [AdmittedWrites::All, AdmittedWrites::NoAppends, AdmittedWrites::NoAppends]
        );
    }

    #[test]
    fn other_writes_stop_at_twice_the_limit() {
        assert_eq!(admitted_writes(199, Some(0)), AdmittedWrites::NoAppends);
        assert_eq!(admitted_writes(200, Some(100)), AdmittedWrites::NoWrites);
    }
}
