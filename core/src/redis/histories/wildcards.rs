//! Serves wildcard subscriptions, such as `device:*`, on shared channels. A shard *watches* a namespace to receive the changes of all its
//! channels, and reads a *snapshot* of their *values*, the latest message of each.
//!
//! A namespace has two topics on one connection: its changes, and this relay's values for snapshots. Redis sends both in the order of
//! its scripts, so a value is never older than an earlier message of its channel, and never newer than a later one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::wildcard_calls::{self, decode_change, decode_latest, decode_names, decode_serial};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::peer_message::engine::HistoryMessage;
use crate::peer_message::watch::{SnapshotRead, WatchMessage};
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port, RETRY_DELAY};
use crate::redis::state::context::Context;
use crate::redis::wire::layout::wildcard_tag;
use crate::redis::wire::scripts::{Call, Reply};

/// The most reads of a namespace in flight. Redis closes a connection for which too many values wait.
const READS_MAX: usize = 8;
/// The most reads of a namespace that wait for those. A further one fails, and its shard repeats it.
const WAITING_MAX: usize = 1_024;
/// How long after its reply a read waits for its values. They are lost if it has run on a primary that imports the slot.
const VALUES_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Read {
    shard: ShardId,
    ticket: u64,
    what: SnapshotRead,
    /// Set when its reply has arrived before its values.
    deadline: Option<Time>,
}

impl Read {
    fn fail(self, cx: &mut Context) {
        let message = match self.what {
            SnapshotRead::Names { .. } => WatchMessage::Names(self.ticket, None),
            SnapshotRead::Latest { names, .. } => WatchMessage::Latest(self.ticket, Vec::new(), names),
        };
        send(cx, self.shard, message);
    }
}

#[derive(Debug)]
struct Namespace {
    name: Arc<str>,
    changes_topic: String,
    values_topic: String,
    /// Whether both topics are confirmed.
    is_started: bool,
    /// The watching shards, each with the id of its request.
    shards: BoxedMap<ShardId, u64>,
    waiting: VecDeque<Read>,
    /// By serial.
    in_flight: BoxedMap<u64, Read>,
    /// No read starts before this time, because one has failed.
    paused_until: Time,
}

fn send(cx: &mut Context, shard: ShardId, message: WatchMessage) {
    cx.outgoing.send(shard, HistoryMessage::Watch(message));
}

impl Namespace {
    /// The shards start again when they have handled everything before this, so a slow one is not sent more than it can take.
    fn interrupt(&mut self, cx: &mut Context, is_affected: impl Fn(&Context, ShardId) -> bool) {
        for (shard, id) in self.shards.extract_if(.., |shard, _| is_affected(cx, *shard)).collect::<Vec<_>>() {
            self.waiting.retain(|read| read.shard != shard);
            send(cx, shard, WatchMessage::Interrupted(self.name.clone(), id));
        }
    }

    fn on_change(&mut self, cx: &mut Context, payload: &[u8]) {
        let Some(messages) = decode_change(payload) else {
            // A malformed notification is not from one of our scripts, so no message is missing.
            return cx.reports.add_error(&format!("a notification on {}:* is malformed", self.name));
        };
        self.interrupt(cx, |cx, shard| cx.outgoing.is_full(shard));
        for message in messages {
            for shard in self.shards.keys() {
                send(cx, *shard, message.clone());
            }
        }
    }

    fn on_values(&mut self, cx: &mut Context, payload: &[u8]) {
        let Some((serial, payload)) = decode_serial(payload) else { return };
        let Some(read) = self.in_flight.remove(&serial) else { return };
        let SnapshotRead::Latest { names, .. } = &read.what else { return read.fail(cx) };
        match decode_latest(payload, names) {
            Some((values, again)) => send(cx, read.shard, WatchMessage::Latest(read.ticket, values, again)),
            None => self.reject_reply(cx, read),
        }
    }

    fn reject_reply(&mut self, cx: &mut Context, read: Read) {
        cx.reports.add_error(&format!("the reply to a snapshot of {}:* is malformed", self.name));
        self.paused_until = cx.now + RETRY_DELAY;
        read.fail(cx);
    }

    fn start_reads(&mut self, cx: &mut Context, port: &mut Port<Job>) {
        while self.in_flight.len() < READS_MAX
            && cx.now >= self.paused_until
            && let Some(read) = self.waiting.pop_front()
        {
            let serial = cx.next_serial();
            self.in_flight.insert(serial, read);
            port.call(cx, &wildcard_tag(&self.name), (self.name.clone(), serial));
        }
    }
}

/// A namespace, and the serial of a read.
type Job = (Arc<str>, u64);

#[derive(Debug, Default)]
pub(in crate::redis) struct Wildcards {
    port: Port<Job>,
    /// A namespace without shards stays until the next tick, because an interrupted shard starts watching again.
    namespaces: BoxedMap<Arc<str>, Namespace>,
}

