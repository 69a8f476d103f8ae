//! Encodes and decodes the fields of [`LinkMessage`](super::LinkMessage).
//!
//! Every value has exactly one encoding. A list's length is checked against its limit and against the remaining input
//! before memory is allocated.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    AssignedBatch, AssignedMessage, AssignmentRule, Count, LINK_LIST_MAX, Ledger, Step, SubscriptionRequest, Taken,
    Tally, Ticket, Turns,
};
use crate::auth::admission::Verdict;
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::codec::compact::{Reader, put_channel, put_client, put_node_session, put_number, put_optional};
use crate::codec::frame;

/// The minimum encoded size of a client id: node session, shard and serial number.
const CLIENT_BYTES_MIN: usize = 8 + 1 + 1;
/// The minimum encoded size of a shard address: node session and shard.
const ADDRESS_BYTES_MIN: usize = 8 + 1;

/// A field of a `LinkMessage`.
pub(super) trait Part: Sized {
    /// Returns whether it is within its limits, and can be encoded.
    fn fits(&self) -> bool {
        true
    }

    /// Appends the field. A payload is not written here: it comes last, and the caller sends it without copying.
    fn put(&self, now: Time, out: &mut BytesMut);

    /// Returns `None` if the input does not start with a valid value.
    fn read(reader: &mut Reader, now: Time) -> Option<Self>;
}

/// Implements [`Part`] for types that have no limit and do not depend on the time.
macro_rules! plain {
    ($($part:ty: $put:expr, $read:expr;)*) => {
        $(impl Part for $part {
            fn put(&self, _: Time, out: &mut BytesMut) {
                let put: fn(&mut BytesMut, &$part) = $put;
                put(out, self);
            }

            fn read(reader: &mut Reader, _: Time) -> Option<Self> {
                let read: fn(&mut Reader) -> Option<$part> = $read;
                read(reader)
            }
        })*
    };
}

plain! {
    bool: |out, flag| out.put_u8(u8::from(*flag)), Reader::flag;
    u64: |out, number| put_number(out, *number), Reader::number;
    usize: |out, number| put_number(out, *number as u64), Reader::size;
    Option<u64>: |out, number| put_optional(out, *number), Reader::optional;
    NodeSession: |out, node_session| put_node_session(out, *node_session), Reader::life;
    ClientId: |out, client| put_client(out, *client), Reader::client;
    ChannelId: |out, channel| put_channel(out, *channel), Reader::channel;
    Ticket: |out, ticket| put_number(out, ticket.0), |reader| reader.number().map(Ticket);
    (NodeSession, ShardId): put_address, read_address;
    Bytes: |_, _| {}, |reader| Some(reader.rest());
}

/// Implements [`Part`] for enums without fields, as one byte.
macro_rules! byte_enums {
    ($($part:ident { $($name:ident = $number:literal,)* })*) => {
        $(impl Part for $part {
            fn put(&self, _: Time, out: &mut BytesMut) {
                out.put_u8(match self {
                    $($part::$name => $number,)*
                });
            }

            fn read(reader: &mut Reader, _: Time) -> Option<Self> {
                Some(match reader.byte()? {
                    $($number => $part::$name,)*
                    _ => return None,
                })
            }
        })*
    };
}

byte_enums! {
    Step { Decide = 0, Send = 1, }
    AssignmentRule { WholePull = 0, WholeRequest = 1, Pull = 2, Request = 3, }
    Verdict { Seated = 0, NodeFull = 1, ChannelFull = 2, AddressFull = 3, Absent = 4, Undecided = 5, }
}

fn put_address(out: &mut BytesMut, (node_session, shard): &(NodeSession, ShardId)) {
    put_node_session(out, *node_session);
    put_number(out, shard.0.into());
}

fn read_address(reader: &mut Reader) -> Option<(NodeSession, ShardId)> {
    Some((reader.life()?, reader.shard()?))
}

/// Nodes share no clock, so a time is encoded as an age in nanoseconds. The age leaves out the time in transit.
impl Part for Time {
    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, now.as_nanos().saturating_sub(self.as_nanos()));
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        reader.number().map(|age| now - Duration::from_nanos(age))
    }
}

impl Part for Count {
    fn fits(&self) -> bool {
        (1..=LINK_LIST_MAX).contains(&self.0)
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        put_number(out, self.0 as u64);
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        reader.size().map(Count).filter(Count::fits)
    }
}

/// Reads a list whose entries take at least `bytes_min` bytes each.
pub(super) fn list<T>(
    reader: &mut Reader,
    bytes_min: usize,
    mut one: impl FnMut(&mut Reader) -> Option<T>,
) -> Option<Vec<T>> {
    let count = reader.count(bytes_min, LINK_LIST_MAX)?;
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(one(reader)?);
    }
    Some(list)
}

