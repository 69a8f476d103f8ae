//! Copies messages from the source channels of a shared feed into the feed. It runs on the one relay that owns the feed.
//!
//! A *mark* is an entry in a Redis hash with the position from which a source still has to be copied. The *lag* is the number of messages
//! after the marks, and the *window* limits the bytes that are being copied at once.
//!
//! Each hash of marks has its own cycle, so a primary that is down holds up no other: read the messages of some sources, wait
//! until the shard has stored their records, and advance the marks.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::calls::{self, Position, Source};
use super::hashes;
use super::sources::Sources;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::model::feed::FeedKey;
use crate::peer_message::engine::{BacklogMessage, EngineMessage};
use crate::redis::scheduling::port::RETRY_DELAY;
use crate::redis::state::context::Context;
use crate::redis::wire::hash_copy::scanned_fields;
use crate::redis::wire::scripts::{Call, Reply};

/// How often the lag is measured while the feed refuses records.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Limits {
    /// No read starts while this many bytes are requested or unconfirmed.
    window_bytes: usize,
    /// The range of one read's share of the window. A read exceeds its share by at most one message.
    read_bytes: (usize, usize),
    /// The most sources in one read or one step of a scan.
    step_sources: usize,
    scans: usize,
    /// With this many sources in memory, further marks are left to a later scan.
    known_sources: usize,
}

const LIMITS: Limits = Limits {
    window_bytes: 1 << 20,
    read_bytes: (16 << 10, 256 << 10),
    step_sources: 256,
    scans: 256,
    known_sources: 1 << 16,
};
const SMALL_LIMITS: Limits =
    Limits { window_bytes: 400, read_bytes: (100, 200), step_sources: 3, known_sources: 6, ..LIMITS };

/// The hash tag of a hash of marks.
pub(super) type Tag = &'static str;

#[derive(Debug)]
pub(in crate::redis) enum Task {
    /// With the cursor of `HSCAN`.
    Scan(String),
    /// With its share of the window.
    Read(Vec<Source>, usize),
    Measure(Vec<Source>),
    Advance(Vec<Position>),
}

impl Task {
    pub(super) fn call(&self, cx: &mut Context, feed: FeedKey, tag: Tag) -> Call {
        let hash = &hashes::key(cx, feed, tag);
        match self {
            Task::Scan(cursor) => Call::of(&["HSCAN", hash, cursor, "COUNT", &limits(cx).step_sources.to_string()]),
            Task::Read(sources, bytes) => calls::read(hash, sources, *bytes),
            Task::Measure(sources) => calls::read(hash, sources, 0),
            Task::Advance(positions) => calls::advance(cx, feed, tag, positions),
        }
    }
}

/// The messages of one read, which the shard has not confirmed.
#[derive(Debug)]
struct Page {
    tag: Tag,
    positions: Vec<Position>,
    bytes: usize,
    measure_at: Time,
}

#[derive(Debug)]
pub(super) struct Copier {
    feed: FeedKey,
    pub(super) shard: ShardId,
    /// Tells its calls from those of an earlier term as the owner.
    pub(super) term: u64,
    /// The hashes with known marks. Each is either in `ready` or in its cycle.
    hashes: BoxedMap<Tag, Sources>,
    ready: VecDeque<Tag>,
    known_sources: usize,
    window_used: usize,
    pages: BoxedMap<u64, Page>,
    /// The hashes that need a scan from the start, those whose scan has started, and the steps of these that are not sent.
    unscanned: BTreeSet<Tag>,
    scanning: BTreeSet<Tag>,
    scan_steps: VecDeque<(Tag, String)>,
    /// The tasks that are due, and those that are repeated after a failure.
    due: VecDeque<(Tag, Task)>,
    paused: VecDeque<(Time, Tag, Task)>,
    reported_lag: u64,
}

fn limits(cx: &Context) -> &'static Limits {
    if cx.has_small_limits { &SMALL_LIMITS } else { &LIMITS }
}

