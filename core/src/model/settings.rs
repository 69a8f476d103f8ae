//! The settings of a channel, as a request or a namespace gives them.
//!
//! Each is declared once, in the table below. Requests and namespaces take their fields from it, and report errors in its order.
//! Errors are sentences for the client. They name the field, its value and the allowed values.

use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::RangeInclusive;
use std::sync::Arc;

use wrs_storage::protocol::{LeaseLimits, Rate};

use super::channel::{
    Channel, ChannelText, KEEP_MS_MAX, NO_GROUP_LIMIT, Properties, QueueFeatures, QueueSettings, Retention,
    SEND_BUFFER_MIN, Slow, Storage, TTL_NEVER,
};
use super::chosen::Chosen;
use super::pattern::Pattern;
use super::rate;
pub(crate) use super::settings_table::Context;
use super::settings_table::{Given, Setting, channel_settings};
use crate::base::duration::{self, DurationError};
use crate::base::text::{self, shorten};
use crate::codec::members;

/// The largest timeout, client limit or history limit. A JSON number represents it exactly.
pub(crate) const NUMBER_MAX: u64 = 1 << 53;
/// The timeout of a channel outside a namespace, in milliseconds, unless its history lasts longer.
pub(crate) const TIMEOUT_MS_DEFAULT: u64 = 86_400_000;
/// The timeout of a channel in a namespace, unless its history lasts longer.
const NAMESPACE_TIMEOUT_MS_DEFAULT: u64 = 600_000;
/// The timeout of a shared channel. Its history outlives it.
const SHARED_TIMEOUT_MS_DEFAULT: u64 = 120_000;
/// The fields of `history`.
pub(crate) const HISTORY_FIELDS: [&str; 3] = ["size", "ttl", "bytes"];
/// The fields of `queue`.
pub const QUEUE_FIELDS: [&str; 13] = [
    "lease",
    "attempts",
    "backoff",
    "size",
    "bytes",
    "groupLimit",
    "ownTasks",
    "deadLetters",
    "concurrency",
    "rate",
    "keep",
    "ordered",
    "groupSize",
];
/// The range of `groupLimit`.
const GROUP_LIMIT: RangeInclusive<u32> = 1..=1_000;
/// The shortest and the longest lease of a task, in milliseconds.
pub(crate) const LEASE_MS: RangeInclusive<u64> = 1_000..=12 * 3_600_000;
/// The longest wait after a failed attempt, in milliseconds.
pub(crate) const BACKOFF_MS_MAX: u64 = 15 * 60_000;
/// The default limits of a durable history.
const DURABLE_RETENTION: Retention = Retention { size: 1_000_000, ttl_ms: 7 * 86_400_000, bytes: 256 << 20 };
const QUEUE_DEFAULT: QueueSettings =
    QueueSettings { lease_ms: 30_000, attempts: Some(5), backoff_ms: 1_000, features: QueueFeatures::NONE };
/// Tasks never expire. The largest possible age limit stands for a queue without `keep`.
const QUEUE_RETENTION: Retention = Retention { ttl_ms: NUMBER_MAX, ..DURABLE_RETENTION };

channel_settings! {
    pattern: Pattern {
        name: "pattern", needs_name: false, is_feature: true, fields: &[],
        parse: |given| Pattern::parse(given.text).ok_or_else(|| invalid_pattern(Some(given.text))),
        value: |channel| Some(channel.pattern),
        example: r#"{"pattern":"echo"}"#,
    }
    client_limit: Option<u64> {
        name: "clientLimit", needs_name: false, is_feature: false, fields: &[],
        parse: |given| limit(given, "a whole number", |text| text::whole(text).ok_or(DurationError::Invalid)),
        value: |channel| Some(channel.client_limit),
        example: r#"{"pattern":"pub-sub","clientLimit":3}"#,
    }
    timeout_ms: Option<u64> {
        name: "timeout", needs_name: false, is_feature: false, fields: &[],
        parse: timeout,
        value: |channel| Some(channel.timeout_ms),
        example: r#"{"pattern":"pub-sub","timeout":"1h"}"#,
    }
    history: Option<PartialRetention> {
        name: "history", needs_name: false, is_feature: true, fields: &HISTORY_FIELDS,
        parse: retention,
        value: |channel| channel.history_limits().map(|limits| Some(limits.into())),
        example: r#"{"pattern":"pub-sub","history":{"size":5}}"#,
    }
    presence: bool {
        name: "presence", needs_name: true, is_feature: true, fields: &[],
        parse: switch,
        value: |channel| Some(channel.presence),
        example: r#"{"pattern":"pub-sub","presence":true}"#,
    }
    presence_state: bool {
        name: "presenceState", needs_name: true, is_feature: true, fields: &[],
        parse: switch,
        value: |channel| Some(channel.presence_state),
        example: r#"{"pattern":"pub-sub","presence":true,"presenceState":true}"#,
    }
    slow: Slow {
        name: "slow", needs_name: false, is_feature: false, fields: &[],
        parse: |given| Slow::parse(given.text).ok_or_else(|| invalid(given.name, given.text, "\"close\" or \"skip\"")),
        value: |channel| Some(channel.slow),
        example: r#"{"pattern":"pub-sub","slow":"skip"}"#,
    }
    send_buffer: usize {
        name: "sendBuffer", needs_name: false, is_feature: false, fields: &[],
        parse: buffer_size,
        value: |channel| channel.send_buffer.map(NonZeroUsize::get),
        example: r#"{"pattern":"pub-sub","sendBuffer":"8KiB"}"#,
    }
    closable: bool {
        name: "closable", needs_name: false, is_feature: true, fields: &[],
        parse: switch,
        value: |channel| Some(channel.closable),
        example: r#"{"pattern":"pub-sub","history":true,"closable":true}"#,
    }
    durable: bool {
        name: "durable", needs_name: false, is_feature: true, fields: &[],
        parse: switch,
        value: |channel| Some(channel.is_durable()),
        example: r#"{"pattern":"pub-sub","durable":true}"#,
    }
    queue: PartialQueue {
        name: "queue", needs_name: false, is_feature: false, fields: &QUEUE_FIELDS,
        parse: parse_queue,
        value: |channel| Some(PartialQueue::of(channel.queue()?, channel.history?)),
        example: r#"{"pattern":"work-queue","queue":{"attempts":3}}"#,
    }
}

