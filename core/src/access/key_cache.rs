//! The key set that a shard uses, and when it may ask the host for a new one.

use std::sync::Arc;
use std::time::Duration;

use super::key_set::KeySet;
use crate::base::time::Time;

/// How often a host loads `WRS_JWT_KEYS` without being asked.
pub const KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two loads that tokens with an unknown key cause.
pub const KEY_REQUEST_INTERVAL: Duration = Duration::from_secs(10);
/// How long such a token waits for the load.
const KEY_WAIT: Duration = Duration::from_secs(5);
/// How long a set stays in use while loads fail.
const STALE_MAX: Duration = Duration::from_secs(86_400);

/// The last load that a token has asked for.
#[derive(Clone, Copy, Debug)]
enum Request {
    Pending { since: Time },
    Done { at: Time },
}

#[derive(Debug)]
pub(super) struct KeyCache {
    set: Option<Arc<KeySet>>,
    failing_since: Option<Time>,
    /// Whether the host's first load has ended. Until then there is no need to ask for one.
    has_result: bool,
    request: Option<Request>,
}

impl KeyCache {
    pub(super) fn new(set: Option<KeySet>) -> Self {
        KeyCache { has_result: set.is_some(), set: set.map(Arc::new), failing_since: None, request: None }
    }

    pub(super) fn get(&self, now: Time) -> Option<&KeySet> {
        self.set.as_deref().filter(|_| self.failing_since.is_none_or(|since| now < since + STALE_MAX))
    }

    /// Whether a token whose key is missing may wait for a load.
    pub(super) fn allows_waiting(&self, now: Time) -> bool {
        match self.request {
            Some(Request::Pending { since }) => now < since + KEY_WAIT || now >= since + KEY_REQUEST_INTERVAL,
            Some(Request::Done { at }) => now >= at + KEY_REQUEST_INTERVAL,
            None => true,
        }
    }

    /// Returns until when a token waits, and whether the host must be asked for a load.
    pub(super) fn wait(&mut self, now: Time) -> (Time, bool) {
        match self.request {
            _ if !self.allows_waiting(now) => (now, false),
            Some(Request::Pending { since }) if now < since + KEY_WAIT => (since + KEY_WAIT, false),
            _ => {
                self.request = Some(Request::Pending { since: now });
                (now + KEY_WAIT, self.has_result)
            }
        }
    }

    /// Records the result of a load. `was_requested`: a shard of this node had asked for it.
    pub(super) fn on_load(&mut self, now: Time, set: Option<Arc<KeySet>>, was_requested: bool) {
        match set {
            Some(set) => (self.set, self.failing_since) = (Some(set), None),
            None => self.failing_since = self.failing_since.or(Some(now)),
        }
        if was_requested {
            self.request = Some(Request::Done { at: now });
        } else if !self.has_result {
            self.request = None;
        }
        self.has_result = true;
    }
}
