//! Webhooks (*consumers*) on channels that several relays share through Redis: which relay delivers them, and their offsets (*positions*).
//!
//! The relays' leases in Redis select a channel's owner. One of its shards *claims* the positions. A later claim stops an earlier
//! owner when that next stores a position. The owner also stores each consumer's status, so that any relay can report it.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{Blob, decode, encode};

use super::{Purpose, Redis};
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Since;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::{ConsumerEvent, Offset, Progress, Status, StoreEvent};
use crate::broker::history::request::position_of;
use crate::broker::store::offsets::{decode_offset, encode_offset};
use crate::peer_message::positions::{Claim, Field, Fields, PositionMessage, PositionRequest};
use crate::peer_message::{Ticket, Wanted};
use crate::redis::Content;
use crate::telemetry::event::Event;
use crate::webhook::{Hook, HookId, LastTry};

/// How long a node that joins others waits before it delivers. By then they have read the leases, and stopped what it takes over.
const JOIN_WAIT: Duration = Duration::from_secs(2);
/// The most queries for the status of consumers that may wait on a shard. A further one times out.
const QUERIES_MAX: usize = 1_024;

/// A webhook's status in Redis. This is a stored format.
#[derive(Serialize, Deserialize)]
struct StoredStatus {
    /// The webhook's version.
    version: u64,
    status: Option<u16>,
    error: Option<String>,
    /// In milliseconds since 1970.
    next_try: Option<u64>,
}

/// What decides which channels this node delivers.
#[derive(Default, PartialEq, Eq, Debug)]
struct DeliveryRole {
    /// See [`Leases::term`](crate::model::leases::Leases::term).
    term: u64,
    nodes: Vec<NodeSession>,
    may_deliver: bool,
}

#[derive(Debug, Default)]
pub(super) struct Consumers {
    role: DeliveryRole,
    /// When the current term began.
    joined: Time,
    /// Whether a claim was lost since the last renewal of the lease.
    has_lost_claim: bool,
    /// Queries that wait for the positions, each with its sender's ticket.
    queries: BoxedMap<Ticket, (ChannelId, ShardAddr, Ticket)>,
}

fn send(bus: &mut Bus, channel: ChannelId, request: PositionRequest) {
    if let Some(name) = bus.catalogue.name_of(channel) {
        bus.send_to_engine(Content::Positions(name.clone(), request));
    }
}

fn decode_status(bus: &Bus, hook: &Hook, stored: &Bytes) -> Option<Status> {
    let StoredStatus { version, status, error, next_try } = decode(stored)?;
    let next_try = next_try.map(|at| bus.now + Duration::from_millis(at.saturating_sub(bus.millis())));
    // A disabled webhook still shows why its requests failed.
    (version == hook.version || hook.is_disabled)
        .then(|| Status { last: LastTry { status, error }, next_try: next_try.filter(|_| !hook.is_disabled) })
}

fn decode_progress(bus: &Bus, channel: ChannelId, fields: &Fields) -> BoxedMap<HookId, Progress> {
    let progress = |(id, hook): (HookId, &Hook)| {
        let offset =
            fields.get(&Field::Position(id)).and_then(|bytes| decode_offset(bus, Some(hook), &Blob(bytes.clone())));
        let consumer_offset = offset
            .and_then(|offset| offset.consumer_offset)
            .filter(|consumer_offset| consumer_offset.turn == hook.turn);
        let status = fields.get(&Field::Status(id)).and_then(|stored| decode_status(bus, hook, stored));
        (
            id,
            Progress {
                at: consumer_offset.map_or(hook.start, |consumer_offset| consumer_offset.at),
                translated: None,
                status: status.unwrap_or_default(),
            },
        )
    };
    bus.catalogue.hooks().of(channel).map(progress).collect()
}

fn decode_offsets(bus: &mut Bus, channel: ChannelId, fields: Fields) -> BoxedMap<HookId, Offset> {
    let mut offsets = BoxedMap::new();
    for (field, stored) in fields {
        let Field::Position(id) = field else { continue };
        let offset = decode_offset(bus, bus.catalogue.hooks().get(channel, id), &Blob(stored));
        if offset.is_none() {
            let reason = format!("the stored position of webhook {id} is malformed, so it starts over");
            bus.report(Event::EngineError { reason, times: 1 });
        }
        offsets.insert(id, offset.unwrap_or_default());
    }
    offsets
}

impl Redis {
    /// Whether this shard runs a channel's consumers. Each delivery also needs the lease.
    pub(in crate::broker::store) fn may_deliver(&self, bus: &Bus, channel: ChannelId) -> bool {
        let leases = bus.leases();
        let name = bus.catalogue.name_of(channel);
        self.consumers.role.may_deliver
            && bus.membership().is_directory(channel)
            && name.is_some_and(|name| leases.webhook_owner(name.as_str()) == leases.own())
    }

    /// Call this after a lease renewal. Returns `None` unless this shard may have gained or lost channels. `Some(true)` means that other
    /// nodes may have delivered all of them meanwhile.
    pub(in crate::broker::store) fn review_role(&mut self, bus: &Bus) -> Option<bool> {
        let consumers = &mut self.consumers;
        let leases = bus.leases();
        let term = leases.term();
        let is_new_term = term != consumers.role.term;
        if is_new_term {
            consumers.joined = bus.now;
        }

        let has_waited = bus.now >= consumers.joined + JOIN_WAIT;
        let is_delivering = consumers.role.may_deliver && !is_new_term;
        let is_settled = has_waited || leases.nodes().len() == 1 || is_delivering;
        let may_deliver = leases.own().is_some() && is_settled && !bus.common.lacks_definitions;

        let role = DeliveryRole { term, nodes: leases.nodes().to_vec(), may_deliver };
        let has_changed = role != consumers.role;
        consumers.role = role;
        (std::mem::take(&mut consumers.has_lost_claim) || has_changed).then_some(is_new_term)
    }

