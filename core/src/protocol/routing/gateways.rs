//! The routes of the protocols that are off by default. Many of their requests are rewritten as a REST request and routed again.

use ::http::Method;
use bytes::Bytes;

use super::{admit_request, check_api_token, not_serving};
use crate::api::problem::Problem;
use crate::api::sockjs::{self, Resource};
use crate::api::{self, Allow, Response, grpc, jsonp};
use crate::codec::grpc::PROTO;
use crate::codec::http::{HttpFault, RequestHead};
use crate::protocol::Adapters;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, message_too_large};
use crate::settings::Config;
use crate::transport::Translation;
use crate::transport::http1::StreamId;
use crate::transport::session::Request;

/// `None` if an adapter responds.
type Routed = Result<Option<Response>, Problem>;

/// The body of a request that carries messages. `decoded` replaces it if it is compressed.
fn body_of(
    io: &Io,
    request: &Request<RequestHead>,
    decoded: &Option<Result<Bytes, Problem>>,
) -> Result<Bytes, Problem> {
    match (&request.body, decoded) {
        (Ok(_), Some(decoded)) => decoded.clone(),
        (Ok(body), None) => Ok(body.clone()),
        (Err(HttpFault::BodyTooLong), _) => Err(message_too_large(io.cx.config)),
        (Err(fault), _) => Err(Problem::of_fault(*fault, io.transport.http_limits())),
    }
}

/// Responds to a request whose method is not `allowed`. Returns `None` if it is.
fn check_method(io: &Io, stream: StreamId, head: &RequestHead, allowed: &'static str) -> Option<Routed> {
    let allow = Allow::default().with(allowed);
    match head.method.as_str() {
        method if method == allowed => None,
        "OPTIONS" => Some(Ok(Some(api::options(allow, head, io.transport.cors(stream.conn()))))),
        _ => Some(Err(Problem::method_not_allowed(allow))),
    }
}

impl Adapters {
    pub(super) fn grpc_call(&self, head: &RequestHead) -> Option<grpc::Call> {
        self.gateways.grpc.then(|| grpc::Call::of(head)).flatten()
    }

    /// The limit for the body of a request, if that is for a gateway.
    pub(super) fn gateway_body_max(&self, config: &Config, head: &RequestHead) -> Option<usize> {
        let of_sockjs = || self.sockjs_route(head).map(|route| route.body_bytes_max(config));
        self.grpc_call(head).map(|call| call.body_bytes_max(config)).or_else(of_sockjs)
    }

