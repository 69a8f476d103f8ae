//! A WebSocket connection to a channel: the handshake, receiving and closing.

use std::fmt;
use std::time::Instant;

use async_tungstenite::tungstenite::client::IntoClientRequest;
use async_tungstenite::tungstenite::http::HeaderValue;
use async_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use async_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketConfig};
use async_tungstenite::tungstenite::{Bytes, Error, Message, Utf8Bytes};
use async_tungstenite::{WebSocketStream, client_async_with_config};
use smol::stream::{Stream as MessageStream, StreamExt};

use crate::channel::Channel;
use crate::failure::Failure;
use crate::limits::{CONNECT_TIMEOUT, MESSAGE_BYTES_MAX};
use crate::node::{Node, within};
use crate::response::Response;
use crate::stream::Stream;

/// The size of a connection's read buffer. It is small because `bench` opens thousands of connections.
const READ_BYTES: usize = 16 << 10;
/// The number of bytes that are buffered before a write, unless they are flushed earlier.
const WRITE_BYTES: usize = 64 << 10;

/// The close code after the last message of a closed stream.
const STREAM_CLOSED: u16 = 4410;

/// A connection to a channel.
pub(crate) type Socket = WebSocketStream<Stream>;

/// A client's role on a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    /// The client sends and receives, subject to the channel's connection options.
    Whole,
    /// The client receives neither its own messages nor work from other clients.
    Sender,
}

/// A received data message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Received {
    /// A text message.
    Text(Utf8Bytes),
    /// A binary message.
    Binary(Bytes),
}

/// How a connection ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// The node closed it with a code and a reason.
    Closed(u16, String),
    /// The connection broke without a close code.
    Broken(String),
    /// The node refused a reconnect, for this reason.
    Refused(String),
}

impl End {
    /// Whether the connection was closed normally, with code 1000.
    pub(crate) fn is_normal(&self) -> bool {
        matches!(self, End::Closed(1000, _))
    }

    /// Whether a subscriber has succeeded: the connection ended normally, or the stream is complete.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_normal() || matches!(self, End::Closed(STREAM_CLOSED, _))
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // This code has several causes, and only the reason distinguishes them.
            End::Closed(1012, reason) if !reason.is_empty() => {
                write!(f, "the node closed the connection with 1012: {reason}")
            }
            End::Closed(code, reason) => {
                let meaning = meaning(*code);
                write!(f, "the node closed the connection with {code}: {meaning}")?;
                if reason.is_empty() || reason == meaning { Ok(()) } else { write!(f, " ({reason})") }
            }
            End::Broken(why) => write!(f, "connection lost: {why}"),
            End::Refused(why) => write!(f, "{why}"),
        }
    }
}

impl From<End> for Failure {
    fn from(end: End) -> Failure {
        Failure::refused(end.to_string())
    }
}

impl From<Option<CloseFrame>> for End {
    fn from(frame: Option<CloseFrame>) -> End {
        match frame {
            Some(CloseFrame { code, reason }) => End::Closed(code.into(), reason.as_str().to_owned()),
            None => End::Closed(1005, String::new()),
        }
    }
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        End::Broken(error.to_string())
    }
}

/// Describes a close code of RFC 6455 section 7.4.1, or one of the relay's own.
fn meaning(code: u16) -> &'static str {
    match code {
        1000 => "normal closure",
        1001 => "the node is shutting down",
        1002 => "WebSocket protocol error",
        1005 => "no close code",
        1007 => "text message is not valid UTF-8",
        1008 => "ping timeout",
        1009 => "message too large",
        1011 => "internal server error",
        1012 => "the server asked for a reconnect",
        1013 => "reading too slowly",
        4401 => "token revoked or expired",
        4404 => "channel deleted",
        4408 => "channel timed out",
        STREAM_CLOSED => "stream closed",
        _ => "unknown close code",
    }
}

impl Node {
    /// Connects to a channel, within [`CONNECT_TIMEOUT`] for the connection and for the handshake.
    ///
    /// # Errors
    /// Fails if the node is unreachable or refuses the client, and with [`Failure::Barred`] if WebSockets are blocked.
    pub(crate) async fn join(&self, channel: &Channel, part: Part) -> Result<Socket, Failure> {
        self.enter(channel, part).await.map(|(socket, _)| socket)
    }

