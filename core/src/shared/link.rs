//! The state machine of a node's link: which server to use, what to call, and when to give up.
//!
//! One pipeline of scripts is in flight at a time. What arrives meanwhile forms the next, with one call for all appends of a channel.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use wrs_storage::protocol::{Start, Wanted};

use super::channel::{Followers, Reader};
use super::outbox::Outbox;
use super::request::{Append, Content, History, Read, Request};
use super::scripts::{Call, Reply, Scripts, decode_notification, decode_page, decode_results};
use crate::base::id::{GATE, ShardId};
use crate::base::name::ChannelName;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::bridge::{RECONNECT_DELAY_MAX, RECONNECT_DELAY_MIN, Unlogged, redact};
use crate::input::PeerMessage;
use crate::model::storage::StorageError;
use crate::peer_message::Message;
use crate::peer_message::engine::{EngineMessage, FollowId};
use crate::settings::{BridgeServer, BridgeSettings};
use crate::telemetry::event::{Event, LogEvent};

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A primary that takes longer for a pipeline is given up.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Requests are refused once there has been no primary for this long.
const OUTAGE_WAIT: Duration = Duration::from_secs(1);
/// The longest wait of a request that is not for established subscribers.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The pause before a refused read for established subscribers is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a followed channel is read, which renews its expiry and checks its end.
const CHECK_INTERVAL: Duration = Duration::from_secs(200);
/// How long a subscription outlasts its followers, so that the next poll needs no new one.
const LINGER: Duration = Duration::from_secs(1);
/// A pipeline takes no further append once it has this many bytes or appends.
const PIPELINE_BYTES: usize = 1 << 20;
const PIPELINE_APPENDS: usize = 1_024;
/// The most reads in a pipeline, and in one for subscriptions. A page has up to 256 KiB.
const PIPELINE_READS: usize = 64;
const PIPELINE_SUBSCRIPTIONS: usize = 1_024;
/// The memory for notifications that wait for a page. Beyond it, the connections are replaced.
const HELD_BYTES_MAX: usize = 64 << 20;
const CHECK: Wanted = Wanted { start: Start::Now, before: None, limit: 0, newest: false, follow: true };

/// A request, its shard, and when it arrived.
#[derive(Debug)]
struct Queued<T> {
    shard: ShardId,
    since: Time,
    request: T,
}

/// What a call in flight is for.
#[derive(Debug)]
enum Sent {
    Probe,
    Load,
    Appends(Vec<Queued<Append>>),
    Read(Queued<Read>),
    Check(ChannelName),
}

/// A channel whose notifications the link has asked for.
#[derive(Debug)]
struct Subscription {
    history: History,
    /// The reads that wait for the confirmation. `None` once that has arrived.
    unconfirmed: Option<Vec<Queued<Read>>>,
    followers: Followers,
    /// When it is checked, or ended if it is idle.
    due: Time,
}

/// The state of a pair of connections.
#[derive(Debug, Default)]
struct Connection {
    since: Time,
    /// Known once the server has proved to be a usable primary.
    replication_id: Option<Bytes>,
    has_scripts: bool,
    /// The scripts in flight, and when the last pipeline was sent.
    calls: Vec<Sent>,
    called: Time,
    next_probe: Time,
    /// The same for the other connection. A name is that of a new subscription.
    changes: Vec<Option<ChannelName>>,
    changed: Time,
    unsent_changes: VecDeque<(Call, Option<ChannelName>)>,
    subscriptions: BTreeMap<ChannelName, Subscription>,
    timers: BTreeSet<(Time, ChannelName)>,
    checks: VecDeque<ChannelName>,
    /// The channels with a page that waits for notifications.
    waiting: BTreeSet<ChannelName>,
    held_bytes: usize,
    failure: Option<String>,
}

impl Connection {
    fn set_timer(&mut self, name: &ChannelName, at: Time) {
        if let Some(subscription) = self.subscriptions.get_mut(name) {
            self.timers.remove(&(std::mem::replace(&mut subscription.due, at), name.clone()));
            self.timers.insert((at, name.clone()));
        }
    }

