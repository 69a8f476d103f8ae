//! The record of all writes, commits, elections and votes. It is kept outside the state machines, as the reference for
//! the checks.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use wrs_raft::{Conf, ConfChange, EntryKind, Record};

use super::app::{App, Command, chain_after};
use super::linearizability::ClientHistory;
use crate::sim::oracle::Positions;

/// A fast hasher for maps that are never iterated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FastHasher(u64);

impl Hasher for FastHasher {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 29)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0.rotate_left(23) ^ value).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

/// A map for lookups only. Do not iterate over it, because a run must not depend on hash order.
pub(crate) type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FastHasher>>;

/// The summary of a log entry that the checks need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntrySummary {
    /// The entry's term.
    pub term: u64,
    /// The hash chain of the log up to this entry. Equal chains imply equal logs.
    pub chain: u64,
    /// The total payload size of the log up to this entry.
    pub bytes: u64,
}

/// A shadow log: the checks' summary of a log. It starts at index 1, and is never compacted.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShadowLog {
    summaries: Vec<EntrySummary>,
    /// The indexes of the membership changes.
    confs: Vec<u64>,
}

impl ShadowLog {
    /// The log of an initial voter, which has only the bootstrap entry.
    pub(crate) fn bootstrapped() -> ShadowLog {
        ShadowLog { summaries: vec![EntrySummary { term: 1, chain: 1, bytes: 0 }], confs: Vec::new() }
    }

    /// The last index.
    pub(crate) fn last(&self) -> u64 {
        self.summaries.len() as u64
    }

    /// Returns the entry at `index`. Index 0 yields the default summary.
    pub(crate) fn at(&self, index: u64) -> Option<EntrySummary> {
        match index.checked_sub(1) {
            None => Some(EntrySummary::default()),
            Some(at) => self.summaries.get(at as usize).copied(),
        }
    }

    /// Appends an entry.
    pub(crate) fn push(&mut self, summary: EntrySummary, conf: bool) {
        self.summaries.push(summary);
        if conf {
            self.confs.push(self.last());
        }
    }

    /// Removes the entries after `last`.
    pub(crate) fn truncate(&mut self, last: u64) {
        self.summaries.truncate(last as usize);
        while self.confs.last().is_some_and(|conf| *conf > last) {
            self.confs.pop();
        }
    }

    /// Replaces this log with the entries of `other` up to `last`.
    pub(crate) fn copy_prefix(&mut self, other: &ShadowLog, last: u64) {
        self.summaries.clear();
        self.summaries.extend_from_slice(&other.summaries[..(last as usize).min(other.summaries.len())]);
        self.confs.clear();
        self.confs.extend(other.confs.iter().copied().filter(|conf| *conf <= last));
    }

    /// The number of membership changes after `index`.
    pub(crate) fn confs_after(&self, index: u64) -> usize {
        self.confs.iter().rev().take_while(|conf| **conf > index).count()
    }

    /// The index of the second newest membership change at or before `index`.
    pub(crate) fn second_newest_conf(&self, index: u64) -> Option<u64> {
        self.confs.iter().rev().filter(|conf| **conf <= index).nth(1).copied()
    }

    /// Applies a record's snapshot and entries, and recomputes the hash chain.
    ///
    /// Fails if the snapshot is not a prefix of `committed`, or if the entries would leave a gap.
    pub(crate) fn apply_record(&mut self, record: &Record, committed: &ShadowLog) -> Result<(), String> {
        if let Some(meta) = &record.snapshot {
            let known = committed.at(meta.index).filter(|summary| summary.term == meta.term);
            known.ok_or_else(|| format!("a snapshot at {} of term {} is not committed", meta.index, meta.term))?;
            self.copy_prefix(committed, meta.index);
        }
        let Some(first) = record.entries.first() else { return Ok(()) };
        if first.index > self.last() + 1 {
            return Err(format!("entry {} follows {}", first.index, self.last()));
        }
        self.truncate(first.index - 1);
        let mut summary = self.at(self.last()).unwrap_or_default();
        for entry in &record.entries {
            let conf = entry.kind == EntryKind::Conf;
            summary = EntrySummary {
                term: entry.term,
                chain: chain_after(summary.chain, entry.term, conf, &entry.payload),
                bytes: summary.bytes + entry.payload.len() as u64,
            };
            self.push(summary, conf);
        }
        Ok(())
    }
}

