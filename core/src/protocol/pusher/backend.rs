//! Pusher's signed HTTP API: triggering events, and queries about channels and users.
//!
//! A query goes to every shard, because each knows only its own clients.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::cache::time_to_live;
use super::codec::{Signature, SigningKey, channel_event, channel_id, read_batch, read_event, read_socket_id};
use super::events::{Publication, stores};
use super::pages::{ChannelPage, PresencePage};
use super::users::user_key;
use super::{ID, Job, Pusher, app_label, app_not_found, codec, send_unicast};
use crate::api::batch::PAYLOAD_FACTOR;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{PusherOperation, Response};
use crate::base::boxed_map::BoxedMap;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession};
use crate::base::pending_peers::PendingPeers;
use crate::base::text;
use crate::broker::bus::interface::{Key, ShardAddr, Tag};
use crate::broker::ephemeral::EphemeralChannel;
use crate::broker::{Broker, ephemeral};
use crate::client_memory::Charge;
use crate::codec::frame;
use crate::codec::http::RequestHead;
use crate::model::presence::Member;
use crate::peer_message::Unicast;
use crate::peer_message::ephemeral::{ChannelFilter, EphemeralUnicast, PusherChannelView};
use crate::protocol::io::Io;
use crate::protocol::request::HttpRequest;
use crate::settings::{Config, PusherApp};
use crate::transport::http1::StreamId;

/// How long the other shards may take to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Approximate memory of a channel in a query's result, apart from its name, which is also copied into the response.
const RESULT_BYTES: usize = 96;
/// The least limit on the data of a request, counted once per channel. It holds every request that Pusher's own limits allow.
const COPIES_LIMIT_MIN: usize = 16 << 20;

/// The response to a query.
#[derive(Debug)]
pub(super) enum Shape {
    /// All channels by name, and the attributes that are wanted.
    List(String),
    /// One channel's name, and the attributes that are wanted.
    One(String, String),
    Users,
    /// The channels of an event, and the attributes that are wanted.
    Triggered(Vec<String>, String),
    /// The channel and the wanted attributes for each of several events.
    Batch(Vec<(String, String)>),
    /// An empty object. The responses only confirm that each shard has processed an earlier message.
    Empty,
    /// A page of channels for an operator.
    Search(ChannelPage),
    /// A page of users for an operator.
    Presence(PresencePage),
}

/// What all shards are asked for.
pub(super) enum Subject {
    Channels(ChannelFilter),
    Users(ChannelId),
}

#[derive(Debug)]
pub(super) struct Query {
    conn: ConnId,
    shape: Shape,
    missing: PendingPeers<ShardAddr>,
    /// The subscribers and users of each channel.
    channels: BoxedMap<String, (u64, u64)>,
    users: BTreeSet<String>,
    /// The time and the frame of the latest cached event, for `info=cache`.
    cached: Option<(u64, Bytes)>,
    /// For the result. `None` once the node has no memory for it.
    charge: Option<Charge>,
}

/// A shard's progress in reporting its channels.
#[derive(Debug)]
pub(super) struct Listing {
    to: ShardAddr,
    ticket: u64,
    app: String,
    prefix: String,
    after: Bound<ChannelId>,
}

/// Pusher's libraries expect 200 and JSON.
fn ok(body: &Value) -> Response {
    Response::uncached("application/json", Bytes::from(body.to_string()))
}

fn empty_object() -> Response {
    Response::body("application/json", Bytes::from_static(b"{}"))
}

/// Whether the parameter `info` lists an attribute.
fn wants(info: &str, attribute: &str) -> bool {
    #[cfg(test)]
    crate::base::scanned::add(info.len());
    info.split(',').any(|listed| listed.trim() == attribute)
}

/// The counts that `info` asks for. It can be as long as a request, so it is read once for all channels.
#[derive(Clone, Copy)]
struct Counts {
    shows_users: bool,
    shows_clients: bool,
}

impl Counts {
    fn of(info: &str) -> Self {
        Counts { shows_users: wants(info, "user_count"), shows_clients: wants(info, "subscription_count") }
    }
}

impl Query {
    /// Adds the event that a store has. `frame` is empty if it has none.
    pub(super) fn add_cached(&mut self, time: u64, frame: Bytes) {
        if !frame.is_empty() && self.cached.as_ref().is_none_or(|(latest, _)| time >= *latest) {
            self.cached = Some((time, frame));
        }
    }

