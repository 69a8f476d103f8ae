//! Performs a shard's graceful shutdown, or *drain*, through the phases that `drain.rs` defines.
//!
//! The shard reports that it is not ready, closes its clients in batches, stops listening, and aborts the connections that remain near
//! the deadline. Shard 0 stops last: it waits for its *siblings*, the node's other shards, for feeds and webhooks to take the messages in
//! memory, and for the node to leave the cluster.

use std::time::Duration;

use super::close_batches::CloseBatches;
use super::dispatch::Dispatcher;
use super::drain::{Drain, Step};
use crate::base::allowance::{next_iteration, scaled};
use crate::base::id::FIRST_SHARD;
use crate::base::time::Time;
use crate::context;
use crate::effect::Effect;
use crate::peer_message::NodeCommand;
use crate::protocol::{self, adapter::NodeEvent, io::Io};
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Gauge;

/// The most connections that one iteration aborts, while the drain has time left.
pub(super) const ABORTS_PER_ITERATION: usize = 1_024;

/// The time from [`Step::LastCall`] to the end of the drain.
fn last_call_margin(config: &Config) -> Duration {
    config.discard_timeout.min(config.drain_timeout / 4)
}

impl Dispatcher<'_> {
    /// Handles `Input::Drain`. Does nothing if the drain has already started.
    pub(super) fn start_drain(&mut self) {
        if *self.drain != Drain::No {
            return;
        }
        let io = &mut self.io;
        if io.broker.addr().1 == FIRST_SHARD {
            io.cx.report(Event::Draining);
            io.broker.metrics_mut().set_gauge(Gauge::Draining, 1);
        }
        if let Some(control) = &mut self.control {
            control.begin_handover(io.cx.now);
        }
        *self.drain = Drain::Announced(io.cx.now + io.cx.config.drain_delay);
        io.cx.env.phase = context::Phase::Stopping;
        if io.cx.config.drain_delay.is_zero() {
            self.continue_drain();
        }
    }

    /// Handles a fatal error of the node: sends its clients to other nodes, and drains without `WRS_DRAIN_DELAY`.
    pub(super) fn fail(&mut self) {
        self.io.broker.fail(&mut self.io.cx);
        self.adapters.on_node(&mut self.io, NodeEvent::Unavailable);
        *self.drain = Drain::Announced(self.io.cx.now);
        self.continue_drain();
    }

    /// Advances the drain. Called when its timer is due.
    pub(super) fn continue_drain(&mut self) {
        let now = self.io.cx.now;
        let config = self.io.cx.config;
        match &mut *self.drain {
            Drain::Announced(_) => {
                let close_batches = CloseBatches::new(now, config, self.io.transport.client_count());
                self.close_batch(now + config.drain_timeout, close_batches, 0);
            }
            &mut Drain::ClosingInBatches { until, close_batches, position } => {
                self.close_batch(until, close_batches, position)
            }
            &mut Drain::Waiting { until, .. } => self.close_last_batch(until),
            Drain::Until { until, next: next @ Some((_, Step::LastCall)) } if now < *until => {
                // The last responses only have to be written, so leaving the cluster gets three quarters of the remaining time.
                *next = Some((now + until.since(now) / 4, Step::Abort));
                self.adapters.on_node(&mut self.io, NodeEvent::LastCall);
            }
            Drain::Until { until, next } => {
                if !self.io.transport.is_empty() && !matches!(next, Some((_, Step::AbortMore))) {
                    self.io.cx.report(Event::DrainTimedOut);
                }
                *next = (now < *until).then_some((*until, Step::GiveUp));
                if next.is_none() {
                    self.io.broker.leave();
                }
                let limit = if next.is_some() { scaled(ABORTS_PER_ITERATION, config.list_chunk) } else { usize::MAX };
                for conn in self.io.transport.first(limit) {
                    self.io.conns().abort(conn);
                }
                if next.is_some() && !self.io.transport.is_empty() {
                    *next = Some((next_iteration(now), Step::AbortMore));
                }
            }
            Drain::No | Drain::Done => {}
        }
    }

    /// Whether closing clients in batches is useful: this node still serves, and they have another server to reconnect to. Otherwise
    /// it would only delay the restart.
    fn can_pace(&self) -> bool {
        let (broker, now) = (&*self.io.broker, self.io.cx.now);
        let (members, own) = (broker.members(), broker.addr().0);
        let has_other_node = members.live_sessions().any(|node| node != own && !members.stopping().contains(&node));
        let has_other_relay =
            broker.leases().nodes().iter().any(|node| *node != own && members.node_of(*node).is_none());
        broker.is_serving(now) && (has_other_node || has_other_relay)
    }

    /// Closes the next batch of clients. All shards close their last one together.
    fn close_batch(&mut self, until: Time, mut close_batches: CloseBatches, position: usize) {
        let can_pace = self.can_pace();
        let batch_size = close_batches.next_batch().filter(|_| can_pace);
        let io = &mut self.io;
        io.cx.env.phase = context::Phase::ClosingInBatches;
        if let Some(position) = batch_size.and_then(|size| protocol::drain_clients(io, position, size)) {
            *self.drain = Drain::ClosingInBatches { until, close_batches, position };
            return;
        }
        io.broker.send_command_to_siblings(&mut io.cx, || NodeCommand::AtLastBatch);
        *self.drain = Drain::Waiting { until, latest: until - io.cx.config.drain_timeout / 2 };
        if can_pace { self.on_shard_at_last_batch() } else { self.close_last_batch(until) }
    }

    /// Counts a shard of this node that has only its last batch left. Once all shards have reached it, closes this shard's last batch.
    pub(super) fn on_shard_at_last_batch(&mut self) {
        let cx = &mut self.io.cx;
        cx.env.shards_at_last_batch += 1;
        if let Drain::Waiting { until, .. } = *self.drain
            && cx.env.shards_at_last_batch >= cx.config.shards
        {
            self.close_last_batch(until);
        }
    }

    /// Stops listening, and has the adapters close all remaining connections.
    fn close_last_batch(&mut self, until: Time) {
        let io = &mut self.io;
        io.cx.out.emit(Effect::StopListening);
        let last_call = until - last_call_margin(io.cx.config);
        *self.drain = Drain::Until { until, next: Some((last_call, Step::LastCall)) };
        io.cx.env.phase = context::Phase::Draining;
        self.adapters.on_node(io, NodeEvent::Draining);
    }

    /// Stops the shard once its last connection has closed. Shard 0 also waits until the node has left the cluster.
    #[cold]
    pub(super) fn stop_if_drained(&mut self) {
        let Drain::Until { until, next } = *self.drain else { return };
        if !self.io.transport.is_empty() || self.io.services.has_deferred_tasks() {
            return;
        }
        let is_up = self.io.broker.has_left() || !matches!(next, Some((_, Step::LastCall)));
        let broker = &self.io.broker;
        if !is_up && (self.adapters.is_flushing(&self.io) || broker.is_handing_over_feeds() || broker.is_withdrawing())
        {
            return;
        }
        if let Some(control) = &mut self.control {
            // This is later than `Step::Abort`, because one vanished client holds the flush back until then.
            let deadline = until - last_call_margin(self.io.cx.config) / 2;
            let Io { broker, cx, .. } = &mut self.io;
            if control.is_ready_to_leave() && !broker.has_left() && !broker.flush_consumers(cx, deadline) {
                return;
            }
            if control.leave_if_ready(&mut self.io, is_up) {
                self.settle();
            }
            if !self.io.broker.has_left() {
                return;
            }
        } else {
            self.io.broker.send_command(&mut self.io.cx, FIRST_SHARD, NodeCommand::Drained);
        }
        if let Some(control) = &mut self.control {
            control.stop(&mut self.io);
        }
        *self.drain = Drain::Done;
        self.adapters.on_node(&mut self.io, NodeEvent::Stopped);
        self.io.transport.stop();
        self.io.broker.stop(&mut self.io.cx);
        if self.io.broker.addr().1 == FIRST_SHARD {
            self.io.cx.report(Event::Drained);
        }
        self.io.cx.out.emit(Effect::Stop);
    }
}
