//! `Machine`, the replicated state machine of durable histories and work queues. It applies log entries, and serves the leader's queries.
//!
//! *Log time* is the clock in the entries. A *generation* is the period between two restores or recoveries, and has its own cursors. A
//! *step* is the bounded share of background work, such as expiry, that one entry does.

use std::sync::Arc;

use super::append::Origin;
use super::cache::{CHANNEL_BYTES_MAX, Channel, HeaderCache};
use super::census_cache::CensusCache;
use super::clock::Moment;
use super::entry::{Command, Effect, Entry};
use super::features::Feature;
use super::header::{Content, Header, History};
use super::keys::Space;
use super::map::{Map, Result, StoreError};
use super::page::{Reader, page_bytes};
use super::publishers::{PUBLISHER_BYTES_MAX, Publishers};
use super::queue::ScheduleImport;
use super::removals::MergedRemovals;
use super::serials::Serials;
use super::sessions::{Admission, Outcome, Sessions};
use super::summary::{Summary, Totals};
use super::task_records::{StoreUsage, TaskRecords};
use super::timers::Timers;
use super::update::{Update, step_rows};
use super::wall_clock::WallClock;
use super::{earlier_logs, feeds, groups, inventory, offsets, queue};
use crate::protocol::{
    Blob, ChannelKey, Cursor, Description, Operation, Page, Refusal, Resume, ShardAddr, Size, Start, TaskRecordTotals,
    Waiting, Wanted, Write, Written,
};

mod alarms;
mod erasure;
mod queues;
mod records;
mod schedules;
mod task_groups;

use erasure::Deletions;
pub(crate) use erasure::Search;
pub(crate) use queues::Backlog;

/// How often idle write sessions are looked for, in log time.
const SESSION_CHECK_MS: u64 = 60_000;
/// What firing a timer takes from a step's budget: it reads and writes a header and the timer index.
const TIMER_ROWS: usize = 4;
/// The most uncopied messages of one source channel that a feed gets at a time, so that its other sources are not starved.
const WAITING_PER_SOURCE: u64 = 1_024;

/// The limits of the machine's caches.
#[derive(Clone, Copy)]
pub(super) struct CacheSizes {
    channel_bytes: usize,
    publisher_bytes: usize,
    census_rows: usize,
}

impl CacheSizes {
    pub(super) const FULL: Self = CacheSizes {
        channel_bytes: CHANNEL_BYTES_MAX,
        publisher_bytes: PUBLISHER_BYTES_MAX,
        census_rows: CensusCache::ROWS_MAX,
    };
    /// Tests use few channels and publishers, and must evict too.
    const SMALL: Self = CacheSizes { channel_bytes: 1_400, publisher_bytes: 500, census_rows: 12 };
}

/// The sender of a write, and the limit for the stored bytes in its entry.
#[derive(Clone, Copy)]
struct Writer {
    shard: ShardAddr,
    bytes_max: u64,
}

/// The part of the state that is in memory. Every call must get the map that it was opened with.
pub(crate) struct Machine {
    now: Moment,
    totals: Totals,
    serials: Option<Serials>,
    format: u32,
    headers: HeaderCache,
    census: CensusCache,
    publishers: Publishers,
    sessions: Sessions,
    timers: Timers,
    alarms: Timers,
    schedule_import: ScheduleImport,
    task_records: TaskRecords,
    wall_clock: WallClock,
    /// The queues from this channel on may have yet to start their census.
    unvisited: Option<ChannelKey>,
    /// The limit for the stored bytes in the entry that is being applied.
    bytes_max: u64,
    deletions: Deletions,
}

impl Machine {
    /// Opens the state as of the last flush. An empty map holds the initial state.
    pub(crate) fn open(map: &dyn Map) -> Result<Self> {
        Machine::open_with(map, if cfg!(test) { CacheSizes::SMALL } else { CacheSizes::FULL })
    }

    pub(super) fn open_with(map: &dyn Map, sizes: CacheSizes) -> Result<Self> {
        let Summary { format, now, totals, lease_key } = Summary::read(map)?;
        let (sessions, timers) = (Sessions::open(map)?, Timers::open(map, Space::Timers)?);
        Ok(Machine {
            now,
            totals,
            serials: lease_key.map(Serials::new),
            format,
            headers: HeaderCache::new(sizes.channel_bytes),
            census: CensusCache::new(sizes.census_rows),
            publishers: Publishers::new(sizes.publisher_bytes),
            sessions,
            timers,
            alarms: Timers::open(map, Space::Alarms)?,
            schedule_import: ScheduleImport::open(map)?,
            task_records: TaskRecords::open(map)?,
            wall_clock: WallClock::open(map)?,
            unvisited: task_groups::first_unvisited(map)?,
            bytes_max: 0,
            deletions: Deletions::default(),
        })
    }