/// The names of all settings.
pub const SETTING_NAMES: [&str; SETTINGS.len()] = Scope::Named.fields(&[]);

/// The kind of channel that a request or a namespace configures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    Named,
    Unnamed,
}

#[expect(clippy::indexing_slicing, reason = "these run at compile time, where iterators are not available")]
impl Scope {
    const fn includes(self, setting: &Setting) -> bool {
        matches!(self, Scope::Named) || !setting.needs_name
    }

    /// The number of its settings.
    pub(crate) const fn count(self) -> usize {
        let (mut row, mut count) = (0, 0);
        while row < SETTINGS.len() {
            count += self.includes(&SETTINGS[row]) as usize;
            row += 1;
        }
        count
    }

    /// The names of its settings, followed by `others`. `N` must be their total number, which the compiler checks in a constant.
    pub(crate) const fn fields<const N: usize>(self, others: &[&'static str]) -> [&'static str; N] {
        let (mut names, mut row, mut count) = ([""; N], 0, 0);
        while row < SETTINGS.len() {
            if self.includes(&SETTINGS[row]) {
                names[count] = SETTINGS[row].name;
                count += 1;
            }
            row += 1;
        }
        names.split_at_mut(count).1.copy_from_slice(others);
        names
    }
}

/// The limits of a history, whose defaults depend on whether it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct PartialRetention {
    size: Option<u64>,
    ttl_ms: Option<u64>,
    bytes: Option<u64>,
}

impl PartialRetention {
    /// Takes omitted limits from `other`.
    fn inheriting(self, other: Self) -> Self {
        PartialRetention {
            size: self.size.or(other.size),
            ttl_ms: self.ttl_ms.or(other.ttl_ms),
            bytes: self.bytes.or(other.bytes),
        }
    }

    fn or(self, default: Retention) -> Retention {
        Retention {
            size: self.size.unwrap_or(default.size),
            ttl_ms: self.ttl_ms.unwrap_or(default.ttl_ms),
            bytes: self.bytes.unwrap_or(default.bytes),
        }
    }
}

/// The field `queue`. An inner `None` stands for no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct PartialQueue {
    lease_ms: Option<u64>,
    attempts: Option<Option<u32>>,
    backoff_ms: Option<u64>,
    limits: PartialRetention,
    group_limit: Option<u32>,
    is_unordered: Option<bool>,
    group_size: Option<Option<NonZeroU32>>,
    own_tasks: Option<bool>,
    dead_letters: Option<Option<ChannelText>>,
    concurrency: Option<Option<NonZeroU32>>,
    rate: Option<Option<Rate>>,
}

impl PartialQueue {
    fn of(QueueSettings { lease_ms, attempts, backoff_ms, features }: QueueSettings, limits: Retention) -> Self {
        let QueueFeatures { group_limit, is_unordered, group_size, own_tasks, dead_letters, lease_limits } = features;
        let LeaseLimits { concurrency, rate } = lease_limits;
        PartialQueue {
            lease_ms: Some(lease_ms),
            attempts: Some(attempts),
            backoff_ms: Some(backoff_ms),
            limits: limits.into(),
            group_limit: Some(group_limit),
            is_unordered: Some(is_unordered),
            group_size: Some(group_size),
            own_tasks: Some(own_tasks),
            dead_letters: Some(dead_letters),
            concurrency: Some(concurrency),
            rate: Some(rate),
        }
    }

