//! The operations `subscribe` and `unsubscribe` of a multiplexed connection, and subscriptions that the server ends.

use std::sync::Arc;

use ::http::{Method, StatusCode};

use super::ID;
use super::event::{Event, Start};
use super::execute::Started;
use super::operation::{ChannelOperation, Options, Reply};
use super::output::Piece;
use super::session::{Ending, Session, Stage};
use super::subscriptions::{Progress, Subscription};
use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::auth::grant::{Denied, Intent};
use crate::auth::identity::Identity;
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{Admitted, Key, RightsChange, Sink, Subscribe, Tag};
use crate::broker::history::page_share::PageShare;
use crate::client_memory::Trust;
use crate::codec::frame::CloseCode;
use crate::model::name::ChannelRef;
use crate::model::pattern::{Pattern, To};
use crate::protocol::adapter::STREAM_CLOSED;
use crate::protocol::first_use::creates_queue;
use crate::protocol::refusals::{RECEIVE_WITHDRAWN, RECHECK_FAILED, SEND_WITHDRAWN};
use crate::protocol::request::refuse_queue;
use crate::telemetry::refusals::Subject;
use crate::users::Access;

/// Whether a client that may only publish still receives something: echoes or replies.
fn responds(pattern: Pattern) -> bool {
    pattern.has_requests() || pattern.rules().messages.to() == To::Sender
}

