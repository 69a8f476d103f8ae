//! The one path of a publish from an adapter to the broker. A single POST, a pair of `POST /messages` and an operation on `/connect` each
//! become a [`Publish`].
//!
//! The adapter authorizes its client and calls [`Publish::check`]. It then calls [`Publish::send`], or [`Publish::send_without_channel`]
//! for a name that needs no channel. The broker applies the quotas, and the store its own limits.

use std::iter::{Once, once};
use std::net::IpAddr;
use std::sync::Arc;

use super::io::Io;
use super::keys::StoredKeys;
use super::task_checks;
use crate::api::PostedPublish;
use crate::api::json_message::JsonMessage;
use crate::api::message_options::MessageOptions;
use crate::api::problem::Problem;
use crate::auth::grant::Grant;
use crate::auth::identity::Identity;
use crate::base::error_code::ErrorCode;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::AdapterId;
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::{BatchOptions, NewMessage, Sender};
use crate::codec::message::Kind;
use crate::codec::meta::{MessageMeta, MetaRef};
use crate::model::name::ChannelName;
use crate::model::refusal::PublishError;
use crate::users::{Access, Principal};

/// Messages for one channel that have the same options, and get one receipt. Only a single POST can have more than one.
pub(super) struct Publish<'m, M = Once<(Kind, &'m [u8])>> {
    pub(super) messages: M,
    pub(super) options: &'m MessageOptions,
    pub(super) wants_strict_keys: bool,
    /// Whether it was part of a batch that the store has refused. See [`super::joining`].
    pub(super) is_repeated: bool,
    /// See [`BatchOptions::deadline`].
    pub(super) deadline: Option<Time>,
}

/// The channel on which a client is authorized to publish.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Channel(&'a Grant),
    /// The name has no channel that can be used yet.
    Absent(&'a ChannelName),
}

impl<'a> From<&'a Access> for Target<'a> {
    #[inline]
    fn from(access: &'a Access) -> Self {
        match access {
            Access::Granted(grant) => Target::Channel(grant),
            Access::Create(name) => Target::Absent(name),
        }
    }
}

/// How the broker gets a publish.
#[derive(Clone, Copy)]
pub(super) enum Via<'a> {
    /// As a request of its own. See [`BatchOptions::is_receipt_first`].
    Request { is_receipt_first: bool },
    /// Through the publisher's subscription, whose identity decides on echoes, replies and round-robin.
    Subscription(&'a Sender),
    /// As the last messages of a stream.
    Close,
}

impl<'m> Publish<'m> {
    #[inline]
    pub(super) fn of_json(message: &'m JsonMessage, wants_strict_keys: bool) -> Self {
        let messages = once((message.kind, &message.payload[..]));
        Publish { messages, options: &message.options, wants_strict_keys, is_repeated: false, deadline: None }
    }

