//! What a write or a timer does to one channel.

use super::clock::after;
use super::entry::Effect;
use super::header::{Content, Header, Queue};
use super::history::MESSAGE_CHARGE;
use super::idempotency::KEY_CHARGE;
use super::keys::{Key, Space};
use super::map::{Direction, Result};
use super::queue::{Selection, Sweep, TASK_CHARGE, group_charge};
use super::sessions::Outcome;
use super::spans::Spans;
use super::update::{Update, effort};
use super::{feeds, groups, offsets};
use crate::protocol::{
    Append, AppendOptions, Feeds, GroupRun, Operation, Publisher, PublisherRecord, Quota, Refusal, ShardAddr,
    StrictKeys, Verdict, Written,
};

/// How long writes to a deleted channel are refused. By then, no shard has any left.
pub(super) const DELETED_MS: u64 = 3_600_000;
/// How long writes are refused to an empty channel that is about to be deleted. If that fails, the channel works again afterwards.
pub(super) const CLOSED_MS: u64 = 300_000;

/// What a write needs to know beyond its channel.
pub(super) struct Origin<'a> {
    pub(super) shard: ShardAddr,
    /// How many more bytes may be charged.
    pub(super) room: u64,
    pub(super) effects: &'a mut Vec<Effect>,
}

/// What an append has for its single messages.
#[derive(Clone, Copy, Default)]
struct Parts<'a> {
    runs: &'a [GroupRun],
    keys: &'a [u128],
    strict: Option<&'a StrictKeys>,
}

impl Header {
    pub(super) fn write(&mut self, update: &mut Update, operation: Operation, origin: Origin) -> Result<Outcome> {
        if let Content::Deleted { .. } = self.content {
            if matches!(operation, Operation::Delete | Operation::CloseIfEmpty) {
                return Ok(Ok(Written::Done));
            } else if !mutant!(AcceptsAfterDelete) {
                return Ok(Err(Refusal::Deleted));
            }
            self.content = Content::Empty;
        }
        // Any other channel responds like a queue that has never had a task.
        let mut empty = Queue::default();
        let queue = if let Content::Queue(queue) = &mut self.content { queue } else { &mut empty };
        let done = |()| Ok(Written::Done);
        match operation {
            Operation::Append(append) => self.append(update, append, Parts::default(), origin),
            Operation::AppendWithin(append, quota) => {
                self.append_within(update, append, Parts::default(), Some(quota), origin)
            }
            Operation::AppendGrouped(append, quota, groups) => {
                self.append_within(update, append, Parts { runs: &groups, ..Parts::default() }, quota, origin)
            }
            Operation::AppendForFeeds(append, quota, feeds) => {
                let options = AppendOptions { quota, feeds: Some(feeds), ..AppendOptions::default() };
                self.append_with(update, append, &options, None, origin)
            }
            Operation::AppendWith(append, options) => self.append_with(update, append, &options, None, origin),
            Operation::AppendStrict(append, options) => {
                self.append_with(update, append, &options.0, Some(&options.1), origin)
            }
            Operation::Copied(copied) => feeds::advance(update, &copied).map(done),
            Operation::Configure { revision, settings } => {
                if revision >= self.revision() {
                    self.extension.get_or_insert_default().revision = revision;
                    self.content.configure(settings);
                    // The timer trims a history in steps.
                    update.wake_at(update.now.time);
                }
                Ok(Ok(Written::Done))
            }
            Operation::JoinGroup(group) => {
                self.join(group);
                Ok(Ok(Written::Done))
            }
            Operation::Ack(lease) => queue.ack(update, lease),
            Operation::Nack { lease, delay_ms, is_dead } => queue.nack(update, lease, delay_ms, is_dead, None),
            Operation::NackWithError { lease, delay_ms, is_dead, error } => {
                queue.nack(update, lease, delay_ms, is_dead, Some((&error, origin.room)))
            }
            Operation::GiveBack { lease, delay_ms } => queue.give_back(update, lease, delay_ms),
            Operation::Cancel(task) => queue.cancel(update, task),
            Operation::CancelAll(list, progress) => queue.cancel_all(update, list.into(), progress),
            Operation::CancelGroup(list, group, progress) => {
                queue.cancel_all(update, Selection::new(list, Some(&group)), progress)
            }
            Operation::RetryGroup(group, progress) => queue.retry_group(update, &group, progress),
            Operation::Reported(tasks) => queue.on_reported(update, &tasks).map(done),
            Operation::Extend { lease, lease_ms } => queue.extend(update, lease, lease_ms),
            Operation::Release(leases) => queue.release(update, &leases).map(done),
            Operation::Retry(task) => queue.sweep(update, Sweep::Retry, task),
            Operation::Discard(task) => queue.sweep(update, Sweep::Discard, task),
            Operation::SetOffset { consumer, offset } => offsets::set(update, consumer, offset.as_ref()).map(done),
            Operation::CloseIfEmpty if self.has_data() && !self.is_only_configured() => Ok(Err(Refusal::NotEmpty)),
            Operation::Delete | Operation::CloseIfEmpty => {
                let duration = if operation == Operation::Delete { DELETED_MS } else { CLOSED_MS };
                self.content = Content::Deleted { until: after(update.now.time, duration) };
                self.keys.clear(update)?;
                self.extension = None;
                update.charged = 0;
                *update.spans = Spans::default();
                update.wake_at(update.now.time);
                Ok(Ok(Written::Done))
            }
        }
    }

