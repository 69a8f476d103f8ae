//! Queues the shards' reads until a majority has confirmed this node's leadership (a Raft read index), so that a deposed leader serves no
//! stale data. A *round* is one such confirmation, and covers all reads that arrived before it started.
//!
//! A *feed* copies the messages of several source channels. Its request for uncopied messages is *parked* here while there are none.

use std::collections::{BTreeMap, VecDeque};

use crate::machine::Selection;
use crate::protocol::{ChannelKey, Cursor, GroupQuery, ListPosition, ScheduleQuery, ShardAddr, Wanted};

/// The most reads that one shard may have waiting.
const READS_MAX: usize = 1 << 18;

pub(super) struct Read {
    pub(super) ticket: u64,
    pub(super) channel: ChannelKey,
    pub(super) query: Query,
}

pub(super) enum Query {
    Page(Wanted),
    EarlierPage(Wanted),
    Describe,
    Tasks {
        selection: Selection,
        after: Option<ListPosition>,
        limit: u32,
    },
    Groups(GroupQuery),
    Task {
        task: Cursor,
        finds_record: bool,
    },
    /// Describes these channels, and ignores `Read::channel`.
    Queues(Vec<ChannelKey>),
    LastRuns(Vec<(ChannelKey, String)>),
    Schedules(ScheduleQuery),
    Unreported(Option<ChannelKey>),
    /// Describes these channels, and ignores `Read::channel`.
    Sizes(Vec<ChannelKey>),
    Offsets,
    /// The read's channel is a feed's key.
    Waiting {
        after: ChannelKey,
        limit: u32,
    },
    IsAwaited(Vec<ChannelKey>),
    /// Ends a request for tasks that must not wait, unless it has been served.
    EndTake,
    /// An unfollow reads nothing, but must not overtake the read that it undoes.
    Unfollow,
}

#[derive(Default)]
pub(super) struct Reads {
    /// Each read with the first round that confirms it. No queue is empty.
    queues: BTreeMap<ShardAddr, VecDeque<(u64, Read)>>,
    /// The newest round that a read needs, that has started, and that is confirmed.
    needed: u64,
    started: u64,
    confirmed: u64,
    is_round_open: bool,
    is_over_limit: bool,
    /// The requests for a feed's waiting messages that have found none.
    parked: BTreeMap<(ChannelKey, ShardAddr), Read>,
}

impl Reads {
    pub(super) fn push(&mut self, shard: ShardAddr, read: Read) {
        let round = if matches!(read.query, Query::Unfollow) { 0 } else { self.started + 1 };
        self.needed = self.needed.max(round);
        let queue = self.queues.entry(shard).or_default();
        queue.push_back((round, read));
        self.is_over_limit |= queue.len() > READS_MAX;
    }

    /// Keeps a read until [`Reads::wake`], in place of the shard's earlier one.
    pub(super) fn park(&mut self, shard: ShardAddr, read: Read) {
        self.parked.insert((read.channel, shard), read);
    }

    pub(super) fn cancel_parked(&mut self, shard: ShardAddr, feed: ChannelKey) {
        self.parked.remove(&(feed, shard));
    }

    /// Queues a feed's parked reads again, because it now has messages to copy.
    pub(super) fn wake(&mut self, feed: ChannelKey) {
        for ((_, shard), read) in self.parked.extract_if(.., |(of, _), _| *of == feed).collect::<Vec<_>>() {
            self.push(shard, read);
        }
    }

    pub(super) fn start_round(&mut self) -> Option<u64> {
        if self.is_round_open || self.needed <= self.confirmed {
            return None;
        }
        self.is_round_open = true;
        self.started += 1;
        Some(self.started)
    }

    pub(super) fn end_round(&mut self, round: u64, is_confirmed: bool) {
        if round == self.started && std::mem::take(&mut self.is_round_open) && is_confirmed {
            self.confirmed = round;
        }
    }

    /// Iterates over the shards whose next read is confirmed.
    pub(super) fn confirmed_shards(&self) -> impl Iterator<Item = ShardAddr> {
        let is_confirmed =
            |queue: &VecDeque<(u64, Read)>| queue.front().is_some_and(|(round, _)| *round <= self.confirmed);
        self.queues.iter().filter(move |(_, queue)| is_confirmed(queue)).map(|(shard, _)| *shard)
    }

    /// Removes a shard's next read, if it is confirmed.
    pub(super) fn pop(&mut self, shard: ShardAddr) -> Option<Read> {
        let queue = self
            .queues
            .get_mut(&shard)
            .filter(|queue| queue.front().is_some_and(|(round, _)| *round <= self.confirmed))?;
        let (_, read) = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&shard);
        }
        Some(read)
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.is_over_limit
    }

    pub(super) fn forget(&mut self, session: u64) {
        self.queues.retain(|shard, _| shard.session != session);
        self.parked.retain(|(_, shard), _| shard.session != session);
    }
}