    /// Returns these settings with the defaults of the fields that cannot change, `ordered` and `groupLimit`, if they lack them.
    pub(super) fn with_fixed_defaults(self) -> Self {
        let QueueFeatures { group_limit, is_unordered, .. } = self.or(QUEUE_DEFAULT, QUEUE_RETENTION).0.features;
        PartialQueue { group_limit: Some(group_limit), is_unordered: Some(is_unordered), ..self }
    }

    pub(crate) fn dead_letters(&self) -> Option<ChannelText> {
        self.dead_letters.flatten()
    }

    /// Takes omitted fields from `other`. Its `groupLimit` applies only with its `ordered`, which determines what that limit means.
    fn inheriting(self, other: Self) -> Self {
        let has_same_order = self.is_unordered.is_none_or(|own| own == other.is_unordered.unwrap_or_default());
        PartialQueue {
            lease_ms: self.lease_ms.or(other.lease_ms),
            attempts: self.attempts.or(other.attempts),
            backoff_ms: self.backoff_ms.or(other.backoff_ms),
            limits: self.limits.inheriting(other.limits),
            group_limit: self.group_limit.or(other.group_limit.filter(|_| has_same_order)),
            is_unordered: self.is_unordered.or(other.is_unordered),
            group_size: self.group_size.or(other.group_size),
            own_tasks: self.own_tasks.or(other.own_tasks),
            dead_letters: self.dead_letters.or(other.dead_letters),
            concurrency: self.concurrency.or(other.concurrency),
            rate: self.rate.or(other.rate),
        }
    }

    fn or(self, settings: QueueSettings, limits: Retention) -> (QueueSettings, Retention) {
        let is_unordered = self.is_unordered.unwrap_or(settings.features.is_unordered);
        let group_limit = if is_unordered == settings.features.is_unordered {
            settings.features.group_limit
        } else {
            QueueFeatures::default_group_limit(is_unordered)
        };
        let settings = QueueSettings {
            lease_ms: self.lease_ms.unwrap_or(settings.lease_ms),
            attempts: self.attempts.unwrap_or(settings.attempts),
            backoff_ms: self.backoff_ms.unwrap_or(settings.backoff_ms),
            features: QueueFeatures {
                group_limit: self.group_limit.unwrap_or(group_limit),
                is_unordered,
                group_size: self.group_size.unwrap_or(settings.features.group_size),
                own_tasks: self.own_tasks.unwrap_or(settings.features.own_tasks),
                dead_letters: self.dead_letters.unwrap_or(settings.features.dead_letters),
                lease_limits: LeaseLimits {
                    concurrency: self.concurrency.unwrap_or(settings.features.lease_limits.concurrency),
                    rate: self.rate.unwrap_or(settings.features.lease_limits.rate),
                },
            },
        };
        (settings, self.limits.or(limits))
    }
}

