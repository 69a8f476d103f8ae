//! Shares the *definitions* (settings) of feeds and webhooks between relays, in one Redis hash with an entry per channel. This module
//! keeps the node's copy equal to that hash, and writes the changes that the shards request.
//!
//! One call is in flight at a time. A change is applied to the known definition, and written unless Redis has a newer revision. In that
//! case it is applied again, to the newer one.

use std::collections::{BTreeSet, VecDeque};

use super::marks;
use super::oversized_feeds::OversizedFeeds;
use crate::base::id::FIRST_SHARD;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::model::definition::{DEFINITION_BYTES_MAX, Definition, DefinitionError, HOOKED_CHANNELS_MAX};
use crate::model::feed::{FEEDS_MAX, FeedKey};
use crate::peer_message::engine::EngineMessage;
use crate::record::definition_codec;
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port, RETRY_DELAY};
use crate::redis::scheduling::queue::{Queued, REDIRECT_WAIT};
use crate::redis::shard_request::Define;
use crate::redis::state::cleanup_queue::Task;
use crate::redis::state::context::Context;
use crate::redis::state::definition_list as list;
use crate::redis::wire::hash_copy::{self, HashCopy, Step};
use crate::redis::wire::scripts::{Call, REVOCATIONS_TAG as TAG, Reply, Script};

static DEFINE: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/define.lua")
));
// The results of a change in `define.lua`.
const WRITTEN: u64 = 0;
const CHANGED_MEANWHILE: u64 = 1;
const FULL: u64 = 2;
/// The most entries in one call.
const STEP_ENTRIES: usize = 32;
/// How many deletions are remembered. A node that has missed an older one can write its definition back.
const DELETIONS_MAX: usize = 1_000;

#[derive(Debug)]
pub(in crate::redis) enum Job {
    /// In this and the next two variants, the `u64` is the serial of the [`HashCopy`] that the call belongs to.
    Scan(u64, Call),
    Restore(u64, Vec<ChannelName>),
    /// A count of the hash, with the size of the list when the call was sent.
    Count(u64, usize),
    /// A change, its call, its outcome if the write succeeds, and the feed that it deletes.
    Change(Queued<Define>, Call, Outcome, Option<FeedKey>),
}

#[derive(Debug, Default)]
pub(in crate::redis) struct DefinitionSync {
    port: Port<Job>,
    /// `None` while the subscription is neither confirmed nor refused.
    copy: Option<HashCopy<ChannelName>>,
    serial: u64,
    is_calling: bool,
    paused_until: Time,
    /// The changes that have not been sent yet. The shards limit how many they request.
    changes: VecDeque<Queued<Define>>,
    /// The entries that shard 0 has not been notified of.
    changed: BTreeSet<ChannelName>,
    oversized_feeds: OversizedFeeds,
}

fn key(cx: &Context) -> String {
    cx.scripts.key(TAG) + ":definitions"
}

fn step_entries(cx: &Context) -> usize {
    if cx.has_small_limits { 2 } else { STEP_ENTRIES }
}

fn deletions_max(cx: &Context) -> usize {
    if cx.has_small_limits { 3 } else { DELETIONS_MAX }
}

fn start_call(cx: &Context, operation: &str) -> Call {
    let key = key(cx);
    let mut call = DEFINE.call(&[&key, &format!("{key}:kinds")]);
    call.add([operation, &deletions_max(cx).to_string()]);
    call
}

fn respond(cx: &mut Context, change: &Queued<Define>, result: Result<Outcome, DefinitionError>) {
    let Define { ticket, name, .. } = &change.request;
    let result = result.map(|outcome| (outcome, cx.definitions.revision(name)));
    cx.outgoing.send(change.shard, EngineMessage::Defined { ticket: *ticket, result });
}

/// Returns the call of a change with the remaining fields of [`Job::Change`], or the outcome if it changes nothing.
fn prepare(cx: &Context, Define { name, edit, .. }: &Define) -> Result<(Call, Outcome, Option<FeedKey>), Outcome> {
    let known = cx.definitions.entries().get(name).cloned().unwrap_or_default();
    let (new, outcome) = known.edited(edit)?;
    let body = definition_codec::encode(&new);
    if body.len() > DEFINITION_BYTES_MAX {
        return Err(Outcome::Full);
    }
    let kind_max = if new.feed.is_some() { FEEDS_MAX } else { HOOKED_CHANNELS_MAX };
    let mut call = start_call(cx, "change");
    call.add([name.as_str(), &known.revision.to_string(), list::kind_of(&new), &kind_max.to_string()]);
    call.add_bytes(body);
    Ok((call, outcome, known.feed_key().filter(|_| new.feed.is_none())))
}

