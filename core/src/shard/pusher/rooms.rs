//! Who listens to which channel, and who is there.
//!
//! A shard whose first client wants to listen tells all others, and lets it listen once they know: from then on it misses nothing. On a
//! presence channel it then asks every shard which of its clients are there. Each answers for its own, and tells of those that come and
//! go from then on along the same way, so that what a shard knows is right without anybody who decides. When a node dies, everybody
//! takes its clients out by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::scheduler::Task;
use super::{Shard, user_key};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, Life, ShardId};
use crate::broker::table::{Entry, Local, SlotIndex};
use crate::client_memory::Charge;
use crate::protocol::pusher::codec::{
    Crowd, Kind, LIST_MAX, Member, Subscribe, Told, USER_PREFIX, Whisper, Word, channel_id, is_cached, is_signed,
    socket_id,
};

/// Channels that one client may listen to, at most.
const SEATS_MAX: usize = 4_096;
/// Approximate memory of a subscription, apart from the channel's name.
const SEAT_BYTES: usize = 192;
/// Approximate memory of a channel on a shard with subscribers, apart from its name and its members.
const ROOM_BYTES: usize = 768;
/// Approximate memory of a channel's routing entry, which every shard of the node has.
const ROUTE_BYTES: usize = size_of::<Local>() + 96;

/// How much a shard knows of who is on a presence channel.
#[derive(Debug)]
pub(super) enum Roll {
    /// It has not asked.
    Unasked,
    /// These have not answered yet.
    Asked(BTreeSet<(Life, ShardId)>),
    /// Everything.
    Known,
}

/// A channel that clients of this shard listen to.
#[derive(Debug)]
pub(super) struct Room {
    pub(super) name: String,
    /// The index of its application.
    pub(super) app: usize,
    kind: Kind,
    pub(super) slot: SlotIndex,
    /// Clients that are about to listen; `false`: it does not want to any more.
    pub(super) waiting: BTreeMap<u64, bool>,
    /// Whether a [`Task::Admit`] is pending.
    pub(super) is_admitting: bool,
    /// Who is there, on a presence channel.
    pub(super) crowd: Crowd,
    /// Members who have left, and of whom the subscribers have not been notified yet.
    pub(super) departures: BTreeSet<ClientId>,
    pub(super) roll: Roll,
    /// The last change of the cluster's membership that was applied to it.
    pub(super) generation: u32,
    /// Its memory without the members.
    base_bytes: usize,
    charge: Charge,
    /// The home that knows of this shard's clients, where a backend is told of them.
    pub(super) home: Option<(Life, ShardId)>,
}

impl Room {
    /// The members in the whole cluster who have not left.
    pub(super) fn members(&self) -> impl Iterator<Item = (ClientId, &Arc<Member>)> {
        self.crowd.clients().filter(|(client, _)| !self.departures.contains(client))
    }

    /// Charges the current members. Those of other shards cannot be refused.
    pub(super) fn update_charge(&mut self) {
        self.charge.resize(self.base_bytes + self.crowd.memory());
    }

    /// Notes that the member list is complete if all shards have replied. Returns whether to schedule a [`Task::Admit`].
    pub(super) fn complete_roll(&mut self) -> bool {
        let is_complete = matches!(&self.roll, Roll::Asked(left) if left.is_empty());
        if is_complete {
            (self.roll, self.is_admitting) = (Roll::Known, true);
        }
        is_complete
    }
}

/// The approximate memory of a subscription.
fn seat_bytes(name: &str, member: Option<&Member>) -> usize {
    SEAT_BYTES + name.len() + member.map_or(0, |member| SEAT_BYTES + member.text_bytes())
}

/// Why somebody may not listen: what kind of error that is, the reason, and the status that HTTP has for it.
type NotAllowed = (&'static str, &'static str, u16);

