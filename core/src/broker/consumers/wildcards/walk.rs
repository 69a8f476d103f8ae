//! Iterates over a namespace's sorted channel names for a wildcard *snapshot*, which sends the latest message of each matching channel.

use crate::base::name::ChannelName;
use crate::broker::history::latest::{HistoryRef, Listed};

/// A pass from the first name with the pattern's literal prefix to the last.
///
/// After a restart it continues to the end, and then from the first name to where it was. A subscriber whose snapshot is restarted by one
/// message gap after another therefore still gets every channel.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The last name that was examined, and the number of names up to it.
    after: Option<ChannelName>,
    examined: u64,
    /// Where it was restarted, and whether it has returned to the first name since.
    stop: Option<ChannelName>,
    has_wrapped: bool,
    is_done: bool,
    is_truncated: bool,
}

impl Walk {
    pub(super) fn restart(&mut self) {
        *self = if self.is_done {
            Walk::default()
        } else {
            let stop = self.after.clone();
            Walk { after: self.after.take(), examined: self.examined, stop, ..Walk::default() }
        };
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// The name after which it continues.
    pub(super) fn position(&self) -> Option<&ChannelName> {
        self.after.as_ref()
    }

    /// Examines the names after its position, of which `count` were requested, and returns the matching histories. `names_max` is
    /// `maxSnapshot`.
    pub(super) fn advance(
        &mut self,
        names: Vec<Listed>,
        pattern: &ChannelName,
        names_max: u64,
        count: usize,
    ) -> Vec<HistoryRef> {
        let mut found = Vec::new();
        let mut names = names.into_iter();
        for _ in 0..count {
            let is_wanted =
                |name: &ChannelName| !self.has_wrapped || self.stop.as_ref().is_some_and(|stop| name <= stop);
            let next = names.next().filter(|listed| is_wanted(&listed.name));
            self.is_truncated |= next.is_some() && self.examined >= names_max;
            let Some(Listed { name, history }) = next.filter(|_| self.examined < names_max) else {
                self.is_done = self.has_wrapped || self.stop.is_none();
                self.after = None;
                self.examined = 0;
                self.has_wrapped = true;
                break;
            };
            if let Some(history) = history
                && pattern.matches(&name)
            {
                found.push(history);
            }
            self.after = Some(name);
            self.examined += 1;
        }
        found
    }
}
