//! The URLs of SockJS, and the translation of a session into a WebSocket request.

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, StatusCode};
use serde_json::json;

use super::message_key::digest;
use super::problem::Problem;
use super::{Cors, Response, jsonp};
use crate::base::id::ChannelId;
use crate::codec::http::{FieldName, Fields, Query, RequestHead};
use crate::codec::message::document_bytes_max;
use crate::codec::sockjs::{BadFrame, MESSAGES_MAX, Receiver, burst_bytes_max, parse_messages};
use crate::settings::Config;

/// The parameters that the client adds to the base URL: a timestamp, the callback, and the id of the frame that posts a form.
const OWN_PARAMETERS: [&str; 3] = ["t", "c", "i"];
const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Greeting,
    Info,
    /// A WebSocket without SockJS's frames.
    RawWebSocket,
    WebSocket,
    Xhr,
    XhrStreaming,
    EventSource,
    Jsonp,
    XhrSend,
    JsonpSend,
    Unknown,
}

impl Resource {
    pub(crate) fn method(self) -> &'static str {
        let is_post = matches!(self, Resource::Xhr | Resource::XhrStreaming | Resource::XhrSend | Resource::JsonpSend);
        if is_post { "POST" } else { "GET" }
    }
}

/// A path below a base URL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route<'p> {
    /// `/channels/{channel}`, or empty for many channels.
    prefix: &'p str,
    session: &'p str,
    pub(crate) resource: Resource,
}

impl<'p> Route<'p> {
    pub(crate) fn parse(path: &'p str, allows_jsonp: bool) -> Option<Self> {
        let channel = path.strip_prefix("/channels/").map(|rest| rest.split('/').next().unwrap_or_default());
        let (prefix, rest) = path.split_at_checked(channel.map_or(0, |channel| "/channels/".len() + channel.len()))?;
        let rest = rest.strip_prefix("/sockjs").filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
        let (session, resource) = match rest.split('/').skip(1).take(4).collect::<Vec<_>>()[..] {
            [] => ("", Resource::Greeting),
            ["info"] => ("", Resource::Info),
            ["websocket"] => ("", Resource::RawWebSocket),
            [server, session, transport] if !server.contains('.') && !session.contains('.') => match transport {
                "websocket" => (session, Resource::WebSocket),
                "xhr" => (session, Resource::Xhr),
                "xhr_streaming" => (session, Resource::XhrStreaming),
                "eventsource" => (session, Resource::EventSource),
                "xhr_send" => (session, Resource::XhrSend),
                "jsonp" if allows_jsonp => (session, Resource::Jsonp),
                "jsonp_send" if allows_jsonp => (session, Resource::JsonpSend),
                _ => ("", Resource::Unknown),
            },
            _ => ("", Resource::Unknown),
        };
        Some(Route { prefix, session, resource })
    }

    /// How the request receives frames, if it does.
    pub(crate) fn receiver(self, query: Query<'_>) -> Result<Option<Receiver>, Problem> {
        Ok(Some(match self.resource {
            Resource::Xhr => Receiver::Xhr,
            Resource::XhrStreaming => Receiver::XhrStreaming,
            Resource::EventSource => Receiver::EventSource,
            Resource::Jsonp => Receiver::Jsonp(jsonp::callback(query, "c")?),
            _ => return Ok(None),
        }))
    }

    pub(crate) fn message_bytes_max(self, config: &Config) -> usize {
        if self.prefix.is_empty() { document_bytes_max(config.message_bytes_max) } else { config.message_bytes_max }
    }

    pub(crate) fn body_bytes_max(self, config: &Config) -> usize {
        match self.resource {
            Resource::XhrSend | Resource::JsonpSend => burst_bytes_max(config.message_bytes_max),
            _ => config.body_bytes_max,
        }
    }

    /// The error for a body that exceeds its limits.
    pub(crate) fn too_large(self, config: &Config) -> Problem {
        let limit = self.body_bytes_max(config);
        let detail = format!("The request is too large. The limits are {limit} bytes and {MESSAGES_MAX} messages.");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
    }

