//! Identifiers. Each has its own type so that they cannot be confused.

use std::fmt;

/// A cluster-wide channel id: two groups of `WRS_ID_LENGTH` upper-case hexadecimal digits, such as `D679-05F5`.
///
/// Only the numeric value is stored. The group length, from 1 to 16, comes from the node's configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// The alignment of `u128` would add padding to every client, timer and action.
#[repr(Rust, packed(8))]
pub struct ChannelId(u128);

/// The prefix of ephemeral channels' ids. It lets a shard allocate state for a channel that it has not seen before.
const HASHED: u128 = 0x6E61_6D65 << 96;

impl ChannelId {
    /// The maximum number of digits per group. Two such groups fill 128 bits.
    pub const GROUP_DIGITS_MAX: usize = 16;

    /// Stands for the channel of a client that has none. It has the prefix of named channels, and is the hash of no name.
    pub(crate) const NONE: ChannelId = ChannelId(HASHED);

    /// Creates an id from the low `2 * group` hexadecimal digits of `bits`.
    pub fn from_bits(bits: u128, group: usize) -> Self {
        let digits = 2 * group.clamp(1, Self::GROUP_DIGITS_MAX) as u32;
        ChannelId(if digits >= 32 { bits } else { bits & ((1u128 << (4 * digits)) - 1) })
    }

    /// Creates the id of an ephemeral channel, such as one of Pusher, from the hash of its name. It is not in the catalogue.
    pub fn of_hash(hash: [u8; 12]) -> Self {
        let low = hash.iter().fold(0, |bits, byte| (bits << 8) | u128::from(*byte));
        ChannelId(HASHED | low)
    }

    /// Returns whether the id could come from [`ChannelId::of_hash`]. So could one in four billion random 32-digit ids,
    /// so check the catalogue first.
    pub fn is_hashed(self) -> bool {
        self.0 >> 96 == HASHED >> 96
    }

    /// Returns the numeric value.
    pub fn bits(self) -> u128 {
        self.0
    }

    /// Parses an id such as `D679-05F5`, in any case and with or without the hyphen.
    pub fn parse(text: &str, group: usize) -> Option<Self> {
        // Most texts are names.
        if text.len() / 2 != group {
            return None;
        }
        let (high, low) = text.split_once(['-', '_']).or_else(|| text.split_at_checked(group))?;
        if high.len() != group || low.len() != group || group > Self::GROUP_DIGITS_MAX {
            return None;
        }
        high.chars()
            .chain(low.chars())
            .try_fold(0, |bits, digit| Some((bits << 4) | u128::from(digit.to_digit(16)?)))
            .map(ChannelId)
    }

    /// Returns a `/channels/` path with its id in canonical form, if that changes it. Path rules match only this form.
    pub fn respell(path: &str, group: usize) -> Option<String> {
        let rest = path.strip_prefix("/channels/")?;
        let (id, suffix) = rest.split_at_checked(rest.find('/').unwrap_or(rest.len()))?;
        let shown = ChannelId::parse(id, group)?.display(group).to_string();
        (shown != id).then(|| format!("/channels/{shown}{suffix}"))
    }

    /// Formats the id with `group` digits on each side of the hyphen.
    pub fn display(self, group: usize) -> impl fmt::Display {
        struct Shown(u128, usize);
        impl fmt::Display for Shown {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let Shown(bits, group) = *self;
                let shift = 4 * group.min(ChannelId::GROUP_DIGITS_MAX);
                let low = bits & ((1u128 << shift) - 1);
                write!(f, "{:0group$X}-{:0group$X}", bits >> shift, low)
            }
        }
        Shown(self.0, group)
    }
}

impl fmt::Debug for ChannelId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "channel {:X}", self.bits())
    }
}

/// The index of a shard, which is one core's part of a node. Shard 0 also hosts the control plane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId(pub u16);

/// Shard 0, which has the control plane and the links to other nodes.
pub(crate) const FIRST_SHARD: ShardId = ShardId(0);

/// A node's id in Raft. It is never 0, and is either random or loaded from the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    /// Writes 16 lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A node session: one uninterrupted period in which a node is live. It is never 0, is never reused, and is the first
/// part of each client id. An evicted node closes its clients and starts a new session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeSession(pub u64);

/// A shard of any node.
pub(crate) type ShardAddr = (NodeSession, ShardId);

