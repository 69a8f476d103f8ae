//! Scoped tokens, which can be limited to receiving or sending.
//!
//! A channel's own token grants full access and can issue scoped tokens ([`ScopedToken`]). Each has its own permissions, can
//! expire, and can be revoked individually. This module reads no clock, so callers pass the time.

use std::fmt;
use std::ops::Bound;

use crate::auth::admission::TokenHash;
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;

/// The maximum number of scoped tokens per channel.
pub(crate) const SCOPED_TOKENS_MAX: usize = 1_000;

/// The permissions of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Permissions {
    /// Permission to receive messages.
    pub receive: bool,
    /// Permission to publish messages.
    pub send: bool,
}

impl Permissions {
    /// The permissions of a channel's own token.
    pub(crate) const ALL: Permissions = Permissions { receive: true, send: true };

    /// Returns whether these permissions include all of `other`.
    pub(crate) fn includes(self, other: Permissions) -> bool {
        self.receive >= other.receive && self.send >= other.send
    }

    /// Returns the names of the permissions.
    pub(crate) fn words(self) -> Vec<&'static str> {
        let words = [("receive", self.receive), ("send", self.send)];
        words.into_iter().filter(|(_, is_granted)| *is_granted).map(|(word, _)| word).collect()
    }
}

/// The restriction of a client that lacks full access to its channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Restriction {
    /// The client can only receive.
    Receives,
    /// The client can only publish.
    Sends,
}

impl Permissions {
    /// Returns the restriction, or `None` for full access.
    pub(crate) fn only(self) -> Option<Restriction> {
        match self {
            Permissions { receive: true, send: true } => None,
            Permissions { receive: true, .. } => Some(Restriction::Receives),
            Permissions { .. } => Some(Restriction::Sends),
        }
    }
}

/// The public id of a scoped token, shown as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ScopedTokenId(pub u64);

impl ScopedTokenId {
    /// Parses the [`Display`](fmt::Display) format, ignoring case.
    pub(crate) fn parse(text: &str) -> Option<ScopedTokenId> {
        let fits = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        fits.then(|| u64::from_str_radix(text, 16).ok().map(ScopedTokenId)).flatten()
    }
}

impl fmt::Display for ScopedTokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}

/// A scoped token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ScopedToken {
    /// The token's public id.
    pub id: ScopedTokenId,
    /// The SHA-256 hash of the token.
    pub token: TokenHash,
    /// The token's permissions, of which there is at least one.
    pub permissions: Permissions,
    /// The Unix time in milliseconds at which it expires, or `None` if it lasts as long as the channel. Wall clock time
    /// ensures that neither a restart nor a newly joined node extends it.
    pub until: Option<u64>,
}

impl ScopedToken {
    /// Returns whether the token has expired at the given Unix time in milliseconds.
    pub(crate) fn has_expired(&self, millis: u64) -> bool {
        self.until.is_some_and(|until| until <= millis)
    }
}

/// The channel has reached [`SCOPED_TOKENS_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Full;

/// The scoped tokens of all channels. A channel without any uses no memory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ScopedTokens {
    tokens: SharedMap<(ChannelId, ScopedTokenId), ScopedToken>,
}

impl ScopedTokens {
    /// Iterates over a channel's tokens in id order.
    pub(crate) fn of(&self, channel: ChannelId) -> impl Iterator<Item = &ScopedToken> {
        let tokens = self.tokens.iter_from(Bound::Included(&(channel, ScopedTokenId(0))));
        tokens.map_while(move |((other, _), token)| (*other == channel).then_some(token))
    }

    /// Looks up a token.
    pub(crate) fn get(&self, channel: ChannelId, id: ScopedTokenId) -> Option<&ScopedToken> {
        self.tokens.get(&(channel, id))
    }

