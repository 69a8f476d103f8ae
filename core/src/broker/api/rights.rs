//! Authorization by the application's HTTP backend (`authorize` in a namespace): asks it for a user's rights, and rechecks them.
//!
//! A `Hold` is the backend's response on which a client's access depends. A *recheck* asks the backend again about the holds, and ends
//! the clients that have lost their rights. A connection's *own client* is the one it was opened for, not a subscription added later.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::auth::backend_response::{BackendError, BackendResponses, Scope};
use crate::auth::grant::{Denied, Intent};
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::Broker;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::{Key, Tag};
use crate::context::Cx;
use crate::model::name::{ChannelName, ChannelRef};
use crate::users::authorization::{self, Decision};
use crate::users::{Access, Principal};

impl Broker {
    /// Asks the backend about these channels, after [`Denied::Unanswered`]. `Notification::BackendResponded` follows within eight seconds.
    pub(crate) fn ask_backend(
        &mut self,
        cx: &mut Cx,
        tag: Tag,
        identity: &Arc<Identity>,
        channels: impl IntoIterator<Item = ChannelName>,
    ) {
        self.clients.rights.ask(&mut self.shared.bus(cx), tag, identity, channels.into_iter().collect());
    }

    /// Makes authorization prefer these responses to cached ones, until this is called with `None`.
    pub(crate) fn use_responses(&mut self, responses: Option<Arc<BackendResponses>>) {
        self.clients.rights.use_responses(responses);
    }

    pub(crate) fn responses_in_use(&self) -> Option<Arc<BackendResponses>> {
        self.clients.rights.cache().current().cloned()
    }

    /// Whether the backend decides if a user may do this.
    pub(crate) fn needs_backend(&self, identity: &Identity, channel: &ChannelName, intent: Intent) -> bool {
        authorization::decide(&self.settings.namespaces, Some(identity), channel, intent, |_, _| None).is_err()
    }

    /// Before a connection switches to a new JWT: returns the channels to ask the backend about, or none if all needed responses are
    /// cached.
    pub(crate) fn channels_to_ask(
        &self,
        identity: &Identity,
        in_use: Vec<(ChannelName, Intent)>,
    ) -> Result<BTreeSet<ChannelName>, BackendError> {
        let needed = in_use.into_iter().filter(|(channel, intent)| self.needs_backend(identity, channel, *intent));
        let needed: BTreeSet<ChannelName> = needed.map(|(channel, _)| channel).collect();
        let (now, mut is_complete) = (self.shared.current().now, true);
        for channel in &needed {
            is_complete &= self.clients.rights.cache().get(now, identity, channel).transpose()?.is_some();
        }
        Ok(if is_complete { BTreeSet::new() } else { needed })
    }

    /// A user's rights on a name that need not be a channel's.
    pub(crate) fn decide(
        &self,
        identity: Option<&Identity>,
        name: &ChannelName,
        intent: Intent,
    ) -> Result<Decision, Denied> {
        let cached = |identity: &Identity, name: &ChannelName| {
            self.clients.rights.cache().get(self.shared.current().now, identity, name)
        };
        authorization::decide(&self.settings.namespaces, identity, name, intent, cached)
    }

    /// Like [`Broker::authorize_as`], with a response of the backend that the client holds.
    pub(crate) fn authorize_held(
        &self,
        principal: &Principal,
        channel: &ChannelRef,
        intent: Intent,
        response: Permissions,
    ) -> Result<Access, Denied> {
        let held = |_: &Identity, _: &ChannelName| Some(Ok(response));
        authorization::authorize(&self.settings.namespaces, self.shared.current(), principal, channel, intent, held)
    }

    /// Whether any client of this shard holds a response.
    #[inline]
    pub(crate) fn has_holds(&self) -> bool {
        !self.clients.rights.holds().is_empty()
    }

    pub(crate) fn hold(&self, conn: ConnId, subscription: Option<Key>) -> Option<&Hold> {
        self.clients.rights.holds().get(conn, subscription)
    }

    /// Replaces the response that a client holds. [`Broker::activate`] and [`Broker::watch_token`] record the response in their grant
    /// themselves.
    #[inline]
    pub(crate) fn set_hold(&mut self, holder: Holder, hold: Option<Hold>) {
        match hold {
            Some(hold) => self.clients.rights.holds_mut().insert(holder, hold),
            None => self.clients.rights.holds_mut().remove(holder.conn, holder.subscription.map(|tag| tag.key)),
        }
    }

    /// Checks a connection's own client with a new JWT, and replaces the response that it holds. Returns its rights.
    pub(crate) fn refresh_rights(
        &mut self,
        conn: ConnId,
        identity: &Arc<Identity>,
        (channel, intent): (ChannelName, Intent),
        needs: Permissions,
    ) -> Option<Permissions> {
        let Decision { permissions, backend_rights: response } = self.decide(Some(identity), &channel, intent).ok()?;
        self.set_hold(conn.into(), response.map(|_| Hold { identity: identity.clone(), channel, response, needs }));
        Some(permissions)
    }

    /// After a reload: if the namespace's rules no longer grant the rights that a client `had`, gives it a hold, so that rechecks find it.
    /// The client keeps its rights until a recheck, and ends if it then lacks what it `needs`.
    pub(crate) fn review_right(&mut self, holder: Holder, channel: &ChannelName, had: Permissions, needs: Permissions) {
        let Some(identity) = self.clients.users.identity(holder.conn) else { return };
        let is_held =
            self.hold(holder.conn, holder.subscription.map(|tag| tag.key)).is_some_and(|hold| !hold.is_for_state());
        if !is_held && !authorization::permissions(&self.settings.namespaces, Some(identity), channel).includes(had) {
            let hold = Hold { identity: identity.clone(), channel: channel.clone(), response: None, needs };
            self.set_hold(holder, Some(hold));
        }
    }

    /// Like [`Broker::review_right`], for a connection's own client or pending request.
    pub(crate) fn review_grant(&mut self, conn: ConnId, channel: ChannelId, may_send: bool) {
        if let Some((needs, name)) = self.clients.users.needs(conn).zip(self.catalogue().name_of(channel).cloned()) {
            self.review_right(conn.into(), &name, Permissions { send: needs.send || may_send, ..needs }, needs);
        }
    }

    /// Makes every node and every other relay ask the backend again. `Notification::Rechecked` follows, unless a node never responds.
    pub(crate) fn recheck(&mut self, cx: &mut Cx, tag: Tag, scope: &Scope) {
        self.requests.rechecks.recheck(&mut self.shared.bus(cx), &mut self.requests.relays, tag, scope);
    }

    /// Stops waiting for a recheck. The nodes still complete it.
    pub(crate) fn cancel_recheck(&mut self, key: Key) {
        self.requests.rechecks.cancel(key);
    }
}