/// The reported outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// No outcome has been reported yet.
    Pending,
    /// The proposal was reported as committed.
    Committed,
    /// The proposal was reported as failed, so it must never be committed.
    Failed,
    /// The proposal may or may not be committed, now or later.
    Unknown,
}

/// One attempt to propose a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// The reported outcome.
    pub outcome: ProposalOutcome,
    /// The index at which it was first committed, or 0.
    pub committed_at: u64,
    /// The index at which the leader reported accepting it, or 0.
    pub accepted_at: u64,
    /// Whether a follower forwarded it, in which case the network may duplicate it.
    pub forwarded: bool,
    /// The number of its entries that are committed, including duplicates.
    pub committed_entries: u32,
    /// The number of entries in the proposal.
    pub entries: u32,
    /// The proposing client, or `u8::MAX` if no client waits for it.
    pub client: u8,
    /// The client's sequence number for the request.
    pub sequence: u32,
    /// The slot and boot of the node that received the proposal.
    pub node: (usize, u32),
}

/// The global history of the group.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The hash chain of every entry that was ever written, by term and index.
    chains: FastMap<(u64, u64), u64>,
    /// Each membership change that was ever written, by term and index.
    changes: FastMap<(u64, u64), ConfChange>,
    /// The committed log, on which all nodes must agree.
    pub committed: ShadowLog,
    /// Each term in which entries were committed, with the last index that was committed in it.
    committed_by: Vec<(u64, u64)>,
    /// The id and boot of each term's leader.
    pub leaders: FastMap<u64, (u64, u32)>,
    /// Each committed configuration, with the index at which it takes effect.
    pub confs: Vec<(u64, Conf)>,
    /// The application's state after all committed entries.
    pub app: App,
    /// The encoded state of each snapshot that was sent in chunks, by index.
    pub snapshots: FastMap<u64, bytes::Bytes>,
    /// The index at which each request took effect: `[client][sequence - 1]`.
    pub effects: Vec<Vec<u64>>,
    /// The candidate of each vote, by the voter's id, its incarnation and the term.
    pub votes: FastMap<(u64, u64, u64), u64>,
    /// The votes that were sent in each term, as pairs of voter and candidate. Strangers' votes are omitted.
    pub granted_votes: FastMap<u64, Vec<(u64, u64)>>,
    /// All attempts to propose, indexed by ticket.
    pub attempts: Vec<Attempt>,
    /// The log positions that clients have observed.
    pub positions: Positions,
    /// The clients' operations and their values, for the linearizability check.
    pub operations: ClientHistory,
    /// The number of committed membership changes.
    pub conf_changes: u64,
}

impl History {
    /// Creates the history of a group that is bootstrapped with `conf`.
    pub(crate) fn bootstrapped(conf: Conf) -> History {
        let mut history = History { committed: ShadowLog::bootstrapped(), ..History::default() };
        history.chains.insert((1, 1), 1);
        history.committed_by.push((1, 1));
        history.confs.push((1, conf));
        history.app = App { applied: 1, chain: 1, ..App::default() };
        history.effects = vec![Vec::new(); super::app::CLIENTS];
        history
    }

    /// Records the entries of `shadow` from `first` on, and checks Log Matching: logs that share an entry's term and
    /// index are identical up to that entry.
    pub(crate) fn note_entries(&mut self, shadow: &ShadowLog, first: u64) -> Result<(), String> {
        for index in first..=shadow.last() {
            let Some(summary) = shadow.at(index) else { break };
            let known = *self.chains.entry((summary.term, index)).or_insert(summary.chain);
            if known != summary.chain {
                return Err(format!("two logs differ at or before entry {index} of term {}", summary.term));
            }
        }
        Ok(())
    }

