//! The storage requests for webhooks (*consumers*) on durable channels: reading their next messages, and loading and storing their offsets.

use wrs_storage::protocol::{Blob, Operation, Request};

use super::{Disk, Query, Write, key_of};
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::{ConsumerEvent, Offset, StoreEvent};
use crate::broker::history::request::position_of;
use crate::broker::store::convert;
use crate::broker::store::offsets::{decode_offset, encode_offset};
use crate::peer_message::{Ticket, Wanted};
use crate::webhook::HookId;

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
        let purpose = Query::NextPage(id, channel, consumer, Some(wanted));
        self.query(bus, ticket, Request::Read { ticket, channel, wanted }, purpose);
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
