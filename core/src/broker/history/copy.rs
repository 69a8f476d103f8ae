//! One channel's messages as one shard keeps them.
//!
//! A run is what one read of a sender brought: its frames stay together, in memory of their own, and its messages have numbers one
//! after another. The rule guarded: a message has one number, however often it is sent. So a copy also knows which messages of each
//! sender's shard it has, and the idempotency keys of the last minutes; both travel with it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use super::Place;
use super::usage::Footprint;
use crate::base::cursor::{Cursor, Edition, Resume, Since};
use crate::base::id::{ClientId, Life};
use crate::base::time::{Time, earlier};
use crate::model::catalogue::Retention;
use crate::peer::{Key, Page, PageRun, Piece, SeenAt, Ticket, Wanted};
use crate::wire::frame;

/// How long an idempotency key is remembered.
const KEY_AGE_MAX: Duration = Duration::from_secs(300);
/// The most idempotency keys that one channel remembers; then the oldest go.
const KEYS_MAX: usize = 10_000;
/// How long an idle history keeps its sender counters. They recognise a batch that is sent again after a failover, which happens within
/// seconds of the failover.
const SENDER_AGE_MAX: Duration = Duration::from_secs(60);
/// Expired keys and counters are collected this much later, so that a timer collects many at once.
const COLLECTION_DELAY: Duration = Duration::from_secs(1);
/// Bytes of frames in one page, at most, unless its first message alone is longer.
const PAGE_BYTES: usize = 256 << 10;
/// Messages in one piece of a copy, at most.
const PIECE_MESSAGES: u64 = 1_024;
/// What a run takes in memory beside its frames, in bytes: its place among the others, with its share of those that are free, and who
/// holds the frames.
const RUN_WEIGHT: usize = 160;
/// Free places that are made, at least, when there are no more.
const FREE_RUNS_MIN: usize = 4;
/// What a key, or the number of a message that its sender has not heard of, takes in memory.
const ENTRY_WEIGHT: usize = 64;

/// Which message it is, as its sender's shard says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The sender's shard.
    pub place: Place,
    /// The run's number there. Later runs have greater ones.
    pub number: u64,
    /// That shard has heard of all runs up to this one.
    pub heard: u64,
    /// What stands for the idempotency key that the sender gave.
    pub key: Option<u128>,
}

/// Messages that came together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The number of the first that is left.
    pub first: u64,
    /// The number of the last.
    pub last: u64,
    /// Who sent them.
    pub from: ClientId,
    /// When the home took them in: for readers, in milliseconds since 1970.
    pub time: u64,
    /// The same for this node, which knows how old they are.
    pub born: Time,
    /// Whole server frames, one after another.
    pub frames: Bytes,
    /// Bytes of memory behind `frames`, those of messages that have gone included.
    held: usize,
}

impl Run {
    /// Drops the first message. Returns how long its payload was.
    fn drop_first(&mut self) -> u64 {
        let payload = frame::own(&self.frames).next().map_or(0, |(_, payload)| payload.len());
        let frame = frame::ranges(&self.frames).next().map_or(self.frames.len(), |range| range.end);
        self.frames.advance(frame);
        self.first += 1;
        payload as u64
    }

    fn payload(&self) -> u64 {
        frame::own(&self.frames).map(|(_, payload)| payload.len() as u64).sum()
    }
}

/// What a copy knows of the runs of one sender's shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// The number of the newest.
    pub newest: u64,
    /// For those that the shard may not have heard of: the run's number, and that of its last message here.
    pub offsets: BTreeMap<u64, u64>,
}

/// A copy of one channel's history.
#[derive(Clone, Debug)]
pub struct Copy {
    /// Which history it is.
    pub edition: Edition,
    /// The number of the newest message, 0 before the first.
    pub last: u64,
    runs: VecDeque<Run>,
    /// Bytes of all payloads that are kept.
    payload: u64,
    /// Bytes of memory behind the runs.
    held: usize,
    seen: BTreeMap<Place, Seen>,
    keys: BTreeMap<u128, u64>,
    /// The keys by age, the oldest first.
    key_ages: VecDeque<(Time, u128)>,
    /// When the sender counters were last needed.
    active: Time,
    /// When this copy is looked at for messages that are too old.
    pub timer: Option<Time>,
}