/// Queues the removal of a deleted feed's marks. That is delayed, because other nodes set marks until they have learned of the deletion.
fn remove_marks(cx: &mut Context, feed: FeedKey) {
    for tag in marks::tags(cx) {
        cx.cleanup.add_later(cx.now, Task::CountMarks(feed, tag));
    }
}

/// Queues the removal of what a new definition makes obsolete. The previous one has the feed `known`.
fn clean_up_after(cx: &mut Context, name: &ChannelName, known: Option<FeedKey>, definition: &Definition) {
    if let Some(deleted) = known.filter(|_| known != definition.feed_key()) {
        cx.scripts.retentions_mut().remove_feed(name);
        // The node that has deleted the feed does this too, but it may not have got the reply.
        if cx.leases.owns(name.as_str(), cx.now) {
            remove_marks(cx, deleted);
        }
    }
    if let Some(limits) = definition.feed.as_ref().and_then(|(_, channel)| channel.history)
        && cx.scripts.retentions_mut().set_feed(name, limits, definition.revision)
    {
        cx.cleanup.add(Task::Trim(name.clone()));
    }
}

impl DefinitionSync {
    pub(in crate::redis) fn push(&mut self, cx: &mut Context, change: Queued<Define>) {
        self.changes.push_back(change);
        self.advance(cx);
    }

    fn start_scan(&mut self, cx: &Context, is_subscribed: bool) {
        let known = cx.definitions.entries().iter().map(|(name, _)| name.clone());
        self.copy = Some(HashCopy::new(is_subscribed, known));
        self.serial += 1;
    }

    fn restart_scan(&mut self, cx: &Context) {
        if let Some(copy) = &self.copy {
            self.start_scan(cx, copy.is_subscribed());
        }
    }

    fn merge(&mut self, cx: &mut Context, name: Option<&str>, value: Option<&[u8]>) {
        let name = name.and_then(|name| ChannelName::parse(name).ok());
        let definition = name.as_ref().zip(value).and_then(|(name, value)| list::decode(name, value));
        let (Some(name), Some(definition)) = (name, definition) else {
            cx.definitions.on_malformed();
            return cx.reports.add_error("a definition of a feed or a webhook is malformed");
        };

        let known_revision = cx.definitions.revision(&name);
        let is_current = definition.revision >= known_revision;
        if definition.revision > known_revision {
            let deletions_max = deletions_max(cx);
            let known = cx.definitions.entries().get(&name).and_then(|known| known.feed_key());
            cx.late_feeds.on_definition(&name, known, &definition, &mut cx.reports);
            clean_up_after(cx, &name, known, &definition);
            cx.definitions.insert(&name, definition, deletions_max);
            self.changed.insert(name.clone());
        }
        if let Some(copy) = &mut self.copy {
            copy.on_seen(name, is_current);
        }
    }

    fn notify_shard(&mut self, cx: &mut Context) {
        let (entries, changed) = (cx.definitions.entries().clone(), std::mem::take(&mut self.changed));
        cx.outgoing.send(FIRST_SHARD, EngineMessage::Definitions { entries, changed });
    }

    /// Passes on what has changed, and starts the next call.
    fn advance(&mut self, cx: &mut Context) {
        if cx.definitions.is_loaded() && !self.changed.is_empty() {
            self.notify_shard(cx);
        }
        if !self.is_calling
            && cx.now >= self.paused_until
            && let Some(job) = self.next_job(cx)
        {
            self.is_calling = true;
            self.port.call(cx, TAG, job);
        }
    }

    fn next_job(&mut self, cx: &mut Context) -> Option<Job> {
        let copy = self.copy.as_mut()?;
        match copy.next_step(&key(cx), step_entries(cx)) {
            Step::Scan(call) => return Some(Job::Scan(self.serial, call)),
            Step::Restore(names) => return Some(Job::Restore(self.serial, names)),
            Step::Loaded => {}
        }
        let known = cx.definitions.entries().len();
        if copy.take_check(cx.now) {
            if !copy.is_subscribed() {
                self.copy = None;
                return None;
            } else if known > 0 {
                return Some(Job::Count(self.serial, known));
            }
        }
        while let Some(change) = self.changes.pop_front() {
            match prepare(cx, &change.request) {
                Ok((call, outcome, deleted)) => return Some(Job::Change(change, call, outcome, deleted)),
                Err(outcome) => respond(cx, &change, Ok(outcome)),
            }
        }
        None
    }

