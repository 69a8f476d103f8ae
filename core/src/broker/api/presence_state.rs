//! Presence state: a value that a subscriber shares with the other members of its channel, and the right to set it.
//! Every transport passes through [`Broker::set_presence_state`].
//!
//! A *watcher* is a subscriber that receives presence. A `Hold` records a response of the authorization backend, so that it can be
//! rechecked.

use crate::auth::grant::{Denied, Intent};
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::id::ConnId;
use crate::broker::Broker;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::Key;
use crate::broker::router::Sender;
use crate::context::Cx;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::presence_state::{MemberId, StateError, StateValue};

impl Broker {
    /// The id under which other subscribers see this one, if its channel has `presenceState`.
    pub(crate) fn member_id(&self, sender: &Sender) -> Option<MemberId> {
        self.session.presence.member_id(sender.channel, Key::of(sender.client))
    }

    /// Replaces the state of a subscription with the rights of `identity`. `subscription` is `None` if the client has none for the
    /// channel. The connection `source` is paused while other shards or nodes cannot keep up.
    pub(crate) fn set_presence_state(
        &mut self,
        cx: &mut Cx,
        identity: &Identity,
        channel: &ChannelRef,
        subscription: Option<(Holder, Sender)>,
        value: StateValue,
        source: Option<ConnId>,
    ) -> Result<(), StateError> {
        let name = match channel {
            ChannelRef::Name(name) => name.clone(),
            ChannelRef::Id(id) => self.catalogue().name_of(*id).ok_or(StateError::NotEnabled)?.clone(),
        };
        // Without the right, a client must not learn whether the channel exists.
        let holder = subscription.map(|(holder, _)| holder);
        let response = self.authorize_state(holder, identity, &name).map_err(StateError::Denied)?;
        let is_disabled = match self.catalogue().find(name.as_str()) {
            Some(id) => !self.catalogue().is(id, |channel| channel.presence_state),
            // The channel may exist on other relays, so its namespace decides.
            None => {
                self.settings.namespaces.settings_on_use(&name).is_some_and(|(settings, _)| !settings.presence_state)
            }
        };
        if is_disabled {
            return Err(StateError::NotEnabled);
        }
        let (holder, sender) = subscription.ok_or(StateError::NotSubscribed)?;
        self.session.presence.set_state(
            &mut self.shared.bus(cx),
            sender.channel,
            Key::of(sender.client),
            value,
            source,
        )?;
        self.hold_for_state(holder, name, response);
        Ok(())
    }

    /// Clears the state of a subscription that has lost the right `send`.
    pub(crate) fn clear_presence_state(&mut self, cx: &mut Cx, sender: &Sender) {
        // This fails only if there is no state.
        _ = self.session.presence.set_state(
            &mut self.shared.bus(cx),
            sender.channel,
            Key::of(sender.client),
            None,
            None,
        );
    }

    /// The right that a subscription's state needs, if it has one.
    pub(crate) fn right_of_state(&self, sender: &Sender) -> Option<(ChannelName, Intent)> {
        let has_state = self.session.presence.has_state(sender.channel, Key::of(sender.client));
        Some((has_state.then(|| self.catalogue().name_of(sender.channel))??.clone(), Intent::Publish))
    }

    /// Clears a subscription's state unless its connection's new JWT allows it.
    pub(crate) fn refresh_presence_state(&mut self, cx: &mut Cx, holder: Holder, sender: &Sender, identity: &Identity) {
        if self.hold_of(holder).is_some_and(Hold::is_for_state) {
            self.set_hold(holder, None);
        }
        let Some((name, _)) = self.right_of_state(sender) else { return };
        match self.authorize_state(Some(holder), identity, &name) {
            Ok(response) => self.hold_for_state(holder, name, response),
            Err(_) => self.clear_presence_state(cx, sender),
        }
    }

    /// Stops sending states to a slow watcher. If this returns true, the watcher must catch up with [`Broker::next_presence_part`].
    pub(crate) fn pause_presence_states(&mut self, sender: &Sender) -> bool {
        self.catalogue().is(sender.channel, |channel| channel.presence_state) && self.session.presence.pause(sender)
    }

    fn hold_of(&self, holder: Holder) -> Option<&Hold> {
        self.hold(holder.conn, holder.subscription.map(|tag| tag.key))
    }

    /// Checks that a JWT has the right `send`. Returns the backend's response, if the right rests on that.
    fn authorize_state(
        &self,
        holder: Option<Holder>,
        identity: &Identity,
        name: &ChannelName,
    ) -> Result<Option<Permissions>, Denied> {
        self.shared.current().check(identity).map_err(Denied::Token)?;
        let hold = holder.and_then(|holder| self.hold_of(holder));
        let hold = hold.filter(|hold| !hold.is_for_state() && hold.identity.token() == identity.token());
        let (send, response) = match hold.and_then(|hold| hold.response) {
            Some(response) if self.needs_backend(identity, name, Intent::Publish) => (response.send, Some(response)),
            _ => {
                let decision = self.decide(Some(identity), name, Intent::Publish)?;
                (decision.permissions.send, decision.backend_rights)
            }
        };
        match (send, response) {
            (true, _) => Ok(response),
            (false, Some(_)) => Err(Denied::BackendRefusesPublish),
            (false, None) => Err(Denied::UserCannotPublish),
        }
    }

    /// Lets rechecks find a state that rests on the backend's response, even if its subscription does not.
    fn hold_for_state(&mut self, holder: Holder, channel: ChannelName, response: Option<Permissions>) {
        if let Some(response) = response.filter(|_| self.hold_of(holder).is_none())
            && let Some(identity) = self.identity_of(holder.conn).cloned()
        {
            self.set_hold(holder, Some(Hold::for_state(identity, channel, response)));
        }
    }
}
