//! Presence (which users are subscribed to a channel) and occupancy (which source channels of a feed are in use, and by whom).
//!
//! A subscription with a user is a *member* of its channel from its activation to its end. A *watcher* is a subscription that receives
//! the member list and then its changes. `Sender` is the handle of a subscription, also of one that never publishes.
//! Pusher's presence channels are handled in `ephemeral` instead.

use std::net::IpAddr;

use crate::auth::grant::Grant;
use crate::auth::identity::Identity;
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::presence::PresencePart;
use crate::broker::router::Sender;
use crate::context::Cx;
use crate::model::occupancy::Row;

impl Broker {
    /// Updates the member list and the feeds after a subscriber has presented its first JWT, or a new one.
    pub(crate) fn refresh_presence(&mut self, cx: &mut Cx, sender: &Sender, identity: &Identity) {
        let bus = &mut self.shared.bus(cx);
        self.session.presence.join(bus, sender, identity);
        if !self.session.feeds.is_empty() {
            self.session.feeds.add_subscriber(bus, sender, Some(identity));
        }
    }

    /// Makes a subscriber a watcher. `Notification::PresenceReady` follows if its channel has presence.
    pub(crate) fn watch_presence(&mut self, cx: &mut Cx, tag: Tag, sender: &Sender) {
        self.session.presence.watch(&mut self.shared.bus(cx), tag, sender);
    }

    /// Returns the next part of the presence data that a watcher must catch up on. Call this until it returns `None`. From then on the
    /// watcher receives `Notification::PresenceChanged`.
    pub(crate) fn next_presence_part(&mut self, sender: &Sender) -> Option<PresencePart> {
        self.session.presence.next_part(sender)
    }

    /// Stops sending changes to a slow watcher. If this returns true, the watcher must catch up with [`Broker::next_presence_part`].
    pub(crate) fn pause_presence(&mut self, sender: &Sender) -> bool {
        self.session.presence.pause(sender)
    }

    /// Records which user or address makes the presence or occupancy query `key`, so that reads from Redis are shared fairly between
    /// clients. Call [`Broker::end_list`] afterwards.
    pub(crate) fn begin_list(&mut self, cx: &mut Cx, key: Key, grant: &Grant, from: IpAddr) {
        quotas::add_request(&mut self.shared.bus(cx), key.0, grant, from);
    }

    /// Ends a query of presence or occupancy. No notification follows.
    pub(crate) fn end_list(&mut self, cx: &mut Cx, key: Key) {
        self.cancel(key);
        quotas::remove_client(&mut self.shared.bus(cx), key.0);
    }

    /// Lists up to `limit` users of a channel, starting after the user `after`. `Notification::PresencePage` follows. `tag.key` must come
    /// from [`Broker::next_key`].
    pub(crate) fn query_presence(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, after: Option<String>, limit: usize) {
        debug_assert!(grant.permissions().receive, "the grant was not requested for reading");
        self.record_query(cx, grant.channel());
        self.session.presence.query(&mut self.shared.bus(cx), tag, grant.channel(), after, limit);
    }

    /// Lists up to `limit` rows of a feed's occupancy, each a source channel or a user on one. `Notification::Occupancy` follows. `tag.key`
    /// must come from [`Broker::next_key`].
    pub(crate) fn query_occupancy(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, after: Option<Row>, limit: usize) {
        debug_assert!(grant.permissions().receive, "the grant was not requested for reading");
        self.session.feeds.list(&mut self.shared.bus(cx), tag, grant.channel(), after, limit);
    }
}
