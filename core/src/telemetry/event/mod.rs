//! Log events. The core emits an event with fields, and the host adds the time and writes it as one line.

mod field;
mod format;
mod table;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use crate::base::throttle::Throttle;
use crate::base::time::{Time, rfc_3339};
use crate::settings::LogFormat;
use crate::telemetry::metrics::Limit;

pub(crate) use field::Plain;
use format::{Json, Text};
pub use table::Event;

/// The severity of an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    /// What each client does. It is logged only with `WRS_DEBUG`.
    Debug,
    /// What the node does.
    Info,
    /// What an operator should look at.
    Warn,
}

impl Level {
    /// The level as both formats write it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
        }
    }
}

/// A log event, as [`Host::log`](crate::host::Host::log) receives it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEvent(pub(crate) Event);

impl From<Event> for LogEvent {
    fn from(event: Event) -> Self {
        LogEvent(event)
    }
}

impl LogEvent {
    /// The event's severity.
    pub fn level(&self) -> Level {
        self.0.level()
    }

    /// The event's stable name, such as `node-stalled`.
    pub fn name(&self) -> &'static str {
        self.0.name()
    }

    /// For `log-level-changed`: the lowest level that the host should log from now on, for all shards of the node.
    pub fn new_level(&self) -> Option<Level> {
        if let Event::LogLevelChanged { to } = self.0 { Some(to) } else { None }
    }

    /// The event as text, without a timestamp or a newline. `id_length` is `WRS_ID_LENGTH`.
    pub fn text(&self, id_length: usize) -> impl Display + '_ {
        Text { event: &self.0, id_length }
    }

    /// The event as a JSON object. `time` is in the format of RFC 3339.
    pub(crate) fn json<'a>(&'a self, time: &'a str, id_length: usize) -> impl Display + 'a {
        Json { event: &self.0, time, id_length }
    }

    /// The event as a log line. `since_epoch` is the wall-clock time.
    pub(crate) fn format(&self, format: LogFormat, id_length: usize, since_epoch: Duration) -> String {
        let time = rfc_3339(since_epoch);
        match format {
            LogFormat::Text => format!("{time} {}", self.text(id_length)),
            LogFormat::Json => self.json(&time, id_length).to_string(),
        }
    }
}

/// The least time between two lines about the same limit.
pub(crate) const LIMIT_SILENCE: Duration = Duration::from_secs(10);

/// Keeps a limit that is hit all the time from filling the log. The first hit is logged at once. After that there is at most one
/// line every ten seconds, with the number of hits since the last one.
#[derive(Clone, Debug, Default)]
pub(crate) struct LimitLog {
    silent: [Throttle; Limit::COUNT],
}

impl LimitLog {
    /// Counts a hit. Returns the event to log, if one is due.
    pub(crate) fn record(&mut self, now: Time, limit: Limit) -> Option<Event> {
        let times = self.silent.get_mut(limit as usize)?.record(now)?;
        Some(Event::LimitReached { limit, times })
    }
}
