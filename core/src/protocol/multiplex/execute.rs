//! Starts the operations of a multiplexed connection, such as `subscribe` and `publish`, and completes them when the broker responds.
//!
//! Operations on one channel keep their order by waiting in that channel's queue, its *lane*. A waiting operation is *charged* to the
//! node's client memory limit. The *backend* is the application's authorization endpoint, and a subscription *holds* the rights that it has
//! granted. An operation that waits for its *turn* continues in a later iteration of the event loop, so that one connection cannot block the shard.

use std::time::Duration;

use ::http::{Method, StatusCode};

use super::event::Event;
use super::operation::{ChannelAction, ChannelOperation, Invalid, Operation, Parsed, Reply};
use super::session::{Attempt, MayWait, Session, Stage};
use crate::api;
use crate::api::problem::{Problem, malformed};
use crate::auth::admission::TokenHash;
use crate::auth::grant::{Denied, Intent};
use crate::auth::tokens::Permissions;
use crate::base::allowance::is_overdue;
use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::interface::{Key, Notification, Rejection};
use crate::broker::channels::open::Opener;
use crate::model::name::{ChannelName, ChannelRef};
use crate::protocol::io::Io;
use crate::protocol::joining;
use crate::protocol::request::{not_serving, publish_problem, shutting_down};
use crate::protocol::tasks::Task;
use crate::users::Access;

/// How long a publish, the creation of a channel, the loading of JWT keys or a request to the backend may take.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a `subscribe` may wait in the shard's task queue. It is long, because a refused client would only retry and wait again.
const TURN_TIMEOUT: Duration = Duration::from_secs(120);

/// The most warnings on one connection. Otherwise a client that repeats its mistake would get a warning for every frame.
const WARNINGS_MAX: u8 = 8;

/// The work of one delivery, in the unit of an `Allowance`.
const DELIVERY_COST: usize = 64;

/// Estimates the work of the effects that were emitted after the first `actions`, in the unit of an `Allowance` (bytes copied).
pub(super) fn work_since(io: &Io, actions: usize) -> usize {
    io.cx.out.len().saturating_sub(actions) * DELIVERY_COST
}

/// What has become of an operation that did not fail.
pub(super) enum Started {
    Done,
    /// The operation's channel must be opened first.
    Absent(ChannelName),
}

impl Session<'_, '_> {
    pub(super) fn submit_parsed(&mut self, parsed: Parsed) {
        match parsed {
            Ok(Operation::Channel(operation)) => self.submit_on_channel(operation, Attempt::First),
            Ok(Operation::SubscribeWithState(operation, value)) => self.subscribe_with_state(*operation, value),
            Ok(Operation::Token(id, token)) => self.set_token(id, token, MayWait::ForTurn),
            Ok(Operation::Ping(id)) => self.send_ok(&id),
            Ok(Operation::WithWarnings(both)) => {
                let (warnings, parsed) = *both;
                self.submit_parsed(parsed);
                self.warn(&warnings);
            }
            Err(invalid) => {
                let Invalid { id, channel, problem } = *invalid;
                self.fail(&Reply::Frame(id), channel.as_deref(), problem);
            }
        }
    }

    fn warn(&mut self, warnings: &[String]) {
        for message in warnings.iter().take((WARNINGS_MAX - self.client.warnings_sent).into()) {
            self.client.warnings_sent += 1;
            self.send(&Event::Warning { message });
        }
    }

    pub(super) fn submit_on_channel(&mut self, mut operation: ChannelOperation, attempt: Attempt) {
        if let Some(pipeline) = operation.pipeline {
            self.client.pipelines.on_received(pipeline);
        }
        self.resolve_name(&mut operation);
        if self.client.queue.as_ref().and_then(|queue| queue.blocker(&operation.channel)).is_none() {
            return self.start(operation, attempt);
        }
        match self.charge(&operation) {
            Ok(()) => self.queue().push(operation),
            Err(problem) => self.refuse(&operation, problem),
        }
    }

