//! Encodes and decodes the fields of [`LinkMessage`](super::LinkMessage).
//!
//! Every value has exactly one encoding. A list's length is checked against its limit and against the remaining input
//! before memory is allocated.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Activity, AssignedBatch, AssignedMessage, AssignmentResult, AssignmentRule, Assignments, Count, LINK_LIST_MAX,
    Ledger, Step, SubscriptionRequest, Ticket,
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
    NodeSession: |out, node_session| put_node_session(out, *node_session), Reader::session;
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
    // Releases before 0.12 used 0.
    AssignmentRule { WholeRequest = 1, Pull = 2, Request = 3, }
    Verdict { Admitted = 0, NodeFull = 1, ChannelFull = 2, AddressFull = 3, Absent = 4, Undecided = 5, }
}

fn put_address(out: &mut BytesMut, (node_session, shard): &(NodeSession, ShardId)) {
    put_node_session(out, *node_session);
    put_number(out, shard.0.into());
}

fn read_address(reader: &mut Reader) -> Option<(NodeSession, ShardId)> {
    Some((reader.session()?, reader.shard()?))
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

impl Part for Vec<Activity> {
    fn fits(&self) -> bool {
        self.len() <= LINK_LIST_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.len() as u64);
        for activity in self {
            put_number(out, activity.clients);
            activity.active.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        list(reader, 2, |reader| Some(Activity { clients: reader.number()?, active: Time::read(reader, now)? }))
    }
}

impl Part for Ledger {
    fn fits(&self) -> bool {
        self.subscriptions.len().max(self.interests.len()) <= LINK_LIST_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.subscriptions.len() as u64);
        for SubscriptionRequest { client, channel, position } in &self.subscriptions {
            put_client(out, *client);
            put_channel(out, *channel);
            put_optional(out, *position);
        }
        self.interests.put(now, out);
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        let subscription = |reader: &mut Reader| {
            Some(SubscriptionRequest {
                client: reader.client()?,
                channel: reader.channel()?,
                position: reader.optional()?,
            })
        };
        let subscriptions = list(reader, CLIENT_BYTES_MIN + 2, subscription)?;
        Some(Ledger { subscriptions, interests: Part::read(reader, now)?, logs: Vec::new() })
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

impl Part for AssignmentResult {
    fn fits(&self) -> bool {
        let AssignmentResult::Assigned(assignments) = self else { return true };
        assignments.entries().len().max(assignments.shards().len()) <= LINK_LIST_MAX
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        match self {
            AssignmentResult::Assigned(assignments) => {
                out.put_u8(0);
                put_number(out, assignments.shards().len() as u64);
                for addr in assignments.shards() {
                    put_address(out, addr);
                }
                put_optional(out, assignments.passed);
                put_number(out, assignments.entries().len() as u64);
                let mut before = 0;
                for (at, serial, position) in assignments.entries() {
                    put_number(out, *at as u64);
                    put_number(out, *serial);
                    put_delta(out, &mut before, *position);
                }
            }
            AssignmentResult::Back => out.put_u8(1),
            AssignmentResult::Nobody => out.put_u8(2),
            AssignmentResult::Gone => out.put_u8(3),
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        Some(match reader.byte()? {
            0 => {
                let shards = list(reader, ADDRESS_BYTES_MIN, read_address)?;
                let (passed, mut before) = (reader.optional()?, 0);
                let assignment =
                    |reader: &mut Reader| Some((reader.size()?, reader.number()?, read_delta(reader, &mut before)?));
                AssignmentResult::Assigned(Assignments::read(shards, list(reader, 3, assignment)?, passed)?)
            }
            1 => AssignmentResult::Back,
            2 => AssignmentResult::Nobody,
            3 => AssignmentResult::Gone,
            _ => return None,
        })
    }
}

impl Part for AssignedBatch {
    fn fits(&self) -> bool {
        (1..=LINK_LIST_MAX).contains(&self.messages.len())
    }

    fn put(&self, _: Time, out: &mut BytesMut) {
        put_optional(out, self.epoch);
        put_number(out, self.messages.len() as u64);
        let mut before = 0;
        for AssignedMessage { serial, position, .. } in &self.messages {
            put_number(out, *serial);
            if self.epoch.is_some() {
                put_delta(out, &mut before, *position);
            }
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        let epoch = reader.optional()?;
        let mut before = 0;
        let mut recipients = list(reader, 1, |reader| {
            let serial = reader.number()?;
            let position = if epoch.is_some() { read_delta(reader, &mut before)? } else { 0 };
            Some(AssignedMessage { serial, position, start: 0, end: 0 })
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
        is_whole.then_some(AssignedBatch { epoch, messages: recipients, frames })
    }
}