impl PartialSettings {
    /// Parses the `texts` that [`members::read`] has returned for `names`. Skips the fields that are not settings.
    pub(crate) fn parse(
        names: &[&'static str],
        texts: &[Option<String>],
        context: Context<'_>,
    ) -> Result<Self, String> {
        let mut settings = PartialSettings::default();
        for (name, text) in names.iter().zip(texts) {
            if let Some(text) = text {
                settings.set(Given { name, text: text::value(text), context })?;
            }
        }
        Ok(settings)
    }

    /// Like [`parse`](Self::parse), for a request that creates a channel in `namespace`. Also returns that channel.
    pub(crate) fn parse_new(
        names: &[&'static str],
        texts: &[Option<String>],
        context: Context<'_>,
        namespace: Option<&PartialSettings>,
    ) -> Result<(Self, Channel), String> {
        let given = Self::parse(names, texts, Context { allows_bare_timeout: true, ..context })?;
        let channel = given.complete(namespace)?;
        // A timeout without a unit is accepted for compatibility with the original service. That had no stored messages, which a misread
        // timeout would delete, so a channel with a history is parsed again without that exception.
        if channel.history.is_some() && given.timeout_ms.is_some() {
            Self::parse(names, texts, context)?;
        }
        Ok((given, channel))
    }

    /// Makes these the settings of a namespace with `shared`. The error continues a sentence about that field.
    pub(crate) fn into_shared(self) -> Result<Self, &'static str> {
        match self {
            _ if self.pattern != Some(Pattern::PubSub) => Err("requires \"pattern\":\"pub-sub\""),
            PartialSettings { durable: Some(true), .. } => Err("cannot be combined with \"durable\""),
            PartialSettings { history: Some(None), .. } => Err("cannot be combined with \"history\":false"),
            _ => Ok(PartialSettings {
                shared: true,
                history: self.history.or(Some(Some(PartialRetention::default()))),
                timeout_ms: self.timeout_ms.or(Some(Some(SHARED_TIMEOUT_MS_DEFAULT))),
                ..self
            }),
        }
    }

    /// Takes omitted settings from a namespace, including the fields of `history` and `queue`.
    fn inheriting(self, namespace: &Self) -> Self {
        let limits = namespace.history.flatten().unwrap_or_default();
        let history = self.history.map(|history| history.map(|own| own.inheriting(limits)));
        let queue = self.queue.map(|own| own.inheriting(namespace.queue.unwrap_or_default()));
        PartialSettings { history, queue, ..self }.or(namespace)
    }

    /// The channel that a `PUT` with these settings has created before 0.13, when its `history` or `queue` replaced the namespace's.
    pub(crate) fn complete_as_before_0_13(self, namespace: &Self) -> Option<Channel> {
        let history = namespace.history.filter(|_| self.history.is_none());
        let queue = namespace.queue.filter(|_| self.queue.is_none());
        self.complete(Some(&PartialSettings { history, queue, ..*namespace })).ok()
    }

    /// Takes omitted settings from the channel's namespace if it has one, and otherwise from the defaults. The result has no name
    /// and no token yet.
    pub(crate) fn complete(self, namespace: Option<&PartialSettings>) -> Result<Channel, String> {
        let PartialSettings {
            pattern,
            client_limit,
            timeout_ms,
            history: given_history,
            presence,
            presence_state,
            slow,
            send_buffer,
            closable,
            durable,
            queue,
            shared,
        } = namespace.map_or(self, |namespace| self.inheriting(namespace));
        let pattern = pattern.ok_or_else(|| invalid_pattern(None))?;
        let is_work_queue = pattern == Pattern::WorkQueue;
        let queue = is_work_queue.then(|| queue.unwrap_or_default().or(QUEUE_DEFAULT, QUEUE_RETENTION));
        let is_durable = durable.unwrap_or(is_work_queue);
        let storage = Storage { queue: queue.map(|(settings, _)| settings), ..Storage::default() };
        let mut channel = Channel::from(Properties {
            client_limit: client_limit.flatten(),
            presence: presence.unwrap_or_default(),
            presence_state: presence_state.unwrap_or_default(),
            slow: slow.unwrap_or_default(),
            send_buffer: send_buffer.and_then(NonZeroUsize::new),
            closable: closable.unwrap_or_default(),
            shared,
            storage: (is_durable || is_work_queue).then(|| Arc::new(storage)),
            ..Properties::new(pattern)
        });
        let remedy = |value: &str, is_inherited: bool| match is_inherited {
            true => format!("override the namespace with {value}"),
            false => "remove the field".into(),
        };
        let unsupported = |what: &str, value: &str, is_inherited: bool| {
            let (name, remedy) = (pattern.as_str(), remedy(value, is_inherited));
            Err(format!("The pattern {name} does not support {what}. Use pub-sub, or {remedy}."))
        };
        let keeps_history = pattern.keeps_history();
        if given_history.flatten().is_some() && !keeps_history {
            return unsupported("\"history\"", "\"history\":false", self.history.is_none());
        }
        if channel.slow == Slow::Skip && pattern != Pattern::PubSub {
            return unsupported("\"slow\":\"skip\"", "\"slow\":\"close\"", self.slow.is_none());
        }
        if is_durable && !keeps_history && !is_work_queue {
            return unsupported("\"durable\"", "\"durable\":false", self.durable.is_none());
        }
        if !is_durable && is_work_queue {
            return unsupported("\"durable\":false", "\"durable\":true", self.durable.is_none());
        }
        if channel.closable && !keeps_history {
            return unsupported("\"closable\"", "\"closable\":false", self.closable.is_none());
        }
        if channel.presence && is_work_queue {
            return unsupported("\"presence\"", "\"presence\":false", self.presence.is_none());
        }
        if channel.presence_state && !channel.presence {
            let remedy = remedy("\"presenceState\":false", self.presence_state.is_none());
            return Err(format!("The field \"presenceState\" needs presence. Set \"presence\":true, or {remedy}."));
        }
        if self.queue.is_some() && !is_work_queue {
            let name = pattern.as_str();
            return Err(format!("The pattern {name} does not support \"queue\". Use work-queue, or remove the field."));
        }
        if channel.queue_features().is_some_and(|queue| queue.group_limit == NO_GROUP_LIMIT && !queue.is_unordered) {
            return Err("The field \"groupLimit\" of \"queue\" can be -1 only with \"ordered\":false.".to_owned());
        }
        let history = match (queue, given_history) {
            (Some((_, limits)), _) => Some(limits),
            (None, Some(None)) if is_durable => {
                let remedy = remedy("\"history\":true", self.history.is_none());
                return Err(format!(
                    "A durable channel cannot have \"history\":false. Set \"durable\":false, or {remedy}."
                ));
            }
            (None, limits) if is_durable => Some(limits.flatten().unwrap_or_default().or(DURABLE_RETENTION)),
            (None, limits) => limits.flatten().map(|limits| limits.or(Retention::default())),
        };
        if channel.closable && history.is_none() {
            let remedy = remedy("\"closable\":false", self.closable.is_none());
            return Err(format!(
                "The field \"closable\" needs a history. Set \"history\" or \"durable\", or {remedy}."
            ));
        }
        let default_timeout = if is_durable { None } else { default_timeout_ms(namespace, history) };
        channel.timeout_ms = timeout_ms.unwrap_or(default_timeout);
        channel.history = history;
        Ok(channel)
    }
}

/// The default timeout of a channel in memory.
pub(super) fn default_timeout_ms(namespace: Option<&PartialSettings>, history: Option<Retention>) -> Option<u64> {
    outlasting(base_timeout_ms(namespace), history)
}

/// The default timeout of a channel in memory whose history does not last longer.
fn base_timeout_ms(namespace: Option<&PartialSettings>) -> u64 {
    if namespace.is_some() { NAMESPACE_TIMEOUT_MS_DEFAULT } else { TIMEOUT_MS_DEFAULT }
}

/// Raises a timeout, so that a channel does not expire before its messages.
fn outlasting(timeout_ms: u64, history: Option<Retention>) -> Option<u64> {
    let ttl_ms = history.map_or(0, |history| history.ttl_ms);
    (ttl_ms != TTL_NEVER).then_some(timeout_ms.max(ttl_ms))
}

/// Why a channel cannot get new settings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UpdateError {
    /// The settings are inconsistent.
    Invalid(String),
    /// These fields would change, but are fixed.
    Fixed(Vec<&'static str>),
}

impl From<Retention> for PartialRetention {
    fn from(Retention { size, ttl_ms, bytes }: Retention) -> Self {
        PartialRetention { size: Some(size), ttl_ms: Some(ttl_ms), bytes: Some(bytes) }
    }
}

impl PartialSettings {
    /// Takes omitted settings from an existing channel.
    pub(super) fn over(self, old: &Channel) -> Self {
        let history = old.history_limits().map(|limits| self.history.flatten().unwrap_or_default().or(limits));
        let queue = old.queue().zip(old.history).map(|(settings, limits)| {
            let (settings, limits) = self.queue.unwrap_or_default().or(settings, limits);
            PartialQueue::of(settings, limits)
        });
        PartialSettings {
            history: history.map(|limits| Some(limits.into())),
            presence_state: self.presence_state.or(Some(old.presence_state && self.presence != Some(false))),
            queue: queue.or(self.queue),
            shared: old.shared,
            ..self.or(&Self::of(old))
        }
    }