impl fmt::Display for NodeSession {
    /// Writes 16 lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "life {self}")
    }
}

/// An outbound connection attempt to another node or an API, numbered by the shard that requested it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DialId(pub u64);

/// A client's id. It is opaque to clients, unique in the cluster and never reused.
///
/// The id also locates the connection, by node session, shard and serial number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId {
    /// The session of the client's node.
    pub session: NodeSession,
    /// The shard that holds the connection.
    pub shard: ShardId,
    /// The client's serial number on that shard, starting at 1.
    pub serial: u64,
}

/// The serial number bit that marks a one-shot client.
const ONCE: u64 = 1 << 47;

impl ClientId {
    /// Marks the client as one-shot: a round-robin queue removes it after assigning it one message.
    #[must_use]
    pub fn once(self) -> Self {
        ClientId { serial: self.serial | ONCE, ..self }
    }

    /// Returns whether the client is one-shot.
    pub fn is_once(self) -> bool {
        self.serial & ONCE != 0
    }

    /// Returns the digits that [`fmt::Display`] writes.
    pub(crate) fn digits(self) -> [u8; 32] {
        let low = (u64::from(self.shard.0) << 48) | (self.serial & 0xFFFF_FFFF_FFFF);
        let bytes = ((u128::from(self.session.0) << 64) | u128::from(low)).to_be_bytes();
        let digit = |nibble: u8| b"0123456789abcdef".get(usize::from(nibble)).copied().unwrap_or_default();
        let mut digits = [0; 32];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
            *pair = [digit(byte >> 4), digit(byte & 0xF)];
        }
        digits
    }

    /// Parses exactly the [`fmt::Display`] format.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 32 {
            return None;
        }
        let mut bits = 0u128;
        for digit in text.bytes() {
            let value = match digit {
                b'0'..=b'9' => digit - b'0',
                b'a'..=b'f' => digit - b'a' + 10,
                _ => return None,
            };
            bits = (bits << 4) | u128::from(value);
        }
        let (node, shard, serial) = ((bits >> 64) as u64, ShardId((bits >> 48) as u16), bits as u64 & 0xFFFF_FFFF_FFFF);
        Some(ClientId { session: NodeSession(node), shard, serial })
    }
}

impl fmt::Display for ClientId {
    /// Writes 32 lower-case hexadecimal digits. Apart from the one-shot bit, serial numbers are below 2^47, which lasts
    /// four years at a million clients per second and shard.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {self}")
    }
}

/// A socket of one shard, allocated by the host's slab. Indices are reused, each time with a new generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId {
    /// The slab index.
    pub index: u32,
    /// How many times the index was used before.
    pub generation: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_id_parses_in_any_spelling() {
        let id = ChannelId::from_bits(0xD679_05F5, 4);
        assert_eq!(id.display(4).to_string(), "D679-05F5");
        for same in ["D679-05F5", "d679-05f5", "D67905F5", "d679_05F5"] {
            assert_eq!(ChannelId::parse(same, 4), Some(id), "{same}");
        }
        for bad in ["D679-05F", "D679-05F5-", "", "-", "D679 05F5", "+679-05F5", "D67-905F5", "D679-05F\u{b5}"] {
            assert_eq!(ChannelId::parse(bad, 4), None, "{bad}");
        }
        assert_eq!(ChannelId::respell("/channels/d67905f5/connect", 4).as_deref(), Some("/channels/D679-05F5/connect"));
        for path in ["/channels/D679-05F5/connect", "/channels", "/channels/create", "/cluster/d67905f5", "/"] {
            assert_eq!(ChannelId::respell(path, 4), None, "{path}");
        }
        let long = ChannelId::from_bits(u128::MAX, 16);
        assert_eq!(ChannelId::parse(&long.display(16).to_string(), 16), Some(long));
    }

    #[test]
    fn client_id_round_trips_and_rejects_other_formats() {
        let id = ClientId { session: NodeSession(0xABCD), shard: ShardId(3), serial: 77 };
        assert_eq!(ClientId::parse(&id.to_string()), Some(id));
        for bad in ["", "+0000000000000000000000000000000", "0", &id.to_string().to_uppercase()] {
            assert_eq!(ClientId::parse(bad), None, "{bad}");
        }
    }
}
