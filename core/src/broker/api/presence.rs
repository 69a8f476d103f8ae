//! Presence on channels of the catalogue. A subscription with a user is a member from its activation to its end.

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
    /// A subscriber has a new token, or its first.
    pub(crate) fn refresh_presence(&mut self, cx: &mut Cx, sender: &Sender, identity: &Identity) {
        let bus = &mut self.shared.bus(cx);
        self.session.presence.join(bus, sender, identity);
        if !self.session.feeds.is_empty() {
            self.session.feeds.add_subscriber(bus, sender, Some(identity));
        }
    }

    /// `Notification::PresenceReady` follows if the subscriber's channel has presence.
    pub(crate) fn watch_presence(&mut self, cx: &mut Cx, tag: Tag, sender: &Sender) {
        self.session.presence.watch(&mut self.shared.bus(cx), tag, sender);
    }

    /// Call this until it returns `None`. From then on the watcher is a recipient of `Notification::PresenceChanged`.
    pub(crate) fn next_presence_part(&mut self, sender: &Sender) -> Option<PresencePart> {
        self.session.presence.next_part(sender)
    }

    /// Stops the changes for a slow watcher. If this returns true, it continues with [`Broker::next_presence_part`].
    pub(crate) fn pause_presence(&mut self, sender: &Sender) -> bool {
        self.session.presence.pause(sender)
    }

    /// Makes the query with this key take turns with other clients' reads of the engine. Call [`Broker::end_list`] afterwards.
    pub(crate) fn begin_list(&mut self, cx: &mut Cx, key: Key, grant: &Grant, from: IpAddr) {
        quotas::add_request(&mut self.shared.bus(cx), key.0, grant, from);
    }

    /// Ends a query of presence or occupancy. No notification follows.
    pub(crate) fn end_list(&mut self, cx: &mut Cx, key: Key) {
        self.cancel(key);
        quotas::remove_client(&mut self.shared.bus(cx), key.0);
    }

    /// `Notification::PresencePage` follows with up to `limit` users after the given one. The key is from [`Broker::next_key`].
    pub(crate) fn query_presence(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, after: Option<String>, limit: usize) {
        debug_assert!(grant.permissions().receive, "the grant was not requested for reading");
        self.record_query(cx, grant.channel());
        self.session.presence.query(&mut self.shared.bus(cx), tag, grant.channel(), after, limit);
    }

    /// `Notification::Occupancy` follows with up to `limit` rows of a feed. The key is from [`Broker::next_key`].
    pub(crate) fn query_occupancy(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, after: Option<Row>, limit: usize) {
        debug_assert!(grant.permissions().receive, "the grant was not requested for reading");
        self.session.feeds.list(&mut self.shared.bus(cx), tag, grant.channel(), after, limit);
    }
}
