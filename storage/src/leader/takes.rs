//! Matches the workers of a work queue with its ready tasks, on the storage leader. A *take* is a request to lease tasks. A shard has
//! *room* while the link to its node is up and its flow control window allows another response.
//!
//! A take waits here until its queue has ready tasks, or is about to get some, and its shard has room for them. Only then is a lease
//! proposed. If the lease gets no task after all, the take waits again in its old position. No lease is proposed for a queue that is paused
//! or at its limits, so its waiting workers cost no log entries.
//!
//! A take with acks waits only for room. Its acks need a log entry anyway, and may make further tasks ready.

use std::collections::{BTreeMap, BTreeSet};

use super::proposals::Proposals;
use super::responses::Responses;
use crate::machine::{Backlog, Command, page_bytes};
use crate::protocol::{Append, ChannelKey, Lease, Refusal, Response, ShardAddr, TakeDetails, Task};

/// The most takes of all shards.
const TAKES_MAX: usize = 1 << 20;

pub(super) struct Take {
    pub(super) shard: ShardAddr,
    pub(super) ticket: u64,
    pub(super) channel: ChannelKey,
    /// At least 1, unless the take has acks.
    pub(super) limit: u32,
    pub(super) lease_ms: Option<u64>,
    /// The leases to acknowledge first, until they are proposed.
    pub(super) acks: Option<Vec<Lease>>,
    pub(super) details: TakeDetails,
}

struct Pending {
    take: Take,
    /// Whether the take gets a response even without tasks, instead of waiting again.
    is_cancelled: bool,
    /// Present while its lease is proposed.
    claim: Option<Claim>,
    /// The results of its acks, once they are applied.
    acked: Option<Vec<Result<(), Refusal>>>,
}

/// What is set aside for a take while its lease is proposed but not yet applied.
#[derive(Clone, Copy)]
struct Claim {
    /// How many tasks it is expected to get.
    tasks: u64,
    /// What is reserved in the shard's window.
    bytes: u64,
}

/// The takes of one channel.
#[derive(Default)]
struct ChannelTakes {
    /// The ids of the waiting takes. No set is empty.
    waiting: BTreeMap<ShardAddr, BTreeSet<u64>>,
    /// The takes with acks that are not proposed yet, in the order of arrival.
    acking: Vec<(ShardAddr, u64)>,
    /// The log time of its entry in [`Takes::timers`].
    timer: Option<u64>,
    /// The sum of the claims. Each is for at least one task.
    claimed: u64,
    /// The tasks that were queued for the log since the last dispatch, and their longest frame.
    incoming: u64,
    incoming_frame_max: u64,
}

impl ChannelTakes {
    fn remove(&mut self, shard: ShardAddr, id: u64) {
        if self.waiting.get_mut(&shard).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.waiting.remove(&shard);
        }
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.acking.is_empty() && self.claimed == 0
    }
}

#[derive(Default)]
pub(super) struct Takes {
    /// Ids increase in the order of arrival.
    next_id: u64,
    pending: BTreeMap<u64, Pending>,
    ids: BTreeMap<(ShardAddr, u64), u64>,
    /// The ids of the takes that may wait, by the name of their worker.
    by_worker: BTreeSet<(ChannelKey, String, u64)>,
    lines: BTreeMap<ChannelKey, ChannelTakes>,
    /// The channels whose takes may be served now.
    woken: BTreeSet<ChannelKey>,
    /// The channels that have tasks for a shard without room.
    blocked: BTreeMap<ShardAddr, BTreeSet<ChannelKey>>,
    /// The channels that their rate limit holds back, by the log time of their next lease.
    timers: BTreeSet<(u64, ChannelKey)>,
}

impl Takes {
    pub(super) fn push(&mut self, take: Take, waits: bool) {
        let (id, shard, channel) = (self.next_id, take.shard, take.channel);
        if *self.ids.entry((shard, take.ticket)).or_insert(id) == id {
            self.next_id += 1;
            let (line, has_acks) = (self.lines.entry(channel).or_default(), take.acks.is_some());
            if has_acks {
                line.acking.push((shard, id));
            } else {
                line.waiting.entry(shard).or_default().insert(id);
                if waits && let Some(worker) = &take.details.worker {
                    self.by_worker.insert((channel, worker.clone(), id));
                }
            }
            self.pending.insert(id, Pending { take, is_cancelled: has_acks, claim: None, acked: None });
            self.woken.insert(channel);
        }
    }

