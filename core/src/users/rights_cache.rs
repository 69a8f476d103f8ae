//! The backend's responses that a shard reuses.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::auth::backend_response::{BackendResponse, BackendResponses, Scope};
use crate::auth::identity::{Identity, TokenId};
use crate::auth::tokens::Permissions;
use crate::base::time::Time;
use crate::client_memory::{Charge, ClientMemory};
use crate::model::name::ChannelName;

/// The memory of an entry beside its channel's name.
const ENTRY_BYTES: usize = 256;

/// A digest of the user, which keeps a user's entries together, then the token and the channel.
type Key = (u64, TokenId, ChannelName);

#[derive(Debug)]
struct Entry {
    permissions: Permissions,
    until: Time,
    serial: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RightsCache {
    entries: BTreeMap<Key, Entry>,
    /// By serial number, so the oldest is first.
    by_age: BTreeMap<u64, Key>,
    last_serial: u64,
    charge: Option<Charge>,
    generation: u64,
    /// The responses of the request that is being handled.
    current: Option<Arc<BackendResponses>>,
}

/// FNV-1a. A collision only makes a recheck forget more than it has to.
fn digest(user: &str) -> u64 {
    user.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

fn key(identity: &Identity, channel: &ChannelName) -> Key {
    (digest(identity.user()), identity.token(), channel.clone())
}

fn bytes(channel: &ChannelName) -> usize {
    ENTRY_BYTES + channel.as_str().len()
}

impl RightsCache {
    /// Returns the response that the current request has waited for, or else a cached one.
    pub(crate) fn get(&self, now: Time, identity: &Identity, channel: &ChannelName) -> Option<BackendResponse> {
        let own = self
            .current
            .as_ref()
            .filter(|current| current.token == identity.token() && current.generation == self.generation);
        let own = own.and_then(|responses| responses.by_channel.get(channel)).cloned();
        own.or_else(|| self.cached(now, identity, channel).map(|(permissions, _)| Ok(permissions)))
    }

    /// Returns a cached response and its expiry.
    pub(crate) fn cached(&self, now: Time, identity: &Identity, channel: &ChannelName) -> Option<(Permissions, Time)> {
        self.entries
            .get(&key(identity, channel))
            .filter(|entry| now < entry.until)
            .map(|entry| (entry.permissions, entry.until))
    }

    pub(crate) fn current(&self) -> Option<&Arc<BackendResponses>> {
        self.current.as_ref()
    }

    pub(crate) fn set_current(&mut self, responses: Option<Arc<BackendResponses>>) {
        self.current = responses;
    }

    /// See [`BackendResponses::generation`].
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Adds a response, and evicts the oldest ones to stay within `bytes_max`. Without memory, it is not cached.
    pub(crate) fn insert(
        &mut self,
        (memory, bytes_max): (&ClientMemory, usize),
        identity: &Identity,
        channel: &ChannelName,
        (permissions, until): (Permissions, Time),
    ) {
        let key = key(identity, channel);
        self.remove(&key);
        while self.charge.as_ref().map_or(0, Charge::bytes) + bytes(channel) > bytes_max {
            let Some(oldest) = self.by_age.values().next().cloned() else { return };
            self.remove(&oldest);
        }
        if self.charge.get_or_insert_with(|| memory.empty_charge()).try_grow(bytes(channel)).is_ok() {
            self.last_serial += 1;
            self.by_age.insert(self.last_serial, key.clone());
            self.entries.insert(key, Entry { permissions, until, serial: self.last_serial });
        }
    }

    fn remove(&mut self, key: &Key) {
        if let (Some(entry), Some(charge)) = (self.entries.remove(key), &mut self.charge) {
            self.by_age.remove(&entry.serial);
            charge.shrink(bytes(&key.2));
        }
    }

    /// Forgets the responses in a scope, and all that requests hold.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        self.generation += 1;
        let keys: Vec<Key> = match (&scope.user, &scope.channel) {
            (None, None) => return (self.entries, self.by_age, self.charge) = Default::default(),
            (None, Some(_)) => self.entries.keys().filter(|key| scope.has_channel(&key.2)).cloned().collect(),
            (Some(user), _) => {
                let user = digest(user);
                let keys = self.entries.range((user, TokenId::default(), ChannelName::lowest())..).map(|(key, _)| key);
                keys.take_while(|key| key.0 == user).filter(|key| scope.has_channel(&key.2)).cloned().collect()
            }
        };
        for key in &keys {
            self.remove(key);
        }
    }

    /// When the oldest response expires.
    pub(crate) fn next_expiry(&self) -> Option<Time> {
        Some(self.entries.get(self.by_age.values().next()?)?.until)
    }

    /// Frees up to `count` of the oldest responses that have expired.
    pub(crate) fn remove_expired(&mut self, now: Time, count: usize) {
        for _ in 0..count {
            let is_expired = self.next_expiry().is_some_and(|until| until <= now);
            let Some(oldest) = self.by_age.values().next().filter(|_| is_expired).cloned() else { return };
            self.remove(&oldest);
        }
    }
}
