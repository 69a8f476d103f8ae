//! The receive windows of an HTTP/2 connection.
//!
//! A stream can send one window per round trip, so uploads need wide windows. But a paused stream holds up to a window of input, and a
//! connection may hold only a fixed budget: `streams` × `stream_window`. If paused streams used that up, they would block the others,
//! including those that they wait for. The windows therefore follow the input that is held:
//!
//! - The connection's window stays a quarter of the budget ahead of it. Credit cannot be taken back, so the client never has more.
//! - Streams have wide windows until another quarter is held. They then get narrow ones, all of which fit into the remaining half.

use wrs_core::host::Http2Limits;

/// How many times `stream_window` fits into a wide window.
const WIDE_FACTOR: u32 = 5;

pub(super) struct Windows {
    limits: Http2Limits,
    /// Whether the last SETTINGS frame has announced narrow windows.
    is_narrow: bool,
    /// The request bytes that the streams hold.
    held: u32,
}

impl Windows {
    pub(super) fn new(limits: Http2Limits) -> Self {
        Windows { limits, is_narrow: false, held: 0 }
    }

    fn budget(&self) -> u32 {
        self.limits.streams.saturating_mul(self.limits.stream_window)
    }

    fn quarter(&self) -> u32 {
        self.budget() / 4
    }

    /// The window of each stream.
    pub(super) fn stream(&self) -> u32 {
        let share = self.limits.stream_window;
        if self.is_narrow { share / 2 } else { share.saturating_mul(WIDE_FACTOR) }
    }

    /// The window of the connection, including the held input.
    pub(super) fn connection(&self) -> u32 {
        let held_max = if self.is_narrow { self.budget() - self.quarter() } else { self.quarter() };
        self.held.min(held_max) + self.quarter()
    }

    /// Whether the streams' windows suit the held input.
    pub(super) fn is_settled(&self) -> bool {
        self.is_narrow == (self.held > self.quarter())
    }

    /// Records the held input. If the streams need another window, `announce` gets it and returns whether it could be sent.
    pub(super) fn update(&mut self, held: usize, announce: impl FnOnce(u32) -> bool) {
        self.held = u32::try_from(held).unwrap_or(u32::MAX);
        if !self.is_settled() {
            let changed = Windows { is_narrow: !self.is_narrow, ..*self };
            if announce(changed.stream()) {
                *self = changed;
            }
        }
    }
}
