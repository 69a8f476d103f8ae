//! The fields of the messages about webhooks, and their encoding.

use bytes::{BufMut, BytesMut};

use super::LINK_LIST_MAX;
use super::codec::{Part, list};
use super::field::struct_fields;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::codec::compact::{Reader, put_number, put_optional};
use crate::webhook::{ConsumerOffset, Contents, DeliveryRange, HookId};

/// The maximum length of a failure's reason, in bytes. Longer ones are truncated.
pub(crate) const REASON_BYTES_MAX: usize = 200;

/// The consumer offset of one webhook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WebhookOffset {
    /// The webhook.
    pub hook: HookId,
    /// The webhook's consumer offset.
    pub mark: ConsumerOffset,
}

/// The status of a webhook, as the channel's primary reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HookState {
    /// The webhook.
    pub hook: HookId,
    /// The endpoint has accepted all messages up to this cursor. For a work queue, its offset is the number of requests in flight.
    pub at: Cursor,
    /// The number of retained messages after that cursor.
    pub lag: u64,
    /// The HTTP status of the last response.
    pub status: Option<u64>,
    /// Why the last request failed. Empty if it succeeded.
    pub reason: String,
    /// The milliseconds until the next retry, if one is scheduled.
    pub next_ms: Option<u64>,
}

/// A wait that a webhook's endpoint has asked for with `Retry-After`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WebhookWait {
    pub(crate) channel: ChannelId,
    pub(crate) hook: u64,
    /// The version of the webhook. An update ends the wait.
    pub(crate) version: u64,
    /// The remaining time, so that the nodes' clocks need not agree.
    pub(crate) millis: u64,
    /// The status of the response that asked for it.
    pub(crate) status: u16,
}

struct_fields! {
    WebhookWait { channel, hook, version, millis, status }
}

impl Part for HookId {
    fn put(&self, _: Time, out: &mut BytesMut) {
        out.put_u64_le(self.0);
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        reader.fixed().map(HookId)
    }
}

impl Part for DeliveryRange {
    fn put(&self, now: Time, out: &mut BytesMut) {
        self.end.put(now, out);
        match self.what {
            Contents::Messages => out.put_u8(0),
            Contents::Gap(lost) => {
                out.put_u8(1);
                put_optional(out, lost);
            }
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        let end = Part::read(reader, now)?;
        let what = if reader.flag()? { Contents::Gap(reader.optional()?) } else { Contents::Messages };
        Some(DeliveryRange { end, what })
    }
}

impl Part for WebhookOffset {
    fn put(&self, now: Time, out: &mut BytesMut) {
        let ConsumerOffset { turn, at, next, failing_since } = self.mark;
        self.hook.put(now, out);
        put_number(out, turn);
        at.put(now, out);
        put_number(out, failing_since);
        out.put_u8(u8::from(next.is_some()));
        if let Some(next) = next {
            next.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        let hook = Part::read(reader, now)?;
        let (turn, at, failing_since) = (reader.number()?, Part::read(reader, now)?, reader.number()?);
        let next = if reader.flag()? { Some(Part::read(reader, now)?) } else { None };
        Some(WebhookOffset { hook, mark: ConsumerOffset { turn, at, next, failing_since } })
    }
}

impl Part for HookState {
    fn fits(&self) -> bool {
        self.reason.len() <= REASON_BYTES_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        self.hook.put(now, out);
        self.at.put(now, out);
        put_number(out, self.lag);
        put_optional(out, self.status);
        put_optional(out, self.next_ms);
        put_number(out, self.reason.len() as u64);
        out.put_slice(self.reason.as_bytes());
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        let (hook, at, lag) = (Part::read(reader, now)?, Part::read(reader, now)?, reader.number()?);
        let (status, next_ms) = (reader.optional()?, reader.optional()?);
        let length = reader.size().filter(|length| *length <= REASON_BYTES_MAX)?;
        let reason = String::from_utf8(reader.bytes(length)?.to_vec()).ok()?;
        Some(HookState { hook, at, lag, status, reason, next_ms })
    }
}

/// The minimum encoded size of a list entry: a webhook id, a cursor and three numbers.
const ENTRY_BYTES_MIN: usize = 13;

impl Part for Vec<WebhookOffset> {
    fn fits(&self) -> bool {
        self.len() <= LINK_LIST_MAX
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.len() as u64);
        for entry in self {
            entry.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        list(reader, ENTRY_BYTES_MIN, |reader| Part::read(reader, now))
    }
}

impl Part for Vec<HookState> {
    fn fits(&self) -> bool {
        self.len() <= LINK_LIST_MAX && self.iter().all(Part::fits)
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        put_number(out, self.len() as u64);
        for entry in self {
            entry.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        list(reader, ENTRY_BYTES_MIN, |reader| Part::read(reader, now))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::cursor::LogId;
    use crate::base::id::{NodeSession, ShardId};
    use crate::peer_message::{LinkMessage, Ticket};

    fn cursor() -> impl Strategy<Value = Cursor> {
        any::<(u64, u64)>().prop_map(|(bits, offset)| Cursor { edition: LogId::of_bits(bits), offset })
    }

    fn consumer_offset() -> impl Strategy<Value = WebhookOffset> {
        let what = prop_oneof![Just(Contents::Messages), any::<Option<u64>>().prop_map(Contents::Gap)];
        let next = proptest::option::of((cursor(), what).prop_map(|(end, what)| DeliveryRange { end, what }));
        (any::<[u64; 3]>(), cursor(), next).prop_map(|([hook, turn, failing_since], at, next)| WebhookOffset {
            hook: HookId(hook),
            mark: ConsumerOffset { turn, at, next, failing_since },
        })
    }

    fn state() -> impl Strategy<Value = HookState> {
        let numbers = any::<(u64, u64, Option<u64>, Option<u64>)>();
        (numbers, cursor(), "\\PC{0,40}").prop_map(|((hook, lag, status, next_ms), at, reason)| HookState {
            hook: HookId(hook),
            at,
            lag,
            status,
            reason,
            next_ms,
        })
    }

    fn link_message() -> impl Strategy<Value = LinkMessage> {
        let (to, channel) = ((NodeSession(7), ShardId(1)), ChannelId::from_bits(5, 4));
        prop_oneof![
            prop::collection::vec(consumer_offset(), 0..4).prop_map(move |consumer_offsets| LinkMessage::Marks {
                to,
                channel,
                epoch: 9,
                marks: consumer_offsets
            }),
            consumer_offset().prop_map(move |consumer_offset| LinkMessage::Mark {
                to,
                home: to,
                channel,
                epoch: 9,
                mark: consumer_offset
            }),
            any::<u64>().prop_map(move |hook| LinkMessage::Marked { to, channel, epoch: 9, hook: HookId(hook) }),
            prop::collection::vec(state(), 0..4).prop_map(move |states| LinkMessage::HookStates {
                to,
                ticket: Ticket(3),
                states
            }),
        ]
    }

    proptest! {
        #[test]
        fn messages_round_trip(message in link_message(), cut in any::<prop::sample::Index>()) {
            let mut out = BytesMut::new();
            message.encode(Time::ZERO, &mut out).unwrap();
            let bytes = out.freeze();
            prop_assert_eq!(LinkMessage::decode(bytes.clone(), Time::ZERO), Some(message));
            prop_assert_eq!(LinkMessage::decode(bytes.slice(..cut.index(bytes.len())), Time::ZERO), None);
        }
    }
}
