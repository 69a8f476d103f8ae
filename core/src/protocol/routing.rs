//! The checks that apply to every HTTP request, and the adapter that each route belongs to.
//!
//! The checks have a fixed order: a request without the API token is refused before it can learn whether its body is valid or its
//! channel exists.

mod bodies;
mod gateways;
mod overflow;

use ::http::{Method, StatusCode};
use bytes::Bytes;

use self::bodies::body_max;
use super::first_use::{self, check_publisher};
use super::io::Io;
use super::management::Management;
use super::presence::List;
use super::queue::Role;
use super::refusal_state::Caller;
use super::request::{
    HttpRequest, authorize, channel, check_escapes, deferred_cost, is_queue, message_too_large, not_serving,
    refuse_queue, require_api_token, verify_api_token,
};
use super::sse::Format;
use super::{Adapters, parked, streaming};
use crate::api;
use crate::api::batch::body_too_large;
use crate::api::inspection::{ChannelFilter, wants_permissions};
use crate::api::problem::Problem;
use crate::api::queue::QueueCall;
use crate::api::route::{ChannelCall, Route};
use crate::api::routes::{Checks, Needs, split_channel};
use crate::api::{Cors, Response, StreamOptions, StreamTiming};
use crate::auth::admission::{Credentials, client_address};
use crate::auth::grant::{Denied, Intent};
use crate::base::id::{ChannelId, ConnId};
use crate::base::name::{ChannelName, ChannelRef, has_escape};
use crate::broker::Broker;
use crate::broker::bus::interface::{Key, Tag};
use crate::client_memory::Trust;
use crate::codec::http;
use crate::codec::http::{BodyKind, FieldName, Fields, HttpFault, RequestHead, ResponseFraming};
use crate::model::operator::Operation;
use crate::model::pattern::To;
use crate::peer_message::RoomFor;
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Limit};
use crate::transport::Translation;
use crate::transport::http1::StreamId;
use crate::transport::http2::Http2Event;
use crate::transport::session::{Request, Step};

/// Enforces `WRS_AUTH_RESOURCES`.
fn check_api_token(config: &Config, broker: &Broker, head: &RequestHead, body: &[u8]) -> Result<(), Problem> {
    let Some(auth) = config.auth.as_ref().filter(|_| !api::is_preflight(head)) else { return Ok(()) };
    if !api::is_request_guarded(config, broker.catalogue(), &head.method, head.target.path()) {
        return Ok(());
    }
    verify_api_token(&auth.token, head, body)
}

/// While `WRS_AUTH` is unset, another site's page can manage only a channel whose token it has.
#[inline(never)]
fn check_page(io: &mut Io, head: &RequestHead, route: &Route) -> Result<(), Problem> {
    let Err(refusal) = api::refuse_foreign_page(io.cx.config, head, route) else { return Ok(()) };
    let has_token = Credentials::of(head.target.query(), &head.headers).offer_channel();
    match route {
        Route::Channel(ChannelRef::Id(id), _) if has_token => {
            authorize(io.broker, head, *id, Intent::Describe).map(drop)
        }
        // No channel has this name. A page with a token must still learn that its channel is gone.
        Route::Channel(ChannelRef::Name(_), _) if has_token => Err(Denied::NoNamedChannel.into()),
        _ => Err(refusal),
    }
}

/// Refuses a request on an overflow connection, and finds the client's address. Returns `None` if the connection is gone.
fn admit_request<'r>(
    io: &mut Io,
    stream: StreamId,
    head: &'r RequestHead,
    body: &'r Bytes,
) -> Result<Option<HttpRequest<'r>>, Problem> {
    let conn = stream.conn();
    if io.transport.is_overflow(conn) {
        return Err(overflow::refuse(io, RoomFor::Other));
    }
    let Some(peer) = io.transport.peer_address(conn) else { return Ok(None) };
    detect_proxy(io, conn, head);
    let from = client_address(peer, head.headers.all(FieldName::XForwardedFor), &io.cx.config.trusted_proxies);
    io.services.refusals.set_caller(conn, Caller { from: Some(from), ..Caller::default() });
    Ok(Some(HttpRequest { stream, head, body, from }))
}