    /// Sends a channel's followers what is in order.
    fn deliver(&mut self, now: Time, name: &ChannelName, outbox: &mut Outbox) {
        let Some(Subscription { followers, due, .. }) = self.subscriptions.get_mut(name) else { return };
        self.held_bytes -= followers.deliver(now, outbox);
        _ = if followers.has_pages() { self.waiting.insert(name.clone()) } else { self.waiting.remove(name) };
        if followers.is_idle() && *due > now + LINGER {
            self.set_timer(name, now + LINGER);
        }
    }
}

/// A node's link to its engine.
///
/// The host opens two connections to [`Link::server`], and reports [`Link::on_connected`] or [`Link::on_disconnected`]. It sends
/// [`Link::take_calls`] on one and [`Link::take_subscriptions`] on the other, each as a pipeline, and reports all their replies
/// together. After any input, and several times a second, it calls those, [`Link::tick`], [`Link::take_messages`] and
/// [`Link::take_log`].
#[derive(Debug)]
pub struct Link {
    servers: Vec<BridgeServer>,
    /// The index of the current or next server.
    server: usize,
    reconnect_delay: Duration,
    connection: Option<Connection>,
    /// `None` while there is a usable primary.
    unavailable_since: Option<Time>,
    scripts: Scripts,
    /// The shards limit the number and the size of their requests.
    appends: VecDeque<Queued<Append>>,
    reads: BTreeMap<ShardId, VecDeque<Queued<Read>>>,
    /// The refused reads that are repeated, by the time of their refusal.
    retries: VecDeque<Queued<Read>>,
    next_expiry: Time,
    last_follow: u64,
    outbox: Outbox,
    errors: Unlogged<String>,
    /// The last logged failure of each server since the last connection.
    failures: BTreeMap<usize, String>,
    events: Vec<LogEvent>,
}

