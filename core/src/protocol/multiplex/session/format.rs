//! The interface between a [`Session`] and the protocol that its client speaks. `formats/` has the implementations.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::{Client, Session};
use crate::api::problem::{Problem, malformed};
use crate::auth::identity::Identity;
use crate::codec::encoding::Encoding;
use crate::codec::frame::CloseCode;
use crate::codec::message::Kind;
use crate::codec::object::{Label, Message};
use crate::model::name::ChannelName;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::Event;
use crate::protocol::multiplex::opening::Opening;
use crate::protocol::multiplex::operation::{self, OperationId, Parsed};
use crate::protocol::multiplex::output::{self, Piece};
use crate::protocol::multiplex::query::Listed;
use crate::protocol::multiplex::raw_input::RawInput;
use crate::settings::Config;

/// What carries a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum TransportKind {
    WebSocket,
    /// A streaming HTTP response. Its request lists the channels, and it ends with its last subscription.
    Response,
    /// A socket without HTTP.
    Socket,
}

/// A protocol of multiplexed connections. Each is a `static`, so that a connection holds one pointer and formats compare by address.
#[derive(Debug)]
pub(in super::super) struct Format {
    pub behavior: &'static dyn Behavior,
    pub transport: TransportKind,
    /// What lists of clients show instead of the name of the transport.
    pub listed_as: Option<&'static str>,
    /// The resource of a single channel whose rules in `WRS_AUTH_RESOURCES` apply to a subscription.
    pub resource: &'static str,
    /// The `Content-Type` of the response to `HEAD`.
    pub head_content_type: &'static str,
    /// Whether the client can publish.
    pub is_duplex: bool,
    /// Whether the broker writes messages directly to the connection. Otherwise the adapter encodes them.
    pub is_direct: bool,
    /// Whether every message and gap has an `id` with all cursors, from which the client resumes by itself.
    pub has_event_ids: bool,
    /// Whether subscribers receive presence lists and their changes.
    pub has_presence_events: bool,
    /// Whether the operation `token` also takes the API token.
    pub accepts_api_token: bool,
    /// Runs when the client's JWT expires or is revoked. Without it, the connection is closed.
    pub log_out: Option<fn(&mut Session)>,
}

impl Format {
    /// The usual properties on a transport.
    pub(crate) const fn new(transport: TransportKind, behavior: &'static dyn Behavior) -> Self {
        let is_response = matches!(transport, TransportKind::Response);
        Format {
            behavior,
            transport,
            listed_as: None,
            resource: if is_response { "/stream" } else { "/connect" },
            head_content_type: "application/x-ndjson",
            is_duplex: !is_response,
            is_direct: false,
            has_event_ids: false,
            has_presence_events: true,
            accepts_api_token: false,
            log_out: None,
        }
    }

    /// Returns no bytes if the protocol has no such event.
    pub(crate) fn encode_event(&self, event: &Event) -> Bytes {
        let mut out = BytesMut::new();
        self.behavior.put_event(&mut out, event);
        out.freeze()
    }

    /// Encodes the messages of a batch into one buffer. Each is a piece of its own if it needs an `id`.
    pub(crate) fn encode_messages<'m>(&self, channel: &str, messages: impl Iterator<Item = Message<'m>>) -> Vec<Piece> {
        let label = Label::new(channel);
        output::encode(messages, self.has_event_ids, |out, message| self.behavior.put_message(out, &label, message))
    }
}

impl Eq for Format {}

impl PartialEq for Format {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

/// What a client has sent in one WebSocket message.
#[expect(clippy::large_enum_variant, reason = "a box would cost every operation an allocation")]
pub(in super::super) enum Frame {
    Operation(Parsed),
    /// A payload that can only be parsed with the session, and the function that handles it.
    Unparsed(Vec<u8>, fn(&mut Session, &[u8])),
}

/// The code that differs between formats. The defaults are the protocol of `docs/connect.md`.
pub(in super::super) trait Behavior: Debug + Sync + RefUnwindSafe {
    /// The encoding of heartbeats and of chunks. Caches share output between formats with the same value.
    fn encoding(&self, in_chunks: bool) -> Encoding;

    /// Appends an event, or nothing if the protocol has no such event.
    fn put_event(&self, out: &mut BytesMut, event: &Event);

    /// Appends a message. It is not called for a direct format.
    fn put_message(&self, out: &mut BytesMut, channel: &Label, message: &Message) {
        message.put_line(out, Some(channel));
    }

    /// Appends a message for a wildcard subscription.
    fn put_matched(&self, out: &mut BytesMut, name: &ChannelName, pattern: &ChannelName, message: &Message) {
        message.put_matched_line(out, name.as_str(), pattern.as_str());
    }

    /// Appends the first events of a streaming response.
    fn put_opening(&self, out: &mut BytesMut, session: &mut Session, opening: &Opening) {
        self.put_event(out, &Event::Hello(session.client.hello(None)));
        for event in opening.events() {
            self.put_event(out, &event);
        }
    }

    /// Returns a parser if the client's operations arrive without WebSocket frames. `channels` are those of the URL.
    fn raw_input(&self, _channels: &[Listed]) -> Option<Box<RawInput>> {
        None
    }

    /// Parses a WebSocket message. `now` is the time since the Unix epoch.
    fn parse_frame(&self, kind: Kind, payload: &[u8], config: &Config, now: Duration) -> Frame {
        Frame::Operation(match kind {
            Kind::Text => operation::parse(payload, config, now),
            Kind::Binary => {
                let detail = "Send operations as text frames. Binary data takes \"type\":\"binary\" and Base64.";
                Err(malformed(detail).into())
            }
        })
    }

    /// Applies the result of verifying a JWT that the client has sent, and responds.
    fn on_token(&self, session: &mut Session, id: OperationId, result: Result<Arc<Identity>, Problem>) {
        session.accept_same_user(id, result);
    }

    /// The time until [`Behavior::on_timer`]. It is asked when the connection opens, and after each new JWT.
    fn timer_delay(&self, session: &Session) -> Option<Duration> {
        session.token_timer_delay()
    }

    fn on_timer(&self, session: &mut Session) {
        session.on_token_timer();
    }

    /// Tells the client why its connection ends, and closes it.
    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str);
}
