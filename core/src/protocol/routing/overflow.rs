//! Checks requests on *overflow connections*, which were accepted near the file descriptor limit and get only one response.
//!
//! Refusing such a request evicts other connections to make room for its retry. Connections that have shown the API token are exempt.

use crate::api::operator::OperatorCall;
use crate::api::problem::Problem;
use crate::api::route::{ChannelCall, Route};
use crate::api::routes::Needs;
use crate::api::wants_events;
use crate::auth::admission::{Credentials, address_key, client_address};
use crate::base::id::ConnId;
use crate::codec::http::{FieldName, Fields, RequestHead};
use crate::peer_message::RoomFor;
use crate::protocol::io::Io;
use crate::protocol::request::{out_of_files, verify_api_token};

/// Counts a refusal, makes room for its retry, and returns the 503.
pub(super) fn refuse(io: &mut Io, room_for: RoomFor) -> Problem {
    io.conns().count_file_shortage(room_for);
    out_of_files()
}

/// Records a request with the API token, whose connection is then never evicted.
#[inline]
pub(super) fn detect_api_token(io: &mut Io, conn: ConnId, head: &RequestHead, needs: Needs, body: &[u8]) {
    let config = io.cx.config;
    let Some(token) = config.auth.as_ref().map(|auth| &auth.token).or(config.api_token.as_ref()) else { return };
    // The other bodies hold messages, which are not worth parsing for this.
    let (query, checks_body) = (head.target.query(), needs != Needs::Lease);
    if io.transport.has_shown_api_token(conn) || !(checks_body || Credentials::may_include(query, &head.headers, token))
    {
        return;
    }
    let mut credentials = Credentials::of(query, &head.headers);
    if checks_body {
        credentials.add_body(body);
    }
    if credentials.open_api(token) {
        io.transport.record_api_token(conn);
    }
}

/// Whether a route lets an operator find, disconnect or ban the user who has taken the connections.
fn is_remedy(route: &Route) -> bool {
    matches!(route, Route::Revocations(_) | Route::Operator(OperatorCall::Connections | OperatorCall::Disconnect(_)))
}

/// Whether a request may be a poll, or a browser's preflight for one.
fn may_be_poll(head: &RequestHead, route: &Route) -> bool {
    match route {
        Route::Channel(_, ChannelCall::Read) => !wants_events(head),
        Route::Options(_) => head.headers.first(FieldName::AccessControlRequestMethod) == Some(b"GET"),
        _ => false,
    }
}

/// Checks a request on an overflow connection. Health checks and metrics are served, and so is the API token on a few routes.
#[cold]
pub(super) fn admit(
    io: &mut Io,
    conn: ConnId,
    head: &RequestHead,
    route: &Route,
    needs: Needs,
    body: &[u8],
) -> Result<(), Problem> {
    if needs == Needs::Nothing {
        return Ok(());
    }
    let has_api_token =
        || io.cx.config.auth.as_ref().is_some_and(|auth| verify_api_token(&auth.token, head, body).is_ok());
    if is_remedy(route) && has_api_token() {
        io.transport.record_api_token(conn);
        return Ok(());
    }
    let room_for = match io.transport.peer_address(conn).filter(|_| may_be_poll(head, route)) {
        Some(peer) => {
            let from = client_address(peer, head.headers.all(FieldName::XForwardedFor), &io.cx.config.trusted_proxies);
            RoomFor::Poll(Some(address_key(from)))
        }
        None => RoomFor::Other,
    };
    let problem = refuse(io, room_for);
    if matches!(route, Route::Channel(_, ChannelCall::Connect)) {
        io.count_refusal(conn, problem.status);
    }
    Err(problem)
}