    /// Replaces a channel's id with its name, so that operations by name and by id share a lane and keep their order.
    #[inline]
    pub(super) fn resolve_name(&self, operation: &mut ChannelOperation) {
        if let ChannelRef::Id(id) = operation.channel
            && let Some(name) = self.io.broker.catalogue().name_of(id)
        {
            operation.channel = ChannelRef::Name(name.clone());
            operation.is_by_id = true;
        }
    }

    fn charge(&mut self, operation: &ChannelOperation) -> Result<(), Problem> {
        self.queue().charge(operation).map_err(|_| self.io.memory_exhausted())
    }

    pub(super) fn start(&mut self, mut operation: ChannelOperation, attempt: Attempt) {
        // Thousands of clients may subscribe at once, as after the failure of a node.
        if attempt == Attempt::First && matches!(operation.action, ChannelAction::Subscribe(_)) {
            if let Err(problem) = self.charge(&operation) {
                return self.refuse(&operation, problem);
            }
            let tag = self.new_tag();
            self.io.spawn(Task::Adapter(tag));
            return self.begin_request(tag.key, Stage::Queued(operation), true, TURN_TIMEOUT);
        }
        let started = match &operation.action {
            ChannelAction::Subscribe(options) => {
                let options = *options;
                self.subscribe(&mut operation, options)
            }
            ChannelAction::Unsubscribe => Ok(self.unsubscribe(&operation)),
            ChannelAction::State(value) => self.set_state(&operation, value.clone()),
            ChannelAction::Publish(_) => self.publish(&mut operation),
            ChannelAction::Request(_) => self.request(&mut operation),
        };
        let problem = match started {
            Ok(Started::Done) => return,
            Ok(Started::Absent(name)) if attempt != Attempt::AfterCreation => match self.charge(&operation) {
                Ok(()) => {
                    let tag = self.new_tag();
                    let Io { broker, cx, .. } = &mut *self.io;
                    let (principal, from) = (&self.client.principal, self.client.info.from);
                    let opener = || Opener::client(broker.namespaces(), principal, &name, from);
                    let (opener, timeout) = match &operation.action {
                        ChannelAction::Subscribe(_) => {
                            (opener().patient().before_read_or_append(), Broker::OPEN_WAIT_MAX)
                        }
                        ChannelAction::Publish(message) => (
                            broker.opener_for_publish(cx, (&name, principal), from, message.payload.len()),
                            REQUEST_TIMEOUT,
                        ),
                        _ => (opener(), REQUEST_TIMEOUT),
                    };
                    broker.open(cx, tag, &name, opener);
                    return self.begin_request(tag.key, Stage::Creating(operation), true, timeout);
                }
                Err(problem) => problem,
            },
            Ok(Started::Absent(_)) => Problem::deleted_again(),
            Err(problem) if problem.awaits_rights() => return self.ask_backend(operation, attempt, problem),
            Err(problem) => problem,
        };
        self.refuse(&operation, problem);
    }

    /// Lets an operation, and later ones on its channel, wait for the backend's response.
    #[cold]
    fn ask_backend(&mut self, operation: ChannelOperation, attempt: Attempt, problem: Problem) {
        let (ChannelRef::Name(name), Some(identity)) = (&operation.channel, self.client.principal.identity().cloned())
        else {
            return self.refuse(&operation, problem);
        };
        if let Err(problem) = self.charge(&operation) {
            return self.refuse(&operation, problem);
        }
        let tag = self.new_tag();
        self.io.broker.ask_backend(&mut self.io.cx, tag, &identity, [name.clone()]);
        self.begin_request(tag.key, Stage::Asking(operation, attempt), true, REQUEST_TIMEOUT);
    }

