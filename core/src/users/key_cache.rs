//! The key set that a shard uses, and when it may ask the host for a new one.
//!
//! Loads are rate-limited, and anyone can cause one. A token with an unknown key is therefore invalid only if a load has looked
//! for that token's key, or if the key was removed. Any other such token may have a new key, and its client must retry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::Algorithm;

use super::key_set::{KeySet, NoKey};
use super::public_key::PublicKey;
use crate::auth::admission::TokenHash;
use crate::auth::identity::TokenError::{self, Invalid};
use crate::base::time::Time;

/// How often a host loads `WRS_JWT_KEYS` without being asked.
pub const KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two loads that tokens with an unknown key cause.
pub const KEY_REQUEST_INTERVAL: Duration = Duration::from_secs(10);
/// How long such a token waits for the load.
const KEY_WAIT: Duration = Duration::from_secs(5);
/// How long a set stays in use while loads fail.
const STALE_MAX: Duration = Duration::from_secs(86_400);
/// How many tokens are remembered for one load.
const TOKENS_MAX: usize = 1_024;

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
    /// The hashes of the tokens that have asked for the next load.
    asking: BTreeSet<[u8; 32]>,
    /// The hashes of the tokens that had asked for the last load, if it has succeeded.
    served: BTreeSet<[u8; 32]>,
    /// The ids of the keys that were removed last.
    removed: Vec<String>,
}

impl KeyCache {
    pub(super) fn new(set: Option<KeySet>) -> Self {
        let (failing_since, request, asking, served, removed) = Default::default();
        KeyCache { has_result: set.is_some(), set: set.map(Arc::new), failing_since, request, asking, served, removed }
    }

    fn is_stale(&self, now: Time) -> bool {
        self.failing_since.is_some_and(|since| now >= since + STALE_MAX)
    }

    /// The set that verifies tokens now. Each load replaces it.
    pub(super) fn current(&self, now: Time) -> Option<&Arc<KeySet>> {
        self.set.as_ref().filter(|_| !self.is_stale(now))
    }

    /// Returns the keys that may have signed a token.
    pub(super) fn select(
        &mut self,
        token: &str,
        id: Option<&str>,
        algorithm: Algorithm,
        now: Time,
    ) -> Result<Vec<&PublicKey>, TokenError> {
        let set = self.set.as_deref().filter(|_| !self.is_stale(now));
        let hash = || *TokenHash::of(token).as_bytes();
        match set.map(|set| set.select(id, algorithm)) {
            Some(Ok(keys)) => Ok(keys),
            None | Some(Err(NoKey::UnknownId)) if self.allows_waiting(now) => {
                // A load that has already begun may be older than the key.
                let has_begun =
                    matches!(self.request, Some(Request::Pending { since }) if since < now && now < since + KEY_WAIT);
                if !has_begun && self.asking.len() < TOKENS_MAX {
                    self.asking.insert(hash());
                }
                Err(TokenError::KeysPending)
            }
            None => Err(TokenError::KeysUnavailable),
            Some(Err(NoKey::UnknownId)) => {
                let is_removed = self.removed.iter().any(|removed| Some(removed.as_str()) == id);
                Err(match is_removed || self.served.contains(&hash()) {
                    true => Invalid("The token's key (\"kid\") is not in WRS_JWT_KEYS."),
                    false => TokenError::KeyUnknown,
                })
            }
            Some(Err(NoKey::WrongType)) => {
                Err(Invalid("The token's algorithm (\"alg\") does not match the type of its key."))
            }
            Some(Err(NoKey::Ambiguous)) => Err(Invalid(
                "The token names no key (\"kid\"), and WRS_JWT_KEYS does not have exactly one key for its algorithm.",
            )),
        }
    }

    /// The work of checking a token's signature. Returns `None` if there is no key for it.
    pub(super) fn cost(&self, id: Option<&str>, algorithm: Algorithm) -> Option<usize> {
        Some(self.set.as_ref()?.select(id, algorithm).ok()?.into_iter().map(PublicKey::cost).sum())
    }

