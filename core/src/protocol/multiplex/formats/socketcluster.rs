//! SocketCluster's protocol as a format of a multiplexed connection: its packets become operations, and events become packets.
//!
//! Unlike other clients, one of SocketCluster stays connected when its token ends, and may log in again.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::api::json_message::JsonMessage;
use crate::api::problem::{Problem, malformed};
use crate::auth::identity::Identity;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::codec::encoding::Encoding;
use crate::codec::frame::{self, CloseCode, OpCode, text_frame};
use crate::codec::message::Kind;
use crate::codec::object::{Label, Message};
use crate::codec::socketcluster::{self, Packet};
use crate::model::name::ChannelRef;
use crate::protocol::admission;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::Event;
use crate::protocol::multiplex::handshake::Requested;
use crate::protocol::multiplex::operation::{
    ChannelAction, ChannelOperation, Invalid, Operation, OperationId, Options, Reply,
};
use crate::protocol::multiplex::session::{Behavior, Client, Format, Frame, MayWait, Session, TransportKind};
use crate::protocol::multiplex::socketcluster_state::{Handshake, State};
use crate::protocol::multiplex::{Multiplex, parse_channel};
use crate::protocol::refusals;
use crate::protocol::request::{HttpRequest, authenticate};
use crate::settings::{Config, DefaultNamespaces};

const PING_INTERVAL: Duration = Duration::from_secs(8);
/// After this long without a packet, the client reconnects.
const PING_TIMEOUT_MS: u64 = 20_000;
const NO_HANDSHAKE: CloseCode = CloseCode(4005);
const BEFORE_HANDSHAKE: CloseCode = CloseCode(4009);
/// The client does not reconnect after this code.
const FINAL: CloseCode = CloseCode(4500);

pub(super) static FORMAT: Format = Format {
    listed_as: Some("socketcluster"),
    has_presence_events: false,
    log_out: Some(|session| session.log_out()),
    ..Format::new(TransportKind::WebSocket, &SocketCluster)
};

impl Multiplex {
    /// `GET /socketcluster/`. Credentials in the URL are optional.
    pub(in crate::protocol) fn connect_socketcluster(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        namespaces: Arc<DefaultNamespaces>,
    ) -> Result<(), Problem> {
        let (principal, upgrade) = (authenticate(io, request.head)?, request.upgrade(io.cx.config)?);
        request.check_new_client(&io.cx)?;
        let options = Requested {
            upgrade: Some((upgrade.accept, None)),
            principal: Ok(principal),
            socketcluster: Some(State::new(namespaces)),
            ..Requested::new(&FORMAT)
        };
        self.admit(io, request.from, admission::Handshake { stream: request.stream, event_source: None, options });
        Ok(())
    }
}

#[derive(Debug)]
struct SocketCluster;

impl Behavior for SocketCluster {
    fn encoding(&self, _: bool) -> Encoding {
        Encoding::Frames
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        let packet = match event {
            Event::Open { id: Some(id), .. } | Event::Ok { id } | Event::Receipt { id, .. } => {
                json!({"rid": id})
            }
            Event::Error { id: Some(id), failure, .. } => {
                json!({"rid": id, "error": socketcluster::error(failure.code(), failure.message())})
            }
            Event::Unsubscribed { channel, code } => {
                let message = match CloseCode(*code) {
                    CloseCode::TOKEN_OVER | CloseCode::FORBIDDEN => "The token no longer allows the channel.",
                    CloseCode::STREAM_CLOSED => "The stream is closed.",
                    _ => "The channel was deleted or has expired.",
                };
                json!({"event": "#kickOut", "data": {"channel": channel, "message": message}})
            }
            Event::Reply { id, payload } => {
                return frame::encode(out, OpCode::Text, socketcluster::response(id, payload).as_bytes());
            }
            _ => return,
        };
        frame::encode(out, OpCode::Text, packet.to_string().as_bytes());
    }

    fn put_message(&self, out: &mut BytesMut, channel: &Label, message: &Message) {
        socketcluster::put_message(out, channel.as_str(), message);
    }

    fn parse_frame(&self, _: Kind, payload: &[u8], _: &Config, _: Duration) -> Frame {
        Frame::Unparsed(payload.to_vec(), |session, payload| session.on_packets(payload))
    }

