//! Gathers the pairs that one step of a `POST /messages` publishes as a multicast. A message is encoded once for all its channels.

use std::net::IpAddr;

use crate::api::json_message::JsonMessage;
use crate::auth::grant::Grant;
use crate::auth::tokens::ScopedTokenId;
use crate::broker::clients::multicast::{EncodedMessage, Multicast};
use crate::model::refusal::PublishError;
use crate::protocol::checked_publish::new_message;
use crate::protocol::io::Io;
use crate::protocol::keys::StoredKeys;

/// What the encoding of a pair depends on. The request's rights can differ by channel, and decide its user and the scope of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Variant {
    entry: usize,
    has_identity: bool,
    token: Option<ScopedTokenId>,
    is_by_rights: bool,
}

/// A message of the request.
pub(super) struct Message<'m> {
    /// Its index among the request's entries.
    pub(super) index: usize,
    pub(super) message: &'m JsonMessage,
    pub(super) has_strict_keys: bool,
}

#[derive(Default)]
pub(super) struct Gathered {
    multicast: Multicast,
    /// The pair of each part.
    pairs: Vec<usize>,
    last: Option<(Variant, EncodedMessage)>,
}

impl Gathered {
    pub(super) fn add(
        &mut self,
        io: &mut Io,
        pair: usize,
        (grant, from): (&Grant, IpAddr),
        Message { index, message, has_strict_keys }: Message,
    ) -> Result<(), PublishError> {
        let variant = Variant {
            entry: index,
            has_identity: grant.identity().is_some(),
            token: grant.token(),
            is_by_rights: grant.is_by_rights(),
        };
        self.last.take_if(|(last, _)| *last != variant);
        let (_, encoded) = self.last.get_or_insert_with(|| {
            let keys = StoredKeys::of(io, grant, message.options.key, has_strict_keys);
            (variant, EncodedMessage::new(keys.options(), new_message(message, grant.identity())))
        });
        io.broker.add_to_multicast(&mut io.cx, &mut self.multicast, (grant, from), encoded)?;
        self.pairs.push(pair);
        Ok(())
    }

    /// Returns the multicast and the pair of each of its parts, unless it is empty.
    pub(super) fn finish(self) -> Option<(Multicast, Vec<usize>)> {
        (!self.pairs.is_empty()).then_some((self.multicast, self.pairs))
    }
}
