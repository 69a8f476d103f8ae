//! Values that the unit tests of this adapter share.

use std::time::Duration;

use super::operation::{self, ChannelOperation, Operation};
use super::subscriptions::{Progress, Subscription, Subscriptions};
use crate::auth::tokens::Permissions;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::broker::bus::interface::Key;
use crate::broker::history::page_share::PageShare;
use crate::codec::events::DeliveredMessage;
use crate::codec::frame::OpCode;
use crate::codec::meta::MetaRef;
use crate::codec::object::Message;
use crate::model::name::{ChannelName, ChannelRef};
use crate::settings::Config;

/// 2027-01-15T08:00:00Z.
pub(super) const NOW: Duration = Duration::from_secs(1_800_000_000);

pub(super) fn id(number: u64) -> ChannelId {
    ChannelId::from_bits(number.into(), 4)
}

pub(super) fn named(name: &str) -> ChannelRef {
    ChannelRef::Name(ChannelName::parse(name).unwrap())
}

pub(super) fn cursor(offset: u64) -> Cursor {
    Cursor::parse(&format!("q8Zt1LmC-{offset}")).unwrap()
}

/// The message in the examples of `docs/connect.md`, at any offset.
pub(super) fn message(offset: u64) -> Message<'static> {
    let body = DeliveredMessage {
        cursor: Some(cursor(offset)),
        time: 1_798_190_000_123,
        opcode: OpCode::Text,
        payload: b"hi",
    };
    Message { body, meta: MetaRef { user: Some("bob"), name: None }, source: &[] }
}

pub(super) fn channel_operation(text: &str) -> ChannelOperation {
    match operation::parse(text.as_bytes(), &Config::default(), NOW) {
        Ok(Operation::Channel(operation)) => operation,
        other => panic!("{text}: {other:?}"),
    }
}

/// A subscription whose channel and key both have this number.
pub(super) fn subscription(number: u64, progress: Progress) -> Subscription {
    Subscription {
        channel: id(number),
        name: None,
        key: Key(number),
        slot: 0,
        token_grant: None,
        permissions: Permissions::ALL,
        echo: true,
        omits_namespace: false,
        progress,
        next_page: PageShare::WHOLE,
        has_presence_parts: false,
    }
}

/// Subscriptions that are numbered from 1.
pub(super) fn subscriptions(progress: &[Progress]) -> Subscriptions {
    let mut all = Subscriptions::default();
    for (number, progress) in (1..).zip(progress) {
        all.insert(subscription(number, *progress));
    }
    all
}
