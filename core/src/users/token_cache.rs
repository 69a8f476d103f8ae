//! The tokens whose signature a shard has verified with a public key, so that a backend pays for that once and not per request.
//!
//! The caller checks expiry and revocation at each use. An entry is valid only with the key set that has verified it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::key_set::KeySet;
use crate::auth::admission::TokenHash;
use crate::auth::identity::Identity;

/// The memory for the caches of all shards of a node.
const NODE_BYTES_MAX: usize = 8 << 20;
/// The memory of an entry beside its identity.
const ENTRY_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct TokenCache {
    keys: Option<Arc<KeySet>>,
    entries: BTreeMap<[u8; 32], Arc<Identity>>,
    /// The oldest is first.
    by_age: VecDeque<[u8; 32]>,
    bytes: usize,
    bytes_max: usize,
}

impl TokenCache {
    pub(super) fn new(shards: u16) -> Self {
        let (keys, entries, by_age, bytes) = Default::default();
        TokenCache { keys, entries, by_age, bytes, bytes_max: NODE_BYTES_MAX / usize::from(shards.max(1)) }
    }

    fn is_for(&self, keys: &Arc<KeySet>) -> bool {
        self.keys.as_ref().is_some_and(|own| Arc::ptr_eq(own, keys))
    }

    /// `keys` is the set that is in use now.
    pub(super) fn get(&self, keys: &Arc<KeySet>, token: &TokenHash) -> Option<&Arc<Identity>> {
        self.entries.get(token.as_bytes()).filter(|_| self.is_for(keys))
    }

    /// Adds a token that [`TokenCache::get`] has not found, and evicts the oldest ones to make room.
    pub(super) fn insert(&mut self, keys: &Arc<KeySet>, token: &TokenHash, identity: Arc<Identity>) {
        if !self.is_for(keys) {
            self.entries = BTreeMap::new();
            self.by_age = VecDeque::new();
            self.bytes = 0;
            self.keys = Some(Arc::clone(keys));
        }
        self.bytes += ENTRY_BYTES + identity.bytes();
        self.entries.insert(*token.as_bytes(), identity);
        self.by_age.push_back(*token.as_bytes());
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.by_age.pop_front().and_then(|token| self.entries.remove(&token))
        {
            self.bytes -= ENTRY_BYTES + oldest.bytes();
        }
    }
}

/// The latest tokens that were signed with a secret, which a node never changes. Verifying one takes about as long as a publish, and
/// most are used only once, so this has two slots for each first byte of the hash, the newer token first. With one slot, a fifth of
/// 64 busy users would evict each other.
#[derive(Default, Debug)]
pub(super) struct RecentTokens(Vec<[Option<RecentToken>; 2]>);

type RecentToken = (TokenHash, Arc<Identity>);

impl RecentTokens {
    /// A larger identity is not kept.
    const IDENTITY_BYTES_MAX: usize = 2 << 10;

    pub(super) fn get(&self, token: &TokenHash) -> Option<&Arc<Identity>> {
        let slots = self.0.get(usize::from(token.as_bytes()[0]))?;
        slots.iter().flatten().find(|(known, _)| known == token).map(|(_, identity)| identity)
    }

    pub(super) fn insert(&mut self, token: &TokenHash, identity: &Arc<Identity>) {
        self.0.resize(1 << u8::BITS, [None, None]);
        let slots = self.0.get_mut(usize::from(token.as_bytes()[0]));
        if let Some([newer, older]) = slots.filter(|_| identity.bytes() <= Self::IDENTITY_BYTES_MAX) {
            *older = newer.replace((*token, Arc::clone(identity)));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::users::fixtures::{identity, key_set};

    #[test]
    fn the_oldest_tokens_are_evicted_at_a_shards_part_of_the_limit() {
        let mut cache = TokenCache::new(64);
        let keys = Arc::new(key_set([]));
        let user = identity(json!({}));
        let tokens: Vec<_> = (0..2_000).map(|number| TokenHash::of(number.to_string())).collect();
        for token in &tokens {
            cache.insert(&keys, token, user.clone());
        }
        let kept = NODE_BYTES_MAX / 64 / (ENTRY_BYTES + user.bytes());
        let (evicted, newest) = tokens.split_at(tokens.len() - kept);
        assert!(evicted.iter().all(|token| cache.get(&keys, token).is_none()));
        assert!(newest.iter().all(|token| cache.get(&keys, token).is_some()));
    }
}
