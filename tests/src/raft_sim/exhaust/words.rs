//! Normalizes the messages in the network, so that equivalent states compare equal.
//!
//! Each message is evaluated against the permanent state of its sender and receiver ([`View`]). It is dropped if it can
//! no longer have an effect, and replaced if a simpler message has the same effect. Both decisions stay valid whatever
//! happens later, so the normalized state is equivalent to the original.

use wrs_raft::{Body, Entries, Index, Message, Role, Term};

use super::NODES;
use super::place::{FOUNDED, Place, place_of};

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
    /// Its vote in the current term, if that is durable.
    vote: Option<usize>,
    /// On a leader, the match index of each node.
    matched: [Index; NODES],
}

impl View {
    pub(super) fn of(place: &Place) -> View {
        let machine = &place.machine;
        let (hard, role) = (place.hard, machine.role());
        let floor = if place.mortal { hard.term } else { machine.term() };
        let commit = if place.mortal { hard.commit } else { machine.log().committed() };
        let kept = hard.term == machine.term() && hard.vote == machine.vote();
        let mut matched = [0; NODES];
        if role == Role::Leader {
            for (node, peer) in machine.progress().iter() {
                matched[place_of(node)] = peer.matched;
            }
        }
        View {
            term: machine.term(),
            floor,
            role,
            commit: commit.max(FOUNDED),
            vote: if kept { machine.vote().map(place_of) } else { None },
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
pub(super) fn plain(message: &Message, from: &View, to: &View, terms_max: Term) -> Option<Message> {
    let (term, sender, receiver) = (message.term, place_of(message.from), place_of(message.to));
    let mut plain = message.clone();
    match &mut plain.body {
        // Only a candidate of this term waits for the response, and a node never becomes a candidate twice in one term.
        Body::VoteReply { .. } => {
            let waits = to.term == term && to.role == Role::Candidate;
            return (waits || !to.reached(term)).then_some(plain);
        }
        // Only the leader of this term, or a candidate for it, uses these responses. One below the match index carries
        // no information and ends no probe.
        Body::Appended { index } | Body::Rejected { index, .. } => {
            let listens = to.term == term && (to.role == Role::Candidate || to.role == Role::Leader);
            let (leads, matched) = (to.term == term && to.role == Role::Leader, to.matched[sender]);
            if to.reached(term) && (!listens || (leads && *index < matched)) {
                return None;
            }
            // A leader never backs up below the match index, so such hints are all equivalent.
            if let (true, Body::Rejected { hint_index, hint_term, .. }) = (leads, &mut plain.body)
                && *hint_index <= matched
            {
                *hint_index = FOUNDED;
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
            plain.term = FIRST_TERM;
            match &mut plain.body {
                Body::Vote { last_index, last_term, committed, .. } => {
                    *last_index = FOUNDED;
                    *last_term = FOUNDED;
                    committed.index = FOUNDED;
                    committed.term = FOUNDED;
                }
                body => *body = nothing_new(),
            }
        }
        Body::Vote { last_index, last_term, committed, .. } => {
            if committed.index <= to.commit {
                committed.index = FOUNDED;
                committed.term = FOUNDED;
            }
            // A node that has voted for another candidate in this term does not compare logs.
            if to.reached(term) && to.vote.is_some_and(|node| node != sender) {
                *last_index = FOUNDED;
                *last_term = FOUNDED;
            }
        }
        Body::Append { prev_index, commit, entries, .. } => {
            let matched = *prev_index + entries.len() as Index;
            let leads = from.term == term && from.role == Role::Leader;
            let held = leads && to.term == term && to.reached(term) && matched < from.matched[receiver];
            let silent = (*commit).min(matched) <= to.commit;
            if *prev_index < to.commit || (held && silent) {
                // The response is the commit index, whatever the entries are, or an index below the one that the leader
                // already knows.
                plain.body = nothing_new();
            } else if silent {
                *commit = FOUNDED;
            }
        }
        _ => {}
    }
    Some(plain)
}

fn nothing_new() -> Body {
    Body::Append { prev_index: FOUNDED, prev_term: FOUNDED, commit: FOUNDED, entries: Entries::none() }
}
