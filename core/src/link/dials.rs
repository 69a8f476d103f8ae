//! When to dial (connect to) the *expected* peers, which are the cluster nodes that this node must keep a link to.
//!
//! The node with the lower session id dials first. The other dials only if there is still no link after a delay, which
//! avoids duplicate connections. The backoff is exponential and has jitter, so that nodes which failed together do not
//! retry together.

use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::id::NodeSession;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::settings::NodeAddress;

/// The delay before a redial, without its jitter.
pub(super) const REDIAL: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };
/// The extra delay before the node with the higher session id dials.
const HIGHER_SESSION_DELAY: Duration = Duration::from_millis(1_000);

/// What a dial is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// To discover which node is at an address.
    Discover,
    /// To link with this node session.
    Link(NodeSession),
}

/// One dial, until it results in a link or fails.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) purpose: Purpose,
    pub(super) address: NodeAddress,
    /// The index of the secret to authenticate with. If the peer rejects it, the next one is tried.
    pub(super) secret: usize,
}

/// The dial state of an expected peer.
#[derive(Debug)]
pub(super) struct ExpectedPeer {
    pub(super) address: NodeAddress,
    /// Whether an attempt is in progress: the host is dialing, or the handshake is running.
    pub(super) busy: bool,
    /// When the next attempt starts, which is also its key in the timer queue.
    pub(super) timer: Option<Time>,
    failures: u32,
    /// Whether the peer dials first.
    defers: bool,
}

impl ExpectedPeer {
    /// Creates the state for a peer at `address`. Set `defers` if the peer has the lower session id and so dials first.
    pub(super) fn new(address: NodeAddress, defers: bool) -> Self {
        ExpectedPeer { address, busy: false, timer: None, failures: 0, defers }
    }

    /// When to dial for the first time.
    pub(super) fn first_at(&self, now: Time) -> Time {
        if self.defers { now + HIGHER_SESSION_DELAY } else { now }
    }

    /// Returns when to redial after a failure or a closed link, and doubles the backoff.
    pub(super) fn next_at(&mut self, now: Time, random: &mut Random) -> Time {
        let backoff = REDIAL.next(&mut self.failures);
        let half = backoff / 2;
        let jitter = Duration::from_nanos(random.below(u64::try_from(backoff.as_nanos()).unwrap_or(u64::MAX)));

        now + half + jitter + if self.defers { HIGHER_SESSION_DELAY } else { Duration::ZERO }
    }

    /// Resets the backoff. Called when a link closes after it was stable for a while.
    pub(super) fn reset_backoff(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_limit_and_the_higher_session_waits_longer() {
        let (address, mut random) = (NodeAddress::parse("a:1").unwrap(), Random::from_key([1; 32]));
        for defers in [false, true] {
            let mut expected = ExpectedPeer::new(address.clone(), defers);
            let extra = if defers { HIGHER_SESSION_DELAY } else { Duration::ZERO };
            assert_eq!(expected.first_at(Time::ZERO), Time::ZERO + extra);
            let mut backoff = REDIAL.min;
            for _ in 0..10 {
                let wait = expected.next_at(Time::ZERO, &mut random).since(Time::ZERO) - extra;
                assert!(wait >= backoff / 2 && wait <= backoff * 3 / 2, "{wait:?} for {backoff:?}");
                backoff = (backoff * 2).min(REDIAL.max);
            }
            assert_eq!(backoff, REDIAL.max);
            expected.reset_backoff();
            assert!(expected.next_at(Time::ZERO, &mut random) <= Time::ZERO + REDIAL.min * 3 / 2 + extra);
        }
    }
}
