//! The event loop of a shard. Passes an input to the layer that it concerns (transport, protocol adapters, broker or control plane),
//! and then delivers the events that the layers queue for each other until none is left.

use super::control::Control;
use super::drain::Drain;
use super::operator;
use crate::base::time::{Time, earlier};
use crate::broker::Broker;
use crate::broker::bus::interface::ControlRequest;
use crate::effect::Effect;
use crate::input::Input;
use crate::model::catalogue::Outcome;
use crate::model::operator::Refused;
use crate::peer_message::{LinkMessage, Message, NodeCommand, PeerId, PeerMessage};
use crate::protocol::Adapters;
use crate::protocol::adapter::NodeEvent;
use crate::protocol::io::{Io, Services};
use crate::transport::Transport;

/// Timers that one `Input::Timeout` handles. If more are due, the shard's deadline stays in the past.
pub(super) const TIMERS_PER_ITERATION: usize = 2_048;

/// The earliest timer apart from the control plane's.
pub(super) fn first_timer(transport: &Transport, services: &Services, broker: &Broker, drain: Drain) -> Option<Time> {
    earlier(earlier(transport.deadline(), services.deadline()), earlier(broker.deadline(), drain.deadline()))
}

/// A shard while it handles one input.
pub(super) struct Dispatcher<'a> {
    pub(super) io: Io<'a>,
    pub(super) adapters: &'a mut Adapters,
    pub(super) control: Option<&'a mut Control>,
    pub(super) drain: &'a mut Drain,
}

