//! Builds the write operations for durable channels and work queues from a channel's settings and a published batch. The *partition*, the
//! Raft group that stores these channels, applies them.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use wrs_storage::protocol::{
    self as stored, Append, AppendOptions, Blob, ChannelKey, GroupRun, Kind, Message, Nack, Operation, Quota, RunOffer,
    ScheduleChange, ScheduleDefinition, ScheduledRun, Settings, TaskTerms, Terms, Wait,
};

use crate::auth::account::digest;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::Batch;
use crate::broker::history::request::BatchTasks;
use crate::codec::end::has_end;
use crate::codec::frame;
use crate::codec::source::Source;
use crate::model::catalogue::Catalogue;
use crate::model::channel::{Channel, QueueFeatures, QueueSettings};

/// The largest closing message that a namespace accepts beyond its `maxStorage`.
const EXEMPT_CLOSE_BYTES_MAX: usize = 1024;

/// The key and the settings of a durable channel.
pub(super) fn channel(bus: &Bus, id: ChannelId) -> Option<(ChannelKey, Settings)> {
    settings(id, bus.catalogue.channel(id)?)
}

/// Like [`channel`], for a record that need not be in the catalogue.
#[inline]
pub(in crate::broker::store) fn settings(id: ChannelId, channel: &Channel) -> Option<(ChannelKey, Settings)> {
    let (storage, limits) = channel.storage.as_deref().zip(channel.history)?;
    let kind = match storage.queue {
        Some(QueueSettings { lease_ms, attempts, backoff_ms, ref features }) => {
            let QueueFeatures { group_limit, lease_limits, is_unordered, group_size, .. } = *features;
            let [lease_ms, backoff_ms] = [lease_ms, backoff_ms].map(|millis| u32::try_from(millis).unwrap_or(u32::MAX));
            Kind::Queue(stored::QueueSettings {
                lease_ms,
                attempts,
                backoff_ms,
                group_limit,
                report_as: features.dead_letters.is_some().then(|| id.bits()),
                limits: lease_limits,
                keep_ms: limits.keep_ms().unwrap_or(0),
                is_unordered,
                group_size,
            })
        }
        None => Kind::History { ttl_ms: limits.ttl_ms },
    };
    Some((ChannelKey(storage.key), Settings { size: limits.size, bytes: limits.bytes, kind }))
}

/// The write that gives the partition a channel's settings, if they may differ from those of its first append. That
/// includes `keep`, which the partition lacks after an upgrade or a restore.
pub(super) fn configuration(bus: &Bus, id: ChannelId) -> Option<Operation> {
    let (revision, (_, settings)) = (bus.catalogue.channel(id)?.revision, channel(bus, id)?);
    let may_differ = revision > 0 || settings.keeps_records();
    may_differ.then_some(Operation::Configure { revision, settings })
}

/// The `maxStorage` of a channel's namespace.
pub(super) fn quota(bus: &Bus, id: ChannelId) -> Option<Quota> {
    let (namespace, limits) = bus.common.quotas.of(bus.catalogue, id)?;
    let bytes_max = limits.storage?;
    Some(Quota { group: digest(namespace).get(), bytes_max })
}

/// The quota for appending `frames`. A small closing message is exempt, so that a stream can end in a full namespace.
///
/// The shard decides this and not the partition, because replicas of every version must get the same result from a log entry.
pub(super) fn append_quota(bus: &Bus, id: ChannelId, frames: &[u8]) -> Option<Quota> {
    let quota = quota(bus, id)?;
    // The message still counts towards the namespace's usage.
    Some(if is_small_close(frames) { Quota { bytes_max: u64::MAX, ..quota } } else { quota })
}

/// Completes a worker's command. The error and the stack of a nack count towards the namespace's quota, and the delay of a release is on the
/// wall clock.
pub(super) fn complete(bus: &Bus, id: ChannelId, operation: Operation) -> Operation {
    match operation {
        Operation::Nack(nack) => Operation::Nack(Nack { quota: quota(bus, id), ..nack }),
        Operation::Release { lease, wait, pauses, .. } if wait != Wait::NONE => {
            Operation::Release { lease, wait, time: bus.millis(), pauses }
        }
        other => other,
    }
}

fn is_small_close(frames: &[u8]) -> bool {
    // The end is a frame too, and has no payload.
    has_end(frames)
        && frame::count(frames) <= 2
        && frame::annotated(frames).all(|(_, _, payload)| payload.len() <= EXEMPT_CLOSE_BYTES_MAX)
}

