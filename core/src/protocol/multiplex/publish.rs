//! The operation `publish` of a multiplexed connection. A message takes one of three paths:
//!
//! - If it needs no receipt and its pub-sub channel is subscribed, it joins a batch like a message of a single-channel WebSocket.
//! - If the publisher's identity matters, as for echoes, replies and round-robin, it is published through the subscription.
//! - Otherwise it is published like a POST.
//!
//! Later operations on the channel wait for the outcome of the second kind, of a pipelined message, and of a batch with idempotency keys.

use ::http::Method;

use super::event::Event;
use super::execute::{REQUEST_TIMEOUT, Started};
use super::operation::{ChannelAction, ChannelOperation, Reply};
use super::session::{Session, Stage};
use crate::api::problem::Problem;
use crate::auth::grant::{Denied, Intent};
use crate::base::cursor::Cursor;
use crate::broker::bus::interface::{Key, Notification};
use crate::broker::clients::publishes::Publisher;
use crate::model::name::ChannelRef;
use crate::model::pattern::Pattern;
use crate::model::refusal::PublishError;
use crate::model::task_options::{Confirmed, Repeat, TaskOptions};
use crate::protocol::checked_publish::{Publish, Target, Via, new_message};
use crate::users::Access;

impl Session<'_, '_> {
    pub(super) fn publish(&mut self, operation: &mut ChannelOperation) -> Result<Started, Problem> {
        if let Some(pipeline) = operation.pipeline {
            self.client.pipelines.check(pipeline)?;
        }
        Self::check_token(operation)?;
        self.check(&operation.channel, &Method::POST, "/messages")?;
        let ChannelAction::Publish(message) = &operation.action else {
            debug_assert!(false, "{operation:?} is not a publish");
            return Ok(Started::Done);
        };
        let access = self.authorize_publish(operation)?;
        let pattern = self.pattern(&access);
        let is_pub_sub = pattern == Some(Pattern::PubSub);
        self.client.is_accepted = true;
        let mut publish = Publish::of_json(message, self.client.wants_strict_keys);
        publish.check(self.io, Target::from(&access), || self.client.principal.has_api_token())?;
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name) if self.io.broker.can_publish_without_channel(&name) => {
                let client = (super::ID, self.client.conn(), self.client.info.from);
                match publish.send_without_channel(self.io, client, (&name, &self.client.principal))? {
                    None => self.send_receipt(&operation.reply, None, 0, None, None, None),
                    Some(publisher) => {
                        let (key, reply) = (publisher.tag.key, Self::take_reply(operation));
                        let channel = ChannelRef::Name(name);
                        let stage = Stage::Publishing { reply, channel, publisher, task: None, size_max: None };
                        self.begin_request(key, stage, false, REQUEST_TIMEOUT);
                    }
                }
                return Ok(Started::Done);
            }
            Access::Create(name) => return Ok(Started::Absent(name)),
        };
        // A work queue has no subscriptions, so its tasks are always published as a batch.
        let subscription = self.client.subscriptions.get(grant.channel());
        let sender = subscription.map(|subscription| subscription.sender(&self.client.info.sender));
        if let (Some(sender), Reply::Frame(None), None, true) =
            (&sender, &operation.reply, &message.options.key, is_pub_sub)
            && !self.io.broker.has_waiting_publishes(sender.conn)
        {
            let message = new_message(message, grant.identity());
            self.io.broker.publish_granted(&mut self.io.cx, sender, (&grant, self.client.info.from), message)?;
            return Ok(Started::Done);
        }
        let needs_sender = !is_pub_sub || subscription.is_some_and(|subscription| !subscription.echo);
        let sender = if needs_sender { sender } else { None };
        let publisher = Publisher { tag: self.new_tag(), grant, conn: self.client.conn(), from: self.client.info.from };
        publish.is_repeated = self.client.queue.as_ref().is_some_and(|queue| queue.is_repeating(&operation.channel));
        let joined = self.join_waiting(operation, &publisher.grant);
        let via = sender.as_ref().map_or(Via::Request { is_receipt_first: false }, Via::Subscription);
        let has_many_keys = publish.send(self.io, &publisher, via, joined.later());

        let (key, channel, task) = (publisher.tag.key, operation.channel.clone(), message.options.task.clone());
        let blocks = sender.is_some() || operation.pipeline.is_some() || has_many_keys;
        // A job above this limit does not end its pipeline, so a client that needs the order must not send one.
        let size_max = (operation.pipeline.is_some()
            && matches!(pattern, Some(Pattern::PushPull | Pattern::WorkQueue)))
        .then(|| self.io.broker.job_size_max(&self.io.cx, &publisher.grant, publisher.from));
        let reply = joined.into_reply(Self::take_reply(operation));
        let stage = Stage::Publishing { reply, channel, publisher, task, size_max };
        self.begin_request(key, stage, blocks, REQUEST_TIMEOUT);
        Ok(Started::Done)
    }

    /// The channel token of a subscription also counts for the messages on its channel. Their user is that of the connection's
    /// current JWT, which may have changed since it subscribed.
    fn authorize_publish(&self, operation: &ChannelOperation) -> Result<Access, Problem> {
        let subscriptions = &self.client.subscriptions;
        let channel = if subscriptions.len() == 0 { None } else { self.find(&operation.channel) };
        let subscription = channel.and_then(|channel| subscriptions.get(channel));
        let grant = subscription.and_then(|subscription| subscription.token_grant.as_deref());
        match grant.filter(|_| operation.token.is_none()) {
            Some(grant) if grant.permissions().send => {
                let identity =
                    self.client.principal.identity().filter(|_| matches!(operation.channel, ChannelRef::Name(_)));
                Ok(Access::Granted(grant.clone().with_identity(identity.cloned())))
            }
            Some(_) => self.authorize(operation, Intent::Publish).map_err(|denied| match denied {
                Denied::Unanswered | Denied::Backend(_) => denied.into(),
                _ => PublishError::MayNotSend.into(),
            }),
            None => Ok(self.authorize(operation, Intent::Publish)?),
        }
    }

    pub(super) fn send_receipt(
        &mut self,
        reply: &Reply,
        cursor: Option<Cursor>,
        clients: u64,
        task: Option<&TaskOptions>,
        repeat: Option<Repeat>,
        size_max: Option<u64>,
    ) {
        match reply {
            Reply::Frame(Some(id)) => {
                self.send(&Event::Receipt { id, cursor, clients, task: Confirmed::of(task, repeat), size_max })
            }
            Reply::Batch(operations) => self.send_receipts(operations, cursor, clients, repeat, size_max),
            _ => {}
        }
    }

    /// A message that was published as this subscription has reached nobody.
    pub(super) fn on_refused(&mut self, key: Key, refusal: PublishError) {
        let Some(channel) = self.client.subscriptions.by_key(key).map(|subscription| subscription.reference()) else {
            return;
        };
        let request = self.client.queue.as_ref().and_then(|queue| queue.blocker(&channel));
        match request.filter(|request| matches!(self.index.stage(*request), Some(Stage::Publishing { .. }))) {
            Some(request) => self.on_response(request, Notification::Refused(refusal)),
            None => self.fail_on(&Reply::Frame(None), &channel, refusal.into()),
        }
    }
}
