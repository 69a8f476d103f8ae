//! Shutting a shard down.

use crate::base::time::Time;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Drain {
    No,
    /// The shard serves until then, but reports that it is not ready (`WRS_DRAIN_DELAY`).
    Announced(Time),
    /// The shard accepts nothing new. At `last_call` it stops waiting for other nodes, so that there is time left to respond to
    /// clients and to leave the cluster. At `until` it closes what is left. `timer` is the next of the two.
    Until {
        last_call: Time,
        until: Time,
        timer: Option<Time>,
    },
    Done,
}

impl Drain {
    pub(super) fn deadline(self) -> Option<Time> {
        match self {
            Drain::Announced(until) => Some(until),
            Drain::Until { timer, .. } => timer,
            Drain::No | Drain::Done => None,
        }
    }
}
