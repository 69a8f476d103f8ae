//! Adding and removing the members of presence channels, in batches.
//!
//! Every change is sent to every subscriber, and every new subscriber receives the whole member list. So a wave of changes costs
//! the square of the channel's size. A batch shares one buffer of notifications and one member list.
//!
//! A member who has left stays in the list until the subscribers are notified. The list therefore always matches what they know.

use std::sync::Arc;

use bytes::BytesMut;

use super::rooms::Roll;
use super::scheduler::Task;
use super::{Shard, text_frame};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId};
use crate::protocol::pusher::codec::{Member, Told, Whisper, is_cached};
use crate::wire::frame::{self, OpCode};

/// The most connections on one presence channel. Every shard with subscribers stores all of them.
const MEMBERS_MAX: usize = 10_000;
/// The most clients that are added in one batch.
const ADMIT_BATCH_MAX: usize = 32;
/// The most members that are removed in one batch.
const REMOVE_BATCH_MAX: usize = 256;
/// A batch ends once it sends about this many bytes to all of its recipients together.
pub(super) const BATCH_BYTES_MAX: usize = 8 << 20;
/// Bytes that sockets take per unit of work.
const BYTES_PER_WORK: usize = 2 << 10;

/// Encoded `member_added` and `member_removed` events of one channel.
#[derive(Default)]
struct Notifications {
    frames: BytesMut,
    count: usize,
}

impl Notifications {
    fn push(&mut self, event: Told<'_>) {
        frame::encode(&mut self.frames, OpCode::Text, &event.write());
        self.count += 1;
    }
}

impl Shard {
    fn subscriber_count(&self, channel: ChannelId) -> usize {
        self.router.roster.get(channel).map_or(0, |local| local.receivers.len())
    }