    /// The given fields that differ from a channel's, and that cannot change.
    pub(super) fn fixed_differences(&self, old: &Channel) -> Vec<&'static str> {
        let has_history = old.history_limits().is_some();
        let (queue, features) = (self.queue.unwrap_or_default(), old.queue_features());
        let is_reordered = queue.is_unordered.zip(features).is_some_and(|(new, old)| new != old.is_unordered);
        let fields = [
            ("pattern", self.pattern.is_some_and(|pattern| pattern != old.pattern)),
            ("history", self.history.is_some_and(|history| history.is_some() != has_history)),
            ("durable", self.durable.is_some_and(|durable| durable != old.is_durable())),
            ("ordered", is_reordered),
            // Its default follows from `ordered`.
            (
                "groupLimit",
                !is_reordered && queue.group_limit.zip(features).is_some_and(|(new, old)| new != old.group_limit),
            ),
        ];
        fields.into_iter().filter_map(|(field, differs)| differs.then_some(field)).collect()
    }

    /// Returns the next revision of a channel. Omitted settings are those that a new channel would get in `namespace` if that is
    /// given, and otherwise stay as they are.
    pub(crate) fn update(self, old: &Channel, namespace: Option<&PartialSettings>) -> Result<Channel, UpdateError> {
        let check = |fields: Vec<_>| if fields.is_empty() { Ok(()) } else { Err(UpdateError::Fixed(fields)) };
        check(self.fixed_differences(old))?;
        if old.name.is_none() && self.presence == Some(true) {
            return Err(UpdateError::Invalid("The field \"presence\" needs a channel with a name.".to_owned()));
        }
        let base = match namespace {
            Some(namespace) => {
                let namespace = namespace.applying_to(old);
                check(namespace.fixed_differences_as_namespace(old))?;
                &namespace.features_over(old).complete(Some(&namespace)).map_err(UpdateError::Invalid)?
            }
            None => old,
        };
        // A feed does not inherit a timeout.
        let timeout_ms = self.timeout_ms.or(old.feed.as_ref().map(|_| old.timeout_ms));
        let new = PartialSettings { timeout_ms, ..self }.over(base).complete(None).map_err(UpdateError::Invalid)?;
        let mut queue = new.queue();
        if let Some((new, old)) = queue.as_mut().zip(old.queue_features()) {
            new.features.group_limit = old.group_limit;
            new.features.is_unordered = old.is_unordered;
        }
        let storage = old.storage.as_deref().map(|storage| Arc::new(Storage { queue, ..*storage }));
        let (name, revision) = (old.name.clone(), old.revision.saturating_add(1));
        let (token, creator, feed) = (old.token, old.creator, old.feed.clone());
        let (is_postponed, has_left_quota, rest) =
            (old.is_postponed, old.has_left_quota, Arc::unwrap_or_clone(new.properties));
        let properties = Properties { token, storage, revision, is_postponed, creator, has_left_quota, feed, ..rest };
        Ok(Channel { name, ..properties.into() })
    }

