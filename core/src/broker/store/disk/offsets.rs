//! The requests of consumers to the partition, which stores their offsets beside the history.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{Blob, Operation, Request, decode, encode};

use super::{Disk, Query, Write, key_of};
use crate::base::cursor::{Cursor, LogId, Since};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::{ConsumerEvent, Offset, StoreEvent};
use crate::broker::history::request::position_of;
use crate::broker::store::convert;
use crate::peer_message::{Ticket, Wanted};
use crate::webhook::{Contents, Hook, HookId, Mark, Parcel, RETRY_AFTER_MAX};

/// A cursor's log id and offset.
type StoredCursor = (u64, u64);

#[derive(Serialize, Deserialize)]
enum StoredContents {
    Messages,
    Gap(Option<u64>),
}

/// A webhook's position in the partition. This is a stored format.
#[derive(Serialize, Deserialize)]
struct Position {
    /// That of the webhook. Failures and waits of another version no longer count.
    version: u64,
    turn: u64,
    at: StoredCursor,
    next: Option<(StoredCursor, StoredContents)>,
    failing_since: u64,
    /// The status of a response with `Retry-After`, and the end of the wait in milliseconds since 1970.
    wait: Option<(u16, u64)>,
}

fn store_cursor(cursor: Cursor) -> StoredCursor {
    (cursor.edition.bits(), cursor.offset)
}

fn load_cursor((log, offset): StoredCursor) -> Cursor {
    Cursor { edition: LogId::of_bits(log), offset }
}

fn encode_offset(bus: &Bus, hook: &Hook, offset: Offset) -> Option<Blob> {
    let Mark { turn, at, next, failing_since } = offset.mark?;
    let next = next.map(|Parcel { end, what }| match what {
        Contents::Messages => (store_cursor(end), StoredContents::Messages),
        Contents::Gap(lost) => (store_cursor(end), StoredContents::Gap(lost)),
    });
    let wait = offset.wait.map(|(until, status)| (status, bus.millis() + until.since(bus.now).as_millis() as u64));
    Some(Blob(encode(&Position { version: hook.version, turn, at: store_cursor(at), next, failing_since, wait })))
}

fn decode_offset(bus: &Bus, hook: Option<&Hook>, stored: &Blob) -> Option<Offset> {
    let position = decode::<Position>(&stored.0)?;
    let is_current = hook.is_some_and(|hook| hook.version == position.version);
    let next = position.next.map(|(end, what)| match what {
        StoredContents::Messages => Parcel { end: load_cursor(end), what: Contents::Messages },
        StoredContents::Gap(lost) => Parcel { end: load_cursor(end), what: Contents::Gap(lost) },
    });
    let failing_since = if is_current { position.failing_since } else { 0 };
    let wait = position.wait.filter(|_| is_current).and_then(|(status, until)| {
        Some((bus.now + Duration::from_millis(until.checked_sub(bus.millis())?).min(RETRY_AFTER_MAX), status))
    });
    Some(Offset { mark: Some(Mark { turn: position.turn, at: load_cursor(position.at), next, failing_since }), wait })
}

impl Disk {
    pub(in crate::broker::store) fn list_offsets(&mut self, bus: &mut Bus, id: ChannelId, Ticket(ticket): Ticket) {
        self.query(bus, ticket, Request::ListOffsets { ticket, channel: key_of(bus, id) }, Query::Offsets(id));
    }

    pub(super) fn on_offsets(&mut self, bus: &mut Bus, channel: ChannelId, ticket: Ticket, stored: Vec<(u64, Blob)>) {
        let mut decode = |(id, stored): (u64, Blob)| {
            let offset = decode_offset(bus, bus.catalogue.hooks().get(channel, HookId(id)), &stored);
            if offset.is_none() {
                self.drop_undecodable(bus, format!("the stored offset of webhook {id:016x} is malformed"));
            }
            (HookId(id), offset.unwrap_or_default())
        };
        let offsets = stored.into_iter().map(&mut decode).collect();
        bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Offsets(ticket, offsets)));
    }

    pub(in crate::broker::store) fn read_next(
        &mut self,
        bus: &mut Bus,
        (id, consumer): (ChannelId, HookId),
        Ticket(ticket): Ticket,
        wanted: Wanted,
    ) {
        let (channel, wanted) = (key_of(bus, id), convert::wanted(Wanted { follow: true, ..wanted }));
        self.query(bus, ticket, Request::Read { ticket, channel, wanted }, Query::NextPage(id, channel, consumer));
    }

    /// `None` removes the offset.
    pub(in crate::broker::store) fn store_offset(
        &mut self,
        bus: &mut Bus,
        (id, consumer): (ChannelId, HookId),
        ticket: Ticket,
        offset: Option<Offset>,
    ) {
        let hook = bus.catalogue.hooks().get(id, consumer);
        let stored = hook.zip(offset).and_then(|(hook, offset)| encode_offset(bus, hook, offset));
        let operation = Operation::SetOffset { consumer: consumer.0, offset: stored };
        self.write(bus, key_of(bus, id), operation, Write::Offset(id, consumer, ticket, offset.map(Box::new)));
    }

    pub(in crate::broker::store) fn query_extent(
        &mut self,
        bus: &mut Bus,
        id: ChannelId,
        to: ShardAddr,
        query: Ticket,
    ) {
        let (ticket, wanted) = (bus.next_ticket().0, convert::wanted(position_of(Since::Now)));
        self.try_query(
            bus,
            ticket,
            Request::Read { ticket, channel: key_of(bus, id), wanted },
            Query::Extent(id, to, query),
        );
    }
}
