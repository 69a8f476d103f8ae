//! Moves a node's in-memory channel histories to other nodes before it stops or is removed, so that no message is lost.
//!
//! The set of live nodes determines which nodes hold a history, and each change of that set starts a new *epoch*. The leader logs that
//! the node is stopping. That starts an epoch in which the node is live but is neither primary nor replica of any channel, so its copies
//! move to other nodes while it still has them. It leaves once every node has reported that its histories are replicated in that epoch.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use wrs_raft::Input;

use super::{Cluster, Directive};
use crate::base::id::NodeSession;
use crate::base::time::Time;
use crate::model::catalogue::Command;
use crate::model::members::NodeChange;
use crate::record::fields::Reader;
use crate::record::versions::{HANDOVER_SINCE, HISTORIES_SINCE};

/// The control message that asks the leader for a handover: the format of `wire`, with a kind that it does not use.
pub(super) const REQUEST: &[u8] = &[1, 22];
/// The kind of the log entry, among those of `codec`.
const ENTRY_KIND: u8 = 18;
/// The pause between two requests.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// This node's part in handovers.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// Whether this node is about to stop.
    is_wanted: bool,
    next_request: Time,
    /// The latest epoch in which all histories were replicated. `None` if the owner of this [`Cluster`] does not report that.
    replicated: Option<u64>,
    /// The latest epoch in which every history on this node is known to have a copy on another. It can be later than `replicated`.
    has_spare_copies_in: u64,
}

impl Handover {
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Records that the copies on other nodes remain valid in the next epoch.
    pub(super) fn extend_spare_copies(&mut self) {
        self.has_spare_copies_in += 1;
    }
}

/// Encodes the log entry. Like all entries that the leader proposes itself, it has no origin in its header.
fn encode(session: NodeSession) -> Bytes {
    let mut out = BytesMut::with_capacity(26);
    out.put_u8(HANDOVER_SINCE);
    out.put_bytes(0, 16);
    out.put_u8(ENTRY_KIND);
    out.put_u64_le(session.0);
    out.freeze()
}

/// The node that a log entry marks as stopping; `None` for other entries.
pub(super) fn decode(entry: &Bytes) -> Option<NodeSession> {
    entry.first().filter(|version| **version == HANDOVER_SINCE)?;
    let mut reader = Reader::new(entry.slice(1..));
    let header = (reader.u128()?, reader.u8()?);
    let session = reader.session().filter(|_| header == (0, ENTRY_KIND))?;
    reader.end(session)
}

impl Cluster {
    /// Starts the handover, because this node is about to stop.
    pub(crate) fn begin_handover(&mut self, now: Time) {
        self.advance(now);
        self.handover.is_wanted = true;
        self.tick_soon();
    }

    /// Records that every history is fully replicated in `epoch`. 0 means that this has not happened yet in this
    /// session.
    pub(crate) fn replicated(&mut self, epoch: u64) {
        self.handover.replicated = Some(epoch);
        self.handover.has_spare_copies_in = epoch;
        if self.handover.is_wanted || self.leadership.is_some() {
            self.tick_soon();
        }
    }

    /// Whether this node can leave without removing a copy that the others need.
    pub(crate) fn has_handed_over(&self) -> bool {
        !self.needs_handover(self.me.session) || !self.has_remaining_peer()
    }

    /// Whether a handover can be needed at all. Besides histories, that applies to Pusher's channels: they are not in the catalogue, but
    /// their owners send webhooks, and an owner that left abruptly would lose those in progress.
    fn may_own_channels(&self) -> bool {
        let may_have_histories = self.catalogue.has_channels() && self.log_version >= HISTORIES_SINCE;
        self.handover.replicated.is_some() && (may_have_histories || self.config.pusher_hook.is_some())
    }

    /// Whether the other nodes still depend on the copies that this session holds.
    fn needs_handover(&self, session: NodeSession) -> bool {
        let stopping = self.members.stopping();
        let has_successor = self.members.live_sessions().any(|other| other != session && !stopping.contains(&other));
        if !self.may_own_channels() || self.members.node_of(session).is_none() || !has_successor {
            return false;
        }

        // Marking the node only starts the copying. It must stay until the copies of the new epoch are complete.
        self.can_be_marked(session) || !self.are_histories_replicated()
    }

