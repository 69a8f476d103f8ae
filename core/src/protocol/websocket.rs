//! `GET /channels/{id}/connect`: one WebSocket per channel, on which every message is one of the channel's.

use std::sync::Arc;

use bytes::BytesMut;

use super::adapter::{Adapter, NodeEvent};
use super::admission::{Handshake, Handshakes};
use super::io::{AdapterTimer, Io};
use super::request::{HttpRequest, SHUTTING_DOWN, channel};
use super::{frames, streaming};
use crate::api::problem::Problem;
use crate::auth::account::Standing;
use crate::auth::grant::Grant;
use crate::auth::tokens::Permissions;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Admitted, Key, Notification, Sink};
use crate::broker::router::NewMessage;
use crate::codec::encoding::Encoding;
use crate::codec::events::NoteFields;
use crate::codec::frame::CloseCode;
use crate::codec::handshake;
use crate::codec::handshake::DeflateParameters;
use crate::codec::meta::MetaRef;
use crate::transport::websocket::{Incoming, Interrupt};
use crate::transport::{ClientInfo, ClientOptions};

pub(super) const ID: AdapterId = AdapterId(0);

/// The subprotocol whose messages are prefixed with their cursors.
const CURSOR_PROTOCOL: &str = "wrs.cursor";

/// What was negotiated.
#[derive(Debug)]
struct Negotiated {
    accept: [u8; 28],
    protocol: Option<String>,
    deflate: Option<DeflateParameters>,
}

#[derive(Debug)]
pub(super) struct WebSockets {
    handshakes: Handshakes<Negotiated>,
}

impl WebSockets {
    pub(super) fn new() -> Self {
        WebSockets { handshakes: Handshakes::new(ID) }
    }

    /// Checks the handshake in the documented order, and asks for a subscription.
    pub(super) fn connect(&mut self, io: &mut Io, request: &HttpRequest, grant: Grant) -> Result<(), Problem> {
        let upgrade = request.upgrade(io.cx.config)?;
        let protocol = handshake::choose_subprotocol(&upgrade.subprotocols).map(str::to_owned);
        // Messages with cursors are not compressed, because subscribers could not share the result.
        let deflate = upgrade.deflate.filter(|_| protocol.as_deref() != Some(CURSOR_PROTOCOL));
        request.check_new_client(&io.cx)?;
        let subscription = request.subscription(io, grant, false)?;
        let subscribing = io.broker.subscribe(&mut io.cx, ID, subscription).ok_or_else(Problem::no_channel)?;
        let options = Negotiated { accept: upgrade.accept, protocol, deflate };
        if let Some((handshake, admitted)) =
            self.handshakes.begin(io, subscribing, Handshake { stream: request.stream, event_source: None, options })
        {
            self.accept(io, handshake, admitted);
        }
        Ok(())
    }

    fn accept(&mut self, io: &mut Io, handshake: Handshake<Negotiated>, admitted: Admitted) {
        let conn = handshake.stream.conn();
        let Negotiated { accept, protocol, deflate } = handshake.options;
        let from = admitted.request().from;
        let permissions = admitted.request().grant.permissions();
        let start = admitted.start();
        let encoding = match protocol.as_deref() {
            Some(CURSOR_PROTOCOL) => Encoding::Numbered,
            _ => deflate.map_or(Encoding::Frames, |framing| Encoding::Deflated(framing.window)),
        };
        let mut head = BytesMut::new();
        handshake::encode_response(&mut head, &accept, protocol.as_deref(), deflate, admitted.client());
        io.transport.date().add_to_head(&mut head);
        io.transport.response_options().add_warnings_to_head(conn, &mut head);
        if permissions != Permissions::ALL {
            add_headers(&mut head, &format!("WRS-May: {}", permissions.words().join(", ")));
        }
        if let Some((cursor, resume)) = start {
            add_headers(&mut head, &format!("WRS-Cursor: {cursor}\r\nWRS-Resume: {}", resume.as_str()));
        }
        io.conns().send(conn, head.freeze());
        if encoding != Encoding::Frames {
            let has_history = !permissions.receive
                && channel(io.broker, admitted.request().grant.channel())
                    .is_ok_and(|channel| channel.history.is_some());
            let fields = NoteFields { has_history, heartbeat: io.cx.config.ping_interval, ..NoteFields::default() };
            streaming::send_open(io, conn, encoding, (!has_history).then_some(&admitted), fields);
        }
        let (sender, replay) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Direct { conn, encoding });
        let client = ClientInfo { adapter: ID, sender, from };
        io.conns().start_client(
            conn,
            client,
            ClientOptions { inflates: deflate.is_some(), only: permissions.only(), ..Default::default() },
        );
        if let Some(replay) = replay {
            io.replay(&replay);
        }
        if io.is_too_late(conn) {
            self.close(io, client, io.drain_close_code(), SHUTTING_DOWN);
        }
    }
}

