//! A channel's record in the catalogue: its name, token and settings. A *durable* channel is stored on disk. A *shared* one is stored in
//! the *engine* (Redis), which several relays use. *First use* is the creation of a channel by a publish or subscribe to its name.

use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use wrs_storage::protocol::LeaseLimits;

use super::chosen::Chosen;
use super::feed::Feed;
use super::name::ChannelName;
use super::pattern::Pattern;
use crate::auth::admission::TokenHash;
use crate::base::name::{NAME_BYTES_MAX, has_escape};
use crate::base::random::Random;

/// The `ttl` of a history whose messages never expire.
pub(crate) const TTL_NEVER: u64 = u64::MAX;
/// The longest `keep` of a work queue, in milliseconds.
pub(crate) const KEEP_MS_MAX: u32 = 30 * 86_400_000;
/// The `groupLimit` -1, which only an unordered queue can have.
pub(crate) const NO_GROUP_LIMIT: u32 = u32::MAX;
/// The token hash of a channel without a token. No token has this hash.
const NO_TOKEN: [u8; 32] = [0; 32];
/// The smallest `sendBuffer` in bytes.
pub(crate) const SEND_BUFFER_MIN: usize = 4 << 10;
/// The default `sendBuffer` of a channel that skips messages.
const SKIP_BUFFER_DEFAULT: usize = 64 << 10;
/// The longest that a relay keeps the entry of an unused shared channel. The engine keeps a history for at least 600 seconds after
/// a renewal, and a subscription renews it every 200, so the entry goes first.
const SHARED_IDLE_MS_MAX: u64 = 300_000;

/// What happens to a subscriber that exceeds the channel's send buffer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Slow {
    /// The subscriber continues from the history, or is closed if there is none.
    #[default]
    Close,
    /// Only the newest message is held for it.
    Skip,
}

impl Slow {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Slow::Close => "close",
            Slow::Skip => "skip",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Slow::Close, Slow::Skip].into_iter().find(|slow| slow.as_str().eq_ignore_ascii_case(text))
    }
}

/// How far a channel in memory is on its way to the disk. An `Option` of an enum would take twice the memory in every channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Conversion(NonZeroU64);

impl Conversion {
    /// Its history accepts no more messages.
    pub(crate) const SEALED: Self = Conversion(NonZeroU64::MAX);

    /// It is sealed, and its history is being copied to this storage key. Each attempt has its own key.
    pub(crate) fn copying(key: NonZeroU64) -> Self {
        Conversion(key)
    }

    /// `None` until the copy begins.
    pub(crate) fn key(self) -> Option<u64> {
        (self != Self::SEALED).then_some(self.0.get())
    }
}

/// The limits of a history. The oldest messages are removed when any limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    /// The maximum number of messages, at least 1.
    pub size: u64,
    /// The maximum age in milliseconds, at least 1.
    pub ttl_ms: u64,
    /// The maximum total payload size in bytes, at least 1.
    pub bytes: u64,
}

impl Retention {
    /// For the limits of a work queue: how long it keeps the records of finished tasks.
    ///
    /// `keep` is stored as the age limit.
    pub(crate) fn keep_ms(self) -> Option<u32> {
        u32::try_from(self.ttl_ms).ok().filter(|keep_ms| *keep_ms <= KEEP_MS_MAX)
    }
}

impl Default for Retention {
    /// 100 messages, five minutes and 1 MiB.
    fn default() -> Self {
        Retention { size: 100, ttl_ms: 300_000, bytes: 1 << 20 }
    }
}

/// How a work queue leases and retries its tasks. Its `size` and `bytes` are those of the channel's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueSettings {
    pub(crate) lease_ms: u64,
    /// The number of failed attempts after which a task is a dead letter, or `None` for no limit.
    pub(crate) attempts: Option<u32>,
    pub(crate) backoff_ms: u64,
    pub(crate) features: QueueFeatures,
}

