//! The *header* of a durable channel: its settings, counters and timer, without its messages or tasks.
//!
//! A *charge* is the number of bytes that count against the storage limits. `header_row` stores the fields that serde skips here.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::clock::Moment;
use super::failure_streak::FailureStreak;
use super::rows;
use super::throttle::Throttle;
use super::wall_clock::{Due, WallClock};
use crate::protocol::{Kind, QueueCounts, QueueOptions, QueueTotals, Settings, Size};

/// What a channel is charged for its header and its timer.
const CHANNEL_CHARGE: u64 = 192;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    /// What the channel's other rows are charged.
    pub(super) charged: u64,
    /// No work is due before this. It may be earlier than necessary.
    pub(super) timer: Option<Moment>,
    pub(super) keys: KeyWindow,
    pub(super) content: Content,
    /// Omitted when it is `None`, so that versions of wrs without this field can still read the header.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) extension: Option<Extension>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct Extension {
    /// The revision of the settings, or 0 for those of the first append.
    pub(super) revision: u32,
    /// The quota group that the channel's charge counts towards, or 0.
    pub(super) group: u64,
}

/// The sequence numbers of the stored idempotency keys.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct KeyWindow {
    pub(super) first: u64,
    pub(super) next: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "each write copies its header, and a box would cost an allocation")]
pub(super) enum Content {
    /// Nothing has been appended, so the settings are unknown.
    #[default]
    Empty,
    History(History),
    Queue(Queue),
    /// Refuses writes that were under way when the channel was deleted.
    Deleted {
        until: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct History {
    pub(super) size_max: u64,
    pub(super) bytes_max: u64,
    pub(super) ttl_ms: u64,
    /// The newest offset.
    pub(super) last: u64,
    /// The rows up to this offset have been deleted. Retention may already hide later ones.
    pub(super) trimmed: u64,
    /// The sizes of all messages that were ever appended, and of the deleted ones.
    pub(super) bytes_appended: u64,
    pub(super) bytes_trimmed: u64,
    /// Whether the row at `last` is the end of the stream.
    pub(super) is_closed: bool,
    /// Earlier settings have removed the messages up to this offset, and some of their rows remain. Otherwise it is 0.
    #[serde(skip)]
    pub(super) removed: u64,
}

/// It uses 0 rather than options where it can, because every write copies and compares it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) size_max: u64,
    pub(super) bytes_max: u64,
    pub(super) lease_ms: u64,
    pub(super) attempts_max: Option<u32>,
    pub(super) backoff_ms: u64,
    /// The newest offset.
    pub(super) last: u64,
    /// The number and the sizes of the stored tasks.
    pub(super) size: u64,
    pub(super) bytes: u64,
    /// The longest frame since the queue was last empty.
    pub(super) frame_max: u64,
    pub(super) counts: QueueCounts,
    /// Orders the tasks that become ready in the same millisecond.
    pub(super) sequence: u64,
    /// Increases when all dead letters are retried or discarded. Those of earlier epochs no longer count, although their rows may remain.
    pub(super) dead_epoch: u64,

    #[serde(skip)]
    pub(super) options: QueueOptions,
    #[serde(skip)]
    pub(super) blocked: u64,
    /// The number of dead letters that have yet to be reported to another channel.
    #[serde(skip)]
    pub(super) unreported: u64,
    /// Whether new leases get a sequence number even without `Feature::EntrySequences`, because a cancellation is under way.
    #[serde(skip)]
    pub(super) numbers_leases: bool,

    #[serde(skip)]
    pub(super) throttle: Throttle,
    #[serde(skip)]
    pub(super) pause_ends: PauseEnds,
    /// Nothing is due on the wall clock before this time in milliseconds since 1970. It is 0 if nothing waits for that clock.
    #[serde(skip)]
    pub(super) alarm: u64,

    #[serde(skip)]
    pub(super) totals: QueueTotals,
    /// The log time of the last lease, success or resume.
    #[serde(skip)]
    pub(super) progressed_at: u64,
    #[serde(skip)]
    pub(super) failures: FailureStreak,

    /// How long the records of finished tasks are kept, or 0 if there are none.
    #[serde(skip)]
    pub(super) keep_ms: u32,
    /// Present while the queue may have records. None of them is from before this log time.
    #[serde(skip)]
    pub(super) oldest_record: Option<u64>,
    /// Whether the queue may have rows of `queue/receipts`.
    #[serde(skip)]
    pub(super) has_receipts: bool,

    /// It never changes. See `queue/unordered`.
    #[serde(skip)]
    pub(super) is_unordered: bool,
    /// In an unordered queue, the round of the last task that was leased.
    #[serde(skip)]
    pub(super) round: u64,
    /// The number of tasks in the rank index. See `queue/priorities`.
    #[serde(skip)]
    pub(super) ranked: u32,
    /// The number of tasks with a negative priority.
    #[serde(skip)]
    pub(super) negative: u32,

    #[serde(skip)]
    pub(super) group_size: Option<NonZeroU32>,
    /// It includes the groups whose tasks are still returning from a pause.
    #[serde(skip)]
    pub(super) paused_groups: u32,
    /// The first offset that was added after the start of the census, or will be. It is 0 until that start.
    #[serde(skip)]
    pub(super) first_offset: u64,
    /// The tasks from this offset on are in the census. See `queue/census`.
    #[serde(skip)]
    pub(super) census_from: u64,
    /// The same for the counts that precede a complete census. It is 0 until the queue has had a `group_size`.
    #[serde(skip)]
    pub(super) counted_from: u64,
}

/// The latest [`Due`] of a timed pause on each of the two clocks, or 0. Which of them comes later depends on the steps of the wall clock,
/// so the pause lasts until both have passed. It is empty unless the pause ends by itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct PauseEnds([u64; 2]);

impl PauseEnds {
    pub(super) fn iter(self) -> impl Iterator<Item = Due> {
        self.0.into_iter().filter(|end| *end > 0).map(Due)
    }

