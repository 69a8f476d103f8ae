//! When a channel had to exist, and when clients have found it missing or replaced.
//!
//! Invariant: a channel and its history last for the `timeout` after each confirmed use, and while a webhook keeps them. The check
//! runs after the fact, because a use can be confirmed later than another client sees the loss.

use std::ops::Range;

use super::plan::Feature;
use super::timeline::{Restart, Timeline, seconds};
use crate::sim::MILLI;
use crate::sim::stage::{Check, ensure};

/// A healthy node has read a message, and reported the use to the others, after this time.
const REPORT_TIME_MAX: u64 = 200 * MILLI;

/// The successive values of something that changes when it is lost: a channel's id, or the prefix of its cursors.
#[derive(Default)]
struct Identities(Vec<Identity>);

struct Identity {
    value: String,
    /// It has begun by this time.
    first: u64,
    /// It has lasted at least until this time.
    last: u64,
}

impl Identities {
    fn record(&mut self, value: &str, span: &Range<u64>) {
        match self.0.iter_mut().find(|identity| identity.value == value) {
            Some(identity) => identity.last = identity.last.max(span.start),
            None => self.0.push(Identity { value: value.to_owned(), first: span.end, last: span.start }),
        }
    }

    /// The spans in which the value has changed.
    fn changes(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.windows(2).map(|pair| pair[0].last.min(pair[1].last).min(pair[1].first)..pair[1].first)
    }
}

pub(super) struct Lifetime {
    timeout: u64,
    /// From the confirmation of each use until the end of the countdown that it has started.
    kept: Vec<Range<u64>>,
    /// The messages without a receipt: the server of each, and when it was sent.
    unconfirmed: Vec<(usize, u64)>,
    /// From the confirmation of the first webhook that keeps it until the timeout after their deletion.
    kept_by_webhooks: Option<Range<u64>>,
    ids: Identities,
    generations: Identities,
    /// The channel was absent at some time in each of these spans.
    absences: Vec<Range<u64>>,
    /// Its messages were lost at some time in each of these.
    losses: Vec<Range<u64>>,
}

impl Lifetime {
    pub(super) fn new(timeout: u64) -> Self {
        let (kept, unconfirmed, ids, generations, absences, losses) = Default::default();
        Lifetime { timeout, kept, unconfirmed, kept_by_webhooks: None, ids, generations, absences, losses }
    }

    /// The channel existed at `confirmed`, and its countdown started at `used` or later.
    pub(super) fn record_use(&mut self, confirmed: u64, used: u64) {
        self.kept.push(confirmed..used + self.timeout);
    }

    pub(super) fn record_webhook(&mut self, confirmed: u64) {
        self.kept_by_webhooks.get_or_insert(confirmed..u64::MAX);
    }

    /// No webhook is deleted before this time.
    pub(super) fn record_end_of_webhooks(&mut self, at: u64) {
        if let Some(kept) = &mut self.kept_by_webhooks {
            kept.end = at + self.timeout;
        }
    }

    /// A message without a receipt was sent to this server.
    pub(super) fn record_message(&mut self, server: usize, sent: u64) {
        self.unconfirmed.push((server, sent));
    }

    /// One of those messages has got an error, so it may not count as a use.
    pub(super) fn record_failed_message(&mut self) {
        self.unconfirmed.pop();
    }

    pub(super) fn record_id(&mut self, id: &str, span: &Range<u64>) {
        self.ids.record(id, span);
    }

    pub(super) fn record_generation(&mut self, generation: &str, span: &Range<u64>) {
        self.generations.record(generation, span);
    }

    pub(super) fn record_absence(&mut self, span: Range<u64>) {
        self.absences.push(span);
    }

    pub(super) fn record_loss(&mut self, span: Range<u64>) {
        self.losses.push(span);
    }

