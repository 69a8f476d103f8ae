//! Appends messages to a durable history or tasks to a work queue, after checking their idempotency keys and all limits.
//!
//! Stored data is *charged* in bytes against the store's limit and any quota. A *quota group* is a set of channels that share a quota, and
//! is unrelated to the task groups of a queue (`GroupRun`).

use super::entry::Effect;
use super::features::Feature;
use super::header::{Content, Header, Queue};
use super::history::MESSAGE_CHARGE;
use super::idempotency::KEY_CHARGE;
use super::map::Result;
use super::queue::{AddedRun, NamedRow, RECEIPT_CHARGE, ScheduleRow, TaskParts, stored_schedules};
use super::sessions::Outcome;
use super::update::Update;
use super::{feeds, groups};
use crate::protocol::{
    Append, AppendOptions, Feeds, ForbiddenSchedules, GroupRun, Offer, Offered, Publisher, PublisherRecord, Refusal,
    RunOffer, ScheduledRun, ShardAddr, StrictKeys, Verdict, Written,
};

/// What a write needs to know beyond its channel.
pub(super) struct Origin<'a> {
    pub(super) shard: ShardAddr,
    /// How many more bytes may be charged.
    pub(super) room: u64,
    /// The limit for the bytes of the whole store.
    pub(super) bytes_max: u64,
    pub(super) effects: &'a mut Vec<Effect>,
}

impl Header {
    /// Moves the channel into a quota group, if it has data.
    pub(super) fn join(&mut self, group: u64) {
        if self.has_data() {
            self.extension.get_or_insert_default().group = group;
        }
    }

    #[inline]
    pub(super) fn append(&mut self, update: &mut Update, mut append: Append, origin: Origin) -> Result<Outcome> {
        let Some(options) = append.options.take() else {
            return self.append_within_quota(update, append, const { &AppendOptions::NONE }, origin);
        };
        if let Some(ForbiddenSchedules { names, queue }) = &options.forbidden_schedules {
            for name in names {
                if stored_schedules::adds_to(update.map, name, queue)? {
                    return Ok(Err(Refusal::ScheduleName));
                }
            }
        }
        match options.run.as_deref() {
            None => self.append_for_feeds(update, append, &options, origin),
            Some(ScheduledRun::Configured(offer)) => self.offer_run(update, append, &options, offer, origin),
            Some(ScheduledRun::Stored(offer, revision)) => {
                stored_schedules::offer(update, options.group(), *revision, offer, append.time, |update| {
                    self.offer_run(update, append, &options, offer, origin)
                })
            }
            Some(ScheduledRun::InQueue(offer)) => self.offer_run_in_queue(update, append, &options, *offer, origin),
        }
    }

    /// Appends, and marks the messages as uncopied for their feeds. If they have records, `Machine::append_with_records` does the latter.
    fn append_for_feeds(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        origin: Origin,
    ) -> Result<Outcome> {
        let (before, Origin { shard, room, bytes_max, effects }) = (self.last(), origin);
        let outcome = self.append_within_quota(update, append, options, Origin { shard, room, bytes_max, effects })?;
        if let (Some(Feeds { name, keys }), None) = (&options.feeds, &options.records) {
            feeds::add(update, name, keys, before..self.last(), effects)?;
        }
        Ok(outcome)
    }

    fn offer_run(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        offer: &RunOffer,
        origin: Origin,
    ) -> Result<Outcome> {
        self.content.initialize(append.settings);
        NamedRow::offer(update, options.group(), offer, append.time, |update| {
            let size = self.size().messages;
            let outcome = self.append_within_quota(update, append, options, origin)?;
            Ok(outcome.map(|_| AddedRun { offset: self.last(), has_replaced: self.size().messages == size }))
        })
    }

    fn offer_run_in_queue(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        offer: Offer,
        origin: Origin,
    ) -> Result<Outcome> {
        self.content.initialize(append.settings);
        let mut schedule = ScheduleRow::for_offer(update, options.group(), offer, append.time)?;
        let (after, size) = (schedule.after(), self.size().messages);
        let mut has_replaced = Ok(false);
        if offer.due > after {
            let outcome = self.append_within_quota(update, append, options, origin)?;
            if outcome.is_ok() {
                schedule.on_added(offer.due);
            }
            has_replaced = outcome.map(|_| self.size().messages == size);
        }
        // A new definition is stored even if its run is refused, so that another node can offer the same run again.
        schedule.put(update, options.group())?;
        Ok(has_replaced.map(|has_replaced| Written::Offered(Offered { after, has_replaced })))
    }

    fn append_within_quota(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        origin: Origin,
    ) -> Result<Outcome> {
        let Some(quota) = append.quota else { return self.store(update, append, options, origin) };
        let joining = if self.group() == quota.group { 0 } else { self.total_charge() };
        let room = quota.bytes_max.saturating_sub(groups::charge(update.map, quota.group)? + joining);
        let is_limit = room < origin.room;
        let outcome = self.store(update, append, options, Origin { room: room.min(origin.room), ..origin })?;
        self.join(quota.group);
        Ok(outcome
            .map_err(|refusal| if refusal == Refusal::StorageFull && is_limit { Refusal::GroupFull } else { refusal }))
    }