/// Records that a request which may open a WebSocket has come through a proxy. That needs no trust, because it only makes the check
/// for a vanished client stricter.
fn detect_proxy(io: &mut Io, conn: ConnId, head: &RequestHead) {
    if is_proxied_get(head) {
        io.transport.record_proxy(conn);
    }
}

fn is_proxied_get(head: &RequestHead) -> bool {
    head.method == Method::GET && head.headers.all(FieldName::XForwardedFor).next().is_some()
}

/// Whether a stopping node refuses a request by closing its connection. A proxy then tries another node, as it does at a closed port.
/// It cannot do that after a 503, which healthy nodes send too.
fn is_left_to_proxy(io: &Io, head: &RequestHead, conn: ConnId, problem: &Problem) -> bool {
    io.cx.has_drain_deadline()
        && problem.status == StatusCode::SERVICE_UNAVAILABLE
        && is_proxied_get(head)
        && !io.transport.is_http2_stream(conn)
}

/// The error for a body that could not be read. A publisher must be authorized before it learns why.
#[cold]
fn refuse_body(io: &mut Io, head: &RequestHead, route: &Route, limit: Limit, fault: HttpFault) -> Problem {
    if let Some(Err(denied)) = route.publishes_to().map(|channel| check_publisher(io.broker, head, channel)) {
        return denied;
    }
    match (fault, route) {
        (HttpFault::BodyTooLong, Route::Batch) => body_too_large(io.cx.config),
        (HttpFault::BodyTooLong, _) if limit == Limit::MessageSize => message_too_large(io.cx.config),
        _ => Problem::of_fault(fault, io.transport.http_limits()),
    }
}

/// The error for a body that could not be decompressed. A publisher must be authorized before it learns why.
#[cold]
fn refuse_encoding(
    io: &mut Io,
    head: &RequestHead,
    route: &Route,
    checks: Checks,
    limit: Limit,
    problem: Problem,
) -> Problem {
    if let Some(Err(denied)) = route.publishes_to().map(|channel| check_publisher(io.broker, head, channel)) {
        return denied;
    }
    if checks.meters_body && problem.status == StatusCode::PAYLOAD_TOO_LARGE {
        io.limit_reached(limit);
    }
    problem
}

/// For a change by `GET`. Link previews and crawlers send `HEAD`, which must change nothing.
fn refuse_head(request: &HttpRequest) -> Result<(), Problem> {
    if !request.is_head() {
        return Ok(());
    }
    Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, "This URL makes a change. Use GET.").with("Allow", "GET, OPTIONS"))
}

/// Whether a request's client expects another protocol than that of the REST API.
fn is_translated(io: &mut Io, head: &RequestHead, conn: ConnId) -> bool {
    io.transport.response_options().translation(conn).is_some()
        || api::sockjs::Route::parse(head.target.path(), true).is_some()
}

/// `body_limit` is the limit that applied to the request's body.
fn count_fault(io: &mut Io, conn: ConnId, fault: HttpFault, body_limit: Limit) {
    match fault.status() {
        StatusCode::PAYLOAD_TOO_LARGE => io.limit_reached(body_limit),
        StatusCode::URI_TOO_LONG | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => io.limit_reached(Limit::HeaderSize),
        _ => {}
    }
    io.count(Counter::HttpFaults);
    if let Some(from) = io.transport.peer_address(conn) {
        io.cx.report(Event::HttpFault { from, status: fault.status().as_u16(), why: fault.detail() });
    }
}