impl Part for Vec<ChannelId> {
    fn fits(&self) -> bool {
        self.len() <= LINK_LIST_MAX
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        put_number(out, self.len() as u64);
        for channel in self {
            put_channel(out, *channel);
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        list(reader, 1, Reader::channel)
    }
}

impl Part for Vec<Tally> {
    fn fits(&self) -> bool {
        self.len() <= LINK_LIST_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.len() as u64);
        for tally in self {
            put_number(out, tally.clients);
            tally.active.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        list(reader, 2, |reader| Some(Tally { clients: reader.number()?, active: Time::read(reader, now)? }))
    }
}

impl Part for Ledger {
    fn fits(&self) -> bool {
        self.seats.len().max(self.interests.len()) <= LINK_LIST_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.seats.len() as u64);
        for SubscriptionRequest { client, channel, stamp } in &self.seats {
            put_client(out, *client);
            put_channel(out, *channel);
            put_optional(out, *stamp);
        }
        self.interests.put(now, out);
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        let subscription = |reader: &mut Reader| {
            Some(SubscriptionRequest {
                client: reader.client()?,
                channel: reader.channel()?,
                stamp: reader.optional()?,
            })
        };
        let subscriptions = list(reader, CLIENT_BYTES_MIN + 2, subscription)?;
        Some(Ledger { seats: subscriptions, interests: Part::read(reader, now)?, copies: Vec::new() })
    }
}

/// Appends a number as the difference from the previous one, which is usually small.
#[inline]
fn put_delta(out: &mut BytesMut, before: &mut u64, number: u64) {
    put_number(out, number.wrapping_sub(*before));
    *before = number;
}

fn read_delta(reader: &mut Reader, before: &mut u64) -> Option<u64> {
    *before = before.wrapping_add(reader.number()?);
    Some(*before)
}

impl Part for Turns {
    fn fits(&self) -> bool {
        let Turns::Taken(taken) = self else { return true };
        taken.turns().len().max(taken.shards().len()) <= LINK_LIST_MAX
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        match self {
            Turns::Taken(taken) => {
                out.put_u8(0);
                put_number(out, taken.shards().len() as u64);
                for place in taken.shards() {
                    put_address(out, place);
                }
                put_optional(out, taken.passed);
                put_number(out, taken.turns().len() as u64);
                let mut before = 0;
                for (at, serial, stamp) in taken.turns() {
                    put_number(out, *at as u64);
                    put_number(out, *serial);
                    put_delta(out, &mut before, *stamp);
                }
            }
            Turns::Back => out.put_u8(1),
            Turns::Nobody => out.put_u8(2),
            Turns::Gone => out.put_u8(3),
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        Some(match reader.byte()? {
            0 => {
                let shards = list(reader, ADDRESS_BYTES_MIN, read_address)?;
                let (passed, mut before) = (reader.optional()?, 0);
                let turn =
                    |reader: &mut Reader| Some((reader.size()?, reader.number()?, read_delta(reader, &mut before)?));
                Turns::Taken(Taken::read(shards, list(reader, 3, turn)?, passed)?)
            }
            1 => Turns::Back,
            2 => Turns::Nobody,
            3 => Turns::Gone,
            _ => return None,
        })
    }
}

impl Part for AssignedBatch {
    fn fits(&self) -> bool {
        (1..=LINK_LIST_MAX).contains(&self.handed.len())
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        put_optional(out, self.epoch);
        put_number(out, self.handed.len() as u64);
        let mut before = 0;
        for AssignedMessage { serial, stamp, .. } in &self.handed {
            put_number(out, *serial);
            if self.epoch.is_some() {
                put_delta(out, &mut before, *stamp);
            }
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        let epoch = reader.optional()?;
        let mut before = 0;
        let mut recipients = list(reader, 1, |reader| {
            let serial = reader.number()?;
            let stamp = if epoch.is_some() { read_delta(reader, &mut before)? } else { 0 };
            Some(AssignedMessage { serial, stamp, start: 0, end: 0 })
        })?;
        let frames = reader.rest();
        let mut ranges = frame::ranges(&frames);
        for part in &mut recipients {
            let range = ranges.next()?;
            part.start = range.start;
            part.end = range.end;
        }
        // There must be exactly one frame per recipient.
        let is_whole = recipients.last().is_some_and(|last| last.end == frames.len());
        drop(ranges);
        is_whole.then_some(AssignedBatch { epoch, handed: recipients, frames })
    }
}