impl Wildcards {
    pub(in crate::redis) fn start(&mut self, cx: &mut Context, shard: ShardId, name: Arc<str>, id: u64) {
        let namespace = self.namespaces.entry(name.clone()).or_insert_with(|| {
            let key = cx.scripts.key(&wildcard_tag(&name));
            let topics = [format!("{key}:changes"), format!("{key}:values:{}", cx.scripts.random_id())];
            for topic in &topics {
                self.port.listen(cx, topic);
            }
            let [changes_topic, values_topic] = topics;
            Namespace {
                name: name.clone(),
                changes_topic,
                values_topic,
                is_started: false,
                shards: BoxedMap::new(),
                waiting: VecDeque::new(),
                in_flight: BoxedMap::new(),
                paused_until: Time::ZERO,
            }
        });
        namespace.shards.insert(shard, id);
        if namespace.is_started {
            send(cx, shard, WatchMessage::Started(name, id));
        }
    }

    pub(in crate::redis) fn stop(&mut self, shard: ShardId, name: &str) {
        if let Some(namespace) = self.namespaces.get_mut(name) {
            namespace.shards.remove(&shard);
            namespace.waiting.retain(|read| read.shard != shard);
        }
    }

    pub(in crate::redis) fn read(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        name: &str,
        ticket: u64,
        what: SnapshotRead,
    ) {
        let is_watched = |namespace: &&mut Namespace| namespace.is_started && namespace.shards.contains_key(&shard);
        // Otherwise the shard has been sent an interruption.
        let Some(namespace) = self.namespaces.get_mut(name).filter(is_watched) else { return };
        let read = Read { shard, ticket, what, deadline: None };
        if namespace.waiting.len() >= WAITING_MAX {
            return read.fail(cx);
        }
        namespace.waiting.push_back(read);
        namespace.start_reads(cx, &mut self.port);
    }
}

impl Part for Wildcards {
    type Job = Job;

    const IS_FOR_CLIENTS: bool = true;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, (name, serial): &mut Job) -> Option<Call> {
        let namespace = self.namespaces.get(name)?;
        Some(match &namespace.in_flight.get(serial)?.what {
            SnapshotRead::Names { prefix, after, count } => {
                wildcard_calls::names(&cx.scripts, name, prefix, after.as_ref(), *count)
            }
            SnapshotRead::Latest { names, ttl_ms, bytes_max } => {
                let result = (namespace.values_topic.as_str(), *serial);
                let highest_ttl_ms = cx.highest_limits(name).map_or(u64::MAX, |limits| limits.ttl_ms);
                wildcard_calls::latest(&cx.scripts, name, names, result, (*ttl_ms, *bytes_max), highest_ttl_ms)
            }
        })
    }

    fn on_reply(&mut self, cx: &mut Context, (name, serial): Job, reply: Result<&Reply, Failure>) {
        let Some(namespace) = self.namespaces.get_mut(&name) else { return };
        let Some(read) = namespace.in_flight.remove(&serial) else { return };
        match (reply, &read.what) {
            (Err(_), _) => {
                namespace.paused_until = cx.now + RETRY_DELAY;
                read.fail(cx);
            }
            (Ok(reply), SnapshotRead::Names { .. }) => match decode_names(reply) {
                Some(names) => send(cx, read.shard, WatchMessage::Names(read.ticket, Some(names))),
                None => namespace.reject_reply(cx, read),
            },
            (Ok(_), SnapshotRead::Latest { .. }) => {
                namespace.in_flight.insert(serial, Read { deadline: Some(cx.now + VALUES_WAIT), ..read });
            }
        }
        namespace.start_reads(cx, &mut self.port);
    }

    fn on_topic(&mut self, cx: &mut Context, key: &str, event: TopicEvent<'_>) {
        let name = key.split_once('{').and_then(|(_, tag)| tag.split_once(':')).map(|(name, _)| name);
        let Some(namespace) = name.and_then(|name| self.namespaces.get_mut(name)) else { return };
        match event {
            TopicEvent::Confirmed => {
                let topics = [&namespace.changes_topic, &namespace.values_topic];
                if !namespace.is_started && topics.iter().all(|topic| self.port.is_listening(topic)) {
                    namespace.is_started = true;
                    for (shard, id) in &namespace.shards {
                        send(cx, *shard, WatchMessage::Started(namespace.name.clone(), *id));
                    }
                }
            }
            TopicEvent::Lost if namespace.is_started => {
                namespace.is_started = false;
                namespace.in_flight.clear();
                namespace.interrupt(cx, |_, _| true);
            }
            TopicEvent::Message(payload) if key == namespace.values_topic => {
                namespace.on_values(cx, payload);
                namespace.start_reads(cx, &mut self.port);
            }
            TopicEvent::Message(payload) if namespace.is_started => namespace.on_change(cx, payload),
            TopicEvent::Lost | TopicEvent::Message(_) | TopicEvent::Refused | TopicEvent::Fence(_) => {}
        }
    }

    fn tick(&mut self, cx: &mut Context) {
        for (_, unused) in self.namespaces.extract_if(.., |_, namespace| namespace.shards.is_empty()) {
            self.port.unlisten(cx, &unused.changes_topic);
            self.port.unlisten(cx, &unused.values_topic);
        }
        let now = cx.now;
        for namespace in self.namespaces.values_mut() {
            for (_, read) in namespace.in_flight.extract_if(.., |_, read| read.deadline.is_some_and(|at| at <= now)) {
                read.fail(cx);
            }
            namespace.start_reads(cx, &mut self.port);
        }
    }
}
