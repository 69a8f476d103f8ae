//! The changes that this node's shards have proposed, until each shard has been told, once, what became of its change.
//!
//! A node numbers its changes. For each live life the log applies each number once and in order, and it ignores lives that are
//! not live. So a node may send a change as often as it needs to. Its fate is certain except in two cases: a snapshot has
//! replaced the entries, or time is up. Rule guarded: 503 when the change was certainly not made, 504 when its fate is unknown.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::wire::Refusal;
use crate::base::id::{Life, ShardId};
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::peer::Ticket;

/// The most changes of this node that are under way.
pub(super) const UNTOLD_MAX: usize = 65_536;
/// The most changes that go to the leader in one message.
const BATCH_MAX: usize = 1024;

/// A change that is not applied yet, as far as is known here.
#[derive(Debug)]
struct Untold {
    seq: u64,
    asker: (ShardId, Ticket),
    bytes: Bytes,
    /// How often it was sent to a leader that may have appended it.
    posts: u32,
    since: Time,
}

/// A change that is applied here, and perhaps not yet everywhere.
#[derive(Debug)]
struct Decided {
    number: u64,
    asker: (ShardId, Ticket),
    outcome: Option<Outcome>,
    since: Time,
}

/// What a shard is told: which one, about which ticket, and the outcome.
pub(super) type Told = (ShardId, Ticket, Outcome);

/// This node's changes, and the last number of each life.
#[derive(Debug, Default)]
pub(super) struct Changes {
    last_seq: u64,
    /// From which number on changes are to be sent.
    next_to_send: u64,
    untold: VecDeque<Untold>,
    decided: VecDeque<Decided>,
    /// The last number that was applied of each live life. All nodes agree on it.
    seen: BTreeMap<Life, u64>,
    /// Every live node has applied all changes up to this number.
    everywhere: u64,
    told: Vec<Told>,
}

impl Changes {
    /// Draws the next number. The caller encodes the change with it and calls [`Changes::add`]. Returns `None` if too
    /// many changes are under way.
    pub(super) fn number(&mut self) -> Option<u64> {
        if self.untold.len() + self.decided.len() >= UNTOLD_MAX {
            return None;
        }
        self.last_seq += 1;
        Some(self.last_seq)
    }

    pub(super) fn add(&mut self, now: Time, seq: u64, asker: (ShardId, Ticket), bytes: Bytes) {
        self.untold.push_back(Untold { seq, asker, bytes, posts: 0, since: now });
    }

    /// Tells the shard at once that nothing was changed.
    pub(super) fn refuse(&mut self, asker: (ShardId, Ticket)) {
        self.told.push((asker.0, asker.1, Outcome::NoLeader));
    }

    /// Returns the next changes to send, in order, and notes them as sent.
    pub(super) fn batch(&mut self) -> Vec<(u64, Bytes)> {
        let from = self.untold.partition_point(|change| change.seq < self.next_to_send);
        let batch: Vec<_> = self
            .untold
            .iter_mut()
            .skip(from)
            .take(BATCH_MAX)
            .map(|change| {
                change.posts = change.posts.saturating_add(1);
                (change.seq, change.bytes.clone())
            })
            .collect();
        self.next_to_send = batch.last().map_or(self.next_to_send, |(seq, _)| seq + 1);
        batch
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.untold.back().is_some_and(|change| change.seq >= self.next_to_send)
    }

    /// There is a new leader, or a new link to it: everything is sent again.
    pub(super) fn resend(&mut self) {
        self.next_to_send = 0;
    }

    /// Sends changes again that no leader can have appended, and everything after them, to keep the order.
    pub(super) fn resend_unposted(&mut self) {
        if let Some(change) = self.untold.iter().find(|change| change.posts == 0) {
            self.next_to_send = self.next_to_send.min(change.seq);
        }
    }

    /// A leader says that it has not appended these changes.
    pub(super) fn refused(&mut self, seqs: &[u64], why: Refusal) {
        for seq in seqs {
            let Ok(at) = self.untold.binary_search_by_key(seq, |change| change.seq) else { continue };
            let Some(change) = self.untold.get_mut(at) else { continue };
            if change.posts != 1 {
                // Another leader may have appended it.
                continue;
            }
            match why {
                Refusal::NotLeader => change.posts = 0,
                Refusal::Overloaded | Refusal::TooNew => {
                    let asker = change.asker;
                    self.untold.remove(at);
                    self.tell(asker, if why == Refusal::TooNew { Outcome::TooNew } else { Outcome::NoLeader });
                }
            }
        }
    }

    /// Notes a number that the log holds of a life. Returns whether it is new; a repeated one does not count.
    pub(super) fn is_new(&mut self, life: Life, seq: u64) -> bool {
        let last = self.seen.entry(life).or_insert(0);
        let new = seq > *last;
        *last = seq.max(*last);
        new
    }