    /// The limits that these settings give.
    pub(crate) fn chosen_limits(&self) -> Chosen {
        let history = self.history.flatten().unwrap_or_default();
        Chosen::those([
            (Chosen::SIZE, history.size.is_some()),
            (Chosen::TTL, history.ttl_ms.is_some()),
            (Chosen::BYTES, history.bytes.is_some()),
            (Chosen::TIMEOUT, self.timeout_ms.is_some()),
        ])
    }

    /// Records in a new channel whether these settings have its `timeout`.
    pub(crate) fn record_timeout(&self, new: &mut Channel) {
        if self.timeout_ms.is_some() && new.name.is_some() && !new.shared {
            new.chosen = Chosen::TIMEOUT;
        }
    }

    /// After [`PartialSettings::update`] has made `new` from `old`: the limits that requests have chosen, as far as they still matter.
    pub(crate) fn chosen_after(&self, new: &Channel, old: &Channel, inherits: bool) -> Chosen {
        let chosen = self.chosen_limits() | if inherits { Chosen::NONE } else { old.chosen };
        match new.name {
            _ if new.can_be_converted() => chosen,
            Some(_) if !new.shared => chosen.only(Chosen::TIMEOUT),
            _ => Chosen::NONE,
        }
    }

    /// After [`PartialSettings::update`] has made `new` from `old`: whether the channel must no longer expire, because its next use
    /// would create it with other settings. A `timeout` from any request asks for an expiry.
    pub(crate) fn customizes(
        &self,
        new: &Channel,
        old: &Channel,
        namespace: Option<&Self>,
        send_buffer_max: usize,
    ) -> bool {
        let has_changes = old.is_customized || *self != Self::default() && !old.chosen.contains(Chosen::TIMEOUT);
        let can_expire = new.timeout_ms.is_some() && !new.shared;
        let on_use = namespace.and_then(|own| Self::default().complete(Some(own)).ok());
        let differs = on_use.is_none_or(|on_use| !on_use.differences(new, send_buffer_max).is_empty());
        has_changes && differs && self.timeout_ms.is_none() && can_expire && new.can_be_kept()
    }

    /// Whether it gives a `ttl` beyond the `timeout` that an earlier request has set, and leaves that as it is.
    pub(crate) fn exceeds_timeout_of(&self, channel: &Channel) -> bool {
        let ttl_ms = self.history.flatten().and_then(|history| history.ttl_ms);
        let stays = self.timeout_ms.is_none() && channel.chosen.contains(Chosen::TIMEOUT);
        stays && channel.timeout_ms.is_some() && ttl_ms > channel.timeout_ms
    }

    /// After [`PartialSettings::update`] has made `new` from `old`: raises a timeout that nobody has set to the `ttl` that is given.
    ///
    /// A timeout counts as set if a request or the channel's `namespace` has it. Not all requests are recorded, so it also does if no
    /// default explains it.
    pub(crate) fn raise_timeout(&self, new: &mut Channel, old: &Channel, namespace: Option<&PartialSettings>) {
        let gives_ttl = self.history.flatten().is_some_and(|history| history.ttl_ms.is_some());
        let is_set = self.timeout_ms.is_some()
            || new.chosen.contains(Chosen::TIMEOUT)
            || namespace.is_some_and(|own| own.timeout_ms == Some(new.timeout_ms));
        let Some(timeout_ms) = new.timeout_ms.filter(|_| gives_ttl && !is_set && !new.is_durable()) else { return };
        let base = base_timeout_ms(namespace);
        let on_use = namespace.and_then(|own| Self::default().complete(Some(own)).ok());
        let defaults = [Some(base), outlasting(base, old.history), on_use.and_then(|channel| channel.timeout_ms)];
        if defaults.contains(&new.timeout_ms) {
            new.timeout_ms = outlasting(timeout_ms, new.history);
        }
    }
}