    /// Like `join`, and also returns whether the node counts the connection as a client. It does not if the token is send-only.
    pub(crate) async fn enter(&self, channel: &Channel, part: Part) -> Result<(Socket, bool), Failure> {
        let query = match part {
            Part::Whole => channel.options.join("&"),
            Part::Sender => "echo=false&pull=false".to_owned(),
        };
        let separator = if query.is_empty() { "" } else { "?" };
        let (socket, permissions) =
            self.upgrade(&format!("/channels/{}/connect{separator}{query}", channel.id), channel).await?;
        match permissions.as_ref().map(HeaderValue::as_bytes) {
            Some(b"receive") if matches!(part, Part::Sender) => {
                Err(Failure::refused("this token is receive-only and cannot publish"))
            }
            permissions => Ok((socket, permissions != Some(b"send"))),
        }
    }

    /// Opens `/connect` with the channel's token.
    pub(crate) async fn open_multiplexed(&self, channel: &Channel) -> Result<Socket, Failure> {
        self.upgrade("/connect", channel).await.map(|(socket, _)| socket)
    }

    /// Opens a WebSocket, and retries while the node is unavailable. Also returns the header with the token's permissions.
    async fn upgrade(&self, path: &str, channel: &Channel) -> Result<(Socket, Option<HeaderValue>), Failure> {
        let start = Instant::now();
        loop {
            let handshake = self.handshake(self.dial().await?, path, channel);
            let handshake =
                within(CONNECT_TIMEOUT, &format!("the handshake with {self}"), async { Ok(handshake.await) }).await;
            match handshake.map_err(Failure::barred)?? {
                Ok(upgraded) => return Ok(upgraded),
                Err(response) if response.wait_for_retry(start).await => {}
                Err(response) => return Err(refusal(&response)),
            }
        }
    }

    /// The inner error is the response with which the handshake was refused.
    async fn handshake(
        &self,
        stream: Stream,
        path: &str,
        channel: &Channel,
    ) -> Result<Result<(Socket, Option<HeaderValue>), Response>, Failure> {
        let url = format!("ws://{}{}{path}", self.authority(), self.base());
        let mut request = url.into_client_request().map_err(|error| self.unreachable(&error))?;
        let bearer = |token: &str| -> Result<HeaderValue, Failure> {
            let mut value = HeaderValue::try_from(format!("Bearer {token}").into_bytes())
                .map_err(|_| Failure::usage("the token contains characters that are not allowed in an HTTP header"))?;
            value.set_sensitive(true);
            Ok(value)
        };
        // The channel token occupies `Authorization`, so the API token goes in a second header that the node also reads.
        if !channel.token.is_empty() {
            request.headers_mut().insert("Authorization", bearer(&channel.token)?);
        }
        if let Some(token) = self.auth() {
            request.headers_mut().insert("Authentification", bearer(token)?);
        }
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .write_buffer_size(WRITE_BYTES)
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        match client_async_with_config(request, stream, Some(config)).await {
            Ok((socket, response)) => Ok(Ok((socket, response.headers().get("WRS-May").cloned()))),
            Err(Error::Http(response)) => {
                let header =
                    |name| Some(String::from_utf8_lossy(response.headers().get(name)?.as_bytes()).into_owned());
                Ok(Err(Response {
                    status: response.status().as_u16(),
                    content_type: header("Content-Type").unwrap_or_default(),
                    location: header("Location"),
                    body: response.into_body().unwrap_or_default(),
                    url: format!("{self}{path}"),
                    is_anonymous: channel.token.is_empty() && self.auth().is_none(),
                }))
            }
            Err(error) => Err(self.unreachable(&error).barred()),
        }
    }
}

/// Interprets a failed handshake as a refusal by the node, or as a proxy that blocks WebSockets. The node's reason is available
/// only if the body arrived together with the head.
fn refusal(response: &Response) -> Failure {
    let status = response.status;
    if status == 426 {
        // The node received a plain request, so a proxy has removed the upgrade headers.
        return response.refusal().barred();
    }
    if response.is_of_node() {
        return response.refusal();
    }
    let meaning = match status {
        401 => ": missing or invalid token",
        404 => ": no such channel",
        429 => ": the client limit of the channel or of this IP address is reached",
        _ => "",
    };
    let is_cut_off = response.has_type("application/problem+json")
        && serde_json::from_slice::<serde_json::Value>(&response.body).is_err_and(|error| error.is_eof());
    let failure =
        if is_cut_off { Failure::refused(format!("the node returned {status}{meaning}")) } else { response.foreign() };
    // A plain request would get these statuses too.
    if matches!(status, 401 | 404 | 429) { failure } else { failure.barred() }
}