impl Adapters {
    pub(crate) fn on_http2(&mut self, io: &mut Io, event: Http2Event<'_>) {
        let (stream, head) = match event {
            Http2Event::Connected { conn } => return io.conns().start_http2(conn),
            Http2Event::Violation { conn, why } => {
                io.count(Counter::HttpFaults);
                if let Some(from) = io.transport.peer_address(conn) {
                    io.record_dropped(from, "protocol-error", &why);
                }
                return;
            }
            Http2Event::Stream { conn, stream, head, has_body } => {
                // The transport may have to respond before the request is complete, or even read.
                let call = self.gateways.grpc.then(|| api::grpc::Call::of_unchecked(head)).flatten();
                (stream, io.conns().open_stream(conn, stream, head, has_body, call.map(Translation::Grpc)))
            }
        };
        let step = match head {
            None => Step::More,
            Some(Err(fault)) => Step::Refused(fault),
            Some(Ok(mut head)) => {
                if self.grpc_call(&head).is_some_and(api::grpc::Call::is_duplex) {
                    head.body = BodyKind::None;
                }
                let has_body = head.body != BodyKind::None;
                let body_max = match has_body {
                    true => self.transfer_max(io.cx.config, io.cx.now, io.broker, &head),
                    false => (0, Trust::Unverified),
                };
                io.conns().begin_stream_request(stream, head, body_max)
            }
        };
        self.on_http(io, stream, step);
    }

    /// Handles `Input::Ended` for an HTTP/2 stream.
    pub(crate) fn on_stream_request_end(&mut self, io: &mut Io, stream: ConnId) {
        let step = io.conns().end_stream_request(stream);
        self.on_http(io, stream, step);
    }

    /// Refuses a client that has sent plain HTTP to a TLS port.
    pub(crate) fn on_unencrypted(&mut self, io: &mut Io, conn: ConnId) {
        if io.transport.awaits_request(conn) {
            self.on_http(io, conn, Step::Refused(HttpFault::Plain));
        }
    }

    /// Handles what the HTTP parser has found.
    pub(super) fn on_http(&mut self, io: &mut Io, conn: ConnId, step: Step<RequestHead>) {
        match step {
            Step::More => {}
            Step::Continue => {
                io.broker.metrics_mut().count_response(100);
                io.conns().send_part(conn, Bytes::from_static(http::CONTINUE));
            }
            Step::Request(request) => self.on_request(io, conn, &request),
            Step::Refused(fault) => {
                count_fault(io, conn, fault, Limit::BodySize);
                io.services.refusals.set_caller(conn, Caller::default());
                io.transport.set_cors(conn, Cors::Silent);
                io.respond(
                    StreamId::new(conn, ResponseFraming::UNREADABLE),
                    Err(Problem::of_fault(fault, io.transport.http_limits())),
                );
            }
        }
    }

    fn on_request(&mut self, io: &mut Io, conn: ConnId, request: &Request<RequestHead>) {
        io.services.refusals.set_caller(conn, Caller::default());
        if let Err(fault) = request.body {
            let limit = self.limit_of_body(io.cx.config, io.broker, &request.head);
            count_fault(io, conn, fault, limit);
        }
        let limit = || body_max(io.cx.config, io.broker, self.routes, &request.head);
        let decoded = request.body.as_ref().ok().and_then(|body| api::decode_body(&request.head, body, limit));
        let is_last = request.body.is_err()
            || decoded.as_ref().is_some_and(|decoded| decoded.must_close)
            || io.cx.is_draining()
            || io.transport.is_overflow(conn);
        let framing = ResponseFraming::of(&request.head);
        let stream = StreamId::new(conn, if is_last { framing.closing() } else { framing });
        let decoded = decoded.map(|decoded| decoded.body);
        if io.broker.defers_verifications(io.cx.now) && self.await_turn(io, stream, request, &decoded).is_some() {
            return;
        }
        match self.check_and_route(io, stream, request, decoded.clone()) {
            Err(problem) if problem.awaits_keys() => {
                let result = self.await_keys(io, stream, request, decoded, problem);
                Self::finish_request(io, stream, &request.head, result)
            }
            result => Self::finish_request(io, stream, &request.head, result),
        }
    }