    fn join(&mut self, group: u64) {
        if self.has_data() {
            self.extension.get_or_insert_default().group = group;
        }
    }

    /// The messages wait for `options.feeds`. It ignores `options.records`, which are for other channels.
    fn append_with(
        &mut self,
        update: &mut Update,
        append: Append,
        options: &AppendOptions,
        strict: Option<&StrictKeys>,
        origin: Origin,
    ) -> Result<Outcome> {
        let (before, Origin { shard, room, effects }) = (self.last(), origin);
        let parts = Parts { runs: &options.groups, keys: &options.keys, strict };
        let outcome = self.append_within(update, append, parts, options.quota, Origin { shard, room, effects })?;
        if let Some(Feeds { name, keys }) = &options.feeds {
            feeds::add(update, name, keys, before..self.last(), effects)?;
        }
        Ok(outcome)
    }

    fn append_within(
        &mut self,
        update: &mut Update,
        append: Append,
        parts: Parts,
        quota: Option<Quota>,
        origin: Origin,
    ) -> Result<Outcome> {
        let Some(quota) = quota else { return self.append(update, append, parts, origin) };
        let joining = if self.group() == quota.group { 0 } else { self.total_charge() };
        let room = quota.bytes_max.saturating_sub(groups::charge(update.map, quota.group)? + joining);
        let is_limit = room < origin.room;
        let outcome = self.append(update, append, parts, Origin { room: room.min(origin.room), ..origin })?;
        self.join(quota.group);
        Ok(outcome
            .map_err(|refusal| if refusal == Refusal::StorageFull && is_limit { Refusal::GroupFull } else { refusal }))
    }

    /// Looks up the keys of an append. `record` is that of its publisher.
    fn check_keys(
        &mut self,
        update: &mut Update,
        key: Option<u128>,
        parts: Parts,
        record: Option<&PublisherRecord>,
    ) -> Result<Verdict> {
        for &digest in parts.keys.iter().take(if mutant!(ChecksFirstKeyOnly) { 1 } else { parts.keys.len() }) {
            if self.keys.find(update, digest)?.is_some() {
                return Ok(Verdict::PartlyKnown);
            }
        }
        let by_key = match key {
            Some(digest) if parts.strict.is_none_or(StrictKeys::needs_key_lookup) => self.keys.find(update, digest)?,
            _ => None,
        };
        let Some(strict) = parts.strict else { return Ok(by_key.map_or(Verdict::New, Verdict::Stored)) };
        // Records are never evicted early.
        let may_be_evicted = strict.resent_ms.is_some() && strict.numbered.is_none();
        let evicted_age_ms = if may_be_evicted { self.keys.evicted_age_ms(update)? } else { None };
        Ok(strict.verdict(record, by_key, evicted_age_ms))
    }

