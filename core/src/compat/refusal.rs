//! The released [`Refusal`], which is a subset of [`PublishError`].

use crate::model::pattern::envelope::Malformed;
use crate::model::refusal::PublishError;

/// Why a message was not delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Refusal {
    Malformed(Malformed),
    NoRecipient,
    OriginGone,
    MayNotSend,
}

impl Refusal {
    /// Converts an error of the router, which reports no others.
    pub(super) fn of(error: PublishError) -> Self {
        match error {
            PublishError::Malformed(malformed) => Refusal::Malformed(malformed),
            PublishError::OriginGone => Refusal::OriginGone,
            PublishError::MayNotSend => Refusal::MayNotSend,
            _ => Refusal::NoRecipient,
        }
    }

    pub(super) fn to_internal(self) -> PublishError {
        match self {
            Refusal::Malformed(malformed) => PublishError::Malformed(malformed),
            Refusal::NoRecipient => PublishError::NoRecipient,
            Refusal::OriginGone => PublishError::OriginGone,
            Refusal::MayNotSend => PublishError::MayNotSend,
        }
    }

    /// Returns the machine-readable error code.
    pub fn code(self) -> &'static str {
        self.to_internal().code().as_str()
    }

    /// Returns the human-readable error message.
    pub fn reason(self) -> &'static str {
        self.to_internal().reason()
    }
}