    /// The value of the attribute `cache`. `now` is in milliseconds since 1970.
    fn cache_attribute(&self, now: u64) -> Option<Value> {
        let (time, frames) = self.cached.as_ref()?;
        let event: Value = serde_json::from_slice(frame::own(frames).next()?.1).ok()?;
        Some(json!({ "data": event.get("data"), "ttl": time_to_live(*time, now).as_secs() }))
    }

    pub(super) fn add_channels(&mut self, channels: Vec<PusherChannelView>) {
        if let Shape::Search(page) = &mut self.shape {
            return page.add(&channels);
        }
        for PusherChannelView { name, clients, users } in channels {
            // Libraries subscribe to a user's channel on their own at sign-in.
            if matches!(self.shape, Shape::List(_)) && name.starts_with(codec::USER_PREFIX) {
                continue;
            }
            let bytes = if self.channels.contains_key(&name) { 0 } else { RESULT_BYTES + name.len() };
            self.charge.take_if(|charge| charge.try_grow(bytes).is_err());
            if self.charge.is_none() {
                return;
            }
            let (all, most) = self.channels.entry(name).or_default();
            // Each shard counts its own clients, but knows all users.
            *all += clients;
            *most = users.max(*most);
        }
    }

    pub(super) fn add_users(&mut self, members: &[(ClientId, Arc<Member>)]) {
        if let Shape::Presence(page) = &mut self.shape {
            return page.add(members);
        }
        self.users.extend(members.iter().map(|(_, member)| member.user.clone()));
    }

