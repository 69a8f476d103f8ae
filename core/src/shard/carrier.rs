//! What carries messages between a client and its shard.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use http::StatusCode;

use crate::auth::tokens::May;
use crate::base::cursor::{Cursor, Resume};
use crate::base::id::{ChannelId, ClientId};
use crate::broker::encoding::Form;
use crate::rest::Cors;
use crate::wire::handshake::{self, DeflateTerms};
use crate::wire::http::{Date, Dated, ResponseHead, Terms};

/// The subprotocol whose messages begin with their cursors.
pub(super) const NUMBERED: &str = "wrs.cursor";
/// Browsers connect again to an event stream after a time in this range, in milliseconds. Each is given its own, so that those of a
/// node that has ended do not come back together.
const RETRY_MILLIS: (u64, u64) = (2_000, 10_000);

/// How long a browser shall wait before it connects again, from random bits.
pub(super) fn retry_millis(bits: u64) -> u64 {
    RETRY_MILLIS.0 + bits % (RETRY_MILLIS.1 - RETRY_MILLIS.0 + 1)
}

/// The connection that a client has asked for, until it has its seat.
#[derive(Debug)]
pub(super) enum Carrier {
    /// A WebSocket.
    Socket {
        /// What the client's key has to be answered with.
        accept: [u8; 28],
        /// The subprotocol that is confirmed.
        protocol: Option<String>,
        /// What was agreed on about compression, if anything.
        deflate: Option<DeflateTerms>,
    },
    /// The body of an answer that has no end.
    Stream {
        /// Events or lines.
        form: Form,
        /// Whether signs of life are events.
        beats: bool,
    },
    /// The answer to a request that takes one message, and waits for it for so long.
    Once(Duration),
    /// The WebSocket of a client that speaks with the node itself, as Pusher's clients do.
    Speaker {
        /// What the client's key has to be answered with.
        accept: [u8; 28],
        /// Of which application it is, or that it is of none.
        app: Option<usize>,
    },
    /// The first request of a session of Pusher's HTTP fallback. The session becomes the client.
    Fallback(FallbackRequest),
}

/// A request to `…/xhr` or `…/xhr_streaming` of Pusher's HTTP fallback.
#[derive(Clone, Copy, Debug)]
pub(super) struct FallbackRequest {
    /// The index of its app.
    pub(super) app: usize,
    /// The channel through which its session is reached.
    pub(super) inbox: ChannelId,
    /// Whether the response is a stream.
    pub(super) streams: bool,
}

/// What begins with the WebSocket of a client of Pusher's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Begins {
    /// The index of its app, if the key is known.
    pub(super) app: Option<usize>,
}

/// How a client begins, as the head of its answer says it.
pub(super) struct Greeting<'g> {
    pub(super) client: ClientId,
    pub(super) terms: Terms,
    pub(super) date: &'g Date,
    pub(super) cors: &'g Cors,
    /// What its token allows.
    pub(super) may: May,
    /// Where its channel has a history: the place before the first message that follows, and how that goes on from where the client was.
    pub(super) at: Option<(Cursor, Resume)>,
}

impl Carrier {
    /// How messages are written on it.
    pub(super) fn form(&self) -> Form {
        match self {
            Carrier::Socket { protocol: Some(protocol), .. } if protocol == NUMBERED => Form::Numbered,
            Carrier::Socket { deflate, .. } => deflate.map_or(Form::Frames, |terms| Form::Deflated(terms.window)),
            Carrier::Stream { form, .. } => *form,
            Carrier::Once(_) | Carrier::Fallback(_) => Form::Held,
            Carrier::Speaker { .. } => Form::Frames,
        }
    }

    /// What begins with it for a client of Pusher's.
    pub(super) fn begins(&self) -> Option<Begins> {
        match self {
            Carrier::Speaker { app, .. } => Some(Begins { app: *app }),
            _ => None,
        }
    }

    /// Whether what the client sends on it may be compressed.
    pub(super) fn inflates(&self) -> bool {
        matches!(self, Carrier::Socket { deflate: Some(_), .. })
    }

    /// Writes the head of the answer that opens it.
    pub(super) fn open(&self, out: &mut BytesMut, greeting: &Greeting<'_>) {
        match self {
            Carrier::Socket { accept, protocol, deflate } => {
                handshake::encode_response(out, accept, protocol.as_deref(), *deflate, greeting.client);
                greeting.date.add_to_head(out);
                if greeting.may != May::ALL {
                    out.truncate(out.len().saturating_sub(2));
                    out.put_slice(format!("WRS-May: {}\r\n\r\n", greeting.may.words().join(", ")).as_bytes());
                }
                if let Some((cursor, resume)) = greeting.at {
                    // In front of the empty line.
                    out.truncate(out.len().saturating_sub(2));
                    let fields = format!("WRS-Cursor: {cursor}\r\nWRS-Resume: {}\r\n\r\n", resume.as_str());
                    out.put_slice(fields.as_bytes());
                }
            }
            Carrier::Stream { .. } => open_stream(out, self.form(), greeting),
            // It is answered when there is a message.
            Carrier::Once(_) | Carrier::Fallback(_) => {}
            Carrier::Speaker { accept, .. } => {
                handshake::encode_response(out, accept, None, None, greeting.client);
                greeting.date.add_to_head(out);
            }
        }
    }
}

/// Writes the head of an answer whose body ends with the connection.
fn open_stream(out: &mut BytesMut, form: Form, greeting: &Greeting<'_>) {
    let terms = Dated { terms: greeting.terms, date: greeting.date };
    let content_type = match form {
        Form::Lines { .. } => "application/x-ndjson; charset=utf-8",
        Form::Quoted { .. } => "application/javascript; charset=utf-8",
        _ => "text/event-stream; charset=utf-8",
    };
    let mut head = ResponseHead::begin(out, terms, StatusCode::OK)
        .header("Content-Type", content_type)
        .header("Cache-Control", "no-store, no-transform")
        // nginx passes on what it gets at once.
        .header("X-Accel-Buffering", "no")
        .header("WRS-Client-Id", &greeting.client.to_string())
        .header("WRS-Resume", greeting.at.map_or(Resume::New, |(_, resume)| resume).as_str());
    if let Some((cursor, _)) = greeting.at {
        head = head.header("WRS-Cursor", &cursor.to_string());
    }
    greeting.cors.put(head).endless(form.is_in_chunks());
}