    pub(super) fn is_empty(self) -> bool {
        self == PauseEnds::default()
    }

    pub(super) fn add(&mut self, end: Due) {
        let [on_log_time, on_wall_clock] = &mut self.0;
        let latest = if end.is_wall_time() { on_wall_clock } else { on_log_time };
        *latest = end.0.max(*latest);
    }

    /// Returns when the pause ends, in milliseconds since 1970.
    pub(super) fn wall_time(self, clock: &WallClock) -> Option<u64> {
        self.iter().filter_map(|end| clock.wall_time(end)).max()
    }
}

impl Queue {
    pub(super) fn keeps_records(&self) -> bool {
        self.keep_ms > 0
    }
}

impl Content {
    /// Keeps the data. A history cannot become a queue, or the reverse.
    pub(super) fn configure(&mut self, settings: Settings, is_new_revision: bool) {
        match (&mut *self, Content::new(settings)) {
            (Content::Empty, new) => *self = new,
            (Content::History(old), Content::History(History { size_max, bytes_max, ttl_ms, .. })) => {
                *old = History { size_max, bytes_max, ttl_ms, ..*old };
            }
            (Content::Queue(old), Content::Queue(new)) => {
                let Queue { size_max, bytes_max, lease_ms, attempts_max, backoff_ms, group_size, .. } = new;
                *old = Queue { size_max, bytes_max, lease_ms, attempts_max, backoff_ms, group_size, ..*old };
                old.options.report_as = new.options.report_as;
                old.throttle.set_limits(new.throttle.limits());
                if group_size.is_some() && old.counted_from == 0 {
                    old.counted_from = old.last + 1;
                }
                // An entry from the upgrade to format 5 can have the same revision without `keep`.
                if is_new_revision || new.keeps_records() {
                    old.keep_ms = new.keep_ms;
                }
            }
            _ => {}
        }
    }

    pub(super) fn new(settings: Settings) -> Self {
        let Settings { size: size_max, bytes: bytes_max, kind } = settings;
        let settings = match kind {
            Kind::History { ttl_ms } => {
                return Content::History(History { size_max, bytes_max, ttl_ms, ..History::default() });
            }
            Kind::Queue(settings) => settings,
        };
        let mut queue = Queue {
            size_max,
            bytes_max,
            lease_ms: settings.lease_ms.into(),
            attempts_max: settings.attempts,
            backoff_ms: settings.backoff_ms.into(),
            options: settings.options(),
            keep_ms: settings.keep_ms,
            is_unordered: settings.is_unordered,
            group_size: settings.group_size,
            counted_from: settings.group_size.is_some().into(),
            ..Queue::default()
        };
        queue.throttle.set_limits(settings.limits);
        Content::Queue(queue)
    }

    /// Gives a channel its settings, unless an earlier write has done so.
    pub(super) fn initialize(&mut self, settings: Settings) {
        if let Content::Empty = self {
            *self = Content::new(settings);
        }
    }
}

impl Header {
    pub(super) fn has_data(&self) -> bool {
        match self.content {
            Content::Empty => self.charged > 0,
            Content::History(_) | Content::Queue(_) => true,
            Content::Deleted { .. } => false,
        }
    }

    /// Whether the channel has nothing but settings.
    pub(super) fn is_only_configured(&self) -> bool {
        let is_configured = self.revision() > 0 || self.queue().is_some_and(Queue::keeps_records);
        let is_paused = self.queue().is_some_and(|queue| queue.throttle.is_paused() || queue.paused_groups > 0);
        is_configured && self.last() == 0 && self.charged == 0 && !is_paused
    }

    pub(super) fn revision(&self) -> u32 {
        self.extension.unwrap_or_default().revision
    }

    pub(super) fn group(&self) -> u64 {
        self.extension.unwrap_or_default().group
    }

    pub(super) fn size(&self) -> Size {
        match self.content {
            Content::History(history) => Size {
                messages: history.removable_end() - 1 - history.trimmed,
                bytes: history.bytes_appended - history.bytes_trimmed,
            },
            Content::Queue(queue) => Size { messages: queue.size, bytes: queue.bytes },
            Content::Empty | Content::Deleted { .. } => Size::default(),
        }
    }

    /// Returns what the whole channel is charged.
    pub(super) fn total_charge(&self) -> u64 {
        if self.has_data() { CHANNEL_CHARGE + self.charged } else { 0 }
    }

    /// Returns the newest offset.
    pub(super) fn last(&self) -> u64 {
        match self.content {
            Content::History(history) => history.last,
            Content::Queue(queue) => queue.last,
            Content::Empty | Content::Deleted { .. } => 0,
        }
    }

    pub(super) fn queue(&self) -> Option<&Queue> {
        if let Content::Queue(queue) = &self.content { Some(queue) } else { None }
    }

    /// The channel's entry in the index of alarms.
    pub(super) fn alarm(&self) -> Option<Moment> {
        self.queue().filter(|queue| queue.alarm > 0).map(|queue| Moment { generation: 0, time: queue.alarm })
    }

    /// See [`History::removed`].
    pub(super) fn removed(&self) -> u64 {
        if let Content::History(history) = &self.content { history.removed } else { 0 }
    }

    /// The label under which its dead letters wait to be reported, if any do.
    pub(super) fn unreported_label(&self) -> Option<u128> {
        self.queue().filter(|queue| queue.unreported > 0)?.options.report_as
    }

    pub(super) fn counts(&self) -> QueueCounts {
        self.queue().map(|queue| queue.counts).unwrap_or_default()
    }
}