/// Inserts header lines before the empty line that ends a head.
fn add_headers(head: &mut BytesMut, lines: &str) {
    head.truncate(head.len().saturating_sub(2));
    head.extend_from_slice(lines.as_bytes());
    head.extend_from_slice(b"\r\n\r\n");
}

/// Like [`WebSockets::on_data`], for a client with a JWT. Its messages carry its user.
#[inline(never)]
fn publish_as_user(io: &mut Io, conn: ConnId, user: Arc<str>, bytes: &mut [u8]) -> usize {
    let (mut incoming, meta) = (Incoming::new(bytes), MetaRef { user: Some(&user), name: None });
    let standing = if io.broker.rests_on_jwt(conn) { Standing::User(&user) } else { Standing::Trusted };
    let interrupt = loop {
        let Io { cx, broker, transport, .. } = io;
        let Some(mut reader) = transport.reader(cx.config, conn) else { return incoming.length() };
        let result = reader.next(cx.now, &mut incoming, |message| {
            let new = NewMessage { kind: message.kind, payload: &message.payload, meta };
            broker.publish_message(cx, message.sender, (message.only, standing), new)
        });
        match result {
            Ok(_) => {}
            Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
            Err(interrupt) => break interrupt,
        }
    };
    frames::end_read(io, conn, &incoming, interrupt, |io, client, code| io.release_client(client, Some(code)))
}

impl Adapter for WebSockets {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, notification) {
            self.accept(io, handshake, admitted);
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        if let AdapterTimer::Handshake(key) = timer {
            self.handshakes.on_timer(io, key);
        }
    }

    /// The hot path.
    #[inline]
    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        if let Some(identity) = io.broker.identity_of(conn) {
            return publish_as_user(io, conn, identity.user().clone(), bytes);
        }
        let mut incoming = Incoming::new(bytes);
        let interrupt = loop {
            let Io { cx, broker, transport, .. } = io;
            let Some(mut reader) = transport.reader(cx.config, conn) else { return incoming.length() };
            let interrupt = loop {
                match reader.next(cx.now, &mut incoming, |message| {
                    broker.publish(cx, message.sender, message.only, message.kind, message.payload)
                }) {
                    Ok(true) if reader.is_unlimited() && !incoming.is_empty() => {
                        broker.publish_more(cx, |bytes_max| reader.next_plain(&mut incoming, bytes_max))
                    }
                    Ok(_) => {}
                    Err(interrupt) => break interrupt,
                }
            };
            let Interrupt::Ping(payload) = interrupt else { break interrupt };
            frames::send_pong(io, conn, &payload);
        };
        frames::end_read(io, conn, &incoming, interrupt, |io, client, code| io.release_client(client, Some(code)))
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        io.release_client(client, Some(code));
        io.conns().close_websocket(client.sender.conn, code, reason, false);
    }
}