impl Link {
    /// Creates the link to [`Options::engine`](crate::config::Options::engine). New log ids derive from `key`, which must be random.
    pub fn new(settings: &BridgeSettings, key: [u8; 32], now: Time) -> Self {
        Link {
            servers: settings.servers().to_vec(),
            server: 0,
            reconnect_delay: RECONNECT_DELAY_MIN,
            connection: None,
            unavailable_since: Some(now),
            scripts: Scripts::new(settings.prefix(), Random::from_key(key)),
            appends: VecDeque::new(),
            reads: BTreeMap::new(),
            retries: VecDeque::new(),
            next_expiry: now,
            last_follow: 0,
            outbox: Outbox::default(),
            errors: Unlogged::default(),
            failures: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    // The connections.

    /// The server to connect to. There always is one.
    pub fn server(&self) -> Option<&BridgeServer> {
        self.servers.get(self.server)
    }

    /// Both connections are open.
    pub fn on_connected(&mut self, now: Time) {
        self.connection = Some(Connection { since: now, ..Connection::default() });
    }

    /// The connections have ended, or could not be opened. Returns the delay before the next attempt, which uses the next server.
    pub fn on_disconnected(&mut self, now: Time, reason: &str) -> Duration {
        let connection = self.connection.take().unwrap_or_default();
        let (url, reason) = self.server().map(|it| (it.url().to_owned(), redact(it, reason))).unwrap_or_default();
        if self.unavailable_since.is_none() {
            self.unavailable_since = Some(now);
            self.outbox.send(GATE, EngineMessage::Connected(false));
            self.events.push(LogEvent(Event::EngineDisconnected { url, reason }));
            if now.since(connection.since) >= RECONNECT_DELAY_MAX {
                self.reconnect_delay = RECONNECT_DELAY_MIN;
            }
        } else if self.failures.insert(self.server, reason.clone()).as_ref() != Some(&reason) {
            self.events.push(LogEvent(Event::EngineConnectFailed { url, reason }));
        }
        for sent in connection.calls {
            match sent {
                Sent::Appends(appends) => self.refuse(appends, StorageError::Unconfirmed),
                Sent::Read(read) => self.queue_read(read),
                Sent::Probe | Sent::Load | Sent::Check(_) => {}
            }
        }
        for mut subscription in connection.subscriptions.into_values() {
            subscription.followers.close(&mut self.outbox);
            subscription.unconfirmed.into_iter().flatten().for_each(|read| self.queue_read(read));
        }
        self.server = (self.server + 1) % self.servers.len().max(1);
        // Each server gets a quick attempt before the delay grows.
        let delay = self.reconnect_delay;
        if self.server == 0 {
            self.reconnect_delay = RECONNECT_DELAY_MAX.min(delay * 2);
        }
        delay / u32::try_from(self.servers.len().max(1)).unwrap_or(1)
    }

    /// Runs the timers.
    ///
    /// # Errors
    /// Why the host must close both connections. It then calls [`Link::on_disconnected`].
    pub fn tick(&mut self, now: Time) -> Result<(), String> {
        self.expire_requests(now);
        let Some(connection) = &mut self.connection else { return Ok(()) };
        for name in connection.waiting.clone() {
            connection.deliver(now, &name, &mut self.outbox);
        }
        while connection.timers.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, name)) = connection.timers.pop_first()
        {
            let Some(subscription) = connection.subscriptions.get(&name) else { continue };
            if subscription.followers.is_idle() && subscription.unconfirmed.is_none() {
                connection.subscriptions.remove(&name);
                connection.unsent_changes.push_back((Call::of(&["SUNSUBSCRIBE", &self.scripts.key(&name)]), None));
            } else {
                connection.set_timer(&name, now + CHECK_INTERVAL);
                connection.checks.push_back(name);
            }
        }
        let is_silent = |is_waiting: bool, since| is_waiting && now.since(since) >= SILENCE_MAX;
        if is_silent(!connection.calls.is_empty(), connection.called)
            || is_silent(!connection.changes.is_empty(), connection.changed)
        {
            return Err(format!("no reply within {} s", SILENCE_MAX.as_secs()));
        }
        connection.failure.clone().map_or(Ok(()), Err)
    }

    fn expire_requests(&mut self, now: Time) {
        let is_down = self.unavailable_since.is_some_and(|since| now.since(since) >= OUTAGE_WAIT);
        let is_expired = |since| is_down || now.since(since) >= REQUEST_WAIT;
        let expired = std::iter::from_fn(|| self.appends.pop_front_if(|append| is_expired(append.since))).collect();
        self.refuse(expired, StorageError::EngineUnavailable);
        while let Some(read) = self.retries.pop_front_if(|read| now.since(read.since) >= RETRY_DELAY) {
            self.queue_read(read);
        }
        // This visits all waiting reads.
        if now >= self.next_expiry {
            self.next_expiry = now + OUTAGE_WAIT / 4;
            for reads in self.reads.values_mut() {
                reads.retain(|Queued { shard, since, request }| {
                    let stays = request.persists || !is_expired(*since);
                    if !stays {
                        self.outbox.send(*shard, EngineMessage::ReadFailed { ticket: request.ticket });
                    }
                    stays
                });
            }
        }
    }

    // The shards.

    /// Handles a request of a shard.
    pub fn push(&mut self, now: Time, request: Request) {
        let (shard, content) = request.into_parts();
        match (content, &mut self.connection) {
            (Content::Append(request), _) => self.appends.push_back(Queued { shard, since: now, request }),
            (Content::Read(request), _) => self.queue_read(Queued { shard, since: now, request }),
            (Content::Credit(bytes), _) => self.outbox.credit(shard, bytes),
            (Content::Unfollow(name, id), Some(connection)) => {
                connection.subscriptions.get_mut(&name).into_iter().for_each(|it| it.followers.unfollow(shard, id));
                connection.deliver(now, &name, &mut self.outbox);
            }
            (Content::Unfollow(..), None) => {}
        }
    }