/// The feeds that copy a channel's messages, if there are any.
pub(super) fn feeds(catalogue: &Catalogue, id: ChannelId) -> Option<stored::Feeds> {
    let mut feeds = catalogue.feeds_of(id).filter(|(_, feed)| feed.events.message).peekable();
    let name = feeds.peek()?.0.to_string();
    Some(stored::Feeds { name, keys: feeds.map(|(_, feed)| ChannelKey(feed.key.0)).collect() })
}

/// The task groups of a batch. If the queue is a feed, each task's group is the name of its source channel.
pub(super) fn groups(bus: &Bus, id: ChannelId, frames: &[u8], given: Vec<GroupRun>) -> Vec<GroupRun> {
    if !bus.catalogue.is(id, |channel| channel.feed.is_some() && channel.queue_features().is_some()) {
        return given;
    }
    let mut runs = Vec::new();
    for ([_, _, source], ..) in frame::annotated(frames) {
        GroupRun::push(&mut runs, Source::decode(source).map(|source| source.channel));
    }
    runs
}

/// A digest of the user and the name of the first task in `frames`, which decides whether it replaces another task. It is stored, so it
/// must never change.
pub(super) fn identity(frames: &[u8]) -> u128 {
    let [user, name, _] = frame::annotated(frames).next().map(|(annotation, ..)| annotation).unwrap_or_default();
    // A name contains no space.
    let digest = Sha256::new().chain_update(name).chain_update(b" ").chain_update(user).finalize();
    u128::from_le_bytes(digest.first_chunk().copied().unwrap_or_default())
}

/// The write that stores a schedule of the queue `id`. A namespace without `maxStorage` is charged too, because it may get one later.
pub(super) fn put_schedule(bus: &Bus, id: ChannelId, definition: ScheduleDefinition) -> Operation {
    let quota = bus.common.quotas.of(bus.catalogue, id).map(|(namespace, limits)| Quota {
        group: digest(namespace).get(),
        bytes_max: limits.storage.unwrap_or(u64::MAX),
    });
    Operation::Schedule(Box::new(match quota {
        Some(quota) => ScheduleChange::Define { definition, time: bus.millis(), quota },
        None => ScheduleChange::Put(definition, bus.millis()),
    }))
}

/// The write that offers a schedule's run. `batch` has its task, and only a stored schedule has a revision.
pub(super) fn offer(
    bus: &Bus,
    id: ChannelId,
    settings: Settings,
    (offer, time, revision): (RunOffer, u64, Option<u64>),
    group: String,
    batch: &Batch,
) -> Operation {
    let groups = vec![GroupRun { group: Some(group), count: 1 }];
    let terms = TaskTerms::Shared(Terms { wait: Wait::NONE, identity: Some(identity(&batch.frames)) });
    let run = revision.map_or(ScheduledRun::Configured(offer), |revision| ScheduledRun::Stored(offer, revision));
    let append = Append { quota: quota(bus, id), ..append(batch, &batch.frames, settings, time, 0) };
    Operation::Append(append.with(AppendOptions { groups, terms, run: Some(Box::new(run)), ..AppendOptions::NONE }))
}

/// Splits `frames`, which are a part of `buffer`, without copying them.
#[inline]
pub(in crate::broker::store) fn messages(buffer: &Bytes, frames: &[u8]) -> stored::Messages {
    let message = |range| {
        let frame = buffer.slice_ref(frames.get(range).unwrap_or_default());
        let size: usize =
            frame::annotated(&frame).map(|([user, name, _], _, payload)| user.len() + name.len() + payload.len()).sum();
        Message { size: u32::try_from(size).unwrap_or(u32::MAX), frame: Blob(frame) }
    };
    let mut messages = stored::Messages::with_capacity(frame::count(frames));
    messages.extend(frame::ranges(frames).map(message));
    messages
}

/// `frames` are the batch's messages, without its keys.
pub(super) fn append(batch: &Batch, frames: &[u8], settings: Settings, time: u64, delay_ms: u64) -> Append {
    Append {
        settings,
        publisher: batch.from.serial,
        key: batch.key,
        time,
        delay_ms,
        closes: has_end(&batch.frames),
        messages: messages(&batch.frames, frames),
        quota: None,
        options: None,
    }
}

/// Stores each task's trace context with it.
#[inline]
pub(super) fn attach_traces(append: &mut Append, tasks: &BatchTasks) {
    for (options, task) in tasks.each().zip(&mut append.messages) {
        if let Some(trace) = &options.trace {
            *task =
                Message { size: task.size.saturating_add(trace.size()), frame: Blob(trace.attach_to(&task.frame.0)) };
        }
    }
}
