//! Who listens to which channel, and who is there.
//!
//! A shard whose first client wants to listen tells all others, and lets it listen once they know: from then on it misses nothing. On a
//! presence channel it then asks every shard which of its clients are there. Each answers for its own, and tells of those that come and
//! go from then on along the same way, so that what a shard knows is right without anybody who decides. When a node dies, everybody
//! takes its clients out by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{Shard, text_frame, user_key};
use crate::action::Actions;
use crate::id::{ChannelId, ClientId, Life, ShardId};
use crate::pusher::{
    Crowd, Kind, LIST_MAX, Member, Subscribe, Told, USER_PREFIX, Whisper, Word, channel_id, is_cached, is_signed,
    socket_id,
};
use crate::roster::{Entry, SlotIndex};

/// Channels that one client may listen to, at most.
const SEATS_MAX: usize = 4_096;
/// Clients on one presence channel, at most: each shard with listeners knows them all.
const CROWD_MAX: usize = 10_000;

/// How much a shard knows of who is on a presence channel.
#[derive(Debug)]
enum Roll {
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
    waiting: BTreeMap<u64, bool>,
    /// Who is there, on a presence channel.
    pub(super) crowd: Crowd,
    roll: Roll,
    /// The last event since this shard listens, where the channel keeps it: whole frames.
    pub(super) last: Option<Bytes>,
    /// The home that knows of this shard's clients, where a backend is told of them.
    pub(super) home: Option<(Life, ShardId)>,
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
                let app = self.app(speaker.app).map(|app| channel_id(app, &wish.channel));
                if let Some(channel) = app {
                    self.enter_room(serial, &wish.channel, channel, as_whom, out);
                }
            }
            Err((error, why, status)) => {
                self.tell_speaker(serial, Told::Refused(&wish.channel, error, why, status), out);
            }
        }
    }

    /// Checks the application's word for a speaker, and who it says that it is.
    fn may_listen(&self, serial: u64, wish: &Subscribe) -> Result<(Kind, Option<Arc<Member>>), NotAllowed> {
        const NO_NAME: NotAllowed = ("InvalidChannel", "A channel's name has 1 to 200 letters, digits or _-=@,.;", 400);
        const NO_AUTH: NotAllowed = ("AuthError", "The signature of the subscription is missing or wrong.", 401);
        const NO_MEMBER: NotAllowed = ("AuthError", "The channel data of a presence channel names a user_id.", 400);
        const NOT_SIGNED_IN: NotAllowed = ("AuthError", "Only this user hears this channel: sign in first.", 401);
        const TOO_MANY: NotAllowed = ("LimitReached", "This connection listens to as many channels as it may.", 429);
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
        let Some(slot) = self.place(channel) else { return };
        if let (Some(member), Some(app)) = (&member, self.config.pusher.get(app)) {
            self.pusher.users.add(user_key(app, &member.user), serial);
        }
        if let Some(speaker) = self.pusher.speakers.get_mut(&serial) {
            speaker.seats.insert(name.to_owned(), super::Seat { channel, member });
        }
        let room = self.pusher.rooms.entry(channel).or_insert_with(|| Room {
            name: name.to_owned(),
            app,
            kind,
            slot,
            waiting: BTreeMap::new(),
            crowd: Crowd::default(),
            roll: if kind == Kind::Presence { Roll::Unasked } else { Roll::Known },
            last: None,
            home: None,
        });
        if room.waiting.insert(serial, true).is_some() {
            // It left while it waited, and has come back.
            return;
        }
        let others = self.others_to_know();
        match self.router.roster.enter(slot, serial, others) {
            Entry::Ready => drop(self.listens_now(channel, serial, out)),
            Entry::Announce => self.announce(channel, out),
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
            Roll::Known => self.sit_down(channel, serial, out),
            Roll::Unasked => self.call_roll(channel, out),
            Roll::Asked(_) => {}
        }
        true
    }

    fn sit_down(&mut self, channel: ChannelId, serial: u64, out: &mut Actions) {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        let wants = room.waiting.remove(&serial).unwrap_or(false);
        let (slot, kind, name) = (room.slot, room.kind, room.name.clone());
        let is_full = kind == Kind::Presence && room.crowd.client_count() >= CROWD_MAX;
        let Some(speaker) = self.pusher.speakers.get_mut(&serial).filter(|_| wants && !is_full) else {
            if self.router.roster.refuse(slot) {
                self.withdraw(channel, out);
            }
            self.close_room_if_empty(channel);
            if wants && self.remove_seat(serial, &name).is_some() {
                let why = "This channel has as many members as it may.";
                self.tell_speaker(serial, Told::Refused(&name, "LimitReached", why, 429), out);
            }
            return;
        };
        let (client, receiver) = (speaker.client, speaker.receiver());
        let member = speaker.seats.get(&name).and_then(|seat| seat.member.clone());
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
        if let Some(member) = member {
            self.member_came(channel, client, Arc::clone(&member), out);
            self.say_who_came(channel, client, &member.user, out);
            self.whisper(channel, client, &Whisper::Joined(member), out);
            if let Some(room) = self.pusher.rooms.get(&channel) {
                let text = Told::Joined(&name, &room.crowd).write();
                self.tell_text(serial, &text, out);
            }
        } else {
            self.tell_speaker(serial, Told::Subscribed(&name), out);
        }
        if is_cached(&name) {
            self.tell_last_event(serial, channel, out);
        }
    }

    /// Removes a subscription from its client's list. Returns the client and the channel.
    fn remove_seat(&mut self, serial: u64, name: &str) -> Option<(ClientId, ChannelId)> {
        let speaker = self.pusher.speakers.get_mut(&serial)?;
        let seat = speaker.seats.remove(name)?;
        if let (Some(member), Some(app)) = (&seat.member, self.config.pusher.get(speaker.app)) {
            self.pusher.users.remove(user_key(app, &member.user), serial);
        }
        Some((speaker.client, seat.channel))
    }

    /// A speaker listens no more to a channel.
    pub(super) fn leave_room(&mut self, serial: u64, name: &str, out: &mut Actions) {
        let Some((client, channel)) = self.remove_seat(serial, name) else { return };
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if let Some(wants) = room.waiting.get_mut(&serial) {
            *wants = false;
            return;
        }
        let slot = room.slot;
        if room.kind == Kind::Presence && !mutant!(LeavesInSilence) {
            self.say_who_went(channel, client, out);
            self.whisper(channel, client, &Whisper::Left, out);
        }
        self.router.flush(out);
        let last = self.router.roster.leave(slot, serial);
        self.member_went(channel, client, out);
        if self.router.roster.get(channel).is_some_and(|local| local.receivers.is_empty()) {
            self.say_it_is_vacated(channel, out);
        }
        if last {
            self.withdraw(channel, out);
        }
        self.close_room_if_empty(channel);
    }

    fn close_room_if_empty(&mut self, channel: ChannelId) {
        let is_empty = self.router.roster.get(channel).is_none_or(|local| local.receivers.is_empty());
        if is_empty && self.pusher.rooms.get(&channel).is_some_and(|room| room.waiting.is_empty()) {
            self.pusher.rooms.remove(&channel);
        }
    }

    /// To all clients of this shard that listen to a channel, but for one.
    fn tell_room(&mut self, slot: SlotIndex, except: ClientId, told: Told<'_>, out: &mut Actions) {
        self.router.flush(out);
        self.router.fan_out(slot, &text_frame(&told.write()), 1, except, false, out);
    }

    /// A client has come to a presence channel.
    pub(super) fn member_came(&mut self, channel: ChannelId, client: ClientId, member: Arc<Member>, out: &mut Actions) {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if let Some(new) = room.crowd.enter(client, member) {
            let (slot, name) = (room.slot, room.name.clone());
            self.tell_room(slot, client, Told::Added(&name, &new), out);
        }
    }

    /// A client has gone from a channel.
    pub(super) fn member_went(&mut self, channel: ChannelId, client: ClientId, out: &mut Actions) {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if let Some(gone) = room.crowd.leave(client) {
            let (slot, name) = (room.slot, room.name.clone());
            self.tell_room(slot, client, Told::Removed(&name, &gone), out);
        }
    }

    /// A node's life has ended.
    pub(super) fn forget_members_of(&mut self, life: Life, out: &mut Actions) {
        if mutant!(RemembersTheDead) {
            return;
        }
        let nobody = ClientId { life, shard: ShardId(0), serial: 0 };
        let channels: Vec<ChannelId> = self.pusher.rooms.keys().copied().collect();
        for channel in channels {
            let Some(room) = self.pusher.rooms.get_mut(&channel) else { continue };
            let (slot, name) = (room.slot, room.name.clone());
            if let Roll::Asked(left) = &mut room.roll {
                left.retain(|place| place.0 != life);
            }
            let gone = room.crowd.forget(life);
            for member in &gone {
                self.tell_room(slot, nobody, Told::Removed(&name, member), out);
            }
            self.say_who_went_with(life, channel, &gone, out);
            self.end_roll_if_complete(channel, out);
        }
    }

    /// Asks all other shards who is on a presence channel.
    fn call_roll(&mut self, channel: ChannelId, out: &mut Actions) {
        let here = self.place_here();
        let is_asked = |place: &(Life, ShardId)| *place != here && !mutant!(CallsNoRoll);
        let others: BTreeSet<_> = self.all_places().into_iter().filter(is_asked).collect();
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
        for (client, member) in members {
            self.member_came(channel, client, member, out);
        }
        if let Some(Room { roll: Roll::Asked(left), .. }) = self.pusher.rooms.get_mut(&channel)
            && !more
        {
            left.remove(&from);
            self.end_roll_if_complete(channel, out);
        }
    }

    fn end_roll_if_complete(&mut self, channel: ChannelId, out: &mut Actions) {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if !matches!(&room.roll, Roll::Asked(left) if left.is_empty()) {
            return;
        }
        room.roll = Roll::Known;
        let waiting: Vec<u64> = room.waiting.keys().copied().collect();
        for serial in waiting {
            self.sit_down(channel, serial, out);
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
        let clients = room.crowd.clients().filter(|(client, _)| (client.life, client.shard) == here);
        clients.map(|(client, member)| (client, Arc::clone(member))).collect()
    }
}
