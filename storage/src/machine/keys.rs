//! Builds and checks the keys of the state machine's rows. A key is a `Space` byte followed by big-endian integers. In `Space::Data`, the
//! channel and a `Table` byte come next. The parent module lists all layouts.

use std::ops::{Deref, Range};

use smallvec::SmallVec;

use crate::protocol::ChannelKey;

/// The length of the longest key.
const KEY_BYTES_MAX: usize = 34;

/// Holds any key, or the end of a range of keys, without an allocation.
pub(crate) type KeyBytes = SmallVec<u8, 36>;

/// The first byte of a key.
#[derive(Clone, Copy)]
pub(super) enum Space {
    Summary = 1,
    Sessions = 2,
    Headers = 3,
    Timers = 4,
    Data = 5,
    Groups = 6,
    Unreported = 7,
    Records = 8,
    Publishers = 9,
    KeyBlocks = 10,
    KeyPages = 11,
    Schedules = 12,
    ScheduleImport = 13,
    WallClock = 14,
    TaskRecordSummary = 15,
    TaskRecordsByAge = 16,
    TaskRecordsByQueue = 17,
    TaskRecords = 18,
    Alarms = 19,
    ScheduleTotals = 20,
    ScheduleDefinitions = 21,
    ScheduleTimers = 22,
    SchedulesByTime = 23,
    Census = 31,
}

impl Space {
    pub(super) fn contains(self, key: &[u8]) -> bool {
        key.first() == Some(&(self as u8))
    }
}

/// Returns whether a row can hold what a client has sent. The others hold only numbers and digests.
pub(super) fn has_content(key: &[u8]) -> bool {
    [Space::Data, Space::Unreported, Space::Schedules, Space::TaskRecords, Space::ScheduleDefinitions]
        .iter()
        .any(|space| space.contains(key))
}

/// The kinds of rows that belong to a channel.
#[derive(Clone, Copy)]
pub(super) enum Table {
    Messages = 0,
    KeysByDigest = 1,
    KeysByAge = 2,
    Offsets = 3,
    Bodies = 4,
    States = 5,
    Ready = 6,
    Delayed = 7,
    Leased = 8,
    Dead = 9,
    Sweeps = 10,
    Active = 11,
    Blocked = 12,
    Errors = 13,
    Unreported = 14,
    EarlierLogs = 15,
    Schedules = 16,
    GroupSizes = 17,
    GroupTotals = 18,
    Members = 19,
    GroupsBySize = 20,
    GroupPauses = 21,
    PauseAgenda = 22,
    Ranks = 23,
    LatestTasks = 24,
    Receipts = 25,
    Successors = 26,
    FeedPositions = 32,
    FeedLag = 33,
}

/// A key, or a prefix of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(KeyBytes);

impl Key {
    pub(super) fn new(space: Space) -> Self {
        Key(KeyBytes::from(&[space as u8]))
    }

    pub(super) fn table(channel: ChannelKey, table: Table) -> Self {
        let mut key = Key::new(Space::Data).with(channel.0);
        key.0.push(table as u8);
        key
    }

    pub(super) fn with(mut self, number: u64) -> Self {
        self.0.extend_from_slice_copy(&number.to_be_bytes());
        self
    }

    pub(super) fn with_wide(mut self, number: u128) -> Self {
        self.0.extend_from_slice_copy(&number.to_be_bytes());
        self
    }

    /// Returns a range that holds exactly the keys with this prefix.
    pub(super) fn all(self) -> Range<Key> {
        let mut end = self.clone();
        end.0.resize(KEY_BYTES_MAX + 1, u8::MAX);
        self..end
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Checks a key that comes from outside the store. It accepts unknown kinds of rows, which a later version may have added.
pub(crate) fn check_key(key: &[u8]) -> Result<(), &'static str> {
    let channel_end = 1 + size_of::<ChannelKey>();
    match key.first() {
        None => Err("is empty"),
        // 0 is reserved for the replica's own state, and 255 sorts at or after the end of every scan.
        Some(&(u8::MIN | u8::MAX)) => Err("starts with a reserved byte"),
        // A longer key could survive the deletion of its channel, whose range assumes `KEY_BYTES_MAX`.
        _ if key.len() > KEY_BYTES_MAX => Err("is too long"),
        // A malformed key here would end the enumeration of the stored channels early.
        _ if Space::Headers.contains(key) && key.len() != channel_end => Err("names no channel"),
        _ if Space::Data.contains(key) && key.len() <= channel_end => Err("names no table of a channel"),
        _ => Ok(()),
    }
}

/// Returns the last `N` numbers of a key.
pub(super) fn suffix<const N: usize>(key: &[u8]) -> [u64; N] {
    let mut numbers = [0; N];
    for (number, bytes) in numbers.iter_mut().rev().zip(key.as_rchunks().1.iter().rev()) {
        *number = u64::from_be_bytes(*bytes);
    }
    numbers
}
