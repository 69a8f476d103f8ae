//! Delays `member_removed` and `channel_vacated`, so that a client that returns at once, as after a page reload, causes no webhook.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;

const DELAY: Duration = Duration::from_secs(3);
/// Approximate memory of a delayed event in addition to its channel and user.
const ENTRY_BYTES: usize = 192;

/// A user who has left a channel, or without a user, a channel that has lost its last subscriber.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Departure {
    /// The index of the app.
    pub(super) app: usize,
    pub(super) channel: String,
    pub(super) user: Option<String>,
}

impl Departure {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.channel.len() + self.user.as_ref().map_or(0, String::len)
    }
}

/// The departures on one shard that have not been reported yet.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// By sequence number, each with the time at which it is due.
    queue: BoxedMap<u64, (Time, Arc<Departure>)>,
    numbers: BTreeMap<Arc<Departure>, u64>,
    last: u64,
    /// Departures up to this number are due at once.
    expedited: u64,
    bytes: usize,
}

impl Departures {
    pub(super) fn push(&mut self, now: Time, departure: Departure) {
        self.cancel(&departure);
        self.last += 1;
        self.bytes += departure.bytes();
        let departure = Arc::new(departure);
        self.numbers.insert(Arc::clone(&departure), self.last);
        self.queue.insert(self.last, (now + DELAY, departure));
    }

    /// Returns whether the departure was pending.
    pub(super) fn cancel(&mut self, departure: &Departure) -> bool {
        let Some(number) = self.numbers.remove(departure) else { return false };
        self.queue.remove(&number);
        self.bytes -= departure.bytes();
        true
    }

    /// Ends the delay of all pending departures.
    pub(super) fn expedite(&mut self) {
        self.expedited = self.last;
    }

    /// When the oldest departure is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.queue.first_key_value().map(|(number, (due, _))| if *number <= self.expedited { Time::ZERO } else { *due })
    }

    /// Takes the oldest departure, whether it is due or not.
    pub(super) fn pop(&mut self) -> Option<Departure> {
        let (_, (_, departure)) = self.queue.pop_first()?;
        self.numbers.remove(&departure);
        self.bytes -= departure.bytes();
        Some(Arc::unwrap_or_clone(departure))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }
}
