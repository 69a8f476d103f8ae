//! Hashing of a node's state, which exhaustive searches use to recognize states that they have visited.

use core::hash::{Hash, Hasher};

use super::{Raft, Role};

/// Two nodes of one group with equal hashes behave identically until they draw a random number. State that does not
/// affect behavior is excluded: absolute record ids, how entries were batched on arrival, and a non-leader's
/// replication progress.
impl Hash for Raft {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Destructure every field, so that adding one causes a compile error here.
        let Raft {
            config,
            random: _,
            now,
            log,
            term,
            vote,
            role,
            leader,
            votes,
            election_since,
            heartbeat_since,
            election_after,
            promised_until,
            conf,
            activated,
            progress,
            seen_incarnations,
            session_seen,
            pending_conf_index,
            transferring_to,
            uncommitted_bytes,
            self_ack_pending,
            snapshot,
            snapshot_wanted,
            confs,
            proposals,
            reads,
            sends,
            events,
            held,
            reported_role,
            emitted_hard,
            next_record,
            fatal,
            fatal_reported,
        } = self;
        (config, now, term, vote, role, leader, votes).hash(state);
        (election_since, heartbeat_since, election_after, promised_until).hash(state);
        (conf, activated, seen_incarnations, session_seen, pending_conf_index, transferring_to).hash(state);
        (uncommitted_bytes, self_ack_pending, snapshot, snapshot_wanted, confs).hash(state);
        (proposals, reads, sends, events, reported_role, emitted_hard, fatal, fatal_reported).hash(state);
        if *role == Role::Leader {
            progress.hash(state);
        } else {
            // The other fields are reset when the role changes.
            for (node, peer) in progress.iter() {
                (node, peer.learner, peer.session).hash(state);
            }
        }
        for (record, message) in held {
            (next_record.0.wrapping_sub(record.0), message).hash(state);
        }
        log.hash_relative_to(*next_record, state);
    }
}