    fn append(&mut self, update: &mut Update, append: Append, parts: Parts, origin: Origin) -> Result<Outcome> {
        let Parts { runs, keys, strict } = parts;
        let numbered = strict.and_then(|strict| strict.numbered.as_ref());
        let record = numbered
            .map(|keys| update.publishers.find(update.map, update.channel, update.now.time, keys))
            .transpose()?;
        match self.check_keys(update, append.key, parts, record.as_ref())? {
            Verdict::New => {}
            Verdict::Stored(offset) => return Ok(Ok(Written::Appended(update.cursor(offset)))),
            Verdict::PartlyKnown => return Ok(Err(Refusal::KeyUsed)),
            Verdict::Unknown => return Ok(Err(Refusal::OutcomeUnknown)),
        }
        let key = if numbered.is_some() { None } else { append.key };
        let mut content = if self.content == Content::Empty { Content::new(append.settings) } else { self.content };
        let is_bare_close = append.closes && append.messages.len() == 1;
        let fits = |row_charge: u64| {
            let frames: u64 = append.messages.iter().map(|message| row_charge + message.frame.0.len() as u64).sum();
            let header = Header { content, charged: self.charged, ..Header::default() };
            let creation = header.total_charge() - self.total_charge();
            let groups: u64 = runs.iter().map(|run| u64::from(run.count) * group_charge(run.group.as_deref())).sum();
            let keys = keys.len() as u64 + u64::from(key.is_some());
            creation + frames + groups + keys * KEY_CHARGE <= origin.room
        };
        let refusal = match content {
            Content::History(history) if history.is_closed && is_bare_close => {
                return Ok(Ok(Written::Appended(update.cursor(history.last))));
            }
            Content::History(history) if history.is_closed => Some(Refusal::Closed),
            Content::History(_) => (!is_bare_close && !fits(MESSAGE_CHARGE)).then_some(Refusal::StorageFull),
            Content::Queue(queue) => {
                queue.refusal(&append.messages).or_else(|| (!fits(TASK_CHARGE)).then_some(Refusal::StorageFull))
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
            Content::Queue(queue) => queue.append(update, &append, runs)?,
            _ => {}
        }
        self.content = content;
        if let (Some(numbered), Some(mut record)) = (numbered, record) {
            record.insert(numbered, self.last());
            update.publishers.insert(update.map, update.channel, update.now.time, numbered, record)?;
        }
        if let Some(digest) = key {
            self.keys.insert(update, digest, self.last())?;
        }
        for (&digest, offset) in keys.iter().zip(first..=if mutant!(StoresFirstKeyOnly) { first } else { self.last() })
        {
            self.keys.insert(update, digest, offset)?;
        }
        Ok(Ok(Written::Appended(update.cursor(self.last()))))
    }

    /// Does a step of the work that is due, and sets the timer for the rest.
    pub(super) fn on_timer(&mut self, update: &mut Update) -> Result<()> {
        match &mut self.content {
            Content::Empty => {}
            Content::History(history) => history.trim(update)?,
            Content::Queue(queue) => queue.on_timer(update)?,
            Content::Deleted { until } => {
                if purge(update)? {
                    update.wake_at(update.now.time);
                } else if update.now.time < *until {
                    update.wake_at(*until);
                } else {
                    self.content = Content::Empty;
                }
            }
        }
        self.keys.expire(update)
    }
}

/// Deletes some rows of a deleted channel, and returns whether more remain.
fn purge(update: &mut Update) -> Result<bool> {
    let rows = Key::new(Space::Data).with(update.channel.0).all();
    let (mut budget, mut rest) = (update.budget, None);
    update.map.scan(&rows.start, &rows.end, Direction::Forward, &mut |key, value| {
        if budget == 0 {
            rest = Some(key.to_vec());
        }
        budget = budget.saturating_sub(effort(value.len()));
        rest.is_none()
    })?;
    update.budget = budget;
    update.map.remove_range(&rows.start, rest.as_deref().unwrap_or(&rows.end))?;
    Ok(rest.is_some())
}