impl Session<'_, '_> {
    pub(super) fn subscribe(&mut self, operation: &mut ChannelOperation, options: Options) -> Result<Started, Problem> {
        Self::check_token(operation)?;
        if let Some(pattern) = operation.channel.wildcard().cloned() {
            return self.subscribe_wildcard(operation, pattern, options);
        }
        self.check(&operation.channel, &Method::GET, self.client.format.resource)?;
        let access = match (self.authorize_subscription(operation), &operation.reply) {
            (Err(denied @ (Denied::Unanswered | Denied::Backend(_))), _) => return Err(denied.into()),
            // A duplex response starts even if its client may only publish.
            (Err(_), &Reply::Position(position))
                if self.client.format.is_duplex && self.authorize(operation, Intent::Publish).is_ok() =>
            {
                self.skip_position(position);
                return Ok(Started::Done);
            }
            (access, _) => access?,
        };
        if matches!(&access, Access::Granted(grant) if self.client.subscriptions.get(grant.channel()).is_some()) {
            let detail = "This connection is already subscribed to the channel.";
            return Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::AlreadySubscribed));
        }
        self.check_subscription_limit()?;
        let is_echo = self.pattern(&access).is_some_and(|pattern| pattern.rules().messages.to() == To::Sender);
        if is_echo && !self.client.format.is_duplex {
            let detail = "An echo channel returns each message only to its publisher. Use a WebSocket or POST.";
            return Err(Problem::needs_history(detail));
        }
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name)
                if creates_queue(self.io.broker, &name) && self.io.broker.catalogue().find(name.as_str()).is_none() =>
            {
                return Err(Problem::work_queue());
            }
            Access::Create(name) => return Ok(Started::Absent(name)),
        };
        refuse_queue(self.io.broker, grant.channel())?;
        let Options { since, echo, pull, omits_namespace } = options;
        // A wrong channel token is ignored if the JWT allows the channel, and must not exempt it from later checks.
        let has_token = !grant.is_by_rights() && (operation.token.is_some() || grant.token().is_some());
        let request = Subscribe { grant, from: self.client.info.from, echo, pull, since, once: false };
        let key = self.io.broker.add_subscription(&mut self.io.cx, ID, request).ok_or_else(Problem::no_channel)?;
        let stage = Stage::Subscribing {
            reply: Self::take_reply(operation),
            channel: operation.channel.clone(),
            has_token,
            omits_namespace,
        };
        self.begin_request(key, stage, true, self.io.cx.config.admission_timeout);
        Ok(Started::Done)
    }

    fn authorize_subscription(&self, operation: &ChannelOperation) -> Result<Access, Denied> {
        self.authorize(operation, Intent::Subscribe).or_else(|denied| {
            if matches!(denied, Denied::Unanswered | Denied::Backend(_)) {
                return Err(denied);
            }
            let sends = self.authorize(operation, Intent::Publish).ok().filter(|_| self.client.format.is_duplex);
            sends.filter(|access| self.pattern(access).is_some_and(responds)).ok_or(denied)
        })
    }

    /// The pattern that a channel has, or will have once it is created.
    pub(super) fn pattern(&self, access: &Access) -> Option<Pattern> {
        match access {
            Access::Granted(grant) => Some(self.io.broker.catalogue().get(grant.channel())?.channel.pattern),
            Access::Create(name) => self.io.broker.namespaces().get(name.namespace())?.settings.pattern,
        }
    }

    pub(super) fn check_subscription_limit(&self) -> Result<(), Problem> {
        if self.client.subscription_count() + self.pending_subscriptions() >= self.subscriptions_max {
            let detail = "The connection has reached its limit of subscriptions (WRS_MAX_SUBSCRIPTIONS).";
            return Err(Problem::too_many(detail, RETRY_AFTER).coded(ErrorCode::TooManySubscriptions));
        }
        Ok(())
    }

    fn pending_subscriptions(&self) -> usize {
        let requests = self.client.queue.iter().flat_map(|queue| queue.requests());
        requests.filter(|key| matches!(self.index.stage(**key), Some(Stage::Subscribing { .. }))).count()
    }

    /// Starts a subscription that the broker has admitted, unless the connection's credentials no longer allow it.
    pub(super) fn activate(
        &mut self,
        reply: Reply,
        channel: &ChannelRef,
        has_token: bool,
        omits_namespace: bool,
        admitted: Admitted,
    ) {
        let grant = admitted.request().grant.clone();
        let echo = admitted.request().echo;
        let start = admitted.start();
        let cursor = start.map(|(cursor, _)| cursor);
        let start = Start::new(admitted.request().since, start);
        let start = start.with_translated(admitted.translated());
        let mut permissions = grant.permissions();
        let mut renewed = None;
        // The JWT may have been replaced or dropped while the subscription was pending.
        let user = |identity: Option<&Arc<Identity>>| identity.map(|identity| identity.user().clone());
        let has_logged_out =
            grant.identity().is_some() && user(grant.identity()) != user(self.client.principal.identity());
        // Even with a channel token, the subscription would list the previous user in the channel's presence.
        if !has_token || has_logged_out && self.io.broker.catalogue().is(grant.channel(), |channel| channel.presence) {
            let token = |identity: Option<&Arc<Identity>>| identity.map(|identity| identity.token());
            let is_same_token = token(grant.identity()) == token(self.client.principal.identity());
            let held =
                if is_same_token { grant.backend_rights().map(|(backend_rights, _)| backend_rights) } else { None };
            match if has_logged_out {
                Err(Denied::MissingForName)
            } else {
                self.still_allowed(channel, permissions, held)
            } {
                Ok(current) => {
                    permissions.send = current.permissions().send;
                    renewed = Some(current).filter(|current| held.is_none() || current.backend_rights().is_none());
                }
                Err(denied) => {
                    self.io.broker.abandon(&mut self.io.cx, admitted);
                    return self.fail_on(&reply, channel, denied.into());
                }
            }
        }
        if let Some(opening) = &mut self.client.opening
            && admitted.resumes_at_end()
        {
            opening.count_resumed_at_end();
        }
        let conn = self.client.conn();
        let key = Key::of(admitted.client());
        let sink = match self.client.format.is_direct {
            true => Sink::Direct { conn, encoding: self.client.info.sender.encoding },
            false => Sink::Adapter(Some(conn)),
        };
        let (sender, replay) = self.io.broker.activate(&mut self.io.cx, ID, admitted, sink);
        if let Some(grant) = renewed {
            self.renew_hold(key, &grant);
        }
        let subscription = Subscription {
            channel: sender.channel,
            name: self.io.broker.catalogue().name_of(sender.channel).cloned(),
            key,
            slot: sender.slot,
            token_grant: has_token.then(|| Box::new(grant.clone().with_identity(None))),
            permissions,
            echo,
            omits_namespace,
            progress: Progress::Live,
            next_page: PageShare::WHOLE,
            has_presence_parts: false,
        };
        let label = subscription.label(self.io.cx.config);
        self.client.subscriptions.insert(subscription);
        self.client.is_accepted = true;
        self.index.insert(key, conn);
        if permissions.send && !grant.is_by_rights() {
            self.io.transport.set_trust(conn, Trust::Verified);
        }
        if permissions.receive {
            let is_newer = |current: &&Arc<Identity>| grant.identity().is_none_or(|used| !Arc::ptr_eq(current, used));
            if !has_token && let Some(identity) = self.client.principal.identity().filter(is_newer) {
                self.io.broker.refresh_presence(&mut self.io.cx, &sender, identity);
            }
            if self.client.format.has_presence_events {
                self.io.broker.watch_presence(&mut self.io.cx, Tag { adapter: ID, key }, &sender);
            }
        }
        let start = start.with_member(self.io.broker.member_id(&sender));
        match reply {
            Reply::Frame(id) => self.send(&Event::Open { id: id.as_deref(), channel: &label, start }),
            Reply::Position(position) => self.subscribe_position(position, key, label, cursor, start),
            Reply::Batch(_) | Reply::None => {}
        }
        if let Some(replay) = replay {
            self.replay(&replay);
        }
    }

    pub(super) fn unsubscribe(&mut self, operation: &ChannelOperation) -> Started {
        self.unsubscribe_wildcard(&operation.channel);
        if let Some(subscription) = self.find(&operation.channel).and_then(|id| self.client.subscriptions.remove(id)) {
            self.release_subscription(&subscription);
            self.pace();
        }
        if let Reply::Frame(id) = &operation.reply {
            self.send_ok(id);
        }
        Started::Done
    }

    pub(super) fn find(&self, channel: &ChannelRef) -> Option<ChannelId> {
        match channel {
            ChannelRef::Id(id) => Some(*id),
            ChannelRef::Name(name) => self.io.broker.catalogue().find(name.as_str()),
        }
    }

    /// Ends a subscription and tells the client why. A streaming response ends with its last one.
    pub(super) fn end_subscription(&mut self, channel: ChannelId, code: CloseCode, reason: &'static str) {
        let Some(subscription) = self.client.subscriptions.remove(channel) else { return };
        self.release_subscription(&subscription);
        let label = subscription.label(self.io.cx.config);
        if let Some(subject) = self.io.subject(self.client.conn()) {
            self.io.record_close_of(
                Subject { channel: Some(super::label(&subscription.reference(), self.io.cx.config)), ..subject },
                code,
                reason,
            );
        }
        self.send(&Event::Unsubscribed { channel: &label, code: code.0 });
        self.after_subscription_ended(code, reason);
    }

    /// Applies the result of asking the authorization backend again about a subscription. Publishes on its channel are authorized one by
    /// one, with the backend's response that the broker has stored.
    pub(super) fn on_rights_changed(&mut self, key: Key, change: RightsChange) {
        self.on_wildcard_rechecked(key, &change);
        let Some(subscription) = self.client.subscriptions.by_key(key) else { return };
        let channel = subscription.channel;
        match change {
            RightsChange::Kept(permissions) => {
                subscription.permissions.send = permissions.send;
                if !permissions.send {
                    self.io
                        .broker
                        .clear_presence_state(&mut self.io.cx, &subscription.sender(&self.client.info.sender));
                }
            }
            RightsChange::Lost { is_receiver } => {
                let reason = if is_receiver { RECEIVE_WITHDRAWN } else { SEND_WITHDRAWN };
                self.end_subscription(channel, CloseCode::FORBIDDEN, reason);
            }
            RightsChange::Unknown(_) => self.close_with(CloseCode::TOO_SLOW, RECHECK_FAILED),
        }
    }

    /// Ends a subscription that has reached the end of a closed stream. An event stream gets the end's cursor in its `id`.
    pub(super) fn on_stream_end(&mut self, key: Key, end: Cursor) {
        let channel = self.client.subscriptions.by_key(key).map(|subscription| subscription.channel);
        let Some(subscription) = channel.and_then(|channel| self.client.subscriptions.remove(channel)) else { return };
        self.release_subscription(&subscription);
        let (label, code) = (subscription.label(self.io.cx.config), CloseCode::STREAM_CLOSED);
        let event = Event::Unsubscribed { channel: &label, code: code.0 };
        if self.client.positions.is_some() {
            self.write_pieces(
                Some(key),
                &[Piece { bytes: self.client.format.encode_event(&event), cursor: Some(end) }],
            );
        } else {
            self.send(&event);
        }
        if let Some(opening) = &mut self.client.opening {
            opening.count_ended();
        }
        self.after_subscription_ended(code, STREAM_CLOSED);
    }

    pub(super) fn after_subscription_ended(&mut self, code: CloseCode, reason: &'static str) {
        if self.client.positions.is_some() && self.client.subscription_count() == 0 && !self.is_opening() {
            self.end(Ending::Close(code, reason));
        }
        self.pace();
    }

    fn release_subscription(&mut self, subscription: &Subscription) {
        self.index.remove(subscription.key);
        self.io.broker.remove_subscription(&mut self.io.cx, &subscription.sender(&self.client.info.sender));
    }
}