impl Copy {
    /// A history before its first message.
    pub fn new(edition: Edition) -> Self {
        Copy {
            edition,
            last: 0,
            runs: VecDeque::new(),
            payload: 0,
            held: 0,
            seen: BTreeMap::new(),
            keys: BTreeMap::new(),
            key_ages: VecDeque::new(),
            active: Time::ZERO,
            timer: None,
        }
    }

    /// The place behind the newest message.
    pub fn end(&self) -> Cursor {
        self.at(self.last)
    }

    /// A place in this history.
    pub fn at(&self, offset: u64) -> Cursor {
        Cursor { edition: self.edition, offset }
    }

    /// The number of the oldest message that is kept; of the next one if none is.
    pub fn first(&self) -> u64 {
        self.runs.front().map_or(self.last + 1, |run| run.first)
    }

    /// When the oldest message that is kept was taken in.
    pub fn oldest(&self) -> Option<Time> {
        self.runs.front().map(|run| run.born)
    }

    /// Bytes of memory that it takes, as good as can be told.
    pub fn bytes(&self) -> usize {
        self.footprint().total()
    }

    /// The same by kind.
    pub(super) fn footprint(&self) -> Footprint {
        let offsets: usize = self.seen.values().map(|seen| 1 + seen.offsets.len()).sum();
        Footprint { messages: self.held, keys: self.keys.len() * ENTRY_WEIGHT, senders: offsets * ENTRY_WEIGHT }
    }

    /// When the next idempotency key or the sender counters are to be collected.
    pub(crate) fn next_collection(&self) -> Option<Time> {
        let key = self.key_ages.front().map(|(since, _)| *since + KEY_AGE_MAX);
        let senders = (!self.seen.is_empty()).then(|| self.active + SENDER_AGE_MAX);
        earlier(key, senders).map(|at| at + COLLECTION_DELAY).filter(|_| !mutation!(KeysNeverExpire))
    }

    /// A batch may be sent again from this time on, so the sender counters are needed.
    pub(crate) fn keep_senders(&mut self, since: Time) {
        self.active = self.active.max(since);
    }

    /// Forgets the sender counters if the history has been idle for long enough.
    pub(crate) fn expire_senders(&mut self, now: Time) {
        if now.since(self.active) >= SENDER_AGE_MAX {
            self.seen.clear();
        }
    }

    /// The number of the last message of a run that is here already; `None` for a new run.
    pub fn find(&self, origin: &Origin) -> Option<u64> {
        let by_key = origin.key.and_then(|key| self.keys.get(&key));
        if by_key.is_some() {
            return by_key.copied();
        }
        let seen = self.seen.get(&origin.place).filter(|seen| origin.number <= seen.newest)?;
        // Whoever sends a run again has not heard of it, so that its number is still here.
        seen.offsets.get(&origin.number).copied().or(Some(self.last))
    }

    /// Numbers the messages of a new run. Returns `None` if there are none.
    pub fn append(&mut self, origin: &Origin, from: ClientId, frames: &[u8], born: Time, time: u64) -> Option<Run> {
        let count = frame::count(frames) as u64;
        if count == 0 {
            return None;
        }
        let first = self.last + 1;
        self.last += count;
        // In memory of its own: what came is often a small part of a large buffer.
        let frames = Bytes::copy_from_slice(frames);
        let run = Run { first, last: self.last, from, time, born, held: RUN_WEIGHT + frames.len(), frames };
        self.push(run.clone());
        self.note(origin, born);
        Some(run)
    }

    /// Adds a run that has its numbers.
    fn push(&mut self, run: Run) {
        self.payload += run.payload();
        self.held += run.held;
        if self.runs.len() == self.runs.capacity() {
            // Not twice as many, as it would be by itself: what a history may hold in memory is said in advance.
            self.runs.reserve_exact(self.runs.len() / 4 + FREE_RUNS_MIN);
        }
        self.runs.push_back(run);
    }

    /// A history that has become short holds no memory for a long one.
    fn give_places_back(&mut self) {
        if self.runs.len() + FREE_RUNS_MIN < self.runs.capacity() / 2 {
            self.runs.shrink_to(self.runs.len() + self.runs.len() / 4 + FREE_RUNS_MIN);
        }
    }

    fn note(&mut self, origin: &Origin, now: Time) {
        let seen = self.seen.entry(origin.place).or_default();
        seen.newest = seen.newest.max(origin.number);
        seen.offsets = seen.offsets.split_off(&(origin.heard + 1));
        seen.offsets.insert(origin.number, self.last);
        if let Some(key) = origin.key {
            if self.keys.insert(key, self.last).is_some() {
                // The primary had evicted the key, and this replica had not.
                self.key_ages.retain(|(_, known)| *known != key);
            }
            self.key_ages.push_back((now, key));
        }
        self.keep_senders(now);
        self.forget_keys(now);
    }