impl Channel {
    /// The names of the settings in which two channels differ on a node whose `WRS_SEND_BUFFER` is `send_buffer_max`.
    pub(crate) fn differences(&self, other: &Channel, send_buffer_max: usize) -> Vec<&'static str> {
        let settings = |channel: &Self| PartialSettings {
            send_buffer: Some(channel.send_buffer_bytes(send_buffer_max)),
            ..PartialSettings::of(channel)
        };
        let is_same_feed = match (&self.feed, &other.feed) {
            (Some(one), Some(other)) => one.has_same_settings(other),
            (one, other) => one.is_none() && other.is_none(),
        };
        let mut fields = settings(self).differences(&settings(other));
        fields.extend((!is_same_feed).then_some("feed"));
        fields
    }
}

fn invalid(field: &str, given: &str, allowed: &str) -> String {
    format!("The field \"{field}\" is {:?}; it must be {allowed}.", shorten(given))
}

fn invalid_pattern(given: Option<&str>) -> String {
    let names = Pattern::ALL.map(|pattern| format!("\"{}\"", pattern.as_str())).join(", ");
    match given {
        Some(text) => invalid("pattern", text, &format!("one of {names}")),
        None => format!("The field \"pattern\" is missing; it must be one of {names}."),
    }
}

fn switch(given: Given<'_>) -> Result<bool, String> {
    text::switch(given.text).ok_or_else(|| invalid(given.name, given.text, "true or false"))
}

/// Parses `history`: `true`, `false`, or an object with limits.
fn retention(Given { text, context, .. }: Given<'_>) -> Result<Option<PartialRetention>, String> {
    if !text.starts_with('{') {
        let allowed = "true, false, or an object such as {\"size\":100,\"ttl\":\"5m\",\"bytes\":\"1MiB\"}";
        return Ok(text::switch(text)
            .ok_or_else(|| invalid("history", text, allowed))?
            .then(PartialRetention::default));
    }
    let [size, ttl, bytes] = HISTORY_FIELDS;
    let [size, ttl, bytes, durable] =
        members::read(text.as_bytes(), false, [size, ttl, bytes, "durable"]).map_err(|fault| fault.to_string())?;
    if durable.is_some() {
        return Err("The field \"durable\" must be next to \"history\", not inside it.".to_owned());
    }
    let current = context.current.and_then(|channel| channel.history_limits()).map(|limits| limits.ttl_ms);
    let allowed = "a duration such as \"5m\", or -1 for no limit";
    Ok(Some(PartialRetention {
        size: storage_limit("history", "size", size, text::whole)?,
        ttl_ms: match ttl.as_deref().map(text::value) {
            Some("-1") => Some(TTL_NEVER),
            _ => nested_duration(("history", "ttl"), ttl, current, 1..=NUMBER_MAX, allowed)?,
        },
        bytes: storage_limit("history", "bytes", bytes, text::size)?,
    }))
}

fn parse_queue(Given { text, context, .. }: Given<'_>) -> Result<PartialQueue, String> {
    if !text.starts_with('{') {
        return Err(invalid("queue", text, "an object such as {\"lease\":\"30s\",\"attempts\":5}"));
    }
    let [
        lease,
        attempts,
        backoff,
        size,
        bytes,
        group_limit,
        own_tasks,
        dead_letters,
        concurrency,
        rate,
        keep,
        ordered,
        group_size,
    ] = members::read(text.as_bytes(), false, QUEUE_FIELDS).map_err(|fault| fault.to_string())?;
    let current = context.current.and_then(|channel| Some(PartialQueue::of(channel.queue()?, channel.history?)));
    let current = current.unwrap_or_default();
    let duration =
        |field, given, current, range, allowed| nested_duration(("queue", field), given, current, range, allowed);
    let parse_count = |text: &str| match text.strip_prefix('-') {
        Some(negative) => (text::whole(negative) == Some(1)).then_some(None),
        None => u32::try_from(text::whole(text)?).ok().filter(|count| *count > 0).map(Some),
    };
    let counts = format!("a whole number from 1 to {}, or -1 for no limit", u32::MAX);
    let parse_limit = |text: &str| match parse_count(text)? {
        Some(limit) => GROUP_LIMIT.contains(&limit).then_some(limit),
        None => Some(NO_GROUP_LIMIT),
    };
    let parse_target = |text: &str| match text::value(text) {
        "false" => Some(None),
        text => ChannelText::parse(text).map(Some),
    };
    let parse_optional = |text: &str| Some(parse_count(text)?.and_then(NonZeroU32::new));
    let parse_rate = |text: &str| match text::value(text) {
        "false" | "-1" => Some(None),
        text => rate::parse(text).map(Some),
    };
    let keep_ms = match keep.as_deref().map(text::value) {
        Some("false") => Some(QUEUE_RETENTION.ttl_ms),
        _ => {
            let allowed = "a duration from \"1s\" to \"30d\", or false";
            duration("keep", keep, current.limits.ttl_ms, 1_000..=KEEP_MS_MAX.into(), allowed)?
        }
    };
    Ok(PartialQueue {
        concurrency: nested(
            "queue",
            "concurrency",
            concurrency,
            "a positive whole number such as 20, or -1 for no limit",
            parse_optional,
        )?,
        rate: nested("queue", "rate", rate, rate::ALLOWED, parse_rate)?,
        group_limit: nested("queue", "groupLimit", group_limit, "a whole number from 1 to 1000", parse_limit)?,
        is_unordered: nested("queue", "ordered", ordered, "true or false", text::switch)?.map(|is_ordered| !is_ordered),
        group_size: nested("queue", "groupSize", group_size, &counts, parse_optional)?,
        own_tasks: nested("queue", "ownTasks", own_tasks, "true or false", text::switch)?,
        dead_letters: nested("queue", "deadLetters", dead_letters, "a channel's name or id, or false", parse_target)?,
        lease_ms: duration("lease", lease, current.lease_ms, LEASE_MS, "a duration from \"1s\" to \"12h\"")?,
        attempts: nested("queue", "attempts", attempts, &counts, parse_count)?,
        backoff_ms: duration(
            "backoff",
            backoff,
            current.backoff_ms,
            0..=BACKOFF_MS_MAX,
            "a duration from 0 to \"15m\"",
        )?,
        limits: PartialRetention {
            size: storage_limit("queue", "size", size, text::whole)?,
            ttl_ms: keep_ms,
            bytes: storage_limit("queue", "bytes", bytes, text::size)?,
        },
    })
}

