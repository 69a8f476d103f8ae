//! Which primary stores which key. Redis Cluster divides the keys into slots, and any other engine has one primary for all.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::boxed_map::BoxedMap;
use crate::redis::wire::scripts::Reply;

pub(in crate::redis) const SLOTS: u16 = 16_384;

/// The slot of a key with this hash tag: its CRC-16/XMODEM.
pub(in crate::redis) fn slot_of(tag: &str) -> u16 {
    let step = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    tag.bytes().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(byte) << 8), step)) % SLOTS
}

/// Where a primary listens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::redis) enum Address {
    /// At one of the URLs in `WRS_ENGINE`.
    Configured,
    /// At a host and port that the engine has named.
    Announced(Arc<str>, u16),
}

impl Address {
    /// An empty host stands for that of the server which has sent it.
    fn announced(host: &str, port: u16, own_host: &str) -> Option<Self> {
        let host = if host.is_empty() { own_host } else { host };
        let is_host = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte));
        (is_host && host.len() < 256 && port > 0).then(|| Address::Announced(host.into(), port))
    }

    /// Reads an array that starts with a host and a port.
    pub(in crate::redis) fn decode(reply: &Reply, own_host: &str) -> Option<Self> {
        let [host, port, ..] = reply.items()? else { return None };
        let port = port.number().or_else(|| port.text()?.parse().ok())?;
        Address::announced(host.text().unwrap_or_default(), port.try_into().ok()?, own_host)
    }
}

/// An error which says that a call has not run, and may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Redirect {
    Moved(u16, Address),
    /// The slot is being moved to this primary, which already has the key.
    Ask(Address),
    Again,
}

impl Redirect {
    pub(in crate::redis) fn decode(reply: &Reply, own_host: &str) -> Option<Self> {
        let Reply::Error(error) = reply else { return None };
        let mut words = error.split(' ');
        let code = words.next()?;
        let target = words.next().zip(words.next()).and_then(|(slot, address)| {
            let (host, port) = address.rsplit_once(':')?;
            let address = Address::announced(host.trim_matches(['[', ']']), port.parse().ok()?, own_host)?;
            Some((slot.parse().ok().filter(|slot| *slot < SLOTS)?, address))
        });
        match (code, target) {
            ("MOVED", Some((slot, address))) => Some(Redirect::Moved(slot, address)),
            ("ASK", Some((_, address))) => Some(Redirect::Ask(address)),
            ("MOVED" | "ASK" | "TRYAGAIN" | "NOSCRIPT", _) => Some(Redirect::Again),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(in crate::redis) struct SlotMap {
    /// The last slot and the primary of each range, by its first slot.
    ranges: BoxedMap<u16, (u16, Address)>,
    /// What `MOVED` has corrected since.
    moved: BoxedMap<u16, Address>,
}

impl SlotMap {
    pub(in crate::redis) fn single(address: Address) -> Self {
        SlotMap { ranges: [(0, (SLOTS - 1, address))].into(), ..SlotMap::default() }
    }

    /// Reads the reply to `CLUSTER SLOTS`. A range without a usable address has no primary.
    pub(in crate::redis) fn decode(reply: &Reply, own_host: &str) -> Option<Self> {
        let slot = |reply: &Reply| u16::try_from(reply.number()?).ok();
        let range = |range: &Reply| {
            let [first, last, primary, ..] = range.items()? else { return None };
            Some((slot(first)?, (slot(last)?, Address::decode(primary, own_host)?)))
        };
        let ranges: BoxedMap<_, _> = reply.items()?.iter().filter_map(range).collect();
        (!ranges.is_empty()).then(|| SlotMap { ranges, ..SlotMap::default() })
    }

    pub(in crate::redis) fn owner(&self, slot: u16) -> Option<&Address> {
        let range = || self.ranges.range(..=slot).next_back().map(|(_, range)| range).filter(|(last, _)| slot <= *last);
        self.moved.get(&slot).or_else(|| range().map(|(_, address)| address))
    }

    /// Returns one slot of each primary.
    pub(in crate::redis) fn one_slot_each(&self) -> BTreeMap<&Address, u16> {
        let ends = self.ranges.iter().flat_map(|(first, (last, _))| [*first, *last]);
        self.moved.keys().copied().chain(ends).filter_map(|slot| Some((self.owner(slot)?, slot))).collect()
    }

    /// Iterates over the primaries, with repeats.
    pub(in crate::redis) fn owners(&self) -> impl Iterator<Item = &Address> {
        self.ranges.values().map(|(_, address)| address).chain(self.moved.values())
    }

    pub(in crate::redis) fn set_owner(&mut self, slot: u16, address: Address) {
        self.moved.insert(slot, address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: &str, port: u16) -> Address {
        Address::Announced(host.into(), port)
    }

    #[test]
    fn slots_are_those_of_the_cluster_specification() {
        assert_eq!([slot_of("123456789"), slot_of("foo"), slot_of("")], [0x31C3, 12_182, 0]);
    }

    #[test]
    fn redirects_name_their_target() {
        for (error, expected) in [
            ("MOVED 7 10.0.0.1:6380", Some(Redirect::Moved(7, at("10.0.0.1", 6380)))),
            ("MOVED 7 :6380", Some(Redirect::Moved(7, at("own", 6380)))),
            ("ASK 7 ::1:6380", Some(Redirect::Ask(at("::1", 6380)))),
            ("MOVED 7 ?:6380", Some(Redirect::Again)),
            ("MOVED 16384 a:1", Some(Redirect::Again)),
            ("TRYAGAIN Multiple keys request during rehashing of slot", Some(Redirect::Again)),
            ("ERR MOVED 7 a:1", None),
        ] {
            assert_eq!(Redirect::decode(&Reply::Error(error.to_owned()), "own"), expected, "{error}");
        }
    }

    #[test]
    fn a_slot_between_ranges_has_no_primary_until_it_is_moved() {
        let range = |first, last, host: &'static str| {
            let primary = Reply::Array(vec![Reply::Bytes(host.into()), Reply::Integer(1)]);
            Reply::Array(vec![Reply::Integer(first), Reply::Integer(last), primary])
        };
        let reply = Reply::Array(vec![range(10, 19, "b"), range(0, 4, ""), range(5, 9, "?")]);
        let mut map = SlotMap::decode(&reply, "a").unwrap();
        map.set_owner(6, at("c", 1));
        let owners = [4, 5, 6, 19, 20].map(|slot| map.owner(slot).cloned());
        assert_eq!(owners, [Some(at("a", 1)), None, Some(at("c", 1)), Some(at("b", 1)), None]);
    }
}
