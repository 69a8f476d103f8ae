//! The recent refusals and forced closes of one shard, and the rate limit for their log lines.
//!
//! Both limits apply per reason, so that a flood of one kind does not hide the others.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use super::event::{Event, LIMIT_SILENCE};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ClientId;
use crate::base::throttle::Throttle;
use crate::base::time::Time;

/// The most entries that a shard keeps.
const ENTRIES_MAX: usize = 1_000;
/// How many of a reason's latest entries are searched for one that a refusal repeats.
const REPEAT_DISTANCE: usize = 32;
/// The most log lines per reason in one [`LIMIT_SILENCE`].
const LINES_MAX: u32 = 10;

/// The refusal that the client has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// An operation was refused with this HTTP status, or with an error that is equivalent to it.
    Status(u16),
    /// The connection was closed with this code.
    CloseCode(u16),
}

/// The refused client, as far as it is known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Subject {
    pub(crate) address: IpAddr,
    pub(crate) client: Option<ClientId>,
    pub(crate) user: Option<Arc<str>>,
    /// The channel's name, or its id if it has none.
    pub(crate) channel: Option<String>,
}

impl Subject {
    pub(crate) fn at(address: IpAddr) -> Self {
        Subject { address, client: None, user: None, channel: None }
    }
}

/// A refusal or a forced close. No field may contain a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Incident {
    pub(crate) reason: &'static str,
    pub(crate) detail: Cow<'static, str>,
    pub(crate) signal: Signal,
    pub(crate) subject: Subject,
}

impl Incident {
    /// A client that reconnects has a new id, so that is not compared.
    fn repeats(&self, other: &Incident) -> bool {
        let (ours, theirs) = (&self.subject, &other.subject);
        (ours.address, self.signal, &ours.user, &ours.channel, &self.detail)
            == (theirs.address, other.signal, &theirs.user, &theirs.channel, &other.detail)
    }

    fn event(&self) -> Event {
        let Subject { address, client, user, channel } = self.subject.clone();
        let (reason, detail, user) = (self.reason, self.detail.to_string(), user.map(|user| user.to_string()));
        let client = client.map(|client| client.to_string());
        let address = address.to_canonical().to_string();
        match self.signal {
            Signal::Status(status) => {
                Event::Refusal { reason, status: status.into(), channel, user, address, client, detail }
            }
            Signal::CloseCode(code) => {
                Event::ForcedClose { reason, code: code.into(), channel, user, address, client, detail }
            }
        }
    }
}

/// The latest of several equal incidents.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) incident: Incident,
    /// The wall-clock time in milliseconds since 1970.
    pub(crate) millis: u64,
    /// Increases with each incident of the shard.
    pub(crate) sequence: u64,
    pub(crate) times: u64,
    /// When it last had a log line.
    logged: Option<Time>,
}

/// The state for one reason.
#[derive(Debug, Default)]
struct Group {
    /// The oldest comes first.
    entries: VecDeque<Entry>,
    throttle: Throttle<LINES_MAX>,
    /// Incidents without a log line since the last summary.
    suppressed: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RefusalLog {
    /// Reasons are constants of the program, so their number is bounded.
    groups: BoxedMap<&'static str, Group>,
    count: usize,
    last_sequence: u64,
}

impl RefusalLog {
    /// Adds an incident. Returns its log line, or `None` if [`RefusalLog::summaries`] will account for it.
    pub(crate) fn record(&mut self, now: Time, millis: u64, incident: Incident) -> Option<Event> {
        let group = self.groups.entry(incident.reason).or_default();
        let mut latest = group.entries.iter().enumerate().rev().take(REPEAT_DISTANCE);
        let repeated = latest.find(|(_, entry)| incident.repeats(&entry.incident)).map(|(index, _)| index);
        let previous = repeated.and_then(|index| group.entries.remove(index));
        self.count += usize::from(previous.is_none());
        let (times, logged) = previous.map_or((0, None), |entry| (entry.times, entry.logged));
        let is_due = logged.is_none_or(|at| now.since(at) >= LIMIT_SILENCE) && group.throttle.admit(now).is_some();
        group.suppressed += u64::from(!is_due);
        let event = is_due.then(|| incident.event());
        self.last_sequence += 1;
        let logged = if is_due { Some(now) } else { logged };
        group.entries.push_back(Entry { incident, millis, sequence: self.last_sequence, times: times + 1, logged });
        if self.count > ENTRIES_MAX {
            self.evict();
        }
        event
    }

    /// Removes the oldest entry of the reason that has the most.
    fn evict(&mut self) {
        if let Some(group) = self.groups.values_mut().max_by_key(|group| group.entries.len()) {
            group.entries.pop_front();
            self.count -= 1;
            if group.entries.capacity() > 4 * group.entries.len() {
                group.entries.shrink_to_fit();
            }
        }
    }

    /// One log line for each reason with incidents that had no line of their own since the last call.
    pub(crate) fn summaries(&mut self) -> impl Iterator<Item = Event> {
        let groups = self.groups.iter_mut().filter(|(_, group)| group.suppressed > 0);
        groups.map(|(reason, group)| Event::RefusalsSuppressed { reason, times: std::mem::take(&mut group.suppressed) })
    }

    /// All entries, newest first within each reason.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.groups.values().flat_map(|group| group.entries.iter().rev())
    }
}