    /// Writes what is only in memory to the map. This must precede each checkpoint and snapshot.
    pub(crate) fn flush(&mut self, map: &mut dyn Map) -> Result<()> {
        self.headers.flush(map, self.now.time)?;
        self.census.flush(map)?;
        self.publishers.flush(map, self.now.time)?;
        self.sessions.flush(map)?;
        self.task_records.flush(map)?;
        let lease_key = self.serials.as_ref().map(Serials::key);
        Summary { format: self.format, now: self.now, totals: self.totals, lease_key }.write(map)
    }

    /// Applies a committed entry whose results nobody on this node waits for.
    pub(crate) fn apply(&mut self, map: &mut dyn Map, entry: &[u8]) -> Result<()> {
        self.apply_with_effects(map, Entry::decode(entry)?, &mut Vec::new())
    }

    pub(crate) fn apply_with_effects(
        &mut self,
        map: &mut dyn Map,
        entry: Entry,
        effects: &mut Vec<Effect>,
    ) -> Result<()> {
        let map = &mut MergedRemovals::new(map);
        match entry {
            Entry::Generation(generation) => self.now.generation = self.now.generation.max(generation),
            Entry::Commands { time, bytes_max, commands } => {
                self.bytes_max = bytes_max;
                self.advance(map, time, effects)?;
                for command in commands {
                    self.execute(map, command, bytes_max, effects)?;
                }
            }
        }
        self.deletions.has_removed |= map.has_removed_content();
        map.flush()
    }

