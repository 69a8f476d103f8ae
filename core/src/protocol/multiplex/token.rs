//! The JWT of a multiplexed connection: the operation `token`, the check of subscriptions after a refresh, and the event `expiring`.
//!
//! The *backend* is the application's authorization endpoint. A *hold* is its response for a subscription, which the broker stores.

use std::sync::Arc;
use std::time::Duration;

use super::ID;
use super::event::{Event, Failure};
use super::execute::REQUEST_TIMEOUT;
use super::operation::{OperationId, Reply};
use super::session::{Client, Ending, Index, MayWait, Session, Stage};
use crate::api::problem::Problem;
use crate::auth::grant::{Denied, Grant, Intent};
use crate::auth::identity::{Identity, TokenError};
use crate::auth::tokens::Permissions;
use crate::base::error_code::ErrorCode;
use crate::broker::Broker;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::{Key, Tag};
use crate::client_memory::Trust;
use crate::codec::frame::CloseCode;
use crate::model::name::{ChannelName, ChannelRef};
use crate::protocol::io::AdapterTimer;
use crate::protocol::request::wall_clock;
use crate::settings::Auth;
use crate::users::{Access, NOTHING};

/// How long before expiry `expiring` is sent, unless the token has less than twice this time left.
const EXPIRING_BEFORE: Duration = Duration::from_secs(60);

/// The time until `expiring` is sent. `expires` is in Unix seconds, and `now` is the time since the Unix epoch.
fn expiring_delay(expires: u64, now: Duration) -> Duration {
    let left = Duration::from_secs(expires).saturating_sub(now);
    left.saturating_sub(EXPIRING_BEFORE).max(left / 2)
}

/// The right that keeps a subscription with these permissions alive.
fn intent_of(permissions: Permissions) -> Intent {
    if permissions.receive { Intent::Subscribe } else { Intent::Publish }
}

/// The rights that depend on the connection's JWT: those of active and pending subscriptions, wildcards and presence states.
pub(super) fn rights_in_use(client: &Client, index: &Index, broker: &Broker) -> Vec<(ChannelName, Intent)> {
    let active = client.subscriptions.iter().filter(|subscription| subscription.token_grant.is_none());
    let active =
        active.filter_map(|subscription| Some((subscription.name.clone()?, intent_of(subscription.permissions))));
    let pending = client.queue.iter().flat_map(|queue| queue.requests()).filter_map(|key| match index.stage(*key)? {
        Stage::Subscribing { channel: ChannelRef::Name(name), has_token: false, .. } => {
            Some((name.clone(), Intent::Subscribe))
        }
        _ => None,
    });
    let wildcards = client.wildcards.iter().filter(|_| !client.principal.has_api_token());
    let states = client
        .subscriptions
        .iter()
        .filter_map(|subscription| broker.right_of_state(&subscription.sender(&client.info.sender)));
    active
        .chain(pending)
        .chain(wildcards.map(|wildcard| (wildcard.pattern.clone(), Intent::Subscribe)))
        .chain(states)
        .collect()
}

impl Session<'_, '_> {
    /// Handles the operation `token`.
    pub(super) fn set_token(&mut self, id: OperationId, token: String, may_wait: MayWait) {
        let is_api_token = |auth: &Auth| auth.token.matches(token.as_bytes());
        if self.client.format.accepts_api_token && self.io.cx.config.auth.as_ref().is_some_and(is_api_token) {
            self.client.principal = std::mem::take(&mut self.client.principal).with_api_token();
            self.io.transport.set_trust(self.client.conn(), Trust::Verified);
            self.client.is_accepted = true;
            return self.send_ok(&id);
        }
        if may_wait == MayWait::ForTurn
            && let Some(cost) = self.io.broker.deferred_cost(self.io.cx.now, &token)
        {
            let tag = self.pause_for_token(id, token, MayWait::ForKeys);
            return self.io.broker.defer_verification(&mut self.io.cx, tag, cost);
        }
        let result = match self.io.broker.authorizer().verify_token(&token) {
            Err(TokenError::KeysPending) if may_wait != MayWait::No => {
                let tag = self.pause_for_token(id, token, MayWait::No);
                return self.io.broker.await_keys(&mut self.io.cx, tag);
            }
            Err(error) => {
                self.io.note_user(self.client.conn(), error.user().cloned());
                Err(error.into())
            }
            Ok(identity) => Ok(identity),
        };
        let is_refresh =
            |new: &&Arc<Identity>| self.client.principal.identity().is_some_and(|current| current.user() == new.user());
        if let Some(identity) = result.as_ref().ok().filter(is_refresh) {
            match self.io.broker.channels_to_ask(identity, rights_in_use(self.client, self.index, self.io.broker)) {
                Err(error) => return self.client.format.behavior.on_token(self, id, Err(error.into())),
                Ok(channels) if channels.is_empty() => {}
                Ok(channels) => {
                    let tag = self.pause_for_token(id, token, MayWait::No);
                    return self.io.broker.ask_backend(&mut self.io.cx, tag, identity, channels);
                }
            }
        }
        self.client.format.behavior.on_token(self, id, result);
    }

