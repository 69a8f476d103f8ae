//! A model of a node's channels, and the checks of what reaches them. The checks are the guarantees of `docs/outbox.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use wrs_outbox::{LEASE, Row, Time};

/// How long a row may wait for others.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a slow channel may delay a request with other rows.
const REQUEST_MAX: Duration = Duration::from_millis(400);
/// A channel cannot tell whether it has had a key before this time.
const KEY_MEMORY_MS: u64 = 2_000;

/// Why a channel, or a group, accepts nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    Missing,
    Full,
    /// It responds after this long.
    Slow(Duration),
    /// Another transaction locks one of its rows, or a trigger rejects one. The node knows nothing of that.
    Locked,
}

/// A channel, and one of its groups or `None`.
pub(crate) type Place = (String, Option<String>);

/// A row, which is known by its index.
#[derive(Default, Debug)]
pub(crate) struct Record {
    pub(crate) place: Place,
    /// Whether the node refuses it for good.
    pub(crate) is_bad: bool,
    pub(crate) transaction: u64,
    pub(crate) began: Time,
    pub(crate) committed: Option<Time>,
    /// For a command, whether it has run.
    pub(crate) is_stored: bool,
    pub(crate) is_cancel: bool,
    pub(crate) is_recheck: bool,
    /// Whether its row was deleted for a cancel.
    pub(crate) is_purged: bool,
    /// When the node has last refused it for lack of room.
    refused: Option<Time>,
    /// Whether the node has said that it cannot tell whether it has the row.
    was_unknown: bool,
}

impl Record {
    /// Whether the manual orders it before a row with a higher index.
    fn precedes(&self, later: &Record) -> bool {
        self.transaction == later.transaction || self.committed.is_some_and(|time| time < later.began)
    }

    fn is_open(&self) -> bool {
        !self.is_stored && !self.is_bad && !self.is_purged
    }
}

#[derive(Default, Debug)]
pub(crate) struct Channels {
    pub(crate) records: Vec<Record>,
    /// Each with the time at which it ends.
    obstacles: Vec<(Place, Obstacle, Time)>,
    /// From when each place must be prompt again.
    free_since: BTreeMap<Place, Time>,
    /// The same for the cancels of each channel, which need no room.
    commands_free_since: BTreeMap<String, Time>,
    /// The groups that have refused a row, or have had a cancel.
    pub(crate) were_full: BTreeSet<Place>,
    /// Until when each channel has had a row that could not be marked.
    locked_until: BTreeMap<String, Time>,
    /// Until when a failure of a server or of the database excuses any wait.
    pub(crate) excused_until: Time,
    /// When a holder has last cancelled a request. The next cannot tell which waiting rows that had.
    pub(crate) cancelled: Time,
    /// The end of each short request that a slow channel has delayed.
    delayed: Vec<Time>,
    /// The rows that were stored after an unknown outcome.
    pub(crate) unknown: u64,
}

impl Channels {
    /// A row's key ends with its index.
    pub(crate) fn record(&self, row: &Row) -> &Record {
        &self.records[row.key[24..].parse::<usize>().unwrap()]
    }

    /// A row has left the table without being published.
    pub(crate) fn on_purged(&mut self, row: &Row) {
        let index = row.key[24..].parse::<usize>().unwrap();
        let (record, later) = self.records[index..].split_first_mut().unwrap();
        let cancels = |other: &Record| other.is_cancel && other.place == record.place && other.committed.is_some();
        assert!(!record.is_cancel && later.iter().any(cancels), "row {index} is deleted without a later cancel");
        record.is_purged = true;
    }

