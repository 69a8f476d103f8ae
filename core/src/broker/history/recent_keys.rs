//! Detects retried publishes on channels without a history. One shard of the node remembers a channel's recent idempotency keys. A `Claim`
//! is a publisher's request to that shard to check its keys.
//!
//! A channel has the same tables and limits as a history. When the shard's memory for them is full, the channel with the most keys
//! forgets its oldest key, so a flood on one channel displaces nothing on quiet ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use wrs_storage::protocol::Verdict;

use super::keys::{KEY_AGE_MAX, Keys};
use super::usage::INDEX_ENTRY_BYTES;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::peer_message::keys::Claim;

/// The memory for these keys on a whole node.
pub(in crate::broker) const RECENT_KEY_BYTES_MAX: usize = 32 << 20;
/// The memory of one channel in the map and in both indexes.
const ENTRY_BYTES: usize = size_of::<Entry>() + 3 * INDEX_ENTRY_BYTES;
/// A channel's expiry in the indexes may be this much too early, so that a busy channel is rarely reindexed.
const EXPIRY_SLACK: Duration = Duration::from_secs(1);
/// Takes the place of the offset for a key whose outcome is unknown. It is above all sequences.
const UNKNOWN: u64 = 1 << 62;

#[derive(Debug)]
struct Entry {
    keys: Keys,
    /// The channel that had the name when the keys were used.
    channel: Option<ChannelId>,
    bytes: usize,
    expiry: Time,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct RecentKeys {
    entries: BoxedMap<ChannelId, Entry>,
    /// The last one is evicted first.
    by_size: BTreeSet<(usize, Reverse<Time>, ChannelId)>,
    by_expiry: BTreeSet<(Time, ChannelId)>,
    bytes: usize,
    /// When the keys of the channels that were evicted altogether would have expired.
    evicted_until: Option<Time>,
}

impl Entry {
    /// A channel that is created again under its name starts without keys.
    fn is_for(&self, claim: &Claim) -> bool {
        self.channel.zip(claim.channel).is_none_or(|(known, claimed)| known == claimed)
    }
}

impl RecentKeys {
    pub(in crate::broker) fn check(&self, claim: &Claim, now: Time) -> Verdict {
        let none = Keys::default();
        let keys =
            self.entries.get(&claim.scope).filter(|entry| entry.is_for(claim)).map_or(&none, |entry| &entry.keys);
        let verdict = match &claim.strict {
            Some(strict) => keys.verdict(strict, claim.digest, now),
            None if claim.message_digests.iter().any(|digest| keys.find(*digest).is_some()) => Verdict::PartlyKnown,
            None => claim.digest.and_then(|digest| keys.find(digest)).map_or(Verdict::New, Verdict::Stored),
        };
        match (verdict, &claim.strict, self.evicted_until) {
            (Verdict::Stored(UNKNOWN..), ..) => Verdict::Unknown,
            (Verdict::New, Some(strict), Some(until)) => {
                strict.verdict(None, None, u64::try_from((now + KEY_AGE_MAX).since(until).as_millis()).ok())
            }
            _ => verdict,
        }
    }

    /// Remembers the keys of a claim. Unless it `is_published`, a retry gets [`Verdict::Unknown`].
    pub(in crate::broker) fn record(&mut self, claim: &Claim, is_published: bool, now: Time) {
        let offset = if is_published { 0 } else { UNKNOWN };
        let new = || Entry { keys: Keys::default(), channel: None, bytes: 0, expiry: now };
        let entry = self.entries.entry(claim.scope).or_insert_with(new);
        if !entry.is_for(claim) {
            entry.keys = Keys::default();
        }
        entry.channel = claim.channel.or(entry.channel);
        match claim.strict.as_ref().and_then(|strict| strict.numbered.as_ref()) {
            // The channel has no real offsets. Offsets that grow with the sequence numbers keep the publisher's record short.
            Some(numbered) => {
                entry.keys.record_numbered(numbered, offset + numbered.sequences.last().unwrap_or(&0), now)
            }
            None => {
                claim.digest.iter().chain(&claim.message_digests).for_each(|key| entry.keys.record(*key, offset, now))
            }
        }
        entry.keys.expire(now);
        self.reindex(claim.scope, EXPIRY_SLACK);
    }

    /// Evicts keys until the rest fits. Returns their number.
    pub(in crate::broker) fn make_room(&mut self, bytes_max: usize) -> u64 {
        let mut evicted = 0;
        while self.bytes > bytes_max
            && let Some(&(.., scope)) = self.by_size.last()
            && let Some(Entry { keys, .. }) = self.entries.get_mut(&scope)
        {
            if keys.key_bytes() > keys.record_bytes() {
                keys.evict_key()
            } else {
                keys.evict_record()
            }
            if keys.key_bytes() + keys.record_bytes() == 0 {
                self.evicted_until = self.evicted_until.max(std::mem::take(keys).next_expiry());
            }
            self.reindex(scope, Duration::ZERO);
            evicted += 1;
        }
        evicted
    }

    pub(in crate::broker) fn next_expiry(&self) -> Option<Time> {
        self.by_expiry.first().map(|(expiry, _)| *expiry)
    }

