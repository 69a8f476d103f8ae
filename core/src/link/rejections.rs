//! Rate-limits the log lines about rejected connections, so that unauthenticated peers and retrying nodes cannot flood
//! the log.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::LinkEnd;
use crate::base::throttle::Throttle;
use crate::base::time::Time;

/// The maximum number of lines in ten seconds.
const LINES_MAX: u32 = 8;
/// The minimum time between two lines with the same peer and reason.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How many lines are remembered for deduplication. An older one may be repeated sooner.
const RECENT_MAX: usize = 32;

/// The state of the rate limit.
#[derive(Debug, Default)]
pub(super) struct RejectionLog {
    throttle: Throttle<LINES_MAX>,
    recent: VecDeque<(Time, SocketAddr, LinkEnd)>,
}

impl RejectionLog {
    /// Returns `None` if this rejection must not be logged, and otherwise the number of rejections suppressed since the
    /// last line. `peer` is a stable address of the peer: the dialed address, or only the IP address of an inbound
    /// connection.
    pub(super) fn admit(&mut self, now: Time, peer: SocketAddr, why: &LinkEnd) -> Option<u64> {
        self.recent.retain(|(at, ..)| now.since(*at) < REPEAT_INTERVAL);
        if !self.throttle.is_open(now) || self.recent.iter().any(|(_, from, reason)| (*from, reason) == (peer, why)) {
            self.throttle.suppress();
            return None;
        }
        if self.recent.len() >= RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, peer, why.clone()));
        self.throttle.admit(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::LinkFault;

    fn node(host: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, host], 0))
    }

    #[test]
    fn a_repeated_rejection_is_logged_once_a_minute() {
        let (mut rejections, mut logged) = (RejectionLog::default(), Vec::new());
        let why = [LinkEnd::Fault(LinkFault::Secret), LinkEnd::Fault(LinkFault::IdLength { theirs: 5 })];
        for ms in (0..150_000).step_by(500) {
            for (host, why) in [(1, &why[0]), (2, &why[0]), (2, &why[1])] {
                logged.extend(rejections.admit(Time::from_millis(ms), node(host), why).map(|others| (ms, others)));
            }
        }
        let expected = [
            (0, 0),
            (0, 0),
            (0, 0),
            (60_000, 357),
            (60_000, 0),
            (60_000, 0),
            (120_000, 357),
            (120_000, 0),
            (120_000, 0),
        ];
        assert_eq!(logged, expected);
    }

    #[test]
    fn rejections_from_many_addresses_are_rate_limited() {
        let (mut rejections, why) = (RejectionLog::default(), LinkEnd::Fault(LinkFault::NotALink));
        let mut lines =
            |ms| (0..200).filter(|host| rejections.admit(Time::from_millis(ms), node(*host), &why).is_some()).count();
        assert_eq!((lines(0), lines(9_999), lines(10_000)), (8, 0, 8));
        assert!(rejections.recent.len() <= RECENT_MAX);
    }
}
