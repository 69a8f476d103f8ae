//! When a channel had to exist, and when clients have found it missing or replaced.
//!
//! Invariant: a channel and its history last for the `timeout` after each confirmed use. The check runs after the fact, because a use can
//! be confirmed later than another client sees the loss.

use std::ops::Range;

use super::plan::Feature;
use super::timeline::{Timeline, seconds};
use crate::stage::{Check, ensure};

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
    ids: Identities,
    generations: Identities,
    /// The channel was absent at some time in each of these spans.
    absences: Vec<Range<u64>>,
    /// Its messages were lost at some time in each of these.
    losses: Vec<Range<u64>>,
}

impl Lifetime {
    pub(super) fn new(timeout: u64) -> Self {
        let (kept, ids, generations, absences, losses) = Default::default();
        Lifetime { timeout, kept, ids, generations, absences, losses }
    }

    /// The channel existed at `confirmed`, and its countdown started at `used` or later.
    pub(super) fn record_use(&mut self, confirmed: u64, used: u64) {
        self.kept.push(confirmed..used + self.timeout);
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

    pub(super) fn kept_until(&self) -> u64 {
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

    pub(super) fn check(&self, store: Feature, timeline: &Timeline) -> Check {
        let mut kept = self.kept.clone();
        kept.sort_by_key(|kept| kept.start);
        for (outage, delay_max) in timeline.outages(self.timeout) {
            for kept in kept.iter_mut().filter(|kept| kept.contains(&outage.start)) {
                kept.end = (outage.end + self.timeout).clamp(kept.end, kept.end.saturating_add(delay_max));
            }
        }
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
