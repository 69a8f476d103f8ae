//! Signed requests of applications' backends: events for channels, and questions about who is there.
//!
//! A question goes to every shard, since each knows only its own clients. The answer waits until all have said what they know.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::super::Shard;
use super::super::carrier::{Carrier, FallbackRequest};
use super::super::passes::Access;
use super::scheduler::{Listing, Task};
use super::{APP_NOT_FOUND, Room, user_key};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, ConnId, Life, ShardId};
use crate::base::time::Time;
use crate::protocol::pusher::codec::{
    Event, Kind, LIST_MAX, Member, RoomView, Rooms, Signature, TerminateUser, Whisper, Word, channel_event, channel_id,
    read_batch, read_event, read_socket_id,
};
use crate::rest::{Answer, Deed, Problem, PusherCall};
use crate::transport::session::Session;
use crate::wire::http::{RequestHead, Terms};

/// How long the other shards may take for their answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How what the shards have said becomes an answer.
#[derive(Clone, Debug)]
enum Shape {
    /// All channels by name; whether each shows its users.
    List(bool),
    /// One channel: its name, and what is wanted about it.
    One(String, String),
    /// Who is on a presence channel.
    Users,
    /// The channels that an event has gone to, and what is wanted about them.
    Triggered(Vec<String>, String),
    /// The channel of each of several events, and what is wanted about it.
    Batch(Vec<(String, String)>),
    /// An empty object. The replies only confirm that each shard has processed an earlier message.
    Empty,
}

/// A question to all shards.
#[derive(Debug)]
pub(super) struct Inquiry {
    shape: Shape,
    /// Who has not answered yet.
    left: BTreeSet<(Life, ShardId)>,
    /// Clients and users of each channel.
    rooms: BTreeMap<String, (u64, u64)>,
    users: BTreeSet<String>,
}

impl Inquiry {
    fn add(&mut self, rooms: Vec<RoomView>) {
        for RoomView { name, clients, users } in rooms {
            let (all, most) = self.rooms.entry(name).or_default();
            // Each shard counts its own clients, but knows all users.
            (*all, *most) = (*all + clients, users.max(*most));
        }
    }

    /// What is wanted about one channel.
    fn about(&self, name: &str, info: &str) -> Map<String, Value> {
        let (clients, users) = self.rooms.get(name).copied().unwrap_or_default();
        let wants = |figure| info.split(',').any(|word| word.trim() == figure);
        let mut about = Map::new();
        if wants("user_count") && Kind::of(name) == Some(Kind::Presence) {
            about.insert("user_count".to_owned(), users.into());
        }
        if wants("subscription_count") {
            about.insert("subscription_count".to_owned(), clients.into());
        }
        about
    }