    /// Whether a message waits to be written or confirmed.
    pub fn has_writes(&self) -> bool {
        let mut calls = self.connection.iter().flat_map(|connection| &connection.calls);
        !self.appends.is_empty() || calls.any(|sent| matches!(sent, Sent::Appends(_)))
    }

    /// Returns the messages for the shards, in order. Pass each as [`Input::Peer`](crate::input::Input::Peer), with the shard
    /// itself as the peer.
    pub fn take_messages(&mut self) -> Vec<(ShardId, PeerMessage)> {
        self.outbox.take().into_iter().map(|(shard, it)| (shard, Message::Engine(Box::new(it)).into())).collect()
    }

    /// Returns the events to log.
    pub fn take_log(&mut self, now: Time) -> Vec<LogEvent> {
        let error = self.errors.take_due(now).map(|(reason, times)| LogEvent(Event::EngineError { reason, times }));
        self.events.extend(error);
        std::mem::take(&mut self.events)
    }

    fn queue_read(&mut self, read: Queued<Read>) {
        self.reads.entry(read.shard).or_default().push_back(read);
    }

    fn respond(&mut self, Queued { shard, request, .. }: Queued<Append>, result: WriteResult) {
        let (channel, number) = (request.history.channel, request.number);
        self.outbox.send(shard, EngineMessage::Written { channel, number, result });
    }

    fn refuse(&mut self, appends: Vec<Queued<Append>>, error: StorageError) {
        appends.into_iter().for_each(|append| self.respond(append, Err(error)));
    }

    fn refuse_read(&mut self, now: Time, read: Queued<Read>) {
        match read.request.persists {
            true => self.retries.push_back(Queued { since: now, ..read }),
            false => self.outbox.send(read.shard, EngineMessage::ReadFailed { ticket: read.request.ticket }),
        }
    }

    fn log_error(&mut self, reply: &Reply) {
        let reason = self.server().map(|server| redact(server, reply.complaint())).unwrap_or_default();
        self.errors.add(reason, 1);
    }

    // Scripts.

    /// Returns the next pipeline for the first connection, unless one is in flight.
    pub fn take_calls(&mut self, now: Time) -> Option<Vec<Call>> {
        let mut connection = self.connection.take_if(|it| it.calls.is_empty() && it.failure.is_none())?;
        let mut calls = Vec::new();
        if now >= connection.next_probe {
            connection.next_probe = now + PING_INTERVAL;
            calls.push((Scripts::probe(), Sent::Probe));
        }
        if !std::mem::replace(&mut connection.has_scripts, true) {
            calls.extend(Scripts::load().map(|call| (call, Sent::Load)));
        }
        if connection.replication_id.is_some() {
            self.add_appends(&mut calls);
            self.add_reads(now, &mut connection, &mut calls);
        }
        let (calls, sent): (Vec<Call>, _) = calls.into_iter().unzip();
        self.connection = Some(Connection { calls: sent, called: now, ..connection });
        (!calls.is_empty()).then_some(calls)
    }

    fn add_appends(&mut self, calls: &mut Vec<(Call, Sent)>) {
        let (mut by_name, mut bytes) = (BTreeMap::<ChannelName, Vec<Queued<Append>>>::new(), 0);
        for _ in 0..PIPELINE_APPENDS {
            let Some(append) = self.appends.pop_front_if(|_| bytes < PIPELINE_BYTES) else { break };
            bytes += append.request.frames.len();
            by_name.entry(append.request.history.name.clone()).or_default().push(append);
        }
        for appends in by_name.into_values() {
            let Some(newest) = appends.last() else { continue };
            let call = self.scripts.append(&newest.request.history, appends.iter().map(|append| &append.request));
            calls.push((call, Sent::Appends(appends)));
        }
    }