    /// Applies the checks of the single-channel request `{method} /channels/{channel}{resource}` that do not depend on tokens.
    pub(super) fn check(&mut self, channel: &ChannelRef, method: &Method, resource: &str) -> Result<(), Problem> {
        if !self.client.principal.has_api_token()
            && api::is_guarded(self.io.cx.config, self.io.broker.catalogue(), method, channel, resource)
        {
            return Err(Problem::guarded_channel(self.client.principal.has_other_token()));
        }
        if self.io.cx.is_draining() {
            return Err(shutting_down());
        }
        if self.io.broker.is_serving(self.io.cx.now) { Ok(()) } else { Err(not_serving(self.io.broker)) }
    }

    /// Checks an operation's own channel token, or else the credentials of the connection.
    pub(super) fn authorize(&self, operation: &ChannelOperation, intent: Intent) -> Result<Access, Denied> {
        let (broker, channel) = (&*self.io.broker, &operation.channel);
        let token = operation.token.as_ref().map(TokenHash::of);
        let own = token.map(|token| self.client.principal.clone().with_channel_token(token));
        let principal = own.as_ref().unwrap_or(&self.client.principal);
        // The rights that the backend has granted for a subscription also apply to publishes on its channel.
        match (intent == Intent::Publish && broker.has_holds()).then(|| self.held_backend_rights(channel)).flatten() {
            Some(backend_rights) => broker.authorize_held(principal, channel, intent, backend_rights),
            None => broker.authorize_as(principal, channel, intent),
        }
    }

    fn held_backend_rights(&self, channel: &ChannelRef) -> Option<Permissions> {
        let subscription = self.client.subscriptions.get(self.find(channel)?)?;
        self.io
            .broker
            .hold(self.client.conn(), Some(subscription.key))
            .filter(|hold| !hold.is_for_state())
            .and_then(|hold| hold.response)
    }

    /// Refuses a JWT in the place of a channel token, where it would be silently ignored.
    pub(super) fn check_token(operation: &ChannelOperation) -> Result<(), Problem> {
        match &operation.token {
            Some(token) if token.contains('.') => {
                Err(malformed("The field \"token\" takes a channel token. Send a JWT with the operation \"token\"."))
            }
            _ => Ok(()),
        }
    }

    /// Handles the broker's response to a request.
    pub(super) fn on_response(&mut self, key: Key, notification: Notification) {
        if let Notification::CatchingUp = notification {
            return self.set_timeout(key, self.io.cx.config.admission_timeout);
        }
        let Some(stage) = self.take_request(key) else { return };
        let lane = stage.channel().cloned();
        match (stage, notification) {
            (Stage::Creating(operation), Notification::Opened(Ok(_))) => self.start(operation, Attempt::AfterCreation),
            (Stage::Creating(operation), Notification::Opened(Err(error))) => {
                self.refuse(&operation, error.into());
            }
            (Stage::Subscribing { reply, channel, has_token, omits_namespace }, Notification::Admitted(admitted)) => {
                self.activate(reply, &channel, has_token, omits_namespace, admitted);
            }
            (Stage::Subscribing { reply, channel, .. }, Notification::Rejected(rejection)) => {
                self.fail_on(&reply, &channel, rejection.into());
            }
            (Stage::Publishing { reply, task, size_max, .. }, Notification::Published { cursor, clients, repeat }) => {
                self.send_receipt(&reply, cursor, clients, task.as_deref(), repeat, size_max);
            }
            (Stage::Publishing { reply: Reply::Batch(operations), publisher, .. }, result)
                if joining::split_if_refused(self.io, &publisher, operations.len(), &result) =>
            {
                self.publish_singly(operations)
            }
            (Stage::Publishing { reply, .. }, Notification::Messages(batch)) => self.send_reply(&reply, &batch),
            (Stage::Publishing { reply, channel, publisher, task, .. }, Notification::Refused(refusal)) => {
                let problem = publish_problem(self.io.broker, publisher.grant.identity(), task.as_deref(), refusal);
                self.fail_on(&reply, &channel, problem);
            }
            (Stage::Keys(id, token, may_wait), Notification::VerifyToken) => self.set_token(id, token, may_wait),
            (stage, Notification::BackendResponded(backend_responses)) => {
                self.io.broker.use_responses(Some(backend_responses));
                match stage {
                    Stage::Asking(operation, attempt) => self.start(operation, attempt),
                    Stage::Keys(id, token, may_wait) => self.set_token(id, token, may_wait),
                    other => debug_assert!(false, "{other:?} has not asked the backend"),
                }
                self.start_waiting(lane);
                return self.io.broker.use_responses(None);
            }
            (stage, notification) => debug_assert!(false, "{notification:?} is not a response to {stage:?}"),
        }
        self.start_waiting(lane);
    }

