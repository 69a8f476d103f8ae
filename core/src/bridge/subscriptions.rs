//! The bridge's subscriptions at NATS or Redis (the *broker*): which subjects the shards need, and the state of each on the current
//! connection. A *subject* is the broker's name for a bridged channel. Refused subscriptions are retried with backoff.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::base::time::Time;

/// The most subjects in one [`Changes`].
const CHANGES_MAX: usize = 1024;
/// The delay before a subscription that the broker has refused is sent again.
const RETRY: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(8) };
/// Retries pause for the rest of a second once this many have failed in it, because the broker logs each.
const FAILED_RETRIES_PER_SECOND_MAX: u32 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Unsent,
    Sent,
    Confirmed,
    /// The broker has refused the subscription, which is sent again at this time.
    Refused(Time),
}

#[derive(Debug)]
pub(super) struct Subscription {
    name: ChannelName,
    /// The shard of each subscribe request. There are two entries while a name passes from a deleted channel to a new one.
    shards: Vec<ShardId>,
    state: State,
    /// How often the broker has refused it since it was last confirmed.
    refusals: u8,
}

impl Subscription {
    pub(super) fn name(&self) -> &ChannelName {
        &self.name
    }

    /// Each shard that wants the subject, once.
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.shards.chunk_by(|a, b| a == b).filter_map(|same| same.first().copied())
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.state == State::Confirmed
    }
}

/// The subjects to subscribe to and to unsubscribe from. No subject is in both lists.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Changes {
    /// Call [`Link::on_subscribed`](super::Link::on_subscribed) for each once the broker has accepted it, or else
    /// [`Link::on_refused`](super::Link::on_refused).
    pub subscribe: Vec<Arc<str>>,
    /// The subscriptions to end. They need no confirmation.
    pub unsubscribe: Vec<Arc<str>>,
}

/// The bridge's subscriptions: one per channel that this node owns, and those that the broker has yet to be notified of.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    by_subject: BoxedMap<Arc<str>, Subscription>,
    /// The subjects that are wanted and unsent, or sent and no longer wanted.
    changed: BTreeSet<Arc<str>>,
    /// The refused subjects, by the time of their next attempt.
    retries: BTreeSet<(Time, Arc<str>)>,
    /// When the current second ends, and how many retries have failed in it.
    failed_retries: (Time, u32),
}

impl Subscriptions {
    pub(super) fn get(&self, subject: &str) -> Option<(&Arc<str>, &Subscription)> {
        self.by_subject.get_key_value(subject)
    }

    /// Returns whether the subject is confirmed already.
    pub(super) fn add(&mut self, subject: &str, name: ChannelName, shard: ShardId) -> bool {
        let new = Subscription { name, shards: Vec::new(), state: State::Unsent, refusals: 0 };
        let subscription = self.by_subject.entry(subject.into()).or_insert(new);
        subscription.shards.push(shard);
        subscription.shards.sort_unstable();
        let is_confirmed = subscription.is_confirmed();
        self.review(subject);
        is_confirmed
    }

    pub(super) fn remove(&mut self, subject: &str, shard: ShardId) {
        if let Some(Subscription { shards, .. }) = self.by_subject.get_mut(subject)
            && let Some(index) = shards.iter().position(|other| *other == shard)
        {
            shards.remove(index);
            self.review(subject);
        }
    }

    pub(super) fn remove_shard(&mut self, shard: ShardId) {
        self.update_all(|subscription| subscription.shards.retain(|other| *other != shard));
    }

    /// The connection has ended, and the next one starts without subscriptions.
    pub(super) fn reset(&mut self) {
        self.retries.clear();
        self.update_all(|subscription| (subscription.state, subscription.refusals) = (State::Unsent, 0));
    }

    /// Returns the subscription if this is its first confirmation.
    pub(super) fn confirm(&mut self, subject: &str) -> Option<&Subscription> {
        let subscription = self.by_subject.get_mut(subject).filter(|subscription| subscription.state == State::Sent)?;
        subscription.state = State::Confirmed;
        subscription.refusals = 0;
        Some(subscription)
    }

    /// Schedules another attempt for a subscription that has been sent.
    pub(super) fn refuse(&mut self, now: Time, subject: &str) {
        let is_sent = |subscription: &&mut Subscription| matches!(subscription.state, State::Sent | State::Confirmed);
        let Some(subscription) = self.by_subject.get_mut(subject).filter(is_sent) else { return };
        let due = now + RETRY.delay(subscription.refusals.into());
        self.failed_retries.1 += u32::from(subscription.refusals > 0);
        subscription.state = State::Refused(due);
        subscription.refusals = subscription.refusals.saturating_add(1);
        self.retries.insert((due, subject.into()));
    }

    /// Returns the next refused subject that is due.
    pub(super) fn take_retry(&mut self, now: Time) -> Option<Changes> {
        if now >= self.failed_retries.0 {
            self.failed_retries = (now + Duration::from_secs(1), 0);
        }
        self.retries.first().filter(|(due, _)| *due <= now && self.failed_retries.1 < FAILED_RETRIES_PER_SECOND_MAX)?;
        let (_, subject) = self.retries.pop_first()?;
        self.by_subject.get_mut(&subject)?.state = State::Sent;
        Some(Changes { subscribe: vec![subject], unsubscribe: Vec::new() })
    }

    pub(super) fn take_changes(&mut self) -> Option<Changes> {
        let mut changes = Changes::default();
        for subject in std::iter::from_fn(|| self.changed.pop_first()).take(CHANGES_MAX) {
            match self.by_subject.get_mut(&subject).filter(|subscription| !subscription.shards.is_empty()) {
                Some(subscription) => {
                    subscription.state = State::Sent;
                    changes.subscribe.push(subject);
                }
                None => {
                    if let Some(Subscription { state: State::Refused(due), .. }) = self.by_subject.remove(&subject) {
                        self.retries.remove(&(due, subject.clone()));
                    }
                    changes.unsubscribe.push(subject);
                }
            }
        }
        (!changes.subscribe.is_empty() || !changes.unsubscribe.is_empty()).then_some(changes)
    }

    fn update_all(&mut self, mut update: impl FnMut(&mut Subscription)) {
        for subscription in self.by_subject.values_mut() {
            update(subscription);
        }
        for subject in self.by_subject.keys().cloned().collect::<Vec<_>>() {
            self.review(&subject);
        }
    }

    /// Updates whether the broker must be told about a subject, and forgets a subject that is neither wanted nor sent.
    fn review(&mut self, subject: &str) {
        let Some((subject, subscription)) = self.by_subject.get_key_value(subject) else { return };
        let (subject, is_wanted) = (subject.clone(), !subscription.shards.is_empty());
        if is_wanted == (subscription.state == State::Unsent) {
            self.changed.insert(subject);
            return;
        }
        self.changed.remove(&subject);
        if !is_wanted {
            self.by_subject.remove(&subject);
        }
    }
}
