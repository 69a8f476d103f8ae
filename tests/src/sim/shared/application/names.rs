//! The names of the application's channels.

use std::sync::LazyLock;

use super::presence::ROOMS;
use crate::sim::shared::redis::slot_of;
use crate::sim::shared::relay::SLOT_STRIDE;

pub(crate) const FEED: &str = "feed:app";
pub(crate) const PRIVATE: &str = "private:1";
pub(crate) const DEVICES: u64 = 7;

/// One for each primary of a cluster.
static ROOM_NAMES: LazyLock<[String; ROOMS]> = LazyLock::new(|| {
    let named = |slot: u16| (0..).map(|number| format!("room:{number}")).find(|name| slot_of(name.as_bytes()) == slot);
    [2, 8, 14].map(|multiple| named(multiple * SLOT_STRIDE).unwrap())
});

pub(crate) fn room(room: usize) -> &'static str {
    &ROOM_NAMES[room]
}

pub(crate) fn parse_room(name: &serde_json::Value) -> usize {
    ROOM_NAMES.iter().position(|room| name == room).unwrap_or_else(|| panic!("{name} is not a room"))
}

pub(crate) fn device(number: u64) -> String {
    format!("device:{number}")
}