    #[inline]
    pub(super) fn of_post(post: &'m PostedPublish) -> Publish<'m, impl Iterator<Item = (Kind, &'m [u8])> + Clone> {
        let PostedPublish { posted, options, wants_strict_keys } = post;
        Publish {
            messages: posted.messages(),
            options,
            wants_strict_keys: *wants_strict_keys,
            is_repeated: false,
            deadline: None,
        }
    }
}

impl<'m, M: Iterator<Item = (Kind, &'m [u8])> + Clone> Publish<'m, M> {
    /// Checks the options against the channel and the publisher's rights. If the channel must be created, call it again afterwards.
    #[inline]
    pub(super) fn check(&self, io: &Io, target: Target, has_api_token: impl Fn() -> bool) -> Result<(), Problem> {
        let MessageOptions { meta, key: _, task } = self.options;
        check_user(meta, &has_api_token)?;
        if let Some(task) = task {
            match target {
                Target::Channel(grant) => task_checks::check_options(io, grant, task, &has_api_token)?,
                Target::Absent(name) if io.broker.can_publish_without_channel(name) => task_checks::refuse(task)?,
                Target::Absent(_) => {}
            }
        }
        match (target, &meta.name) {
            (Target::Channel(grant), Some(name)) => task_checks::check_name(io.broker, grant, name),
            _ => Ok(()),
        }
    }

    /// Passes the publish to the broker, in one batch with the messages that have `joined` it. Returns whether each of them has its own
    /// idempotency key, so that the store may refuse the batch for one of those.
    #[inline]
    pub(super) fn send(
        self,
        io: &mut Io,
        publisher: &'m Publisher,
        via: Via,
        joined: impl Iterator<Item = &'m JsonMessage> + Clone,
    ) -> bool {
        let Publish { messages, options: MessageOptions { meta, key, task }, wants_strict_keys, is_repeated, deadline } =
            self;
        let (grant, identity) = (&publisher.grant, publisher.grant.identity());
        let later_keys = joined.clone().filter_map(|next| Some(next.options.key?.name));
        let keys = StoredKeys::of_batch(io, grant, *key, later_keys, wants_strict_keys);

        let later_tasks = joined.clone().map(|next| &next.options.task);
        let mixed_tasks: Vec<_>;
        let tasks = if later_tasks.clone().all(|later| later == task) {
            std::slice::from_ref(task)
        } else {
            mixed_tasks = once(task).chain(later_tasks).cloned().collect();
            &mixed_tasks
        };

        let is_receipt_first = matches!(via, Via::Request { is_receipt_first: true });
        let options = BatchOptions { tasks, is_receipt_first, is_repeated, deadline, ..keys.options() };
        let meta = published_meta(meta, identity);
        let messages = messages.map(move |(kind, payload)| NewMessage { kind, payload, meta });
        let messages = messages.chain(joined.map(move |next| new_message(next, identity)));
        match via {
            Via::Request { .. } => io.broker.publish_batch(&mut io.cx, publisher, options, messages),
            Via::Subscription(sender) => io.broker.publish_as(&mut io.cx, (publisher, sender), options, messages),
            Via::Close => io.broker.close_stream(&mut io.cx, publisher, options, messages),
        }
        keys.are_per_message()
    }

    /// After `Broker::can_publish_without_channel`: passes the messages to the bridge and to wildcards. If it returns a publisher, a
    /// receipt follows. Otherwise the publish is complete, and has reached nobody.
    #[inline]
    pub(super) fn send_without_channel(
        self,
        io: &mut Io,
        client: (AdapterId, ConnId, IpAddr),
        (name, principal): (&ChannelName, &'m Principal),
    ) -> Result<Option<Publisher>, PublishError> {
        let keys = StoredKeys::of_absent(io, (principal, name), self.options.key, self.wants_strict_keys);
        let meta = published_meta(&self.options.meta, principal.identity());
        io.broker.publish_absent(&mut io.cx, client, (name, principal), (keys.options(), meta), self.messages)
    }
}

#[inline]
pub(super) fn check_user(requested: &MessageMeta, has_api_token: impl Fn() -> bool) -> Result<(), Problem> {
    if requested.user.is_some() && !has_api_token() {
        let detail = "Publishing on behalf of a user requires the API token.";
        return Err(Problem::forbidden(detail).coded(ErrorCode::OtherUser));
    }
    Ok(())
}

/// The metadata that subscribers see. The user is the verified `identity`, unless [`check_user`] has permitted another.
#[inline]
pub(super) fn published_meta<'m>(requested: &'m MessageMeta, identity: Option<&'m Arc<Identity>>) -> MetaRef<'m> {
    let user = requested.user.as_deref().or_else(|| Some(&**identity?.user()));
    MetaRef { user, name: requested.name.as_deref() }
}

/// The form in which the broker takes a message that has been checked.
#[inline]
pub(super) fn new_message<'m>(message: &'m JsonMessage, identity: Option<&'m Arc<Identity>>) -> NewMessage<'m> {
    NewMessage { kind: message.kind, payload: &message.payload, meta: published_meta(&message.options.meta, identity) }
}