impl Dispatcher<'_> {
    #[inline(always)]
    pub(super) fn handle(&mut self, input: Input<'_>) {
        self.begin_input(matches!(input, Input::Received { .. } | Input::Peer { .. } | Input::Persisted { .. }));
        match input {
            Input::Received { conn, bytes } => {
                if !self.adapters.on_received(&mut self.io, conn, bytes) {
                    self.on_link(Input::Received { conn, bytes });
                }
            }
            // Fan-out skips the general dispatch, which would copy the message twice.
            Input::Peer { peer, message: PeerMessage(Message::Link(link_message @ LinkMessage::Publish { .. })) } => {
                self.io.broker.on_link_message(&mut self.io.cx, PeerId::Shard(peer), link_message)
            }
            Input::Peer { peer, message } => self.io.broker.on_message(&mut self.io.cx, peer, message.0),
            other => self.handle_other(other),
        }
        self.finish_input();
    }

    /// Prepares for an input, and checks the node's lease. With `is_batching`, the control plane may delay its work for further inputs.
    #[inline(always)]
    pub(super) fn begin_input(&mut self, is_batching: bool) {
        if self.control.as_ref().is_some_and(|control| control.has_work()) {
            // The node has just started.
            self.settle();
        }
        if let Some(control) = &mut self.control {
            control.set_batching(is_batching);
        }
        if self.io.broker.check_lease(&self.io.cx) {
            self.io.broker.on_lease_lost(&mut self.io.cx);
            self.adapters.on_node(&mut self.io, NodeEvent::Unavailable);
            self.run_events();
        }
    }

    #[inline(never)]
    fn handle_other(&mut self, input: Input<'_>) {
        let io = &mut self.io;
        let is_done = match input {
            Input::Flushed { conn, unsent } => io.conns().flushed(conn, unsent),
            Input::Ended { conn } if io.transport.is_http2_stream(conn) => {
                self.adapters.on_stream_request_end(io, conn);
                true
            }
            Input::Ended { conn } => {
                let is_polling = io.services.has_request(conn);
                io.conns().ended(conn, is_polling)
            }
            Input::Closed { conn } => io.conns().closed(conn),
            Input::Broken { conn, ref why } => io.conns().broken(conn, why),
            _ => false,
        };
        match input {
            _ if is_done => {}
            Input::Opened { conn, from } => io.conns().opened(conn, from),
            Input::OpenedLast { conn, from } => io.conns().opened_overflow(conn, from),
            Input::Taken { conn, bytes } => io.transport.taken(io.cx.now, conn, bytes),
            Input::Backlog { shard, most, node } => io.conns().backlog(shard, node, shard >= most),
            Input::AcceptPaused { why } => io.conns().accept_paused(why),
            Input::AcceptResumed => io.conns().accept_resumed(),
            Input::Measured { ticket, usage } => io.broker.on_measured(&mut io.cx, ticket, &usage.into()),
            Input::Outbox(outbox) => io.broker.metrics_mut().set_outbox(outbox),
            Input::OutboxListed { request, rows } => self.adapters.on_outbox_listed(io, request, &rows),
            Input::UrlAnswered { call, answer: response } => io.broker.on_url_response(&mut io.cx, call, response),
            Input::Clock { since_epoch } => {
                io.transport.set_clock(since_epoch);
                io.broker.encoder().set_clock(since_epoch);
                self.adapters.wake_schedules(io);
            }
            Input::Drain => self.start_drain(),
            Input::Timeout => self.run_timers(),
            Input::Peer { peer, message } => io.broker.on_message(&mut io.cx, peer, message.0),
            Input::Received { .. }
            | Input::Flushed { .. }
            | Input::Ended { .. }
            | Input::Closed { .. }
            | Input::Broken { .. }
            | Input::Linked { .. }
            | Input::DialFailed { .. }
            | Input::Resolved { .. }
            | Input::Persisted { .. }
            | Input::PersistFailed { .. }
            | Input::StorePaused { .. }
            | Input::Storing => self.on_link(input),
        }
    }

    /// Handles an input that concerns no client.
    fn on_link(&mut self, input: Input<'_>) {
        match (&mut self.control, input) {
            (Some(control), input) => control.handle(&mut self.io, input),
            (None, Input::Linked { conn, .. }) => self.io.cx.out.emit(Effect::Close { conn }),
            (None, _) => {}
        }
    }

    #[inline(always)]
    pub(super) fn finish_input(&mut self) {
        self.io.broker.flush(&mut self.io.cx);
        if self.has_events() || self.control.as_ref().is_some_and(|control| control.needs_settling(self.io.broker)) {
            self.settle();
        }
        if self.io.transport.set_bytes_in_transit(self.io.broker.bytes_in_transit()) {
            self.io.conns().resume_admitted();
            self.run_events();
        }
        if self.adapters.emulates_connections() {
            self.serve_emulated();
        }
        if matches!(self.drain, Drain::Until { .. }) {
            self.stop_if_drained();
        }
    }

    /// Passes the actions on emulated connections to their adapter, until no more follow.
    #[cold]
    fn serve_emulated(&mut self) {
        while self.adapters.perform_emulated(&mut self.io) {
            self.settle();
        }
    }

    #[inline(always)]
    fn has_events(&self) -> bool {
        !(self.io.broker.is_idle() && self.io.transport.is_idle() && self.io.services.is_idle())
    }

    /// Handles events until there are none.
    ///
    /// The order matters. A step that the broker has deferred relies on the adapters having handled its earlier events and the
    /// resulting tasks, and no new input is parsed before the broker has finished such a step.
    pub(super) fn run_events(&mut self) {
        while self.io.broker.has_events() || !self.io.transport.is_idle() || !self.io.services.is_idle() {
            if let Some(event) = self.io.broker.next_event() {
                if let Some(request) = self.adapters.on_broker(&mut self.io, event) {
                    self.on_control_request(request);
                }
            } else if !self.adapters.run_new_task(&mut self.io) && !self.io.broker.run_deferred(&mut self.io.cx) {
                let Some(event) = self.io.transport.next_event() else { return };
                self.adapters.on_transport(&mut self.io, event);
            }
        }
    }

    /// Handles events, the shard's messages to itself and the control plane's work until there is none, and writes to the links.
    #[inline(never)]
    pub(super) fn settle(&mut self) {
        loop {
            self.run_events();
            let io = &mut self.io;
            if io.broker.run_inbox(&mut io.cx) || self.control.as_mut().is_some_and(|control| control.step(io)) {
                continue;
            }
            // Flushing the broker's last batch of messages may give this shard more work.
            io.broker.flush(&mut io.cx);
            if io.broker.is_idle()
                && !self
                    .control
                    .as_mut()
                    .is_some_and(|control| control.respond_to_joins(io) || control.send_link_messages(io))
            {
                return;
            }
        }
    }

    fn on_control_request(&mut self, request: ControlRequest) {
        match (request, &mut self.control) {
            (ControlRequest::Fail, _) => self.fail(),
            (ControlRequest::SiblingAtLastBatch, _) => self.on_shard_at_last_batch(),
            (request, Some(control)) => control.on_request(&mut self.io, request),
            (ControlRequest::Measure { from, ticket }, None) => operator::send_metrics(&mut self.io, from, ticket),
            // Shard 0 has no control plane if the node could not start.
            (ControlRequest::Propose { from, ticket, .. }, None) => {
                self.io.broker.settle(&mut self.io.cx, from, ticket, Outcome::NoLeader);
            }
            (ControlRequest::Operate { from, ticket, .. }, None) => {
                self.io.broker.send_command(
                    &mut self.io.cx,
                    from,
                    NodeCommand::Operated(ticket, Err(Refused::NoLeader)),
                );
            }
            (
                ControlRequest::Applied(..)
                | ControlRequest::Erase(_)
                | ControlRequest::Replicated(_)
                | ControlRequest::EvictionsHandled(_)
                | ControlRequest::SiblingDrained
                | ControlRequest::SiblingResponded(_)
                | ControlRequest::StorageFailed(_)
                | ControlRequest::StorageReported
                | ControlRequest::DropLink(_)
                | ControlRequest::SendUrgently(..),
                None,
            ) => {}
        }
    }

    /// Runs the timers that are due, in the order of their deadlines.
    fn run_timers(&mut self) {
        if let Some(control) = &mut self.control {
            control.on_timeout(&mut self.io);
        }
        for _ in 0..TIMERS_PER_ITERATION {
            let io = &mut self.io;
            let Some(at) = first_timer(io.transport, io.services, io.broker, *self.drain).filter(|at| *at <= io.cx.now)
            else {
                return;
            };
            if io.transport.deadline() == Some(at) {
                match io.transport.review_input(&io.cx, at, |conn| io.broker.is_throttled(Some(conn))) {
                    Some(overdue) => io.conns().refuse_overdue(overdue),
                    None => io.conns().run_timer(at),
                }
            } else if io.broker.deadline() == Some(at) {
                io.broker.run_timer(&mut io.cx, at);
            } else if io.services.deadline() == Some(at) {
                self.adapters.run_timer(io, at);
            } else {
                self.continue_drain();
            }
            self.run_events();
        }
    }
}
