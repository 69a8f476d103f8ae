//! Names of things, each a type of its own so that they cannot be mixed up.

use std::fmt;

/// A channel, unique in the cluster: two groups of `WRS_ID_LENGTH` upper-case hexadecimal digits (`D679-05F5`).
///
/// The digits are kept as a number; how many there are is the node's configuration (1 to 16 per group).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// Aligned as a `u128` is, it would bring padding into every client, timer and action.
#[repr(Rust, packed(8))]
pub struct ChannelId(u128);

/// What the ids of channels that are known by a name begin with, so that a shard may make room for one that it has not heard of.
const NAMED: u128 = 0x6E61_6D65 << 96;

impl ChannelId {
    /// The longest group, in digits: two of them fill the number.
    pub const GROUP_DIGITS_MAX: usize = 16;

    /// The id whose digits are the low `2 * group` hexadecimal digits of `bits`.
    pub fn from_bits(bits: u128, group: usize) -> Self {
        let digits = 2 * group.clamp(1, Self::GROUP_DIGITS_MAX) as u32;
        ChannelId(if digits >= 32 { bits } else { bits & ((1u128 << (4 * digits)) - 1) })
    }

    /// The id of a channel that comes into being when somebody uses its name, and stands in no catalogue.
    pub fn named(hash: [u8; 12]) -> Self {
        let low = hash.iter().fold(0, |bits, byte| (bits << 8) | u128::from(*byte));
        ChannelId(NAMED | low)
    }

    /// Whether [`ChannelId::named`] may have made it. One in four billion ids of 32 digits looks so, too: ask the catalogue first.
    pub fn is_named(self) -> bool {
        self.0 >> 96 == NAMED >> 96
    }

    /// The digits as a number.
    pub fn bits(self) -> u128 {
        self.0
    }

    /// Reads `D679-05F5`, in whatever case and with or without its hyphen; `None` for any other shape.
    pub fn parse(text: &str, group: usize) -> Option<Self> {
        let (high, low) = text.split_once(['-', '_']).or_else(|| text.split_at_checked(group))?;
        if high.len() != group || low.len() != group || group > Self::GROUP_DIGITS_MAX {
            return None;
        }
        high.chars()
            .chain(low.chars())
            .try_fold(0, |bits, digit| Some((bits << 4) | u128::from(digit.to_digit(16)?)))
            .map(ChannelId)
    }

    /// A path below `/channels/` with the channel's id as it is shown, if it is spelt otherwise: rules about paths know one
    /// spelling of each.
    pub fn respell(path: &str, group: usize) -> Option<String> {
        let rest = path.strip_prefix("/channels/")?;
        let (id, behind) = rest.split_at_checked(rest.find('/').unwrap_or(rest.len()))?;
        let shown = ChannelId::parse(id, group)?.display(group).to_string();
        (shown != id).then(|| format!("/channels/{shown}{behind}"))
    }

    /// Writes the id with `group` digits on each side of the hyphen.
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

/// One core's share of a node, counted from 0. Shard 0 also holds the node's control plane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId(pub u16);

/// The shard of each node that has the links to other nodes, and the control plane.
pub const GATE: ShardId = ShardId(0);

/// A node of a cluster, never 0: drawn at random when the node starts, or kept in its data directory. What Raft knows it by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    /// Sixteen lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One unbroken stay of a node among the live ones, never 0 and never used again: the first part of each client's id. A node
/// that was counted out closes its clients and begins another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Life(pub u64);

impl fmt::Display for Life {
    /// Sixteen lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "life {self}")
    }
}

/// An attempt to reach another node, or an API; numbered by the shard that asked for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DialId(pub u64);

/// A client: one connection to a channel. Opaque to clients, unique in the cluster and never used again.
///
/// It says where its connection is: the node's life, the shard and a serial number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId {
    /// The life of its node.
    pub life: Life,
    /// The shard that holds the connection.
    pub shard: ShardId,
    /// Counts the shard's clients, from 1.
    pub serial: u64,
}

/// The bit of a serial number that says that its client takes one message.
const ONCE: u64 = 1 << 47;

impl ClientId {
    /// The same for a client that takes one message and leaves: a queue lets it go with its turn.
    #[must_use]
    pub fn once(self) -> Self {
        ClientId { serial: self.serial | ONCE, ..self }
    }

    /// Whether it takes one message and leaves.
    pub fn is_once(self) -> bool {
        self.serial & ONCE != 0
    }

    /// The digits that [`fmt::Display`] writes.
    pub(crate) fn digits(self) -> [u8; 32] {
        let place = (u64::from(self.shard.0) << 48) | (self.serial & 0xFFFF_FFFF_FFFF);
        let bytes = ((u128::from(self.life.0) << 64) | u128::from(place)).to_be_bytes();
        let digit = |nibble: u8| b"0123456789abcdef".get(usize::from(nibble)).copied().unwrap_or_default();
        let mut digits = [0; 32];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
            *pair = [digit(byte >> 4), digit(byte & 0xF)];
        }
        digits
    }

    /// Reads what [`fmt::Display`] writes; `None` for any other shape.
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
        Some(ClientId { life: Life(node), shard, serial })
    }
}

impl fmt::Display for ClientId {
    /// Thirty-two lower-case hexadecimal digits. A serial number is below 2^47, the bit above it aside: a shard that took a
    /// million clients a second would come to its end after four years.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {self}")
    }
}

/// A socket of one shard. The adapter's slab gives it out: an index that is used again, and a generation that is not.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId {
    /// The slab's index.
    pub index: u32,
    /// How often the index had been used before.
    pub generation: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_id_reads_every_spelling_of_what_it_writes() {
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
    fn a_client_id_reads_what_it_writes_and_nothing_else() {
        let id = ClientId { life: Life(0xABCD), shard: ShardId(3), serial: 77 };
        assert_eq!(ClientId::parse(&id.to_string()), Some(id));
        for bad in ["", "+0000000000000000000000000000000", "0", &id.to_string().to_uppercase()] {
            assert_eq!(ClientId::parse(bad), None, "{bad}");
        }
    }
}
