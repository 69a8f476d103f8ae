//! The safety invariants, which are checked on every flush and every action.
//!
//! Invariants have their names from figure 3 of the Raft paper where possible. Each node has two shadow logs: `written`
//! follows the records that it has emitted, and `durable` those that are certain to be on its disk. Both are compared
//! with the committed log by their hash chains, so most checks take constant time.

use std::rc::Rc;

use wrs_raft::{Action, Body, Boot, Conf, DropReason, EntryKind, Message, NodeId, ProgressState, Raft, Record, Role};

use super::history::ShadowLog;
use super::node::{SavedSnapshot, View};
use super::plan::NODES;
use super::world::World;

/// The number of events between comparisons of a node's entire log.
const WHOLE_LOG_CHECK_EVERY: u64 = 1_021;
/// The number of events between checks of a node's counters.
const COUNTER_CHECK_EVERY: u64 = 31;

impl World {
    /// Checks the records that a state machine is about to write.
    pub(super) fn check_written(&mut self, slot: usize, actions: &[Action]) {
        for action in actions {
            let Action::Persist(record) = action else { continue };
            self.check_record(slot, record);
        }
    }

    /// Checks Leader Append-Only and Log Matching for a record, and that it overwrites no committed entry.
    pub(super) fn check_record(&mut self, slot: usize, record: &Record) {
        let node = &mut self.nodes[slot];
        let before = node.written.last();
        let first = record.entries.first().map_or(before + 1, |entry| entry.index);
        let leads =
            node.is_leader() && node.view.is_leader && node.machine.as_ref().map_or(0, Raft::term) == node.view.term;
        if leads && (first <= before || record.snapshot.is_some()) {
            let detail = format!("node {} leads and rewrites {first} of {before}", slot + 1);
            return self.fail("leader append-only", detail);
        }
        if first <= node.view.commit && !record.entries.is_empty() {
            let detail = format!("node {} rewrites {first}, committed up to {}", slot + 1, node.view.commit);
            return self.fail("committed entries are never overwritten", detail);
        }
        if first <= before {
            self.coverage.hit("truncations");
        }
        let node = &mut self.nodes[slot];
        if let Err(detail) = node.written.apply_record(record, &self.history.committed) {
            return self.fail("log matching", format!("node {}: {detail}", slot + 1));
        }
        self.history.note_changes(record);
        if let Err(detail) = self.history.note_entries(&node.written, first) {
            self.fail("log matching", format!("node {}: {detail}", slot + 1));
        }
    }

