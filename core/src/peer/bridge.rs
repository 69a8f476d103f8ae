//! The messages about bridged channels between shards, and from the bridge's link to a shard.
//!
//! Each is a tag, a kind and a value. Within a node it travels in an [`Order`], and between nodes in a `Mail::Word` or a
//! `Mail::Whisper`, which nodes without a bridge ignore.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Order, PeerMessage};
use crate::base::name::ChannelName;

const TAG: u8 = 0xB0;
/// The serial number of an `Order::Caught` that is for no client.
const NO_CLIENT: u64 = 0;
/// What a batch counts towards the link's window in addition to its frames, in bytes.
const BATCH_OVERHEAD: usize = 256;

/// The state of the link, and the messages since its last report.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct LinkMetrics {
    pub(crate) is_connected: bool,
    pub(crate) sent: u64,
    pub(crate) received: u64,
    pub(crate) dropped: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BridgeMessage {
    /// From the link to a channel's owner: a batch from the external broker, with its idempotency key.
    Batch { name: ChannelName, key: Option<u128>, frames: Bytes },
    /// From the link to a channel's owner: messages arrive from now on, and earlier ones may be missing.
    Subscribed(ChannelName),
    /// From the link to every shard: the largest payload that can be sent, in bytes.
    PayloadMax(u64),
    /// From the link to shard 0.
    Metrics(LinkMetrics),
    /// From a shard to itself: a message of the client with this serial number exceeded that size.
    TooLarge(u64),
    /// To a channel's owner: asks for [`BridgeMessage::Ready`].
    Query(ChannelName),
    /// From the owner: the channel's subscribers need not wait any longer.
    Ready(ChannelName),
    /// From the owner to every shard with subscribers: messages may be missing.
    Gap,
}

/// What a batch with these frames counts towards the link's window.
pub(crate) fn weight(frames: &[u8]) -> usize {
    BATCH_OVERHEAD + frames.len()
}

impl BridgeMessage {
    pub(crate) fn is_tag_of(encoded: &[u8]) -> bool {
        encoded.first() == Some(&TAG)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let frames = if let BridgeMessage::Batch { frames, .. } = self { &frames[..] } else { &[] };
        let mut out = BytesMut::with_capacity(weight(frames));
        let put_name = |out: &mut BytesMut, kind: u8, name: &ChannelName| {
            out.put_slice(&[TAG, kind, name.as_str().len() as u8]);
            out.put_slice(name.as_str().as_bytes());
        };
        let put_numbers = |out: &mut BytesMut, kind: u8, numbers: &[u64]| {
            out.put_slice(&[TAG, kind]);
            numbers.iter().for_each(|number| out.put_u64_le(*number));
        };
        match self {
            BridgeMessage::Batch { name, key, .. } => {
                put_name(&mut out, 0, name);
                out.put_u8(key.is_some().into());
                out.put_u128_le(key.unwrap_or(0));
                out.put_slice(frames);
            }
            BridgeMessage::Subscribed(name) => put_name(&mut out, 1, name),
            BridgeMessage::PayloadMax(bytes) => put_numbers(&mut out, 2, &[*bytes]),
            BridgeMessage::Metrics(LinkMetrics { is_connected, sent, received, dropped }) => {
                put_numbers(&mut out, 3, &[(*is_connected).into(), *sent, *received, *dropped])
            }
            BridgeMessage::TooLarge(serial) => put_numbers(&mut out, 4, &[*serial]),
            BridgeMessage::Query(name) => put_name(&mut out, 5, name),
            BridgeMessage::Ready(name) => put_name(&mut out, 6, name),
            BridgeMessage::Gap => put_numbers(&mut out, 7, &[]),
        }
        out.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let number = |bytes: &mut Bytes| bytes.try_get_u64_le().ok();
        bytes.try_get_u8().ok().filter(|tag| *tag == TAG)?;
        Some(match bytes.try_get_u8().ok()? {
            0 => {
                let name = take_name(&mut bytes)?;
                let (has_key, key) = (bytes.try_get_u8().ok()? != 0, bytes.try_get_u128_le().ok()?);
                BridgeMessage::Batch { name, key: has_key.then_some(key), frames: bytes }
            }
            1 => BridgeMessage::Subscribed(take_name(&mut bytes)?),
            2 => BridgeMessage::PayloadMax(number(&mut bytes)?),
            3 => BridgeMessage::Metrics(LinkMetrics {
                is_connected: number(&mut bytes)? != 0,
                sent: number(&mut bytes)?,
                received: number(&mut bytes)?,
                dropped: number(&mut bytes)?,
            }),
            4 => BridgeMessage::TooLarge(number(&mut bytes)?),
            5 => BridgeMessage::Query(take_name(&mut bytes)?),
            6 => BridgeMessage::Ready(take_name(&mut bytes)?),
            7 => BridgeMessage::Gap,
            _ => return None,
        })
    }
}

fn take_name(bytes: &mut Bytes) -> Option<ChannelName> {
    let length = usize::from(bytes.try_get_u8().ok()?);
    let name = ChannelName::parse(str::from_utf8(bytes.get(..length)?).ok()?).ok()?;
    bytes.advance(length);
    Some(name)
}

impl From<BridgeMessage> for PeerMessage {
    fn from(message: BridgeMessage) -> Self {
        Order::Caught(NO_CLIENT, message.encode()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_invalid() {
        let name = ChannelName::parse("room:a.b").unwrap();
        for message in [
            BridgeMessage::Batch { name: name.clone(), key: Some(7), frames: Bytes::new() },
            BridgeMessage::Subscribed(name.clone()),
            BridgeMessage::PayloadMax(9),
            BridgeMessage::Metrics(LinkMetrics { is_connected: true, sent: 1, received: 2, dropped: 3 }),
            BridgeMessage::TooLarge(4),
            BridgeMessage::Query(name.clone()),
            BridgeMessage::Ready(name),
            BridgeMessage::Gap,
        ] {
            let encoded = message.encode();
            assert!((0..encoded.len()).all(|end| BridgeMessage::decode(encoded.slice(..end)).is_none()));
            assert_eq!(BridgeMessage::decode(encoded), Some(message));
        }
    }
}