    /// Warns if this owner lacks `WRS_HOOKS`. Such a relay owns webhooks only if all relays lack it.
    pub(in crate::broker::store) fn warn_without_webhooks(bus: &mut Bus, channel: ChannelId) {
        if let Some(name) = bus.catalogue.name_of(channel).filter(|_| !bus.config.hooks) {
            let reason = format!("the webhooks of {name} are not delivered, because every relay lacks WRS_HOOKS=true");
            bus.report(Event::EngineError { reason, times: 1 });
        }
    }

    pub(in crate::broker::store) fn claim_offsets(bus: &mut Bus, channel: ChannelId, id: Ticket) {
        send(bus, channel, PositionRequest::Claim(Claim { channel, id }));
    }

    pub(in crate::broker::store) fn read_next(
        &mut self,
        bus: &mut Bus,
        (channel, consumer): (ChannelId, HookId),
        ticket: Ticket,
        wanted: Wanted,
    ) {
        self.read_for(bus, channel, ticket, Wanted { follow: true, ..wanted }, Purpose::Consumer(consumer));
    }

    pub(in crate::broker::store) fn store_offset(
        &self,
        bus: &mut Bus,
        claim: Claim,
        consumer: HookId,
        receipt: Ticket,
        offset: Offset,
    ) {
        let hook = bus.catalogue.hooks().get(claim.channel, consumer);
        let stored = hook.and_then(|hook| encode_offset(bus, hook, offset)).map(|blob| blob.0).unwrap_or_default();
        let mut fields = Fields::from([(Field::Position(consumer), stored)]);
        // A failover can lose any earlier write, so each position is written together with the ancestry.
        if let Some(ancestry) = self.ancestry.encode(claim.channel) {
            fields.insert(Field::Ancestry, ancestry);
        }
        send(bus, claim.channel, PositionRequest::Set { claim, fields, receipt: Some(receipt) });
    }

    pub(in crate::broker::store) fn store_status(bus: &mut Bus, claim: Claim, consumer: HookId, status: Status) {
        let Some(&Hook { version, .. }) = bus.catalogue.hooks().get(claim.channel, consumer) else { return };
        let next_try = status.next_try.map(|at| bus.millis() + at.since(bus.now).as_millis() as u64);
        let stored = encode(&StoredStatus { version, status: status.last.status, error: status.last.error, next_try });
        let fields = Fields::from([(Field::Status(consumer), stored)]);
        send(bus, claim.channel, PositionRequest::Set { claim, fields, receipt: None });
    }

    pub(in crate::broker::store) fn remove_offset(bus: &mut Bus, claim: Claim, consumer: HookId) {
        if bus.catalogue.hooks().of(claim.channel).next().is_none() {
            return send(bus, claim.channel, PositionRequest::Clear(claim));
        }
        send(bus, claim.channel, PositionRequest::Remove(claim, consumer));
    }

    /// Reads the webhooks' positions and the history's range. The range is read second, so that no position is beyond its end.
    pub(in crate::broker::store) fn query_extent(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        to: ShardAddr,
        of: Ticket,
    ) {
        if self.consumers.queries.len() < QUERIES_MAX && bus.catalogue.name_of(channel).is_some() {
            let ticket = bus.next_ticket();
            self.consumers.queries.insert(ticket, (channel, to, of));
            send(bus, channel, PositionRequest::Query(ticket));
        }
    }

    /// Learns the generations that the previous owner has seen.
    fn restore_ancestry(&mut self, bus: &mut Bus, channel: ChannelId, fields: &Fields) {
        // The channel may have been released since the claim was sent.
        let is_owned = self.may_deliver(bus, channel) && bus.catalogue.hooks().of(channel).next().is_some();
        if let Some(stored) = fields.get(&Field::Ancestry)
            && is_owned
            && self.ancestry.restore(channel, stored).is_none()
        {
            let reason = "the stored generations of a channel's webhooks are malformed, and are ignored".to_owned();
            bus.report(Event::EngineError { reason, times: 1 });
        }
    }

    pub(super) fn on_positions(&mut self, bus: &mut Bus, message: PositionMessage) {
        let (channel, event) = match message {
            PositionMessage::Claimed(Claim { channel, id }, fields) => {
                self.restore_ancestry(bus, channel, &fields);
                (channel, ConsumerEvent::Offsets(id, decode_offsets(bus, channel, fields)))
            }
            PositionMessage::Stored { channel, webhook, receipt } => {
                (channel, ConsumerEvent::OffsetStored(webhook, receipt))
            }
            PositionMessage::Lost(Claim { channel, id }) => {
                // If this node is still the owner, it claims the positions again when its lease is next renewed.
                self.consumers.has_lost_claim = true;
                (channel, ConsumerEvent::Revoked(id))
            }
            PositionMessage::Queried(ticket, fields) => {
                let query = self.consumers.queries.remove(&ticket);
                debug_assert!(query.is_some(), "the link has responded twice to the query {ticket:?}");
                if let (Some((channel, to, of)), Some(fields)) = (query, fields) {
                    let purpose = Purpose::Extent(to, of, decode_progress(bus, channel, &fields));
                    self.read_for(bus, channel, ticket, position_of(Since::Now), purpose);
                }
                return;
            }
        };
        bus.report_store(StoreEvent::Consumer(channel, event));
    }
}