    /// Continues with a valid JWT unless the connection already has another user, and responds.
    pub(super) fn accept_same_user(&mut self, id: OperationId, result: Result<Arc<Identity>, Problem>) {
        let user = self.client.principal.identity().map(|identity| identity.user().clone());
        let problem = match result {
            Err(problem) => problem,
            Ok(identity) if user.as_ref().is_some_and(|user| user != identity.user()) => {
                Problem::forbidden("The token is for another user. Open a new connection.").coded(ErrorCode::OtherUser)
            }
            Ok(identity) => {
                self.refresh(&identity);
                self.watch_user();
                return match (&id, user) {
                    (Some(id), None) => self.send(&Event::Login { id, user: identity.user() }),
                    _ => self.send_ok(&id),
                };
            }
        };
        self.fail(&Reply::Frame(id), None, problem);
    }

    /// Reads no further operation until the token is verified.
    fn pause_for_token(&mut self, id: OperationId, token: String, then: MayWait) -> Tag {
        let tag = self.new_tag();
        self.client.waits_for_keys = true;
        self.begin_request(tag.key, Stage::Keys(id, token, then), false, REQUEST_TIMEOUT);
        tag
    }

    /// Continues with a new token of the same user, and ends the subscriptions that it does not allow.
    pub(super) fn refresh(&mut self, identity: &Arc<Identity>) {
        self.client.principal = std::mem::take(&mut self.client.principal).with_identity(identity.clone());
        self.io.transport.set_trust(self.client.conn(), Trust::Verified);
        self.client.is_accepted = true;
        self.arm_timer();
        self.check_subscriptions(Some(identity), CloseCode::FORBIDDEN, "the new token does not allow the channel");
        self.refresh_states(identity);
    }

    /// Ends the subscriptions that the connection's credentials no longer allow.
    pub(super) fn check_subscriptions(
        &mut self,
        identity: Option<&Arc<Identity>>,
        code: CloseCode,
        reason: &'static str,
    ) {
        let by_jwt = self.client.subscriptions.iter().filter(|subscription| subscription.token_grant.is_none());
        let by_jwt: Vec<_> = by_jwt
            .map(|subscription| {
                (subscription.key, subscription.channel, subscription.reference(), subscription.permissions)
            })
            .collect();
        for (key, id, channel, permissions) in by_jwt {
            match (self.still_allowed(&channel, permissions, None), self.client.subscriptions.by_key(key)) {
                (Ok(grant), Some(subscription)) => {
                    subscription.permissions.send = grant.permissions().send;
                    let sender = subscription.sender(&self.client.info.sender);
                    self.renew_hold(key, &grant);
                    if permissions.receive
                        && let Some(identity) = identity
                    {
                        self.io.broker.refresh_presence(&mut self.io.cx, &sender, identity);
                    }
                }
                _ => self.end_subscription(id, code, reason),
            }
        }
        self.check_wildcards(code, reason);
    }

    /// See `Adapter::review_rights`.
    pub(super) fn review_rights(&mut self) {
        for subscription in self.client.subscriptions.iter().filter(|subscription| subscription.token_grant.is_none()) {
            // The connection may have other credentials than its JWT.
            let had = subscription.permissions;
            let grant = self.still_allowed(&subscription.reference(), had, Some(NOTHING));
            if let Some(name) = &subscription.name
                && !grant.is_ok_and(|grant| grant.permissions().includes(had))
            {
                let subscription = Some(Tag { adapter: ID, key: subscription.key });
                let needs = Permissions { receive: had.receive, send: !had.receive };
                self.io.broker.review_right(Holder { conn: self.client.conn(), subscription }, name, had, needs);
            }
        }
        self.review_wildcards();
    }