impl Shard {
    /// A speaker wants to listen to a channel.
    pub(super) fn subscribe(&mut self, serial: u64, wish: Subscribe, out: &mut Actions) {
        let Some(speaker) = self.pusher.speakers.get(&serial) else { return };
        if speaker.seats.contains_key(&wish.channel) {
            let why = format!("Existing subscription to channel {}", wish.channel);
            return self.tell_speaker(serial, Told::Error(None, &why), out);
        }
        match self.may_listen(serial, &wish) {
            Ok(as_whom) => {
                let Some(channel) = self.app(speaker.app).map(|app| channel_id(app, &wish.channel)) else { return };
                let bytes = seat_bytes(&wish.channel, as_whom.1.as_deref()) + self.room_bytes(channel, &wish.channel);
                if self.has_room_for_subscription(bytes) {
                    return self.enter_room(serial, &wish.channel, channel, as_whom, out);
                }
                let problem = self.memory_exhausted(self.router.scribe.now, out);
                let refusal = Told::Refused(&wish.channel, "LimitReached", &problem.detail, problem.status.as_u16());
                self.tell_speaker(serial, refusal, out);
            }
            Err((error, why, status)) => {
                self.tell_speaker(serial, Told::Refused(&wish.channel, error, why, status), out);
            }
        }
    }

    /// Subscriptions last as long as their clients want, so they may fill only three quarters of the pool for retained state.
    /// The rest stays available for requests and for the queues of fallback sessions.
    fn has_room_for_subscription(&self, bytes: usize) -> bool {
        self.memory.retained() + bytes <= self.memory.limit() / 8 * 3
    }

    /// The memory that a channel adds when a client subscribes to it.
    fn room_bytes(&self, channel: ChannelId, name: &str) -> usize {
        if self.pusher.rooms.contains_key(&channel) {
            return 0;
        }
        let routes = if self.router.roster.find(channel).is_some() { 1 } else { self.config.shards.max(1) };
        ROOM_BYTES + name.len() + usize::from(routes) * ROUTE_BYTES
    }

    /// Checks the application's word for a speaker, and who it says that it is.
    fn may_listen(&self, serial: u64, wish: &Subscribe) -> Result<(Kind, Option<Arc<Member>>), NotAllowed> {
        const NO_NAME: NotAllowed =
            ("InvalidChannel", "Invalid channel name. Use 1 to 200 letters, digits or the characters _-=@,.;", 400);
        const NO_AUTH: NotAllowed = ("AuthError", "The subscription signature is missing or invalid.", 401);
        const NO_MEMBER: NotAllowed =
            ("AuthError", "A presence subscription requires channel_data with a user_id.", 400);
        const NOT_SIGNED_IN: NotAllowed = ("AuthError", "Sign in as this user before subscribing to the channel.", 401);
        const TOO_MANY: NotAllowed = ("LimitReached", "Too many subscriptions. The limit is 4096 per connection.", 429);
        let kind = Kind::of(&wish.channel).ok_or(NO_NAME)?;
        let speaker = self.pusher.speakers.get(&serial).ok_or(NO_AUTH)?;
        let app = self.app(speaker.app).ok_or(NO_AUTH)?;
        if speaker.seats.len() >= SEATS_MAX {
            return Err(TOO_MANY);
        }
        if kind == Kind::User && wish.channel.strip_prefix(USER_PREFIX) != speaker.user.as_deref() {
            return Err(NOT_SIGNED_IN);
        }
        let id = socket_id(speaker.client);
        let (auth, data) = (wish.auth.as_deref().unwrap_or_default(), wish.channel_data.as_deref());
        let signed = [&*id, ":", &wish.channel, if data.is_some() { ":" } else { "" }, data.unwrap_or_default()];
        if kind.is_signed_for() && !is_signed(app, auth, &signed) {
            return Err(NO_AUTH);
        }
        if kind != Kind::Presence {
            return Ok((kind, None));
        }
        let member = data.and_then(Member::read).ok_or(NO_MEMBER)?;
        Ok((kind, Some(Arc::new(member))))
    }