    fn sockjs_route<'h>(&self, head: &'h RequestHead) -> Option<sockjs::Route<'h>> {
        self.gateways.sockjs.then(|| sockjs::Route::parse(head.target.path(), self.gateways.jsonp)).flatten()
    }

    /// Returns `None` if the request is not for a gateway.
    #[inline(never)]
    pub(super) fn route_gateway(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        request: &Request<RequestHead>,
        decoded: &Option<Result<Bytes, Problem>>,
    ) -> Option<Routed> {
        let (head, path) = (&request.head, request.head.target.path());
        if let Some(call) = self.grpc_call(head) {
            io.transport.response_options().set_translation(stream.conn(), Translation::Grpc(call));
            let body = body_of(io, request, decoded);
            return Some(self.serve_grpc(io, stream, head, body, call));
        }
        if self.gateways.grpc && (path == grpc::PROTO_PATH || grpc::Method::of(path) != grpc::Method::Unknown) {
            return Some(self.describe_grpc(io, stream, head));
        }
        if let Some(name) = path.strip_prefix("/tunnels/").filter(|_| !self.gateways.tunnels.is_empty()) {
            return Some(self.serve_upgrade(io, stream, head, |adapters, io, request| {
                adapters.tunnels.open(io, &mut adapters.parked, request, &adapters.gateways.tunnels, name)
            }));
        }
        if let Some(route) = self.sockjs_route(head) {
            let body = match request.body {
                Err(HttpFault::BodyTooLong) => Err(route.too_large(io.cx.config)),
                _ => body_of(io, request, decoded),
            };
            let routed = self.serve_sockjs(io, stream, head, body, route);
            return Some(sockjs::allow_null_origin(io.transport.cors(stream.conn()), routed));
        }
        if let Some(namespaces) = self.gateways.socketcluster.clone().filter(|_| path == "/socketcluster") {
            return Some(self.serve_upgrade(io, stream, head, |adapters, io, request| {
                adapters.multiplex.connect_socketcluster(io, request, namespaces)
            }));
        }
        let is_poll = || head.method == Method::GET && path.starts_with("/channels/") && path.ends_with("/messages");
        if self.gateways.jsonp && is_poll() && head.target.query().first("callback").is_some() {
            return Some(self.serve_jsonp(io, stream, head));
        }
        None
    }

    /// A long poll whose response is a script.
    fn serve_jsonp(&mut self, io: &mut Io, stream: StreamId, head: &RequestHead) -> Routed {
        let query = head.target.query();
        io.transport
            .response_options()
            .set_translation(stream.conn(), Translation::Jsonp(jsonp::callback(query, "callback")?));
        let target = format!("{}?{}", head.target.raw_path(), query.without(&["callback"]));
        // A stream cannot be wrapped.
        self.route_as_get(io, stream, head, &target, &[("accept", "")])
    }

    fn route_as_get(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        head: &RequestHead,
        target: &str,
        fields: &[(&'static str, &str)],
    ) -> Routed {
        let head = head
            .rewritten(Method::GET, target, fields)
            .map_err(|fault| Problem::of_fault(fault, io.transport.http_limits()))?;
        self.check_and_route(io, stream, &Request { head, body: Ok(Bytes::new()) }, None)
    }

    /// Tokens and `WRS_AUTH_RESOURCES` apply to the WebSocket request that a session stands for.
    fn serve_sockjs(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        head: &RequestHead,
        body: Result<Bytes, Problem>,
        route: sockjs::Route,
    ) -> Routed {
        let conn = stream.conn();
        self.check_cors(io, conn, head)?;
        io.transport.set_cors(conn, sockjs::with_credentials(io.transport.cors(conn), head));
        if route.resource == Resource::Unknown {
            return Err(Problem::not_found("SockJS has no such resource here, or its transport is not enabled."));
        }
        if let Some(response) = check_method(io, stream, head, route.resource.method()) {
            return response;
        }
        let body = body?;
        let Some(request) = admit_request(io, stream, head, &body)? else { return Ok(None) };
        match route.resource {
            Resource::Greeting => Ok(Some(sockjs::text("Welcome to SockJS!\n"))),
            Resource::Info => Ok(Some(sockjs::info(io.cx.env.random.bits() as u32))),
            Resource::RawWebSocket => self.route_as_get(io, stream, head, &route.target(head), &[]),
            _ if !io.broker.is_serving(io.cx.now) => Err(not_serving(io.broker)),
            _ if !io.transport.accepts_body(body.len()) => Err(io.memory_exhausted()),
            _ => self.sockjs.serve(io, &mut self.parked, &request, route),
        }
    }

    /// Applies the common checks to a request for a WebSocket, and passes it to `serve`.
    fn serve_upgrade(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        head: &RequestHead,
        serve: impl FnOnce(&mut Self, &mut Io, &HttpRequest) -> Result<(), Problem>,
    ) -> Routed {
        self.check_cors(io, stream.conn(), head)?;
        check_api_token(io.cx.config, io.broker, head, &[])?;
        if let Some(response) = check_method(io, stream, head, "GET") {
            return response;
        }
        let body = Bytes::new();
        let Some(request) = admit_request(io, stream, head, &body)? else { return Ok(None) };
        if !io.broker.is_serving(io.cx.now) {
            return Err(not_serving(io.broker));
        }
        serve(self, io, &request).map(|()| None)
    }

    fn serve_grpc(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        head: &RequestHead,
        body: Result<Bytes, Problem>,
        call: grpc::Call,
    ) -> Routed {
        self.check_cors(io, stream.conn(), head)?;
        call.check()?;
        let body = body?;
        if call.method == grpc::Method::Reflection && call.is_duplex() {
            check_api_token(io.cx.config, io.broker, head, &[])?;
            let Some(request) = admit_request(io, stream, head, &body)? else { return Ok(None) };
            return self.reflection.start(io, &request).map(|()| None);
        }
        let (head, body) = call.translate(head, &body, io.cx.config)?;
        self.check_and_route(io, stream, &Request { head, body: Ok(body) }, None)
    }

    /// A request to a gRPC path that is not a gRPC call.
    fn describe_grpc(&mut self, io: &mut Io, stream: StreamId, head: &RequestHead) -> Routed {
        self.check_cors(io, stream.conn(), head)?;
        check_api_token(io.cx.config, io.broker, head, &[])?;
        let is_proto = head.target.path() == grpc::PROTO_PATH;
        if is_proto && matches!(head.method, Method::GET | Method::HEAD) {
            return Ok(Some(Response::body("text/plain; charset=utf-8", Bytes::from_static(PROTO.as_bytes()))));
        }
        check_method(io, stream, head, if is_proto { "GET" } else { "POST" }).unwrap_or_else(|| {
            let detail = "A call needs the content type application/grpc over HTTP/2, or application/grpc-web.";
            Err(Problem::new(::http::StatusCode::UNSUPPORTED_MEDIA_TYPE, detail))
        })
    }
}
