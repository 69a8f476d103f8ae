//! Writes HTTP/1.1 responses: complete ones, and *streamed lists*, such as `GET /channels`, which are sent in chunks as the client reads.

use bytes::Bytes;

use super::response_options::{Entry, Translation};
use super::session::{Listing, Phase, Session};
use super::{Connections, Transport, TransportEvent};
use crate::api::problem::Problem;
use crate::api::{Cors, ErrorBody, Response, WARNING_HEADER, Warnings, jsonp};
use crate::base::id::ConnId;
use crate::codec::http::{Dated, ResponseFraming};

/// A streamed list continues when fewer bytes than this are unsent.
const LIST_LOW_WATER: usize = 64 << 10;

/// Identifies a request that awaits its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamId {
    conn: ConnId,
    framing: ResponseFraming,
}

impl StreamId {
    pub(crate) fn new(conn: ConnId, framing: ResponseFraming) -> Self {
        StreamId { conn, framing }
    }

    pub(crate) fn conn(self) -> ConnId {
        self.conn
    }

    /// How the response must be written.
    pub(crate) fn framing(self) -> ResponseFraming {
        self.framing
    }
}

impl Transport {
    /// Whether a connection is a client's, and its next input would be read as the head of a request.
    pub(crate) fn awaits_request(&self, conn: ConnId) -> bool {
        self.sessions.get(conn).is_some_and(|session| matches!(session.phase, Phase::Head { .. }))
    }

    /// The CORS headers for the response to a connection's current request.
    pub(crate) fn cors(&self, conn: ConnId) -> &Cors {
        self.sessions.get(conn).map_or(&Cors::Silent, |session| &session.cors)
    }

    pub(crate) fn set_cors(&mut self, conn: ConnId, cors: Cors) {
        if let Some(session) = self.sessions.get_mut(conn) {
            session.cors = cors;
        }
    }

    /// The progress of a streamed list.
    pub(crate) fn list(&self, conn: ConnId) -> Option<Listing> {
        if let Phase::Listing(listing, _) = &self.sessions.get(conn)?.phase { Some(**listing) } else { None }
    }

    /// Returns the progress of a list if its next chunk is due. The caller must then send one, or end the list.
    pub(crate) fn take_list_turn(&mut self, conn: ConnId) -> Option<Listing> {
        let session = self.sessions.get_mut(conn).filter(|session| session.unsent < LIST_LOW_WATER)?;
        let Phase::Listing(listing, is_taken) = &mut session.phase else { return None };
        (!std::mem::replace(is_taken, true)).then_some(**listing)
    }
}