    /// Lets a speaker listen to a channel as soon as all others know that somebody here does.
    pub(super) fn enter_room(
        &mut self,
        serial: u64,
        name: &str,
        channel: ChannelId,
        (kind, member): (Kind, Option<Arc<Member>>),
        out: &mut Actions,
    ) {
        let Some(app) = self.pusher.speakers.get(&serial).map(|speaker| speaker.app) else { return };
        let base_bytes = self.room_bytes(channel, name);
        let Some(slot) = self.place(channel) else { return };
        if let (Some(member), Some(app)) = (&member, self.config.pusher.get(app)) {
            self.pusher.users.add(user_key(app, &member.user), serial);
        }
        if let Some(speaker) = self.pusher.speakers.get_mut(&serial) {
            speaker.charge.resize(speaker.charge.bytes() + seat_bytes(name, member.as_deref()));
            speaker.seats.insert(name.to_owned(), super::Seat { channel, member });
        }
        let room = self.pusher.rooms.entry(channel).or_insert_with(|| Room {
            name: name.to_owned(),
            app,
            kind,
            slot,
            waiting: BTreeMap::new(),
            is_admitting: false,
            crowd: Crowd::default(),
            departures: BTreeSet::new(),
            roll: if kind == Kind::Presence { Roll::Unasked } else { Roll::Known },
            generation: self.pusher.sweep.generation(),
            base_bytes,
            charge: self.memory.empty_charge(),
            home: None,
        });
        room.update_charge();
        if room.waiting.insert(serial, true).is_some() {
            // It left while it waited, and has come back.
            return;
        }
        let others = self.others_to_know();
        match self.router.roster.enter(slot, serial, others) {
            Entry::Ready => drop(self.listens_now(channel, serial, out)),
            Entry::Announce => {
                self.pusher.scheduler.spend(self.router.scribe.now, self.broadcast_work());
                self.announce(channel, out);
            }
            Entry::Wait => {}
        }
    }

