//! During a graceful shutdown (a *drain*), closes a publisher's connection only after its operations have their responses.
//!
//! A busy pipeline always has publishes in flight. If a stopping node closed its connection at once, the client could not tell which of
//! them to send again. A connection that only publishes therefore gets all its responses first.

use super::session::{Client, Session};
use crate::protocol::refusals::PUBLISHES_SETTLED;

impl Client {
    /// Whether a drain waits for the responses to its operations. A subscriber must not wait, because it should reconnect at once.
    pub(super) fn is_pipelining_publisher(&self) -> bool {
        self.pipelines.are_used() && self.subscription_count() == 0 && self.positions.is_none()
    }
}

impl Session<'_, '_> {
    /// Completes a deferred close once every operation has its response. Later operations are refused or never read.
    #[inline]
    pub(super) fn close_if_settled(&mut self) {
        if self.client.is_close_deferred
            && self.ending.is_none()
            && self.client.queue.as_ref().is_none_or(|queue| queue.is_empty())
        {
            self.close_with(self.io.drain_close_code(), PUBLISHES_SETTLED);
        }
    }
}
