//! The receive windows of an HTTP/2 connection.
//!
//! A stream can send one window per round trip, so uploads need wide windows. But a paused stream holds up to a window of input, and a
//! connection may hold only a fixed budget: `streams` × `stream_window`. If paused streams used that up, they would block the others,
//! including those that they wait for. `h2` has one window size for all streams of a connection, so that follows their state:
//!
//! - It widens once the shard accepts a large body. A node that is short of memory pauses an upload before that. It then stays wide,
//!   because httpx fails an upload whose window becomes negative.
//! - The connection's window stays a quarter of the budget ahead of the held input. Credit cannot be taken back, so the client never
//!   has more.
//! - Once another quarter is held, the streams get narrow windows, all of which fit into the remaining half.

use wrs_core::host::Http2Limits;

/// How many times `stream_window` fits into a wide window.
const WIDE_FACTOR: u32 = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Width {
    Narrow,
    Normal,
    Wide,
}

pub(super) struct Windows {
    limits: Http2Limits,
    /// What the last SETTINGS frame has announced.
    announced: Width,
    wanted: Width,
    /// The request bytes that the streams hold.
    held: u32,
    has_had_large_body: bool,
}

impl Windows {
    pub(super) fn new(limits: Http2Limits) -> Self {
        Windows { limits, announced: Width::Normal, wanted: Width::Normal, held: 0, has_had_large_body: false }
    }

    fn budget(&self) -> u32 {
        self.limits.streams.saturating_mul(self.limits.stream_window)
    }

    fn quarter(&self) -> u32 {
        self.budget() / 4
    }

    /// The window of each stream.
    pub(super) fn stream(&self) -> u32 {
        match self.wanted {
            Width::Narrow => self.limits.stream_window / 2,
            Width::Normal => self.limits.stream_window,
            Width::Wide => self.limits.stream_window.saturating_mul(WIDE_FACTOR),
        }
    }

    /// The window of the connection, including the held input.
    pub(super) fn connection(&self) -> u32 {
        let held_max = if self.announced == Width::Narrow { self.budget() - self.quarter() } else { self.quarter() };
        self.held.min(held_max) + self.quarter()
    }

    /// Whether the client has been sent the streams' window.
    pub(super) fn is_settled(&self) -> bool {
        self.announced == self.wanted
    }

    /// Records the state of the streams. If they need another window, `announce` gets it and returns whether it could be sent.
    pub(super) fn update(&mut self, held: usize, has_large_body: bool, announce: impl FnOnce(u32) -> bool) {
        self.held = u32::try_from(held).unwrap_or(u32::MAX);
        self.has_had_large_body |= has_large_body;
        self.wanted = match self.has_had_large_body {
            _ if self.held > self.quarter() => Width::Narrow,
            true => Width::Wide,
            false => Width::Normal,
        };
        if !self.is_settled() && announce(self.stream()) {
            self.announced = self.wanted;
        }
    }
}