    fn forget_keys(&mut self, now: Time) {
        while let Some((since, _)) = self.key_ages.front().copied()
            && (self.key_ages.len() > KEYS_MAX || now.since(since) >= KEY_AGE_MAX)
        {
            self.drop_oldest_key();
        }
    }

    /// Forgets the oldest idempotency key.
    pub(super) fn drop_oldest_key(&mut self) {
        if let Some((_, key)) = self.key_ages.pop_front() {
            self.keys.remove(&key);
        }
        if self.key_ages.len() <= self.key_ages.capacity() / 4 {
            self.key_ages.shrink_to(self.key_ages.len() * 2);
        }
    }

    /// Forgets what is known of senders' shards whose lives have ended.
    pub fn forget_ended(&mut self, is_live: impl Fn(Life) -> bool) {
        self.seen.retain(|(life, _), _| is_live(*life));
    }

    /// Lets go what is beyond the limits, the oldest first. What is not `released` yet stays: some reader may still need it.
    pub fn trim(&mut self, limits: Retention, now: Time, released: u64) {
        self.expire(limits.ttl_ms, now, released);
        while (self.last + 1 - self.first() > limits.size || self.payload > limits.bytes) && self.pop(released) {}
    }

    /// Lets go what is too old.
    pub fn expire(&mut self, ttl_ms: u64, now: Time, released: u64) {
        let ttl = Duration::from_millis(ttl_ms);
        while self.runs.front().is_some_and(|run| now.since(run.born) >= ttl) && self.pop(released) {}
        self.forget_keys(now);
    }

    /// Lets go what the home has let go: so a reader finds as much after the home has died.
    pub fn trim_to(&mut self, first: u64) {
        while self.first() < first && self.pop(u64::MAX) {}
    }

    /// Lets the oldest run go, for the sake of memory. Returns how many messages it had.
    pub fn drop_oldest(&mut self, released: u64) -> u64 {
        let Some(last) = self.runs.front().map(|run| run.last.min(released)) else { return 0 };
        let before = self.first();
        while self.first() <= last && self.pop(released) {}
        self.first() - before
    }

    /// Drops the oldest message. Returns false if there is none that may go.
    fn pop(&mut self, released: u64) -> bool {
        let is_free = |first: u64| first <= released || mutant!(TrimsUnreleased);
        let Some(run) = self.runs.front_mut().filter(|run| is_free(run.first)) else { return false };
        self.payload = self.payload.saturating_sub(run.drop_first());
        if run.first > run.last {
            self.held = self.held.saturating_sub(run.held);
            self.runs.pop_front();
            self.give_places_back();
        }
        true
    }

    /// The runs behind a message, the one that it is in included.
    pub fn runs_behind(&self, offset: u64) -> impl Iterator<Item = &Run> {
        let at = self.runs.partition_point(|run| run.last <= offset);
        self.runs.range(at..)
    }

    /// What a reader gets that wants this, if it may know all up to `released`. The ticket is that of its question.
    pub fn page(&self, ticket: Ticket, wanted: &Wanted, released: u64, now: Time) -> Page {
        let end = if mutant!(ShowsUnreleased) { self.last } else { released };
        let before_first = (self.first() - 1).min(end);
        let (resume, start) = match wanted.since {
            Since::Cursor(cursor) if cursor.edition == self.edition && cursor.offset <= end => {
                let lost = before_first.saturating_sub(cursor.offset);
                (if lost > 0 { Resume::Gap(Some(lost)) } else { Resume::Exact }, cursor.offset + lost)
            }
            Since::Cursor(_) | Since::Nowhere => (Resume::Gap(None), before_first),
            Since::Now => (Resume::New, end),
            Since::All => (Resume::New, before_first),
            Since::Last(count) => (Resume::New, end.saturating_sub(count).max(before_first)),
            Since::Age(millis) => {
                let is_old = |run: &Run| now.since(run.born) > Duration::from_millis(millis);
                let young = self.runs.partition_point(is_old);
                (Resume::New, self.runs.get(young).map_or(end, |run| run.first - 1).min(end))
            }
        };
        let upto = wanted.before.map_or(end, |before| match before.edition == self.edition {
            true => before.offset.saturating_sub(1).clamp(start, end),
            false => start,
        });
        let (runs, frames, given) = self.cut(start, upto, wanted.limit, wanted.newest);
        let more = if wanted.newest { given.0 > start } else { given.1 < upto };
        let follows = wanted.follow && given.1 == end;
        Page { ticket, resume, before: self.at(given.0), end: self.at(end), more, follows, runs, frames }
    }