    /// Looks up the keys of an append. `record` is that of its publisher.
    fn check_keys(
        &mut self,
        update: &mut Update,
        key: Option<u128>,
        options: &AppendOptions,
        record: Option<&PublisherRecord>,
    ) -> Result<Verdict> {
        for &digest in &options.keys {
            if self.keys.find(update, digest)?.is_some() {
                return Ok(Verdict::PartlyKnown);
            }
        }

        let by_key = match key {
            Some(digest) if options.strict.as_ref().is_none_or(StrictKeys::needs_key_lookup) => {
                self.keys.find(update, digest)?
            }
            _ => None,
        };
        let Some(strict) = &options.strict else { return Ok(by_key.map_or(Verdict::New, Verdict::Stored)) };
        // The publisher records behind numbered keys are never evicted early.
        let may_be_evicted = strict.resent_ms.is_some() && strict.numbered.is_none();
        let evicted_age_ms = if may_be_evicted { self.keys.evicted_age_ms(update)? } else { None };
        Ok(strict.verdict(record, by_key, evicted_age_ms))
    }

    fn store(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        origin: Origin,
    ) -> Result<Outcome> {
        let (AppendOptions { keys, strict, .. }, tasks) = (options, TaskParts { options, delay_ms: append.delay_ms });
        let numbered = strict.as_ref().and_then(|strict| strict.numbered.as_ref());
        let record = numbered
            .map(|keys| update.publishers.find(update.map, update.channel, update.now.time, keys))
            .transpose()?;
        match self.check_keys(update, append.key, options, record.as_ref())? {
            Verdict::New => {}
            Verdict::Stored(offset)
                if let (Content::Queue(queue), true) = (&self.content, update.has(Feature::Receipts)) =>
            {
                let group = GroupRun::expand(&options.groups).take(append.messages.len()).last().flatten();
                let terms = if numbered.is_some() { None } else { queue.stored_terms(update, offset, group)? };
                return Ok(Ok(Written::Repeated(update.cursor(offset), terms)));
            }
            Verdict::Stored(offset) => return Ok(Ok(Written::Appended(update.cursor(offset)))),
            Verdict::PartlyKnown => return Ok(Err(Refusal::KeyUsed)),
            Verdict::Unknown => return Ok(Err(Refusal::OutcomeUnknown)),
        }

        let key = if numbered.is_some() { None } else { append.key };
        let mut content = if self.content == Content::Empty { Content::new(append.settings) } else { self.content };
        let is_bare_close = append.closes && append.messages.len() == 1;
        let has_receipts = update.has(Feature::Receipts)
            && (key.is_some() || !keys.is_empty())
            && matches!(content, Content::Queue(_));
        let receipts = if has_receipts { tasks.receipts(append.messages.len(), key.is_some()) } else { Vec::new() };
        let check_room = |charge: u64| {
            let header = Header { content, charged: self.charged, ..Header::default() };
            let creation = header.total_charge() - self.total_charge();
            let keys = keys.len() as u64 + u64::from(key.is_some());
            (creation + charge + keys * KEY_CHARGE > origin.room).then_some(Refusal::StorageFull)
        };
        let refusal = match &content {
            Content::History(history) if history.is_closed && is_bare_close => {
                return Ok(Ok(Written::Appended(update.cursor(history.last))));
            }
            Content::History(history) if history.is_closed => Some(Refusal::Closed),
            Content::History(_) if is_bare_close => None,
            Content::History(_) => {
                check_room(append.messages.iter().map(|message| MESSAGE_CHARGE + message.frame.0.len() as u64).sum())
            }
            Content::Queue(queue) => {
                let with_receipts = |charge| check_room(charge + receipts.len() as u64 * RECEIPT_CHARGE);
                queue.admit(update, &append.messages, tasks)?.map_or_else(Some, with_receipts)
            }
            Content::Empty | Content::Deleted { .. } => Some(Refusal::Deleted),
        };
        if let Some(refusal) = refusal {
            return Ok(Err(refusal));
        }

        let first = self.last() + 1;
        match &mut content {
            Content::History(history) if !append.messages.is_empty() => {
                let (channel, before) = (update.channel, update.cursor(history.last));
                let publisher = Publisher { shard: origin.shard, serial: append.publisher };
                history.append(update, &append, publisher)?;
                let Append { time, messages, .. } = append;
                origin.effects.push(Effect::Appended { channel, before, publisher, time, messages });
            }
            Content::Queue(queue) => {
                queue.append(update, &append, tasks)?;
                receipts.into_iter().try_for_each(|(index, terms)| queue.put_receipt(update, first + index, terms))?;
            }
            _ => {}
        }
        self.content = content;

        if let (Some(numbered), Some(mut record)) = (numbered, record) {
            record.insert(numbered, self.last());
            update.publishers.insert(update.map, update.channel, update.now.time, numbered, record)?;
        }
        let last = self.last();
        for (digest, offset) in
            key.map(|digest| (digest, last)).into_iter().chain(keys.iter().copied().zip(first..=last))
        {
            self.insert_key(update, digest, offset)?;
        }
        Ok(Ok(Written::Appended(update.cursor(self.last()))))
    }

    #[inline]
    pub(super) fn insert_key(&mut self, update: &mut Update, digest: u128, offset: u64) -> Result<()> {
        let evicts_receipts =
            update.has(Feature::ReceiptEviction) && self.queue().is_some_and(|queue| queue.has_receipts);
        if evicts_receipts && let Some(evicted) = self.keys.next_evicted(update)? {
            Queue::remove_receipt(update, evicted)?;
        }
        self.keys.insert(update, digest, offset)
    }
}
