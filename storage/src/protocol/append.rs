//! The one operation that adds messages to a history or tasks to a work queue, and its options.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{ChannelKey, GroupRun, Message, Messages, Offer, RunOffer, Settings, StrictKeys};

/// Adds messages or tasks: all of them, or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The first write creates the channel with these.
    pub settings: Settings,
    /// The publisher's serial number on the sending shard.
    pub publisher: u64,
    /// The digest of the idempotency key.
    pub key: Option<u128>,
    /// When it was requested, in milliseconds since 1970.
    pub time: u64,
    /// How long tasks wait before they are ready, unless they have [`Terms`].
    pub delay_ms: u64,
    /// Whether the last message is the end of the stream. It has an offset, and retention never removes it. On a stream that has
    /// ended, an end without other messages gets the first one's result.
    pub closes: bool,
    pub messages: Messages,
    /// The append is refused if the channel's quota group has no room.
    pub quota: Option<Quota>,
    /// Set by [`Append::set_options`]. The options are shared, because a shard keeps a copy of each write until it has the result.
    pub options: Option<Arc<AppendOptions>>,
}

impl Append {
    /// Returns an append without a key, a delay, a quota or any option.
    #[inline]
    pub fn new(settings: Settings, publisher: u64, time: u64, messages: Messages) -> Self {
        Append {
            settings,
            publisher,
            key: None,
            time,
            delay_ms: 0,
            closes: false,
            messages,
            quota: None,
            options: None,
        }
    }

    /// Replaces the options. It allocates only if any of them is set.
    #[inline]
    pub fn set_options(&mut self, options: AppendOptions) {
        self.options = (options != *const { &AppendOptions::NONE }).then(|| Arc::new(options));
    }

    /// See [`Append::set_options`].
    #[inline]
    pub fn with(mut self, options: AppendOptions) -> Self {
        self.set_options(options);
        self
    }

    #[inline]
    pub fn options(&self) -> &AppendOptions {
        self.options.as_deref().unwrap_or(const { &AppendOptions::NONE })
    }

    /// Whether it has an idempotency key other than a numbered one.
    pub fn has_own_key(&self) -> bool {
        let AppendOptions { keys, strict, .. } = self.options();
        !keys.is_empty() || self.key.is_some() && strict.as_ref().is_none_or(|strict| strict.numbered.is_none())
    }

    /// Whether a client has added one of its tasks with `replace`.
    pub(super) fn replaces(&self) -> bool {
        match self.options() {
            AppendOptions { run: Some(_), .. } | AppendOptions { terms: TaskTerms::None, .. } => false,
            AppendOptions { terms: TaskTerms::Shared(terms), .. } => terms.identity.is_some(),
            AppendOptions { terms: TaskTerms::Each(terms), .. } => terms.iter().any(|terms| terms.identity.is_some()),
        }
    }
}

/// Everything that a plain append lacks. A new field must also get a layout in `encoding/append.rs`, which the compiler enforces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendOptions {
    /// Empty, or the digest of each message's own idempotency key. If any has been used, the result is `Refusal::KeyUsed`.
    pub keys: Vec<u128>,
    /// For numbered keys and for retries.
    pub strict: Option<StrictKeys>,
    /// The messages wait until each of these feeds has copied them.
    pub feeds: Option<Feeds>,
    pub records: Option<Records>,
    pub groups: Vec<GroupRun>,
    pub terms: TaskTerms,
    /// Empty if all are 0, or the priority of each task. It needs storage format 8. The groups of an ordered queue have no priorities.
    pub priorities: Vec<i8>,
    /// The group that the tasks without one count towards. From format 8 on, they also share its turn in an unordered queue.
    pub owner: Option<String>,
    pub forbidden_schedules: Option<ForbiddenSchedules>,
    /// Present if the task is a run of the schedule that owns its group. It must have shared terms with an identity.
    pub run: Option<Box<ScheduledRun>>,
}