    /// Records the membership changes in `record`.
    pub(crate) fn note_changes(&mut self, record: &Record) {
        for entry in record.entries.iter().filter(|entry| entry.kind == EntryKind::Conf) {
            if let Some(change) = ConfChange::decode(&entry.payload) {
                self.changes.insert((entry.term, entry.index), change);
            }
        }
    }

    /// Returns the uncommitted membership changes in `log`, with their indexes.
    pub(crate) fn uncommitted_changes<'a>(&'a self, log: &'a ShadowLog) -> impl Iterator<Item = (u64, &'a ConfChange)> {
        let open = log.confs.iter().rev().take_while(|conf| **conf > self.committed.last());
        open.filter_map(|conf| {
            let term = log.at(*conf)?.term;
            Some((*conf, self.changes.get(&(term, *conf))?))
        })
    }

    /// The last index that was committed in a term before `term`.
    pub(crate) fn committed_before(&self, term: u64) -> u64 {
        self.committed_by.iter().rev().find(|(by, _)| *by < term).map_or(0, |(_, index)| *index)
    }

    /// Extends the committed log up to `index` from `shadow`, the log of the leader of `term`. `entry` looks up the
    /// real entries.
    ///
    /// Returns the name and details of an invariant that the new entries violate.
    pub(crate) fn commit<'a>(
        &mut self,
        shadow: &ShadowLog,
        index: u64,
        term: u64,
        entry: impl Fn(u64) -> Option<&'a wrs_raft::Entry>,
    ) -> Result<(), (&'static str, String)> {
        while self.committed.last() < index {
            let at = self.committed.last() + 1;
            let (Some(summary), Some(entry)) = (shadow.at(at), entry(at)) else {
                return Err(("commit is in the log", format!("entry {at} is committed and not in the leader's log")));
            };
            let conf = entry.kind == EntryKind::Conf;
            self.committed.push(summary, conf);
            let command = if conf { None } else { Command::decode(&entry.payload) };
            if let Some(done) = self.app.apply(at, summary.chain, command) {
                let effects = &mut self.effects[usize::from(done.client)];
                effects.resize(done.sequence as usize, 0);
                effects[done.sequence as usize - 1] = at;
            }
            if conf {
                self.commit_conf(at, &entry.payload)?;
            }
            if let Some(command) = command {
                self.commit_attempt(at, command.attempt)?;
            }
        }
        match self.committed_by.last_mut() {
            Some((by, newest)) if *by == term => *newest = index.max(*newest),
            _ => self.committed_by.push((term, index)),
        }
        Ok(())
    }

    /// Applies a committed membership change. It must be decodable, and the quorums before and after it must intersect.
    fn commit_conf(&mut self, at: u64, payload: &bytes::Bytes) -> Result<(), (&'static str, String)> {
        self.conf_changes += 1;
        let change = ConfChange::decode(payload);
        let change =
            change.ok_or_else(|| ("a membership change can be decoded", format!("the change at {at} is malformed")))?;
        let Some((_, before)) = self.confs.last() else { return Ok(()) };
        if let Ok(changed) = before.after(&change, at) {
            if !overlap(before, &changed.conf) {
                return Err(("configurations overlap", format!("{before} and then {} at {at}", changed.conf)));
            }
            self.confs.push((at, changed.conf));
        }
        Ok(())
    }

    /// Counts a committed entry of a proposal. The proposal must not have been reported as failed, and is committed at
    /// most once unless it was forwarded, because the network may then duplicate it.
    fn commit_attempt(&mut self, at: u64, attempt: u64) -> Result<(), (&'static str, String)> {
        let Some(attempt) = self.attempts.get_mut(attempt as usize) else { return Ok(()) };
        if attempt.outcome == ProposalOutcome::Failed {
            return Err(("a failed proposal stays failed", format!("entry {at} was reported as failed")));
        }
        attempt.committed_entries += 1;
        if attempt.committed_at == 0 {
            attempt.committed_at = at;
        }
        if attempt.committed_entries > attempt.entries && !attempt.forwarded {
            return Err((
                "a proposal is committed once",
                format!("entry {at} was committed at {} too", attempt.committed_at),
            ));
        }
        Ok(())
    }

    /// The configuration as of `index`.
    pub(crate) fn conf_at(&self, index: u64) -> &Conf {
        let found = self.confs.iter().rev().find(|(from, _)| *from <= index);
        &found.unwrap_or(&self.confs[0]).1
    }
}

