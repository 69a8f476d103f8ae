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
use crate::broker::router::{BatchOptions, NewMessage, Placement};
use crate::codec::meta::{MessageMeta, MetaRef};
use crate::model::name::ChannelRef;
use crate::model::pattern::Pattern;
use crate::model::refusal::PublishError;
use crate::protocol::io::Io;
use crate::protocol::keys::StoredKeys;
use crate::protocol::request::{check_task_name, check_wait, message_meta, refuse_task_options, task_group};
use crate::users::Access;

impl Session<'_, '_> {
    pub(super) fn publish(&mut self, operation: &mut ChannelOperation) -> Result<Started, Problem> {
        if let Some(pipeline) = operation.pipeline {
            self.client.pipelines.check(pipeline).inspect_err(|_| self.refund(operation))?;
        }
        Self::check_token(operation)?;
        self.check(&operation.channel, &Method::POST, "/messages")?;
        let ChannelAction::Publish(message) = &operation.action else { return Ok(Started::Done) };
        let key = message.message_key()?;
        let access = self.authorize_publish(operation)?;
        let pattern = self.pattern(&access);
        let is_pub_sub = pattern == Some(Pattern::PubSub);
        self.client.is_accepted = true;
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name) if self.io.broker.can_publish_without_channel(&name) => {
                refuse_task_options(message.wait, message.group.as_ref(), message.replaces)?;
                let user = self.client.principal.identity().map(|identity| &**identity.user());
                let meta = MetaRef { user, name: message.name.as_deref() };
                let message = std::iter::once((message.kind, &message.payload[..]));
                let client = (super::ID, self.client.conn(), self.client.info.from);
                let principal = &self.client.principal;
                let keys = StoredKeys::of_absent(self.io, (principal, &name), key, self.client.wants_strict_keys);
                let batch = (keys.options(), meta);
                match self.io.broker.publish_absent(&mut self.io.cx, client, (&name, principal), batch, message)? {
                    None => self.send_receipt(&operation.reply, None, 0, None, None, None),
                    Some(publisher) => {
                        let key = publisher.tag.key;
                        let reply = Self::take_reply(operation);
                        let channel = ChannelRef::Name(name);
                        self.begin_request(
                            key,
                            Stage::Publishing { reply, channel, publisher, group: None, at: None, size_max: None },
                            false,
                            REQUEST_TIMEOUT,
                        );
                    }
                }
                return Ok(Started::Done);
            }
            Access::Create(name) => return Ok(Started::Absent(name)),
        };
        let requested = MessageMeta { user: None, name: message.name.clone() };
        let meta = message_meta(requested, grant.identity(), || false)?;
        let meta = meta.borrowed();
        let kind = message.kind;
        let payload = &message.payload[..];
        // A work queue has no subscriptions, so its tasks are always published as a batch.
        check_wait(self.io.broker, &grant, message.wait)?;
        check_task_name(self.io.broker, &grant, meta.name)?;
        let has_api_token = || self.client.principal.has_api_token();
        let group = task_group(self.io, &grant, (message.group.as_ref(), message.replaces), has_api_token)?;
        let subscription = self.client.subscriptions.get(grant.channel());
        let sender = subscription.map(|subscription| subscription.sender(&self.client.info.sender));
        if let (Some(sender), Reply::Frame(None), None, true) = (&sender, &operation.reply, key, is_pub_sub)
            && !self.io.broker.has_waiting_publishes(sender.conn)
        {
            let message = NewMessage { kind, payload, meta };
            self.io.broker.publish_granted(&mut self.io.cx, sender, (&grant, self.client.info.from), message)?;
            return Ok(Started::Done);
        }
        let needs_sender = !is_pub_sub || subscription.is_some_and(|subscription| !subscription.echo);
        let sender = if needs_sender { sender } else { None };
        let publisher = Publisher {
            tag: self.new_tag(),
            grant: grant.clone(),
            conn: self.client.conn(),
            from: self.client.info.from,
        };
        let joined = self.join_waiting(operation, &grant);
        let later_placements = joined.later_placements(self.io, &grant);
        let keys = StoredKeys::of_batch(self.io, &grant, key, joined.later_keys(), self.client.wants_strict_keys);
        let options = BatchOptions {
            placement: Placement { wait: message.wait, group: group.as_deref(), replaces: message.replaces },
            later_placements: &later_placements,
            is_counted: self.is_repeated(operation),
            ..keys.options()
        };
        let later = joined.later().map(|next| next.message(&grant));
        let messages = std::iter::once(NewMessage { kind, payload, meta }).chain(later);
        let Io { broker, cx, .. } = &mut *self.io;
        match &sender {
            Some(sender) => broker.publish_as(cx, (&publisher, sender), options, messages),
            None => broker.publish_batch(cx, &publisher, options, messages),
        }
        let key = publisher.tag.key;
        let channel = operation.channel.clone();
        let blocks = sender.is_some() || operation.pipeline.is_some() || keys.are_per_message();
        let group = group.or_else(|| later_placements.iter().find_map(|task| task.group).map(Into::into));
        let at = message.wait.until();
        // A job above this limit does not end its pipeline, so a client that needs the order must not send one.
        let size_max = (operation.pipeline.is_some()
            && matches!(pattern, Some(Pattern::PushPull | Pattern::WorkQueue)))
        .then(|| self.io.broker.job_size_max(&self.io.cx, &grant, publisher.from));
        let reply = joined.into_reply(Self::take_reply(operation));
        let stage = Stage::Publishing { reply, channel, publisher, group, at, size_max };
        self.begin_request(key, stage, blocks, REQUEST_TIMEOUT);
        Ok(Started::Done)
    }

    /// Whether a publish was part of a batch that the store has refused. The quotas have then counted it.
    fn is_repeated(&self, operation: &ChannelOperation) -> bool {
        self.client.queue.as_ref().is_some_and(|queue| queue.is_repeating(&operation.channel))
    }

    /// A publish whose pipeline has ended must not use up its publisher's rate.
    #[cold]
    fn refund(&mut self, operation: &ChannelOperation) {
        if self.is_repeated(operation)
            && let Ok(Access::Granted(grant)) = self.authorize_publish(operation)
        {
            self.io.broker.refund_message(&mut self.io.cx, &grant, self.client.info.from);
        }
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
        group: Option<&str>,
        at: Option<u64>,
        size_max: Option<u64>,
    ) {
        match reply {
            Reply::Frame(Some(id)) => self.send(&Event::Receipt { id, cursor, clients, group, at, size_max }),
            Reply::Batch(operations) => self.send_receipts(operations, cursor, clients, group.is_some(), size_max),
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