    /// Makes the broker end the connection when its JWT expires or is revoked.
    pub(super) fn watch_user(&mut self) {
        if let Some(identity) = self.client.principal.identity() {
            self.io.broker.watch_user(&mut self.io.cx, self.client.conn(), identity);
        }
    }

    /// Checks whether the connection's credentials allow a subscription that had these permissions. `held` is the backend's response,
    /// if the subscription has one for the current JWT.
    pub(super) fn still_allowed(
        &self,
        channel: &ChannelRef,
        had: Permissions,
        held: Option<Permissions>,
    ) -> Result<Grant, Denied> {
        let (broker, principal) = (&*self.io.broker, &self.client.principal);
        // Use the id, because access by name waits while a channel may be about to expire, and a subscription must continue meanwhile.
        let by_id = if let ChannelRef::Name(name) = channel { broker.catalogue().find(name.as_str()) } else { None };
        let by_id = by_id.map(ChannelRef::Id);
        let channel = by_id.as_ref().unwrap_or(channel);
        let access = match held {
            Some(backend_rights) => broker.authorize_held(principal, channel, intent_of(had), backend_rights),
            None => broker.authorize_as(principal, channel, intent_of(had)),
        };
        match access? {
            Access::Granted(grant) => Ok(grant),
            Access::Create(_) => Err(Denied::NoChannel),
        }
    }

    /// Replaces the backend's response that a subscription holds with that of a newer grant.
    pub(super) fn renew_hold(&mut self, key: Key, grant: &Grant) {
        let holder = Holder { conn: self.client.conn(), subscription: Some(Tag { adapter: ID, key }) };
        self.io.broker.set_hold(holder, Hold::of(grant, self.io.broker.catalogue()));
    }

    pub(super) fn arm_timer(&mut self) {
        let at = self.client.format.behavior.timer_delay(self).map(|delay| self.io.cx.now + delay);
        let timer = AdapterTimer::Client(self.client.key());
        self.io.set_timer(&mut self.client.timer, ID, timer, at);
    }

    pub(super) fn on_client_timer(&mut self) {
        self.client.timer = None;
        self.client.format.behavior.on_timer(self);
    }

    /// The time until `expiring`, or until a token or a channel must have been accepted.
    pub(super) fn token_timer_delay(&self) -> Option<Duration> {
        match self.client.principal.identity() {
            Some(identity) => Some(expiring_delay(identity.expires(), wall_clock(self.io))),
            None => (!self.client.is_accepted).then_some(self.io.cx.config.handshake_timeout),
        }
    }

    pub(super) fn on_token_timer(&mut self) {
        if let Some(identity) = self.client.principal.identity() {
            self.send(&Event::Expiring { expires: identity.expires() });
        } else if (self.client.queue.is_some() || !self.client.listed.is_empty())
            && !std::mem::replace(&mut self.client.was_deadline_extended, true)
        {
            // An operation in progress may still be accepted.
            self.arm_timer();
        } else if !self.client.is_accepted {
            let detail = "No token or channel was accepted in time (WRS_HANDSHAKE_TIMEOUT).";
            let problem = Problem::unauthorized(detail).coded(ErrorCode::TokenMissing);
            self.io.record_refusal(self.client.conn(), None, &problem);
            self.reject(&problem);
        }
    }

    /// Closes a WebSocket whose client could not see the status of a refused handshake.
    pub(super) fn reject(&mut self, problem: &Problem) {
        self.send(&Event::Error { id: None, channel: None, failure: Failure::new(problem) });
        self.end(Ending::Close(CloseCode::TOKEN_OVER, "no valid token"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiring_comes_60_seconds_before_expiry_or_after_half_of_the_remaining_time() {
        let delay = |expires| expiring_delay(expires, Duration::from_secs(1_000)).as_millis();
        assert_eq!([4_600, 1_121, 1_120, 1_119, 1_010].map(delay), [3_540_000, 61_000, 60_000, 59_500, 5_000]);
        // The leeway keeps a token valid after `exp`.
        assert_eq!([1_000, 997].map(delay), [0, 0]);
    }
}