/// The optional settings of a work queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueFeatures {
    /// How many tasks of one group can be active, or leased if the queue is unordered. [`NO_GROUP_LIMIT`] stands for no limit.
    pub(crate) group_limit: u32,
    /// The opposite of `ordered`.
    pub(crate) is_unordered: bool,
    /// The most tasks of one group.
    pub(crate) group_size: Option<NonZeroU32>,
    /// Whether users can read and cancel the tasks that they have added.
    pub(crate) own_tasks: bool,
    /// The channel that is notified of each new dead letter.
    pub(crate) dead_letters: Option<ChannelText>,
    /// `concurrency` and `rate`.
    pub(crate) lease_limits: LeaseLimits,
}

impl QueueFeatures {
    pub(crate) const NONE: Self = QueueFeatures {
        group_limit: 1,
        is_unordered: false,
        group_size: None,
        own_tasks: false,
        dead_letters: None,
        lease_limits: LeaseLimits::NONE,
    };

    pub(crate) fn default_group_limit(is_unordered: bool) -> u32 {
        if is_unordered { NO_GROUP_LIMIT } else { Self::NONE.group_limit }
    }

    pub(crate) fn needs_format_7(&self) -> bool {
        self.is_unordered || self.group_size.is_some()
    }
}

/// The name or the id of a channel. It is stored inline, so that settings stay `Copy`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChannelText([u8; NAME_BYTES_MAX]);

impl ChannelText {
    /// Checks a name. The length of an id depends on the cluster, so only its characters are checked.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let is_id = text.contains('-') && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        (is_id || ChannelName::parse(text).is_ok()).then_some(ChannelText(bytes))
    }

    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }
}

impl std::fmt::Debug for ChannelText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

/// Where a durable channel's data is stored.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Storage {
    /// Identifies the data, because channel ids are reused. It is 0 only before [`Channel::draw_storage_key`].
    pub(crate) key: u64,
    pub(crate) partition: u16,
    /// `None` for a durable history.
    pub(crate) queue: Option<QueueSettings>,
}

/// A channel's record, which is the same on all nodes. It dereferences to its properties, and copies them before a change if
/// they are shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Channel {
    pub(crate) name: Option<ChannelName>,
    /// The channels that first use creates in a namespace share one allocation.
    pub(crate) properties: Arc<Properties>,
}

impl Deref for Channel {
    type Target = Properties;

    #[inline]
    fn deref(&self) -> &Properties {
        &self.properties
    }
}

impl DerefMut for Channel {
    fn deref_mut(&mut self) -> &mut Properties {
        Arc::make_mut(&mut self.properties)
    }
}

impl From<Properties> for Channel {
    fn from(properties: Properties) -> Self {
        Channel { name: None, properties: Arc::new(properties) }
    }
}

/// A channel's token and settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Properties {
    /// The SHA-256 hash of the channel's own token.
    pub(crate) token: TokenHash,
    pub(crate) pattern: Pattern,
    /// The maximum number of concurrent clients, or `None` for no limit.
    pub(crate) client_limit: Option<u64>,
    /// The idle time in milliseconds after which the channel is deleted, or `None` for no timeout.
    pub(crate) timeout_ms: Option<u64>,
    /// The limits of its history, or of a work queue's tasks.
    pub(crate) history: Option<Retention>,
    pub(crate) presence: bool,
    /// Whether members may set a state. It requires `presence`.
    pub(crate) presence_state: bool,
    pub(crate) slow: Slow,
    /// In bytes, or `None` for the default.
    pub(crate) send_buffer: Option<NonZeroUsize>,
    pub(crate) closable: bool,
    /// Whether its history is in the engine (`WRS_ENGINE`).
    pub(crate) shared: bool,
    /// `None` unless the channel is durable. Other channels pay only for the pointer.
    pub(crate) storage: Option<Arc<Storage>>,
    /// Counts the changes of its settings.
    pub(crate) revision: u32,
    /// Whether a request has changed its settings, which an expiry would undo. See [`Channel::can_be_kept`].
    pub(crate) is_customized: bool,
    /// The limits that a `PATCH` has set while the channel can be converted, and a `timeout` that any request has set.
    pub(crate) chosen: Chosen,
    /// `None` unless the channel is becoming durable.
    pub(crate) conversion: Option<Conversion>,
    /// Whether the storage had no room for its last conversion. It then serves from memory until the next attempt.
    pub(crate) is_postponed: bool,
    /// A digest of the user who created it by first use, if its namespace limits the channels per user. For a channel from `PUT`, see
    /// [`Channel::record_durability`].
    pub(crate) creator: Option<NonZeroU64>,
    /// Whether it no longer counts towards the quota of its creator, because it would have expired unless something had kept it.
    pub(crate) has_left_quota: bool,
    /// `None` unless the channel is a feed.
    pub(crate) feed: Option<Arc<Feed>>,
}