/// Receives the next data message, and responds to pings while it waits.
///
/// # Errors
/// The connection ended.
pub(crate) async fn receive(
    socket: &mut (impl MessageStream<Item = Result<Message, Error>> + Unpin),
) -> Result<Received, End> {
    while let Some(message) = socket.next().await {
        match message? {
            Message::Text(text) => return Ok(Received::Text(text)),
            Message::Binary(bytes) => return Ok(Received::Binary(bytes)),
            Message::Close(frame) => {
                // Further reads send our half of the closing handshake. Their result does not matter.
                let rest = async {
                    while let Some(Ok(_)) = socket.next().await {}
                    Ok(())
                };
                let _ = within(CONNECT_TIMEOUT, "closing", rest).await;
                return Err(End::from(frame));
            }
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
        }
    }
    Err(End::Broken("no close code was received".to_owned()))
}

/// Runs `work` while reading and discarding messages, so that pings get a response.
///
/// # Errors
/// Fails if `work` fails or the connection ends.
pub(crate) async fn meanwhile<T>(
    socket: &mut (impl MessageStream<Item = Result<Message, Error>> + Unpin),
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let reading = async {
        loop {
            receive(socket).await?;
        }
    };
    smol::future::or(work, reading).await
}

/// A close frame with code 1000.
pub(crate) fn normal_close() -> Message {
    Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() }))
}

/// Performs the closing handshake (RFC 6455 section 7). On success, the node has received everything that was sent.
///
/// # Errors
/// Fails if the connection ends abnormally, or the node does not respond within [`CONNECT_TIMEOUT`].
pub(crate) async fn close(socket: Socket) -> Result<(), Failure> {
    close_with(socket, drop).await
}

/// Like [`close`], and passes the messages that still arrive to `on_message`.
pub(crate) async fn close_with(mut socket: Socket, mut on_message: impl FnMut(Received)) -> Result<(), Failure> {
    let closing = async {
        socket.send(normal_close()).await.map_err(End::from)?;
        loop {
            match receive(&mut socket).await {
                Ok(message) => on_message(message),
                Err(end) if end.is_normal() => return Ok(()),
                Err(end) => return Err(end.into()),
            }
        }
    };
    within(CONNECT_TIMEOUT, "closing", closing).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_close_code_has_a_meaning() {
        for code in [1000, 1001, 1002, 1007, 1008, 1009, 1011, 1012, 1013, 4401, 4404, 4408, 4410] {
            assert!(!meaning(code).contains("unknown"), "{code}");
        }
        let end = End::Closed(4404, "gone".into());
        assert_eq!(end.to_string(), "the node closed the connection with 4404: channel deleted (gone)");
        let end = End::Closed(1001, "the node is shutting down".into());
        assert_eq!(end.to_string(), "the node closed the connection with 1001: the node is shutting down");
        let restart = End::Closed(1012, "the node is shutting down".into());
        assert_eq!(restart.to_string(), "the node closed the connection with 1012: the node is shutting down");
        assert!(!end.is_normal() && End::Closed(1000, String::new()).is_normal());
    }

    #[test]
    fn a_refused_handshake_is_reported_with_the_nodes_message_or_a_default() {
        let failure_for = |content_type: &str, body: &[u8]| {
            let (content_type, url) = (content_type.to_owned(), "http://h:80/a".to_owned());
            refusal(&Response { status: 401, body: body.to_vec(), content_type, url, ..Response::default() })
        };
        let (json, problem) = ("application/problem+json", br#"{"detail":"Wrong token.","message":"Wrong token."}"#);
        assert_eq!(failure_for(json, problem), Failure::refused("the node returned 401: Wrong token."));
        assert_eq!(failure_for(json, b"{\"deta"), Failure::refused("the node returned 401: missing or invalid token"));
        let foreign = Failure::refused("the response 401 for http://h:80/a is not from wrs");
        assert_eq!(failure_for("text/html", b""), foreign);
    }

    #[test]
    fn a_proxy_that_blocks_websockets_is_distinguished_from_a_node_that_refuses() {
        let failure_for =
            |status, body: &[u8]| refusal(&Response { status, body: body.to_vec(), ..Response::default() });
        for (status, body) in
            [(403, &b"<html>"[..]), (502, b""), (400, br#"{"error":"no"}"#), (426, br#"{"detail":"x"}"#)]
        {
            assert!(matches!(failure_for(status, body), Failure::Barred(_)), "{status}");
        }
        assert_eq!(
            failure_for(503, br#"{"detail":"It drains.","message":"It drains."}"#),
            Failure::refused("the node returned 503: It drains.")
        );
    }
}