    /// Parks a request until its JWT may be verified. Returns `None` if it is handled at once.
    #[cold]
    fn await_turn(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        request: &Request<RequestHead>,
        decoded: &Option<Result<Bytes, Problem>>,
    ) -> Option<()> {
        let body = decoded.as_ref().map_or(request.body.as_ref().ok(), |decoded| decoded.as_ref().ok())?;
        let cost = deferred_cost(io.broker, io.cx.now, &request.head)?;
        let tag = self.parked.park(io, stream, &request.head, body).ok()?;
        io.broker.defer_verification(&mut io.cx, tag, cost);
        Some(())
    }

    /// Parks a request until the node has loaded the key of its JWT.
    #[cold]
    fn await_keys(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        request: &Request<RequestHead>,
        decoded: Option<Result<Bytes, Problem>>,
        problem: Problem,
    ) -> Result<Option<Response>, Problem> {
        let tag = match (&decoded, &request.body) {
            (Some(Ok(body)), _) | (None, Ok(body)) => self.parked.park(io, stream, &request.head, body),
            _ => Err(problem),
        };
        // A body that was refused is gone, but the client's next attempt needs the key too.
        let unused = Tag { adapter: parked::ID, key: Key(0) };
        io.broker.await_keys(&mut io.cx, tag.as_ref().copied().unwrap_or(unused));
        tag.map(|_| None)
    }

    /// A parked request's wait has ended. Thousands may have waited for one channel, and each is verified again.
    pub(super) fn resume_parked(&mut self, io: &mut Io, tag: Tag) {
        let head = self.parked.deferrable(tag.key).filter(|_| io.broker.defers_verifications(io.cx.now));
        match head.and_then(|head| deferred_cost(io.broker, io.cx.now, head)) {
            Some(cost) => io.broker.defer_verification(&mut io.cx, tag, cost),
            None => self.route_parked(io, tag.key),
        }
    }

    /// Routes a parked request again, unless its connection is gone.
    pub(super) fn route_parked(&mut self, io: &mut Io, key: Key) {
        let Some(parked) = self.parked.resume(key) else { return };
        let (stream, request) = (parked.stream, &parked.request);
        io.broker.use_responses(parked.backend_responses.clone());
        let result = match parked.failure {
            Some(problem) => Err(problem),
            None => match self.check_and_route(io, stream, request, None) {
                // The load that has ended was not the one that this request had asked for.
                Err(problem) if problem.awaits_keys() => self.await_keys(io, stream, request, None, problem),
                result => result,
            },
        };
        io.broker.use_responses(None);
        self.parked.end_resume();
        Self::finish_request(io, stream, &request.head, result);
    }

    #[inline]
    fn finish_request(io: &mut Io, stream: StreamId, head: &RequestHead, result: Result<Option<Response>, Problem>) {
        let conn = stream.conn();
        match result.inspect_err(|problem| io.record_request(conn, head, problem)) {
            Ok(None) => {}
            Ok(Some(response)) => io.conns().respond(stream, &response),
            Err(problem) if problem.is_temporary() && api::wants_events(head) && !is_translated(io, head, conn) => {
                io.count_refusal(conn, problem.status);
                let timing = StreamTiming::read(head.target.query()).unwrap_or_default();
                io.transport.response_options().set_timing(conn, timing);
                streaming::retry_later(io, stream, streaming::EventSource::of(head));
            }
            Err(problem) if is_left_to_proxy(io, head, conn, &problem) => {
                io.count_refusal(conn, problem.status);
                io.conns().abort(conn);
            }
            Err(problem) => io.respond_unrecorded(stream, Err(problem)),
        }
    }

    /// Enforces `WRS_CORS_ORIGINS`, and sets the CORS headers of the response.
    #[inline]
    fn check_cors(&self, io: &mut Io, conn: ConnId, head: &RequestHead) -> Result<(), Problem> {
        let cors = api::cors_for(head, &io.cx.config.cors_origins, self.routes)
            .inspect_err(|_| io.transport.set_cors(conn, Cors::Silent))?;
        io.transport.set_cors(conn, cors);
        Ok(())
    }