    pub(super) fn count_waiting(&self, channel: ChannelKey) -> u64 {
        self.lines.get(&channel).map_or(0, |line| line.waiting.values().map(|ids| ids.len() as u64).sum())
    }

    /// Notes that a channel may be able to lease more tasks.
    pub(super) fn wake(&mut self, channel: ChannelKey) {
        if self.lines.get(&channel).is_some_and(|line| !line.waiting.is_empty()) {
            self.woken.insert(channel);
        }
    }

    /// Notes an append that is queued for the log. Leases that follow it share its commit.
    pub(super) fn expect(&mut self, channel: ChannelKey, append: &Append) {
        if let Some(line) = self.lines.get_mut(&channel).filter(|_| append.delay_ms == 0) {
            let frame_max = append.messages.iter().map(|task| task.frame.0.len() as u64).max().unwrap_or(0);
            line.incoming += append.messages.len() as u64;
            line.incoming_frame_max = line.incoming_frame_max.max(frame_max);
            self.woken.insert(channel);
        }
    }

    /// Notes that a shard's window may have room again.
    pub(super) fn unblock(&mut self, shard: ShardAddr) {
        self.woken.extend(self.blocked.remove(&shard).into_iter().flatten());
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Returns the log time at which a rate allows the next lease.
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first().map(|(time, _)| *time)
    }

    /// Returns the channels to dispatch at the log time `time`. That also replaces their timers.
    pub(super) fn take_woken(&mut self, time: u64) -> BTreeSet<ChannelKey> {
        self.woken.extend(self.timers.iter().take_while(|(due, _)| *due <= time).map(|(_, channel)| *channel));
        std::mem::take(&mut self.woken)
    }

    /// Proposes leases for the oldest takes of a channel, until its tasks are claimed.
    pub(super) fn dispatch(
        &mut self,
        channel: ChannelKey,
        backlog: Backlog,
        responses: &mut Responses,
        log: &mut Proposals,
    ) {
        let Some(line) = self.lines.get_mut(&channel) else { return };
        if let Some(time) = std::mem::replace(&mut line.timer, backlog.held_until) {
            self.timers.remove(&(time, channel));
        }
        self.timers.extend(line.timer.map(|time| (time, channel)));
        let expected = backlog.ready.saturating_sub(line.claimed) + std::mem::take(&mut line.incoming);
        let mut unclaimed = expected.min(backlog.allowance.saturating_sub(line.claimed));
        let mut acking = std::mem::take(&mut line.acking);
        let frame_max = backlog.frame_max.max(std::mem::take(&mut line.incoming_frame_max));
        while let Some(line) = self.lines.get(&channel).filter(|_| unclaimed > 0) {
            let with_room = line.waiting.iter().filter(|(shard, _)| responses.has_room(**shard));
            let Some(&id) = with_room.filter_map(|(_, ids)| ids.first()).min() else {
                for shard in line.waiting.keys() {
                    self.blocked.entry(*shard).or_default().insert(channel);
                }
                break;
            };
            unclaimed -= self.propose(id, unclaimed, frame_max, responses, log).unwrap_or(unclaimed);
        }
        acking.retain(|&(shard, id)| {
            let has_room = responses.has_room(shard);
            if has_room {
                unclaimed =
                    unclaimed.saturating_sub(self.propose(id, unclaimed, frame_max, responses, log).unwrap_or(0));
            } else {
                self.blocked.entry(shard).or_default().insert(channel);
            }
            !has_room
        });
        if let Some(line) = self.lines.get_mut(&channel) {
            line.acking = acking;
        }
    }

    /// Proposes the lease of a waiting take, and returns how many of `unclaimed` tasks it claims.
    fn propose(
        &mut self,
        id: u64,
        unclaimed: u64,
        frame_max: u64,
        responses: &mut Responses,
        log: &mut Proposals,
    ) -> Option<u64> {
        let pending = self.pending.get_mut(&id).filter(|pending| pending.claim.is_none())?;
        let Take { shard, channel, limit, lease_ms, .. } = pending.take;
        let Some(line) = self.lines.get_mut(&channel) else {
            debug_assert!(false, "a pending take has no line");
            return None;
        };
        let bytes = frame_max.saturating_mul(limit.into()).min(frame_max.max(page_bytes() as u64));
        let claim = Claim { tasks: unclaimed.min(limit.into()).max(1), bytes };
        pending.claim = Some(claim);
        line.remove(shard, id);
        line.claimed += claim.tasks;
        responses.reserve(shard, bytes);
        let acks = pending.take.acks.take();
        // A take without acks is proposed again if it gets no task.
        let details =
            if acks.is_some() { std::mem::take(&mut pending.take.details) } else { pending.take.details.clone() };
        log.push(Command::Lease { id, channel, acks, limit, lease_ms, details });
        Some(claim.tasks)
    }

