//! Pusher's clients: connections that speak with the node itself, and listen to channels that they know by name.
//!
//! Such a client is a *speaker*. It has one seat in its application's lobby, by which it is counted and closed like every other client,
//! and one on each channel that it listens to. Those channels stand in no catalogue: each is on the roster as long as somebody listens,
//! at the id that its application's secret and its name give. So events go the same way as all other messages, to other nodes too. What
//! the adapters of several shards have to tell one another goes beside them as notes.
//!
//! The rooms here: `rooms` (who listens, and who is there), `events` (what is sent), `backend` (signed requests), `reports` (what a
//! backend is told by itself), `sessions` (clients without a WebSocket). Work that grows with the number of clients or
//! subscriptions goes through the `scheduler`.

mod backend;
mod cache;
mod events;
mod inbound;
mod membership;
mod outbound;
mod presence;
mod reports;
mod rooms;
mod scheduler;
mod sessions;
mod tasks;
#[cfg(test)]
mod tests;
mod users;
mod webhook_queue;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::Shard;
use super::carrier::Begins;
use crate::action::{Action, Actions};
use crate::base::id::{ChannelId, ClientId, ConnId, Life, ShardId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::broker::table::{Receiver, SlotIndex};
use crate::client_memory::{Charge, ClientMemory};
use crate::config::PusherApp;
use crate::peer::{Mail, Order, PeerId, PeerMessage};
use crate::protocol::pusher::codec::{Member, Said, TerminateUser, Told, Whisper, Word, is_signed, socket_id};
use crate::telemetry::metrics::Counter;
use crate::wire::frame::{self, CloseCode, Fault, OpCode};

use backend::Inquiry;
use cache::{CacheLimit, EventCache};
use events::Recall;
use membership::Sweep;
use outbound::{BatchEncoder, SharedBodies};
use reports::Reports;
use rooms::Room;
use scheduler::Scheduler;
use sessions::{Mailbox, Taker};
use users::{UserIndex, user_key};

/// Clients are told so where their application is unknown: they do not try again.
const NO_SUCH_APP: (CloseCode, &str) = (CloseCode(4001), "unknown app key");
/// Likewise where their user may not be here any more.
const TERMINATED: (CloseCode, &str) = (CloseCode(4009), "connection terminated by the app");

/// The error detail for an unknown app id or key.
const APP_NOT_FOUND: &str = "App not found. Check the app id and key against WRS_PUSHER_APP.";

/// How a speaker is told things.
#[derive(Debug)]
enum Exit {
    /// By its WebSocket.
    Socket(ConnId),
    /// By requests that come and go.
    Session(Box<Mailbox>),
}

/// A channel that a speaker listens to, or is about to.
#[derive(Debug)]
struct Seat {
    channel: ChannelId,
    /// Who it is there, on a presence channel.
    member: Option<Arc<Member>>,
}

/// A client that speaks with the node itself.
#[derive(Debug)]
struct Speaker {
    client: ClientId,
    /// Its application, as an index.
    app: usize,
    exit: Exit,
    /// The channels that it listens to, by name.
    seats: BTreeMap<String, Seat>,
    /// Who it has signed in as.
    user: Option<String>,
    /// The memory of `seats`.
    charge: Charge,
}

impl Speaker {
    fn new(client: ClientId, app: usize, exit: Exit, memory: &ClientMemory) -> Self {
        Speaker { client, app, exit, seats: BTreeMap::new(), user: None, charge: memory.empty_charge() }
    }

    /// How the roster knows it on a channel.
    fn receiver(&self) -> Receiver {
        let (conn, form) = match &self.exit {
            Exit::Socket(conn) => (*conn, Form::Frames),
            Exit::Session(_) => (super::clients::NOBODY, Form::Held),
        };
        Receiver { conn, echo: false, form, seated: false, stamp: None }
    }
}

/// What a shard knows of Pusher's clients.
#[derive(Debug, Default)]
pub(super) struct PusherDesk {
    /// By serial number.
    speakers: BTreeMap<u64, Speaker>,
    /// The connections of each user.
    users: UserIndex,
    /// Channels that speakers of this shard listen to.
    rooms: BTreeMap<ChannelId, Room>,
    /// Last events of channels that keep theirs.
    kept: EventCache,
    /// Copies of the last events of cache channels with subscribers on this shard.
    copies: EventCache,
    /// Requests of backends that wait for other shards, by serial number.
    inquiries: BTreeMap<u64, Inquiry>,
    /// The clients without a WebSocket that have their session here, by the channel through which others reach it.
    sessions: BTreeMap<ChannelId, u64>,
    /// What backends are told by themselves.
    reports: Reports,
    /// Requests that take what such clients are told, by serial number.
    takers: BTreeMap<u64, Taker>,
    /// Who sent the last event, and where to: those that follow on it go in one run.
    last: Option<(u64, SlotIndex)>,
    /// Who has just begun to listen to a channel that keeps its last event, and waits for that.
    recalls: BTreeMap<ChannelId, Recall>,
    scheduler: Scheduler,
    /// When the scheduler's next step is due.
    step_timer: Option<Time>,
    sweep: Sweep,
    encoder: BatchEncoder,
    bodies: SharedBodies,
}

impl Shard {
    /// The application with this index.
    fn app(&self, index: usize) -> Option<&PusherApp> {
        self.config.pusher.get(index)
    }

    /// The channel on which all clients of an application have a seat, or that of its first letters to a session: no client may use a name
    /// that begins so.
    fn hidden_channel(&self, app: usize, name: &str) -> Option<ChannelId> {
        Some(crate::protocol::pusher::codec::channel_id(self.app(app)?, &format!("\0{name}")))
    }

    /// A connection that serves one of Pusher's clients has its seat in the lobby of its application, if there is one.
    pub(super) fn begin_for_pusher(
        &mut self,
        client: ClientId,
        conn: ConnId,
        begins: Begins,
        out: &mut Actions,
    ) -> Result<(), (CloseCode, &'static str)> {
        let app = begins.app.ok_or(NO_SUCH_APP)?;
        self.pusher.speakers.insert(client.serial, Speaker::new(client, app, Exit::Socket(conn), &self.memory));
        self.tell_speaker(client.serial, Told::Established(&socket_id(client)), out);
        Ok(())
    }

    /// A client has gone, which may have been a speaker.
    pub(super) fn forget_speaker(&mut self, serial: u64, out: &mut Actions) {
        if self.pusher.speakers.is_empty() && self.pusher.takers.is_empty() {
            return;
        }
        self.takes_no_more(serial, true, out);
        let Some(speaker) = self.pusher.speakers.get(&serial) else { return };
        let names: Vec<String> = speaker.seats.keys().cloned().collect();
        for name in names {
            self.leave_room(serial, &name, out);
        }
        if let Some(Speaker { app, user: Some(user), .. }) = self.pusher.speakers.remove(&serial)
            && let Some(app) = self.config.pusher.get(app)
        {
            self.pusher.users.remove(user_key(app, &user), serial);
        }
    }

    /// The node was counted out: its clients have gone, and what it knew of others counts for nothing.
    pub(super) fn forget_all_speakers(&mut self, out: &mut Actions) {
        let serials: Vec<u64> = self.pusher.speakers.keys().copied().collect();
        for serial in serials {
            self.end_session(serial, (CloseCode::RESTART, "the node left its cluster; reconnect"), out);
        }
        self.pusher.speakers.clear();
        self.pusher.rooms.clear();
        self.pusher.copies = EventCache::default();
        self.pusher.recalls.clear();
        // Its tasks refer to the roster of the life that has ended.
        self.pusher.scheduler = Scheduler::default();
        self.pusher.sweep = Sweep::default();
        self.pusher.reports.forget_channels();
    }

    /// A node's life has ended: its clients are on no channel any more, and nobody there answers.
    pub(super) fn forget_speakers_of(&mut self, life: Life, out: &mut Actions) {
        if self.config.pusher.is_empty() {
            return;
        }
        self.pusher.sweep.node_left(life);
        self.forget_keepers_of(life, out);
        self.forget_takers_of(life);
        self.forget_answers_of(life, out);
    }

    /// Whether a client of this shard is a speaker.
    pub(super) fn is_speaker(&self, serial: u64) -> bool {
        !self.pusher.speakers.is_empty() && self.pusher.speakers.contains_key(&serial)
    }

    /// Handles a message of a client.
    pub(super) fn hear_speaker(&mut self, now: Time, serial: u64, text: &[u8], out: &mut Actions) -> Result<(), Fault> {
        let said = Said::read(text);
        let is_paced = matches!(said, Some(Said::Subscribe(_) | Said::Unsubscribe(_)));
        match said {
            None => self.tell_speaker(
                serial,
                Told::Error(None, "Invalid message. Expected a JSON object in the Pusher protocol."),
                out,
            ),
            Some(Said::Ping) => self.tell_speaker(serial, Told::Pong, out),
            Some(Said::Subscribe(wish)) => self.subscribe(serial, wish, out),
            Some(Said::Unsubscribe(name)) => self.leave_room(serial, &name, out),
            Some(Said::Event { event, channel, data }) => {
                self.send_client_event(now, serial, (&event, &channel), data, out);
            }
            Some(Said::SignIn { auth, user_data, user }) => self.sign_in(serial, &auth, &user_data, user, out)?,
            Some(Said::Pong | Said::Other) => {}
        }
        if is_paced {
            self.pusher.scheduler.spend(now, scheduler::TASK_WORK_MIN);
        }
        Ok(())
    }

    /// The work that a message to all other shards causes. It grows with their number, so that all of them together send no
    /// more than the gate and the other nodes can process.
    fn broadcast_work(&self) -> usize {
        16 * usize::from(self.config.shards.max(1))
    }

    fn sign_in(
        &mut self,
        serial: u64,
        auth: &str,
        user_data: &str,
        user: String,
        out: &mut Actions,
    ) -> Result<(), Fault> {
        let Some(speaker) = self.pusher.speakers.get_mut(&serial) else { return Ok(()) };
        let app = self.config.pusher.get(speaker.app);
        let id = socket_id(speaker.client);
        let Some(app) = app.filter(|app| is_signed(app, auth, &[&id, "::user::", user_data])) else {
            return Err(Fault { code: CloseCode(4009), reason: "invalid sign-in signature" });
        };
        let reply = match &speaker.user {
            None => {
                self.pusher.users.add(user_key(app, &user), serial);
                speaker.user = Some(user);
                Told::SignedIn(user_data)
            }
            Some(current) if *current == user => Told::SignedIn(user_data),
            Some(_) => Told::Error(Some(4009), "This connection is already signed in as another user."),
        };
        self.tell_speaker(serial, reply, out);
        Ok(())
    }

    /// Closes all connections of a user on this shard.
    fn terminate_here(&mut self, now: Time, user: ChannelId, out: &mut Actions) {
        for serial in self.pusher.users.connections(user) {
            self.close_speaker(now, serial, TERMINATED, out);
        }
    }

    fn tell_speaker(&mut self, serial: u64, told: Told<'_>, out: &mut Actions) {
        self.tell_own_frames(serial, &text_frame(&told.write()), out);
    }

    /// Sends WebSocket frames to one client, in the encoding of its transport.
    fn tell_own_frames(&mut self, serial: u64, frames: &Bytes, out: &mut Actions) {
        // What was sent before comes before.
        self.router.flush(out);
        match self.pusher.speakers.get(&serial).map(|speaker| &speaker.exit) {
            Some(Exit::Socket(conn)) => {
                self.router.metrics.add(Counter::BytesOut, frames.len() as u64);
                out.push(Action::Send { conn: *conn, bytes: frames.clone() });
            }
            Some(Exit::Session(_)) => {
                let lines = outbound::encode(&self.memory, frame::own(frames).map(|(_, text)| text));
                self.queue_lines(serial, lines, out);
            }
            None => {}
        }
    }

    /// Events have come for a speaker that has no socket.
    pub(super) fn tell_frames(&mut self, _now: Time, serial: u64, frames: &Bytes, out: &mut Actions) {
        let lines = self.pusher.encoder.lines(&self.memory, frames);
        // The router queues the recipients of a batch one after another.
        let next = self.router.inbox.front();
        if !matches!(next, Some(PeerMessage::Order(Order::Caught(next, _))) if self.is_speaker(*next)) {
            self.pusher.encoder.clear();
        }
        self.queue_lines(serial, lines, out);
    }

    /// To every other shard that has clients on a channel.
    fn whisper(&mut self, channel: ChannelId, from: ClientId, whisper: &Whisper, out: &mut Actions) {
        self.whisper_from(None, channel, from, whisper, out);
    }

    /// Like [`Shard::whisper`], and pauses the connection `source` while a peer's window is full.
    fn whisper_from(
        &mut self,
        source: Option<ConnId>,
        channel: ChannelId,
        from: ClientId,
        whisper: &Whisper,
        out: &mut Actions,
    ) {
        self.router.flush(out);
        if let Some(slot) = self.router.roster.find(channel) {
            let note = whisper.encode();
            self.router.send_out(slot, || Mail::Whisper { channel, from, note: note.clone() }, source, out);
        }
    }

    /// Somebody has whispered on a channel. At the gate it goes on; says which window is full now, if one is.
    pub(super) fn whispered(
        &mut self,
        now: Time,
        channel: ChannelId,
        from: ClientId,
        note: &Bytes,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let slot = self.router.roster.find(channel)?;
        let full = self.router.hand_on(slot, from.life, || Mail::Whisper { channel, from, note: note.clone() }, out);
        match Whisper::decode(note.clone()) {
            Some(Whisper::Joined(member)) => self.members_came(channel, [(from, member)], out),
            Some(Whisper::Left) => self.member_went(channel, from, out),
            Some(Whisper::Event(except, frames)) => self.hand_out_event(channel, except, &frames, out),
            Some(Whisper::Terminate) => self.terminate_here(now, channel, out),
            Some(whisper) => self.hear_in_session(now, channel, whisper, out),
            // It is of a later version.
            None => {}
        }
        full
    }

    /// To one shard, which may be this one.
    fn send_word(&mut self, to: (Life, ShardId), word: &Word, out: &mut Actions) {
        self.send_note(None, to, word.encode(), out);
    }

    /// Sends an encoded message to one shard, and pauses the connection `source` while the peer's window is full.
    fn send_note(&mut self, source: Option<ConnId>, to: (Life, ShardId), note: Bytes, out: &mut Actions) {
        let mail = Mail::Word { to, from: self.place_here(), note };
        let next = self.router.next_hop(&mail).unwrap_or(self.me());
        self.router.forward(next, mail, source, out);
    }

    /// Another shard, or this one, has said something.
    pub(super) fn hear_word(&mut self, now: Time, from: (Life, ShardId), note: Bytes, out: &mut Actions) {
        match Word::decode(note.clone()) {
            Some(Word::AskWho(ticket, channel)) => self.say_who_is_here(from, ticket, channel, out),
            Some(Word::Who(0, channel, more, members)) => self.roll_was_answered(from, channel, more, members, out),
            Some(Word::Who(ticket, _, more, members)) => self.users_are_known(now, from, ticket, more, &members, out),
            Some(Word::AskRooms(ticket, app, rooms)) => self.say_which_rooms(from, ticket, &app, rooms, out),
            Some(Word::AreRooms(ticket, more, rooms)) => self.rooms_are_known(now, from, ticket, more, rooms, out),
            Some(Word::Keep(channel, time, frame)) => {
                self.pusher.kept.insert(now, channel, time, &frame, CacheLimit::store(self.config.shards));
            }
            Some(Word::AskKept(ticket, channel)) => self.say_what_is_kept(now, from, ticket, channel, out),
            Some(Word::Kept(ticket, channel, time, frame)) => {
                self.last_event_is_known(from, (ticket, channel), (time, frame), out);
            }
            Some(Word::Give(serial, last, lines)) => self.give_lines(now, serial, last, lines, out),
            Some(Word::Occupies(channel, again, app, name)) => {
                self.is_occupied(from, (channel, again), (&app, name), out);
            }
            Some(Word::Vacates(channel)) => self.is_vacated(from, channel, out),
            Some(Word::Came(channel, again, client, user)) => self.user_came(channel, again, client, user, out),
            Some(Word::Went(channel, client)) => self.user_went(channel, client, out),
            Some(Word::WentWithHome(channel, user)) => self.user_went_with_home(channel, user, out),
            None => {
                if let Some(TerminateUser { user }) = TerminateUser::decode(note) {
                    self.terminate_here(now, user, out);
                }
            }
        }
    }

    /// Every live node that serves Pusher's clients, and its number of shards.
    fn pusher_nodes(&self) -> impl Iterator<Item = (Life, u16)> {
        /// The version of the links that brought the notes.
        const SINCE: u8 = 3;
        let members = self.router.members.iter().filter(|(_, member)| member.version >= SINCE);
        members.filter_map(|(_, member)| Some((member.life?, member.shards.max(1))))
    }

    /// Every shard of those nodes.
    fn all_places(&self) -> Vec<(Life, ShardId)> {
        self.pusher_nodes().flat_map(|(life, shards)| (0..shards).map(move |shard| (life, ShardId(shard)))).collect()
    }
}

/// A text message as a frame.
fn text_frame(text: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame::encode(&mut frame, OpCode::Text, text);
    frame.freeze()
}