impl Properties {
    /// No token, limits or optional features.
    pub(crate) fn new(pattern: Pattern) -> Self {
        Properties {
            token: TokenHash::from_bytes(NO_TOKEN),
            pattern,
            client_limit: None,
            timeout_ms: None,
            history: None,
            presence: false,
            presence_state: false,
            slow: Slow::Close,
            send_buffer: None,
            closable: false,
            shared: false,
            storage: None,
            revision: 0,
            is_customized: false,
            chosen: Chosen::NONE,
            conversion: None,
            is_postponed: false,
            creator: None,
            has_left_quota: false,
            feed: None,
        }
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.storage.is_some()
    }

    /// `None` unless the channel is a work queue.
    pub(crate) fn queue(&self) -> Option<QueueSettings> {
        self.storage.as_ref()?.queue
    }

    /// The limits of its history. `None` for a work queue, whose limits belong to the setting `queue`.
    pub(crate) fn history_limits(&self) -> Option<Retention> {
        self.history.filter(|_| self.queue().is_none())
    }
}

impl Channel {
    /// A channel without a name, a token, limits or optional features.
    pub(crate) fn new(pattern: Pattern) -> Self {
        Properties::new(pattern).into()
    }

    /// Whether it has no name, and no settings but a client limit, a timeout and a history in memory.
    pub(crate) fn is_basic(&self) -> bool {
        let Properties {
            token: _,
            pattern,
            client_limit: _,
            timeout_ms: _,
            history: _,
            presence,
            presence_state,
            slow,
            send_buffer,
            closable,
            shared,
            storage,
            revision: _,
            // Only a channel with a name has these five.
            is_customized: _,
            chosen: _,
            conversion: _,
            is_postponed: _,
            has_left_quota: _,
            creator,
            feed,
        } = &**self;
        let has_flags = *presence || *presence_state || *closable || *shared || *slow != Slow::Close;
        let has_parts =
            self.name.is_some() || send_buffer.is_some() || storage.is_some() || creator.is_some() || feed.is_some();
        !has_flags && !has_parts && *pattern != Pattern::WorkQueue
    }

    /// Whether both are revisions of one channel. An id alone does not show that, because ids are reused.
    pub(crate) fn is_same_channel(&self, other: &Channel) -> bool {
        let store = |channel: &Channel| (channel.history.is_some(), channel.storage_key(), channel.conversion);
        self.has_same_identity(other) && store(self) == store(other)
    }

    /// Whether both have the same values of all that not even a conversion changes.
    pub(super) fn has_same_identity(&self, other: &Channel) -> bool {
        let fixed = |channel: &Channel| (channel.token, channel.pattern, channel.shared, channel.creator);
        self.name == other.name && fixed(self) == fixed(other) && self.feed == other.feed
    }

    /// The key of its data on disk, which a channel also has while its history is being copied there.
    pub(crate) fn storage_key(&self) -> Option<u64> {
        self.conversion.and_then(Conversion::key).or(self.storage.as_ref().map(|storage| storage.key))
    }

    /// Whether both have the same `presence` and `presenceState`.
    pub(crate) fn has_same_presence(&self, other: &Channel) -> bool {
        (self.presence, self.presence_state) == (other.presence, other.presence_state)
    }

    /// Whether both also have the same `closable`.
    pub(crate) fn has_same_features(&self, other: &Channel) -> bool {
        self.has_same_presence(other) && self.closable == other.closable
    }

    /// Whether the channel is closable or durable.
    pub(crate) fn has_storage_settings(&self) -> bool {
        self.closable || self.is_durable()
    }

    /// Whether it is a feed whose sources are shared. All relays have it.
    pub(crate) fn is_shared_feed(&self) -> bool {
        self.shared && self.feed.is_some()
    }

