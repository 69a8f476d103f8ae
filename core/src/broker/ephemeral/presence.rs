//! Presence on ephemeral channels (Pusher's presence channels), where the confirmation of a subscription contains the whole member list.
//!
//! A wave of subscriptions therefore costs the square of the channel's size. Clients are admitted in batches, which share one buffer
//! of notifications and one list. See [`MemberList`](crate::broker::presence::member_list::MemberList) for how shards agree on the members.

use std::sync::Arc;

use bytes::BytesMut;

use super::{EphemeralChannel, EphemeralChannels, Task, Waiting, broadcast_work, deliver_here, send_frames};
use crate::base::id::{ChannelId, ClientId};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, Notification, ShardAddr, Tag};
use crate::broker::directory::known_route;
use crate::broker::directory::shards_in;
use crate::broker::presence::member_list::{BATCH_BYTES_MAX, BYTES_PER_WORK, MEMBERS_MAX, batch_has_room, batch_work};
use crate::codec::frame;
use crate::codec::frame::{OpCode, text_frame};
use crate::model::presence::Member;
use crate::peer_message::ephemeral::{EphemeralBroadcast, EphemeralUnicast};

/// The most clients that are added in one batch.
const ADMIT_BATCH_MAX: usize = 32;
/// The request id of a *presence sync*, in which a shard fetches the other shards' members. Adapters' queries use other ids.
pub(super) const SYNC_TICKET: u64 = 0;

/// Encoded notifications about the users of one channel.
#[derive(Default)]
struct Changes {
    frames: BytesMut,
    count: usize,
}

impl Changes {
    fn push(&mut self, text: Option<Vec<u8>>) {
        if let Some(text) = text {
            frame::encode(&mut self.frames, OpCode::Text, &text);
            self.count += 1;
        }
    }
}

impl EphemeralChannel {
    fn add_member(&mut self, client: ClientId, member: Arc<Member>, has_subscribers: bool, changes: &mut Changes) {
        // A client that subscribes again before its departure was processed leaves first.
        if self.list.has_departed(client) {
            self.remove_member(client, changes);
        }
        let added = self.list.add(client, member).filter(|_| has_subscribers);
        changes.push(added.zip(self.encoding).map(|(user, encoding)| encoding.user_added(&self.name, &user)));
    }

    fn remove_member(&mut self, client: ClientId, changes: &mut Changes) {
        let removed = self.list.remove(client);
        changes.push(removed.zip(self.encoding).map(|(user, encoding)| encoding.user_removed(&self.name, &user)));
    }

    /// Sends notifications to the subscribers on this shard. Returns the work done.
    fn notify(&mut self, bus: &mut Bus, channel: ChannelId, changes: Changes) -> usize {
        self.update_charge();
        let Changes { frames, count } = changes;
        let work = batch_work(count, frames.len(), bus.subscriber_count(channel));
        if count > 0 {
            deliver_here(bus, channel, bus.client(Key(0)), &frames.freeze());
        }
        work
    }
}

impl EphemeralChannels {
    /// Asks the other shards that may have subscribers for their members.
    pub(super) fn start_sync(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(ephemeral) = self.channels.get_mut(&channel) else { return };
        let route = known_route(bus, channel).unwrap_or_default();
        let others = ephemeral.list.start_sync(shards_in(bus, &route).into_iter(), bus.addr());
        self.scheduler.spend(bus.now, others.len() * broadcast_work(bus));
        for shard in others {
            bus.unicast(None, shard, EphemeralUnicast::QueryMembers(SYNC_TICKET, channel));
        }
        if ephemeral.complete_sync() {
            self.schedule(bus, Task::Admit(channel));
        }
    }

    pub(super) fn send_members(&self, bus: &mut Bus, to: ShardAddr, ticket: u64, channel: ChannelId) {
        let mut rest =
            self.get(channel).map(|ephemeral| ephemeral.members_on(bus.addr())).unwrap_or_default().into_iter();
        loop {
            let part = rest.by_ref().take(bus.list_max()).collect();
            bus.unicast(None, to, EphemeralUnicast::Who(ticket, channel, rest.len() > 0, part));
            if rest.len() == 0 {
                return;
            }
        }
    }

    pub(super) fn on_sync_response(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        channel: ChannelId,
        more: bool,
        members: Vec<(ClientId, Arc<Member>)>,
    ) {
        self.on_members_joined(bus, channel, members);
        if let Some(ephemeral) = self.channels.get_mut(&channel).filter(|_| !more) {
            ephemeral.list.mark_synced(from);
            if ephemeral.complete_sync() {
                self.schedule(bus, Task::Admit(channel));
            }
        }
    }

