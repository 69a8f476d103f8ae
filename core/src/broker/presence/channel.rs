//! The presence state of one channel on a shard that has members or watchers.

use std::collections::BTreeSet;

use super::own::OwnMembers;
use super::users::Users;
use super::watchers::Watchers;
use crate::base::id::{ChannelId, ClientId, Life};
use crate::broker::bus::Bus;
use crate::broker::interface::{Key, Notification, PresenceUpdate, ShardAddr, Tag};
use crate::broker::member_list::{MEMBERS_MAX, batch_work};
use crate::client_memory::Charge;
use crate::model::presence::{Attendee, PresencePart};
use crate::peer_message::presence::{MembersRequest, MembersResponse, PAGE_MEMBERS_MAX, Position, PresenceUnicast};

/// Approximate memory of a channel's state on one shard, apart from its members. Most of it is the first node of each map.
const CHANNEL_BYTES: usize = 2 << 10;
/// The work of adding a client to the list or removing one.
const MEMBER_WORK: usize = 2;
/// The number of members that are scanned per unit of work.
const SCANNED_PER_WORK: usize = 16;

#[derive(Debug)]
pub(super) struct PresenceChannel {
    id: ChannelId,
    own: OwnMembers,
    users: Users,
    watchers: Watchers,
    /// The request id of the presence sync. A response with another id is for an earlier state of this channel.
    sync_id: u64,
    /// The shards that have not responded to the sync yet. Their broadcasts are ignored, because the response is newer.
    unheard: BTreeSet<ShardAddr>,
    /// Whether a task to apply changes is pending.
    is_scheduled: bool,
    _charge: Charge,
}

impl PresenceChannel {
    /// Asks the other `shards` for their members. They must already know of this shard's interest in the channel.
    pub(super) fn open(bus: &mut Bus, id: ChannelId, shards: Vec<ShardAddr>) -> Self {
        let mut users = Users::default();
        let others = users.list_mut().start_sync(shards.into_iter(), bus.addr());
        users.list_mut().complete_sync();
        let mut charge = bus.env.memory.empty_charge();
        charge.resize(CHANNEL_BYTES);
        let channel = PresenceChannel {
            id,
            own: OwnMembers::new(bus.env.memory.empty_charge()),
            users,
            watchers: Watchers::default(),
            sync_id: bus.next_client().serial,
            unheard: others.iter().copied().collect(),
            is_scheduled: false,
            _charge: charge,
        };
        others.into_iter().for_each(|shard| channel.request_members(bus, shard, Position::default()));
        channel
    }

    pub(super) fn is_unused(&self) -> bool {
        self.own.is_empty() && self.watchers.is_empty()
    }

    pub(super) fn connection_count(&self) -> usize {
        self.users.connection_count()
    }

    pub(super) fn is_full(&self) -> bool {
        self.connection_count() >= MEMBERS_MAX
    }

    // The presence sync. It is pulled page by page, so that the shard serves its sockets in between.

    pub(super) fn sync_id(&self) -> u64 {
        self.sync_id
    }

    fn request_members(&self, bus: &mut Bus, to: ShardAddr, after: Position) {
        let request = MembersRequest { id: self.sync_id, channel: self.id, after, limit: PAGE_MEMBERS_MAX };
        bus.unicast(None, to, PresenceUnicast::Request(request));
    }

    pub(super) fn own_member(&self, key: Key) -> Option<&Attendee> {
        self.own.get(key)
    }

    pub(super) fn own_members(&self, after: &Position, limit: usize) -> (Vec<(u64, Attendee)>, bool) {
        self.own.page(after, limit)
    }

