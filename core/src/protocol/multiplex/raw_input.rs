//! Parses the operations of a multiplexed client that sends a byte stream without WebSocket frames, as on a `json://` port or with gRPC.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::time::Duration;

use super::operation::Parsed;
use crate::codec::frame::Fault;
use crate::settings::Config;

/// How a format separates its operations.
pub(super) trait Framing: Debug + Send + Sync + RefUnwindSafe {
    /// Takes one operation from `input`, or returns `None` if it has no complete one. `now` is the time since the Unix epoch.
    fn next_operation(&mut self, input: &mut &[u8], config: &Config, now: Duration) -> Result<Option<Parsed>, Fault>;
}

/// The framing is an unsized field, so that the whole takes one allocation.
#[derive(Debug)]
pub(super) struct RawInput<F: ?Sized = dyn Framing> {
    /// Whether the input so far ends inside an operation.
    is_incomplete: bool,
    /// Whether the client has ended its input.
    has_ended: bool,
    framing: F,
}

impl RawInput {
    pub(super) fn new(framing: impl Framing + 'static) -> Box<Self> {
        Box::new(RawInput { is_incomplete: false, has_ended: false, framing })
    }

    pub(super) fn next(&mut self, input: &mut &[u8], config: &Config, now: Duration) -> Result<Option<Parsed>, Fault> {
        let parsed = self.framing.next_operation(input, config, now)?;
        self.is_incomplete = parsed.is_none() && !input.is_empty();
        Ok(parsed)
    }

    /// Records the end of the input. Fails if the input ends inside an operation.
    pub(super) fn end(&mut self) -> Result<(), Fault> {
        self.has_ended = !self.is_incomplete;
        if self.is_incomplete { Err(Fault::protocol("the input ends inside a message")) } else { Ok(()) }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }
}