    /// Removes the expired keys of at most `limit` channels.
    pub(in crate::broker) fn expire(&mut self, now: Time, limit: usize) {
        for _ in 0..limit {
            let Some(&(_, scope)) = self.by_expiry.first().filter(|(expiry, _)| *expiry <= now) else { return };
            if let Some(entry) = self.entries.get_mut(&scope) {
                entry.keys.expire(now);
            }
            self.reindex(scope, Duration::ZERO);
        }
    }

    /// Updates the indexes after a channel's keys have changed, and removes a channel without any.
    fn reindex(&mut self, scope: ChannelId, slack: Duration) {
        let Some(entry) = self.entries.get_mut(&scope) else { return };
        let (keys, expiry) = (&entry.keys, entry.keys.next_expiry());
        let bytes = ENTRY_BYTES + keys.fixed_bytes() + keys.key_bytes() + keys.record_bytes();
        if bytes == entry.bytes && expiry.is_some_and(|expiry| expiry <= entry.expiry + slack) {
            return;
        }
        self.by_size.remove(&(entry.bytes, Reverse(entry.expiry), scope));
        self.by_expiry.remove(&(entry.expiry, scope));
        self.bytes -= entry.bytes;
        let Some(expiry) = expiry else { return drop(self.entries.remove(&scope)) };
        (entry.bytes, entry.expiry) = (bytes, expiry);
        self.by_size.insert((bytes, Reverse(expiry), scope));
        self.by_expiry.insert((expiry, scope));
        self.bytes += bytes;
    }
}

#[cfg(test)]
mod tests {
    use wrs_storage::protocol::{KEYS_MAX, NumberedKeys, StrictKeys};

    use super::*;

    const NOW: Time = Time::from_millis(1_000_000);

    fn claim(channel: u128, key: u128) -> Claim {
        let scope = ChannelId::from_bits(channel, 4);
        Claim {
            scope,
            channel: Some(scope),
            digest: Some(key),
            message_digests: Vec::new(),
            strict: None,
            is_final: true,
        }
    }

    fn numbered(channel: u128, sequence: u64) -> Claim {
        let numbered = Some(NumberedKeys { publisher: 7, floor: sequence, sequences: [sequence][..].into() });
        Claim { digest: None, strict: Some(StrictKeys { numbered, resent_ms: None }), ..claim(channel, 0) }
    }

    fn resent(claim: Claim) -> Claim {
        Claim {
            strict: Some(StrictKeys { resent_ms: Some(1_000), ..claim.strict.clone().unwrap_or_default() }),
            ..claim
        }
    }

    fn is_known(keys: &RecentKeys, claim: &Claim) -> bool {
        matches!(keys.check(claim, NOW), Verdict::Stored(_))
    }

    #[test]
    fn a_flood_evicts_only_its_own_kind_of_keys_on_its_own_channel() {
        for bytes_max in [20_000, usize::MAX] {
            let (mut keys, count) = (RecentKeys::default(), KEYS_MAX as u128 + 1);
            let others = [claim(1, 0), numbered(1, 0), numbered(2, 0)];
            for claim in others.iter().cloned().chain((0..count).map(|key| claim(2, key))) {
                keys.record(&claim, true, NOW);
                keys.make_room(bytes_max);
                assert!(keys.bytes <= bytes_max);
            }
            assert!(others.iter().all(|claim| is_known(&keys, claim)) && is_known(&keys, &claim(2, count - 1)));
            assert_eq!(keys.check(&resent(claim(2, 0)), NOW), Verdict::Unknown);
            assert_eq!(keys.check(&resent(claim(1, 1)), NOW), Verdict::New);
        }
    }

    #[test]
    fn a_retry_is_not_new_after_its_whole_channel_was_evicted() {
        for first in [claim, |channel, _| numbered(channel, 0)] {
            let mut keys = RecentKeys::default();
            for channel in 0..100 {
                keys.record(&first(channel, 0), true, NOW - Duration::from_millis(100 - channel as u64));
                keys.make_room(10_000);
            }
            assert!(keys.bytes <= 10_000 && is_known(&keys, &first(99, 0)));
            assert_eq!(
                [first(0, 0), resent(first(0, 0))].map(|it| keys.check(&it, NOW)),
                [Verdict::New, Verdict::Unknown]
            );
            assert_eq!(keys.check(&resent(first(0, 0)), NOW + Duration::from_secs(60)), Verdict::New);
        }
    }

    #[test]
    fn expired_keys_leave_nothing_behind() {
        let mut keys = RecentKeys::default();
        keys.record(&claim(1, 0), true, NOW);
        for sequence in 0..10 {
            keys.record(&numbered(2, sequence), true, NOW + Duration::from_millis(300 * sequence));
        }
        keys.expire(NOW + KEY_AGE_MAX, 9);
        assert!(!is_known(&keys, &claim(1, 0)) && is_known(&keys, &numbered(2, 9)));
        while let Some(expiry) = keys.next_expiry() {
            keys.expire(expiry, 1);
        }
        assert_eq!((keys.bytes, keys.entries.len(), keys.by_size.len()), (0, 0, 0));
    }

    #[test]
    fn an_unknown_outcome_is_not_confirmed() {
        for claim in [claim(1, 0), numbered(1, 5)] {
            let mut keys = RecentKeys::default();
            keys.record(&claim, false, NOW);
            assert_eq!(keys.check(&claim, NOW), Verdict::Unknown);
        }
    }
}
