//! Validates a request that opens a multiplexed connection: `GET /connect` (WebSocket), `GET /events` (SSE) or `GET /stream` (NDJSON).

use bytes::Bytes;

use super::handshake::Requested;
use super::session::TransportKind;
use super::{Multiplex, formats, query};
use crate::api::Response;
use crate::api::message_key::KeyParameters;
use crate::api::options::opt;
use crate::api::problem::{Problem, malformed};
use crate::api::route::Multiplexed;
use crate::codec::handshake;
use crate::protocol::admission::Handshake;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, authenticate, wall_clock};
use crate::protocol::streaming::{self, EventSource};

/// The most channels of a streaming response. Every message of an event stream repeats a cursor for each.
const STREAM_CHANNELS_MAX: usize = 32;

impl Multiplex {
    /// Checks a request, and asks for the admission of its client.
    pub(in crate::protocol) fn connect(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        route: Multiplexed,
    ) -> Result<Option<Response>, Problem> {
        let format = formats::select(route, io.transport.response_options().translation(request.conn()));
        let (config, principal) = (io.cx.config, authenticate(io, request.head));
        let is_websocket = format.transport == TransportKind::WebSocket;
        let (upgrade, limit) = match (is_websocket, &principal) {
            (_, Err(problem)) if !is_websocket || problem.is_temporary() || problem.awaits_keys() => {
                return Err(problem.clone());
            }
            (true, _) => {
                let upgrade = request.upgrade(config)?;
                let protocol = handshake::choose_subprotocol(&upgrade.subprotocols).map(str::to_owned);
                (Some((upgrade.accept, protocol)), self.subscriptions_max)
            }
            (false, _) => (None, STREAM_CHANNELS_MAX.min(self.subscriptions_max)),
        };
        let heartbeat_events = opt::BEAT.in_query(request.query()).is_on()?;
        let is_partial = opt::PARTIAL.in_query(request.query()).is_on()?;
        let wants_strict_keys = KeyParameters::read(request.query())?.is_strict;
        let channels = query::read(request.head, config, limit, wall_clock(io))?;
        // Like a WebSocket, an authenticated stream needs no channel: it reports the user, and ends when the token does.
        let has_user = principal.as_ref().is_ok_and(|principal| principal.identity().is_some());
        let may_be_empty = upgrade.is_some() || (is_partial && has_user && !format.is_duplex);
        if channels.is_empty() && !may_be_empty {
            return Err(malformed("The parameter \"channels\" is required, such as channels=room:42,user:ada."));
        }
        if upgrade.is_none() {
            streaming::read_timing(io, request)?;
        }
        if request.is_head() {
            return Ok(Some(Response::body(format.head_content_type, Bytes::new())));
        }
        request.check_new_client(&io.cx)?;
        if let Err(problem) = &principal {
            io.record_request(request.conn(), request.head, problem);
        }
        let event_source = format.has_event_ids.then(|| EventSource::of(request.head));
        let options = Requested {
            upgrade,
            principal,
            channels,
            heartbeat_events,
            is_partial,
            wants_strict_keys,
            ..Requested::new(format)
        };
        self.admit(io, request.from, Handshake { stream: request.stream, event_source, options });
        Ok(None)
    }
}
