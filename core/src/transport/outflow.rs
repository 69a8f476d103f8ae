//! Per-connection state for deciding whether TCP acknowledgements prove that a client is alive.
//!
//! A reverse proxy acknowledges data even if the client behind it has vanished. `acknowledgements.rs` has the rules that use this state.

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Outflow {
    /// Whether a request had `X-Forwarded-For`.
    is_proxied: bool,
    /// Whether output was waiting for the other end to make room at the last report.
    had_backlog: bool,
}

impl Outflow {
    pub(super) fn record_proxy(&mut self) {
        self.is_proxied = true;
    }

    pub(super) fn is_proxied(&self) -> bool {
        self.is_proxied
    }

    /// Records whether the host reports a backlog of unsent output now. Returns whether it did so at the previous report.
    pub(super) fn record_backlog(&mut self, has_backlog: bool) -> bool {
        std::mem::replace(&mut self.had_backlog, has_backlog)
    }
}