impl AppendOptions {
    pub const NONE: Self = AppendOptions {
        keys: Vec::new(),
        strict: None,
        feeds: None,
        records: None,
        groups: Vec::new(),
        terms: TaskTerms::None,
        priorities: Vec::new(),
        owner: None,
        forbidden_schedules: None,
        run: None,
    };

    /// The group of the first task.
    pub fn group(&self) -> &str {
        GroupRun::expand(&self.groups).next().flatten().unwrap_or_default()
    }
}

/// The terms of the tasks in one append. A task that replaces another one never needs room in its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskTerms {
    /// All tasks wait for [`Append::delay_ms`], and replace nothing.
    None,
    /// All tasks have these terms and the same group. With an identity, each replaces the one before it, so only the last needs room.
    Shared(Terms),
    /// One for each task. They need room in the queue as if none of them replaced a task.
    Each(Vec<Terms>),
}

impl TaskTerms {
    /// `terms` has those of each task.
    pub fn new(terms: Vec<Terms>, groups: &[GroupRun]) -> Self {
        match terms.split_first() {
            None => TaskTerms::None,
            Some((first, later)) if groups.len() <= 1 && later.iter().all(|task| task == first) => {
                TaskTerms::Shared(*first)
            }
            Some(_) => TaskTerms::Each(terms),
        }
    }
}

/// When a task is due, and what it replaces.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Terms {
    pub wait: Wait,
    /// A digest of the task's name and user. If present, the task takes the place of the last one that joined its group, provided that
    /// this one is replaceable and has the same identity.
    pub identity: Option<u128>,
}

/// The options that a task was added with, as far as its receipt confirms them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StoredTerms {
    /// The time of [`Wait::Until`].
    pub at: Option<u64>,
    pub priority: i8,
    /// Whether it had a [`Terms::identity`].
    pub replaces: bool,
    /// Whether it has the group that the repeat names for it, or neither has one.
    pub has_same_group: bool,
}

/// How long a task waits before it is ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Wait {
    /// For this many milliseconds.
    For(u64),
    /// Until this time in milliseconds since 1970.
    Until(u64),
}

impl Default for Wait {
    fn default() -> Self {
        Wait::NONE
    }
}

impl Wait {
    pub const NONE: Wait = Wait::For(0);

    pub fn delay_ms(self) -> Option<u64> {
        if let Wait::For(delay_ms) = self { Some(delay_ms) } else { None }
    }

    pub fn until(self) -> Option<u64> {
        if let Wait::Until(time) = self { Some(time) } else { None }
    }
}

/// The append is refused if a stored schedule has one of these names, and adds its runs to the queue with this name.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ForbiddenSchedules {
    pub names: Vec<String>,
    pub queue: String,
}

/// The offer of a schedule's run. The task is added unless the store has already added that run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScheduledRun {
    /// The schedule is defined in the configuration.
    Configured(RunOffer),
    /// The schedule is defined in the store, with this revision.
    Stored(RunOffer, u64),
    /// The schedule's state is in its queue. Only logs from before storage format 5 have this.
    InQueue(Offer),
}

/// The records of an append's messages. A feed that can take them at once gets them in the same step, and no message waits for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Records {
    /// One for each message.
    pub records: SmallVec<Record, 1>,
    /// Some of [`Feeds::keys`].
    pub targets: SmallVec<Target, 1>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub message: Message,
    /// Where the frame has room for the log id and the offset of its source's cursor, as little-endian 64-bit integers.
    pub cursor_at: u32,
}

/// How a feed stores records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    /// As in [`Feeds::keys`].
    pub feed: ChannelKey,
    /// The channel that has its records.
    pub channel: ChannelKey,
    pub settings: Settings,
    pub quota: Option<Quota>,
    /// Whether the records are tasks in the group that has the source's name.
    pub is_grouped: bool,
}

/// The feeds of a source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Feeds {
    /// The source's name.
    pub name: String,
    pub keys: Vec<ChannelKey>,
}

/// The limit for the stored bytes of all channels in a quota group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    /// Any number but 0.
    pub group: u64,
    pub bytes_max: u64,
}