    /// Returns `None` if the reply is malformed.
    fn on_synced(&mut self, cx: &mut Context, job: &Job, reply: &Reply) -> Option<()> {
        match *job {
            Job::Scan(..) => {
                let (fields, cursor) = hash_copy::scanned_fields(reply)?;
                for [name, value] in fields {
                    self.merge(cx, name.text(), value.bytes().map(AsRef::as_ref));
                }
                let is_complete = self.copy.as_mut()?.on_scanned(cx.now, cursor, cx.definitions.entries().len());
                cx.definitions.set_current(is_complete || cx.definitions.is_current());
                if is_complete && !cx.definitions.is_loaded() {
                    cx.definitions.set_loaded();
                    self.notify_shard(cx);
                }
            }
            Job::Count(_, known) => {
                let stored = reply.items()?.first()?.number()?;
                if stored < known.min(cx.definitions.entries().len()) as u64 {
                    cx.reports.add_error("the engine has lost feeds or webhooks, which this node writes back");
                    self.restart_scan(cx);
                }
            }
            _ => {}
        }
        Some(())
    }

    fn on_changed(
        &mut self,
        cx: &mut Context,
        (change, outcome, deleted): (Queued<Define>, Outcome, Option<FeedKey>),
        reply: Result<&Reply, Failure>,
    ) {
        let items = reply.as_ref().ok().and_then(|reply| reply.items()).unwrap_or_default();
        let name = &change.request.name;
        let known_revision = cx.definitions.revision(name);
        if let Some(value) = items.get(1) {
            self.merge(cx, Some(name.as_str()), value.bytes().map(AsRef::as_ref));
        }

        let result = match (items.first().and_then(Reply::number), reply) {
            (Some(WRITTEN), _) => {
                if let Some(feed) = deleted {
                    remove_marks(cx, feed);
                }
                Ok(outcome)
            }
            // Another relay has changed the definition first, so the change is applied again, to the newer one.
            (Some(CHANGED_MEANWHILE), _) if cx.now.since(change.since) < REDIRECT_WAIT => {
                // This node cannot use what is stored, unless a notification has brought it.
                if cx.definitions.revision(name) == known_revision {
                    self.paused_until = cx.now + RETRY_DELAY / 10;
                }
                return self.changes.push_front(change);
            }
            (Some(FULL), _) => Ok(Outcome::Full),
            (Some(CHANGED_MEANWHILE), _) | (_, Err(Failure::Unavailable | Failure::Refused(_))) => {
                Err(DefinitionError::Unavailable)
            }
            _ => Err(DefinitionError::Unconfirmed),
        };
        respond(cx, &change, result);
    }
}

impl Part for DefinitionSync {
    type Job = Job;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        Some(match job {
            Job::Scan(_, call) | Job::Change(_, call, ..) => call.clone(),
            Job::Count(..) => hash_copy::count(&key(cx)),
            Job::Restore(_, names) => {
                let mut call = start_call(cx, "restore");
                for (name, definition) in
                    names.iter().filter_map(|name| Some((name, cx.definitions.entries().get(name)?)))
                {
                    call.add([name]);
                    call.add_bytes(list::encode(definition));
                }
                call
            }
        })
    }

    fn on_reply(&mut self, cx: &mut Context, job: Job, reply: Result<&Reply, Failure>) {
        match job {
            Job::Change(change, _, outcome, deleted) => self.on_changed(cx, (change, outcome, deleted), reply),
            Job::Scan(serial, _) | Job::Restore(serial, _) | Job::Count(serial, _) => {
                let is_current = serial == self.serial && self.copy.is_some();
                if is_current && reply.ok().and_then(|reply| self.on_synced(cx, &job, reply)).is_none() {
                    self.paused_until = cx.now + RETRY_DELAY;
                    self.restart_scan(cx);
                }
            }
        }
        self.is_calling = false;
        self.advance(cx);
    }

    fn on_topic(&mut self, cx: &mut Context, _key: &str, event: TopicEvent<'_>) {
        match event {
            TopicEvent::Confirmed => self.start_scan(cx, true),
            TopicEvent::Refused if self.copy.is_none() => self.start_scan(cx, false),
            TopicEvent::Lost => {
                cx.definitions.set_current(false);
                self.copy = None;
                self.paused_until = Time::ZERO;
            }
            TopicEvent::Message(payload) => {
                let mut parts = payload.splitn(2, |byte| *byte == b' ');
                self.merge(cx, parts.next().and_then(|name| str::from_utf8(name).ok()), parts.next());
            }
            TopicEvent::Refused | TopicEvent::Fence(_) => {}
        }
        self.advance(cx);
    }

    fn tick(&mut self, cx: &mut Context) {
        self.port.listen(cx, &key(cx));
        self.oversized_feeds.review(cx);
        let now = cx.now;
        let is_down = cx.is_down(TAG);
        while let Some(change) = self.changes.pop_front_if(|change| is_down || now.since(change.since) >= REDIRECT_WAIT)
        {
            respond(cx, &change, Err(DefinitionError::Unavailable));
        }
        self.advance(cx);
    }
}