    /// Checks a state machine after a flush:
    ///
    /// - Its term and indexes never decrease, and its vote does not change within a term.
    /// - `applied <= commit <= last`, and only entries that are applied or in a snapshot are compacted.
    /// - Its log ends where its records do, and it considers only durable entries stable.
    pub(super) fn check_node(&mut self, slot: usize, actions: &[Action]) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        if machine.fatal().is_some() {
            return;
        }
        let log = machine.log();
        let before = node.view;
        let view = View {
            term: machine.term(),
            vote: machine.vote().map(|vote| vote.0),
            is_leader: node.is_leader(),
            commit: log.committed(),
            applied: log.applied(),
            first: log.first_index(),
            conf_index: before.conf_index,
        };
        let node_id = slot + 1;
        if view.term < before.term || (view.term == before.term && before.vote.is_some() && view.vote != before.vote) {
            return self.fail("term and vote are monotone", format!("node {node_id}: {before:?} and then {view:?}"));
        }
        if view.commit < before.commit || view.applied < before.applied || view.first < before.first {
            return self.fail("indexes are monotone", format!("node {node_id}: {before:?} and then {view:?}"));
        }
        let last = log.last_index();
        // While a received snapshot is being persisted, the log already starts after it, but the applied index has not
        // advanced.
        let base = view.applied.max(machine.snapshot().index);
        if view.applied > view.commit || view.commit > last || view.first > base + 1 {
            return self.fail("applied <= commit <= last", format!("node {node_id}: {view:?}, last {last}"));
        }
        let written = node.written.last();
        let same = written == last && node.written.at(last).map(|summary| summary.term) == Some(log.last_id().term);
        if !same {
            let detail = format!("node {node_id}: the log ends at {:?}, the records at {written}", log.last_id());
            return self.fail("the records match the log", detail);
        }
        if !node.config.in_memory && machine.log().stable() > node.durable.last().max(view.first - 1) {
            let detail = format!("node {node_id}: {} of {}", machine.log().stable(), node.durable.last());
            return self.fail("stable entries are durable", detail);
        }
        if view.is_leader && !(before.is_leader && before.term == view.term) {
            self.check_new_leader(slot, view.term);
        }
        if view.commit > before.commit {
            self.check_commit(slot, before, view, actions);
        }
        if self.violation.is_none() && view.is_leader {
            self.check_leader(slot, view);
        }
        self.nodes[slot].view = view;
        if self.events.is_multiple_of(COUNTER_CHECK_EVERY) {
            self.check_counters(slot);
        }
        if self.events.is_multiple_of(WHOLE_LOG_CHECK_EVERY) {
            self.check_whole_log(slot);
        }
    }

    /// Checks a newly elected leader for Election Safety and Leader Completeness. It must also be a voter, must not be
    /// a stranger, and must have the votes of a quorum.
    fn check_new_leader(&mut self, slot: usize, term: u64) {
        self.coverage.hit("elections");
        let node = &self.nodes[slot];
        let me = (node.id, node.boot);
        let known = *self.history.leaders.entry(term).or_insert(me);
        if known != me {
            let detail =
                format!("term {term}: node {} in boot {} and node {} in boot {}", known.0, known.1, me.0, me.1);
            return self.fail("election safety", detail);
        }
        // A candidate sends no message for its own vote, so that vote counts once it is durable.
        let own = node.durable_hard.term == term && node.durable_hard.vote == Some(NodeId(me.0));
        let votes = self.history.granted_votes.get(&term);
        let voted = |id: NodeId| (id.0 == me.0 && own) || votes.is_some_and(|all| all.contains(&(id.0, me.0)));
        let has_quorum = node.machine.as_ref().is_some_and(|machine| holds_quorum(machine.conf(), voted));
        if !has_quorum && !holds_quorum(self.history.conf_at(node.view.conf_index), voted) {
            let detail = format!("node {} leads term {term} with the votes {votes:?}", me.0);
            return self.fail("a leader is elected by a quorum", detail);
        }
        let index = self.history.committed_before(term);
        if node.written.at(index).map(|summary| summary.chain)
            != self.history.committed.at(index).map(|summary| summary.chain)
        {
            let detail = format!("node {} leads term {term} without the committed entries up to {index}", me.0);
            return self.fail("leader completeness", detail);
        }
        if node.stranger {
            return self.fail("strangers do not lead", format!("node {} leads term {term}", me.0));
        }
        if node.machine.as_ref().is_some_and(|machine| !machine.conf().is_voter(NodeId(me.0))) {
            return self.fail("only voters lead", format!("node {} leads term {term}", me.0));
        }
        if node.machine.as_ref().is_some_and(|machine| machine.conf().is_joint()) {
            self.coverage.hit("elections while joint");
        }
    }

    /// Checks State Machine Safety when a commit index advances. Only a leader may commit new entries. The last of them
    /// must be from its own term, and durable on a quorum.
    fn check_commit(&mut self, slot: usize, before: View, view: View, actions: &[Action]) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let node_id = slot + 1;
        let known = self.history.committed.last();
        let common = view.commit.min(known);
        if node.written.at(common).map(|summary| summary.chain)
            != self.history.committed.at(common).map(|summary| summary.chain)
        {
            let detail = format!("node {node_id} commits {common} with another history");
            return self.fail("state machine safety", detail);
        }
        if view.commit <= known {
            return;
        }
        if !view.is_leader && !before.is_leader {
            let detail = format!("node {node_id} commits {}, no leader has ({known})", view.commit);
            return self.fail("leaders commit", detail);
        }
        let summary = node.written.at(view.commit).unwrap_or_default();
        let term = if view.is_leader { view.term } else { before.term };
        if summary.term != term {
            let detail = format!("node {node_id} commits {} of term {} in term {term}", view.commit, summary.term);
            return self.fail("only own entries are committed by counting", detail);
        }
        // The same input may have changed the configuration before or after the commit, so accept a quorum of any of
        // these.
        let earlier = self.history.conf_at(before.conf_index);
        let mut confs = vec![machine.conf().clone(), earlier.clone(), self.history.conf_at(before.applied).clone()];
        confs.extend(actions.iter().filter_map(|action| match action {
            Action::Configured { conf, .. } => Some((**conf).clone()),
            _ => None,
        }));
        let durable = |id: NodeId| {
            let replica = &self.nodes[id.0 as usize - 1];
            let same =
                |log: &ShadowLog| log.at(view.commit).is_some_and(|remote_entry| remote_entry.chain == summary.chain);
            // Permitted by docs/durability.md#durable-channels: a commit needs a majority that has synced it, even if one of those disks is
            // lost afterwards.
            same(&replica.lost_log) || (!replica.stranger && same(&replica.durable))
        };
        if !confs.iter().any(|conf| holds_quorum(conf, durable)) {
            let holders: Vec<u64> = (1..=NODES as u64).filter(|id| durable(NodeId(*id))).collect();
            let detail = format!("node {node_id} commits {}, durable on {holders:?}, of {}", view.commit, confs[0]);
            return self.fail("committed entries are durable on a quorum", detail);
        }
        if machine.conf().is_joint() {
            self.coverage.hit("commits while joint");
        }
        let changes = self.history.conf_changes;
        let result = self.history.commit(&node.written, view.commit, term, |index| machine.log().entry(index));
        if let Err((rule, detail)) = result {
            return self.fail(rule, detail);
        }
        if self.history.conf_changes != changes {
            self.on_conf_committed();
        }
    }

    /// Checks that a leader has at most one unapplied membership change, and that it counts only its durable entries
    /// towards a commit.
    fn check_leader(&mut self, slot: usize, view: View) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let changes = node.written.confs_after(view.applied);
        if changes > 1 && !node.config.skip_conf_validation {
            let detail = format!("node {} leads with {changes} membership changes after {}", slot + 1, view.applied);
            return self.fail("one membership change at a time", detail);
        }
        let own = machine.progress().get(NodeId(node.id)).map_or(0, |progress| progress.matched);
        if own > node.durable.last().max(view.first - 1) && view.commit + 1 > own {
            let detail = format!("node {} counts itself up to {own}, durable up to {}", slot + 1, node.durable.last());
            self.fail("a leader counts only its durable entries", detail);
        }
    }

    /// Checks that a peer that has just responded really holds the entries that the leader considers matched.
    pub(super) fn check_peer(&mut self, slot: usize, from: u64) {
        let node = &self.nodes[slot];
        let Some(machine) = node.machine.as_ref().filter(|_| node.is_leader() && !node.dirty) else { return };
        let Some(progress) = machine.progress().get(NodeId(from)) else { return };
        let peer = &self.nodes[from as usize - 1];
        let matched = progress.matched;
        let is_obsolete = peer.lost_at > 0 && progress.session <= peer.lost_at;
        // The progress is allowed to be stale if the peer has since lost its disk, or has moved to a later term, whose
        // leader may have truncated its log. For lost disks, see "Assumptions" in the documentation of `wrs_raft`.
        if is_obsolete || peer.durable_hard.term > machine.term() {
            return;
        }
        let (remote_entry, own_entry) = (peer.acknowledgeable_entry(matched), node.written.at(matched));
        if remote_entry.map(|summary| summary.chain) != own_entry.map(|summary| summary.chain) {
            let detail =
                format!("node {} believes that {from} holds {matched}: it ends at {}", slot + 1, peer.durable.last());
            self.fail("a peer has the entries that its progress claims", detail);
        }
    }

    /// Checks that a state machine's counters agree with its log, and that its progress and queues are within their
    /// limits. A leader that is the only voter must not keep reads waiting once it has committed an entry of its term.
    fn check_counters(&mut self, slot: usize) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let status = machine.status();
        let config = &node.config;
        if node.is_leader() {
            // This is only an upper bound, because a leader does not count the entries that it inherits from earlier
            // terms.
            let bytes = |index| node.written.at(index).unwrap_or_default().bytes;
            let unapplied = bytes(status.last_index) - bytes(status.applied);
            if status.uncommitted_bytes > unapplied {
                let detail = format!("node {}: {} of {unapplied}", slot + 1, status.uncommitted_bytes);
                return self.fail("the count of uncommitted bytes matches the log", detail);
            }
            for (id, progress) in status.progress.iter() {
                let inflight = progress.inflights.count();
                let full = inflight > config.inflight_messages_max;
                let wrong =
                    progress.next <= progress.matched || (progress.state != ProgressState::Replicate && inflight > 0);
                if full || wrong || progress.next > status.last_index + 1 {
                    let detail = format!("node {} of {id}: {progress:?}", slot + 1);
                    return self.fail("progress is bounded", detail);
                }
            }
        }
        let is_only_voter = !status.conf.is_joint() && status.conf.voters == [NodeId(node.id)];
        let has_committed_in_term = machine.log().term(status.commit) == Some(status.term);
        if node.is_leader() && is_only_voter && has_committed_in_term && status.reads_pending > 0 {
            let detail = format!("node {} is the only voter, but {} reads are pending", slot + 1, status.reads_pending);
            return self.fail("a single voter serves reads immediately", detail);
        }
        let reads = status.reads_pending > config.reads_max;
        // Held responses need no check, because they are bounded by the requests that arrive during one sync.
        // Pending proposals may reach twice the limit, because `Config::proposals_max` applies separately to those that
        // were truncated from the log.
        if reads || status.proposals_pending > 2 * config.proposals_max + 1 {
            let detail =
                format!("node {}: {} reads, {} proposals", slot + 1, status.reads_pending, status.proposals_pending);
            self.fail("queues are bounded", detail);
        }
    }

    /// Checks that every entry of the log matches the records that were written.
    fn check_whole_log(&mut self, slot: usize) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let log = machine.log();
        let first = log.first_index();
        let mut before = node.written.at(first - 1).unwrap_or_default();
        for index in first..=log.last_index() {
            let (summary, entry) = (node.written.at(index), log.entry(index));
            let (Some(summary), Some(entry)) = (summary, entry) else {
                return self.fail("the records match the log", format!("node {}: no entry {index}", slot + 1));
            };
            let conf = entry.kind == EntryKind::Conf;
            let chain = super::app::chain_after(before.chain, entry.term, conf, &entry.payload);
            if chain != summary.chain || log.term(index) != Some(summary.term) || entry.index != index {
                return self.fail("the records match the log", format!("node {}: entry {index} differs", slot + 1));
            }
            before = summary;
        }
    }

    /// Checks an action just before it is performed. Applied entries must be committed, and also durable unless
    /// `apply_before_persisted` is set. An activated configuration must be the one that the committed log defines.
    pub(super) fn check_action(&mut self, slot: usize, action: &Action) {
        match action {
            Action::Send(message) | Action::SendSnapshot { message, .. } => self.check_message(slot, message),
            Action::Apply(entries) => {
                for entry in entries {
                    let summary = self.history.committed.at(entry.index);
                    if summary.map(|summary| summary.term) != Some(entry.term) {
                        let detail = format!("node {} applies {} of term {}", slot + 1, entry.index, entry.term);
                        return self.fail("state machine safety", detail);
                    }
                }
                let node = &self.nodes[slot];
                let last = entries.last().map_or(0, |entry| entry.index);
                if !node.config.apply_before_persisted && last > node.durable.last() {
                    let detail = format!("node {} applies {last}, durable up to {}", slot + 1, node.durable.last());
                    self.fail("applied entries are durable", detail);
                }
            }
            Action::Configured { index, conf, .. } => {
                if self.history.conf_at(*index) != &**conf {
                    let known = self.history.conf_at(*index);
                    let detail = format!("node {} at {index}: {conf}, but the log has {known}", slot + 1);
                    return self.fail("the configuration matches the log", detail);
                }
                self.nodes[slot].view.conf_index = *index;
            }
            Action::Dropped { reason: DropReason::Overloaded, .. } => self.check_overloaded(slot),
            _ => {}
        }
    }

    /// Checks that a leader reports overload only while it has unapplied entries, whose completion will make room.
    fn check_overloaded(&mut self, slot: usize) {
        // Permitted by docs/errors.md#status-codes: a refusal at a limit. In a batch, later inputs may have made room again.
        if self.plan.batch_ppm > 0 || self.healing {
            return;
        }
        let idle = |machine: &&Raft| machine.log().applied() == machine.log().last_index();
        if self.nodes[slot].machine.as_ref().filter(idle).is_some_and(|machine| machine.role() == Role::Leader) {
            self.fail("an idle leader accepts proposals", format!("node {} is overloaded", slot + 1));
        }
    }

    /// Checks an outgoing message. The state that it promises must be durable, and what it says about entries, commits
    /// and snapshots must be true.
    fn check_message(&mut self, slot: usize, message: &Message) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let durable_state = node.durable_hard;
        let node_id = slot + 1;
        match &message.body {
            Body::VoteReply { granted: true } => self.check_vote(slot, message.term, message.to.0),
            Body::Vote { last_index, last_term, .. } => {
                let (last_index, last_term) = (*last_index, *last_term);
                let same = node.durable.at(last_index).map(|summary| summary.term) == Some(last_term);
                if durable_state.term == message.term && !same && machine.role() == Role::Candidate {
                    let detail = format!(
                        "node {node_id} asks for votes with {last_index}, durable up to {}",
                        node.durable.last()
                    );
                    return self.fail("a vote request names a durable entry", detail);
                }
                self.check_vote(slot, message.term, node.id);
            }
            Body::Appended { index } if *index > 0 => {
                // An acknowledgement from an earlier term may be sent after its entries were truncated. That is safe: a
                // later leader was elected without them, so they were never on a quorum.
                if durable_state.term < message.term
                    || (durable_state.term == message.term && node.acknowledgeable_entry(*index).is_none())
                {
                    let detail = format!(
                        "node {node_id} acknowledges {index} of term {}, but only {} and {durable_state:?} are durable",
                        message.term,
                        node.durable.last()
                    );
                    return self.fail("acknowledged entries are durable", detail);
                }
                self.check_ack(slot, message, *index);
            }
            // A delayed append from an earlier term is not checked, because the log may have changed since it was
            // created.
            Body::Append { prev_index, prev_term, commit, entries } if message.term == machine.term() => {
                let last = prev_index + entries.len() as u64;
                let prev = node.written.at(*prev_index).map(|summary| summary.term);
                let newest = entries.last().map_or(Some(*prev_term), |entry| Some(entry.term));
                let wrong = prev != Some(*prev_term) || node.written.at(last).map(|summary| summary.term) != newest;
                if wrong || *commit > machine.log().committed() {
                    let detail = format!("node {node_id} sends {prev_index}..{last} with commit {commit}");
                    self.fail("appends match the leader's log", detail);
                }
            }
            Body::Heartbeat { commit, .. } => {
                // Ignore the progress if the peer was removed and added again after the heartbeat was created.
                let progress =
                    machine.progress().get(message.to).filter(|progress| progress.session == message.session);
                let matched = progress.map_or(u64::MAX, |progress| progress.matched);
                if node.is_leader()
                    && message.term == machine.term()
                    && *commit > matched.min(machine.log().committed())
                {
                    let detail = format!("node {node_id} tells {} to commit {commit}, it holds {matched}", message.to);
                    self.fail("heartbeats commit only matched entries", detail);
                }
            }
            Body::Committed { index, term } => {
                self.coverage.hit("told committed");
                if self.history.committed.at(*index).map(|summary| summary.term) != Some(*term) {
                    let detail = format!("node {node_id} says that {index} of term {term} is committed");
                    self.fail("entries reported as committed are committed", detail);
                }
            }
            Body::Snapshot { meta } => {
                let known = self.history.committed.at(meta.index).map(|summary| summary.term);
                if known != Some(meta.term) || *self.history.conf_at(meta.index) != meta.conf {
                    let detail = format!("node {node_id} sends {meta:?}");
                    self.fail("a snapshot matches the committed log", detail);
                }
            }
            _ => {}
        }
    }

    /// Checks that each incarnation of a node votes for at most one candidate per term, that the vote is durable before
    /// it is sent, and that a node with an empty log does not vote.
    fn check_vote(&mut self, slot: usize, term: u64, to: u64) {
        let node = &self.nodes[slot];
        if node.durable.last() == 0 {
            let detail = format!("node {} votes for {to} in term {term} and has no log", slot + 1);
            return self.fail("a node with an empty log does not vote", detail);
        }
        let durable_state = node.durable_hard;
        let durable =
            durable_state.term > term || (durable_state.term == term && durable_state.vote == Some(NodeId(to)));
        if !durable {
            let detail =
                format!("node {} votes for {to} in term {term}, but its durable state is {durable_state:?}", slot + 1);
            return self.fail("votes are durable before they are sent", detail);
        }
        if !node.stranger {
            self.history.granted_votes.entry(term).or_default().push((node.id, to));
        }
        let key = (node.id, node.config.incarnation.0, term);
        let known = *self.history.votes.entry(key).or_insert(to);
        if known != to {
            let detail = format!("node {} votes for {known} and {to} in term {term}", slot + 1);
            self.fail("one vote in a term", detail);
        }
    }

    /// Checks that an acknowledged log matches the leader's, and that the node durably knows all membership changes in
    /// it but the last to be committed.
    fn check_ack(&mut self, slot: usize, message: &Message, index: u64) {
        let node = &self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        if machine.term() != message.term {
            return;
        }
        let leader = &self.nodes[message.to.0 as usize - 1];
        let is_current_leader =
            leader.is_leader() && !leader.dirty && leader.machine.as_ref().map(Raft::term) == Some(message.term);
        let (remote_entry, own_entry) = (leader.written.at(index), node.acknowledgeable_entry(index));
        if is_current_leader && remote_entry.map(|summary| summary.chain) != own_entry.map(|summary| summary.chain) {
            let detail = format!("node {} acknowledges {index} to {}: the logs differ", slot + 1, message.to);
            return self.fail("an acknowledged log matches the leader's", detail);
        }
        let before = node.durable.second_newest_conf(index);
        if before.is_some_and(|conf| node.durable_hard.commit < conf) {
            let detail = format!("node {} acknowledges {index}: {before:?} is not known to be committed", slot + 1);
            self.fail("a change is acknowledged only once the previous one is known to be committed", detail);
        }
    }

    /// Adds a record to the durable shadow log. The durable term must never decrease, nor be lower than the term of a
    /// durable entry.
    pub(super) fn note_durable(&mut self, slot: usize, record: &Record) {
        let node = &mut self.nodes[slot];
        if let Some(hard) = record.hard {
            if hard.term < node.durable_hard.term {
                let detail = format!("node {}: {:?} and then {hard:?}", slot + 1, node.durable_hard);
                return self.fail("term and vote are monotone", detail);
            }
            node.durable_hard = hard;
        }
        if let Err(detail) = node.durable.apply_record(record, &self.history.committed) {
            return self.fail("log matching", format!("node {}: {detail}", slot + 1));
        }
        let node = &self.nodes[slot];
        let newest = node.durable.at(node.durable.last()).unwrap_or_default().term;
        if newest > node.durable_hard.term {
            let detail =
                format!("node {} holds an entry of term {newest} in term {}", slot + 1, node.durable_hard.term);
            self.fail("a term is durable no later than its entries", detail);
        }
    }

    /// Checks that recovery lost no durable term, vote or commit index, and that the recovered log ends with the last
    /// durable entry.
    pub(super) fn check_recovered(&mut self, slot: usize, recovered: &Boot) {
        let node = &self.nodes[slot];
        let (hard, durable_state) = (recovered.hard, node.durable_hard);
        let vote = hard.term > durable_state.term || hard.vote == durable_state.vote;
        if hard.term < durable_state.term || !vote || hard.commit < durable_state.commit {
            return self
                .fail("recovery", format!("node {}: {durable_state:?} was durable, {hard:?} is found", slot + 1));
        }
        let last = recovered
            .entries
            .last()
            .map_or((recovered.snapshot.index, recovered.snapshot.term), |last| (last.index, last.term));
        let known = (node.durable.last(), node.durable.at(node.durable.last()).unwrap_or_default().term);
        if last != known {
            self.fail("recovery", format!("node {}: the log ends at {last:?}, durable at {known:?}", slot + 1));
        }
    }

    /// Checks State Machine Safety for the application: it has applied exactly the committed entries up to `applied`.
    pub(super) fn check_applied(&mut self, slot: usize, applied: u64, chain: u64) {
        if self.history.committed.at(applied).map(|summary| summary.chain) != Some(chain) {
            self.fail(
                "state machine safety",
                format!("node {} applied {applied} and differs from the committed log", slot + 1),
            );
        }
    }

    /// Checks that a snapshot has the term, state and configuration of the committed log at its index.
    pub(super) fn check_snapshot(&mut self, slot: usize, saved: &Rc<SavedSnapshot>) {
        let meta = &saved.meta;
        let summary = self.history.committed.at(meta.index).unwrap_or_default();
        let conf = self.history.conf_at(meta.index);
        if summary.term != meta.term || summary.chain != saved.app.chain || meta.conf != *conf {
            let detail = format!("node {}: {meta:?}, but the log has term {} and {conf}", slot + 1, summary.term);
            self.fail("a snapshot matches the committed log", detail);
        }
    }
}

/// Whether the nodes that satisfy `has` are a quorum of `conf`. A joint configuration needs a majority of both halves.
pub(crate) fn holds_quorum(conf: &Conf, has: impl Fn(NodeId) -> bool) -> bool {
    let majority = |half: &[NodeId]| half.iter().filter(|id| has(**id)).count() * 2 > half.len();
    !conf.voters.is_empty() && majority(&conf.voters) && (conf.outgoing.is_empty() || majority(&conf.outgoing))
}
