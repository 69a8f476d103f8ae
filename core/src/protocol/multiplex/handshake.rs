//! The start of a multiplexed connection, from its admission to its first operations.

use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;

use super::event::Event;
use super::opening::StreamRequest;
use super::operation::{ChannelAction, ChannelOperation, Reply};
use super::query::Listed;
use super::session::{Attempt, Client, Ending, Format, Session, TransportKind};
use super::{ID, Multiplex, socketcluster_state};
use crate::api::problem::Problem;
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{Admitted, Key, Sink, Tag};
use crate::codec::handshake;
use crate::protocol::admission::Handshake;
use crate::protocol::io::Io;
use crate::protocol::request::SHUTTING_DOWN;
use crate::protocol::tasks::Task;
use crate::transport::{ClientInfo, ClientOptions};
use crate::users::Principal;

/// What a request has asked for.
#[derive(Debug)]
pub(super) struct Requested {
    pub(super) format: &'static Format,
    /// The accept key and the subprotocol of a WebSocket.
    pub(super) upgrade: Option<([u8; 28], Option<String>)>,
    /// Browsers cannot see the status of a WebSocket handshake, so an invalid token is reported after it.
    pub(super) principal: Result<Principal, Problem>,
    pub(super) channels: Vec<Listed>,
    pub(super) heartbeat_events: bool,
    /// Whether a streaming response may start without the channels that have failed temporarily.
    pub(super) is_partial: bool,
    /// Whether the URL has `keys=strict`, an option for idempotency keys.
    pub(super) wants_strict_keys: bool,
    pub(super) socketcluster: Option<Box<socketcluster_state::State>>,
}

impl Requested {
    /// An anonymous client without channels or options.
    pub(super) fn new(format: &'static Format) -> Self {
        Requested {
            format,
            upgrade: None,
            principal: Ok(Principal::default()),
            channels: Vec::new(),
            heartbeat_events: false,
            is_partial: false,
            wants_strict_keys: false,
            socketcluster: None,
        }
    }
}

impl Multiplex {
    pub(super) fn admit(&mut self, io: &mut Io, from: IpAddr, handshake: Handshake<Requested>) {
        let subscribing = io.broker.connect(&mut io.cx, ID, ChannelId::NONE, from);
        if let Some((handshake, admitted)) = self.handshakes.begin(io, subscribing, handshake) {
            self.accept(io, handshake, admitted);
        }
    }

    pub(super) fn accept(&mut self, io: &mut Io, handshake: Handshake<Requested>, admitted: Admitted) {
        let Handshake { stream, event_source, options } = handshake;
        let Requested {
            format,
            upgrade,
            principal,
            channels,
            heartbeat_events,
            is_partial,
            wants_strict_keys,
            socketcluster,
        } = options;
        let conn = stream.conn();
        let from = admitted.request().from;
        let in_chunks = !stream.framing().http_1_0;
        let encoding = format.behavior.encoding(in_chunks);
        let (sender, _) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Direct { conn, encoding });
        let info = ClientInfo { adapter: ID, sender, from };
        let (principal, rejection) = principal.map_or_else(
            |problem| (Principal::default(), Some(problem)),
            |principal| (principal.for_many_channels(), None),
        );
        self.index.insert(Key::of(sender.client), conn);
        let raw = format.behavior.raw_input(&channels);
        let client = Client { raw, socketcluster, wants_strict_keys, ..Client::new(info, format, principal) };
        self.clients.insert(conn, Box::new(client));
        self.with_session(io, conn, |session| {
            session.watch_user();
            match upgrade {
                Some((accept, protocol)) => {
                    session.open_websocket(&accept, protocol.as_deref(), heartbeat_events, rejection)
                }
                None if format.transport == TransportKind::Socket => session.open_socket(),
                None => session
                    .begin_stream(StreamRequest { stream, event_source, heartbeat_events, is_partial }, &channels),
            }
            if !channels.is_empty() {
                session.io.spawn(Task::Adapter(Tag { adapter: ID, key: session.client.key() }));
                session.client.listed = channels.into();
            }
        });
    }
}

impl Session<'_, '_> {
    fn open_websocket(
        &mut self,
        accept: &[u8; 28],
        protocol: Option<&str>,
        heartbeat_events: bool,
        rejection: Option<Problem>,
    ) {
        let (conn, mut head) = (self.client.conn(), BytesMut::new());
        // Nothing is compressed, because subscribers could not share the result.
        handshake::encode_response(&mut head, accept, protocol, None, self.client.info.sender.client);
        self.io.transport.date().add_to_head(&mut head);
        self.io.transport.response_options().add_warnings_to_head(conn, &mut head);
        self.io.conns().send(conn, head.freeze());
        let is_anonymous = !self.client.is_accepted;
        let options = ClientOptions { heartbeat_events, sends_documents: true, is_anonymous, ..Default::default() };
        self.io.conns().start_client(conn, self.client.info, options);
        if let Some(problem) = rejection {
            return self.reject(&problem);
        }
        self.greet(self.io.cx.config.ping_interval.filter(|_| heartbeat_events), self.io.is_too_late(conn));
    }

    fn open_socket(&mut self) {
        let options =
            ClientOptions { heartbeat_events: true, sends_documents: true, is_anonymous: true, ..Default::default() };
        self.io.conns().start_raw(self.client.info, options);
        // A client that has closed its sending side already is still served.
        self.greet(None, self.io.cx.is_draining());
    }

    fn greet(&mut self, heartbeat: Option<Duration>, is_too_late: bool) {
        let hello = self.client.format.encode_event(&Event::Hello(self.client.hello(heartbeat)));
        if !hello.is_empty() {
            self.send_encoded(hello);
        }
        self.arm_timer();
        if is_too_late {
            let code = self.io.drain_close_code();
            self.io.record_close(self.client.info, code, SHUTTING_DOWN);
            self.end(Ending::Close(code, SHUTTING_DOWN));
        }
    }

    /// Subscribes to the channels that the URL lists.
    pub(super) fn subscribe_listed(&mut self) {
        let channels = std::mem::take(&mut self.client.listed);
        for (position, Listed { text, subscription, .. }) in channels.into_iter().enumerate() {
            let reply = if self.client.positions.is_some() { Reply::Position(position) } else { Reply::Frame(None) };
            match subscription {
                _ if self.ending.is_some() => return,
                Ok((channel, options)) => {
                    let action = ChannelAction::Subscribe(options);
                    let operation = ChannelOperation::new(reply, channel, action);
                    self.submit_on_channel(operation, Attempt::InTurn);
                }
                Err(problem) => self.fail(&reply, Some(&text), problem),
            }
        }
    }
}