    /// Whether a token whose key is missing may wait for a load.
    fn allows_waiting(&self, now: Time) -> bool {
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
        if was_requested {
            let asking = std::mem::take(&mut self.asking);
            self.served = if set.is_some() { asking } else { BTreeSet::new() };
        }
        match set {
            Some(set) => {
                let old = self.set.iter().flat_map(|old| old.ids());
                let removed: Vec<_> = old.filter(|id| set.ids().all(|kept| kept != *id)).map(str::to_owned).collect();
                if !removed.is_empty() {
                    self.removed = removed;
                }
                self.set = Some(set);
                self.failing_since = None;
            }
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::auth::identity::TokenError::{KeyUnknown, KeysPending, KeysUnavailable};
    use crate::users::fixtures::{assert_invalid, jwk, key_set};

    const DAY: u64 = 86_400_000;

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    fn set(ids: &[&str]) -> KeySet {
        key_set(ids.iter().map(|id| jwk("ed25519", json!({"kid": id}))))
    }

    fn loaded(ids: &[&str]) -> Option<Arc<KeySet>> {
        Some(Arc::new(set(ids)))
    }

    /// Looks up the key of a token. There is one token per key id.
    fn select(cache: &mut KeyCache, id: &str, millis: u64) -> Result<(), TokenError> {
        cache.select(id, Some(id), Algorithm::EdDSA, at(millis)).map(drop)
    }

    /// A cache with the key `old`, which has asked for a load at time 0 to find the key `new`.
    fn asking() -> KeyCache {
        let mut cache = KeyCache::new(Some(set(&["old"])));
        assert_eq!(select(&mut cache, "new", 0), Err(KeysPending));
        assert_eq!(cache.wait(at(0)), (at(5_000), true));
        cache
    }

    #[test]
    fn an_unknown_key_causes_one_load_for_all_tokens_that_wait() {
        let mut cache = asking();
        assert_eq!((select(&mut cache, "old", 1), select(&mut cache, "new", 1)), (Ok(()), Err(KeysPending)));
        assert_eq!(cache.wait(at(1)), (at(5_000), false));
        cache.on_load(at(100), loaded(&["old", "new"]), true);
        assert_eq!(select(&mut cache, "new", 100), Ok(()));
    }

    #[test]
    fn a_token_is_invalid_only_if_a_load_has_looked_for_its_key() {
        let mut cache = asking();
        assert_eq!(select(&mut cache, "during", 50), Err(KeysPending));
        cache.on_load(at(100), loaded(&["old"]), true);
        assert_invalid(select(&mut cache, "new", 100), "kid");
        assert_eq!(select(&mut cache, "during", 100), Err(KeyUnknown));
        assert_eq!(select(&mut cache, "later", 10_099), Err(KeyUnknown));
        assert_eq!(select(&mut cache, "later", 10_100), Err(KeysPending));
    }

    #[test]
    fn a_failed_load_proves_nothing_about_a_key() {
        let mut cache = asking();
        cache.on_load(at(100), None, true);
        assert_eq!((select(&mut cache, "new", 100), select(&mut cache, "old", 100)), (Err(KeyUnknown), Ok(())));
    }

    #[test]
    fn a_load_that_never_ends_is_awaited_for_5_seconds_and_repeated_after_10() {
        let mut cache = asking();
        let results = [4_999, 5_000, 9_999, 10_000].map(|millis| select(&mut cache, "new", millis).unwrap_err());
        assert_eq!(results, [KeysPending, KeyUnknown, KeyUnknown, KeysPending]);
        assert_eq!(cache.wait(at(10_000)), (at(15_000), true));
    }

    #[test]
    fn the_tokens_of_a_removed_key_are_invalid() {
        let mut cache = asking();
        cache.on_load(at(100), loaded(&["new"]), true);
        cache.on_load(at(200), loaded(&["new"]), false);
        assert_invalid(select(&mut cache, "old", 200), "kid");
    }

    #[test]
    fn a_set_stays_in_use_for_24_hours_from_the_first_failed_load() {
        let mut cache = KeyCache::new(Some(set(&["old"])));
        cache.on_load(at(1_000), None, false);
        cache.on_load(at(DAY), None, true);
        assert_eq!(select(&mut cache, "old", DAY + 999), Ok(()));
        assert_eq!(select(&mut cache, "old", DAY + 1_000), Err(KeysUnavailable));
        cache.on_load(at(DAY + 2_000), loaded(&["old"]), false);
        assert_eq!(select(&mut cache, "old", 9 * DAY), Ok(()));
    }

    #[test]
    fn tokens_wait_for_the_first_load_without_asking_for_another() {
        let mut cache = KeyCache::new(None);
        assert_eq!(select(&mut cache, "new", 0), Err(KeysPending));
        assert_eq!(cache.wait(at(0)), (at(5_000), false));
        cache.on_load(at(100), None, false);
        assert_eq!(cache.wait(at(100)), (at(5_100), true));
        cache.on_load(at(200), None, true);
        assert_eq!(select(&mut cache, "new", 200), Err(KeysUnavailable));
    }

    #[test]
    fn a_flood_of_unknown_keys_takes_bounded_memory() {
        let mut cache = asking();
        for number in 0..2_000 {
            _ = select(&mut cache, &number.to_string(), 0);
        }
        assert_eq!(cache.asking.len(), 1_024);
    }

    proptest! {
        #[test]
        fn loads_are_at_least_10_seconds_apart_and_no_wait_exceeds_5(steps in prop::collection::vec((0..6_000u64, 0..5u8), 1..60)) {
            let (mut cache, mut now, mut last_load) = (KeyCache::new(Some(set(&[]))), 0, None);
            for (elapsed, step) in steps {
                now += elapsed;
                if step < 3 {
                    cache.on_load(at(now), loaded(&[]).filter(|_| step > 0), step < 2);
                } else if select(&mut cache, "new", now) == Err(KeysPending) {
                    let (until, must_ask) = cache.wait(at(now));
                    prop_assert!(at(now) < until && until <= at(now + 5_000));
                    if must_ask {
                        prop_assert!(last_load.replace(now).is_none_or(|last| now >= last + 10_000));
                    }
                }
            }
        }
    }
}