    pub(super) fn on_sync_response(&mut self, bus: &mut Bus, from: ShardAddr, response: MembersResponse) {
        self.unheard.remove(&from);
        if self.unheard.is_empty() {
            // An empty B-tree keeps its last node until it is cleared.
            self.unheard.clear();
        }
        match response.next() {
            Some(after) => self.request_members(bus, from, after),
            None => self.users.list_mut().mark_synced(from),
        }
        for (serial, attendee) in response.members {
            self.users.join(ClientId { life: from.0, shard: from.1, serial }, attendee);
        }
    }

    // Members.

    pub(super) fn join_here(&mut self, client: ClientId, attendee: Attendee) {
        self.own.insert(Key::of(client), attendee.clone());
        self.users.join(client, attendee);
    }

    pub(super) fn on_joined(&mut self, client: ClientId, attendee: Attendee) {
        if !self.unheard.contains(&(client.life, client.shard)) {
            self.users.join(client, attendee);
        }
    }

    /// Ends a subscription of this shard. Returns whether it was a member, in which case [`Self::on_left`] must follow.
    pub(super) fn unsubscribe(&mut self, key: Key) -> bool {
        self.watchers.remove(key);
        self.own.remove(key)
    }

    /// Returns whether the client lingers.
    pub(super) fn on_left(&mut self, client: ClientId) -> bool {
        self.users.leave(client)
    }

    pub(super) fn stop_lingering(&mut self, client: ClientId) {
        self.users.stop_lingering(client);
    }

    /// Returns the work done.
    pub(super) fn end_nodes(&mut self, has_ended: impl Fn(Life) -> bool) -> usize {
        self.users.end_nodes(has_ended);
        self.users.shown().client_count() / SCANNED_PER_WORK
    }

    /// Returns whether to schedule a call of [`Self::apply`].
    pub(super) fn schedule(&mut self) -> bool {
        let has_work = self.users.has_pending_changes() || !self.users.list().is_complete();
        has_work && !std::mem::replace(&mut self.is_scheduled, true)
    }

    /// Applies one batch of changes and notifies the watchers. Returns the work done, and whether to call it again.
    pub(super) fn apply(&mut self, bus: &mut Bus) -> (usize, bool) {
        let recipients = self.watchers.live_count();
        let batch = self.users.apply(recipients);
        let mut work = batch.members() * MEMBER_WORK + batch_work(batch.changes.len(), batch.bytes, recipients);
        if !batch.changes.is_empty() {
            for (adapter, recipients) in self.watchers.record(&batch.changes, self.users.shown().user_count()) {
                let update = PresenceUpdate { channel: self.id, changes: batch.changes.clone(), recipients };
                bus.notify(Tag { adapter, key: Key(0) }, Notification::PresenceChanged(Box::new(update)));
            }
        }
        self.is_scheduled = self.users.has_pending_changes();
        let here = bus.addr();
        let is_synced = !self.is_scheduled && self.users.list_mut().complete_sync();
        let ready = match is_synced {
            true => self.watchers.waiting(),
            false => batch.arrived.into_iter().filter(|it| (it.life, it.shard) == here).map(Key::of).collect(),
        };
        work += ready.len();
        ready.into_iter().for_each(|key| self.notify_if_ready(bus, key));
        (work, self.is_scheduled)
    }

    // Watchers.

    pub(super) fn watch(&mut self, bus: &mut Bus, key: Key, tag: Tag) {
        self.watchers.add(key, tag);
        self.notify_if_ready(bus, key);
    }

    /// A watcher may read the list once that is complete and contains the watcher's own user.
    fn notify_if_ready(&mut self, bus: &mut Bus, key: Key) {
        if self.users.list().is_complete()
            && !self.users.is_arriving(bus.client(key))
            && let Some(tag) = self.watchers.start_reading(key)
        {
            bus.notify(tag, Notification::PresenceReady);
        }
    }

    pub(super) fn next_part(&mut self, key: Key) -> Option<PresencePart> {
        self.watchers.next_part(key, self.users.shown())
    }

    pub(super) fn pause(&mut self, key: Key) -> bool {
        self.watchers.pause(key)
    }
}
