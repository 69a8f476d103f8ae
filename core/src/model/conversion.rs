//! Converts existing in-memory channels when their namespace becomes durable: which ones qualify, and what settings they then have. *First
//! use* is the creation of a channel by a publish or subscribe to its name, with the namespace's settings.

use super::channel::{Channel, Properties, Retention};
use super::pattern::Pattern;

impl Channel {
    /// Whether first use has created it as a `pub-sub` channel whose messages are at most in memory. A closable one is left
    /// to end there, because its replacement would be an empty stream that is open again.
    pub(crate) fn is_convertible(&self) -> bool {
        let is_in_memory = !self.is_durable() && !self.shared;
        is_in_memory && !self.closable && self.pattern == Pattern::PubSub && self.is_created_on_use()
    }

    /// Whether a namespace converts its channels if first use creates this one in it.
    pub(crate) fn is_durable_history(&self) -> bool {
        self.is_durable() && self.pattern == Pattern::PubSub
    }

    /// The durable channel that replaces this one in a namespace that creates `on_use`. It has no storage key yet.
    pub(crate) fn converted(&self, on_use: &Channel) -> Channel {
        let properties = match self.revision {
            0 => Properties { creator: self.creator, ..Properties::clone(on_use) },
            // The catalogue does not record which settings a request has changed, so all stay. But the limits that were chosen for
            // memory must not delete what the namespace now keeps.
            _ => Properties {
                storage: on_use.storage.clone(),
                history: on_use.history.map(|wanted| self.history.map_or(wanted, |own| higher_limits(own, wanted))),
                timeout_ms: self.timeout_ms.zip(on_use.timeout_ms).map(|(own, wanted)| own.max(wanted)),
                ..Properties::clone(self)
            },
        };
        Channel { name: self.name.clone(), ..properties.into() }
    }
}

fn higher_limits(one: Retention, other: Retention) -> Retention {
    Retention {
        size: one.size.max(other.size),
        ttl_ms: one.ttl_ms.max(other.ttl_ms),
        bytes: one.bytes.max(other.bytes),
    }
}