    /// `decoded` replaces the body if that is compressed. Returns `None` if an adapter responds.
    fn check_and_route(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        request: &Request<RequestHead>,
        decoded: Option<Result<Bytes, Problem>>,
    ) -> Result<Option<Response>, Problem> {
        if self.has_gateway_routes
            && let Some(result) = self.route_gateway(io, stream, request, &decoded)
        {
            return result;
        }
        let (conn, head, config) = (stream.conn(), &request.head, io.cx.config);
        self.check_cors(io, conn, head)?;
        let plain = decoded.as_ref().map_or(request.body.as_deref().ok(), |decoded| decoded.as_deref().ok());
        check_api_token(config, io.broker, head, plain.unwrap_or_default())?;
        let (route, checks) = self.routes.resolve(io.broker.catalogue(), api::effective_method(head), &head.target)?;
        if let (Route::Options(allow), false) = (&route, checks.meters_body) {
            return Ok(Some(api::options(*allow, head, io.transport.cors(conn))));
        }
        // Management with the API token finds a channel without authorizing its name.
        if has_escape(head.target.path())
            && let Some((name, _)) = split_channel(head.target.path())
            && ChannelName::parse(name).is_ok()
        {
            check_escapes(io.broker, name)?;
        }
        if config.auth.is_none() && !config.is_auth_declined && route.is_management() {
            check_page(io, head, &route)?;
        }
        let decoded = decoded.transpose().map_err(|problem| {
            let limit = self.limit_of_body(config, io.broker, head);
            refuse_encoding(io, head, &route, checks, limit, problem)
        })?;
        let body = request.body.as_ref().map_err(|fault| {
            let limit = self.limit_of_body(config, io.broker, head);
            refuse_body(io, head, &route, limit, *fault)
        })?;
        let body = decoded.as_ref().unwrap_or(body);
        if io.transport.is_overflow(conn) {
            overflow::admit(io, conn, head, &route, checks.needs, body)?;
        } else {
            overflow::detect_api_token(io, conn, head, checks.needs, body);
        }
        let lacks_lease =
            !matches!(checks.needs, Needs::Nothing | Needs::Connection) && !io.broker.is_serving(io.cx.now);
        if checks.meters_body {
            // A missing lease is reported before a shortage of memory.
            if lacks_lease && checks.needs != Needs::Operator {
                return self.refuse_without_lease(io, stream, checks.needs);
            }
            if !io.transport.accepts_body(body.len()) {
                return Err(io.memory_exhausted());
            }
        }
        let Some(mut from) = io.transport.peer_address(conn) else { return Ok(None) };
        detect_proxy(io, conn, head);
        if !config.trusted_proxies.is_empty() || !checks.meters_body {
            from = client_address(from, head.headers.all(FieldName::XForwardedFor), &config.trusted_proxies);
            io.services.refusals.set_caller(conn, Caller { from: Some(from), ..Caller::default() });
        }
        let request = &HttpRequest { stream, head, body, from };
        if checks.needs == Needs::Operator {
            require_api_token(config, request)?;
        }
        if let Some(table) = api::route_options::of_route(&route, || accepted_stream(head).is_some()) {
            io.transport.response_options().set_warnings(conn, table.check(request.query(), &head.headers, body)?);
        }
        if lacks_lease {
            return self.refuse_without_lease(io, stream, checks.needs);
        }
        match self.route(io, request, route) {
            Err(problem) if problem.awaits_rights() => self.await_rights(io, request, problem),
            result => result,
        }
    }

    /// Parks a request about one channel until the backend has responded.
    #[cold]
    fn await_rights(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        problem: Problem,
    ) -> Result<Option<Response>, Problem> {
        let (head, catalogue) = (request.head, io.broker.catalogue());
        let channel = match self.routes.resolve(catalogue, api::effective_method(head), &head.target)?.0 {
            Route::Channel(channel, _) => channel,
            Route::Presence(channel) | Route::Queue(QueueCall { channel, .. }) => {
                ChannelRef::parse(channel, io.cx.config.id_length)?
            }
            _ => return Err(problem),
        };
        let name = match channel {
            ChannelRef::Name(name) => name,
            ChannelRef::Id(id) => catalogue.name_of(id).cloned().ok_or(problem)?,
        };
        self.parked.ask_backend(io, request, name).map(|()| None)
    }

