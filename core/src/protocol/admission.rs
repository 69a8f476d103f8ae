//! HTTP requests that wait for the broker to admit their client, and the responses for those that it does not.

use super::adapter::NodeEvent;
use super::io::{AdapterTimer, Io};
use super::refusal_state::Caller;
use super::streaming::{self, EventSource};
use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::base::allowance::{is_overdue, next_iteration, step_size};
use crate::base::boxed_map::{Boxable, BoxedMap};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Admitted, Key, Notification, Rejection, Subscribing};
use crate::client_memory::Exhausted;
use crate::transport::http1::StreamId;

/// A request that starts a client. `T` is what its adapter needs for the response.
#[derive(Debug)]
pub(super) struct Handshake<T> {
    pub(super) stream: StreamId,
    /// Set for an `EventSource`, which gives up for good after any status but 200.
    pub(super) event_source: Option<EventSource>,
    pub(super) options: T,
}

#[derive(Debug)]
struct Pending<T> {
    handshake: Handshake<T>,
    timer: Option<Time>,
    caller: Caller,
}

/// The pending handshakes of one adapter.
#[derive(Debug)]
pub(super) struct Handshakes<T: Boxable> {
    adapter: AdapterId,
    pending: BoxedMap<Key, Pending<T>>,
}

impl<T: Boxable> Handshakes<T> {
    pub(super) fn new(adapter: AdapterId) -> Self {
        Handshakes { adapter, pending: BoxedMap::new() }
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.pending.contains_key(&key)
    }

    /// Returns the handshake if its client is admitted at once.
    #[inline]
    pub(super) fn begin(
        &mut self,
        io: &mut Io,
        subscribing: Subscribing,
        handshake: Handshake<T>,
    ) -> Option<(Handshake<T>, Admitted)> {
        match subscribing {
            Subscribing::Admitted(admitted) => return Some((handshake, admitted)),
            Subscribing::Pending(key) => {
                let caller = io.broker.pending_request(key).map(Caller::of).unwrap_or_default();
                self.pending.insert(key, Pending { handshake, timer: None, caller });
                self.restart_timer(io, key);
            }
        }
        None
    }

    fn restart_timer(&mut self, io: &mut Io, key: Key) {
        if let Some(pending) = self.pending.get_mut(&key) {
            io.set_timer(
                &mut pending.timer,
                self.adapter,
                AdapterTimer::Handshake(key),
                Some(io.cx.now + io.cx.config.admission_timeout),
            );
        }
    }

    /// Removes a handshake, and returns it if its connection is still open.
    fn take(&mut self, io: &mut Io, key: Key) -> Option<Handshake<T>> {
        let mut pending = self.pending.remove(&key)?;
        io.set_timer(&mut pending.timer, self.adapter, AdapterTimer::Handshake(key), None);
        io.services.refusals.set_caller(pending.handshake.stream.conn(), pending.caller);
        io.transport.contains(pending.handshake.stream.conn()).then_some(pending.handshake)
    }

    /// Handles the broker's notifications about admission. Returns the handshake if its client is admitted.
    pub(super) fn on_broker(
        &mut self,
        io: &mut Io,
        key: Key,
        notification: Notification,
    ) -> Option<(Handshake<T>, Admitted)> {
        match notification {
            Notification::Admitted(admitted) => match self.take(io, key) {
                Some(handshake) => return Some((handshake, admitted)),
                None => io.broker.abandon(&mut io.cx, admitted),
            },
            Notification::Rejected(rejection) => self.reject(io, key, rejection),
            Notification::CatchingUp => self.restart_timer(io, key),
            other => debug_assert!(false, "{other:?} is not about admission"),
        }
        None
    }

    /// The owner, or a node that must acknowledge the subscription, has not responded in time.
    pub(super) fn on_timer(&mut self, io: &mut Io, key: Key) {
        let Some(pending) = self.pending.get(&key) else { return };
        // After a stall of this node, the response may be waiting to be read.
        if pending.timer.is_some_and(|at| is_overdue(io.cx.now, at))
            && io.transport.extend_after_stall(&io.cx, pending.handshake.stream.conn())
        {
            return self.restart_timer(io, key);
        }
        let cause = io.broker.cause_of_timeout(key);
        io.broker.cancel(key);
        self.reject(io, key, cause);
    }

    pub(super) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if matches!(event, NodeEvent::Draining | NodeEvent::Unavailable) {
            let mut left = step_size(io.cx.config.list_chunk);
            while left > 0
                && let Some(key) = self.pending.keys().next().copied()
            {
                io.broker.cancel(key);
                self.reject(io, key, Rejection::Unavailable);
                left -= 1;
            }
            // The others time out, of which each iteration handles a limited number.
            let at = Some(next_iteration(io.cx.now));
            for (key, pending) in &mut self.pending {
                io.broker.cancel(*key);
                io.set_timer(&mut pending.timer, self.adapter, AdapterTimer::Handshake(*key), at);
            }
        }
    }

    fn reject(&mut self, io: &mut Io, key: Key, rejection: Rejection) {
        let Some(Handshake { stream, event_source, .. }) = self.take(io, key) else { return };
        let problem = Problem::from(rejection);
        if rejection == Rejection::TokenEnded {
            return io.respond(stream, Err(problem));
        }
        io.count_refusal(stream.conn(), problem.status);
        if let Some(client) = event_source.filter(|_| problem.is_temporary()) {
            io.record_refusal(stream.conn(), None, &problem);
            streaming::retry_later(io, stream, client)
        } else {
            io.respond(stream, Err(problem))
        }
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::TokenEnded => Problem::token_ended(),
            Rejection::JwtExpired => Problem::jwt_expired(),
            Rejection::JwtRevoked => Problem::jwt_revoked(),
            Rejection::UserBanned => Problem::user_banned(),
            Rejection::NoChannel => Problem::no_channel(),
            Rejection::NodeFull => Problem::unavailable(
                "The node has reached its client limit (WRS_MAX_CLIENTS). Retry later or on another node.",
                RETRY_AFTER,
            ).because(Reason::ClientLimit),
            Rejection::PresenceFull => Problem::presence_full(),
            Rejection::MemoryExhausted => Exhausted.into(),
            Rejection::ChannelFull => {
                Problem::too_many("The channel has reached its client limit (clientLimit). Retry later.", RETRY_AFTER).because(Reason::ClientLimit)
            }
            Rejection::AddressFull => Problem::too_many(
                "This address has reached its client limit (WRS_MAX_CLIENTS_PER_ADDRESS). Close another connection first.",
                RETRY_AFTER,
            ).because(Reason::ClientLimit),
            Rejection::EntranceFull => Problem::unavailable(
                "Too many new subscriptions are waiting on this node (wrs_subscriptions_waiting). Retry later.",
                RETRY_AFTER,
            ),
            Rejection::Engine(error) => Problem::storage(error),
            Rejection::Unavailable => {
                Problem::unavailable("The channel is temporarily unavailable. Retry later.", RETRY_AFTER)
            }
        }
    }
}