    /// How long the catalogue keeps the channel without a use. The entry of a shared channel must not outlive its history, or this
    /// relay would respond for a channel that the others report as absent.
    pub(crate) fn idle_timeout_ms(&self) -> Option<u64> {
        if self.shared && self.feed.is_none() {
            return Some(self.timeout_ms.map_or(SHARED_IDLE_MS_MAX, |timeout| timeout.min(SHARED_IDLE_MS_MAX)));
        }
        self.timeout_ms
    }

    /// Whether what an expiry would silently undo, such as a scoped token, keeps the channel. An abandoned stream must always expire,
    /// and no later publish can create a channel without a name again.
    pub(crate) fn can_be_kept(&self) -> bool {
        self.name.is_some() && !self.closable
    }

    /// The creator whose quota it counts towards.
    pub(crate) fn counted_creator(&self) -> Option<NonZeroU64> {
        self.creator.filter(|_| !self.has_left_quota)
    }

    /// Whether an enabled webhook keeps the channel from expiring. A queue stays only while its webhook has tasks.
    pub(crate) fn can_be_kept_by_webhooks(&self) -> bool {
        self.can_be_kept() && self.pattern == Pattern::PubSub
    }

    /// Whether a shard is the primary of its history. Otherwise every shard writes to the store itself.
    pub(crate) fn has_primary(&self) -> bool {
        !self.is_durable() && !self.shared
    }

    /// Whether publishers send their batches to a primary.
    pub(crate) fn appends_at_primary(&self) -> bool {
        self.has_primary() && self.conversion.is_none()
    }

    /// Whether messages can arrive that no publisher on this cluster has sent to it.
    pub(crate) fn has_indirect_writers(&self) -> bool {
        self.shared || self.feed.is_some()
    }

    /// The channel's name, if wildcards can match it.
    pub(crate) fn name_for_wildcards(&self) -> Option<&ChannelName> {
        self.name.as_ref().filter(|_| self.pattern == Pattern::PubSub && self.feed.is_none() && !self.shared)
    }

    /// Whether it can be part of a wildcard's snapshot.
    pub(crate) fn has_latest_value(&self) -> bool {
        self.history.is_some() && self.name_for_wildcards().is_some()
    }

    /// A channel that first use has created has no token of its own.
    pub(crate) fn is_created_on_use(&self) -> bool {
        *self.token.as_bytes() == NO_TOKEN
    }

    /// `None` unless the channel is a work queue.
    pub(crate) fn queue_features(&self) -> Option<&QueueFeatures> {
        Some(&self.storage.as_ref()?.queue.as_ref()?.features)
    }

    /// Whether its name, or a name or pattern in its settings, has an escape.
    pub(crate) fn has_escape(&self) -> bool {
        let dead_letters = self.queue_features().and_then(|features| features.dead_letters.as_ref());
        self.name.as_ref().is_some_and(|name| has_escape(name.as_str()))
            || dead_letters.is_some_and(|name| has_escape(name.as_str()))
            || self.feed.as_ref().is_some_and(|feed| feed.channels.iter().any(|pattern| pattern.has_escape()))
    }

    /// Whether the channel is a work queue with a `concurrency` or a `rate`.
    pub(crate) fn has_lease_limits(&self) -> bool {
        self.queue_features().is_some_and(|features| features.lease_limits != LeaseLimits::NONE)
    }

    /// `None` unless the channel is a work queue with `keep`.
    pub(crate) fn keep_ms(&self) -> Option<u32> {
        self.queue_features().and(self.history)?.keep_ms()
    }

    /// Draws the storage key of a new durable channel.
    pub(crate) fn draw_storage_key(&mut self, random: &mut Random) {
        if self.is_durable()
            && let Some(storage) = &mut self.storage
        {
            Arc::make_mut(storage).key = random.bits().max(1);
        }
    }

    /// The send buffer that applies on a node whose `WRS_SEND_BUFFER` is `node_max`.
    pub(crate) fn send_buffer_bytes(&self, node_max: usize) -> usize {
        let default = if self.slow == Slow::Skip { SKIP_BUFFER_DEFAULT } else { node_max };
        self.send_buffer.map_or(default, NonZeroUsize::get).min(node_max)
    }
}