    /// Each shard gets an even part of the pipeline. A read that follows is sent only after its subscription is confirmed.
    fn add_reads(&mut self, now: Time, connection: &mut Connection, calls: &mut Vec<(Call, Sent)>) {
        self.reads.retain(|_, reads| !reads.is_empty());
        let share = PIPELINE_READS.div_ceil(self.reads.len().max(1));
        for (_, reads) in self.reads.iter_mut().filter(|(shard, _)| self.outbox.has_room_for_pages(**shard)) {
            let full = calls.len() + share;
            while let Some(read) = reads.pop_front_if(|_| calls.len() < full) {
                let Read { history, wanted, .. } = &read.request;
                if wanted.follow {
                    let name = history.name.clone();
                    let subscription = connection.subscriptions.entry(name.clone()).or_insert_with(|| {
                        let call = Call::of(&["SSUBSCRIBE", &self.scripts.key(&name)]);
                        connection.unsent_changes.push_back((call, Some(name.clone())));
                        let (history, followers) = (history.clone(), Followers::default());
                        Subscription { history, unconfirmed: Some(Vec::new()), followers, due: Time::MAX }
                    });
                    subscription.history = history.clone();
                    if let Some(waiting) = &mut subscription.unconfirmed {
                        waiting.push(read);
                        continue;
                    }
                    subscription.followers.start_read();
                    connection.set_timer(&name, now + CHECK_INTERVAL);
                }
                calls.push((self.scripts.read(history, wanted), Sent::Read(read)));
            }
        }
        for name in connection.checks.drain(..connection.checks.len().min(PIPELINE_READS)) {
            if let Some(subscription) = connection.subscriptions.get_mut(&name).filter(|it| it.followers.is_followed())
            {
                subscription.followers.start_read();
                calls.push((self.scripts.read(&subscription.history, &CHECK), Sent::Check(name)));
            }
        }
    }

    /// Handles the replies to the last result of [`Link::take_calls`].
    pub fn on_replies(&mut self, now: Time, replies: Vec<Reply>) {
        let Some(mut connection) = self.connection.take() else { return };
        let replies = replies.into_iter().chain(std::iter::repeat_with(|| Reply::Other));
        for (sent, reply) in std::mem::take(&mut connection.calls).into_iter().zip(replies) {
            let lacks_script = reply.has_code("NOSCRIPT");
            connection.has_scripts &= !lacks_script;
            match sent {
                Sent::Probe => self.on_probed(&mut connection, &reply),
                Sent::Load if matches!(reply, Reply::Error(_)) => {
                    _ = connection.failure.get_or_insert_with(|| reply.complaint().to_owned())
                }
                Sent::Load => {}
                // The script has not run, and no later append of its channel has been sent.
                Sent::Appends(appends) if lacks_script => {
                    appends.into_iter().rev().for_each(|it| self.appends.push_front(it))
                }
                Sent::Appends(appends) => match decode_results(&reply, appends.len()) {
                    Some(results) => appends.into_iter().zip(results).for_each(|(it, result)| self.respond(it, result)),
                    None => {
                        self.log_error(&reply);
                        self.refuse(appends, reply.write_error());
                    }
                },
                Sent::Read(read) => self.on_read(now, &mut connection, read, &reply),
                Sent::Check(name) => {
                    let Some(Subscription { followers, .. }) = connection.subscriptions.get_mut(&name) else {
                        continue;
                    };
                    let page = decode_page(&reply, &CHECK);
                    if page.is_none() {
                        followers.interrupt(&mut self.outbox);
                    }
                    followers.end_read(now, page.map(|page| (None, page)));
                    connection.deliver(now, &name, &mut self.outbox);
                }
            }
        }
        if connection.failure.is_none()
            && connection.replication_id.is_some()
            && self.unavailable_since.take().is_some()
        {
            self.failures.clear();
            self.outbox.send(GATE, EngineMessage::Connected(true));
            let url = self.server().map(|server| server.url().to_owned()).unwrap_or_default();
            self.events.push(LogEvent(Event::EngineConnected { url }));
        }
        self.connection = Some(connection);
    }