    #[inline]
    fn execute(
        &mut self,
        map: &mut dyn Map,
        command: Command,
        bytes_max: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<()> {
        self.use_format(map, command.format())?;
        match command {
            Command::Write { from, write } => {
                let (bytes, is_append) =
                    (self.totals.bytes, write.operation.append().is_some_and(|append| append.options().run.is_none()));
                self.deletions.has_removed |= erasure::leaves_text(&write.operation);
                self.write(map, from, write, bytes_max, effects)?;
                // A refused or repeated append is only in the log. The offer of a run has only what its schedule has.
                self.deletions.has_removed |= is_append && self.totals.bytes <= bytes;
            }
            Command::Lease { id, channel, acks, limit, lease_ms, details } => {
                self.deletions.has_removed |= !details.results.is_empty();
                let results =
                    acks.map(|acks| self.ack_all(map, channel, &acks, &details.results, effects)).transpose()?;
                let tasks = self.lease(map, channel, limit, lease_ms, details.worker.as_deref(), effects)?;
                effects.extend(results.map(|results| Effect::Acked { id, results }));
                effects.push(Effect::Leased { id, tasks });
            }
            Command::SetClockOffset(offset) => self.wall_clock.set_offset(map, offset)?,
            Command::SetLeaseKey(key) => _ = self.serials.get_or_insert_with(|| Serials::new(key)),
            Command::SetClock(reading) => self.set_clock(map, reading)?,
            Command::UseFormat(_) => {}
        }
        Ok(())
    }

    fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.format)
    }

    /// Switches to a format, unless the store has it or a later one.
    #[inline]
    fn use_format(&mut self, map: &mut dyn Map, format: u32) -> Result<()> {
        let old = self.format;
        let is_new = |feature: Feature| feature.is_in(format) && !feature.is_in(old);
        self.format = old.max(format);
        if is_new(Feature::WallClock) || is_new(Feature::Census) {
            self.set_clock(map, None)?;
        }
        if is_new(Feature::Census) { self.start_census(map) } else { Ok(()) }
    }

    /// Advances log time, and does one step of the work that is due.
    fn advance(&mut self, map: &mut dyn Map, time: u64, effects: &mut Vec<Effect>) -> Result<()> {
        if time / SESSION_CHECK_MS > self.now.time / SESSION_CHECK_MS {
            self.sessions.drop_idle(map, time)?;
        }
        self.now.time = self.now.time.max(time);
        if self.schedule_import.is_running() {
            self.schedule_import.step(map)?;
        }
        self.visit_older_queues(map, effects)?;
        let mut budget = step_rows();
        while let Some((due, channel)) = self.timers.next().filter(|(due, _)| *due <= self.now && budget > 0) {
            budget = self.update(map, channel, effects, |header, update, _| {
                if update.timer.take() != Some(due) {
                    return Err(StoreError::Damaged(format!("channel {:016x} does not match its timer", channel.0)));
                }
                update.budget = budget;
                header.on_timer(update)?;
                Ok(update.budget.saturating_sub(TIMER_ROWS))
            })?;
        }
        if self.has(Feature::WallClock) { self.fire_alarms(map, effects) } else { Ok(()) }
    }

    fn write(
        &mut self,
        map: &mut dyn Map,
        from: ShardAddr,
        write: Write,
        bytes_max: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<()> {
        let admission = self.sessions.admit(from, &write, self.now.time);
        let Write { number, channel, operation, .. } = write;
        let lease = operation.lease();
        let task = if let Operation::Cancel(task) | Operation::Run(task) = operation { Some(task) } else { None };
        let result = match admission {
            Admission::Ignored => return Ok(()),
            // A recovery may have changed the log id.
            Admission::Repeat(Ok(Written::Appended(end))) => {
                Ok(Written::Appended(self.now.cursor(channel, end.offset)))
            }
            Admission::Repeat(Ok(Written::Recorded(end, feeds))) => {
                Ok(Written::Recorded(self.now.cursor(channel, end.offset), feeds))
            }
            Admission::Repeat(Ok(Written::Repeated(end, terms))) => {
                Ok(Written::Repeated(self.now.cursor(channel, end.offset), terms))
            }
            Admission::Repeat(result) => result,
            Admission::New => {
                if !self.task_records.is_empty()
                    && let Some(append) = operation.append()
                {
                    self.task_records.yield_to(map, append, StoreUsage { bytes: self.totals.bytes, bytes_max })?;
                }
                let writer = Writer { shard: from, bytes_max };
                let result = match operation.append().and_then(|append| append.options.as_ref()) {
                    Some(options) if options.records.is_some() => {
                        self.append_with_records(map, (writer, channel), &Arc::clone(options), operation, effects)?
                    }
                    Some(options) if let Some(postponed) = self.postpone_offer(map, options)? => Ok(postponed),
                    _ => match operation {
                        Operation::Schedule(change) => self.change_schedule(map, *change, bytes_max)?,
                        _ => self.run(map, (writer, channel), operation, effects)?,
                    },
                };
                self.sessions.record(from, number, result);
                result
            }
        };
        // The session keeps the original result, because a replay must store the same rows in every version.
        let result = match (result, lease, task) {
            (Err(Refusal::Foreign), Some(lease), _)
                if earlier_logs::may_have_issued(map, channel, self.now, lease)? =>
            {
                Err(Refusal::LeaseLost)
            }
            // The retry of a publish from before a restore gets the cursor of its task.
            (Ok(Written::Appended(end)), ..) if self.now.generation > 1 && self.is_queue(map, channel)? => {
                Ok(Written::Appended(earlier_logs::original(map, channel, self.now, end)?))
            }
            (Ok(Written::Repeated(end, terms)), ..) => {
                Ok(Written::Repeated(earlier_logs::original(map, channel, self.now, end)?, terms))
            }
            (Err(Refusal::NoTask), _, Some(task)) if self.is_ambiguous(map, channel, task)? => Err(Refusal::Foreign),
            _ => result,
        };
        effects.push(Effect::Written { to: from, number, result });
        Ok(())
    }

    fn run(
        &mut self,
        map: &mut dyn Map,
        (writer, channel): (Writer, ChannelKey),
        operation: Operation,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome> {
        let shard = writer.shard;
        // The records of finished tasks do not count, because they are evicted when an append needs their room.
        let room = writer.bytes_max.saturating_sub(self.totals.bytes);
        self.update(map, channel, effects, |header, update, effects| {
            header.write(update, operation, Origin { shard, room, bytes_max: writer.bytes_max, effects })
        })
    }

    /// Returns whether a cursor of another log may name the task that has its offset now.
    fn is_ambiguous(&self, map: &dyn Map, channel: ChannelKey, task: Cursor) -> Result<bool> {
        let current = self.now.cursor(channel, task.offset);
        Ok(self.now.may_have_replaced(channel, task) && self.task(map, channel, current, 0)?.is_some())
    }

    /// Returns the channels and feeds that have data, unless they have been deleted.
    pub(crate) fn stored_channels(&mut self, map: &mut dyn Map) -> Result<Vec<ChannelKey>> {
        self.headers.flush(map, self.now.time)?;
        let mut stored = Vec::new();
        for channel in inventory::channels(map)? {
            if !matches!(self.headers.get(map, channel)?.content, Content::Deleted { .. }) {
                stored.push(channel);
            }
        }
        Ok(stored)
    }

    /// Records which cursors stay valid in later generations. Call it only on the files that a new group starts from, and only while
    /// they have nothing but committed entries.
    pub(crate) fn preserve_cursors(&mut self, map: &mut dyn Map) -> Result<()> {
        for channel in self.stored_channels(map)? {
            // Any history may have a webhook, whose position is in the catalogue until its first delivery.
            let header = self.headers.get(map, channel)?;
            if header.has_data() {
                earlier_logs::record(map, channel, self.now, header.last())?;
            }
        }
        Ok(())
    }

    /// Replaces the cursors from before a restore or a recovery in a command that is about to be proposed.
    pub(crate) fn renew_cursors(&self, map: &dyn Map, command: &mut Command) -> Result<()> {
        earlier_logs::renew_all(map, self.now, command)
    }

    /// Changes a channel, and brings its timer and the totals up to date.
    fn update<T>(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        effects: &mut Vec<Effect>,
        change: impl FnOnce(&mut Header, &mut Update, &mut Vec<Effect>) -> Result<T>,
    ) -> Result<T> {
        self.headers.update(map, channel, self.now.time, |map, Channel { header, key_log, spans }| {
            let old = *header;
            let mut update = Update {
                map,
                channel,
                now: self.now,
                serials: self.serials.as_ref(),
                format: self.format,
                census: &mut self.census,
                publishers: &mut self.publishers,
                task_records: &mut self.task_records,
                usage: StoreUsage { bytes: self.totals.bytes, bytes_max: self.bytes_max },
                wall_clock: &self.wall_clock,
                key_log,
                spans,
                charged: old.charged,
                timer: old.timer,
                budget: step_rows(),
            };
            let result = change(header, &mut update, effects)?;
            header.charged = update.charged;
            header.timer = update.timer;

            let is_changed = *header != old;
            if is_changed {
                self.timers.replace(map, channel, old.timer, header.timer)?;
                if old.alarm() != header.alarm() {
                    self.alarms.replace(map, channel, old.alarm(), header.alarm())?;
                }
                self.totals.replace(&old, header);
                self.deletions.on_changed(&old, header);
                groups::replace(map, &old, header)?;
                queue::index_unreported(map, channel, &old, header)?;
            }

            let wakes_workers = match (&header.content, &old.content) {
                (Content::Queue(queue), Content::Queue(old)) => queue.wakes_workers(old),
                _ => header.counts().ready > 0,
            };
            if wakes_workers {
                effects.push(Effect::Ready(channel));
            }
            Ok((result, is_changed))
        })
    }

    #[cfg(test)]
    pub(super) fn header(&self, map: &dyn Map, channel: ChannelKey) -> Header {
        self.headers.get(map, channel).unwrap()
    }

    #[cfg(test)]
    pub(super) fn cached_channel_bytes(&self) -> usize {
        self.headers.bytes()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns what the channels and the records of finished tasks are charged together.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.totals.bytes + self.task_records.totals().bytes
    }

    pub(crate) fn task_record_totals(&self) -> TaskRecordTotals {
        self.task_records.totals()
    }

    pub(crate) fn has_lease_key(&self) -> bool {
        self.serials.is_some()
    }

    pub(crate) fn format(&self) -> u32 {
        self.format
    }

    pub(crate) fn generation(&self) -> u64 {
        self.now.generation
    }

    /// Returns the log time of the last entry.
    pub(crate) fn time(&self) -> u64 {
        self.now.time
    }

    /// Returns the log time from which an entry has work to do. It is [`Machine::time`] while work is unfinished.
    pub(crate) fn next_due(&self) -> Option<u64> {
        if self.schedule_import.is_running() || self.unvisited.is_some() {
            return Some(self.now.time);
        }
        self.timers.next().map(|(due, _)| due.max(self.now).time).into_iter().chain(self.next_alarm()).min()
    }

    /// Reads a history as it is at log time `time`, which may be after the last entry.
    pub(crate) fn page(&self, map: &dyn Map, channel: ChannelKey, wanted: &Wanted, time: u64) -> Result<Page> {
        let history = match self.headers.get(map, channel)?.content {
            Content::History(history) => history,
            _ => History::default(),
        };
        Reader { map, channel, history, now: self.now.at(time.max(self.now.time)) }.page(wanted)
    }

    /// Serves [`Request::ReadEarlierLog`](crate::protocol::Request::ReadEarlierLog).
    pub(crate) fn earlier_page(&self, map: &dyn Map, channel: ChannelKey, wanted: &Wanted, time: u64) -> Result<Page> {
        let Start::After(at) = wanted.start else { return self.page(map, channel, wanted, time) };
        let Some(last) = earlier_logs::end(map, channel, at.log)? else { return self.page(map, channel, wanted, time) };
        let start = Start::After(self.now.cursor(channel, at.offset.min(last.offset)));
        let before = Some(self.now.cursor(channel, last.offset + 1));
        let mut page = self.page(map, channel, &Wanted { start, before, ..*wanted }, time)?;
        if page.before.offset < last.offset {
            page.before.log = last.log;
            // The gap follows, so a batch need not wait to fill.
            page.more = true;
        } else if page.is_closed && at.offset == last.offset && last.offset == page.end.offset {
            // Nothing can follow the end of a stream, so nothing was lost.
            page.before = at;
        } else {
            page.resume = Resume::Gap(None);
            page.before.log = earlier_logs::origin(map, channel, page.before.offset)?.unwrap_or(page.end).log;
        }
        Ok(page)
    }

    /// Returns how many messages wait for a feed.
    pub(crate) fn lag(map: &dyn Map, feed: ChannelKey) -> Result<u64> {
        feeds::lag(map, feed)
    }

    /// Reads the messages that wait for a feed from up to `limit` sources, until they fill about a page.
    pub(crate) fn waiting(
        &self,
        map: &dyn Map,
        feed: ChannelKey,
        after: ChannelKey,
        limit: u32,
        time: u64,
    ) -> Result<Vec<Waiting>> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        for (source, feeds::Position { copied, last }, name) in feeds::sources(map, feed, after, limit as usize)? {
            let is_deleted = !matches!(self.headers.get(map, source)?.content, Content::History(_));
            let (before, batches) = if is_deleted {
                (self.now.cursor(source, last), Vec::new())
            } else {
                self.waiting_page(map, source, copied, time).map(|page| (page.before, page.batches))?
            };
            let waiting =
                Waiting { source, name, lost: before.offset.saturating_sub(copied), is_deleted, before, batches };
            bytes += waiting.bytes();
            all.push(waiting);
            if bytes >= page_bytes() {
                break;
            }
        }
        Ok(all)
    }

    /// Reads the messages after `copied` with the cursors that they were published with, so that a feed's consumers recognize
    /// duplicates after a restore too.
    fn waiting_page(&self, map: &dyn Map, source: ChannelKey, copied: u64, time: u64) -> Result<Page> {
        let origin = if self.now.generation > 1 { earlier_logs::origin(map, source, copied)? } else { None };
        let start = Start::After(self.now.cursor(source, copied));
        let before = origin.map(|last| self.now.cursor(source, last.offset + 1));
        let limit = crate::steps::scaled(WAITING_PER_SOURCE, 2);
        let wanted = Wanted { start, before, limit, newest: false, follow: false };
        let mut page = self.page(map, source, &wanted, time)?;
        if let Some(last) = origin.filter(|last| page.before.offset <= last.offset) {
            page.before.log = last.log;
        }
        Ok(page)
    }

    /// Returns whether a history still stores a message that one of the feeds in `keys` has yet to copy.
    pub(crate) fn is_awaited(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        keys: &[ChannelKey],
        time: u64,
    ) -> Result<bool> {
        let nothing = Wanted { start: Start::Now, before: None, limit: 0, newest: false, follow: false };
        let first = self.page(map, channel, &nothing, time)?.first;
        keys.iter().try_fold(false, |is_awaited, feed| {
            Ok(is_awaited || feeds::position(map, *feed, channel)?.is_some_and(|position| position.last >= first))
        })
    }

    pub(crate) fn describe(&self, map: &dyn Map, channel: ChannelKey) -> Result<Description> {
        let header = self.headers.get(map, channel)?;
        let is_closed = matches!(header.content, Content::History(History { is_closed: true, .. }));
        Ok(Description { end: self.now.cursor(channel, header.last()), is_closed, counts: header.counts() })
    }

    pub(crate) fn size(&self, map: &dyn Map, channel: ChannelKey) -> Result<Size> {
        Ok(self.headers.get(map, channel)?.size())
    }

    pub(crate) fn offsets(&self, map: &dyn Map, channel: ChannelKey) -> Result<Vec<(u64, Blob)>> {
        if self.headers.get(map, channel)?.has_data() { offsets::list(map, channel) } else { Ok(Vec::new()) }
    }
}