    /// Whether every history has its copies in the current epoch.
    fn are_histories_replicated(&self) -> bool {
        self.handover.replicated == Some(self.members.epoch())
    }

    /// Whether the other nodes have a copy of every history on this one, although some may still be moving.
    pub(super) fn has_spare_copies(&self) -> bool {
        self.handover.has_spare_copies_in == self.members.epoch()
    }

    /// Whether this change starts an epoch, and [`Cluster::has_spare_copies`] still holds in it. That is so if this node begins to
    /// stop, or another is added, because a history that moves keeps its old copies until the new ones are complete.
    pub(super) fn keeps_spare_copies(&self, change: &NodeChange) -> bool {
        let only_moves_copies = match change {
            NodeChange::Closed(session) => *session == self.me.session && self.is_live(),
            NodeChange::Live { node, .. } => self.members.get(*node).is_some_and(|member| member.session.is_none()),
            NodeChange::Join { .. } | NodeChange::Leave(_) | NodeChange::Gone { .. } => false,
        };
        let had_replicas = self.members.live_count() > 1 && self.members.stopping().is_empty();
        only_moves_copies && had_replicas && self.has_spare_copies()
    }

    /// Whether the session has yet to be marked as stopping.
    fn can_be_marked(&self, session: NodeSession) -> bool {
        self.members.node_of(session).is_some() && !self.members.stopping().contains(&session)
    }

    /// Asks the leader to mark this node as stopping, until it has.
    pub(super) fn tick_handover(&mut self) {
        let session = self.me.session;
        if !self.handover.is_wanted || self.departures.is_leaving() || !self.may_own_channels() {
            return;
        }
        match self.leader {
            Some(leader) if leader == self.me.node => self.retry_marking(session),
            Some(leader) if self.can_be_marked(session) && self.now >= self.handover.next_request => {
                if let Some(leader) = self.links.session_of(leader) {
                    self.handover.next_request = self.now + RETRY_AFTER;
                    self.output.push_back(Directive::Post { session: leader, bytes: Bytes::from_static(REQUEST) });
                }
            }
            _ => {}
        }
    }

    /// As leader: hands over the histories of a node that an operator removes. Returns true when that is done.
    pub(super) fn hand_over_histories_of(&mut self, session: NodeSession) -> bool {
        let is_needed = self.needs_handover(session);
        if is_needed {
            self.retry_marking(session);
        }
        !is_needed
    }

    fn retry_marking(&mut self, session: NodeSession) {
        if self.can_be_marked(session) && self.now >= self.handover.next_request {
            self.handover.next_request = self.now + RETRY_AFTER;
            self.mark_as_stopping(session);
        }
    }

    /// As leader: logs that a node is stopping. If Raft refuses the entry, the request is repeated.
    pub(super) fn mark_as_stopping(&mut self, session: NodeSession) {
        if self.is_ready_leader() && self.can_be_marked(session) {
            self.step(Input::Propose { ticket: wrs_raft::Ticket(0), payload: encode(session) });
        }
    }

    /// Applies the log entry at `index`. It may be a duplicate, or its session may have ended since.
    pub(super) fn apply_stopping(&mut self, index: u64, session: NodeSession) {
        if self.require_version(HANDOVER_SINCE) && self.members.node_of(session).is_some() {
            let change = NodeChange::Closed(session);
            let number = self.indexes.dispatch(index);
            self.apply_node_change(&change);
            self.output.push_back(Directive::Apply { number, command: Command::Node(change) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{codec, wire};
    use super::*;

    #[test]
    fn the_stored_entry_keeps_its_bytes() {
        let stored = Bytes::from([&[4][..], &[0; 16], &[18, 8, 7, 6, 5, 4, 3, 2, 1]].concat());
        let session = NodeSession(0x0102_0304_0506_0708);
        assert_eq!((encode(session), decode(&stored)), (stored.clone(), Some(session)));
        assert!((0..stored.len()).all(|length| decode(&stored.slice(..length)).is_none()));
    }

    #[test]
    fn other_messages_and_entries_are_distinct_from_these() {
        assert_eq!(wire::decode(&Bytes::from_static(REQUEST)), None);
        assert_eq!(codec::decode(&encode(NodeSession(7))), None);
    }
}
