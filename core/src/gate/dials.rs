//! Which lives to be linked with, and when to dial them.
//!
//! Of two nodes that want a link, the one with the lower life dials first. The other dials only if there is no link
//! after a while, so that they do not make two links at once. The pauses grow with each failure, and are random, so
//! that nodes which failed together do not try again together.

use std::time::Duration;

use crate::base::id::Life;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::config::NodeAddress;

/// The average pause after the first failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How much later the node with the higher life dials.
const DEFERENCE: Duration = Duration::from_millis(1_000);

/// What a dial is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// To find out which node is there.
    Meet,
    /// To be linked with this life.
    Link(Life),
}

/// One dial, until it has led to a link or failed.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) purpose: Purpose,
    pub(super) address: NodeAddress,
    /// Which of this node's secrets it proves. If the other end refuses it, the next one is tried.
    pub(super) secret: usize,
}

/// A node that a link is wanted with.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) address: NodeAddress,
    /// Whether an attempt is under way: the adapter dials, or the handshake runs.
    pub(super) busy: bool,
    /// When the next attempt begins, by which it is found in the list of timers.
    pub(super) timer: Option<Time>,
    pause: Duration,
    /// Whether the other end is the one that dials first.
    defers: bool,
}

impl Wanted {
    /// A node at `address`. `defers`: its life is the lower one, so this node lets it dial first.
    pub(super) fn new(address: NodeAddress, defers: bool) -> Self {
        Wanted { address, busy: false, timer: None, pause: PAUSE_MIN, defers }
    }

    /// When to dial for the first time.
    pub(super) fn first_at(&self, now: Time) -> Time {
        if self.defers { now + DEFERENCE } else { now }
    }

    /// When to dial after a failure, or after the end of a link.
    pub(super) fn next_at(&mut self, now: Time, random: &mut Random) -> Time {
        let half = self.pause / 2;
        let jitter = Duration::from_nanos(random.below(u64::try_from(self.pause.as_nanos()).unwrap_or(u64::MAX)));
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        now + half + jitter + if self.defers { DEFERENCE } else { Duration::ZERO }
    }

    /// A link has lasted long enough that the next attempt need not wait for long.
    pub(super) fn lasted(&mut self) {
        self.pause = PAUSE_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_the_higher_life_waits_longer() {
        let (address, mut random) = (NodeAddress::parse("a:1").unwrap(), Random::from_key([1; 32]));
        for defers in [false, true] {
            let mut wanted = Wanted::new(address.clone(), defers);
            let extra = if defers { DEFERENCE } else { Duration::ZERO };
            assert_eq!(wanted.first_at(Time::ZERO), Time::ZERO + extra);
            let mut pause = PAUSE_MIN;
            for _ in 0..10 {
                let wait = wanted.next_at(Time::ZERO, &mut random).since(Time::ZERO) - extra;
                assert!(wait >= pause / 2 && wait <= pause * 3 / 2, "{wait:?} for {pause:?}");
                pause = (pause * 2).min(PAUSE_MAX);
            }
            assert_eq!(pause, PAUSE_MAX);
            wanted.lasted();
            assert!(wanted.next_at(Time::ZERO, &mut random) <= Time::ZERO + PAUSE_MIN * 3 / 2 + extra);
        }
    }
}
