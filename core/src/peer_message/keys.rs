//! The messages by which the shards of a node recognize a retried publish on a channel without a history.
//!
//! The publisher's shard *claims* the publish's idempotency keys at one shard, the channel's *directory*, which says whether they are
//! new.

use wrs_storage::protocol::{StrictKeys, Verdict};

use super::Ticket;
use crate::base::id::ChannelId;

/// The idempotency keys of one publish.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    /// Identifies the channel. It is derived from the name if there is one, because a retry may find that the channel has been created
    /// since.
    pub(crate) scope: ChannelId,
    /// `None` while the channel is absent.
    pub(crate) channel: Option<ChannelId>,
    pub(crate) digest: Option<u128>,
    /// The digest of a key for each message, instead of one `digest` for the whole publish.
    pub(crate) message_digests: Vec<u128>,
    pub(crate) strict: Option<StrictKeys>,
    /// Whether nothing can refuse the messages any more. Otherwise [`KeyCommand::Settle`] follows a verdict of `New`.
    pub(crate) is_final: bool,
}

/// What has become of the messages of a claim that was not final.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Settlement {
    Published,
    Refused,
    /// Only some were refused, or the publisher has not waited for the result.
    Unknown,
}

/// A message to or from the directory of a claim's scope.
#[derive(Clone, Debug)]
pub(crate) enum KeyCommand {
    Claim(Ticket, Box<Claim>),
    Decided(Ticket, Verdict),
    Settle(Box<Claim>, Settlement),
}
