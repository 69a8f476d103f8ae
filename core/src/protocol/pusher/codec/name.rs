//! Channel names, whose prefix determines who may subscribe.

/// The maximum length of a channel name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;
/// The prefix of a user's own channel, which only clients signed in as that user receive.
pub(crate) const USER_PREFIX: &str = "#server-to-user-";

/// The type of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Anyone who knows the name may subscribe.
    Public,
    /// Subscriptions must be signed by the app's backend.
    Private,
    /// A private channel whose messages are end-to-end encrypted, so the relay cannot read them.
    Encrypted,
    /// A private channel whose members are visible to each other.
    Presence,
    /// The channel of all connections of one user.
    User,
}

impl Kind {
    /// Returns the type of the named channel, or `None` if the name is invalid.
    pub(crate) fn of(name: &str) -> Option<Kind> {
        let (kind, rest) = match name.strip_prefix(USER_PREFIX) {
            Some(user) => (Kind::User, user),
            None if name.starts_with("private-encrypted-") => (Kind::Encrypted, name),
            None if name.starts_with("private-") => (Kind::Private, name),
            None if name.starts_with("presence-") => (Kind::Presence, name),
            None => (Kind::Public, name),
        };
        let is_legal = |b: u8| b.is_ascii_alphanumeric() || b"_-=@,.;".contains(&b);
        let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && !rest.is_empty();
        (fits && (kind == Kind::User || rest.bytes().all(is_legal))).then_some(kind)
    }

    /// Returns whether subscriptions need the backend's signature.
    pub(crate) fn is_signed_for(self) -> bool {
        matches!(self, Kind::Private | Kind::Encrypted | Kind::Presence)
    }

    /// Returns whether subscribers may publish client events.
    pub(crate) fn takes_client_events(self) -> bool {
        matches!(self, Kind::Private | Kind::Presence)
    }
}

/// Returns whether the channel caches its last event for new subscribers.
pub(crate) fn is_cached(name: &str) -> bool {
    ["cache-", "private-cache-", "private-encrypted-cache-", "presence-cache-"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_determines_the_channel_type() {
        for (name, kind) in [
            ("news", Some(Kind::Public)),
            ("cache-news", Some(Kind::Public)),
            ("private-a@b.example", Some(Kind::Private)),
            ("private-encrypted-a", Some(Kind::Encrypted)),
            ("presence-chat;1", Some(Kind::Presence)),
            ("#server-to-user-12 34", Some(Kind::User)),
            ("#server-to-user-", None),
            ("#other", None),
            ("", None),
            ("a b", None),
            ("a:b", None),
        ] {
            assert_eq!(Kind::of(name), kind, "{name}");
        }
        assert!(Kind::of(&"a".repeat(NAME_BYTES_MAX)).is_some() && Kind::of(&"a".repeat(NAME_BYTES_MAX + 1)).is_none());
    }

    #[test]
    fn prefix_identifies_cache_channels() {
        for (name, cached) in
            [("cache-a", true), ("private-cache-a", true), ("presence-cache-a", true), ("my-cache-a", false)]
        {
            assert_eq!(is_cached(name), cached, "{name}");
        }
    }
}