impl Connections<'_> {
    pub(crate) fn respond(&mut self, stream: StreamId, response: &Response) {
        self.with(stream.conn, |this, session| this.respond_on(session, stream.framing, response));
    }

    pub(super) fn respond_on(&mut self, session: &mut Session, framing: ResponseFraming, response: &Response) {
        self.metrics.count_response(response.status.as_u16());
        // On a new connection, the retry of a refused client can reach another node.
        let is_refused = self.cx.has_drain_deadline() && response.status == http::StatusCode::SERVICE_UNAVAILABLE;
        let framing = if self.cx.is_draining() || is_refused { framing.closing() } else { framing };
        session.start_read_timer(self.cx.now);
        match self.state.response_options.remove(session.conn) {
            None => self.send_response(session, framing, response),
            Some(Entry { translation: Some(translation), .. }) => {
                self.send_translated(session, framing, response, translation)
            }
            Some(Entry { warnings, .. }) => self.send_with_warnings(session, framing, response, &warnings),
        }
        self.end_response(session, framing.keep_alive);
    }

    #[inline]
    fn send_response(&mut self, session: &mut Session, framing: ResponseFraming, response: &Response) {
        let (bytes, shared_body) =
            response.encode_shared(Dated { terms: framing, date: &self.state.date }, &session.cors);
        self.send_on(session, bytes);
        if let Some(body) = shared_body {
            self.send_on(session, body);
        }
    }

    #[cold]
    fn send_translated(
        &mut self,
        session: &mut Session,
        framing: ResponseFraming,
        response: &Response,
        translation: Translation,
    ) {
        match translation {
            Translation::Grpc(call) => {
                let (response, trailers) = call.respond(response);
                if let Some(trailers) = trailers {
                    self.cx.out.set_trailers(session.conn, trailers);
                }
                self.send_response(session, framing, &response);
            }
            Translation::Jsonp(callback) => {
                let parts = jsonp::wrap(&callback, &response.body);
                let dated = Dated { terms: framing, date: &self.state.date };
                let script = Response::body(jsonp::CONTENT_TYPE, Bytes::new()).as_script();
                let head = script.encode_head(dated, &session.cors, parts.iter().map(Bytes::len).sum());
                for part in std::iter::once(head).chain(parts) {
                    self.send_on(session, part);
                }
            }
            Translation::JsonLines => self.send_on(session, ErrorBody::of(response).json_lines()),
        }
    }

    /// Sends a response with API warnings in its headers or its JSON body. The body of an error gets no warnings.
    #[cold]
    fn send_with_warnings(
        &mut self,
        session: &mut Session,
        framing: ResponseFraming,
        response: &Response,
        warnings: &Warnings,
    ) {
        if warnings.is_empty() {
            return self.send_response(session, framing, response);
        }
        if warnings.needs_headers() {
            let mut response = response.clone();
            response.fields.extend(warnings.headers().map(|warning| (WARNING_HEADER, warning.into())));
            return self.send_response(session, framing, &response);
        }
        let dated = Dated { terms: framing, date: &self.state.date };
        let extend = || response.encode_extended(dated, &session.cors, warnings.object_end());
        match response.status.is_success().then(extend).flatten() {
            Some(parts) => {
                for part in parts {
                    self.send_on(session, part);
                }
            }
            None => self.send_response(session, framing, response),
        }
    }

    /// Responds to a request that has not been read completely.
    pub(super) fn interrupt(&mut self, session: &mut Session, problem: Problem) {
        session.cors = Cors::Silent;
        self.emit(TransportEvent::Refused(session.conn, Box::new(problem.clone())));
        self.respond_on(session, session.interrupt_framing(), &problem.into_response());
    }

    fn end_response(&mut self, session: &mut Session, keep_alive: bool) {
        if keep_alive {
            session.on_response(self.cx.now);
            self.continue_input(session);
        } else {
            self.finish_session(session);
        }
    }

    /// Sends part of a response, which the client must read at the minimum rate.
    pub(crate) fn send_part(&mut self, conn: ConnId, bytes: Bytes) {
        self.with(conn, |this, session| {
            session.start_read_timer(this.cx.now);
            this.send_on(session, bytes);
        });
    }

    /// Starts or continues a streamed list. [`TransportEvent::ListWritable`] follows.
    pub(crate) fn send_list_part(&mut self, conn: ConnId, listing: Listing, bytes: Bytes) {
        if let Some(session) = self.state.sessions.get_mut(conn) {
            match &mut session.phase {
                Phase::Listing(progress, is_taken) => {
                    **progress = listing;
                    *is_taken = false;
                }
                phase => *phase = Phase::Listing(Box::new(listing), false),
            }
            if bytes.is_empty() { self.emit(TransportEvent::ListWritable(conn)) } else { self.send_part(conn, bytes) }
        }
    }

    pub(crate) fn end_list(&mut self, conn: ConnId, bytes: Bytes, keep_alive: bool) {
        self.send_part(conn, bytes);
        self.with(conn, |this, session| this.end_response(session, keep_alive));
    }

    /// Whether the last write has left bytes that a close reason would have to wait behind.
    pub(crate) fn has_backlog(&self, conn: ConnId) -> bool {
        self.state.sessions.get(conn).is_some_and(|session| session.unsent > 0)
    }

    /// Closes a streaming response at its next deadline, without sending what is queued.
    pub(crate) fn abort_stream(&mut self, conn: ConnId) {
        self.with(conn, |this, session| {
            session.phase = Phase::Discarding(Some(this.cx.now));
            session.is_steady = false;
        });
    }
}