    /// Clients of another shard have subscribed.
    pub(super) fn on_members_joined(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        members: impl IntoIterator<Item = (ClientId, Arc<Member>)>,
    ) {
        let Some(ephemeral) = self.channels.get_mut(&channel) else { return };
        let (mut changes, has_subscribers) = (Changes::default(), bus.subscriber_count(channel) > 0);
        for (client, member) in members {
            ephemeral.add_member(client, member, has_subscribers, &mut changes);
        }
        self.scheduler.spend(bus.now, ephemeral.notify(bus, channel, changes));
    }

    /// A client of any shard has unsubscribed.
    pub(super) fn on_member_left(&mut self, bus: &mut Bus, channel: ChannelId, client: ClientId) {
        let Some(ephemeral) = self.channels.get_mut(&channel) else { return };
        if ephemeral.list.depart(client) && ephemeral.list.departure_count() == 1 {
            self.schedule(bus, Task::Depart(channel));
        }
    }

    /// Runs [`Task::Depart`]. Returns the work done.
    pub(super) fn remove_members(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<usize> {
        let (ephemeral, subscribers) = (self.channels.get_mut(&channel)?, bus.subscriber_count(channel));
        let (mut changes, mut removed) = (Changes::default(), 0);
        while batch_has_room(removed, changes.frames.len(), subscribers)
            && let Some(client) = ephemeral.list.next_departure()
        {
            removed += 1;
            ephemeral.remove_member(client, &mut changes);
        }
        let work = removed + ephemeral.notify(bus, channel, changes);
        if ephemeral.list.departure_count() > 0 {
            self.defer(bus, Task::Depart(channel));
        }
        Some(work)
    }

    /// Runs [`Task::Admit`]. Returns the work done.
    pub(super) fn admit_members(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<usize> {
        self.apply_membership(bus, channel);
        let ephemeral = self.channels.get_mut(&channel).filter(|ephemeral| ephemeral.list.is_complete())?;
        let free = MEMBERS_MAX.saturating_sub(ephemeral.list.present_count());
        let size =
            (BATCH_BYTES_MAX / (ephemeral.list.members().text_bytes() + 1)).clamp(1, bus.scaled(ADMIT_BATCH_MAX));
        let mut admitted = Vec::new();
        let mut released = 0;
        for (key, waiting) in std::iter::from_fn(|| ephemeral.waiting.pop_first()).take(size) {
            match waiting.and_then(|waiting| Some((waiting.member.clone()?, waiting))) {
                Some(new) if admitted.len() < free => admitted.push(new),
                Some((_, waiting)) => {
                    bus.notify(
                        Tag { adapter: waiting.adapter, key },
                        Notification::PresenceFull(ephemeral.name.clone()),
                    );
                    released += 1;
                }
                None => released += 1,
            }
        }
        ephemeral.is_admitting = !ephemeral.waiting.is_empty();
        if ephemeral.is_admitting {
            self.defer(bus, Task::Admit(channel));
        }
        let work = if admitted.is_empty() { 0 } else { self.add_subscribers(bus, channel, &admitted).unwrap_or(0) };
        for _ in 0..released {
            self.release(bus, channel);
        }
        Some(work + released)
    }

    /// Announces new members, subscribes them, and sends them the list. Returns the work done.
    fn add_subscribers(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        admitted: &[(Arc<Member>, Waiting)],
    ) -> Option<usize> {
        self.report_to_owner(bus, channel);
        let ephemeral = self.channels.get_mut(&channel)?;
        let (mut changes, has_subscribers) = (Changes::default(), bus.subscriber_count(channel) > 0);
        for (member, waiting) in admitted {
            ephemeral.add_member(waiting.client, Arc::clone(member), has_subscribers, &mut changes);
        }
        let mut work = ephemeral.notify(bus, channel, changes) + ephemeral.user_count();
        let list = ephemeral
            .encoding
            .map(|encoding| text_frame(&encoding.subscribed(&ephemeral.name, Some(ephemeral.list.members()))));
        let slot = ephemeral.slot;
        for (member, waiting) in admitted {
            let client = waiting.client;
            bus.flush();
            bus.router.table.activate(slot, client.serial, waiting.sink.receiver());
            self.send_to_owner(bus, channel, || EphemeralUnicast::Came(channel, false, client, member.user.clone()));
            bus.broadcast(None, channel, client, EphemeralBroadcast::Joined(Arc::clone(member)));
            if let Some(list) = &list {
                work += broadcast_work(bus) + list.len() / BYTES_PER_WORK;
                send_frames(bus, waiting, list);
            }
            bus.notify(Tag { adapter: waiting.adapter, key: Key::of(client) }, Notification::Subscribed(channel));
        }
        Some(work)
    }
}