    pub(crate) fn obstruct(&mut self, place: Place, obstacle: Obstacle, end: Time) {
        // Permitted by docs/spec/transactions.md#waiting-rows: the time after a lock, and after a channel has been slow.
        let grace = match obstacle {
            Obstacle::Missing | Obstacle::Full => Duration::ZERO,
            Obstacle::Slow(_) => 2 * LEASE,
            Obstacle::Locked => 2 * WAIT_MAX,
        };
        let free_since = self.free_since.entry(place.clone()).or_default();
        *free_since = (end + grace).max(*free_since);
        if obstacle == Obstacle::Locked {
            self.locked_until.insert(place.0.clone(), *free_since);
        }
        if obstacle != Obstacle::Full {
            let free_since = self.commands_free_since.entry(place.0.clone()).or_default();
            *free_since = (end + grace).max(*free_since);
        }
        self.obstacles.push((place, obstacle, end));
    }

    fn obstacle(&self, now: Time, place: &Place) -> Option<Obstacle> {
        let applies = |(other, obstacle, end): &&(Place, Obstacle, Time)| {
            other == place && now < *end && *obstacle != Obstacle::Locked
        };
        self.obstacles.iter().find(applies).map(|(_, obstacle, _)| *obstacle)
    }

    /// Handles a batch that may take `limit`. Returns how long it takes, and the response. `coin` decides about a message that times out.
    pub(crate) fn publish(&mut self, now: Time, body: &[u8], limit: Duration, coin: bool) -> (Duration, u16, Value) {
        let body: Value = serde_json::from_slice(body).unwrap();
        let messages = body["messages"].as_array().unwrap();
        let (mut ended, mut duration, mut results) = (BTreeMap::new(), Duration::ZERO, Vec::new());
        let mut full = BTreeSet::new();
        for message in messages {
            if message["data"].as_str().unwrap().contains("invalid") {
                results.push(json!({"status": 400, "code": "malformed"}));
                continue;
            }
            let index: usize = message["data"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();
            let channel = self.records[index].place.0.clone();
            let (status, code) = match (ended.get(&channel), self.obstacle(now, &(channel.clone(), None))) {
                (Some(status), _) => (*status, ""),
                _ if full.contains(&self.records[index].place) => (424, ""),
                _ if self.records[index].is_recheck => self.attempt(now, index, message),
                (_, Some(Obstacle::Slow(latency))) if latency >= limit => {
                    duration = limit;
                    (if coin && self.attempt(now, index, message).0 == 200 { 504 } else { 503 }, "")
                }
                (_, obstacle) => {
                    if let Some(Obstacle::Slow(latency)) = obstacle {
                        duration = duration.max(latency);
                        ended.extend((latency >= limit / 2).then(|| (channel.clone(), 503)));
                    }
                    self.attempt(now, index, message)
                }
            };
            if status == 429 || full.contains(&self.records[index].place) {
                full.insert(self.records[index].place.clone());
            } else if status != 200 {
                ended.insert(channel, if matches!((status, code), (503 | 504, "")) { 503 } else { 424 });
            }
            results.push(json!({"status": status, "code": Some(code).filter(|code| !code.is_empty())}));
        }
        self.delayed.extend((!duration.is_zero() && limit <= REQUEST_MAX).then_some(now + duration));
        (duration, 200, json!({"data": results}))
    }

    fn attempt(&mut self, now: Time, index: usize, message: &Value) -> (u16, &'static str) {
        let place = self.records[index].place.clone();
        let obstacles = (self.obstacle(now, &(place.0.clone(), None)), self.obstacle(now, &place));
        let (record, resent) = (&mut self.records[index], message["resent"].as_u64());
        let was_locked = self.locked_until.get(&place.0).is_some_and(|end| *end > record.began);
        assert!(record.committed.is_some(), "row {index} is published, but not committed");
        if record.is_stored {
            // Permitted by docs/spec/transactions.md#waiting-rows: a locked row is repeated with only its key.
            assert!(message["key"].is_string() || record.was_unknown, "row {index} is repeated without its key");
            let is_command = record.is_cancel || record.is_recheck;
            assert!(resent.is_some() || was_locked || is_command, "row {index} is repeated as if it were new");
            return (200, "");
        }
        if resent.is_some_and(|age| age > KEY_MEMORY_MS) {
            let was_clear =
                record.refused.is_some_and(|refused| refused > self.excused_until.max(self.cancelled)) && !was_locked;
            let is_full =
                matches!(obstacles, (Some(Obstacle::Full | Obstacle::Missing), _) | (_, Some(Obstacle::Full)));
            assert!(is_full || !was_clear, "row {index} was clearly refused, and is in doubt");
            if !is_full {
                record.was_unknown = true;
                return (409, "outcome-unknown");
            }
        }
        // A command needs no room, and a recheck no channel.
        let is_free = record.is_recheck || record.is_cancel && obstacles.0 != Some(Obstacle::Missing);
        let refusal = match if is_free { (None, None) } else { obstacles } {
            _ if record.is_bad => return (409, "closed"),
            (Some(Obstacle::Missing), _) => (404, "no-channel"),
            (Some(Obstacle::Full), _) => (503, "queue-full"),
            (_, Some(Obstacle::Full)) => (429, "group-full"),
            _ => {
                self.store(index);
                return (200, "");
            }
        };
        record.refused = (!record.was_unknown).then_some(now);
        self.were_full.extend((refusal.0 == 429).then_some(place));
        refusal
    }

    fn store(&mut self, index: usize) {
        let record = &self.records[index];
        let is_cancelled = |later: &Record| {
            later.is_cancel && later.is_stored && later.place == record.place && record.precedes(later)
        };
        assert!(record.is_cancel || !self.records[index..].iter().any(is_cancelled), "row {index} follows its cancel");
        // Permitted by docs/spec/transactions.md#commands: a recheck waits for nothing, and a cancel keeps its place only in its group.
        let is_ordered = |earlier: &Record| match (record.is_cancel, earlier.is_cancel) {
            _ if record.is_recheck || earlier.is_recheck => false,
            (true, true) => false,
            (true, _) | (_, true) => earlier.place == record.place,
            (false, false) => true,
        };
        for (other, earlier) in self.records[..index].iter().enumerate().filter(|(_, earlier)| earlier.is_open()) {
            // A row that was in flight when a cancel deleted it only has to arrive before that.
            let precedes = earlier.precedes(record) && is_ordered(earlier) && !record.is_purged;
            // Permitted by docs/outbox.md#rows-that-stay-in-the-table: a row that waits for its group holds up only that group.
            let is_passed = earlier.place != record.place && self.were_full.contains(&earlier.place);
            assert!(!precedes || earlier.place.0 != record.place.0 || is_passed, "row {index} overtakes row {other}");
        }
        self.unknown += u64::from(record.was_unknown);
        self.records[index].is_stored = true;
    }

    /// Fails if a row waits although its own channel and group would take it.
    pub(crate) fn check_waits(&self, now: Time, has_too_many_lanes: bool) {
        for (index, record) in self.records.iter().enumerate().filter(|(_, record)| record.is_open()) {
            let Some(committed) = record.committed else { continue };
            let places = [record.place.clone(), (record.place.0.clone(), None)];
            let (until, free) = (&self.commands_free_since, &self.free_since);
            let free = match (record.is_recheck, record.is_cancel) {
                (true, _) => Vec::from_iter(self.locked_until.get(&record.place.0)),
                (_, true) => Vec::from_iter(until.get(&record.place.0)),
                _ => places.iter().filter_map(|place| free.get(place)).collect(),
            };
            let free = free.into_iter().copied();
            let since = free.fold(committed.max(self.excused_until), Time::max);
            // Permitted by docs/spec/transactions.md#waiting-rows: beyond a limit, the lanes take turns.
            let limit = if has_too_many_lanes { 10 * WAIT_MAX } else { WAIT_MAX };
            // Permitted by docs/spec/transactions.md#waiting-rows: behind a backlog, each further request can meet a slow channel.
            let delays = self.delayed.iter().filter(|end| **end > since).count() as u32;
            let limit = limit + REQUEST_MAX * delays.saturating_sub(1);
            assert!(now <= since + limit, "row {index} has waited since {since:?}: {record:?}");
        }
    }
}
