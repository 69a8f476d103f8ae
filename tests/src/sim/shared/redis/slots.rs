//! Which primary of a Redis Cluster has which slot.

use std::collections::{BTreeMap, BTreeSet};

const SLOTS: u16 = 16_384;

pub fn slot_of(key: &[u8]) -> u16 {
    let after_brace = key.iter().position(|byte| *byte == b'{').map(|at| &key[at + 1..]);
    let tag = after_brace.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    let mut crc = 0_u16;
    for byte in tag.filter(|tag| !tag.is_empty()).unwrap_or(key) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = (crc << 1) ^ ((crc >> 15) * 0x1021);
        }
    }
    crc % SLOTS
}

#[derive(Clone, Copy)]
pub(crate) struct Migration {
    pub slot: u16,
    pub from: usize,
    pub to: usize,
}

pub(crate) struct Slots {
    primaries: usize,
    /// The slots that have been moved, with their primary.
    moved: BTreeMap<u16, usize>,
    migration: Option<Migration>,
}

impl Slots {
    pub(crate) fn new(primaries: usize) -> Self {
        Slots { primaries, moved: BTreeMap::new(), migration: None }
    }

    pub(crate) fn owner(&self, slot: u16) -> usize {
        self.moved.get(&slot).copied().unwrap_or(usize::from(slot) * self.primaries / usize::from(SLOTS))
    }

    pub(crate) fn migration(&self) -> Option<Migration> {
        self.migration
    }

    pub(crate) fn start_migration(&mut self, slot: u16) {
        assert!(self.primaries > 1 && self.migration.is_none(), "only a cluster moves slots, and one at a time");
        let from = self.owner(slot);
        self.migration = Some(Migration { slot, from, to: (from + 1) % self.primaries });
    }

    pub(crate) fn finish_migration(&mut self) -> Option<Migration> {
        self.migration.take().inspect(|migration| _ = self.moved.insert(migration.slot, migration.to))
    }

    /// The first slot, the last slot and the primary of each range.
    pub(crate) fn ranges(&self) -> Vec<(u16, u16, usize)> {
        let shares = (0..=self.primaries).map(|n| (n * usize::from(SLOTS)).div_ceil(self.primaries) as u16);
        let starts: BTreeSet<u16> = self.moved.keys().flat_map(|slot| [*slot, slot + 1]).chain(shares).collect();
        starts.iter().zip(starts.iter().skip(1)).map(|(first, next)| (*first, next - 1, self.owner(*first))).collect()
    }
}