/// Whether every quorum of `a` intersects every quorum of `b`. Tries all subsets, so it suits only small groups.
fn overlap(a: &Conf, b: &Conf) -> bool {
    let mut all: Vec<u64> = a.all_voters().chain(b.all_voters()).map(|node| node.0).collect();
    all.sort_unstable();
    all.dedup();
    let quorum = |conf: &Conf, set: u32| {
        let wins = |half: &[wrs_raft::NodeId]| {
            let has = |node: u64| all.iter().position(|id| *id == node).is_some_and(|at| set >> at & 1 == 1);
            half.is_empty() || half.iter().filter(|node| has(node.0)).count() > half.len() / 2
        };
        wins(&conf.voters) && wins(&conf.outgoing)
    };
    // Disjoint quorums exist exactly if some set is a quorum of `a` and its complement is a quorum of `b`.
    let full = (1u32 << all.len()) - 1;
    (0..=full).all(|set| !(quorum(a, set) && quorum(b, full & !set)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wrs_raft::NodeId;

    fn conf(voters: &[u64], outgoing: &[u64]) -> Conf {
        let ids = |set: &[u64]| set.iter().map(|id| NodeId(*id)).collect();
        Conf { voters: ids(voters), outgoing: ids(outgoing), ..Conf::default() }
    }

    #[test]
    fn replacing_two_voters_needs_a_joint_configuration() {
        assert!(overlap(&conf(&[1, 2, 3], &[]), &conf(&[1, 2, 3, 4], &[])));
        assert!(!overlap(&conf(&[1, 2, 3], &[]), &conf(&[1, 4, 5], &[])));
        assert!(overlap(&conf(&[1, 2, 3], &[]), &conf(&[4, 5, 6], &[1, 2, 3])));
        assert!(overlap(&conf(&[4, 5, 6], &[1, 2, 3]), &conf(&[4, 5, 6], &[])));
    }

    #[test]
    fn a_shadow_log_truncates_and_detects_divergence() {
        let mut history = History::bootstrapped(conf(&[1], &[]));
        let entry = |index, term| wrs_raft::Entry { index, term, payload: vec![1].into(), ..Default::default() };
        let record = |entries: Vec<wrs_raft::Entry>| Record { entries: entries.into(), ..Default::default() };
        let (mut a, mut b) = (ShadowLog::bootstrapped(), ShadowLog::bootstrapped());
        a.apply_record(&record(vec![entry(2, 2), entry(3, 2)]), &history.committed).unwrap();
        b.apply_record(&record(vec![entry(2, 3)]), &history.committed).unwrap();
        history.note_entries(&a, 2).unwrap();
        history.note_entries(&b, 2).unwrap();
        b.apply_record(&record(vec![entry(3, 2)]), &history.committed).unwrap();
        assert!(history.note_entries(&b, 3).is_err(), "same term and index after different logs");
        b.apply_record(&record(vec![entry(2, 2), entry(3, 2)]), &history.committed).unwrap();
        assert_eq!(a.at(3), b.at(3));
        assert!(b.apply_record(&record(vec![entry(9, 9)]), &history.committed).is_err());
    }
}