    /// Copies messages behind `start` and up to `end`: as many as fit, from the start or from the end. Returns behind which and up to
    /// which.
    fn cut(&self, start: u64, end: u64, limit: u64, newest: bool) -> (Vec<PageRun>, Bytes, (u64, u64)) {
        let start = if newest { start.max(end.saturating_sub(limit)) } else { start };
        let end = end.min(start.saturating_add(limit));
        let size = |range: &std::ops::Range<usize>| range.end - range.start;
        let frames = self
            .runs_behind(start)
            .flat_map(|run| frame::ranges(&run.frames).zip(run.first..).map(move |at| (run, at)));
        let mut frames: Vec<_> = frames
            .skip_while(|(_, (_, offset))| *offset <= start)
            .take_while(|(_, (_, offset))| *offset <= end)
            .collect();
        let mut bytes: usize = frames.iter().map(|(_, (range, _))| size(range)).sum();
        let mut skipped = 0;
        while bytes > PAGE_BYTES && frames.len() - skipped > 1 {
            let gone = if newest { frames.get(skipped) } else { frames.last() };
            bytes -= gone.map_or(0, |(_, (range, _))| size(range));
            if newest { skipped += 1 } else { frames.truncate(frames.len() - 1) }
        }
        let frames = frames.get(skipped..).unwrap_or_default();
        let (Some((_, (_, first))), Some((_, (_, last)))) = (frames.first(), frames.last()) else {
            return (Vec::new(), Bytes::new(), (start, start));
        };
        let (mut runs, mut out): (Vec<PageRun>, _) = (Vec::new(), BytesMut::with_capacity(bytes));
        for part in frames.chunk_by(|(one, _), (next, _)| one.first == next.first) {
            let [(run, (from, _)), ..] = part else { continue };
            let to = part.last().map_or(from.end, |(_, (range, _))| range.end);
            let part = run.frames.get(from.start..to).unwrap_or_default();
            runs.push(PageRun { from: run.from, time: run.time, born: run.born, bytes: part.len() });
            out.extend_from_slice(part);
        }
        (runs, out.freeze(), (first - 1, *last))
    }

    /// The next part of this copy for another shard, behind what was `sent`. The first one has the tables of what is here already.
    pub fn piece(&self, sent: Option<u64>) -> Piece {
        let after = sent.unwrap_or(self.first() - 1);
        let (runs, frames, (after, upto)) = self.cut(after, self.last, PIECE_MESSAGES, false);
        let (mut seen, mut keys) = (Vec::new(), Vec::new());
        if sent.is_none() {
            for (place, known) in &self.seen {
                let offsets = known.offsets.iter().map(|(number, offset)| (*number, *offset)).collect();
                seen.push(SeenAt { place: *place, newest: known.newest, offsets });
            }
            let offset = |key: &u128| self.keys.get(key).copied().unwrap_or_default();
            keys.extend(self.key_ages.iter().map(|(since, key)| Key { key: *key, offset: offset(key), since: *since }));
        }
        // What was still to be sent may have become too old meanwhile.
        let (is_first, is_last) = (sent.is_none(), upto == self.last || frames.is_empty());
        Piece { edition: self.edition, last: self.last, after, is_first, is_last, seen, keys, runs, frames }
    }

    /// A copy that begins with this piece.
    pub fn of_piece(piece: &Piece) -> Self {
        let mut copy = Copy::new(piece.edition);
        copy.last = piece.after;
        for SeenAt { place, newest, offsets } in &piece.seen {
            copy.seen.insert(*place, Seen { newest: *newest, offsets: offsets.iter().copied().collect() });
        }
        for Key { key, offset, since } in &piece.keys {
            copy.keys.insert(*key, *offset);
            copy.key_ages.push_back((*since, *key));
        }
        copy
    }

