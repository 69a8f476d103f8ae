//! *Parked* HTTP requests: they wait for the broker, for example to create a channel or load JWT keys, and are then routed again.
//!
//! A connection has at most one. Whatever a request waits for must end with a notification within a limited time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::io::Io;
use super::request::{HttpRequest, authenticate};
use crate::api::problem::Problem;
use crate::auth::backend_response::BackendResponses;
use crate::auth::grant::Denied;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Key, Tag};
use crate::client_memory::Charge;
use crate::codec::http::RequestHead;
use crate::model::name::ChannelName;
use crate::transport::http1::StreamId;
use crate::transport::session::Request;

/// Marks the notifications for parked requests. It is not in the adapter table.
pub(super) const ID: AdapterId = AdapterId(u8::MAX);

/// How often one request may be parked: for a deferred JWT verification, for JWT keys, for its rights, for its channel, and again if that
/// channel expires at once.
const WAITS_MAX: u32 = 7;

pub(super) struct ParkedRequest {
    pub(super) stream: StreamId,
    /// With its body decoded.
    pub(super) request: Request<RequestHead>,
    /// Why it must fail instead of being routed.
    pub(super) failure: Option<Problem>,
    /// The backend's responses that it has waited for.
    pub(super) backend_responses: Option<Arc<BackendResponses>>,
    waits: u32,
    /// Whether it has waited for the verification of its JWT, which must not be deferred again.
    has_turn: bool,
    /// The result of `Broker::locate`, if it has waited for that.
    located: Option<bool>,
    _charge: Charge,
}

#[derive(Default)]
pub(super) struct ParkedRequests {
    requests: BoxedMap<Key, ParkedRequest>,
    by_conn: BTreeMap<ConnId, Key>,
    last_key: u64,
    /// The request that is being routed again, how often it has waited, and what it has located.
    resumed: Option<(ConnId, u32, Option<bool>)>,
}

impl ParkedRequests {
    /// Returns the tag for the notification that ends the wait.
    pub(super) fn park(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        head: &RequestHead,
        body: &Bytes,
    ) -> Result<Tag, Problem> {
        let waits = self.resumed.filter(|(conn, ..)| *conn == stream.conn()).map_or(0, |(_, waits, _)| waits);
        if waits >= WAITS_MAX {
            return Err(Problem::deleted_again());
        }
        let bytes = size_of::<ParkedRequest>() + head.size + body.len();
        let charge = io.cx.env.memory.try_charge(bytes).map_err(|_| io.memory_exhausted())?;
        let request = Request { head: head.clone(), body: Ok(body.clone()) };
        self.last_key += 1;
        let key = Key(self.last_key);
        self.requests.insert(
            key,
            ParkedRequest {
                stream,
                request,
                failure: None,
                backend_responses: io.broker.responses_in_use(),
                waits: waits + 1,
                has_turn: false,
                located: None,
                _charge: charge,
            },
        );
        let previous = self.by_conn.insert(stream.conn(), key);
        debug_assert!(previous.is_none(), "a connection has two parked requests");
        Ok(Tag { adapter: ID, key })
    }

    /// Parks a request until the backend has responded about its user's rights on a channel.
    #[cold]
    pub(super) fn ask_backend(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelName,
    ) -> Result<(), Problem> {
        let identity = authenticate(io, request.head)?.identity().cloned().ok_or(Denied::MissingForName)?;
        let tag = self.park(io, request.stream, request.head, request.body)?;
        io.broker.ask_backend(&mut io.cx, tag, &identity, [channel]);
        Ok(())
    }

    pub(super) fn set_backend_responses(&mut self, key: Key, backend_responses: Arc<BackendResponses>) {
        if let Some(parked) = self.requests.get_mut(&key) {
            parked.backend_responses = Some(backend_responses);
        }
    }

    pub(super) fn fail(&mut self, key: Key, problem: Problem) {
        if let Some(parked) = self.requests.get_mut(&key) {
            parked.failure = Some(problem);
        }
    }

    pub(super) fn give_turn(&mut self, key: Key) {
        if let Some(parked) = self.requests.get_mut(&key) {
            parked.has_turn = true;
        }
    }

    /// The head of a request whose verification may still be deferred.
    pub(super) fn deferrable(&self, key: Key) -> Option<&RequestHead> {
        self.requests.get(&key).filter(|parked| !parked.has_turn).map(|parked| &parked.request.head)
    }

    pub(super) fn set_located(&mut self, key: Key, has_subscribers: bool) {
        if let Some(parked) = self.requests.get_mut(&key) {
            parked.located = Some(has_subscribers);
        }
    }

    /// The result of `Broker::locate`, if the connection's request is being routed again after it.
    pub(super) fn located(&self, conn: ConnId) -> Option<bool> {
        self.resumed.filter(|(resumed, ..)| *resumed == conn)?.2
    }

    pub(super) fn first(&self) -> Option<Key> {
        self.requests.keys().next().copied()
    }

    /// Takes a request to route it again. Call [`ParkedRequests::end_resume`] afterwards.
    pub(super) fn resume(&mut self, key: Key) -> Option<ParkedRequest> {
        let parked = self.requests.remove(&key)?;
        self.by_conn.remove(&parked.stream.conn());
        self.resumed = Some((parked.stream.conn(), parked.waits, parked.located));
        Some(parked)
    }

    pub(super) fn end_resume(&mut self) {
        self.resumed = None;
    }

    /// Drops the request of a connection that is gone.
    #[inline]
    pub(super) fn forget(&mut self, conn: ConnId) {
        if !self.by_conn.is_empty()
            && let Some(key) = self.by_conn.remove(&conn)
        {
            self.requests.remove(&key);
        }
    }
}
