//! Normalizes the messages in the network, so that equivalent states compare equal.
//!
//! Each message is evaluated against the permanent state of its sender and receiver ([`View`]). It is dropped if it can
//! no longer have an effect, and replaced if a simpler message has the same effect. Both decisions stay valid whatever
//! happens later, so the normalized state is equivalent to the original.

use wrs_raft::{Body, Entries, Index, Message, Role, Term};

use super::NODES;
use super::node::{BOOTSTRAP_INDEX, NodeState, index_of};

/// The first term in which an election can happen.
const FIRST_TERM: Term = 2;

/// The part of a node's state that decides which of its messages still matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct View {
    term: Term,
    /// The lowest term that it can have after a crash.
    floor: Term,
    role: Role,
    /// The lowest commit index that it can have after a crash.
    commit: Index,
    /// The node's vote in the current term, if that is durable.
    vote: Option<usize>,
    /// On a leader, the match index of each node.
    matched: [Index; NODES],
}

impl View {
    pub(super) fn of(state: &NodeState) -> View {
        let machine = &state.machine;
        let (hard, role) = (state.hard, machine.role());
        let floor = if state.can_crash { hard.term } else { machine.term() };
        let commit = if state.can_crash { hard.commit } else { machine.log().committed() };
        let is_vote_durable = hard.term == machine.term() && hard.vote == machine.vote();
        let mut matched = [0; NODES];
        if role == Role::Leader {
            for (node, peer) in machine.progress().iter() {
                matched[index_of(node)] = peer.matched;
            }
        }
        View {
            term: machine.term(),
            floor,
            role,
            commit: commit.max(BOOTSTRAP_INDEX),
            vote: if is_vote_durable { machine.vote().map(index_of) } else { None },
            matched,
        }
    }

    /// Whether the node has reached `term`, and cannot fall below it in a crash.
    fn reached(&self, term: Term) -> bool {
        self.term >= term && self.floor >= term
    }
}

/// Returns the simplest equivalent of `message`, or `None` if it can no longer have an effect. `terms_max` is the
/// highest term of the search.
pub(super) fn normalize(message: &Message, from: &View, to: &View, terms_max: Term) -> Option<Message> {
    let (term, sender, receiver) = (message.term, index_of(message.from), index_of(message.to));
    let mut normalized = message.clone();
    match &mut normalized.body {
        // Only a candidate of this term waits for the response, and a node never becomes a candidate twice in one term.
        Body::VoteReply { .. } => {
            let waits = to.term == term && to.role == Role::Candidate;
            return (waits || !to.reached(term)).then_some(normalized);
        }
        // Only the leader of this term, or a candidate for it, uses these responses. One below the match index carries
        // no information and ends no probe.
        Body::Appended { index } | Body::Rejected { index, .. } => {
            let uses_response = to.term == term && (to.role == Role::Candidate || to.role == Role::Leader);
            let (leads, matched) = (to.term == term && to.role == Role::Leader, to.matched[sender]);
            if to.reached(term) && (!uses_response || (leads && *index < matched)) {
                return None;
            }
            // A leader never backs up below the match index, so such hints are all equivalent.
            if let (true, Body::Rejected { hint_index, hint_term, .. }) = (leads, &mut normalized.body)
                && *hint_index <= matched
            {
                *hint_index = BOOTSTRAP_INDEX;
                *hint_term = 0;
            }
        }
        // The only effect of a stale request is a response that carries a later term.
        Body::Vote { .. } | Body::Append { .. } if to.reached(term + 1) => {
            let vote = matches!(message.body, Body::Vote { .. });
            // That response has no effect if the sender has already reached the highest term.
            let known = from.reached(terms_max)
                && match from.role {
                    Role::Follower => true,
                    Role::Leader => vote || from.matched[receiver] > 0,
                    Role::Candidate | Role::PreCandidate => false,
                };
            if known {
                return None;
            }
            // The response depends on neither the contents nor the term of the request.
            normalized.term = FIRST_TERM;
            match &mut normalized.body {
                Body::Vote { last_index, last_term, committed, .. } => {
                    *last_index = BOOTSTRAP_INDEX;
                    *last_term = BOOTSTRAP_INDEX;
                    committed.index = BOOTSTRAP_INDEX;
                    committed.term = BOOTSTRAP_INDEX;
                }
                body => *body = empty_append(),
            }
        }
        Body::Vote { last_index, last_term, committed, .. } => {
            if committed.index <= to.commit {
                committed.index = BOOTSTRAP_INDEX;
                committed.term = BOOTSTRAP_INDEX;
            }
            // A node that has voted for another candidate in this term does not compare logs.
            if to.reached(term) && to.vote.is_some_and(|node| node != sender) {
                *last_index = BOOTSTRAP_INDEX;
                *last_term = BOOTSTRAP_INDEX;
            }
        }
        Body::Append { prev_index, commit, entries, .. } => {
            let matched = *prev_index + entries.len() as Index;
            let leads = from.term == term && from.role == Role::Leader;
            let held = leads && to.term == term && to.reached(term) && matched < from.matched[receiver];
            let commits_nothing = (*commit).min(matched) <= to.commit;
            if *prev_index < to.commit || (held && commits_nothing) {
                // The response is the commit index, whatever the entries are, or an index below the one that the leader
                // already knows.
                normalized.body = empty_append();
            } else if commits_nothing {
                *commit = BOOTSTRAP_INDEX;
            }
        }
        _ => {}
    }
    Some(normalized)
}

fn empty_append() -> Body {
    Body::Append {
        prev_index: BOOTSTRAP_INDEX,
        prev_term: BOOTSTRAP_INDEX,
        commit: BOOTSTRAP_INDEX,
        entries: Entries::none(),
    }
}