    /// Starts a `subscribe` that has waited in the shard's task queue.
    pub(super) fn on_turn(&mut self, key: Key) {
        if let Some(Stage::Queued(operation)) = self.take_request(key) {
            let lane = operation.channel.clone();
            self.start(operation, Attempt::InTurn);
            self.start_waiting(Some(lane));
        }
    }

    /// Ends the requests that have timed out, and sets the timer for the others.
    pub(super) fn on_request_timer(&mut self) {
        self.set_request_timer(None);
        for key in self.client.queue.as_ref().map(|queue| queue.requests().to_vec()).unwrap_or_default() {
            match self.deadline(key).filter(|_| self.ending.is_none()) {
                Some(deadline) if deadline <= self.io.cx.now => self.on_timeout(key),
                Some(deadline) => self.check_requests_by(deadline),
                None => {}
            }
        }
    }

    fn on_timeout(&mut self, key: Key) {
        // If the timer is late because this node was not running, the response may be waiting to be read.
        if self.deadline(key).is_some_and(|at| is_overdue(self.io.cx.now, at))
            && self.io.transport.extend_after_stall(&self.io.cx, self.client.conn())
        {
            return self.set_timeout(key, self.io.cx.config.admission_timeout);
        }
        self.cancel_wildcard(key);
        let cause = self.io.broker.cause_of_timeout(key);
        let Some(stage) = self.take_request(key) else { return };
        let lane = stage.channel().cloned();
        match stage {
            Stage::Queued(operation) | Stage::Asking(operation, _) | Stage::Creating(operation) => {
                self.refuse(&operation, Rejection::Unavailable.into());
            }
            Stage::Subscribing { reply, channel, .. } => {
                self.fail_on(&reply, &channel, cause.into());
            }
            Stage::Publishing { reply, channel, .. } => {
                let detail = "The publish was not confirmed in time. The message may or may not have been published.";
                self.fail_on(&reply, &channel, Problem::new(StatusCode::GATEWAY_TIMEOUT, detail));
            }
            Stage::Keys(id, token, _) => self.set_token(id, token, MayWait::No),
        }
        self.start_waiting(lane);
    }

    /// Fails the publishes to a channel that no longer exists. No receipt will come for them.
    pub(super) fn fail_publishes(&mut self, removed: ChannelId) {
        let requests = self.client.queue.as_ref().map(|queue| queue.requests().to_vec()).unwrap_or_default();
        for key in requests {
            if matches!(self.index.stage(key), Some(Stage::Publishing { publisher, .. }) if publisher.grant.channel() == removed)
                && let Some(Stage::Publishing { reply, channel, .. }) = self.take_request(key)
            {
                self.fail_on(&reply, &channel, Problem::no_channel());
                self.start_waiting(Some(channel));
            }
        }
    }

    /// Starts the operations that have waited for a request on this channel.
    pub(super) fn start_waiting(&mut self, lane: Option<ChannelRef>) {
        while self.ending.is_none()
            && let Some(operation) = lane.as_ref().and_then(|channel| self.queue().next(channel))
        {
            self.start(operation, Attempt::First);
        }
        self.io.broker.flush(&mut self.io.cx);
        self.client.queue.take_if(|queue| queue.is_empty());
    }

    /// Takes the reply out of an operation that is passed on to the broker.
    pub(super) fn take_reply(operation: &mut ChannelOperation) -> Reply {
        std::mem::replace(&mut operation.reply, Reply::Frame(None))
    }
}