    #[cold]
    fn refuse_without_lease(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        needs: Needs,
    ) -> Result<Option<Response>, Problem> {
        if needs != Needs::LeaseForChange {
            return Err(not_serving(io.broker));
        }
        self.management.refuse_change(io, stream);
        Ok(None)
    }

    /// Passes a request that has passed the common checks to its adapter.
    fn route(&mut self, io: &mut Io, request: &HttpRequest, route: Route) -> Result<Option<Response>, Problem> {
        let (stream, headers, management) = (request.stream, &request.head.headers, &mut self.management);
        match route {
            Route::Channel(channel, call) => {
                let is_deletion = matches!(call, ChannelCall::Delete | ChannelCall::DeleteByGet);
                if is_deletion {
                    refuse_head(request)?;
                }
                let result = match first_use::by_name_if_fenced(io.broker, channel) {
                    ChannelRef::Id(id) => self.route_channel(io, request, id, call),
                    channel @ ChannelRef::Name(_) if is_deletion => {
                        management.delete(io, request, channel).map(|()| None)
                    }
                    ChannelRef::Name(name) => {
                        let await_receipt =
                            |io: &mut Io, publisher| self.publishers.await_receipt(io, request, publisher);
                        first_use::serve(io, &mut self.parked, request, call, name, (super::publish::ID, await_receipt))
                    }
                };
                if let (Err(problem), ChannelCall::Connect) = (&result, call)
                    && !problem.awaits_rights()
                {
                    io.count_refusal(stream.conn(), problem.status);
                }
                return result;
            }
            Route::Multiplexed(transport) => return self.multiplex.connect(io, request, transport),
            Route::Batch => self.batches.publish(io, request)?,
            Route::Presence(channel) => self.presence.list(io, &mut self.parked, request, channel, List::Users)?,
            Route::Occupancy(feed) => self.presence.list(io, &mut self.parked, request, feed, List::Occupancy)?,
            Route::Queue(call) => self.queues.serve(io, &mut self.parked, request, call)?,
            Route::Pusher(call) => return self.pusher.serve(io, &mut self.parked, request, call),
            Route::InspectPusher(call) => return self.pusher.inspect(io, request, call),
            Route::Operator(call) => self.operations.serve(io, request, call)?,

            Route::CreateChannel => {
                let settings = api::post_settings(headers, request.body, io.cx.config.send_buffer_bytes_max)?;
                management.create(io, request, settings)?
            }
            Route::CreateChannelByGet => {
                refuse_head(request)?;
                let settings = api::query_settings(request.query(), io.cx.config.send_buffer_bytes_max)?;
                management.create(io, request, settings)?
            }
            Route::PutChannel(name) => management.put(io, request, name)?,
            Route::ListChannels { after, limit } => match ChannelFilter::read(request.query())? {
                Some(filter) if filter.wants_largest => management.list_largest(io, stream, filter),
                Some(filter) => management.search(io, stream, filter, after),
                None => Management::list(io, stream, after, limit),
            },
            Route::Reset => management.reset(io, stream)?,
            Route::Revocations(call) => return management.revocations(io, request, call),
            Route::Recheck => self.rechecks.start(io, request)?,
            Route::Schedules(call) => return self.queues.serve_schedules(io, &mut self.parked, request, call),
            Route::ListNamespaces => return self.management.list_namespaces(io, request.stream, request.query()),
            Route::Metrics => management.metrics(io, stream),
            Route::Cluster => management.cluster_status(io, stream),
            Route::Readiness => management.readiness(io, stream)?,
            Route::Join { address, force } => management.operate(io, stream, Operation::Join { address, force }),
            Route::RemoveNode(id) => management.remove_node(io, stream, id)?,
            Route::Recover => management.operate(io, stream, Operation::Recover),
            Route::RecoverStorage => management.recover_storage(io, stream, request.query())?,
            Route::Outbox => self.outbox.start(io, request)?,
            Route::Backup => self.backups.start(io, request)?,
            Route::CanStop => management.can_stop(io, stream, request.query())?,

            Route::Page(page) => {
                return Response::page(self.pages.as_deref(), headers, |pages| Some(pages.get(page))).map(Some);
            }
            Route::DocsAsset(name) => {
                return Response::page(self.pages.as_deref(), headers, |pages| pages.docs_asset(name)).map(Some);
            }
            Route::Health => return Ok(Some(Response::message("Success: the node is alive."))),
            Route::Options(allow) => {
                return Ok(Some(api::options(allow, request.head, io.transport.cors(stream.conn()))));
            }
        }
        Ok(None)
    }

