//! Finds the removed messages that new settings would show again, because their rows still exist.

use super::Machine;
use crate::machine::header::Content;
use crate::machine::map::{Map, Result};
use crate::machine::page::Reader;
use crate::machine::update::step_rows;
use crate::protocol::{ChannelKey, Kind, Operation, Settings};

/// The deletion of a history's hidden rows.
pub(crate) struct Trim {
    /// The write that starts the deletion. It repeats the current settings, which makes the channel's timer due.
    pub(crate) operation: Operation,
    /// How many entries the deletion takes at least.
    pub(crate) steps: usize,
}

impl Machine {
    /// Returns the revision of a channel's settings.
    pub(crate) fn revision(&self, map: &dyn Map, channel: ChannelKey) -> Result<u32> {
        Ok(self.headers.get(map, channel)?.revision())
    }

    /// Returns the deletion that must precede `settings`, if they would show a message that is hidden at log time `time`.
    pub(crate) fn trim_before(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        settings: Settings,
        time: u64,
    ) -> Result<Option<Trim>> {
        let header = self.headers.get(map, channel)?;
        let mut configured = header.content;
        configured.configure(settings, true);
        let (Content::History(old), Content::History(new)) = (header.content, configured) else { return Ok(None) };
        let first = |history| Reader { map, channel, history, now: self.now.at(time) }.first();
        let first_shown = first(old)?;
        let settings =
            Settings { size: old.size_max, bytes: old.bytes_max, kind: Kind::History { ttl_ms: old.ttl_ms } };
        Ok((first(new)? < first_shown).then(|| Trim {
            operation: Operation::Configure { revision: header.revision(), settings },
            steps: ((first_shown - 1 - old.trimmed) as usize).div_ceil(step_rows()),
        }))
    }
}