    /// The WebSocket URL that corresponds to the base URL.
    pub(crate) fn target(self, head: &RequestHead) -> String {
        let encode =
            |segment| percent_encoding::utf8_percent_encode(segment, percent_encoding::NON_ALPHANUMERIC).to_string();
        let prefix = self.prefix.split('/').map(encode).collect::<Vec<_>>().join("/");
        format!("{prefix}/connect?{}", head.target.query().without(&OWN_PARAMETERS))
    }

    /// The handshake of that WebSocket.
    pub(crate) fn handshake(self, head: &RequestHead) -> Vec<u8> {
        let mut text = format!("GET {} HTTP/1.1\r\nHost: {}\r\n", self.target(head), head.host()).into_bytes();
        if let Some(value) = head.headers.first(FieldName::Authorization) {
            text.extend([b"Authorization: ", value, b"\r\n"].concat());
        }
        text.extend(UPGRADE.as_bytes());
        text
    }

    /// The id of the session's inbox. It depends on the credentials, so a request with other ones does not find the session.
    pub(crate) fn inbox(self, head: &RequestHead) -> ChannelId {
        let authorization = head.headers.first(FieldName::Authorization).unwrap_or_default();
        let hash =
            digest(&[b"sockjs ", self.target(head).as_bytes(), b"\n", authorization, b"\n", self.session.as_bytes()]);
        ChannelId::of_hash(hash.to_le_bytes().first_chunk().copied().unwrap_or_default())
    }

    /// Reads the body of `xhr_send` or `jsonp_send`.
    pub(crate) fn messages(self, head: &RequestHead, body: &[u8], config: &Config) -> Result<Vec<String>, Problem> {
        let content_type = head.headers.first(FieldName::ContentType).unwrap_or_default();
        let is_form =
            self.resource == Resource::JsonpSend && content_type.starts_with(b"application/x-www-form-urlencoded");
        let field =
            is_form.then(|| Query::new(std::str::from_utf8(body).unwrap_or_default()).first("d").unwrap_or_default());
        let frame = field.as_deref().map_or(body, str::as_bytes);
        parse_messages(frame).map_err(|error| match error {
            BadFrame::NotAList => Problem::bad_request("The payload must be a JSON array of strings."),
            BadFrame::TooManyMessages => self.too_large(config),
        })
    }
}

/// The client sends credentials with every request, which browsers refuse with `Access-Control-Allow-Origin: *`.
pub(crate) fn with_credentials(cors: &Cors, head: &RequestHead) -> Cors {
    match (cors, head.headers.first(FieldName::Origin).map(HeaderValue::from_bytes)) {
        (Cors::Any, Some(Ok(origin))) => Cors::Origin(origin),
        _ => cors.clone(),
    }
}

/// A `file://` page has the origin `null`, to which no other route allows credentials. It needs them for `info` and `xhr_send`,
/// which respond at once. The client does not use the XHR receivers on such a page.
pub(crate) fn allow_null_origin(
    cors: &Cors,
    routed: Result<Option<Response>, Problem>,
) -> Result<Option<Response>, Problem> {
    const NAME: &str = "Access-Control-Allow-Credentials";
    if !matches!(cors, Cors::Origin(origin) if origin == "null") {
        return routed;
    }
    let mut response = routed.map_err(|problem| problem.with(NAME, "true"))?;
    if let Some(response) = &mut response {
        response.fields.push((NAME, "true".into()));
    }
    Ok(response)
}

pub(crate) fn text(text: &'static str) -> Response {
    Response::uncached("text/plain; charset=UTF-8", Bytes::from_static(text.as_bytes()))
}

pub(crate) fn info(entropy: u32) -> Response {
    let info = json!({"websocket": true, "origins": ["*:*"], "cookie_needed": false, "entropy": entropy});
    Response::json(StatusCode::OK, BytesMut::from(info.to_string().as_str()))
}
