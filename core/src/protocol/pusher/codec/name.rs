//! Names of channels, whose first word says who may listen.

/// The longest name, in bytes.
pub const NAME_BYTES_MAX: usize = 200;
/// What the name of a user's own channel begins with. Only who has signed in as that user hears it.
pub const USER_PREFIX: &str = "#server-to-user-";

/// Who may listen to a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Everybody who knows its name.
    Public,
    /// Whoever the app's backend has signed for.
    Private,
    /// Likewise, and the relay cannot read the messages: the backend and the clients encrypt them.
    Encrypted,
    /// Likewise, and everybody knows who is there.
    Presence,
    /// One user, on each of its connections.
    User,
}

impl Kind {
    /// That of a channel by its name. Returns `None` if no channel may have that name.
    pub fn of(name: &str) -> Option<Kind> {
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

    /// Whether the app's backend signs for each who listens.
    pub fn is_signed_for(self) -> bool {
        matches!(self, Kind::Private | Kind::Encrypted | Kind::Presence)
    }

    /// Whether those who listen may also send.
    pub fn takes_client_events(self) -> bool {
        matches!(self, Kind::Private | Kind::Presence)
    }
}

/// Whether a channel keeps its last event for who comes later.
pub fn is_cached(name: &str) -> bool {
    ["cache-", "private-cache-", "private-encrypted-cache-", "presence-cache-"].iter().any(|own| name.starts_with(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_word_says_who_may_listen() {
        for (name, kind) in [
            ("news", Some(Kind::Public)),
            ("cache-news", Some(Kind::Public)),
            ("private-a@b.example", Some(Kind::Private)),
            ("private-encrypted-a", Some(Kind::Encrypted)),
            ("presence-room;1", Some(Kind::Presence)),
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
    fn a_cache_channel_is_known_by_its_name() {
        for (name, cached) in
            [("cache-a", true), ("private-cache-a", true), ("presence-cache-a", true), ("my-cache-a", false)]
        {
            assert_eq!(is_cached(name), cached, "{name}");
        }
    }
}
