//! What the sender of a message is told when it reaches nobody.
//!
//! Whoever took the message in tells it, in the way of that sender: a client on a WebSocket gets a text. The connection stays.

use crate::model::pattern::envelope::Malformed;

/// Why a message reached nobody.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// It is neither a request nor a reply, where it has to be one of the two.
    Malformed(Malformed),
    /// It is a request, and there is nobody to take it.
    NoRecipient,
    /// It is a reply, and the client that it is for has gone or is not of the channel.
    OriginGone,
    /// The sender's token only listens.
    MayNotSend,
}

impl Refusal {
    /// The word that programs know it by.
    pub fn code(self) -> &'static str {
        match self {
            Refusal::Malformed(_) => "malformed",
            Refusal::NoRecipient => "no-recipient",
            Refusal::OriginGone => "origin-gone",
            Refusal::MayNotSend => "may-not-send",
        }
    }

    /// One sentence for a person.
    pub fn reason(self) -> &'static str {
        match self {
            Refusal::Malformed(malformed) => malformed.reason(),
            Refusal::NoRecipient => {
                "no other client is connected to receive the request; retry when a worker is connected"
            }
            Refusal::OriginGone => "the client named in \"origin\" has disconnected or is not on this channel",
            Refusal::MayNotSend => "the message was not published because this token lacks the \"send\" permission",
        }
    }
}
