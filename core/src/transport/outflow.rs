//! What a connection remembers of the host's reports about its output. `acknowledgements` explains how they are judged.

use std::time::Duration;

/// For how many pings a download can explain a missing pong.
const DOWNLOAD_PINGS: u8 = 3;

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Outflow {
    /// Whether a request had `X-Forwarded-For`.
    is_proxied: bool,
    /// Whether output was waiting for the other end to make room at the last report.
    had_backlog: bool,
    /// For how many more pings the last download counts.
    download_pings: u8,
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

    pub(super) fn record_download(&mut self) {
        self.download_pings = DOWNLOAD_PINGS;
    }

    /// Call it once for each ping that is due. Returns whether a download explains why the client has been silent for so long.
    pub(super) fn explains_silence(&mut self, silence: Duration, ping_interval: Duration) -> bool {
        let has_download = self.download_pings > 0;
        self.download_pings = self.download_pings.saturating_sub(1);
        // Silence is checked once per interval, and a pong arrives just after a check. With three whole intervals, a vanished client
        // would stay for four.
        has_download && silence < ping_interval * 5 / 2
    }
}
