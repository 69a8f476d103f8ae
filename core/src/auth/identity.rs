//! A user, as a verified JWT describes it, and the reasons for refusing a JWT.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use super::admission::TokenHash;
use super::pattern_set::PatternSet;
use crate::base::text::shorten;

/// Why a JWT is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TokenError {
    /// The check that failed, as a sentence.
    Invalid(&'static str),
    /// A check has failed for a token that is correctly signed and names this user.
    InvalidFor(Arc<str>, Cow<'static, str>),
    Expired(Arc<str>),
    Revoked(Arc<str>),
    /// The revocation reaches into the future, so a new token would be refused too.
    Banned(Arc<str>),
    /// The key may be in the next key set. Call `Broker::await_keys` and verify again.
    KeysPending,
    /// The key may be newer than the key set, which cannot be loaded again yet.
    KeyUnknown,
    /// The node has no key set.
    KeysUnavailable,
    /// The node has not loaded the revocations from its engine yet.
    RevocationsUnknown,
}

impl TokenError {
    /// The token's user, if its signature is valid.
    pub(crate) fn user(&self) -> Option<&Arc<str>> {
        match self {
            TokenError::InvalidFor(user, _)
            | TokenError::Expired(user)
            | TokenError::Revoked(user)
            | TokenError::Banned(user) => Some(user),
            TokenError::Invalid(_)
            | TokenError::KeysPending
            | TokenError::KeyUnknown
            | TokenError::KeysUnavailable
            | TokenError::RevocationsUnknown => None,
        }
    }
}

/// Where the rights of a user come from.
#[derive(Debug)]
pub(crate) enum Rights {
    /// The claims `wrs.receive` and `wrs.send`.
    Listed { receive: PatternSet, send: PatternSet },
    /// The rules of the namespaces, applied to these claims. They are kept because the rules can be reloaded.
    Rules(Value),
}

/// A claim that may be a mistaken list of rights, in a token that has no correct one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum StrayClaim {
    /// An unknown key in `wrs`.
    Inside(Box<str>),
    /// A list of rights outside `wrs`.
    Beside(Box<str>),
}

impl fmt::Display for StrayClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StrayClaim::Inside(key) => write!(
                f,
                "The token's claim \"wrs\" has the unknown key {:?} and no list of rights. Write \"receive\" or \"send\", \
                 or move the key out of \"wrs\".",
                shorten(key)
            ),
            StrayClaim::Beside(key) => write!(
                f,
                "The token's claim {key:?} is outside \"wrs\", where it restricts nothing. Write \
                 \"wrs\":{{\"receive\":[...],\"send\":[...]}}, or rename the claim."
            ),
        }
    }
}

/// When a token is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    /// `iat`, in Unix seconds.
    pub(crate) issued: u64,
    /// `exp`, in Unix seconds.
    pub(crate) expires: u64,
    /// `exp` plus the leeway, in Unix milliseconds.
    pub(crate) ends_at: u64,
}

/// Tells one JWT from all others: the first half of its SHA-256 hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct TokenId(u64, u64);

/// The user of a verified JWT.
pub(crate) struct Identity {
    user: Arc<str>,
    validity: Validity,
    info: Arc<str>,
    rights: Rights,
    strays: Box<[StrayClaim]>,
    token: TokenId,
    token_length: usize,
}

impl Identity {
    pub(crate) fn new(user: Arc<str>, validity: Validity, info: Arc<str>, rights: Rights) -> Self {
        Identity { user, validity, info, rights, strays: Box::default(), token: TokenId::default(), token_length: 0 }
    }

    pub(crate) fn with_strays(self, strays: Box<[StrayClaim]>) -> Self {
        Identity { strays, ..self }
    }

    /// Records the hash and the length of its JWT.
    pub(crate) fn with_token(self, hash: &TokenHash, token_length: usize) -> Self {
        let bits = hash.as_bytes().first_chunk().copied().map_or(0, u128::from_le_bytes);
        Identity { token: TokenId((bits >> 64) as u64, bits as u64), token_length, ..self }
    }

    pub(crate) fn token(&self) -> TokenId {
        self.token
    }

    /// An estimate of its memory. Parsed claims take several times as much as their text.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + 4 * self.token_length
    }

    pub(crate) fn user(&self) -> &Arc<str> {
        &self.user
    }

    /// `iat`, in Unix seconds.
    pub(crate) fn issued(&self) -> u64 {
        self.validity.issued
    }

    /// `exp`, in Unix seconds.
    pub(crate) fn expires(&self) -> u64 {
        self.validity.expires
    }

    /// The Unix time in milliseconds from which the token is refused.
    pub(crate) fn ends_at(&self) -> u64 {
        self.validity.ends_at
    }

    /// What presence shows about the user: compact JSON of at most 512 bytes, `null` if there is nothing.
    pub(crate) fn info(&self) -> &Arc<str> {
        &self.info
    }

    pub(crate) fn rights(&self) -> &Rights {
        &self.rights
    }

    /// They are kept because a reload changes which of them a rule reads.
    pub(crate) fn strays(&self) -> &[StrayClaim] {
        &self.strays
    }

    /// Checks expiry at the Unix time `millis`, and the user's revocation if there is one.
    pub(crate) fn check(&self, millis: u64, not_before: Option<u64>) -> Result<(), TokenError> {
        if millis >= self.ends_at() {
            Err(TokenError::Expired(self.user.clone()))
        } else if let Some(not_before) = not_before.filter(|not_before| self.issued() < *not_before) {
            // Without a ban, a revocation reaches only to the next whole second.
            let error = if not_before > millis / 1000 + 1 { TokenError::Banned } else { TokenError::Revoked };
            Err(error(self.user.clone()))
        } else {
            Ok(())
        }
    }
}

/// Leaves out the claims, which may be personal data.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("user", &self.user).field("validity", &self.validity).finish_non_exhaustive()
    }
}
