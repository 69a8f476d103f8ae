//! Commands between the shards of a node that the released [`Order`] has no variants for.
//!
//! They travel as [`Order::Caught`] for the serial number [`SERIAL`], which no client has. Unlike peer messages, they are never
//! dropped when the node's session ends.

use std::net::{IpAddr, Ipv6Addr};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::cluster::app_codec::{decode_command, put_command};
use crate::model::catalogue::AppCommand;
use crate::peer::{Order, Ticket};

pub(super) const SERIAL: u64 = 0;

const PROPOSE: u8 = 0x90;
const CONFIRMED: u8 = 0x93;

#[derive(Debug)]
pub(super) enum AppOrder {
    /// Like [`Order::Propose`].
    Propose(Ticket, Box<AppCommand>, Option<IpAddr>),
    /// From shard 0: every live node has applied the changes up to this number.
    Confirmed(u64),
}

impl AppOrder {
    pub(super) fn encode(&self) -> Bytes {
        let (tag, number, command) = match self {
            AppOrder::Propose(ticket, command, _) => (PROPOSE, ticket.0, Some(command)),
            AppOrder::Confirmed(number) => (CONFIRMED, *number, None),
        };
        let mut out = BytesMut::with_capacity(192);
        out.put_u8(tag);
        out.put_u64_le(number);
        if let AppOrder::Propose(_, _, from) = self {
            out.put_u8(u8::from(from.is_some()));
            out.put_u128_le(from.map_or(0, |from| match from {
                IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
                IpAddr::V6(address) => address.to_bits(),
            }));
        }
        command.into_iter().for_each(|command| put_command(&mut out, command));
        out.freeze()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let (tag, number) = (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?);
        Some(match tag {
            PROPOSE => {
                let (has_address, bits) = (bytes.try_get_u8().ok()? != 0, bytes.try_get_u128_le().ok()?);
                let from = has_address.then(|| Ipv6Addr::from_bits(bits).to_canonical());
                AppOrder::Propose(Ticket(number), Box::new(decode_command(bytes)?), from)
            }
            CONFIRMED => AppOrder::Confirmed(number),
            _ => return None,
        })
    }
}

/// Wraps an encoded [`AppOrder`].
pub(super) fn wrap(encoded: &Bytes) -> Order {
    Order::Caught(SERIAL, encoded.clone())
}
