//! The NATS headers with which the bridge (`WRS_BRIDGE`) carries a message's metadata: the cluster that published it, whether it is
//! binary, its event name, its user and its idempotency key.

use crate::codec::message::Kind;
use crate::codec::meta::{MetaRef, is_valid_name, is_valid_user};

const CLUSTER: &str = "WRS-Cluster";
const TYPE: &str = "WRS-Type";
const NAME: &str = "WRS-Name";
const USER: &str = "WRS-User";
/// Replaces `WRS-User` if the user starts or ends with white space, which NATS clients remove from a value.
const QUOTED_USER: &str = "WRS-User-Quoted";
const KEY: &str = "WRS-Key";
pub(super) const BINARY: &str = "binary";

/// The room for these headers, which count towards the server's `max_payload`.
pub(super) const HEADER_BYTES_MAX: usize = 512;
/// The largest payload until a server has reported its limit. It follows from the default `max_payload`.
pub(crate) const PAYLOAD_MAX_DEFAULT: usize = (1 << 20) - HEADER_BYTES_MAX;

/// The headers of a message that wrs uses. A Redis message has none, which is the default.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Headers<'a> {
    pub(super) cluster: Option<&'a str>,
    pub(super) kind: Option<&'a str>,
    pub(super) name: Option<&'a str>,
    pub(super) user: Option<&'a str>,
    pub(super) quoted_user: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

/// Returns the value of `WRS-User-Quoted` if the user needs it. Nothing is escaped, so it fits in [`HEADER_BYTES_MAX`].
pub(super) fn quote(user: &str) -> Option<String> {
    (user.trim().len() != user.len()).then(|| format!("\"{user}\""))
}

impl<'a> Headers<'a> {
    /// Picks the headers of wrs from all headers of a message. Names are case-insensitive.
    pub fn read(all: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut headers = Headers::default();
        for (name, value) in all {
            let Headers { cluster, kind, name: event, user, quoted_user, key } = &mut headers;
            let slots =
                [(CLUSTER, cluster), (TYPE, kind), (NAME, event), (USER, user), (QUOTED_USER, quoted_user), (KEY, key)];
            if let Some((_, slot)) = slots.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
                *slot = Some(value);
            }
        }
        headers
    }

    /// The names and values of the headers that are set. No value contains a control character.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'a str)> + use<'a> {
        let all = [
            (CLUSTER, self.cluster),
            (TYPE, self.kind),
            (NAME, self.name),
            (USER, self.user),
            (QUOTED_USER, self.quoted_user),
            (KEY, self.key),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    /// Returns an incoming message's kind, metadata and idempotency key, or `None` if a header is invalid.
    pub(super) fn interpret(&self, payload: &[u8], trusts_users: bool) -> Option<(Kind, MetaRef<'a>, Option<u128>)> {
        let kind = match self.kind {
            None | Some("text") if str::from_utf8(payload).is_ok() => Kind::Text,
            None | Some(BINARY) => Kind::Binary,
            Some(_) => return None,
        };
        let user = match (self.user, self.quoted_user) {
            _ if !trusts_users => None,
            (user, None) => user,
            (None, Some(quoted)) => Some(quoted.strip_prefix('"')?.strip_suffix('"')?),
            (Some(_), Some(_)) => return None,
        };
        let meta = MetaRef { user, name: self.name };
        let key = self.key.map(|key| u128::from_str_radix(key, 16)).transpose().ok()?;
        (meta.user.is_none_or(is_valid_user) && meta.name.is_none_or(is_valid_name)).then_some((kind, meta, key))
    }
}