    fn answer(&self) -> Answer {
        let body = match &self.shape {
            Shape::List(shows_users) => {
                // Written directly, because a tree of JSON values is slow to build for many channels.
                let mut body = String::from(r#"{"channels":{"#);
                for (index, (name, (_, users))) in self.rooms.iter().enumerate() {
                    let comma = if index == 0 { "" } else { "," };
                    body.extend([comma, &Value::from(name.as_str()).to_string(), ":{"]);
                    if *shows_users {
                        body.extend([r#""user_count":"#, &users.to_string()]);
                    }
                    body.push('}');
                }
                return Answer::body("application/json", Bytes::from(body + "}}"));
            }
            Shape::One(name, info) => {
                let mut shown = self.about(name, info);
                shown.insert("occupied".to_owned(), self.rooms.contains_key(name).into());
                shown.into()
            }
            Shape::Empty => json!({}),
            Shape::Users => json!({ "users": self.users.iter().map(|user| json!({ "id": user })).collect::<Vec<_>>() }),
            Shape::Triggered(names, info) => {
                let channels: Map<_, _> =
                    names.iter().map(|name| (name.clone(), self.about(name, info).into())).collect();
                json!({ "channels": channels })
            }
            Shape::Batch(events) => {
                json!({ "batch": events.iter().map(|(name, info)| self.about(name, info)).collect::<Vec<_>>() })
            }
        };
        done(&body)
    }
}

/// What Pusher's libraries take for a yes: 200 and JSON.
fn done(body: &Value) -> Answer {
    Answer::body("application/json", Bytes::from(body.to_string()))
}

/// What is asked of all shards.
enum Sought {
    Rooms(Rooms),
    Users(ChannelId),
}

impl Shard {
    /// A request of one of Pusher's clients, or of a backend.
    pub(in super::super) fn serve_pusher(
        &mut self,
        now: Time,
        session: &mut Session,
        (head, body): (&RequestHead, &Bytes),
        call: PusherCall,
        asker: (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let no_app = || Problem::not_found(APP_NOT_FOUND);
        let by_key = |key: &str| self.config.pusher.iter().position(|app| app.key == key);
        match call {
            PusherCall::Connect(key) => {
                let accept = self.upgrade(head)?.accept;
                let app = by_key(&key);
                // A client of no app is told so on its WebSocket, where it understands it.
                let lobby = self.hidden_channel(app.unwrap_or_default(), "lobby").ok_or_else(no_app)?;
                self.join(now, session, head, (lobby, Carrier::Speaker { accept, app }, Access::ALL), asker, out)?;
                Ok(None)
            }
            PusherCall::Receive(key, name, streams) => {
                let app = by_key(&key).ok_or_else(no_app)?;
                let inbox = self.session_channel(app, &name).ok_or_else(no_app)?;
                self.take_lines(now, session, head, FallbackRequest { app, inbox, streams }, asker, out)?;
                Ok(None)
            }
            PusherCall::Send(key, name) => {
                let inbox = by_key(&key).and_then(|app| self.session_channel(app, &name)).ok_or_else(no_app)?;
                self.check_client_origin(head)?;
                self.say_in_session(now, session.conn, inbox, body, out).map(Some)
            }
            PusherCall::Backend(id, deed) => {
                let app = self.config.pusher.iter().position(|app| app.id == id).ok_or_else(no_app)?;
                if !self.signature(app, head)?.covers(body) {
                    return Err(Problem::unauthorized("The parameter \"body_md5\" does not match the request body."));
                }
                self.serve_backend(now, (session.conn, asker.0), (app, head, body), deed, out)
            }
        }
    }

    fn signature(&self, app: usize, head: &RequestHead) -> Result<Signature, Problem> {
        let app = self.config.pusher.get(app).ok_or(Problem::not_found(APP_NOT_FOUND))?;
        let now = self.router.scribe.millis() / 1_000;
        Signature::check(app, &head.method, &head.target, now).map_err(Problem::unauthorized)
    }

    /// Whether a request is a backend's, which is known before its body comes: such a body may be as long as a message.
    pub(in super::super) fn is_signed_by_backend(&self, head: &RequestHead) -> bool {
        let id = head.target.path().strip_prefix("/apps/").and_then(|rest| rest.split('/').next());
        let app = id.and_then(|id| self.config.pusher.iter().position(|app| app.id == id));
        app.is_some_and(|app| self.signature(app, head).is_ok())
    }

    fn serve_backend(
        &mut self,
        now: Time,
        asker: (ConnId, Terms),
        (app, head, body): (usize, &RequestHead, &Bytes),
        deed: Deed,
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let query = head.target.query();
        let info = query.first("info").unwrap_or_default().into_owned();
        let (sought, shape) = match deed {
            Deed::Trigger => {
                let event = read_event(body).map_err(Problem::bad_request)?;
                self.trigger(now, asker.0, app, &event, out)?;
                if event.info.is_empty() {
                    return Ok(Some(done(&json!({}))));
                }
                (Sought::Rooms(Rooms::Named(event.channels.clone())), Shape::Triggered(event.channels, event.info))
            }
            Deed::TriggerAll => {
                let events = read_batch(body).map_err(Problem::bad_request)?;
                for event in &events {
                    self.trigger(now, asker.0, app, event, out)?;
                }
                if events.iter().all(|event| event.info.is_empty()) {
                    return Ok(Some(done(&json!({}))));
                }
                let events: Vec<(String, String)> = events
                    .into_iter()
                    .map(|event| (event.channels.into_iter().next().unwrap_or_default(), event.info))
                    .collect();
                let names = events.iter().map(|(name, _)| name.clone()).collect();
                (Sought::Rooms(Rooms::Named(names)), Shape::Batch(events))
            }
            Deed::List => {
                let prefix = query.first("filter_by_prefix").unwrap_or_default().into_owned();
                let shows_users = info.contains("user_count");
                if shows_users && !prefix.starts_with("presence-") {
                    return Err(Problem::bad_request(
                        "user_count is only available for presence channels. Add filter_by_prefix=presence-.",
                    ));
                }
                (Sought::Rooms(Rooms::From(prefix)), Shape::List(shows_users))
            }
            Deed::Show(name) => {
                if info.contains("user_count") && Kind::of(&name) != Some(Kind::Presence) {
                    return Err(Problem::bad_request("user_count is only available for presence channels."));
                }
                (Sought::Rooms(Rooms::Named(vec![name.clone()])), Shape::One(name, info))
            }
            Deed::ListUsers(name) => {
                let channel = self.app(app).map(|app| channel_id(app, &name));
                let channel = channel.filter(|_| Kind::of(&name) == Some(Kind::Presence));
                let channel = channel.ok_or(Problem::bad_request("Users can only be listed for presence channels."))?;
                (Sought::Users(channel), Shape::Users)
            }
            Deed::Terminate(user) => {
                let user = self.app(app).map(|app| user_key(app, &user));
                let user = user.ok_or(Problem::not_found(APP_NOT_FOUND))?;
                self.terminate_everywhere(now, user, out);
                // Nodes of every version answer this query, and each shard receives it after the order to terminate.
                (Sought::Users(user), Shape::Empty)
            }
        };
        Ok(self.ask_all_shards(now, asker, app, &sought, shape, out))
    }

    /// Closes all connections of a user, on every shard of every node.
    fn terminate_everywhere(&mut self, now: Time, user: ChannelId, out: &mut Actions) {
        // Older nodes understand only this message, which reaches the subscribers of the user's channel.
        self.whisper(user, self.nobody_here(), &Whisper::Terminate, out);
        self.terminate_here(now, user, out);
        let (here, note) = (self.place_here(), TerminateUser { user }.encode());
        for place in self.all_places().into_iter().filter(|place| *place != here) {
            self.send_note(None, place, note.clone(), out);
        }
    }

    /// Sends a backend's event to its channels.
    fn trigger(
        &mut self,
        now: Time,
        conn: ConnId,
        app: usize,
        event: &Event,
        out: &mut Actions,
    ) -> Result<(), Problem> {
        if let Some(name) = event.channels.iter().find(|name| Kind::of(name).is_none()) {
            return Err(Problem::bad_request(format!("Invalid channel name {:?}.", crate::base::text::shorten(name))));
        }
        if event.data.len() > self.config.message_bytes_max {
            let most = self.config.message_bytes_max;
            let detail = format!("The event data is too large. The limit is {most} bytes (WRS_MAX_MESSAGE_SIZE).");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
        }
        let except = match event.socket_id.as_deref().filter(|id| !id.is_empty()) {
            Some(id) => Some(
                read_socket_id(id).ok_or(Problem::bad_request("Invalid \"socket_id\". Expected the form 123.456."))?,
            ),
            None => None,
        };
        for name in &event.channels {
            let text = channel_event(&event.name, name, &event.data, None);
            self.send_backend_event(now, (app, name), &text, (except, conn), out);
        }
        self.router.flush(out);
        Ok(())
    }

    /// Asks every shard. Returns the answer if this one is the only one.
    fn ask_all_shards(
        &mut self,
        now: Time,
        asker: (ConnId, Terms),
        app: usize,
        sought: &Sought,
        shape: Shape,
        out: &mut Actions,
    ) -> Option<Answer> {
        let here = self.place_here();
        let mut left: BTreeSet<_> = self.all_places().into_iter().filter(|place| *place != here).collect();
        if matches!(sought, Sought::Rooms(Rooms::From(_))) {
            // A listing takes several steps, so this shard replies to itself like any other.
            left.insert(here);
        }
        let mut inquiry = Inquiry { shape, left: left.clone(), rooms: BTreeMap::new(), users: BTreeSet::new() };
        let serial = self.next_client().serial;
        let word = match sought {
            Sought::Rooms(rooms) => {
                if let Rooms::Named(names) = rooms {
                    inquiry.add(self.rooms_named(app, names));
                }
                Word::AskRooms(serial, self.app(app)?.id.clone(), rooms.clone())
            }
            Sought::Users(channel) => {
                inquiry.users.extend(self.members_here(*channel).into_iter().map(|(_, member)| member.user.clone()));
                Word::AskWho(serial, *channel)
            }
        };
        if left.is_empty() {
            return Some(inquiry.answer());
        }
        let lobby = self.hidden_channel(app, "lobby")?;
        self.wait_on(serial, asker, lobby, now + ANSWER_TIMEOUT);
        self.pusher.inquiries.insert(serial, inquiry);
        for place in left {
            self.send_word(place, &word, out);
        }
        None
    }

    /// What this shard reports about a channel, if it has subscribers here.
    fn room_view(&self, channel: ChannelId, room: &Room) -> Option<RoomView> {
        let clients = self.router.roster.get(channel)?.receivers.len() as u64;
        (clients > 0).then(|| RoomView { name: room.name.clone(), clients, users: room.crowd.user_count() as u64 })
    }

    /// The channels with these names that have subscribers on this shard.
    fn rooms_named(&self, app: usize, names: &[String]) -> Vec<RoomView> {
        let Some(app) = self.app(app) else { return Vec::new() };
        let channels: BTreeSet<ChannelId> = names.iter().map(|name| channel_id(app, name)).collect();
        channels.into_iter().filter_map(|channel| self.room_view(channel, self.pusher.rooms.get(&channel)?)).collect()
    }

    /// Another shard wants to know which channels clients of this one listen to.
    pub(super) fn say_which_rooms(
        &mut self,
        to: (Life, ShardId),
        ticket: u64,
        app: &str,
        wanted: Rooms,
        out: &mut Actions,
    ) {
        let rooms = match (self.config.pusher.iter().position(|known| known.id == app), wanted) {
            (Some(app), Rooms::From(prefix)) => {
                let listing = Listing { to, ticket, app, prefix, after: Bound::Unbounded };
                return self.schedule(Task::List(Box::new(listing)), out);
            }
            (Some(app), Rooms::Named(names)) => self.rooms_named(app, &names),
            (None, _) => Vec::new(),
        };
        self.send_word(to, &Word::AreRooms(ticket, false, rooms), out);
    }

    /// Runs [`Task::List`]. Returns the work done.
    pub(super) fn list_rooms(&mut self, mut listing: Box<Listing>, out: &mut Actions) -> Option<usize> {
        let visited: Vec<_> = self.pusher.rooms.range((listing.after, Bound::Unbounded)).take(LIST_MAX).collect();
        let is_wanted = |room: &Room| {
            room.app == listing.app && room.name.starts_with(&listing.prefix) && !room.name.starts_with('\0')
        };
        let wanted = visited.iter().filter(|(_, room)| is_wanted(room));
        let rooms: Vec<RoomView> = wanted.filter_map(|(channel, room)| self.room_view(**channel, room)).collect();
        let work = visited.len() + rooms.len() * usize::from(self.config.shards);
        let last = visited.get(LIST_MAX - 1).map(|(channel, _)| **channel);
        if last.is_none() || !rooms.is_empty() {
            self.send_word(listing.to, &Word::AreRooms(listing.ticket, last.is_some(), rooms), out);
        }
        if let Some(last) = last {
            listing.after = Bound::Excluded(last);
            self.defer(Task::List(listing));
        }
        Some(work)
    }

    pub(super) fn rooms_are_known(
        &mut self,
        now: Time,
        from: (Life, ShardId),
        serial: u64,
        more: bool,
        rooms: Vec<RoomView>,
        out: &mut Actions,
    ) {
        if let Some(inquiry) = self.pusher.inquiries.get_mut(&serial) {
            inquiry.add(rooms);
        }
        self.has_answered(now, from, serial, more, out);
    }

    pub(super) fn users_are_known(
        &mut self,
        now: Time,
        from: (Life, ShardId),
        serial: u64,
        more: bool,
        members: &[(ClientId, Arc<Member>)],
        out: &mut Actions,
    ) {
        if let Some(inquiry) = self.pusher.inquiries.get_mut(&serial) {
            inquiry.users.extend(members.iter().map(|(_, member)| member.user.clone()));
        }
        self.has_answered(now, from, serial, more, out);
    }

    fn has_answered(&mut self, now: Time, from: (Life, ShardId), serial: u64, more: bool, out: &mut Actions) {
        let Some(inquiry) = self.pusher.inquiries.get_mut(&serial).filter(|_| !more) else { return };
        inquiry.left.remove(&from);
        if inquiry.left.is_empty() {
            let answer = inquiry.answer();
            self.answer_errand(now, serial, Ok(answer), out);
        }
    }

    /// A node's life has ended: nobody there answers any more, and nobody is there.
    pub(super) fn forget_answers_of(&mut self, life: Life, out: &mut Actions) {
        let now = self.router.scribe.now;
        let asked: Vec<(u64, (Life, ShardId))> = (self.pusher.inquiries.iter())
            .flat_map(|(serial, inquiry)| inquiry.left.iter().map(|place| (*serial, *place)))
            .filter(|(_, place)| place.0 == life)
            .collect();
        for (serial, place) in asked {
            self.has_answered(now, place, serial, false, out);
        }
    }

    /// A request that waits has ended, which may have been one of a backend or of a client without a WebSocket.
    pub(in super::super) fn forget_inquiry_of_backend(&mut self, serial: u64, out: &mut Actions) {
        if !self.pusher.inquiries.is_empty() {
            self.pusher.inquiries.remove(&serial);
        }
        if !self.pusher.takers.is_empty() {
            self.takes_no_more(serial, true, out);
        }
    }

    /// The time of a request is up. Returns whether it was one of Pusher's.
    pub(in super::super) fn backend_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) -> bool {
        let answer = if self.pusher.takers.contains_key(&serial) {
            // The client asks again.
            self.takes_no_more(serial, false, out);
            Ok(Answer::body(super::sessions::LINES, Bytes::from_static(b"h\n")))
        } else if self.pusher.inquiries.contains_key(&serial) {
            Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "Timed out waiting for other nodes. Retry the request."))
        } else {
            return false;
        };
        self.answer_errand(now, serial, answer, out);
        true
    }
}
