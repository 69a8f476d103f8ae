//! A node with one channel, its owner, and clients that use the channel over one transport.

use std::net::IpAddr;
use std::time::Duration;

use md5::{Digest, Md5};
use serde_json::{Value, json};
use wrs_core::config::PusherApp;
use wrs_core::unstable::pusher::sign;
use wrs_tests::backend::{AUTHORIZE_SECRET, Memberships};
use wrs_tests::kit::client::{Piece, Response, UPGRADE};

use super::gateway::{Gateway, Via};
use super::gateway_clients::grpc_codes;
use super::transport::Transport::{self, *};
use wrs_tests::kit::node::{Conn, Node, START};

pub(crate) const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const APP: &str = "3:key:secret";
pub(crate) const JWT_SECRET: &str = "a secret of at least thirty-two bytes";
const ROOM: &str = "private-room";
/// The permissions of each listener.
const LISTENERS: [&str; 3] = ["send,receive", "send", "receive"];
const SOURCES: &str = r#"WRS_NAMESPACES={"source": {"pattern": "pub-sub", "history": true}}"#;
const STEP: Duration = Duration::from_millis(100);

/// What a client presents.
#[derive(Clone)]
pub(crate) struct Identity {
    /// The channel token or a JWT, or for Pusher the app as `id:key:secret`.
    pub token: String,
    pub api_token: &'static str,
    pub origin: Option<&'static str>,
    pub from: IpAddr,
    /// Whether its connections take the last file descriptors of the process.
    pub is_last: bool,
    /// The index in [`LISTENERS`] of the port that it connects to.
    pub listener: usize,
}

/// A client of a [`World`].
#[derive(Clone, Copy)]
pub(crate) struct Client(pub usize);

struct State {
    transport: Transport,
    gateway: Option<Gateway>,
    identity: Identity,
    /// The connection or HTTP/2 stream on which it receives or publishes.
    conn: Conn,
    /// The connection that it opened first.
    socket: Conn,
    /// The client's connections of `xhr_send`, and its earlier streams.
    senders: Vec<Conn>,
    /// The number of long polls that it has sent.
    polls: usize,
    /// The number of requests that it has replied to, if it is a worker.
    replies: usize,
    is_stalled: bool,
}

pub(crate) struct World {
    pub node: Node,
    pub transport: Transport,
    pub via: Via,
    pub has_api_token: bool,
    /// `/channels/{id}`.
    pub channel: String,
    token: String,
    /// The first is the owner, which is connected by WebSocket.
    clients: Vec<State>,
    /// Whether the owner replies to requests.
    pub owner_replies: bool,
    /// What multiplexed clients subscribe to in place of the channel.
    pub wildcard: Option<&'static str>,
    messages: usize,
    backend: Memberships,
}

pub(crate) const OWNER: Client = Client(0);

pub(crate) fn request(method: &str, target: &str, fields: &str, body: &str) -> Vec<u8> {
    format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n{fields}\r\n{body}", body.len()).into()
}

/// `WRS_LISTEN` for the channel that a world with these settings creates. Its id is the same each time, because the node's key is.
fn listeners(via: Via, settings: &[&str], limit: i64) -> String {
    let id = World::with_client_limit(WebSocket, settings, limit).channel.replace("/channels/", "");
    let url = |permissions| match via.gateway {
        Some(Gateway::Json) => "json://0.0.0.0:0?".to_owned(),
        Some(Gateway::AxonPub) => format!("axon-pub://0.0.0.0:0/{id}?"),
        Some(Gateway::AxonSub) => format!("axon-sub://0.0.0.0:0/{id}?"),
        _ => format!("lines://0.0.0.0:0/{id}?may={permissions}&"),
    };
    format!("WRS_LISTEN={}", LISTENERS.map(|permissions| url(permissions) + "from=192.0.2.0/24").join(" "))
}

impl World {
    pub(crate) fn new(via: impl Into<Via>, settings: &[&str]) -> World {
        World::with_client_limit(via, settings, -1)
    }

