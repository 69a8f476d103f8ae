//! What a connection remembers of the host's reports about its output. `acknowledgements` explains how they are judged.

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

    /// Returns whether the connection had a backlog at the previous report.
    pub(super) fn record_backlog(&mut self, has_backlog: bool) -> bool {
        std::mem::replace(&mut self.had_backlog, has_backlog)
    }
}