    /// Change `seq` of this life is applied as change `number`. Returns who proposed it. Earlier ones that are not
    /// applied by now never will be.
    pub(super) fn applied(&mut self, now: Time, seq: u64, number: u64) -> Option<(ShardId, Ticket)> {
        while let Some(change) = self.untold.pop_front_if(|change| change.seq < seq) {
            self.refuse(change.asker);
        }
        let change = self.untold.pop_front_if(|change| change.seq == seq)?;
        self.decided.push_back(Decided { number, asker: change.asker, outcome: None, since: now });
        Some(change.asker)
    }

    /// Notes what applying the change did.
    pub(super) fn outcome(&mut self, number: u64, outcome: Outcome) {
        // Several changes may have been handed out before the first was applied.
        let at = self.decided.partition_point(|decided| decided.number < number);
        if let Some(decided) = self.decided.get_mut(at).filter(|decided| decided.number == number) {
            decided.outcome = Some(outcome);
        }
    }

    /// Every live node has applied all changes up to this number.
    pub(super) fn everywhere(&mut self, number: u64) {
        self.everywhere = self.everywhere.max(number);
        while let Some(Decided { asker, outcome: Some(outcome), .. }) = self.decided.pop_front_if(|decided| {
            (decided.number <= number || mutant!(AnswersBeforeEverywhere)) && decided.outcome.is_some()
        }) {
            self.told.push((asker.0, asker.1, outcome));
        }
    }

    pub(super) fn applied_everywhere(&self) -> u64 {
        self.everywhere
    }

    /// A life has ended: nothing of it counts any more.
    pub(super) fn forget(&mut self, life: Life) {
        self.seen.remove(&life);
    }

    /// The log has ended this node's life, so changes that are not applied yet never will be. Numbers begin again.
    pub(super) fn life_ended(&mut self) {
        for change in std::mem::take(&mut self.untold) {
            self.refuse(change.asker);
        }
        self.life_lost();
    }

    /// This node's life has ended by its own decision, and nothing says what becomes of its changes.
    pub(super) fn life_lost(&mut self) {
        for change in std::mem::take(&mut self.untold) {
            self.tell(change.asker, if change.posts == 0 { Outcome::NoLeader } else { Outcome::Unknown });
        }
        for decided in std::mem::take(&mut self.decided) {
            self.tell(decided.asker, Outcome::Unknown);
        }
        (self.last_seq, self.next_to_send) = (0, 0);
    }

    /// A snapshot has replaced entries. `seen` is the last number of each life as of the snapshot.
    pub(super) fn restored(&mut self, seen: BTreeMap<Life, u64>, own: Life) {
        let last = seen.get(&own).copied().unwrap_or(0);
        while let Some(change) = self.untold.pop_front_if(|change| change.seq <= last) {
            self.tell(change.asker, Outcome::Unknown);
        }
        self.seen = seen;
    }

    /// Answers changes that have waited longer than `limit`: nobody knows their fate, unless they were never sent.
    pub(super) fn time_out(&mut self, now: Time, limit: Duration) {
        let late = |since: Time| now.since(since) >= limit;
        while let Some(change) = self.untold.pop_front_if(|change| late(change.since)) {
            self.tell(change.asker, if change.posts == 0 { Outcome::NoLeader } else { Outcome::Unknown });
        }
        while let Some(decided) = self.decided.pop_front_if(|decided| late(decided.since)) {
            self.tell(decided.asker, Outcome::Unknown);
        }
    }

    /// Leaves a stall of this node out of the time that changes have waited.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.untold.iter_mut().for_each(|change| change.since = change.since + stall);
        self.decided.iter_mut().for_each(|change| change.since = change.since + stall);
    }

    /// When the oldest change will have waited for `limit`.
    pub(super) fn deadline(&self, limit: Duration) -> Option<Time> {
        let untold = self.untold.front().map(|change| change.since + limit);
        untold.into_iter().chain(self.decided.front().map(|decided| decided.since + limit)).min()
    }

    /// Tells a shard at once what became of its change.
    pub(super) fn tell(&mut self, asker: (ShardId, Ticket), outcome: Outcome) {
        self.told.push((asker.0, asker.1, outcome));
    }

    /// Takes over what was still to be told before this node began anew.
    pub(super) fn tell_all(&mut self, told: Vec<Told>) {
        self.told.extend(told);
    }

    /// Takes out what is to be told now.
    pub(super) fn take_told(&mut self) -> Vec<Told> {
        std::mem::take(&mut self.told)
    }

    /// The last number of each live life.
    pub(super) fn seen(&self) -> &BTreeMap<Life, u64> {
        &self.seen
    }
}