    /// Iterates over all tokens, ordered by channel and id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ChannelId, &ScopedToken)> {
        self.tokens.iter().map(|((channel, _), token)| (*channel, token))
    }

    /// Returns the total number of tokens.
    pub(crate) fn count(&self) -> usize {
        self.tokens.len()
    }

    /// Adds a token, after removing the channel's tokens that have expired at `millis`.
    pub(crate) fn add(&mut self, channel: ChannelId, token: ScopedToken, millis: u64) -> Result<(), Full> {
        if self.remove_if(channel, |token| token.has_expired(millis)) >= SCOPED_TOKENS_MAX {
            return Err(Full);
        }
        self.tokens.insert((channel, token.id), token);
        Ok(())
    }

    /// Removes a token. Returns whether it existed.
    pub(crate) fn remove(&mut self, channel: ChannelId, id: ScopedTokenId) -> bool {
        self.tokens.remove(&(channel, id)).is_some()
    }

    /// Gives a new channel the tokens of another one.
    pub(crate) fn copy(&mut self, from: ChannelId, to: ChannelId) {
        for token in self.clone().of(from) {
            self.tokens.insert((to, token.id), *token);
        }
    }

    /// Removes the tokens of a deleted channel.
    #[inline]
    pub(crate) fn forget(&mut self, channel: ChannelId) {
        if !self.tokens.is_empty() {
            self.remove_if(channel, |_| true);
        }
    }

    /// Returns the number of tokens that the channel has left.
    fn remove_if(&mut self, channel: ChannelId, is_removed: impl Fn(&ScopedToken) -> bool) -> usize {
        let mut removed = Vec::new();
        let mut left = 0;
        for token in self.of(channel) {
            if is_removed(token) { removed.push(token.id) } else { left += 1 }
        }
        for id in removed {
            self.remove(channel, id);
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(id: u64, until: Option<u64>) -> ScopedToken {
        ScopedToken { id: ScopedTokenId(id), token: TokenHash::of("x"), permissions: Permissions::ALL, until }
    }

    #[test]
    fn expired_tokens_do_not_count_towards_the_limit() {
        let (channel, other) = (ChannelId::from_bits(1, 4), ChannelId::from_bits(2, 4));
        let mut tokens = ScopedTokens::default();
        for id in 0..SCOPED_TOKENS_MAX as u64 {
            assert_eq!(tokens.add(channel, token(id, Some(100 + id)), 0), Ok(()));
        }
        assert_eq!(tokens.add(channel, token(7_777, None), 99), Err(Full));
        assert_eq!(tokens.add(other, token(7_777, None), 99), Ok(()));
        assert_eq!(tokens.add(channel, token(7_777, None), 101), Ok(()), "two tokens have expired");
        assert_eq!((tokens.of(channel).count(), tokens.count()), (SCOPED_TOKENS_MAX - 1, SCOPED_TOKENS_MAX));
        assert!(tokens.remove(channel, ScopedTokenId(7_777)) && !tokens.remove(channel, ScopedTokenId(7_777)));
        tokens.forget(channel);
        assert_eq!((tokens.count(), tokens.iter().count()), (1, 1));
    }

    #[test]
    fn id_has_a_fixed_length() {
        assert_eq!(ScopedTokenId::parse("00000000000000ff"), Some(ScopedTokenId(255)));
        assert_eq!(ScopedTokenId::parse(&ScopedTokenId(u64::MAX - 1).to_string()), Some(ScopedTokenId(u64::MAX - 1)));
        for text in ["ff", "", "+0000000000000ff", "00000000000000fg"] {
            assert_eq!(ScopedTokenId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn permissions_are_ordered_by_inclusion() {
        let (receive_only, send) =
            (Permissions { receive: true, send: false }, Permissions { receive: false, send: true });
        assert!(
            Permissions::ALL.includes(receive_only)
                && Permissions::ALL.includes(send)
                && receive_only.includes(receive_only)
        );
        assert!(!receive_only.includes(send) && !send.includes(Permissions::ALL));
        assert_eq!((Permissions::ALL.words(), send.words()), (vec!["receive", "send"], vec!["send"]));
    }
}