impl Copier {
    pub(super) fn new(feed: FeedKey, shard: ShardId, term: u64) -> Self {
        Copier {
            feed,
            shard,
            term,
            hashes: BoxedMap::new(),
            ready: VecDeque::new(),
            known_sources: 0,
            window_used: 0,
            pages: BoxedMap::new(),
            unscanned: BTreeSet::new(),
            scanning: BTreeSet::new(),
            scan_steps: VecDeque::new(),
            due: VecDeque::new(),
            paused: VecDeque::new(),
            reported_lag: 0,
        }
    }

    pub(super) fn scan(&mut self, tag: Tag) {
        self.unscanned.insert(tag);
    }

    pub(super) fn on_notification(&mut self, cx: &mut Context, tag: Tag, source: Option<&str>) {
        if self.known_sources < limits(cx).known_sources {
            self.announce(cx, tag, source);
        } else {
            // The mark stays in the engine, where a scan finds it once there is room.
            self.scan(tag);
        }
    }

    fn announce(&mut self, cx: &mut Context, tag: Tag, source: Option<&str>) {
        let Some(source) = source.filter(|source| calls::name_of(source).is_some()) else {
            return cx.reports.add_error("the mark of a feed is malformed");
        };
        let sources = self.hashes.entry(tag).or_insert_with(|| {
            self.ready.push_back(tag);
            Sources::default()
        });
        self.known_sources -= sources.len();
        sources.announce(source);
        self.known_sources += sources.len();
    }

    fn set_lag(&mut self, tag: Tag, source: &Source, lag: u64) {
        if let Some(sources) = self.hashes.get_mut(tag) {
            self.known_sources -= sources.len();
            sources.set_lag(source, lag);
            self.known_sources += sources.len();
        }
    }

    fn end_cycle(&mut self, tag: Tag) {
        if self.hashes.get(tag).is_some_and(Sources::is_empty) {
            self.hashes.remove(tag);
        } else {
            self.ready.push_back(tag);
        }
    }

    /// Returns the next call that the limits allow.
    pub(super) fn next_task(&mut self, cx: &Context) -> Option<(Tag, Task)> {
        loop {
            let (tag, task) = self.due.pop_front().or_else(|| self.next_read(cx)).or_else(|| self.next_scan(cx))?;
            if !cx.is_down(tag) {
                return Some((tag, task));
            }
            self.on_failed(cx, tag, task);
        }
    }

    fn next_read(&mut self, cx: &Context) -> Option<(Tag, Task)> {
        let Limits { window_bytes, read_bytes: (min, max), step_sources, .. } = *limits(cx);
        let free = window_bytes.checked_sub(self.window_used).filter(|free| *free > 0)?;
        let bytes = free.checked_div(self.ready.len())?.clamp(min, max);
        let tag = self.ready.pop_front()?;
        let sources = self.hashes.get_mut(tag)?.start_read(step_sources);
        self.window_used += bytes;
        Some((tag, Task::Read(sources, bytes)))
    }

    fn next_scan(&mut self, cx: &Context) -> Option<(Tag, Task)> {
        if self.known_sources >= limits(cx).known_sources {
            return None;
        }
        let (tag, cursor) = self.scan_steps.pop_front().or_else(|| {
            let has_room = self.scanning.len() < limits(cx).scans;
            let tag = *self.unscanned.iter().take_while(|_| has_room).find(|tag| !self.scanning.contains(*tag))?;
            self.unscanned.remove(tag);
            self.scanning.insert(tag);
            Some((tag, "0".to_owned()))
        })?;
        Some((tag, Task::Scan(cursor)))
    }

