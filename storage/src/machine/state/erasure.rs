//! What an erasure needs from the state machine: whether entries have deleted anything, and which histories still store hidden messages.

use super::Machine;
use crate::machine::header::{Content, Header, History};
use crate::machine::keys::Space;
use crate::machine::map::{Map, Result};
use crate::machine::page::Reader;
use crate::machine::{feeds, inventory};
use crate::protocol::{ChannelKey, Kind, Operation, Settings};

/// How many channels one search examines. Each can cost a few reads from the disk, during which no entry is applied.
const SEARCHED_CHANNELS: usize = 32;
/// How many of a feed's waiting sources it examines.
const SEARCHED_SOURCES: usize = 1_024;

/// The kinds of unreadable data that entries have left on the disk. It is not part of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Deletions {
    /// Data that is only in the log or in older tables, because its rows were removed or it was never stored.
    pub(crate) has_removed: bool,
    /// Messages that still have rows, although the limits of their history hide them.
    pub(crate) has_hidden: bool,
}

impl Deletions {
    /// Notes a change of a channel. The expiry of messages need not count, because a timer removes their rows.
    #[inline]
    pub(super) fn on_changed(&mut self, old: &Header, new: &Header) {
        let Content::History(history) = &new.content else { return };
        let limits = |history: &History| (history.last, history.size_max, history.bytes_max);
        self.has_hidden |= history.exceeds_limits()
            && !matches!(&old.content, Content::History(old) if limits(old) == limits(history));
    }
}

/// Returns whether a write other than an append counts as a deletion, whatever it does. It may replace a client's text without a removal,
/// or have one that is stored only in the log, such as the error of a late nack.
#[inline]
pub(super) fn leaves_text(operation: &Operation) -> bool {
    use Operation::*;
    !matches!(
        operation,
        Pause { group: None, .. }
            | Resume(None)
            | Append(_)
            | Configure { .. }
            | JoinGroup(_)
            | Disconnect(_)
            | SetOffset { .. }
            | Copied(_)
            | Reported(_)
    )
}

/// A history that stores hidden messages.
pub(crate) struct HiddenMessages {
    pub(crate) channel: ChannelKey,
    /// The write that makes the history delete them. It repeats the present limits, so it is valid in every format.
    pub(crate) trim: Operation,
    /// The offset of the newest one.
    last: u64,
}

/// The result of examining some channels.
#[derive(Default)]
pub(crate) struct Search {
    pub(crate) hidden: Vec<HiddenMessages>,
    /// The deleted channels that a feed has yet to finish copying. It keeps their names, and the messages that it has taken.
    pub(crate) awaited_sources: u64,
    /// The channel to continue with, unless it has reached the last one.
    pub(crate) next: Option<ChannelKey>,
}

impl Machine {
    /// Returns what the entries since the last call have deleted.
    pub(crate) fn take_deletions(&mut self) -> Deletions {
        std::mem::take(&mut self.deletions)
    }

    /// Returns the time of the last entry in milliseconds since 1970, if it is known.
    pub(crate) fn wall_time(&self) -> Option<u64> {
        self.wall_clock.at(self.now.time)
    }

    /// Returns whether the next entry will continue a job, such as the deletion of a large channel.
    pub(crate) fn has_unfinished_work(&self) -> bool {
        self.next_due().is_some_and(|due| due <= self.now.time)
    }

    /// Examines some channels from `first` on.
    pub(crate) fn search(&self, map: &dyn Map, first: ChannelKey) -> Result<Search> {
        let mut found = Search { next: Some(first), ..Search::default() };
        for _ in 0..crate::steps::scaled(SEARCHED_CHANNELS, 2) {
            let channel = found.next.map_or(Ok(None), |next| inventory::next_channel(map, Space::Data, next))?;
            found.next = channel.and_then(|channel| channel.0.checked_add(1)).map(ChannelKey);
            let Some(channel) = channel else { break };
            found.awaited_sources += self.count_deleted_sources(map, channel)?;

            let header = self.headers.get(map, channel)?;
            let Content::History(history) = header.content else { continue };
            let last = Reader { map, channel, history, now: self.now }.first()? - 1;
            if last > history.trimmed {
                let kind = Kind::History { ttl_ms: history.ttl_ms };
                let settings = Settings { size: history.size_max, bytes: history.bytes_max, kind };
                let trim = Operation::Configure { revision: header.revision(), settings };
                found.hidden.push(HiddenMessages { channel, trim, last });
            }
        }
        Ok(found)
    }

    /// The sources beyond the limit count as one, because any of them may be deleted.
    fn count_deleted_sources(&self, map: &dyn Map, feed: ChannelKey) -> Result<u64> {
        if feeds::lag(map, feed)? == 0 {
            return Ok(0);
        }
        let sources = feeds::sources(map, feed, ChannelKey(0), SEARCHED_SOURCES)?;
        sources.iter().try_fold(u64::from(sources.len() == SEARCHED_SOURCES), |count, (source, ..)| {
            Ok(count + u64::from(!self.headers.get(map, *source)?.has_data()))
        })
    }

    pub(crate) fn still_stores(&self, map: &dyn Map, hidden: &HiddenMessages) -> Result<bool> {
        let content = self.headers.get(map, hidden.channel)?.content;
        Ok(matches!(content, Content::History(history) if history.trimmed < hidden.last))
    }
}
