//! One connection of a client, from its request until its end.
//!
//! Invariants: a channel never expires under a client that keeps it. A server refuses or closes a client only as the manual permits.

use super::channel::Channel;
use super::incident::{CLUSTER_LOST, GOING_AWAY};
use super::plan::Feature;
use super::timeline::SILENCE_DELAY;
use super::{App, TRANSIT_MAX};
use crate::sim::SECOND;
use crate::sim::stage::subscription::{PAGE_END, STREAM_END};
use crate::sim::stage::{ABORTED, Check, ensure};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A reader or a worker, of which the other nodes know.
    Subscriber,
    Poll,
    /// A WebSocket with a send-only token.
    Sender,
    /// A wildcard or a banned user, which need not keep the channel.
    Observer,
}

/// Dropping it records for how long it has kept its channel.
pub(super) struct Session<'a> {
    app: &'a App,
    channel: &'a Channel,
    server: usize,
    kind: Kind,
    requested: u64,
    /// When the server had accepted it.
    opened: Option<u64>,
    /// Whether it has ended as it would on an evicted node.
    may_be_evicted: bool,
}

impl<'a> Session<'a> {
    pub(super) fn request(app: &'a App, channel: &'a Channel, server: usize, kind: Kind) -> Self {
        Session { app, channel, server, kind, requested: app.stage.now(), opened: None, may_be_evicted: false }
    }

    pub(super) fn open(&mut self) {
        self.opened.get_or_insert(self.app.stage.now());
    }

    pub(super) fn is_open(&self) -> bool {
        self.opened.is_some()
    }

    fn keeps_channel(&self) -> bool {
        self.kind != Kind::Observer && self.channel.spec.is_kept_by_consumers()
    }

    /// Checks the close code or the status with which it has ended.
    pub(super) fn end(mut self, code: u16) -> Check {
        self.may_be_evicted = self.kind == Kind::Poll || matches!(code, CLUSTER_LOST | ABORTED);
        let Session { app, channel, server, kind, .. } = self;
        let span = self.requested..app.stage.now();

        let is_expected = match code {
            PAGE_END => true,
            STREAM_END => channel.spec.has(Feature::Stream),
            // An evicted node closes its clients with another code.
            4408 if self.is_open() && self.keeps_channel() => false,
            404 | 4408 => {
                channel.lifetime().record_absence(span);
                true
            }
            ABORTED if app.stage.is_removed(server) => true,
            _ if self.is_open() => app.timeline.may_close(server, code, &span),
            // Permitted by docs/spec/api.md#formats-of-server-sent-events: in place of a 503, an event stream has only a close code.
            503 | 504 | ABORTED | GOING_AWAY => app.timeline.may_fail(server, channel.needs(), code, &span),
            _ => app.timeline.may_close(server, code, &span),
        };
        ensure!(is_expected, "a {kind:?} on server {server} has ended with {code}: {:?}", channel.spec);
        Ok(())
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let Some(opened) = self.opened.filter(|_| self.keeps_channel() && !std::thread::panicking()) else { return };
        let now = self.app.stage.now();
        let mut ended = now - TRANSIT_MAX;
        // Permitted by docs/spec/expiry.md#expiry-after-a-failure: the countdown starts 7 seconds after a node has become silent, even if
        // it is still frozen then. Unless the channel had subscribers on that node, this is a limited delay, which `Lifetime` adds.
        if let Some(start) = self.app.timeline.silence_at(self.server, now).filter(|_| self.may_be_evicted) {
            ended = ended.min(start + if self.kind == Kind::Subscriber { SILENCE_DELAY } else { 0 });
        }
        self.channel.lifetime().record_use(opened, ended.max(self.requested));
    }
}

/// Waits before the connection that follows one with this code.
pub(super) async fn back_off(app: &App, code: u16) {
    if code != PAGE_END {
        app.stage.sleep(app.stage.below(2 * SECOND)).await;
    }
}
