//! The messages by which shards recognize a retried publish on a channel without a history.
//!
//! The publisher's shard *claims* the publish's idempotency keys at one shard, the channel's *directory*, which says whether they are
//! new. For a retry, that shard also asks the directories of the other nodes, in a *round*.

use std::time::Duration;

use wrs_storage::protocol::{NumberedKeys, StrictKeys, Verdict};

use super::Ticket;
use super::field::{Field, Sink};
use crate::base::id::ChannelId;
use crate::codec::compact::Reader;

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

impl Claim {
    /// The time since the first attempt, if this is a retry.
    #[inline]
    pub(crate) fn resent_ms(&self) -> Option<u32> {
        self.strict.as_ref()?.resent_ms
    }

    /// The same claim, after it has waited for this long.
    pub(crate) fn after(&self, wait: Duration) -> Claim {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let resent_ms = self.resent_ms().map(|millis| millis.saturating_add(wait_ms));
        Claim { strict: self.strict.clone().map(|strict| StrictKeys { resent_ms, ..strict }), ..self.clone() }
    }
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
    Settle(Ticket, Box<Claim>, Settlement),
}

/// A message between the directories of a claim's scope on two nodes, with the number of its round.
#[derive(Clone, Debug)]
pub(crate) enum KeyMessage {
    /// Claims the key of a retry. `Release` follows a verdict of `New`.
    Reserve(u64, Box<Claim>),
    Verdict(u64, Verdict),
    Release(u64, Settlement),
}

impl Field for u128 {
    fn write(&self, out: &mut impl Sink) {
        out.number(*self);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        reader.wide()
    }
}

/// Only the claim of a retry crosses nodes. It has one key, because no adapter joins a retry with other messages.
impl Field for Claim {
    fn write(&self, out: &mut impl Sink) {
        debug_assert!(self.strict.as_ref().is_some_and(|strict| !strict.is_per_message()));
        let numbered = self.strict.as_ref().and_then(|strict| strict.numbered.as_ref());
        (self.scope, self.channel).write(out);
        (self.digest, u64::from(self.resent_ms().unwrap_or(0))).write(out);
        numbered.and_then(|keys| Some((keys.publisher, (keys.floor, *keys.sequences.first()?)))).write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let (scope, channel) = Field::read(reader)?;
        let (digest, resent_ms): (_, u64) = Field::read(reader)?;
        let numbered = Option::<(u128, (u64, u64))>::read(reader)?.map(|(publisher, (floor, sequence))| NumberedKeys {
            publisher,
            floor,
            sequences: [sequence][..].into(),
        });
        let strict = Some(StrictKeys { numbered, resent_ms: Some(resent_ms.try_into().ok()?) });
        Some(Claim { scope, channel, digest, message_digests: Vec::new(), strict, is_final: false })
    }
}

/// The offset of `Stored` is left out, because it means nothing without a history.
impl Field for Verdict {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(&[match self {
            Verdict::New => 0,
            Verdict::Stored(_) => 1,
            Verdict::PartlyKnown => 2,
            Verdict::Unknown => 3,
        }]);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        [Verdict::New, Verdict::Stored(0), Verdict::PartlyKnown, Verdict::Unknown]
            .get(usize::from(reader.byte()?))
            .copied()
    }
}

impl Field for Settlement {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(&[match self {
            Settlement::Published => 0,
            Settlement::Refused => 1,
            Settlement::Unknown => 2,
        }]);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        [Settlement::Published, Settlement::Refused, Settlement::Unknown].get(usize::from(reader.byte()?)).copied()
    }
}