    /// The client may become another user.
    fn on_token(&self, session: &mut Session, id: OperationId, result: Result<Arc<Identity>, Problem>) {
        if let Ok(identity) = &result {
            if session.client.principal.identity().is_some_and(|current| current.user() != identity.user()) {
                session.drop_identity();
            }
            session.refresh(identity);
            session.watch_user();
        }
        session.respond_to_token(&id, result.map(drop));
    }

    fn timer_delay(&self, session: &Session) -> Option<Duration> {
        Some(if session.lacks_handshake() { session.io.cx.config.handshake_timeout } else { PING_INTERVAL })
    }

    fn on_timer(&self, session: &mut Session) {
        if session.lacks_handshake() {
            return session.close_with(NO_HANDSHAKE, "no handshake was received in time");
        }
        // An empty frame is a ping.
        session.send_encoded(text_frame(b""));
        session.arm_timer();
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str) {
        let code = if code == CloseCode::FORBIDDEN { FINAL } else { code };
        io.conns().close_websocket(client.conn(), code, reason, false);
    }
}

fn token_error(problem: &Problem) -> Value {
    let name = match problem.code {
        Some(ErrorCode::TokenExpired) => "AuthTokenExpiredError",
        _ if problem.is_temporary() => "AuthTokenError",
        _ => "AuthTokenInvalidError",
    };
    json!({"name": name, "message": problem.detail, "isBadToken": !problem.is_temporary()})
}

impl Session<'_, '_> {
    fn send_packet(&mut self, packet: &Value) {
        self.send_encoded(text_frame(packet.to_string().as_bytes()));
    }

    fn on_packets(&mut self, frame: &[u8]) {
        let packets = match socketcluster::parse(frame) {
            Ok(packets) => packets,
            Err(fault) => return self.close_with(fault.code, fault.reason),
        };
        for (index, packet) in packets.iter().enumerate() {
            // The frame has counted as one message towards the rate limit.
            if index > 0 {
                self.io.conns().count_message(self.client.conn());
            }
            if self.ending.is_none() {
                // The rest of the frame would overtake a token that waits for its turn.
                self.on_packet(packet, if index + 1 == packets.len() { MayWait::ForTurn } else { MayWait::ForKeys });
            }
        }
    }

    fn on_packet(&mut self, packet: &Packet, may_wait: MayWait) {
        let (Some(event), Some(state)) = (packet.event.as_deref(), &mut self.client.socketcluster) else { return };
        let id: OperationId = packet.cid.and_then(|cid| to_raw_value(&cid).ok());
        match (event, state.handshake) {
            ("#handshake", _) => {
                state.handshake = Handshake::Started;
                self.arm_timer();
                match packet.fields().auth_token {
                    Some(token) => self.set_token(id, token, may_wait),
                    None => self.respond_to_token(&id, Ok(())),
                }
            }
            (_, Handshake::Missing) => self.close_with(BEFORE_HANDSHAKE, refusals::BEFORE_HANDSHAKE),
            ("#authenticate", _) => self.set_token(id, packet.string().unwrap_or_default(), may_wait),
            ("#removeAuthToken", _) => self.drop_identity(),
            _ => {
                let namespaces = state.namespaces.clone();
                let parsed = match self.operation(event, packet, &namespaces) {
                    Ok((channel, action)) => {
                        Ok(Operation::Channel(ChannelOperation::new(Reply::Frame(id), channel, action)))
                    }
                    Err(problem) => Err(Box::new(Invalid { id, channel: None, problem })),
                };
                self.submit_parsed(parsed);
            }
        }
    }