    /// When the countdown ends, if no failure has restarted it, and every message has arrived in time.
    pub(super) fn kept_until(&self) -> u64 {
        let after_message = self.unconfirmed.last().map(|(_, sent)| sent + self.timeout);
        self.confirmed_until().max(after_message.unwrap_or(0))
    }

    /// When the countdown ends that the last confirmed use has started.
    pub(super) fn confirmed_until(&self) -> u64 {
        self.kept.iter().map(|kept| kept.end).max().unwrap_or(0)
    }

    /// When the present channel was first seen, unless it is absent.
    pub(super) fn exists_since(&self) -> Option<u64> {
        self.ids.0.last().map(|id| id.first).filter(|first| self.absences.iter().all(|absence| absence.start < *first))
    }

    /// The prefix of the cursors that has appeared last. It is empty without a history.
    pub(super) fn generation(&self) -> String {
        self.generations.0.last().map(|generation| generation.value.clone()).unwrap_or_default()
    }

    pub(super) fn was_deleted(&self) -> bool {
        self.ids.0.len() > 1 || !self.absences.is_empty()
    }

    /// Extends the time for which a use keeps the channel by the restarts of its countdown. Its report can take `report_time`.
    fn extend(&self, mut kept: Range<u64>, report_time: u64, timeline: &Timeline) -> Range<u64> {
        // Permitted by docs/spec/expiry.md#expiry-after-a-failure: these failures delay an expiry by at most two timeouts in total. They
        // count from the last reported use, which can be one timeout older than a use that has met a failure.
        let used = kept.end - self.timeout;
        let may_be_unreported = timeline.has_node_failure(&(used..used + report_time));
        let mut limit = kept.end + if may_be_unreported { self.timeout } else { 2 * self.timeout };
        for Restart { onset, at, is_limited } in timeline.restarts() {
            if kept.contains(&onset.start) && kept.contains(&onset.end) {
                limit = if is_limited { limit } else { limit.max(at + self.timeout) };
                kept.end = kept.end.max(limit.min(at + self.timeout));
            }
        }
        kept
    }

    /// The times in which the channel had to exist, in the order of their starts.
    fn required(&self, timeline: &Timeline) -> Vec<Range<u64>> {
        let mut kept: Vec<_> =
            self.kept.iter().map(|kept| self.extend(kept.clone(), REPORT_TIME_MAX, timeline)).collect();
        kept.extend(self.kept_by_webhooks.clone());
        for (server, sent) in self.unconfirmed.iter().copied() {
            let reported = sent + REPORT_TIME_MAX;
            // Permitted by docs/spec/expiry.md#during-an-expiry: a message without a receipt can arrive too late to stop an expiry.
            let is_in_time = kept.iter().any(|kept| kept.contains(&sent) && kept.contains(&reported));
            // Permitted by docs/spec/expiry.md#expiry-after-a-failure: a use is missed if its node fails before it has reported it.
            if is_in_time && !timeline.may_miss_use(server, &(sent..reported)) {
                // A send-only client's messages are reported twice per timeout.
                kept.push(self.extend(sent..sent + self.timeout, self.timeout / 2 + REPORT_TIME_MAX, timeline));
            }
        }
        kept.sort_by_key(|kept| kept.start);
        kept
    }

    pub(super) fn check(&self, store: Feature, timeline: &Timeline) -> Check {
        let kept = self.required(timeline);
        // Permitted by docs/expiry.md#when-channels-expire: a channel is deleted after its timeout without a use.
        let may_expire = |span: &Range<u64>| {
            kept.iter().fold(span.start, |time, kept| if kept.contains(&time) { kept.end } else { time }) <= span.end
        };
        for span in self.absences.iter().cloned().chain(self.ids.changes()) {
            ensure!(may_expire(&span), "it was deleted {}, although it was in use", seconds(&span));
        }
        for span in self.losses.iter().cloned().chain(self.generations.changes()) {
            ensure!(may_expire(&span) || timeline.may_reset(store, &span), "its history was lost {}", seconds(&span));
        }
        Ok(())
    }
}
