//! Presence states, the values that users attach to their presence on a channel: the operation `state`, and delivery to slow connections.

use std::sync::Arc;

use ::http::Method;
use bytes::Bytes;

use super::ID;
use super::execute::Started;
use super::operation::{ChannelAction, ChannelOperation, Reply};
use super::presence::UNSENT_BYTES_LIMIT;
use super::session::{Attempt, Client, Session};
use crate::api::presence_state::needs_jwt;
use crate::api::problem::Problem;
use crate::auth::identity::Identity;
use crate::base::id::ChannelId;
use crate::broker::access::rights::Holder;
use crate::broker::bus::interface::Tag;
use crate::broker::router::Sender;
use crate::model::presence_state::StateValue;

impl Client {
    /// How the broker refers to the subscription to a channel.
    pub(super) fn subscription_to(&self, channel: ChannelId) -> Option<(Holder, Sender)> {
        let subscription = self.subscriptions.get(channel)?;
        let holder = Holder { conn: self.conn(), subscription: Some(Tag { adapter: ID, key: subscription.key }) };
        Some((holder, subscription.sender(&self.info.sender)))
    }
}

impl Session<'_, '_> {
    /// Submits a `subscribe`, and then its initial state as a second operation, which waits for it like any other on the channel.
    pub(super) fn subscribe_with_state(&mut self, subscribe: ChannelOperation, value: Arc<str>) {
        let (channel, action) = (subscribe.channel.clone(), ChannelAction::State(Some(value)));
        self.submit_on_channel(subscribe, Attempt::First);
        let state = ChannelOperation::new(Reply::None, channel, action);
        self.submit_on_channel(state, Attempt::First);
    }

    pub(super) fn set_state(&mut self, operation: &ChannelOperation, value: StateValue) -> Result<Started, Problem> {
        let subscription = self.find(&operation.channel).and_then(|channel| self.client.subscription_to(channel));
        // This is the initial state of a `subscribe` whose failure has already been reported.
        if subscription.is_none() && matches!(operation.reply, Reply::None) {
            return Ok(Started::Done);
        }
        Self::check_token(operation)?;
        self.check(&operation.channel, &Method::POST, "/messages")?;
        let (identity, conn) = (self.client.principal.identity().ok_or_else(needs_jwt)?, Some(self.client.conn()));
        self.io.broker.set_presence_state(&mut self.io.cx, identity, &operation.channel, subscription, value, conn)?;
        if let Reply::Frame(id) = &operation.reply {
            self.send_ok(id);
        }
        Ok(Started::Done)
    }

    /// Clears the states that a new JWT does not allow.
    pub(super) fn refresh_states(&mut self, identity: &Identity) {
        let client = &*self.client;
        for (holder, sender) in
            client.subscriptions.iter().filter_map(|subscription| client.subscription_to(subscription.channel))
        {
            self.io.broker.refresh_presence_state(&mut self.io.cx, holder, &sender, identity);
        }
    }

    /// Sends live changes with states. Like replayed bytes they do not count towards the send buffer, so they never close the
    /// connection. [`Session::pause_states_if_slow`] limits them after the write.
    pub(super) fn send_states(&mut self, bytes: Bytes) {
        self.client.unsent.add_replayed(bytes.len());
        self.io.transport.set_steady(self.client.conn(), false);
        self.send_encoded(bytes);
    }

    pub(super) fn pause_states_if_slow(&mut self) {
        let (client, io) = (&mut *self.client, &mut *self.io);
        let unsent = client.unsent.total();
        // With fewer unsent bytes, the subscription would resume at once.
        if unsent < UNSENT_BYTES_LIMIT {
            return;
        }
        for subscription in client.subscriptions.rotation(None) {
            if unsent > io.broker.send_buffer(&io.cx, subscription.channel)
                && io.broker.pause_presence_states(&subscription.sender(&client.info.sender))
            {
                subscription.has_presence_parts = true;
            }
        }
    }
}
