//! Converts between the broker's types and those of the partition.

use bytes::BytesMut;
use wrs_storage::protocol::{
    self as stored, Append, Blob, ChannelKey, GroupRun, Kind, Message, Operation, QueueOptions, Quota, Settings, Start,
};

use crate::auth::account::digest;
use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::codec::end::has_end;
use crate::codec::frame;
use crate::codec::source::Source;
use crate::model::catalogue::Catalogue;
use crate::model::channel::{QueueSettings, UPDATES_SINCE};
use crate::peer_message::{Page, PageRun, Put, Ticket, Wanted};

/// The key and the settings of a durable channel.
pub(super) fn channel(catalogue: &Catalogue, id: ChannelId) -> Option<(ChannelKey, Settings)> {
    let (storage, limits) =
        catalogue.channel(id).and_then(|channel| channel.storage.as_deref().zip(channel.history))?;
    let kind = match storage.queue {
        Some(QueueSettings { lease_ms, attempts, backoff_ms, ref features }) => {
            let report_as = features.dead_letters.is_some().then(|| id.bits());
            match (QueueOptions { group_limit: features.group_limit, report_as }) {
                options if options == QueueOptions::default() => Kind::Queue { lease_ms, attempts, backoff_ms },
                options => Kind::QueueWithOptions { lease_ms, attempts, backoff_ms, options },
            }
        }
        None => Kind::History { ttl_ms: limits.ttl_ms },
    };
    Some((ChannelKey(storage.key), Settings { size: limits.size, bytes: limits.bytes, kind }))
}

/// The write that gives the partition a channel's settings, if they have ever changed.
pub(super) fn configuration(catalogue: &Catalogue, id: ChannelId) -> Option<Operation> {
    let revision = Some(catalogue.channel(id)?.revision).filter(|revision| *revision > 0)?;
    Some(Operation::Configure { revision, settings: channel(catalogue, id)?.1 })
}

/// The `maxStorage` of a channel's namespace, once every node can apply it.
pub(super) fn quota(bus: &Bus, id: ChannelId) -> Option<Quota> {
    let (namespace, limits) = bus.common.quotas.of(bus.catalogue, id)?;
    let bytes_max = limits.storage.filter(|_| bus.all_support(UPDATES_SINCE))?;
    Some(Quota { group: digest(namespace).get(), bytes_max })
}

/// The feeds that copy a channel's messages, if there are any.
pub(super) fn feeds(catalogue: &Catalogue, id: ChannelId) -> Option<stored::Feeds> {
    let mut feeds = catalogue.feeds_of(id).filter(|(_, feed)| feed.events.message).peekable();
    let name = feeds.peek()?.0.to_string();
    Some(stored::Feeds { name, keys: feeds.map(|(_, feed)| ChannelKey(feed.key.0)).collect() })
}

/// The groups of a batch of tasks. A feed's record belongs to the group of its source.
pub(super) fn groups(bus: &Bus, id: ChannelId, put: &Put) -> Option<Vec<GroupRun>> {
    if !bus.catalogue.is(id, |channel| channel.feed.is_some() && channel.queue_features().is_some()) {
        return bus.router.outgoing.groups(id, put.number);
    }
    let mut runs: Vec<GroupRun> = Vec::new();
    for ([_, _, source], ..) in frame::annotated(&put.frames) {
        let group = Source::decode(source).map(|source| source.channel);
        match runs.last_mut().filter(|run| run.group.as_deref() == group) {
            Some(run) => run.count += 1,
            None => runs.push(GroupRun { group: group.map(str::to_owned), count: 1 }),
        }
    }
    Some(runs)
}

pub(in crate::broker) fn cursor(cursor: stored::Cursor) -> Cursor {
    Cursor { edition: LogId::of_bits(cursor.log), offset: cursor.offset }
}

fn stored_cursor(cursor: Cursor) -> stored::Cursor {
    stored::Cursor { log: cursor.edition.bits(), offset: cursor.offset }
}

pub(super) fn client(publisher: stored::Publisher) -> ClientId {
    ClientId {
        life: NodeSession(publisher.shard.session),
        shard: ShardId(publisher.shard.shard),
        serial: publisher.serial,
    }
}

pub(super) fn append(put: &Put, settings: Settings, time: u64, delay_ms: u64) -> Append {
    let message = |range| {
        let frame = put.frames.slice(range);
        let size: usize =
            frame::annotated(&frame).map(|([user, name, _], _, payload)| user.len() + name.len() + payload.len()).sum();
        Message { size: u32::try_from(size).unwrap_or(u32::MAX), frame: Blob(frame) }
    };
    let messages = frame::ranges(&put.frames).map(message).collect();
    Append {
        settings,
        publisher: put.from.serial,
        key: put.key,
        time,
        delay_ms,
        closes: has_end(&put.frames),
        messages,
    }
}

pub(super) fn wanted(wanted: Wanted) -> stored::Wanted {
    let Wanted { since, before, limit, newest, follow } = wanted;
    let start = match since {
        Since::Cursor(cursor) => Start::After(stored_cursor(cursor)),
        Since::Nowhere => Start::Invalid,
        Since::Now => Start::Now,
        Since::All => Start::Oldest,
        Since::Last(count) => Start::Last(count),
        Since::Age(millis) => Start::Age(millis),
    };
    stored::Wanted { start, before: before.map(stored_cursor), limit, newest, follow }
}

pub(super) fn page(ticket: Ticket, page: stored::Page, now: Time) -> Page {
    let mut frames = BytesMut::with_capacity(page.batches.iter().map(|batch| batch.frames.0.len()).sum());
    let run = |batch: stored::Batch| {
        frames.extend_from_slice(&batch.frames.0);
        PageRun { from: client(batch.publisher), time: batch.time, born: now, bytes: batch.frames.0.len() }
    };
    let runs = page.batches.into_iter().map(run).collect();
    let resume = match page.resume {
        stored::Resume::New => Resume::New,
        stored::Resume::Exact => Resume::Exact,
        stored::Resume::Gap(lost) => Resume::Gap(lost),
    };
    let (before, end, frames) = (cursor(page.before), cursor(page.end), frames.freeze());
    Page { ticket, resume, before, end, more: page.more, follows: page.follows, runs, frames }
}

/// The page of a work queue, whose tasks cannot be read without a lease.
pub(super) fn empty_page(ticket: Ticket, end: stored::Cursor) -> Page {
    let (end, runs, frames) = (cursor(end), Vec::new(), Default::default());
    Page { ticket, resume: Resume::New, before: end, end, more: false, follows: true, runs, frames }
}
