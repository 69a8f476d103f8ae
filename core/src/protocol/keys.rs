//! Turns the idempotency keys of a publish into what the broker needs. All adapters that publish share this.

use std::collections::BTreeSet;

use wrs_storage::protocol::{NumberedKeys, StrictKeys};

use super::io::Io;
use crate::api::message_key::{KeyName, MessageKey, NumberedKey, scope_key};
use crate::auth::grant::Grant;
use crate::auth::tokens::Permissions;
use crate::base::id::ChannelId;
use crate::broker::router::BatchOptions;
use crate::model::name::ChannelName;
use crate::users::Principal;

/// The keys of a batch, as the fields of [`BatchOptions`] describe them.
#[derive(Default)]
pub(super) struct StoredKeys {
    digest: Option<u128>,
    message_digests: Vec<u128>,
    strict: Option<StrictKeys>,
}

impl StoredKeys {
    /// For a batch with at most one key.
    #[inline]
    pub(super) fn of(io: &Io, grant: &Grant, key: Option<MessageKey>, is_strict: bool) -> Self {
        Self::of_batch(io, grant, key, std::iter::empty(), is_strict)
    }

    /// `later` has the keys of the messages after the first, which [`JoinedKeys`] has accepted.
    #[inline]
    pub(super) fn of_batch(
        io: &Io,
        grant: &Grant,
        first: Option<MessageKey>,
        later: impl Iterator<Item = KeyName>,
        is_strict: bool,
    ) -> Self {
        first.map_or_else(StoredKeys::default, |first| Self::of_keys(io, grant, first, later, is_strict))
    }

    /// For an absent channel. Its key matters only if the message reaches the bridge or a wildcard.
    pub(super) fn of_absent(
        io: &Io,
        (principal, name): (&Principal, &ChannelName),
        key: Option<MessageKey>,
        is_strict: bool,
    ) -> Self {
        let Some(key) = key.filter(|_| io.broker.is_forwarded(name)) else { return StoredKeys::default() };
        // The key has the owner that it would have if the channel existed.
        let grant = match principal.has_api_token() {
            true => Grant::by_api_token(ChannelId::NONE),
            false => Grant::by_rights(ChannelId::NONE, Permissions::ALL),
        };
        Self::of(io, &grant.with_identity(principal.identity().cloned()), Some(key), is_strict)
    }

    fn of_keys(
        io: &Io,
        grant: &Grant,
        first: MessageKey,
        later: impl Iterator<Item = KeyName>,
        is_strict: bool,
    ) -> Self {
        let digest = |name: KeyName| scope_key(first.separate(name.digest()), grant);
        let resent_ms = first.resent_ms;
        if let KeyName::Numbered(key) = first.name
            && is_strict
        {
            // A publisher is not scoped to a user or a token. It is too random to guess, and outlives a token.
            let publisher = first.separate(key.publisher());
            let mut numbered = NumberedKeys { publisher, floor: key.floor(), sequences: [key.sequence()][..].into() };
            numbered.sequences.reserve(later.size_hint().1.unwrap_or(0));
            for name in later {
                let KeyName::Numbered(key) = name else {
                    debug_assert!(false, "a batch has keys of two kinds");
                    continue;
                };
                numbered.floor = numbered.floor.max(key.floor());
                numbered.sequences.push(key.sequence());
            }
            let strict = StrictKeys { numbered: Some(numbered), resent_ms };
            let needs_digest = strict.needs_key_lookup() || !strict.is_per_message() && io.broker.has_exports();
            let digest = needs_digest.then(|| digest(first.name));
            return StoredKeys { digest, message_digests: Vec::new(), strict: Some(strict) };
        }
        let mut later = later.peekable();
        if later.peek().is_some() {
            let message_digests = std::iter::once(first.name).chain(later).map(digest).collect();
            return StoredKeys { digest: None, message_digests, strict: None };
        }
        let strict = resent_ms.is_some().then_some(StrictKeys { numbered: None, resent_ms });
        StoredKeys { digest: Some(digest(first.name)), message_digests: Vec::new(), strict }
    }

    /// Whether the store may refuse the batch, so that its messages are published one by one.
    pub(super) fn are_per_message(&self) -> bool {
        !self.message_digests.is_empty() || self.strict.as_ref().is_some_and(StrictKeys::is_per_message)
    }

    #[inline]
    pub(super) fn options(&self) -> BatchOptions<'_> {
        BatchOptions {
            idempotency_key: self.digest,
            message_keys: &self.message_digests,
            strict_keys: self.strict.as_ref(),
            ..BatchOptions::default()
        }
    }
}

/// The keys of the messages that have joined a batch so far. They are distinct, and all of one kind.
pub(super) enum JoinedKeys {
    None,
    Own(BTreeSet<u128>),
    /// The last key.
    Numbered(NumberedKey),
}

impl JoinedKeys {
    pub(super) fn new(first: Option<KeyName>) -> Self {
        match first {
            None => JoinedKeys::None,
            Some(KeyName::Own(digest)) => JoinedKeys::Own(BTreeSet::from([digest])),
            Some(KeyName::Numbered(key)) => JoinedKeys::Numbered(key),
        }
    }

    /// Returns whether a message with this key can join.
    pub(super) fn add(&mut self, key: Option<KeyName>) -> bool {
        match (self, key) {
            (JoinedKeys::None, None) => true,
            (JoinedKeys::Own(digests), Some(KeyName::Own(digest))) => digests.insert(digest),
            (JoinedKeys::Numbered(last), Some(KeyName::Numbered(key))) if key.follows(last) => {
                *last = key;
                true
            }
            _ => false,
        }
    }
}
