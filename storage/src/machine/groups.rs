//! Storage quotas: keeps the total *charge* (the accounted bytes) of each group of channels and stored schedules that share a quota.
//! Group 0 means no quota.

use super::header::Header;
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;

fn key(group: u64) -> Key {
    Key::new(Space::Groups).with(group)
}

pub(super) fn charge(map: &dyn Map, group: u64) -> Result<u64> {
    Ok(rows::get(map, &key(group))?.unwrap_or(0))
}

pub(super) fn change(map: &mut dyn Map, group: u64, added: u64, removed: u64) -> Result<()> {
    if group == 0 || added == removed {
        return Ok(());
    }
    match (charge(map, group)? + added).saturating_sub(removed) {
        0 => map.remove(&key(group)),
        total => rows::put(map, &key(group), &total, &[]),
    }
}

/// Records that a channel's header has changed.
pub(super) fn replace(map: &mut dyn Map, old: &Header, new: &Header) -> Result<()> {
    if old.group() == new.group() {
        return change(map, new.group(), new.total_charge(), old.total_charge());
    }
    change(map, old.group(), 0, old.total_charge())?;
    change(map, new.group(), new.total_charge(), 0)
}
