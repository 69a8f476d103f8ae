//! Publishes to a name that has no channel, without creating one. A pub-sub channel without subscribers or a history would drop the
//! messages anyway, so they only go to the bridge (NATS or Redis) and to matching wildcard subscriptions.

use std::net::IpAddr;

use crate::auth::grant::Grant;
use crate::auth::tokens::Permissions;
use crate::base::id::{ChannelId, ConnId};
use crate::base::name::is_segment;
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::bus::interface::{AdapterId, Key, Tag};
use crate::broker::bus::outcomes::CreateError;
use crate::broker::channels::open::{self, Opener};
use crate::broker::clients::bridge::exports;
use crate::broker::clients::publishes::{Publisher, Target};
use crate::broker::router::{BatchOptions, NewMessage};
use crate::codec::message::Kind;
use crate::codec::meta::{MetaRef, USER_BYTES_MAX, is_valid_user};
use crate::context::Cx;
use crate::model::name::{ChannelName, has_escape};
use crate::model::refusal::PublishError;
use crate::users::Principal;

impl Broker {
    /// Checks that a name, a group or a setting may have an escape.
    pub(crate) fn check_escapes(&self) -> Result<(), CreateError> {
        self.shared.common.check_escapes()
    }

    /// The group that a user's tasks count towards if they have none.
    pub(crate) fn group_of_user(&self, user: &str) -> String {
        self.shared.common.group_of_user(user)
    }

    /// Whether [`Broker::group_of_user`] can return this name.
    pub(crate) fn can_be_group_of_user(&self, group: &str) -> bool {
        match self.check_escapes() {
            // An escape has three bytes.
            Ok(()) => is_segment(group) && group.len() <= 3 * USER_BYTES_MAX,
            Err(_) => is_valid_user(group),
        }
    }

    /// After `Access::Create`: whether a publish succeeds without creating the channel, because it has no subscribers and
    /// no history. Then call [`Broker::publish_absent`].
    pub(crate) fn can_publish_without_channel(&self, name: &ChannelName) -> bool {
        // A refused escape must not reach wildcards either. The creation of its channel reports the error.
        open::can_publish_without_channel(self.catalogue(), &self.settings.namespaces, name)
            && (!has_escape(name.as_str()) || self.check_escapes().is_ok())
    }

    /// Who opens a channel for a message of at most this size. One that the quotas refuse does not reach the store, and so cannot
    /// create the channel there.
    pub(crate) fn opener_for_publish(
        &self,
        cx: &Cx,
        (name, principal): (&ChannelName, &Principal),
        from: IpAddr,
        size: usize,
    ) -> Opener {
        let opener = Opener::client(&self.settings.namespaces, principal, name, from);
        let limits = (&self.shared.common.quotas, cx.config);
        let mut headroom =
            quotas::headroom(limits, cx.now, Some(name), principal.standing(), || principal.account(from));
        if headroom.take(size) { opener.before_read_or_append() } else { opener }
    }

    /// Whether messages for a name go to the bridge or to a wildcard.
    pub(crate) fn is_forwarded(&self, name: &ChannelName) -> bool {
        let mut is_matched = false;
        self.shared.router.wildcards.for_each_match(name, |_| is_matched = true);
        is_matched || self.is_exported(name)
    }

    /// After [`Broker::can_publish_without_channel`]: passes the messages to the bridge and to wildcards. If it returns a publisher,
    /// `Notification::Published` follows, as after [`Broker::publish_batch`]. Otherwise the publish is complete.
    pub(crate) fn publish_absent<'m>(
        &mut self,
        cx: &mut Cx,
        (adapter, conn, from): (AdapterId, ConnId, IpAddr),
        (name, principal): (&ChannelName, &Principal),
        (options, meta): (BatchOptions, MetaRef<'m>),
        messages: impl Iterator<Item = (Kind, &'m [u8])> + Clone,
    ) -> Result<Option<Publisher>, PublishError> {
        let messages = messages.map(move |(kind, payload)| NewMessage { kind, payload, meta });
        let bus = &mut self.shared.bus(cx);
        let sizes = messages.clone().map(|message| message.payload.len());
        quotas::check_name(bus, name, principal.standing(), |_| principal.account(from), sizes)?;
        exports::check_absent(bus, name, messages.clone())?;
        let tag = Tag { adapter, key: Key::of(bus.next_client()) };
        let has_receipt = if options.has_keys() || self.requests.publishes.has_waiting(conn) {
            self.requests.publishes.publish_once(bus, tag, Target::Absent(name.clone(), conn), options, messages);
            true
        } else {
            self.requests.publishes.publish_absent(bus, (tag, conn), name, messages)
        };
        Ok(has_receipt.then(|| Publisher {
            tag,
            grant: Grant::configured(ChannelId::NONE, Permissions::ALL),
            conn,
            from,
        }))
    }
}