    #[inline]
    fn route_channel(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        id: ChannelId,
        call: ChannelCall,
    ) -> Result<Option<Response>, Problem> {
        let (stream, management) = (request.stream, &mut self.management);
        match call {
            ChannelCall::Connect => self.connect(io, request, id)?,
            ChannelCall::Events => return self.read(io, request, id, Some(Format::Events)),
            ChannelCall::Stream => return self.read(io, request, id, Some(Format::Ndjson)),
            ChannelCall::Read => return self.read(io, request, id, accepted_stream(request.head)),
            ChannelCall::Publish | ChannelCall::Close => {
                return self.publishers.publish(io, request, id, matches!(call, ChannelCall::Close));
            }
            ChannelCall::Request => self.publishers.request(io, request, id)?,
            ChannelCall::Hooks(call) => self.webhooks.serve(io, request, id, call)?,
            ChannelCall::Get if wants_permissions(request.query())? => {
                management.get_with_permissions(io, request, id)?
            }
            ChannelCall::Get => {
                // Names can be guessed, so any right on the channel is required.
                let account = match io.broker.catalogue().name_of(id) {
                    Some(_) => authorize(io.broker, request.head, id, Intent::Describe)?.account(request.from),
                    None => None,
                };
                management.get(io, stream, account, id)?
            }
            ChannelCall::Update => management.update(io, request, id)?,
            ChannelCall::Delete | ChannelCall::DeleteByGet => management.delete(io, request, ChannelRef::Id(id))?,
            ChannelCall::CreateToken => management.create_token(io, request, id)?,
            ChannelCall::ListTokens => return Management::list_tokens(io, request, id).map(Some),
            ChannelCall::RevokeToken(token) => management.revoke_token(io, request, id, token)?,
        }
        Ok(None)
    }

    /// A WebSocket on one channel.
    fn connect(&mut self, io: &mut Io, request: &HttpRequest, id: ChannelId) -> Result<(), Problem> {
        let mut grant = authorize(io.broker, request.head, id, Intent::Connect)?;
        if is_queue(io.broker, id) {
            match Role::of(request, grant)? {
                Role::Worker(grant) => return self.queues.connect(io, request, grant),
                Role::Producer(publishes) => grant = publishes,
            }
        }
        self.websockets.connect(io, request, grant)
    }

    /// Receiving over HTTP: as a stream in this format, or by polling.
    fn read(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        id: ChannelId,
        format: Option<Format>,
    ) -> Result<Option<Response>, Problem> {
        let grant = authorize(io.broker, request.head, id, Intent::Subscribe)?;
        refuse_queue(io.broker, id)?;
        if channel(io.broker, id)?.pattern.rules().messages.to() == To::Sender {
            return Err(Problem::needs_history(
                "An echo channel returns each message only to its publisher. Use a WebSocket or POST.",
            ));
        }
        match format {
            Some(format) => self.streams.subscribe(io, request, grant, format),
            None => {
                StreamOptions::parse(request.query())?;
                let lacks_room = self.evictions.is_reserved_against(io, request.conn());
                self.polls.poll(io, request, grant, lacks_room)
            }
        }
    }
}

/// The format in which `Accept` asks for a stream instead of a poll.
fn accepted_stream(head: &RequestHead) -> Option<Format> {
    let formats = [("text/event-stream", Format::Events), ("application/x-ndjson", Format::Ndjson)];
    formats.into_iter().find(|(media_type, _)| api::accepts(head, media_type)).map(|(_, format)| format)
}