    fn on_probed(&mut self, connection: &mut Connection, reply: &Reply) {
        connection.failure = match reply {
            Reply::Bytes(id) if connection.replication_id.get_or_insert_with(|| id.clone()) == id => return,
            Reply::Bytes(_) => Some("the replication id has changed".to_owned()),
            _ if reply.has_code("READONLY") => Some("the server is a replica".to_owned()),
            _ => Some(reply.complaint().to_owned()),
        };
    }

    fn on_read(&mut self, now: Time, connection: &mut Connection, read: Queued<Read>, reply: &Reply) {
        let (shard, Read { history, ticket, wanted, .. }) = (read.shard, &read.request);
        let (name, channel, ticket, wanted) = (history.name.clone(), history.channel, *ticket, *wanted);
        let mut following = None;
        match decode_page(reply, &wanted) {
            Some(page) if page.follows => {
                self.last_follow += 1;
                following = Some((Some(Reader { shard, channel, ticket, follow: FollowId(self.last_follow) }), page));
            }
            Some(page) => self.outbox.send(shard, EngineMessage::Page { ticket, page, follow: None }),
            None if reply.has_code("NOSCRIPT") => self.queue_read(read),
            None => {
                self.log_error(reply);
                self.refuse_read(now, read);
            }
        }
        if let Some(subscription) = connection.subscriptions.get_mut(&name).filter(|_| wanted.follow) {
            subscription.followers.end_read(now, following);
            connection.deliver(now, &name, &mut self.outbox);
        }
    }

    // Subscriptions.

    /// Returns the next pipeline for the second connection, unless one is in flight.
    pub fn take_subscriptions(&mut self, now: Time) -> Option<Vec<Call>> {
        let connection = self.connection.as_mut().filter(|it| it.changes.is_empty())?;
        if connection.unsent_changes.is_empty() {
            (now.since(connection.changed) >= PING_INTERVAL).then_some(())?;
            connection.unsent_changes.push_back((Call::of(&["PING"]), None));
        }
        let count = connection.unsent_changes.len().min(PIPELINE_SUBSCRIPTIONS);
        let (calls, names) = connection.unsent_changes.drain(..count).unzip();
        (connection.changes, connection.changed) = (names, now);
        Some(calls)
    }

    /// Handles the replies to the last result of [`Link::take_subscriptions`].
    pub fn on_subscribed(&mut self, now: Time, replies: Vec<Reply>) {
        let Some(mut connection) = self.connection.take() else { return };
        for (name, reply) in std::mem::take(&mut connection.changes).into_iter().zip(replies) {
            let is_refused = matches!(reply, Reply::Error(_));
            if is_refused {
                self.log_error(&reply);
            }
            let Some(name) = name else { continue };
            let reads =
                connection.subscriptions.get_mut(&name).and_then(|it| it.unconfirmed.take()).unwrap_or_default();
            if is_refused {
                connection.subscriptions.remove(&name);
                reads.into_iter().for_each(|read| self.refuse_read(now, read));
            } else {
                connection.set_timer(&name, now + REQUEST_WAIT);
                reads.into_iter().for_each(|read| self.queue_read(read));
            }
        }
        self.connection = Some(connection);
    }

    /// Handles an `smessage` from the second connection.
    pub fn on_notification(&mut self, now: Time, key: &[u8], payload: &[u8]) {
        let (Some(connection), Some(name)) = (&mut self.connection, self.scripts.name_in(key)) else { return };
        let Some(Subscription { history, followers, .. }) = connection.subscriptions.get_mut(name) else { return };
        let name = history.name.clone();
        match decode_notification(payload) {
            Some(notification) => {
                connection.held_bytes += notification.bytes;
                followers.add(notification);
            }
            // No script has sent it, so nothing is missing.
            None => self.errors.add(format!("a notification on {name} is malformed"), 1),
        }
        connection.deliver(now, &name, &mut self.outbox);
        if connection.held_bytes > HELD_BYTES_MAX {
            connection.failure = Some("too many notifications wait for a reply".to_owned());
        }
    }
}

type WriteResult = Result<wrs_storage::protocol::Cursor, StorageError>;
