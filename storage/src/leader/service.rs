//! The storage leader's entry point. It turns the shards' requests into Raft proposals and reads, and applied entries into responses.
//!
//! A *take* is a worker's request to lease tasks. *Log time* is the replicated clock that the leader puts into each entry.

use bytes::Bytes;

use super::admission::Admission;
use super::clock_offset::ClockOffset;
use super::followers::{Followers, join_frames};
use super::log_time::LogTime;
use super::proposals::Proposals;
use super::reads::{Query, Read, Reads};
use super::responses::Responses;
use super::sessions::Sessions;
use super::takes::{Take, Takes};
use crate::machine::{Command, Effect, Entry, Feature, Machine, Map, Selection, StoreError};
use crate::protocol::{Batch, ChannelKey, Request, Response, ShardAddr, Write};

/// The most reads of one shard that a poll serves.
const READS_PER_POLL: usize = 64;

/// Each `now` is a monotonic clock in milliseconds.
pub(crate) struct Leader {
    /// The limit for the stored bytes: `WRS_MAX_STORAGE`, or what the disks can hold.
    bytes_max: u64,
    sessions: Sessions,
    log_time: LogTime,
    clock_offset: ClockOffset,
    admission: Admission,
    proposals: Proposals,
    reads: Reads,
    takes: Takes,
    followers: Followers,
    responses: Responses,
    /// Whether the machine has a lease key, or will have before any later command.
    has_lease_key: bool,
    /// The storage format that the machine uses, or will before any later command.
    format: u32,
    is_overloaded: bool,
}

