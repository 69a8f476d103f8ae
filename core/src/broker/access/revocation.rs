//! Connections that use a scoped token, indexed for revocation and expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::auth::grant::Grant;
use crate::auth::tokens::ScopedTokenId;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, BrokerEvent, Key, Notification, Tag};
use crate::broker::bus::{Bus, Common, Timer};

#[derive(Debug, Default)]
struct Users {
    conns: BTreeSet<ConnId>,
    /// Subscriptions that end with the token, while their connections stay open.
    subscriptions: BTreeMap<Key, AdapterId>,
    expiry: Option<Time>,
    has_ended: bool,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct TokenUsers {
    by_token: BTreeMap<(ChannelId, ScopedTokenId), Users>,
    by_conn: BTreeMap<ConnId, (ChannelId, ScopedTokenId)>,
    by_subscription: BTreeMap<Key, (ChannelId, ScopedTokenId)>,
}

impl TokenUsers {
    /// Reports [`BrokerEvent::TokenEnded`] for the connection when the grant's token ends, or at once if it has.
    #[inline]
    pub(in crate::broker) fn watch(&mut self, bus: &mut Bus, conn: ConnId, grant: &Grant) {
        if let Some(token) = grant.token() {
            self.by_conn.insert(conn, (grant.channel(), token));
            self.by_token.entry((grant.channel(), token)).or_default().conns.insert(conn);
            self.arm(bus, grant.channel(), token);
        }
    }

    /// The token that a connection uses, if its end has been reported.
    pub(in crate::broker) fn ended_token_of(&self, conn: ConnId) -> Option<(ChannelId, ScopedTokenId)> {
        self.by_conn.get(&conn).copied().filter(|token| self.by_token.get(token).is_some_and(|users| users.has_ended))
    }

    pub(in crate::broker) fn unwatch(&mut self, common: &mut Common, conn: ConnId) {
        if self.by_conn.is_empty() {
            return;
        }
        if let Some((channel, token)) = self.by_conn.remove(&conn)
            && let Some(users) = self.by_token.get_mut(&(channel, token))
            && users.conns.remove(&conn)
        {
            self.remove_if_unused(common, channel, token);
        }
    }

    /// Like [`TokenUsers::watch`], with [`Notification::TokenEnded`] for one subscription.
    pub(in crate::broker) fn watch_subscription(&mut self, bus: &mut Bus, tag: Tag, grant: &Grant) {
        if let Some(token) = grant.token() {
            self.by_subscription.insert(tag.key, (grant.channel(), token));
            self.by_token.entry((grant.channel(), token)).or_default().subscriptions.insert(tag.key, tag.adapter);
            self.arm(bus, grant.channel(), token);
        }
    }

    pub(in crate::broker) fn unwatch_subscription(&mut self, bus: &mut Bus, key: Key) {
        if let Some((channel, token)) = self.by_subscription.remove(&key)
            && let Some(users) = self.by_token.get_mut(&(channel, token))
        {
            users.subscriptions.remove(&key);
            self.remove_if_unused(bus.common, channel, token);
        }
    }

    fn remove_if_unused(&mut self, common: &mut Common, channel: ChannelId, token: ScopedTokenId) {
        if let Some(users) = self.by_token.get_mut(&(channel, token))
            && users.conns.is_empty()
            && users.subscriptions.is_empty()
        {
            common.set_timer(&mut users.expiry, Timer::Token(channel, token), None);
            self.by_token.remove(&(channel, token));
        }
    }

    fn arm(&mut self, bus: &mut Bus, channel: ChannelId, token: ScopedTokenId) {
        let (now, millis) = (bus.now, bus.millis());
        let at = match bus.catalogue.scoped_tokens().get(channel, token) {
            Some(token) => token.until.map(|until| now + Duration::from_millis(until.saturating_sub(millis))),
            None => Some(now),
        };
        if let Some(users) = self.by_token.get_mut(&(channel, token)) {
            bus.set_timer(&mut users.expiry, Timer::Token(channel, token), at);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, channel: ChannelId, token: ScopedTokenId) {
        if let Some(users) = self.by_token.get_mut(&(channel, token)) {
            users.expiry = None;
        }
        match bus.catalogue.scoped_tokens().get(channel, token) {
            // The wall clock has been set back.
            Some(known) if !known.has_expired(bus.millis()) => self.arm(bus, channel, token),
            _ => _ = self.end(bus, channel, token),
        }
    }

    /// Returns whether the token is in use on this shard.
    pub(in crate::broker) fn end(&mut self, bus: &mut Bus, channel: ChannelId, token: ScopedTokenId) -> bool {
        let Some(users) = self.by_token.get_mut(&(channel, token)) else { return false };
        users.has_ended = true;
        for conn in &users.conns {
            bus.emit(BrokerEvent::TokenEnded(*conn));
        }
        for (&key, &adapter) in &users.subscriptions {
            bus.notify(Tag { adapter, key }, Notification::TokenEnded);
        }
        true
    }
}