    /// `reply` is `None` if the call has failed.
    pub(super) fn on_reply(&mut self, cx: &mut Context, tag: Tag, task: Task, reply: Option<&Reply>) {
        let Some(reply) = reply else { return self.on_failed(cx, tag, task) };
        let result = match &task {
            Task::Scan(_) => self.on_scanned(cx, tag, reply),
            Task::Read(sources, bytes) => self.on_read(cx, tag, sources, reply).map(|()| self.window_used -= bytes),
            Task::Measure(sources) => calls::decode_read(reply, sources).map(|all| {
                for found in all.into_iter().flatten().filter(|found| found.lag > 0) {
                    self.set_lag(tag, &found.end.source, found.lag);
                }
            }),
            Task::Advance(positions) => calls::decode_advance(reply, positions).map(|lags| {
                for (position, lag) in positions.iter().zip(lags) {
                    self.set_lag(tag, &position.source, lag);
                }
                self.end_cycle(tag);
            }),
        };
        if result.is_none() {
            cx.reports.add_error(reply.complaint());
            self.on_failed(cx, tag, task);
        }
    }

    /// A task that waits holds no share of the window or of the scans.
    fn on_failed(&mut self, cx: &Context, tag: Tag, task: Task) {
        match task {
            Task::Scan(_) => _ = self.scanning.remove(tag),
            Task::Read(_, bytes) => self.window_used -= bytes,
            Task::Measure(_) => return,
            Task::Advance(_) => {}
        }
        self.paused.push_back((cx.now + RETRY_DELAY, tag, task));
    }

    fn on_scanned(&mut self, cx: &mut Context, tag: Tag, reply: &Reply) -> Option<()> {
        let (fields, cursor) = scanned_fields(reply)?;
        for [source, _] in fields {
            self.announce(cx, tag, source.text());
        }
        if cursor == "0" {
            self.scanning.remove(tag);
        } else {
            self.scan_steps.push_back((tag, cursor.to_owned()));
        }
        Some(())
    }

    fn on_read(&mut self, cx: &mut Context, tag: Tag, sources: &[Source], reply: &Reply) -> Option<()> {
        let mut page = Page { tag, positions: Vec::new(), bytes: 0, measure_at: cx.now + MEASURE_INTERVAL };
        let mut messages = Vec::new();
        for (source, found) in sources.iter().zip(calls::decode_read(reply, sources)?) {
            self.hashes.get_mut(tag)?.on_read(source);
            self.set_lag(tag, source, found.as_ref().map_or(0, |found| found.lag.max(1)));
            if let Some(found) = found {
                page.bytes += found.bytes;
                page.positions.push(found.end);
                messages.push(found.messages);
            }
        }
        if messages.is_empty() {
            self.end_cycle(tag);
            return Some(());
        }

        // The marks advance only in `on_copied`, so that a failure before the feed has the records loses nothing.
        let serial = cx.next_serial();
        self.window_used += page.bytes;
        self.pages.insert(serial, page);
        cx.outgoing.send(self.shard, EngineMessage::Backlog(self.feed, BacklogMessage::Page(serial, messages)));
        Some(())
    }

    /// The feed has the records of this page.
    pub(super) fn on_copied(&mut self, serial: u64) {
        if let Some(Page { tag, positions, bytes, .. }) = self.pages.remove(&serial) {
            self.window_used -= bytes;
            self.due.push_back((tag, Task::Advance(positions)));
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context) {
        while let Some((_, tag, task)) = self.paused.pop_front_if(|(until, ..)| cx.now >= *until) {
            match task {
                Task::Scan(_) => self.scan(tag),
                Task::Read(..) => self.end_cycle(tag),
                Task::Advance(_) | Task::Measure(_) => self.due.push_back((tag, task)),
            }
        }
        for page in self.pages.values_mut().filter(|page| cx.now >= page.measure_at) {
            page.measure_at = cx.now + MEASURE_INTERVAL;
            let sources = self.hashes.get(page.tag).map(|sources| sources.next(limits(cx).step_sources));
            self.due.extend(sources.map(|sources| (page.tag, Task::Measure(sources))));
        }
        self.report_lag(cx, self.hashes.values().map(Sources::lag).sum());
    }

    pub(super) fn report_lag(&mut self, cx: &mut Context, lag: u64) {
        if std::mem::replace(&mut self.reported_lag, lag) != lag {
            cx.outgoing.send(self.shard, EngineMessage::Backlog(self.feed, BacklogMessage::Lag(lag)));
        }
    }
}