impl Leader {
    /// Starts a leadership. The machine must have applied every entry in the log.
    pub(crate) fn new(now: u64, machine: &Machine, bytes_max: u64) -> Self {
        Leader {
            bytes_max,
            sessions: Sessions::default(),
            log_time: LogTime::new(now, machine),
            clock_offset: ClockOffset::new(now, machine.clock()),
            admission: Admission::default(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            takes: Takes::default(),
            followers: Followers::default(),
            responses: Responses::default(),
            has_lease_key: machine.has_lease_key(),
            format: machine.format(),
            is_overloaded: false,
        }
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    /// Makes new appends wait until this is called with `false`.
    pub(crate) fn hold_appends(&mut self, holds_appends: bool) {
        self.admission.hold_appends(holds_appends);
    }

    /// Excludes `stall_ms`, during which the leader's thread was blocked, from the time that counts for leases, backoffs and retention.
    pub(crate) fn postpone(&mut self, stall_ms: u64) {
        self.log_time.postpone(stall_ms);
        self.clock_offset.on_stall();
    }

    /// Sets the number of nodes in the cluster, whose clocks vote on the time.
    pub(crate) fn set_node_count(&mut self, node_count: usize) {
        self.clock_offset.set_node_count(node_count);
    }

    /// Forgets the shards of the node sessions that were live and no longer are. Their writes still go ahead.
    pub(crate) fn set_sessions(&mut self, live: &[u64]) {
        self.clock_offset.set_sessions(live);
        for session in self.sessions.replace(live) {
            self.reads.forget(session);
            self.takes.forget(session);
            self.followers.forget(session);
            self.responses.forget(session);
        }
    }

    /// Skips the waiting requests of a node while its link is closed. The node may have crashed, and a task that it got would wait for its
    /// lease to expire. The leases that it has stay valid, because its workers can finish them through another node.
    pub(crate) fn on_link(&mut self, session: u64, is_up: bool) {
        for shard in self.responses.set_reachable(session, is_up) {
            self.takes.unblock(shard);
        }
    }

    pub(crate) fn on_request(&mut self, from: ShardAddr, request: Request) {
        self.is_overloaded |= self.proposals.is_over_limit()
            || self.admission.is_over_limit()
            || self.reads.is_over_limit()
            || self.takes.is_over_limit()
            || self.followers.is_over_limit();
        if self.is_overloaded {
            return;
        }
        if !self.sessions.has_ended(from.session) {
            self.responses.open(from);
        } else if !matches!(request, Request::Write(_)) {
            return;
        }
        let mut read = |ticket, channel, query| self.reads.push(from, Read { ticket, channel, query });
        match request {
            Request::Write(write) => {
                if let Some(write) = self.admission.admit(from, write, self.proposals.unapplied_bytes()) {
                    self.propose(from, write);
                }
            }
            Request::Read { ticket, channel, wanted } => read(ticket, channel, Query::Page(wanted)),
            Request::ReadEarlierLog { ticket, channel, wanted } => read(ticket, channel, Query::EarlierPage(wanted)),
            Request::Unfollow { ticket, channel } => read(ticket, channel, Query::Unfollow),
            Request::FollowAll { ticket } => {
                self.followers.set_follows_all(from, true);
                self.responses.send(from, Response::FollowsAll { ticket });
            }
            Request::UnfollowAll => self.followers.set_follows_all(from, false),
            Request::Describe { ticket, channel } => read(ticket, channel, Query::Describe),
            Request::Sizes { ticket, channels } => read(ticket, ChannelKey(0), Query::Sizes(channels)),
            Request::Waiting { ticket, feed, after, limit } => read(ticket, feed, Query::Waiting { after, limit }),
            Request::IsAwaited { ticket, channel, feeds } => read(ticket, channel, Query::IsAwaited(feeds)),
            Request::ListTasks { ticket, channel, list, group, after, limit } => {
                read(ticket, channel, Query::Tasks { selection: Selection::new(list, group.as_deref()), after, limit })
            }
            Request::GetTask { ticket, channel, task, finds_record } => {
                read(ticket, channel, Query::Task { task, finds_record })
            }
            Request::DescribeQueues { ticket, channels } => read(ticket, ChannelKey(0), Query::Queues(channels)),
            Request::FindUnreported { ticket, after } => read(ticket, ChannelKey(0), Query::Unreported(after)),
            Request::ListOffsets { ticket, channel } => read(ticket, channel, Query::Offsets),
            Request::Take { ticket, channel, limit, lease_ms, waits, acks, details } => {
                self.on_take(Take { shard: from, ticket, channel, limit, lease_ms, acks, details }, waits)
            }
            Request::ReportClock(millis) => self.clock_offset.on_report(from.session, millis),
            Request::Schedules { ticket, query } => read(ticket, ChannelKey(0), Query::Schedules(query)),
            Request::UseFormat(format) => self.use_format(format),
            Request::Groups { ticket, channel, query } => read(ticket, channel, Query::Groups(query)),
            Request::LastRuns { ticket, schedules } => read(ticket, ChannelKey(0), Query::LastRuns(schedules)),
            Request::CancelTake { ticket, .. } => self.takes.cancel(from, ticket, &mut self.responses),
            Request::Credit { bytes } => {
                self.responses.credit(from, bytes);
                self.takes.unblock(from);
            }
            Request::OfferLeaseKey(key) => {
                if !std::mem::replace(&mut self.has_lease_key, true) {
                    self.proposals.push(Command::SetLeaseKey(key));
                }
            }
        }
    }

    fn use_format(&mut self, format: u32) {
        // The next poll sets the wall clock, which switches to its format.
        if self.format < format && format != Feature::WallClock.format() {
            self.proposals.push(Command::UseFormat(format));
        }
        self.format = self.format.max(format);
    }

    fn on_take(&mut self, take: Take, waits: bool) {
        let Take { shard, ticket, channel, .. } = take;
        if take.acks.is_none() && take.limit == 0 {
            self.responses.send(shard, Response::Tasks { ticket, tasks: Vec::new() });
            if let Some(worker) = take.details.worker {
                self.takes.cancel_worker(channel, worker, &mut self.responses);
            }
            return;
        }
        if take.acks.is_none() && !waits {
            self.reads.push(shard, Read { ticket, channel, query: Query::EndTake });
        }
        self.takes.push(take, waits);
    }

    #[inline]
    fn propose(&mut self, from: ShardAddr, write: Write) {
        if let Some(append) = write.operation.append() {
            self.takes.expect(write.channel, append);
        }
        self.proposals.push(Command::Write { from, write });
    }

    /// Applies a committed entry, and sends its results.
    pub(crate) fn apply(&mut self, machine: &mut Machine, map: &mut dyn Map, entry: &[u8]) -> Result<(), StoreError> {
        let mut effects = Vec::new();
        let proposed = self.proposals.take_committed();
        debug_assert!(
            proposed.as_ref().is_none_or(|proposed| crate::protocol::encode(proposed) == entry),
            "another entry was proposed"
        );
        machine.apply_with_effects(map, proposed.map_or_else(|| Entry::decode(entry), Ok)?, &mut effects)?;
        self.log_time.observe(machine);
        for effect in effects {
            match effect {
                Effect::Appended { channel, before, publisher, time, messages } => {
                    let batch = || Batch { publisher, time, frames: join_frames(&messages) };
                    self.followers.publish(&mut self.responses, channel, before, batch);
                }
                Effect::Written { to, number, result } => self.responses.send(to, Response::Written { number, result }),
                Effect::Acked { id, results } => self.takes.on_acked(id, results),
                Effect::Leased { id, tasks } => self.takes.on_leased(id, tasks, &mut self.responses),
                Effect::Ready(channel) => self.takes.wake(channel),
                Effect::Waiting(feed) => self.reads.wake(feed),
            }
        }
        Ok(())
    }

    /// Serves reads, and queues the leases and the empty entry that are due. Call it after `on_request` and before `proposal`.
    pub(crate) fn poll(&mut self, now: u64, machine: &mut Machine, map: &mut dyn Map) -> Result<(), StoreError> {
        let time = self.log_time.at(now);
        while let Some((from, writes)) = self.admission.next_turn(self.proposals.unapplied_bytes()) {
            for write in writes {
                self.propose(from, write);
            }
        }

        for channel in self.takes.take_woken(time) {
            let backlog = machine.backlog(map, channel, time)?;
            self.takes.dispatch(channel, backlog, &mut self.responses, &mut self.proposals);
        }
        for shard in self.reads.confirmed_shards().collect::<Vec<_>>() {
            for _ in 0..crate::steps::scaled(READS_PER_POLL, 1) {
                let Some(read) = self.responses.has_room(shard).then(|| self.reads.pop(shard)).flatten() else { break };
                self.serve(machine, map, time, shard, read)?;
            }
        }

        for command in self.proposals.new_commands().take_while(|_| machine.generation() > 1) {
            machine.renew_cursors(map, command)?;
        }
        self.format = self.format.max(machine.format());
        let has_wall_clock = Feature::WallClock.is_in(self.format);
        // The first agreement on the time converts the stored delays.
        let is_urgent = has_wall_clock && (machine.has_alarms() || !machine.has_converted_delays());
        self.clock_offset.poll(now, time, has_wall_clock, is_urgent, &mut self.proposals);
        if self.time_entry_deadline().is_some_and(|deadline| deadline <= now) {
            self.proposals.require_entries(1);
        }
        Ok(())
    }

    fn serve(
        &mut self,
        machine: &mut Machine,
        map: &mut dyn Map,
        time: u64,
        shard: ShardAddr,
        read: Read,
    ) -> Result<(), StoreError> {
        let Read { ticket, channel, query } = read;
        let response = match query {
            Query::Page(wanted) | Query::EarlierPage(wanted) => {
                let page = match query {
                    Query::EarlierPage(_) => machine.earlier_page(map, channel, &wanted, time)?,
                    _ => machine.page(map, channel, &wanted, time)?,
                };
                if page.follows {
                    self.followers.follow(shard, channel, ticket);
                }
                Response::Page { ticket, page }
            }
            Query::Describe => Response::Described { ticket, description: machine.describe(map, channel)? },
            Query::Sizes(channels) => {
                let sizes = channels.into_iter().map(|channel| machine.size(map, channel)).collect::<Result<_, _>>()?;
                Response::Sizes { ticket, sizes }
            }
            Query::Tasks { selection, after, limit } => {
                let (tasks, next) = machine.list_tasks(map, channel, (selection, after), limit, time)?;
                Response::listed(ticket, tasks, next)
            }
            Query::Groups(query) => Response::Groups { ticket, list: machine.task_groups(map, channel, query, time)? },
            Query::Task { task, finds_record } => {
                let find = if finds_record { Machine::task_or_record } else { Machine::task };
                Response::listed(ticket, Vec::from_iter(find(machine, map, channel, task, time)?), None)
            }
            Query::LastRuns(schedules) => {
                let runs = schedules.iter().map(|(channel, group)| machine.last_run(map, *channel, group, time));
                Response::last_runs(ticket, runs.collect::<Result<_, _>>()?)
            }
            Query::Schedules(query) => {
                let (schedules, next) = machine.schedules(map, &query, time)?;
                Response::Schedules { ticket, schedules, next }
            }
            Query::Queues(channels) => {
                let describe = |channel| {
                    let (end, stats) = machine.describe_queue(map, channel, time)?;
                    let activity = machine.activity(map, channel, &stats, self.takes.count_waiting(channel), time)?;
                    Ok((end, stats, activity))
                };
                let queues = channels.into_iter().map(describe).collect::<Result<_, StoreError>>()?;
                Response::queues(ticket, queues)
            }
            Query::Unreported(after) => Response::Unreported { ticket, queues: Machine::unreported(map, after)? },
            Query::Offsets => Response::Offsets { ticket, offsets: machine.offsets(map, channel)? },
            Query::Waiting { after, limit } => match Machine::lag(map, channel)? {
                0 => {
                    self.reads.park(shard, Read { ticket, channel, query });
                    return Ok(());
                }
                lag => Response::Waiting { ticket, sources: machine.waiting(map, channel, after, limit, time)?, lag },
            },
            Query::IsAwaited(feeds) => {
                Response::IsAwaited { ticket, is_awaited: machine.is_awaited(map, channel, &feeds, time)? }
            }
            Query::EndTake => {
                let backlog = machine.backlog(map, channel, time)?;
                self.takes.end(shard, ticket, backlog, &mut self.responses, &mut self.proposals);
                return Ok(());
            }
            Query::Unfollow => {
                self.followers.unfollow(shard, channel, ticket);
                self.reads.cancel_parked(shard, channel);
                return Ok(());
            }
        };
        self.responses.send(shard, response);
        Ok(())
    }

    /// Any entry advances log time, so one without commands is only needed while there is no other.
    fn time_entry_deadline(&self) -> Option<u64> {
        self.log_time.deadline().filter(|_| self.proposals.is_idle())
    }

    /// Returns the next entry for Raft. Its commands are offered again until [`Leader::on_proposed`] is called.
    pub(crate) fn proposal(&mut self, now: u64) -> Option<Bytes> {
        if self.vote_ends().is_some() {
            return None;
        }
        self.proposals.offer(self.log_time.at(now), self.bytes_max)
    }

    /// Returns until when entries wait for the nodes to report their clocks. The delays of new tasks would otherwise be on log time.
    fn vote_ends(&self) -> Option<u64> {
        self.clock_offset.vote_ends().filter(|_| Feature::WallClock.is_in(self.format))
    }

    /// Notes that Raft has taken the last proposal. It must be applied, or the leadership must end.
    pub(crate) fn on_proposed(&mut self) {
        self.proposals.on_proposed();
    }

    /// Returns the number of a new round if reads wait for a Raft read index. One round is open at a time.
    pub(crate) fn read_request(&mut self) -> Option<u64> {
        self.reads.start_round()
    }

    /// Notes that a round's read index is confirmed and applied.
    pub(crate) fn on_read_index(&mut self, round: u64) {
        self.reads.end_round(round, true);
    }

    /// Notes that Raft has dropped a round. Its reads wait for the next one.
    pub(crate) fn on_read_failed(&mut self, round: u64) {
        self.reads.end_round(round, false);
    }

    /// Returns the wall clock as of the last poll, if it is time to tell this node's shard 0.
    pub(crate) fn take_agreed_time(&mut self) -> Option<u64> {
        self.clock_offset.take_announcement()
    }

    pub(crate) fn take_responses(&mut self) -> Vec<(ShardAddr, Response)> {
        self.responses.take()
    }

    /// Returns when to poll if nothing else happens. It may be in the past.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let has_work = self.takes.has_woken()
            || self.admission.has_turn(self.proposals.unapplied_bytes())
            || self.reads.confirmed_shards().any(|shard| self.responses.has_room(shard));
        let next_lease = self.takes.next_timer().map(|time| self.log_time.on_clock(time));
        if has_work {
            Some(0)
        } else {
            self.time_entry_deadline().into_iter().chain(next_lease).chain(self.vote_ends()).min()
        }
    }

    /// Returns whether a queue has exceeded its limit. Requests are then dropped, so the leadership must end.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }
}