    /// Sends notifications to the subscribers on this shard. Returns the work done.
    fn notify_subscribers(&mut self, channel: ChannelId, notifications: Notifications, out: &mut Actions) -> usize {
        let Notifications { frames, count } = notifications;
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return 0 };
        room.update_charge();
        let (slot, bytes) = (room.slot, frames.len());
        if count == 0 {
            return 0;
        }
        self.router.flush(out);
        self.router.fan_out(slot, &frames.freeze(), count, self.nobody_here(), false, out);
        let subscribers = self.subscriber_count(channel);
        count + subscribers + subscribers * bytes / BYTES_PER_WORK
    }

    fn add_member(&mut self, channel: ChannelId, client: ClientId, member: Arc<Member>, into: &mut Notifications) {
        let has_subscribers = self.subscriber_count(channel) > 0;
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        // A client that subscribes again before its departure was processed leaves first.
        let was_leaving = room.departures.remove(&client);
        if let Some(gone) = was_leaving.then(|| room.crowd.leave(client)).flatten() {
            into.push(Told::Removed(&room.name, &gone));
        }
        if let Some(new) = room.crowd.enter(client, member).filter(|_| has_subscribers) {
            into.push(Told::Added(&room.name, &new));
        }
    }

    /// Clients of another shard have subscribed to a presence channel.
    pub(super) fn members_came(
        &mut self,
        channel: ChannelId,
        members: impl IntoIterator<Item = (ClientId, Arc<Member>)>,
        out: &mut Actions,
    ) {
        let mut notifications = Notifications::default();
        for (client, member) in members {
            self.add_member(channel, client, member, &mut notifications);
        }
        let work = self.notify_subscribers(channel, notifications, out);
        self.pusher.scheduler.spend(self.router.scribe.now, work);
    }

    /// A client of any shard has left a presence channel.
    pub(super) fn member_went(&mut self, channel: ChannelId, client: ClientId, out: &mut Actions) {
        let Some(room) = self.pusher.rooms.get_mut(&channel) else { return };
        if room.crowd.has_client(client) && room.departures.insert(client) && room.departures.len() == 1 {
            self.schedule(Task::Depart(channel), out);
        }
    }

    /// Runs [`Task::Depart`]. Returns the work done.
    pub(super) fn remove_members(&mut self, channel: ChannelId, out: &mut Actions) -> Option<usize> {
        let subscribers = self.subscriber_count(channel);
        let room = self.pusher.rooms.get_mut(&channel)?;
        let (mut notifications, mut removed) = (Notifications::default(), 0);
        while removed < REMOVE_BATCH_MAX
            && notifications.frames.len() * subscribers < BATCH_BYTES_MAX
            && let Some(client) = room.departures.pop_first()
        {
            removed += 1;
            if let Some(gone) = room.crowd.leave(client) {
                notifications.push(Told::Removed(&room.name, &gone));
            }
        }
        if !room.departures.is_empty() {
            self.defer(Task::Depart(channel));
        }
        Some(removed + self.notify_subscribers(channel, notifications, out))
    }

    /// Runs [`Task::Admit`]. Returns the work done.
    pub(super) fn admit_members(&mut self, channel: ChannelId, out: &mut Actions) -> Option<usize> {
        self.sync_room(channel, out);
        let room = self.pusher.rooms.get_mut(&channel).filter(|room| matches!(room.roll, Roll::Known))?;
        let free = MEMBERS_MAX.saturating_sub(room.crowd.client_count() - room.departures.len());
        let size = (BATCH_BYTES_MAX / (room.crowd.text_bytes() + 1)).clamp(1, ADMIT_BATCH_MAX);
        let (mut admitted, mut refused) = (Vec::new(), Vec::new());
        for (serial, wants) in std::iter::from_fn(|| room.waiting.pop_first()).take(size) {
            let speaker = self.pusher.speakers.get(&serial).filter(|_| wants && admitted.len() < free);
            match speaker.and_then(|speaker| Some((speaker, speaker.seats.get(&room.name)?.member.clone()?))) {
                Some((speaker, member)) => admitted.push((speaker.client, speaker.receiver(), member)),
                None => refused.push((serial, wants)),
            }
        }
        let (slot, name) = (room.slot, room.name.clone());
        room.is_admitting = !room.waiting.is_empty();
        if room.is_admitting {
            self.defer(Task::Admit(channel));
        }
        let mut work = refused.len();
        if !admitted.is_empty() {
            self.turn_to_home(channel, out);
            let mut notifications = Notifications::default();
            for (client, _, member) in &admitted {
                self.add_member(channel, *client, Arc::clone(member), &mut notifications);
            }
            work += self.notify_subscribers(channel, notifications, out);
            for (client, receiver, member) in &admitted {
                self.router.flush(out);
                self.router.roster.seat(slot, client.serial, *receiver);
                self.say_who_came(channel, *client, &member.user, out);
                self.whisper(channel, *client, &Whisper::Joined(Arc::clone(member)), out);
            }
            work += self.send_member_list(channel, admitted.iter().map(|(client, ..)| client.serial), out).unwrap_or(0);
        }
        for (serial, wants) in refused {
            self.abandon_subscription(channel, out);
            if wants && self.remove_seat(serial, &name).is_some() {
                let why = format!("The presence channel is full. The limit is {MEMBERS_MAX} connections.");
                self.tell_speaker(serial, Told::Refused(&name, "LimitReached", &why, 429), out);
            }
        }
        Some(work)
    }

    /// Confirms the subscriptions of new members. Returns the work done.
    fn send_member_list(
        &mut self,
        channel: ChannelId,
        serials: impl Iterator<Item = u64>,
        out: &mut Actions,
    ) -> Option<usize> {
        let room = self.pusher.rooms.get(&channel)?;
        let list = text_frame(&Told::Joined(&room.name, &room.crowd).write());
        let (mut work, has_cache) = (room.crowd.user_count(), is_cached(&room.name));
        for serial in serials {
            work += self.broadcast_work() + list.len() / BYTES_PER_WORK;
            self.tell_own_frames(serial, &list, out);
            if has_cache {
                self.tell_last_event(serial, channel, out);
            }
        }
        Some(work)
    }
}