    fn operation(
        &self,
        event: &str,
        packet: &Packet,
        namespaces: &DefaultNamespaces,
    ) -> Result<(ChannelRef, ChannelAction), Problem> {
        let message = |(kind, payload)| JsonMessage::new(kind, payload, None::<&str>, None::<&str>, self.io.cx.config);
        let publish = |data: Option<&RawValue>| message(socketcluster::payload(data)).map(ChannelAction::Publish);
        let (name, action) = match event {
            "#subscribe" => {
                let name = packet.fields().channel.unwrap_or_default();
                // The client repeats its options when it reconnects, so a position could not advance.
                let options =
                    Options { since: Since::Now, echo: true, pull: true, omits_namespace: !name.contains(':') };
                (name, ChannelAction::Subscribe(options))
            }
            "#unsubscribe" => (packet.string().unwrap_or_default(), ChannelAction::Unsubscribe),
            "#publish" => {
                let fields = packet.fields();
                (fields.channel.unwrap_or_default(), publish(fields.data)?)
            }
            _ if event.starts_with('#') => return Err(malformed("The event is not supported.")),
            _ if packet.cid.is_some() => {
                let request = message((Kind::Text, socketcluster::request(packet.data())))?;
                return Ok((self.channel(event, &namespaces.procedures)?, ChannelAction::Request(request)));
            }
            _ => (event.to_owned(), publish(packet.data())?),
        };
        Ok((self.channel(&name, &namespaces.channels)?, action))
    }

    /// A name without `:` is in the given namespace, unless it is exactly the id of a channel that has no name.
    fn channel(&self, name: &str, namespace: &str) -> Result<ChannelRef, Problem> {
        let (config, catalogue) = (self.io.cx.config, self.io.broker.catalogue());
        let is_meant = |id: &ChannelId| {
            catalogue.get(*id).is_some()
                && catalogue.name_of(*id).is_none()
                && id.display(config.id_length).to_string() == name
        };
        match ChannelId::parse(name, config.id_length).filter(is_meant) {
            Some(id) => Ok(ChannelRef::Id(id)),
            None if name.contains(':') => parse_channel(name, config),
            None => parse_channel(&format!("{namespace}:{name}"), config),
        }
    }

    /// Responds to `#handshake` or `#authenticate`.
    fn respond_to_token(&mut self, id: &OperationId, result: Result<(), Problem>) {
        let Some(state) = &mut self.client.socketcluster else { return };
        let is_handshake = std::mem::replace(&mut state.handshake, Handshake::Complete) == Handshake::Started;
        let is_bad = result.as_ref().is_err_and(|problem| !problem.is_temporary());
        if let Err(problem) = &result {
            self.io.record_refusal(self.client.conn(), None, problem);
        }
        if is_bad {
            self.drop_identity();
        }
        let error = result.as_ref().err().map(token_error);
        let is_authenticated = self.client.principal.identity().is_some();
        let packet = match error {
            error if is_handshake => {
                let client = self.client.info.sender.client.to_string();
                let mut data =
                    json!({"id": client, "pingTimeout": PING_TIMEOUT_MS, "isAuthenticated": is_authenticated});
                if let Some(error) = error
                    && let Some(fields) = data.as_object_mut()
                {
                    fields.insert("authError".into(), error);
                }
                json!({"rid": id, "data": data})
            }
            Some(error) => json!({"rid": id, "error": error}),
            None => json!({"rid": id, "data": {"isAuthenticated": true, "authError": null}}),
        };
        if id.is_some() {
            self.send_packet(&packet);
        }
        if is_bad {
            self.send_packet(&json!({"event": "#removeAuthToken"}));
        }
    }

    /// The client's JWT has expired or was revoked.
    fn log_out(&mut self) {
        self.send_packet(&json!({"event": "#removeAuthToken"}));
        self.drop_identity();
    }

    /// Continues without the JWT, and ends the subscriptions that need it. That includes those which made its user present.
    fn drop_identity(&mut self) {
        if self.client.principal.identity().is_none() {
            return;
        }
        self.client.principal = std::mem::take(&mut self.client.principal).without_identity();
        let catalogue = self.io.broker.catalogue();
        let present = self
            .client
            .subscriptions
            .iter()
            .map(|subscription| subscription.channel)
            .filter(|id| catalogue.is(*id, |channel| channel.presence));
        for channel in present.collect::<Vec<_>>() {
            self.end_subscription(channel, CloseCode::TOKEN_OVER, "the user has logged out");
        }
        self.check_subscriptions(None, CloseCode::TOKEN_OVER, "the user has logged out");
        self.io.broker.unwatch_token(self.client.conn());
    }

    fn lacks_handshake(&self) -> bool {
        self.client.socketcluster.as_ref().is_some_and(|state| state.handshake == Handshake::Missing)
    }
}
