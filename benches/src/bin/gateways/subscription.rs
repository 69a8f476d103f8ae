//! Checks that a subscriber receives every message once and in order.

use std::io;

use wrs_benches::payload::{self, SIZE_MIN};

/// The event that confirms a subscription, in SSE and in gRPC.
const OPEN_EVENTS: [&[u8]; 2] = [b"wrs.open", br#""event":"open""#];

/// One response stream. SSE and gRPC both carry payloads verbatim, so it finds them without parsing the framing.
#[derive(Default)]
pub struct Subscription {
    /// Received bytes that may contain the start of an event or a payload.
    tail: Vec<u8>,
    is_open: bool,
    next_sequence: u64,
}

impl Subscription {
    /// Takes the next bytes of the response. Counts the `open` event, and after it the messages.
    pub fn receive(&mut self, bytes: &[u8]) -> io::Result<u64> {
        self.tail.extend_from_slice(bytes);
        if !self.is_open {
            self.is_open = OPEN_EVENTS.iter().any(|event| self.tail.windows(event.len()).any(|bytes| bytes == *event));
            return Ok(self.is_open.into());
        }
        let first = self.next_sequence;
        for sequence in self.tail.windows(SIZE_MIN).map(payload::sequence).filter(|sequence| *sequence != u64::MAX) {
            if sequence != self.next_sequence {
                return Err(io::Error::other(format!("expected message {}, got {sequence}", self.next_sequence)));
            }
            self.next_sequence += 1;
        }
        self.tail.drain(..self.tail.len().saturating_sub(SIZE_MIN - 1));
        Ok(self.next_sequence - first)
    }
}
