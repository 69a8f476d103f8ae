//! Authenticates users, and ends their connections when a token expires or is revoked.

use std::sync::Arc;

use crate::auth::grant::{Denied, Grant, Intent};
use crate::auth::identity::Identity;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::access::rights::Hold;
use crate::broker::bus::interface::Tag;
use crate::broker::router::Sender;
use crate::context::Cx;
use crate::model::name::{ChannelName, ChannelRef};
use crate::users::authenticator::{Authenticator, Current};
use crate::users::namespaces::Namespaces;
use crate::users::{Access, Authorizer, Principal, authorization};

impl Broker {
    pub(crate) fn namespaces(&self) -> &Namespaces {
        &self.settings.namespaces
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.settings.authenticator
    }

    /// What decides whether a token is valid now.
    pub(crate) fn current(&self) -> Current<'_> {
        self.shared.current()
    }

    #[inline]
    pub(crate) fn authorizer(&mut self) -> Authorizer<'_> {
        Authorizer::new(
            &mut self.settings.authenticator,
            &self.settings.namespaces,
            self.clients.rights.cache(),
            self.shared.current(),
        )
    }

    /// After `TokenError::KeysPending`. `Notification::VerifyToken` follows within five seconds.
    pub(crate) fn await_keys(&mut self, cx: &mut Cx, tag: Tag) {
        let until = self.settings.authenticator.wait_for_keys(cx.now, cx.out);
        self.requests.key_waiters.add(&mut self.shared.bus(cx), tag, until);
    }

    /// Whether [`Broker::deferred_cost`] can return anything.
    #[inline]
    pub(crate) fn defers_verifications(&self, now: Time) -> bool {
        self.settings.authenticator.is_busy(now) && self.requests.key_waiters.may_defer()
    }

    /// Returns the cost of verifying a token if this iteration of the event loop has no time left for it. The caller must then call
    /// [`Broker::defer_verification`].
    pub(crate) fn deferred_cost(&self, now: Time, token: &str) -> Option<usize> {
        self.settings.authenticator.deferred_cost(token, now).filter(|_| self.requests.key_waiters.may_defer())
    }

    /// `Notification::VerifyToken` follows in a later iteration.
    pub(crate) fn defer_verification(&mut self, cx: &mut Cx, tag: Tag, cost: usize) {
        self.requests.key_waiters.defer(&mut self.shared.bus(cx), tag, cost);
    }

    pub(crate) fn authorize_as(
        &self,
        principal: &Principal,
        channel: &ChannelRef,
        intent: Intent,
    ) -> Result<Access, Denied> {
        let current = self.shared.current();
        let access = authorization::authorize(
            &self.settings.namespaces,
            current,
            principal,
            channel,
            intent,
            |identity, name| self.clients.rights.cache().get(current.now, identity, name),
        );
        match (&access, channel) {
            (Ok(Access::Granted(grant)), ChannelRef::Name(name)) if self.is_fenced(grant.channel()) => {
                Ok(Access::Create(name.clone()))
            }
            _ => access,
        }
    }

    /// The channel of a single-channel client. `None` if its access comes from another token than its JWT.
    pub(crate) fn channel_by_rights(&self, sender: &Sender) -> Option<&ChannelName> {
        self.catalogue().name_of(sender.channel).filter(|_| self.rests_on_jwt(sender.conn))
    }

    /// Whether a connection's access to the channel that it was opened for comes from its JWT, and not from another token.
    pub(crate) fn rests_on_jwt(&self, conn: ConnId) -> bool {
        self.clients.users.needs(conn).is_some()
    }

    /// Reports `BrokerEvent::IdentityEnded` when the JWT expires or is revoked. It replaces the connection's earlier one, and
    /// applies until [`Broker::unwatch_token`].
    pub(crate) fn watch_user(&mut self, cx: &mut Cx, conn: ConnId, identity: &Arc<Identity>) {
        quotas::add_user(&mut self.shared.bus(cx), conn, identity.user());
        let needs = self.clients.users.needs(conn);
        self.clients.users.watch(&mut self.shared.bus(cx), conn, identity, needs);
    }

    #[inline]
    pub(crate) fn identity_of(&self, conn: ConnId) -> Option<&Arc<Identity>> {
        self.clients.users.identity(conn)
    }

    /// The connections of a user on this shard, including those with a pending request.
    pub(crate) fn connections_of(&self, user: &Arc<str>) -> Vec<ConnId> {
        self.clients.users.of(user).collect()
    }

    /// Reports `BrokerEvent::TokenEnded` for a pending request when its token ends.
    pub(crate) fn watch_token(&mut self, cx: &mut Cx, conn: ConnId, grant: &Grant) {
        let bus = &mut self.shared.bus(cx);
        self.clients.token_users.watch(bus, conn, grant);
        self.clients.users.watch_grant(bus, conn, grant);
        if let Some(hold) = Hold::of(grant, bus.catalogue) {
            self.clients.rights.holds_mut().insert(conn.into(), hold);
        }
    }

    /// Returns whether a connection's scoped token was revoked (true) or has expired (false). `None` if it has none that has ended.
    pub(crate) fn is_token_revoked(&self, conn: ConnId) -> Option<bool> {
        let (channel, id) = self.clients.token_users.ended_token_of(conn)?;
        Some(self.catalogue().scoped_tokens().get(channel, id).is_none())
    }

    pub(crate) fn unwatch_token(&mut self, conn: ConnId) {
        self.clients.token_users.unwatch(&mut self.shared.common, conn);
        self.clients.users.unwatch(&mut self.shared.common, conn);
        self.clients.rights.holds_mut().remove(conn, None);
        quotas::remove_user(&mut self.shared.common, conn);
    }
}