    /// Adds the messages of a piece behind what is here.
    pub fn add(&mut self, piece: &Piece) {
        if piece.after != self.last {
            self.forget_runs(piece.after);
        }
        let mut at = 0;
        for PageRun { from, time, born, bytes } in &piece.runs {
            let frames = piece.frames.get(at..at + bytes).unwrap_or_default();
            at += bytes;
            let count = frame::count(frames) as u64;
            let (first, frames) = (self.last + 1, Bytes::copy_from_slice(frames));
            self.last += count;
            let held = RUN_WEIGHT + frames.len();
            self.push(Run { first, last: self.last, from: *from, time: *time, born: *born, held, frames });
        }
        if piece.is_last && piece.last != self.last {
            self.forget_runs(piece.last);
        }
    }

    /// Everything up to this message has become too old on the way.
    fn forget_runs(&mut self, last: u64) {
        self.runs.clear();
        self.give_places_back();
        (self.last, self.payload, self.held) = (last, 0, 0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::ShardId;
    use crate::wire::frame::OpCode;

    const PLACE: Place = (Life(7), ShardId(1));
    const FROM: ClientId = ClientId { life: Life(7), shard: ShardId(1), serial: 3 };

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    /// Appends a run of messages that say their numbers.
    fn append(copy: &mut Copy, number: u64, count: u64, now: Time) -> Option<Run> {
        let mut frames = BytesMut::new();
        (1..=count).for_each(|n| frame::encode(&mut frames, OpCode::Text, (copy.last + n).to_string().as_bytes()));
        let origin = Origin { place: PLACE, number, heard: number.saturating_sub(2), key: None };
        copy.append(&origin, FROM, &frames, now, 0)
    }

    fn copy(runs: &[u64]) -> Copy {
        let mut copy = Copy::new(Edition::of_bits(5));
        for (number, count) in (1..).zip(runs) {
            append(&mut copy, number, *count, at(number * 1_000)).unwrap();
        }
        copy
    }

    fn wanted(since: Since) -> Wanted {
        Wanted { since, before: None, limit: 100, newest: false, follow: true }
    }

    /// The numbers that the messages of a page say.
    fn numbers(page: &Page) -> Vec<u64> {
        let text = |payload: &[u8]| std::str::from_utf8(payload).unwrap().parse().unwrap();
        let numbers: Vec<u64> = frame::own(&page.frames).map(|(_, payload)| text(payload)).collect();
        assert_eq!(page.runs.iter().map(|run| run.bytes).sum::<usize>(), page.frames.len());
        assert!(numbers.iter().copied().eq((page.before.offset + 1..).take(numbers.len())), "{page:?}");
        numbers
    }

    const ALL: Retention = Retention { size: u64::MAX, ttl_ms: u64::MAX, bytes: u64::MAX };

    #[test]
    fn readers_get_what_they_ask_for_and_are_told_what_is_missing() {
        let mut copy = copy(&[3, 1, 4, 2]);
        copy.trim(Retention { size: 6, ..ALL }, at(5_000), 10);
        let cursor = |offset| Since::Cursor(copy.at(offset));
        let other = Since::Cursor(Cursor { edition: Edition::of_bits(6), offset: 7 });
        for (since, resume, first) in [
            (cursor(7), Resume::Exact, 8),
            (cursor(9), Resume::Exact, 10),
            (cursor(4), Resume::Exact, 5),
            (cursor(3), Resume::Gap(Some(1)), 5),
            (cursor(0), Resume::Gap(Some(4)), 5),
            (cursor(10), Resume::Gap(None), 5),
            (other, Resume::Gap(None), 5),
            (Since::Nowhere, Resume::Gap(None), 5),
            (Since::All, Resume::New, 5),
            (Since::Now, Resume::New, 10),
            (Since::Last(2), Resume::New, 8),
            (Since::Last(100), Resume::New, 5),
            (Since::Age(1_500), Resume::New, 9),
            (Since::Age(0), Resume::New, 10),
        ] {
            let page = copy.page(Ticket(1), &wanted(since), 9, at(5_000));
            assert_eq!((page.resume, numbers(&page)), (resume, (first..=9).collect()), "{since:?}");
            assert!(page.follows && !page.more && page.end == copy.at(9));
        }
    }

    #[test]
    fn pages_go_forward_and_back_without_a_hole() {
        let copy = copy(&[3, 1, 4, 2]);
        let mut wanted = Wanted { limit: 4, ..wanted(Since::All) };
        let page = copy.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more, page.follows), (vec![1, 2, 3, 4], true, false));
        wanted.since = Since::Cursor(copy.at(8));
        let page = copy.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more, page.follows), (vec![9, 10], false, true));
        wanted = Wanted { newest: true, since: Since::All, ..wanted };
        let page = copy.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![7, 8, 9, 10], true));
        wanted.before = Some(copy.at(7));
        let page = copy.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![3, 4, 5, 6], true));
        wanted.before = Some(copy.at(3));
        let page = copy.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![1, 2], false));
    }

    #[test]
    fn a_page_holds_at_least_one_message_however_long() {
        let mut copy = Copy::new(Edition::of_bits(5));
        for number in 1..=3 {
            let mut frames = BytesMut::new();
            frame::encode(&mut frames, OpCode::Binary, &vec![0; PAGE_BYTES]);
            let origin = Origin { place: PLACE, number, heard: 0, key: None };
            copy.append(&origin, FROM, &frames, Time::ZERO, 0);
        }
        for (newest, before) in [(false, 0), (true, 2)] {
            let page = copy.page(Ticket(1), &Wanted { newest, ..wanted(Since::All) }, 3, Time::ZERO);
            assert_eq!((frame::count(&page.frames), page.before.offset, page.more), (1, before, true));
        }
    }

    #[test]
    fn a_run_that_comes_again_keeps_its_numbers() {
        let mut copy = copy(&[3, 1, 4]);
        let origin = |number, key| Origin { place: PLACE, number, heard: 1, key };
        assert_eq!([1, 2, 3].map(|number| copy.find(&origin(number, None))), [Some(8), Some(4), Some(8)]);
        assert_eq!(copy.find(&origin(4, None)), None);
        assert_eq!(copy.find(&Origin { place: (Life(8), ShardId(1)), ..origin(1, None) }), None, "another life's");
        let mut frames = BytesMut::new();
        frame::encode(&mut frames, OpCode::Text, b"x");
        copy.append(&origin(4, Some(99)), FROM, &frames, at(4_000), 0);
        let elsewhere = Origin { place: (Life(8), ShardId(0)), number: 77, heard: 0, key: Some(99) };
        assert_eq!(copy.find(&elsewhere), Some(9), "the same key by way of another node");
        copy.expire(u64::MAX, at(4_000) + KEY_AGE_MAX, 9);
        assert_eq!(copy.find(&elsewhere), None);
        copy.forget_ended(|life| life != Life(7));
        assert_eq!(copy.find(&origin(4, None)), None);
    }

    #[test]
    fn limits_take_the_oldest_that_are_released() {
        let mut copy = copy(&[3, 1, 4]);
        copy.trim(Retention { size: 1, ..ALL }, at(3_000), 5);
        assert_eq!(copy.first(), 6, "the others are not released");
        copy.trim(Retention { bytes: 2, ..ALL }, at(3_000), 8);
        assert_eq!((copy.first(), copy.last), (7, 8));
        copy.trim(Retention { ttl_ms: 10, ..ALL }, at(3_009), 8);
        assert_eq!(copy.first(), 7);
        copy.trim(Retention { ttl_ms: 10, ..ALL }, at(3_010), 8);
        assert_eq!((copy.first(), copy.payload, copy.held), (9, 0, 0));
        let page = copy.page(Ticket(1), &wanted(Since::Cursor(copy.at(8))), 8, at(4_000));
        assert_eq!((page.resume, page.follows), (Resume::Exact, true), "all has expired, and nothing was missed");
    }

    proptest! {
        #[test]
        fn a_copy_in_pieces_is_the_same_copy(
            runs in prop::collection::vec(1u64..700, 0..20), size in 1u64..9_000, keyed in any::<bool>(),
        ) {
            let mut whole = copy(&runs);
            if keyed {
                let mut frames = BytesMut::new();
                frame::encode(&mut frames, OpCode::Text, b"x");
                let origin = Origin { place: PLACE, number: 100, heard: 3, key: Some(5) };
                whole.append(&origin, FROM, &frames, at(20_000), 9);
            }
            whole.trim(Retention { size, ..ALL }, at(20_000), whole.last);
            let mut piece = whole.piece(None);
            let mut other = Copy::of_piece(&piece);
            loop {
                other.add(&piece);
                if piece.is_last {
                    break;
                }
                piece = whole.piece(Some(other.last));
            }
            let shown = |copy: &Copy| {
                let frames: Vec<u8> = copy.runs.iter().flat_map(|run| run.frames.to_vec()).collect();
                (copy.end(), copy.first(), copy.payload, copy.seen.clone(), copy.keys.clone(), copy.key_ages.clone(), frames)
            };
            prop_assert_eq!(shown(&whole), shown(&other));
        }
    }
}