/// Parses a limit of `history` or `queue`.
fn storage_limit(
    object: &str,
    field: &str,
    given: Option<String>,
    parse: fn(&str) -> Option<u64>,
) -> Result<Option<u64>, String> {
    let allowed = format!("a whole number from 1 to {NUMBER_MAX}, optionally with a unit (\"1MiB\")");
    nested(object, field, given, &allowed, |text| parse(text).filter(|number| (1..=NUMBER_MAX).contains(number)))
}

/// Parses a field inside `object`, unless it is omitted.
fn nested<T>(
    object: &str,
    field: &str,
    given: Option<String>,
    allowed: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    given.map(|text| parse(&text).ok_or_else(|| invalid_nested((object, field), &text, allowed))).transpose()
}

/// Like [`nested`], for a duration in milliseconds.
fn nested_duration(
    path: (&str, &str),
    given: Option<String>,
    current: Option<u64>,
    range: RangeInclusive<u64>,
    allowed: &str,
) -> Result<Option<u64>, String> {
    let Some(text) = given else { return Ok(None) };
    let millis = duration::within(duration::setting_millis(&text, current), &range);
    millis.map(Some).map_err(|error| invalid_nested(path, &text, &error.expected(allowed)))
}

fn invalid_nested((object, field): (&str, &str), given: &str, allowed: &str) -> String {
    format!("The field \"{field}\" of \"{object}\" is {:?}; it must be {allowed}.", shorten(given))
}

fn timeout(given: Given<'_>) -> Result<Option<u64>, String> {
    let Context { current, allows_bare_timeout, .. } = given.context;
    limit(given, "a duration such as \"10m\"", |text| match allows_bare_timeout {
        true => duration::wait_millis(text),
        false => duration::setting_millis(text, current.and_then(|channel| channel.timeout_ms)),
    })
}

/// Parses -1 as `None`, or a number from 0 to [`NUMBER_MAX`].
fn limit(
    Given { name, text, .. }: Given<'_>,
    unit: &str,
    parse: impl Fn(&str) -> Result<u64, DurationError>,
) -> Result<Option<u64>, String> {
    let number = match text.strip_prefix('-').and_then(text::whole) {
        Some(1) => return Ok(None),
        Some(0) => Ok(0),
        _ => parse(text),
    };
    duration::within(number, &(0..=NUMBER_MAX)).map(Some).map_err(|error| {
        invalid(name, text, &error.expected(&format!("{unit}, from 0 to {NUMBER_MAX}, or -1 for no limit")))
    })
}

fn buffer_size(Given { name, text, context }: Given<'_>) -> Result<usize, String> {
    let max = context.send_buffer_max;
    let allowed = || format!("a size such as \"64KiB\", from {SEND_BUFFER_MIN} to {max} bytes (WRS_SEND_BUFFER)");
    let size = text::size(text).and_then(|size| usize::try_from(size).ok());
    size.filter(|size| (SEND_BUFFER_MIN..=max).contains(size)).ok_or_else(|| invalid(name, text, &allowed()))
}