    /// All others know that somebody here listens. Returns whether that was about a speaker and a channel of its own.
    pub(in super::super) fn listens_now(&mut self, channel: ChannelId, serial: u64, out: &mut Actions) -> bool {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return false };
        if !room.waiting.contains_key(&serial) {
            return false;
        }
        match room.roll {
            Roll::Known if room.kind != Kind::Presence => self.sit_down(channel, serial, out),
            Roll::Known if !room.is_admitting => {
                room.is_admitting = true;
                self.schedule(Task::Admit(channel), out);
            }
            Roll::Unasked => self.call_roll(channel, out),
            Roll::Known | Roll::Asked(_) => {}
        }
        true
    }

    /// Completes a subscription to a channel without presence.
    fn sit_down(&mut self, channel: ChannelId, serial: u64, out: &mut Actions) {
        self.sync_room(channel, out);
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        let wants = room.waiting.remove(&serial).unwrap_or(false);
        if room.waiting.is_empty() {
            // An emptied map keeps its last node.
            room.waiting = BTreeMap::new();
        }
        let (slot, name) = (room.slot, room.name.clone());
        let Some(receiver) = self.pusher.speakers.get(&serial).filter(|_| wants).map(super::Speaker::receiver) else {
            return self.abandon_subscription(channel, out);
        };
        // Events that were sent before are not for it.
        self.router.flush(out);
        let is_first = self.router.roster.get(channel).is_some_and(|local| local.receivers.is_empty());
        self.router.roster.seat(slot, serial, receiver);
        if is_first {
            self.turn_to_home(channel, out);
        }
        if self.pusher.sessions.get(&channel) == Some(&serial) {
            return self.session_is_open(serial, out);
        }
        self.tell_speaker(serial, Told::Subscribed(&name), out);
        if is_cached(&name) {
            self.tell_last_event(serial, channel, out);
        }
    }

    /// Removes a subscription from its client's list. Returns the client and the channel.
    pub(super) fn remove_seat(&mut self, serial: u64, name: &str) -> Option<(ClientId, ChannelId)> {
        let speaker = self.pusher.speakers.get_mut(&serial)?;
        let seat = speaker.seats.remove(name)?;
        speaker.charge.shrink(seat_bytes(name, seat.member.as_deref()));
        if let (Some(member), Some(app)) = (&seat.member, self.config.pusher.get(speaker.app)) {
            self.pusher.users.remove(user_key(app, &member.user), serial);
        }
        Some((speaker.client, seat.channel))
    }

    /// Unsubscribes a client. It receives nothing more from now on, but notifying others may be deferred.
    pub(super) fn leave_room(&mut self, serial: u64, name: &str, out: &mut Actions) {
        let Some((client, channel)) = self.remove_seat(serial, name) else { return };
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if let Some(wants) = room.waiting.get_mut(&serial) {
            *wants = false;
            return;
        }
        let (slot, is_presence) = (room.slot, room.kind == Kind::Presence);
        if is_presence && !mutant!(LeavesInSilence) {
            self.sync_room(channel, out);
            self.say_who_went(channel, client, out);
            self.whisper(channel, client, &Whisper::Left, out);
        }
        self.router.flush(out);
        let is_last = self.router.roster.at(slot).is_none_or(|local| local.receivers.len() <= 1);
        if is_last {
            // A pending subscription takes its place, and holds the shard's interest until the task below abandons it.
            self.router.roster.enter(slot, serial, 0);
        }
        self.router.roster.leave(slot, serial);
        if is_presence {
            self.member_went(channel, client, out);
        }
        if self.pusher.sessions.contains_key(&channel) {
            // Requests find a session by this interest, so it must not outlive the session.
            self.abandon_subscription(channel, out);
        } else if is_last {
            self.schedule(Task::Release(channel), out);
        }
    }

    /// Runs [`Task::Release`]. Returns the work done.
    pub(super) fn release_room(&mut self, channel: ChannelId, out: &mut Actions) -> Option<usize> {
        self.abandon_subscription(channel, out);
        Some(self.broadcast_work())
    }

    /// Ends a pending subscription in the roster, and drops the channel if nobody else on this shard uses it.
    pub(super) fn abandon_subscription(&mut self, channel: ChannelId, out: &mut Actions) {
        if self.router.roster.get(channel).is_none_or(|local| local.receivers.is_empty()) {
            self.sync_room(channel, out);
            self.say_it_is_vacated(channel, out);
        }
        let slot = self.router.roster.find(channel);
        if slot.is_none_or(|slot| self.router.roster.refuse(slot)) {
            self.withdraw(channel, out);
            self.pusher.rooms.remove(&channel);
            self.pusher.copies.remove(channel);
            self.pusher.recalls.remove(&channel);
        }
    }

    /// Asks all other shards who is on a presence channel.
    fn call_roll(&mut self, channel: ChannelId, out: &mut Actions) {
        let here = self.place_here();
        let is_asked = |place: &(Life, ShardId)| *place != here && !mutant!(CallsNoRoll);
        let others: BTreeSet<_> = self.all_places().into_iter().filter(is_asked).collect();
        self.pusher.scheduler.spend(self.router.scribe.now, others.len() * self.broadcast_work());
        for place in &others {
            self.send_word(*place, &Word::AskWho(0, channel), out);
        }
        if let Some(room) = self.pusher.rooms.get_mut(&channel) {
            room.roll = Roll::Asked(others);
        }
        self.end_roll_if_complete(channel, out);
    }

    /// Another shard has said which of its clients are on a presence channel.
    pub(super) fn roll_was_answered(
        &mut self,
        from: (Life, ShardId),
        channel: ChannelId,
        more: bool,
        members: Vec<(ClientId, Arc<Member>)>,
        out: &mut Actions,
    ) {
        self.members_came(channel, members, out);
        if let Some(Room { roll: Roll::Asked(left), .. }) = self.pusher.rooms.get_mut(&channel)
            && !more
        {
            left.remove(&from);
            self.end_roll_if_complete(channel, out);
        }
    }

    fn end_roll_if_complete(&mut self, channel: ChannelId, out: &mut Actions) {
        if self.pusher.rooms.get_mut(&channel).is_some_and(Room::complete_roll) {
            self.schedule(Task::Admit(channel), out);
        }
    }

    /// Another shard wants to know which clients of this one are on a presence channel.
    pub(super) fn say_who_is_here(&mut self, to: (Life, ShardId), ticket: u64, channel: ChannelId, out: &mut Actions) {
        let members = self.members_here(channel);
        let mut parts = members.chunks(LIST_MAX).peekable();
        while let Some(part) = parts.next() {
            let more = parts.peek().is_some();
            self.send_word(to, &Word::Who(ticket, channel, more, part.to_vec()), out);
        }
        if members.is_empty() {
            self.send_word(to, &Word::Who(ticket, channel, false, Vec::new()), out);
        }
    }

    /// The clients of this shard on a presence channel.
    pub(super) fn members_here(&self, channel: ChannelId) -> Vec<(ClientId, Arc<Member>)> {
        let here = self.place_here();
        let Some(room) = self.pusher.rooms.get(&channel) else { return Vec::new() };
        let clients = room.members().filter(|(client, _)| (client.life, client.shard) == here);
        clients.map(|(client, member)| (client, Arc::clone(member))).collect()
    }
}