    /// Ends a take that must not wait. If the queue may have a task for it, a lease is proposed first to find out.
    pub(super) fn end(
        &mut self,
        shard: ShardAddr,
        ticket: u64,
        backlog: Backlog,
        responses: &mut Responses,
        log: &mut Proposals,
    ) {
        let may_lease = backlog.ready.min(backlog.allowance) > 0 || backlog.is_due;
        if let Some(&id) = self.ids.get(&(shard, ticket)).filter(|_| may_lease) {
            self.propose(id, 1, backlog.frame_max, responses, log);
        }
        self.cancel(shard, ticket, responses);
    }

    /// Responds to a take now, or when its lease has been applied.
    pub(super) fn cancel(&mut self, shard: ShardAddr, ticket: u64, responses: &mut Responses) {
        let Some(&id) = self.ids.get(&(shard, ticket)) else { return };
        match self.pending.get_mut(&id) {
            Some(Pending { claim: Some(_), is_cancelled, .. }) => *is_cancelled = true,
            _ => self.finish(id, Vec::new(), responses),
        }
    }

    /// Cancels the waiting takes of a worker, on all shards. Names need not be unique, because a worker whose wait ends early asks again.
    pub(super) fn cancel_worker(&mut self, channel: ChannelKey, worker: String, responses: &mut Responses) {
        let named = self.by_worker.range((channel, worker.clone(), 0)..=(channel, worker, u64::MAX));
        let tickets: Vec<(ShardAddr, u64)> = named
            .filter_map(|(_, _, id)| self.pending.get(id))
            .map(|pending| (pending.take.shard, pending.take.ticket))
            .collect();
        for (shard, ticket) in tickets {
            self.cancel(shard, ticket, responses);
        }
    }

    pub(super) fn on_acked(&mut self, id: u64, results: Vec<Result<(), Refusal>>) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.acked = Some(results);
        }
    }

    pub(super) fn on_leased(&mut self, id: u64, tasks: Vec<Task>, responses: &mut Responses) {
        // Without a take, its node session has ended. The leases expire.
        let Some(pending) = self.pending.get_mut(&id) else { return };
        let Take { shard, channel, .. } = pending.take;
        let (Some(claim), Some(line)) = (pending.claim.take(), self.lines.get_mut(&channel)) else {
            return debug_assert!(false, "a lease was applied that was not proposed");
        };
        line.claimed -= claim.tasks;
        responses.release(shard, claim.bytes);
        if tasks.is_empty() && !pending.is_cancelled {
            line.waiting.entry(shard).or_default().insert(id);
        } else {
            self.finish(id, tasks, responses);
        }
        self.wake(channel);
        self.unblock(shard);
    }

    fn finish(&mut self, id: u64, tasks: Vec<Task>, responses: &mut Responses) {
        let Some(Pending { take: Take { shard, ticket, .. }, acked, .. }) = self.remove(id) else {
            return debug_assert!(false, "a take ends that is not pending");
        };
        responses.send(shard, Response::leased(ticket, acked, tasks));
    }

    fn remove(&mut self, id: u64) -> Option<Pending> {
        let mut pending = self.pending.remove(&id)?;
        let Take { shard, ticket, channel, .. } = pending.take;
        self.ids.remove(&(shard, ticket));
        if let Some(worker) = pending.take.details.worker.take() {
            self.by_worker.remove(&(channel, worker, id));
        }
        let Some(line) = self.lines.get_mut(&channel) else {
            debug_assert!(false, "a pending take has no line");
            return None;
        };
        line.remove(shard, id);
        if pending.take.acks.is_some() {
            line.acking.retain(|(_, other)| *other != id);
        }
        line.claimed -= pending.claim.map_or(0, |claim| claim.tasks);
        if line.is_empty() {
            if let Some(time) = line.timer {
                self.timers.remove(&(time, channel));
            }
            self.lines.remove(&channel);
        }
        Some(pending)
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.pending.len() > TAKES_MAX
    }

    pub(super) fn forget(&mut self, session: u64) {
        let of_session = self.ids.iter().filter(|((shard, _), _)| shard.session == session);
        for id in of_session.map(|(_, id)| *id).collect::<Vec<_>>() {
            if let Some(Pending { take, .. }) = self.remove(id) {
                self.wake(take.channel);
            }
        }
        self.blocked.retain(|shard, _| shard.session != session);
    }
}