    pub(super) fn time_out(self, io: &mut Io) {
        io.complete(
            self.conn,
            Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "Timed out waiting for other nodes. Retry the request.")),
        );
    }

    fn attributes(&self, name: &str, counts: Counts) -> Map<String, Value> {
        let (clients, users) = self.channels.get(name).copied().unwrap_or_default();
        let mut attributes = Map::new();
        if counts.shows_users && is_presence(name) {
            attributes.insert("user_count".to_owned(), users.into());
        }
        if counts.shows_clients {
            attributes.insert("subscription_count".to_owned(), clients.into());
        }
        attributes
    }

    fn complete(self, io: &mut Io) {
        let response = self.response(io);
        io.complete(self.conn, response);
    }

    fn response(&self, io: &mut Io) -> Result<Response, Problem> {
        let body = match &self.shape {
            Shape::List(_) if self.charge.is_none() => return Err(io.memory_exhausted()),
            Shape::List(info) => {
                let Counts { shows_users, shows_clients } = Counts::of(info);
                // Written directly, because a tree of JSON values is slow to build for many channels.
                let mut body = String::from(r#"{"channels":{"#);
                for (index, (name, (clients, users))) in self.channels.iter().enumerate() {
                    body.extend([if index == 0 { "" } else { "," }, &Value::from(name.as_str()).to_string(), ":{"]);
                    if shows_users {
                        body.extend([r#""user_count":"#, &users.to_string(), if shows_clients { "," } else { "" }]);
                    }
                    if shows_clients {
                        body.extend([r#""subscription_count":"#, &clients.to_string()]);
                    }
                    body.push('}');
                }
                return Ok(Response::uncached("application/json", Bytes::from(body + "}}")));
            }
            Shape::One(name, info) => {
                let mut attributes = self.attributes(name, Counts::of(info));
                attributes.insert("occupied".to_owned(), self.channels.contains_key(name).into());
                if wants(info, "cache") {
                    attributes.insert("cache".to_owned(), self.cache_attribute(io.broker.millis()).into());
                }
                attributes.into()
            }
            Shape::Search(page) => return Ok(page.response()),
            Shape::Presence(page) => return Ok(page.response()),
            Shape::Empty => return Ok(empty_object()),
            Shape::Users => json!({ "users": self.users.iter().map(|user| json!({ "id": user })).collect::<Vec<_>>() }),
            Shape::Triggered(names, info) => {
                let counts = Counts::of(info);
                let channels: Map<_, _> =
                    names.iter().map(|name| (name.clone(), self.attributes(name, counts).into())).collect();
                json!({ "channels": channels })
            }
            Shape::Batch(events) => {
                let batch: Vec<_> = events.iter().map(|(name, info)| self.attributes(name, Counts::of(info))).collect();
                json!({ "batch": batch })
            }
        };
        Ok(ok(&body))
    }
}

fn is_presence(name: &str) -> bool {
    codec::Kind::of(name) == Some(codec::Kind::Presence)
}

fn check_signature(
    key: &SigningKey,
    app: &PusherApp,
    broker: &Broker,
    head: &RequestHead,
) -> Result<Signature, Problem> {
    Signature::check(key, app, &head.method, &head.target, broker.millis() / 1_000).map_err(Problem::unauthorized)
}

/// Whether a request's head has a backend's signature, so that its body may be as long as a message.
pub(in crate::protocol) fn is_signed_by_backend(config: &Config, broker: &Broker, head: &RequestHead) -> bool {
    let id = head.target.path().strip_prefix("/apps/").and_then(|rest| rest.split('/').next());
    let app = config.pusher.iter().find(|app| Some(&*app.id) == id);
    app.is_some_and(|app| check_signature(&SigningKey::new(app), app, broker, head).is_ok())
}

/// What this shard reports about a channel, if it has subscribers here.
fn view(broker: &Broker, id: ChannelId, channel: &EphemeralChannel) -> Option<PusherChannelView> {
    let clients = broker.entry(id)?.receivers.len() as u64;
    (clients > 0).then(|| PusherChannelView {
        name: channel.name().to_owned(),
        clients,
        users: channel.user_count() as u64,
    })
}

fn views_by_name(broker: &Broker, app: &PusherApp, names: &[String]) -> Vec<PusherChannelView> {
    let ids: BTreeSet<ChannelId> = names.iter().map(|name| channel_id(app, name)).collect();
    ids.into_iter().filter_map(|id| view(broker, id, broker.ephemeral().get(id)?)).collect()
}

fn other_shards(broker: &Broker) -> BTreeSet<ShardAddr> {
    ephemeral::shards(broker.members()).filter(|shard| *shard != broker.addr()).collect()
}

impl Pusher {
    pub(super) fn serve_backend(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        index: usize,
        call: PusherOperation,
    ) -> Result<Option<Response>, Problem> {
        let keys = Arc::clone(&self.keys);
        let (app, key) = io.cx.config.pusher.get(index).zip(keys.get(index)).ok_or_else(app_not_found)?;
        if !check_signature(key, app, io.broker, request.head)?.covers(request.body) {
            return Err(Problem::unauthorized("The parameter \"body_md5\" does not match the request body."));
        }
        let info = || request.query().first("info").unwrap_or_default().into_owned();
        let (subject, shape) = match call {
            PusherOperation::Trigger => {
                let event = read_event(request.body).map_err(Problem::bad_request)?;
                self.trigger(io, request.conn(), app, key, std::slice::from_ref(&event))?;
                if event.info.is_empty() {
                    return Ok(Some(empty_object()));
                }
                (
                    Subject::Channels(ChannelFilter::Named(event.channels.clone())),
                    Shape::Triggered(event.channels, event.info),
                )
            }
            PusherOperation::TriggerAll => {
                let events = read_batch(request.body).map_err(Problem::bad_request)?;
                self.trigger(io, request.conn(), app, key, &events)?;
                if events.iter().all(|event| event.info.is_empty()) {
                    return Ok(Some(empty_object()));
                }
                let events: Vec<_> = events
                    .into_iter()
                    .map(|event| (event.channels.into_iter().next().unwrap_or_default(), event.info))
                    .collect();
                (
                    Subject::Channels(ChannelFilter::Named(events.iter().map(|(name, _)| name.clone()).collect())),
                    Shape::Batch(events),
                )
            }
            PusherOperation::List => {
                let (info, prefix) =
                    (info(), request.query().first("filter_by_prefix").unwrap_or_default().into_owned());
                if info.contains("user_count") && !prefix.starts_with("presence-") {
                    return Err(Problem::bad_request(
                        "user_count is only available for presence channels. Add filter_by_prefix=presence-.",
                    ));
                }
                (Subject::Channels(ChannelFilter::From(prefix)), Shape::List(info))
            }
            PusherOperation::Show(name) if info().contains("user_count") && !is_presence(&name) => {
                return Err(Problem::bad_request("user_count is only available for presence channels."));
            }
            PusherOperation::Show(name) if wants(&info(), "cache") && !codec::is_cached(&name) => {
                return Err(Problem::bad_request("The attribute \"cache\" is only available for cache channels."));
            }
            PusherOperation::Show(name) => {
                (Subject::Channels(ChannelFilter::Named(vec![name.clone()])), Shape::One(name, info()))
            }
            PusherOperation::ListUsers(name) if is_presence(&name) => {
                (Subject::Users(channel_id(app, &name)), Shape::Users)
            }
            PusherOperation::ListUsers(_) => {
                return Err(Problem::bad_request("Users can only be listed for presence channels."));
            }
            PusherOperation::Terminate(user) => {
                let user = user_key(app, &user);
                self.terminate_everywhere(io, user);
                // Each shard receives this query after the order to terminate.
                (Subject::Users(user), Shape::Empty)
            }
        };
        self.query(io, request.stream, index, subject, shape)
    }

    fn terminate_everywhere(&mut self, io: &mut Io, user: ChannelId) {
        self.terminate_user(io, user);
        for shard in other_shards(io.broker) {
            io.broker.unicast(&mut io.cx, None, shard, Unicast::TerminateUser(user));
        }
    }

    /// Publishes all of the events, or none if one is invalid.
    fn trigger(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        app: &PusherApp,
        key: &SigningKey,
        events: &[codec::Event],
    ) -> Result<(), Problem> {
        let excluded = events.iter().map(|event| Self::check_event(io, event)).collect::<Result<Vec<_>, _>>()?;
        Self::check_copies(io, events)?;
        for (event, except) in events.iter().zip(excluded) {
            for name in &event.channels {
                let text = &channel_event(&event.name, name, &event.data, None);
                self.publish(
                    io,
                    Publication { channel: key.channel_id(app, name), name, text, except, source: Some(conn) },
                );
            }
            io.broker.flush(&mut io.cx);
        }
        Ok(())
    }

    /// An event names its channel, so each channel needs a copy. They are all made at once.
    fn check_copies(io: &mut Io, events: &[codec::Event]) -> Result<(), Problem> {
        let bytes: usize = events.iter().map(|event| event.data.len().saturating_mul(event.channels.len())).sum();
        let limit = io.cx.config.message_bytes_max.saturating_mul(PAYLOAD_FACTOR).max(COPIES_LIMIT_MIN);
        if bytes > limit {
            let detail = format!(
                "The request has {bytes} bytes of data, counted once per channel. The limit is {limit} bytes. Split it into several requests."
            );
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).because(Reason::MessageTooLarge));
        }
        if io.transport.accepts_copies(|| bytes) { Ok(()) } else { Err(io.memory_exhausted()) }
    }

    /// Returns the client that does not receive the event.
    fn check_event(io: &Io, event: &codec::Event) -> Result<ClientId, Problem> {
        if let Some(name) = event.channels.iter().find(|name| codec::Kind::of(name).is_none()) {
            let detail = format!("Invalid channel name {:?}.", text::shorten(name));
            return Err(Problem::bad_request(detail).coded(ErrorCode::BadName));
        }
        let limit = io.cx.config.message_bytes_max;
        if event.data.len() > limit {
            let detail = format!("The event data is too large. The limit is {limit} bytes (WRS_MAX_MESSAGE_SIZE).");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).because(Reason::MessageTooLarge));
        }
        match event.socket_id.as_deref().filter(|id| !id.is_empty()) {
            Some(id) => {
                read_socket_id(id).ok_or(Problem::bad_request("Invalid \"socket_id\". Expected the form 123.456."))
            }
            None => Ok(io.broker.client(Key(0))),
        }
    }

    /// Asks every shard. Returns the response if this one is the only one.
    pub(super) fn query(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        index: usize,
        subject: Subject,
        shape: Shape,
    ) -> Result<Option<Response>, Problem> {
        let config = io.cx.config;
        let here = io.broker.addr();
        let key = io.broker.next_key(&mut io.cx);
        let app = config.pusher.get(index).ok_or_else(app_not_found)?;
        let charge = Some(io.cx.env.memory.empty_charge());
        let mut query = Query {
            conn: stream.conn(),
            shape,
            missing: other_shards(io.broker).into_iter().collect(),
            channels: BoxedMap::new(),
            users: BTreeSet::new(),
            cached: None,
            charge,
        };
        if let Shape::One(name, info) = &query.shape
            && wants(info, "cache")
        {
            let channel = channel_id(app, name);
            let (time, frame) = self.stored.get(io.cx.now, channel).unwrap_or_default();
            query.add_cached(time, frame);
            // Each store responds to this before it responds to the query below.
            for store in stores(io.broker, channel).into_iter().filter(|store| *store != here) {
                send_unicast(io, store, EphemeralUnicast::QueryCached(key.0, channel));
            }
        }
        let unicast = match subject {
            Subject::Channels(wanted) => {
                match &wanted {
                    ChannelFilter::Named(names) => query.add_channels(views_by_name(io.broker, app, names)),
                    // A list takes several steps, so this shard responds to itself like any other.
                    ChannelFilter::From(_) => query.missing.add(here),
                }
                EphemeralUnicast::QueryChannels(key.0, app.id.clone(), wanted)
            }
            Subject::Users(channel) => {
                query.add_users(
                    &io.broker.ephemeral().get(channel).map(|channel| channel.members_on(here)).unwrap_or_default(),
                );
                EphemeralUnicast::QueryMembers(key.0, channel)
            }
        };
        if query.missing.is_empty() {
            return query.response(io).map(Some);
        }
        io.defer(stream, Tag { adapter: ID, key }, app_label(config, index)?, io.cx.now + QUERY_TIMEOUT);
        for shard in query.missing.iter() {
            send_unicast(io, shard, unicast.clone());
        }
        self.queries.insert(key, query);
        Ok(None)
    }

    /// Responds to another shard's query about channels.
    pub(super) fn report_channels(
        &mut self,
        io: &mut Io,
        to: ShardAddr,
        ticket: u64,
        app: &str,
        wanted: ChannelFilter,
    ) {
        let views = match (wanted, io.cx.config.pusher.iter().find(|known| known.id == app)) {
            (ChannelFilter::From(prefix), Some(_)) => {
                return self.schedule(
                    io,
                    Job::List(Box::new(Listing { to, ticket, app: app.to_owned(), prefix, after: Bound::Unbounded })),
                );
            }
            (ChannelFilter::Named(names), Some(app)) => views_by_name(io.broker, app, &names),
            (_, None) => Vec::new(),
        };
        send_unicast(io, to, EphemeralUnicast::Channels(ticket, false, views));
    }

    /// Runs [`Job::List`]. Returns the work done.
    pub(super) fn list_channels(&mut self, io: &mut Io, mut listing: Box<Listing>) -> usize {
        let visited: Vec<_> = io.broker.ephemeral().range(listing.after).take(codec::LIST_MAX).collect();
        let is_wanted = |channel: &EphemeralChannel| {
            channel.namespace() == listing.app && channel.name().starts_with(&listing.prefix) && !channel.is_internal()
        };
        let views: Vec<_> = visited
            .iter()
            .filter(|(_, channel)| is_wanted(channel))
            .filter_map(|(id, channel)| view(io.broker, *id, channel))
            .collect();
        let work = visited.len() + views.len() * usize::from(io.cx.config.shards);
        let last = visited.get(codec::LIST_MAX - 1).map(|(id, _)| *id);
        if last.is_none() || !views.is_empty() {
            send_unicast(io, listing.to, EphemeralUnicast::Channels(listing.ticket, last.is_some(), views));
        }
        if let Some(last) = last {
            listing.after = Bound::Excluded(last);
            self.defer(io, Job::List(listing));
        }
        work
    }

    /// Adds a shard's response to a query. `more`: another part follows.
    pub(super) fn on_query_response(
        &mut self,
        io: &mut Io,
        key: Key,
        from: ShardAddr,
        more: bool,
        add: impl FnOnce(&mut Query),
    ) {
        let Some(query) = self.queries.get_mut(&key) else { return };
        add(query);
        if !more {
            query.missing.on_response(from);
        }
        if query.missing.is_empty()
            && let Some(query) = self.queries.remove(&key)
        {
            query.complete(io);
        }
    }

    pub(super) fn forget_shards_on(&mut self, io: &mut Io, ended: NodeSession) {
        let complete = self.queries.extract_if(.., |_, query| {
            query.missing.on_nodes_ended(|node| node == ended);
            query.missing.is_empty()
        });
        for (_, query) in complete {
            query.complete(io);
        }
    }
}