    /// A world whose channel has a name, and whose namespace asks a backend for rights.
    pub(crate) fn with_backend(via: Via, settings: &[&str]) -> World {
        World::with_backend_and_rate(via, settings, Some(-1))
    }

    /// Like [`World::with_backend`], with this `maxMessageRate` or its default.
    pub(crate) fn with_backend_and_rate(via: Via, settings: &[&str], rate: Option<i64>) -> World {
        let own = [
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            format!("WRS_JWT_SECRET={JWT_SECRET}"),
            format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}"),
        ];
        let room = json!({"authorize": {"url": "http://backend/authorize"}, "maxMessageRate": rate});
        let namespaces = &format!("WRS_NAMESPACES={}", json!({"room": room}));
        let own = own.each_ref().map(String::as_str);
        World::new(via, &[settings, &own, &["WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", namespaces]].concat())
    }

    /// A world whose channel is a feed of the namespace `source`.
    pub(crate) fn with_feed(via: Via) -> World {
        let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
        World::new(via, &["WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", &token, SOURCES])
    }

    /// Sets a user's rights at the backend, and returns an identity with only that user's JWT.
    pub(crate) fn user(&mut self, user: &str, rights: &'static [&'static str]) -> Identity {
        self.backend.set(user, self.wildcard.unwrap_or(self.channel.trim_start_matches("/channels/")), rights);
        let token = wrs_tests::kit::jwt::sign(JWT_SECRET, &json!({"sub": user, "iat": START, "exp": START + 3_600}));
        Identity { token, api_token: "", ..self.identity() }
    }

    fn respond_for_backend(&mut self) {
        while let Some(call) = self.node.calls.pop_front_if(|call| call.id.is_authorization()) {
            self.node.respond(&call, Ok(self.backend.respond(&call.request)));
        }
    }

    pub(crate) fn with_client_limit(via: impl Into<Via>, settings: &[&str], limit: i64) -> World {
        let via @ Via { transport, gateway } = via.into();
        let app = format!("WRS_PUSHER_APP={APP}");
        let listen = if via.is_listener() { listeners(via, settings, limit) } else { "WRS_LISTEN=".to_owned() };
        let storage = if matches!(transport, Worker | Lease) { "WRS_DATA_DIR=data" } else { "WRS_DATA_DIR=" };
        let node =
            Node::start(&[settings, &[&app, &listen, storage], gateway.and_then(Gateway::setting).as_slice()].concat());
        let (channel, token, clients, backend) = Default::default();
        let has_api_token = settings.contains(&"WRS_AUTH=true");
        let mut world = World {
            node,
            transport,
            via,
            has_api_token,
            channel,
            token,
            clients,
            owner_replies: true,
            wildcard: None,
            messages: 0,
            backend,
        };
        let pattern = match transport {
            QueuePoll => "push-pull",
            Worker | Lease => "work-queue",
            Request => "req-repl",
            _ => "pub-sub",
        };
        let feed = settings.contains(&SOURCES).then(|| json!({"channels": "source:*"}));
        let has_history = transport == HistoryPoll || feed.is_some();
        let wanted = json!({"pattern": pattern, "history": has_history, "clientLimit": limit, "feed": feed});
        let is_named = settings.iter().any(|setting| setting.starts_with("WRS_NAMESPACES="));
        let (method, path) = if is_named { ("PUT", "/channels/room:1") } else { ("POST", "/channels") };
        let created = world.manage(method, path, &wanted.to_string());
        world.channel = if is_named { path.to_owned() } else { format!("/channels/{}", created.text("id").unwrap()) };
        world.token = if transport.is_pusher() { APP.to_owned() } else { created.text("token").unwrap() };
        let owner = Identity { from: [192, 0, 2, 1].into(), ..world.identity() };
        world.add(if transport.is_pusher() { PusherSocket } else { WebSocket }, owner);
        world.subscribe(OWNER);
        world
    }

    /// A request of the operator, who has all tokens.
    pub(crate) fn manage(&mut self, method: &str, path: &str, body: &str) -> Response {
        let conn = self.node.open([192, 0, 2, 1].into(), false);
        let separator = if path.contains('?') { '&' } else { '?' };
        let target = format!("{path}{separator}auth={API_TOKEN}&token={}", self.token);
        self.node.write(conn, &request(method, &target, "Connection: close\r\n", body));
        // The first work queue has to wait for the store to open.
        for _ in 0..100 {
            self.respond_for_backend();
            if self.node.response(conn).is_none() {
                self.node.advance(STEP);
            }
        }
        let response = self.node.response(conn).unwrap();
        assert!(response.status < 300, "{method} {path}: {}", self.node.text(conn));
        response
    }

    /// An identity that may do everything.
    pub(crate) fn identity(&self) -> Identity {
        let from = [192, 0, 2, 2].into();
        Identity { token: self.token.clone(), api_token: API_TOKEN, origin: None, from, is_last: false, listener: 0 }
    }

    /// An identity with a new scoped token, and the path at which that token is revoked. It uses the listener with
    /// the same permissions.
    pub(crate) fn scoped(&mut self, wanted: &Value) -> (Identity, String) {
        let created = self.manage("POST", &format!("{}/tokens", self.channel), &wanted.to_string());
        let listener = LISTENERS.iter().position(|permissions| wanted["may"] == json!([permissions])).unwrap_or(0);
        let identity = Identity { token: created.text("token").unwrap(), listener, ..self.identity() };
        (identity, created.field("Location").unwrap().to_owned())
    }

    /// Connects a client and subscribes it, as far as the node allows.
    pub(crate) fn connect(&mut self, identity: &Identity) -> Client {
        let client = self.add(self.via, identity.clone());
        self.subscribe(client);
        client
    }

    /// Opens the connection of a client without sending anything.
    pub(crate) fn add(&mut self, via: impl Into<Via>, identity: Identity) -> Client {
        let via @ Via { transport, gateway } = via.into();
        let conn = if via.is_listener() {
            self.node.accept(identity.listener, identity.from, identity.is_last)
        } else {
            self.node.open(identity.from, identity.is_last)
        };
        if gateway.is_some_and(Gateway::is_http2) {
            self.node.start_http2(conn);
        }
        let (senders, polls, replies, is_stalled) = Default::default();
        let state = State { transport, gateway, identity, conn, socket: conn, senders, polls, replies, is_stalled };
        self.clients.push(state);
        Client(self.clients.len() - 1)
    }

    /// Whether the default log has a refusal or a forced close for a client's address.
    pub(crate) fn is_logged(&self, client: Client) -> bool {
        let address = format!(" address=\"{}\"", self.clients[client.0].identity.from);
        self.node.lines.iter().any(|line| line.contains(" reason=") && line.contains(&address))
    }

    pub(crate) fn conn(&self, client: Client) -> Conn {
        self.clients[client.0].conn
    }

    pub(crate) fn socket(&self, client: Client) -> Conn {
        self.clients[client.0].socket
    }

    pub(crate) fn via_of(&self, client: Client) -> Via {
        Via { transport: self.clients[client.0].transport, gateway: self.clients[client.0].gateway }
    }

    pub(crate) fn identity_of(&self, client: Client) -> &Identity {
        &self.clients[client.0].identity
    }

    /// The client continues on another stream or connection.
    pub(crate) fn move_to(&mut self, client: Client, stream: Conn) {
        let state = &mut self.clients[client.0];
        state.senders.push(std::mem::replace(&mut state.conn, stream));
    }

    /// Sends a request on a new connection, because the limits must apply to the client's session.
    pub(crate) fn send_beside(&mut self, client: Client, request: &[u8]) {
        let Identity { from, is_last, .. } = self.clients[client.0].identity;
        let conn = self.node.open(from, is_last);
        self.clients[client.0].senders.push(conn);
        self.node.write(conn, request);
    }

    /// Sends the request by which a client receives.
    fn receive(&mut self, client: Client) {
        if let Some(gateway) = self.clients[client.0].gateway {
            if self.node.has_ended(self.conn(client)) && self.clients[client.0].polls > 0 {
                let conn = self.node.open(self.identity_of(client).from, false);
                self.move_to(client, conn);
            }
            self.clients[client.0].polls += 1;
            return self.gateway_receive(client, gateway);
        }
        let bytes = match self.clients[client.0].transport {
            WebSocket if client.0 == OWNER.0 => self.native(client, "GET", "connect?pull=false", UPGRADE, ""),
            WebSocket => self.native(client, "GET", "connect?echo=false", UPGRADE, ""),
            Worker => self.native(client, "GET", "connect?prefetch=100", UPGRADE, ""),
            Lease => self.native(client, "POST", "leases?limit=100&wait=30s", "", ""),
            Sse => self.native(client, "GET", "events?", "Accept: text/event-stream\r\n", ""),
            Connect if self.may_only_send(client) => self.many(client, "/connect?", UPGRADE),
            Connect => self.many(client, &format!("/connect?echo=false&channels={}", self.id()), UPGRADE),
            ManySse => self.many(client, &format!("/events?channels={}", self.id()), ""),
            ManyStream => self.many(client, &format!("/stream?channels={}", self.id()), ""),
            Stream => self.native(client, "GET", "stream?", "", ""),
            HistoryPoll | QueuePoll => self.native(client, "GET", "messages?since=now&wait=30s", "", ""),
            PusherSocket => {
                self.build(client, "GET", &format!("/app/{}?protocol=7", self.app(client).key), UPGRADE, "")
            }
            PusherStreaming => self.fallback(client, "xhr_streaming", ""),
            PusherPolling => self.fallback(client, "xhr", ""),
            Post | Batch | Request | PusherBackend | Lines => return,
        };
        self.clients[client.0].polls += 1;
        self.node.write(self.conn(client), &bytes);
    }

    pub(crate) fn subscribe(&mut self, client: Client) {
        self.receive(client);
        self.react();
        let received = self.received(client).replace('\\', "");
        if let Some((_, rest)) = received.split_once("\"socket_id\":\"") {
            let (app, socket) = (self.app(client), rest.split('"').next().unwrap());
            let auth = format!("{}:{}", app.key, sign(&app, &[socket, ":", ROOM]));
            self.command(client, &json!({"event": "pusher:subscribe", "data": {"channel": ROOM, "auth": auth}}));
        }
    }

    pub(crate) fn publish(&mut self, client: Client, text: &str) {
        if let Some(gateway) = self.clients[client.0].gateway {
            self.gateway_publish(client, gateway, text);
            return self.react();
        }
        let conn = self.conn(client);
        let bytes = match self.clients[client.0].transport {
            WebSocket => return self.node.write_text(conn, text),
            Connect => {
                let operation = json!({"op": "publish", "channel": self.id(), "data": text});
                return self.node.write_text(conn, &operation.to_string());
            }
            Lines => format!("{text}\n").into(),
            Post => self.native(client, "POST", "messages?", "", text),
            Batch => self.batch(client, text, 1),
            Request => self.native(client, "POST", "requests?wait=30s", "", text),
            PusherBackend => self.trigger(client, text),
            PusherSocket | PusherStreaming | PusherPolling => {
                return self.command(client, &json!({"event": "client-e", "channel": ROOM, "data": text}));
            }
            Sse | Stream | ManySse | ManyStream | HistoryPoll | QueuePoll | Worker | Lease => {
                panic!("this transport cannot publish")
            }
        };
        self.node.write(conn, &bytes);
        self.react();
    }

    /// Sends a message of Pusher's protocol.
    fn command(&mut self, client: Client, message: &Value) {
        if self.clients[client.0].transport == PusherSocket {
            self.node.write_text(self.conn(client), &message.to_string());
        } else {
            self.send_beside(client, &self.fallback(client, "xhr_send", &json!([message.to_string()]).to_string()));
        }
        self.react();
    }

    fn app(&self, client: Client) -> PusherApp {
        PusherApp::parse(&self.clients[client.0].identity.token).unwrap()
    }

    pub(crate) fn build(&self, client: Client, method: &str, target: &str, fields: &str, body: &str) -> Vec<u8> {
        let origin = self.clients[client.0].identity.origin.map(|origin| format!("Origin: {origin}\r\n"));
        request(method, target, &(origin.unwrap_or_default() + fields), body)
    }

    /// A request below the channel. `resource` contains a `?`.
    pub(crate) fn native(&self, client: Client, method: &str, resource: &str, fields: &str, body: &str) -> Vec<u8> {
        let Identity { token, api_token, .. } = &self.clients[client.0].identity;
        self.build(client, method, &format!("{}/{resource}&token={token}&auth={api_token}", self.channel), fields, body)
    }

    /// A request for many channels. `target` contains a `?`.
    fn many(&self, client: Client, target: &str, fields: &str) -> Vec<u8> {
        let Identity { token, api_token, .. } = &self.clients[client.0].identity;
        self.build(client, "GET", &format!("{target}&token={token}&auth={api_token}"), fields, "")
    }

    /// A request that publishes a message `count` times.
    pub(crate) fn batch(&self, client: Client, text: &str, count: usize) -> Vec<u8> {
        let Identity { token, api_token, .. } = &self.clients[client.0].identity;
        let body = json!({"messages": [{"channels": vec![self.id(); count], "data": text}]});
        self.build(client, "POST", &format!("/messages?token={token}&auth={api_token}"), "", &body.to_string())
    }

    pub(crate) fn id(&self) -> &str {
        self.wildcard.unwrap_or(self.channel.trim_start_matches("/channels/"))
    }

    pub(crate) fn may_only_send(&self, client: Client) -> bool {
        LISTENERS[self.clients[client.0].identity.listener] == "send"
    }

    fn fallback(&self, client: Client, resource: &str, body: &str) -> Vec<u8> {
        let target = format!("/pusher/app/{}/0/session{}/{resource}?protocol=7", self.app(client).key, client.0);
        self.build(client, "POST", &target, "", body)
    }

    fn trigger(&self, client: Client, text: &str) -> Vec<u8> {
        let (app, body) = (self.app(client), json!({"name": "e", "channel": ROOM, "data": text}).to_string());
        let md5: String = Md5::digest(&body).iter().map(|byte| format!("{byte:02x}")).collect();
        let path = format!("/apps/{}/events", app.id);
        let query = format!("auth_key={}&auth_timestamp={START}&auth_version=1.0&body_md5={md5}", app.key);
        let signature = sign(&app, &["POST\n", &path, "\n", &query]);
        self.build(client, "POST", &format!("{path}?{query}&auth_signature={signature}"), "", &body)
    }

    /// The client stops reading and polling.
    pub(crate) fn stall(&mut self, client: Client) {
        self.clients[client.0].is_stalled = true;
        if self.transport != PusherPolling && self.via.gateway != Some(Gateway::SockJsPolling) {
            self.node.stall(self.conn(client));
        }
    }

    /// All connections of the client break.
    pub(crate) fn disconnect(&mut self, client: Client) {
        let state = &mut self.clients[client.0];
        state.is_stalled = true;
        for conn in [state.conn].iter().chain(&state.senders) {
            self.node.disconnect(*conn);
        }
    }

    /// The client polls again.
    pub(crate) fn resume_polling(&mut self, client: Client) {
        self.clients[client.0].is_stalled = false;
        self.react();
    }

    /// Lets clients do what they do on their own: poll again after a successful poll, and reply to requests.
    pub(crate) fn react(&mut self) {
        self.respond_for_backend();
        for client in (0..self.clients.len()).map(Client) {
            while self.should_poll(client) {
                self.receive(client);
            }
        }
        while self.transport == Request && self.owner_replies {
            let received = self.received(OWNER);
            let Some(rest) = received.split("{\"origin\":\"").nth(self.clients[OWNER.0].replies + 1) else { break };
            self.clients[OWNER.0].replies += 1;
            self.node.write_text(self.conn(OWNER), &json!({"type": "reply", "origin": rest[..32]}).to_string());
        }
    }

    fn should_poll(&self, client: Client) -> bool {
        let State { transport, gateway, conn, polls, is_stalled, .. } = self.clients[client.0];
        let responses = || match gateway {
            Some(Gateway::SockJsStreaming) => self.received(client).matches("\r\n0\r\n\r\n").count(),
            _ => self.node.pieces(conn).len(),
        };
        (matches!(transport, HistoryPoll | QueuePoll | Lease | PusherPolling)
            || matches!(gateway, Some(Gateway::SockJsPolling | Gateway::SockJsStreaming)))
            && !is_stalled
            && polls > 0
            && responses() == polls
            && (!self.node.has_ended(conn) || gateway == Some(Gateway::SockJsStreaming))
            && self.codes(client).iter().all(|code| *code < 300)
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.node.advance(STEP);
            self.react();
        }
    }

    /// Everything that the node has sent to a client.
    pub(crate) fn received(&self, client: Client) -> String {
        let State { conn, senders, .. } = &self.clients[client.0];
        [conn].into_iter().chain(senders).map(|conn| self.node.text(*conn)).collect()
    }

    /// The HTTP statuses and the close and error codes that a client was sent.
    pub(crate) fn codes(&self, client: Client) -> Vec<u16> {
        if self.clients[client.0].transport == Lines {
            return Vec::new();
        }
        let received = self.received(client).replace('\\', "");
        let after = |prefix| received.split(prefix).skip(1);
        let number = |text: &str| text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
        let via = self.via_of(client);
        let is_http1 = !via.is_listener() && !via.gateway.is_some_and(Gateway::is_http2);
        let pieces = if is_http1 { self.node.pieces(self.conn(client)) } else { Vec::new() };
        let closes = pieces.into_iter().filter_map(|piece| match piece {
            Piece::Frame(0x88, payload) => payload.first_chunk().copied().map(u16::from_be_bytes),
            _ => None,
        });
        // These report errors inside a successful response. An HTTP problem's status would count twice.
        let has_inner_status = matches!(via.transport, Connect | Batch) || via.gateway == Some(Gateway::Jsonp);
        after("HTTP/1.1 ")
            .chain(after("\"code\":"))
            .chain(after("\"status\":").filter(|_| has_inner_status))
            .chain(after("c["))
            .filter_map(number)
            .chain(closes)
            .chain(grpc_codes(via, &received))
            .collect()
    }

    /// A message text that has not been used before.
    pub(crate) fn fresh(&mut self) -> String {
        self.messages += 1;
        format!("<message {}>", self.messages)
    }

    /// Whether a message that `from` publishes now reaches `to`.
    pub(crate) fn delivers(&mut self, from: Client, to: Client) -> bool {
        if self.clients[to.0].transport == Connect && self.may_only_send(to) {
            self.send_subscribe(to, self.clients[to.0].gateway);
        }
        let text = self.fresh();
        self.publish(from, &text);
        self.wait(STEP);
        self.received(to).contains(&text)
    }

    /// For each direction that the transport has, whether a message gets through.
    pub(crate) fn directions(&mut self, client: Client) -> Vec<bool> {
        let receives = self.via.receives().then(|| self.delivers(OWNER, client));
        let publishes = self.via.publishes().then(|| self.delivers(client, OWNER));
        receives.into_iter().chain(publishes).collect()
    }
}
