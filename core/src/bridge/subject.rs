//! Maps a channel name to the NATS subject or Redis channel on which the bridge (`WRS_BRIDGE`) exchanges its messages.

use crate::base::name::{ChannelName, SEPARATOR};
use crate::settings::{BridgeSettings, BridgeSystem};

/// `room:a.b` is `wrs.room.a%2Eb` on NATS and `wrs:room:a.b` on Redis. Names contain neither `%` nor wildcards, so different names
/// have different subjects.
pub(super) fn subject(settings: &BridgeSettings, name: &ChannelName) -> String {
    let prefix = settings.prefix();
    match settings.system() {
        BridgeSystem::Nats => format!("{prefix}.{}", name.as_str().replace('.', "%2E").replace(SEPARATOR, ".")),
        BridgeSystem::Redis => format!("{prefix}{SEPARATOR}{name}"),
    }
}
