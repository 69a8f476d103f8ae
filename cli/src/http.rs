//! A minimal HTTP/1.1 client that uses one connection per request.
//!
//! Buffered responses are limited in size, and streamed responses in the length of each line. Control characters in a response
//! are escaped before they reach a terminal.

use std::time::Instant;

use serde_json::Value;
use smol::io::{AsyncReadExt, AsyncWriteExt};
use ureq_proto::BodyMode;
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{self, RecvResponseResult, SendRequestResult};
use ureq_proto::http::{Request, header};

use crate::channel::Channel;
use crate::failure::Failure;
use crate::limits::{BODY_BYTES_MAX, HEAD_BYTES_MAX, REQUEST_TIMEOUT, STREAM_LINE_BYTES_MAX};
use crate::node::{Node, within};
use crate::response::Response;
use crate::stderr::printable;
use crate::stream::Stream;

/// The size of the read buffer.
const READ_BYTES: usize = 16 << 10;

/// The content type of a binary message and of a backup.
pub(crate) const BYTES: &str = "application/octet-stream";
/// The content type of a body with one item per line.
pub(crate) const LINES: &str = "application/x-ndjson";

/// Formats a JSON field for a terminal. A missing or null field is shown as `-`.
pub(crate) fn field_text(object: &Value, field: &str) -> String {
    match object.get(field) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => printable(text).into_owned(),
        Some(other) => other.to_string(),
    }
}

/// An HTTP request to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    /// The HTTP method.
    pub(crate) method: &'a str,
    /// The path and query, relative to the node's base URL.
    pub(crate) path: &'a str,
    /// The channel whose token authorizes the request.
    pub(crate) channel: Option<&'a Channel>,
    /// The content type and the body.
    pub(crate) body: Option<(&'a str, &'a [u8])>,
    /// The idempotency key, by which the node recognizes a retry.
    pub(crate) key: Option<&'a str>,
}

/// A response whose head has been read and whose body is still arriving.
#[derive(Debug)]
pub(crate) struct Opened {
    /// The response without its body.
    head: Response,
    stream: Stream,
    /// The body's decoder, or `None` if the response has no body.
    body: Option<client::Call<RecvBody>>,
    /// Received bytes that have not been decoded yet.
    received: Vec<u8>,
    /// Decoded body bytes.
    content: Vec<u8>,
    /// The number of bytes of `content` that have been returned to the caller.
    taken: usize,
    /// Whether the connection has ended.
    ended: bool,
}

impl Node {
    /// The response to `GET /channels/{id}`, if it succeeds. A named channel requires its token for that.
    pub(crate) async fn describe_channel(&self, channel: &Channel) -> Option<Value> {
        let path = format!("/channels/{}", channel.id);
        let call = Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None };
        within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.call(call)).await.ok()?.success().ok()
    }

    /// Sends `GET /channels/{id}` with the channel's token alone.
    pub(crate) async fn check_token(&self, channel: &Channel) -> Result<Response, Failure> {
        let path = format!("/channels/{}", channel.id);
        self.read(Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None }, None).await
    }

    /// Sends a request with an optional JSON body, and waits up to [`REQUEST_TIMEOUT`] for the response.
    pub(crate) async fn request(&self, method: &str, path: &str, body: Option<&str>) -> Result<Response, Failure> {
        within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.exchange(method, path, body)).await
    }

    /// Like `request`, but the caller must apply a timeout.
    pub(crate) async fn exchange(&self, method: &str, path: &str, body: Option<&str>) -> Result<Response, Failure> {
        let body = body.map(|body| ("application/json", body.as_bytes()));
        self.call(Call { method, path, channel: None, body, key: None }).await
    }

    /// Sends a request that changes nothing, and retries it while the node is unavailable. Each attempt has [`REQUEST_TIMEOUT`].
    pub(crate) async fn read(&self, call: Call<'_>, auth: Option<&str>) -> Result<Response, Failure> {
        let start = Instant::now();
        loop {
            let response = within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.call_as(call, auth)).await?;
            if !response.wait_for_retry(start).await {
                return Ok(response);
            }
        }
    }

    /// Sends a request and reads the whole response. The caller must apply a timeout.
    pub(crate) async fn call(&self, call: Call<'_>) -> Result<Response, Failure> {
        self.call_as(call, self.auth()).await
    }

    async fn call_as(&self, call: Call<'_>, auth: Option<&str>) -> Result<Response, Failure> {
        let opened = self.begin_as(call, auth).await?;
        opened.whole().await.map_err(|why| self.invalid_http(&why))
    }

    /// Sends a request and returns once the response head has arrived. The caller must apply a timeout.
    pub(crate) async fn begin(&self, call: Call<'_>) -> Result<Opened, Failure> {
        self.begin_as(call, self.auth()).await
    }

    async fn begin_as(&self, call: Call<'_>, auth: Option<&str>) -> Result<Opened, Failure> {
        let mut stream = self.dial().await?;
        let unreachable = |error| self.unreachable(&error);
        stream.write_all(self.head_of(call, auth).as_bytes()).await.map_err(unreachable)?;
        if let Some((_, body)) = call.body {
            stream.write_all(body).await.map_err(unreachable)?;
        }
        stream.flush().await.map_err(unreachable)?;
        let (received, content) = (Vec::new(), Vec::new());
        let is_anonymous = auth.is_none() && call.channel.is_none_or(|channel| channel.token.is_empty());
        let head = Response { url: format!("{self}{}", call.path), is_anonymous, ..Response::default() };
        let mut opened = Opened { head, stream, body: None, received, content, taken: 0, ended: false };
        let mut decoder = call_awaiting_response().ok_or_else(|| Failure::refused("cannot start the HTTP client"))?;
        let head = loop {
            // An informational response is consumed without a result.
            let (used, head) =
                decoder.try_response(&opened.received, false).map_err(|error| self.invalid_http(&error.to_string()))?;
            opened.received.drain(..used);
            match head {
                Some(head) => break head,
                None if used > 0 => {}
                None if opened.received.len() > HEAD_BYTES_MAX => {
                    return Err(self.invalid_http("the headers are too long"));
                }
                None if opened.read().await.map_err(unreachable)? => {}
                None => return Err(self.unreachable(&"the connection closed before a response arrived")),
            }
        };
        let text = |name| head.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        opened.head.status = head.status().as_u16();
        opened.head.content_type = text(header::CONTENT_TYPE).unwrap_or_default();
        opened.head.location = text(header::LOCATION);
        if let Some(RecvResponseResult::RecvBody(body)) = decoder.proceed() {
            opened.body = Some(body);
        }
        Ok(opened)
    }

    fn invalid_http(&self, why: &str) -> Failure {
        Failure::refused(format!("invalid HTTP response from {self}: {why}"))
    }

    fn head_of(&self, call: Call<'_>, auth: Option<&str>) -> String {
        let (base, host, Call { method, path, .. }) = (self.base(), self.authority(), call);
        let mut head = format!("{method} {base}{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        let mut token = |field: &str, token: &str| head.push_str(&format!("{field}: Bearer {token}\r\n"));
        // The channel token occupies `Authorization`, so the API token goes in a second header that the node also reads.
        match (call.channel.filter(|channel| !channel.token.is_empty()), auth) {
            (Some(channel), Some(auth)) => {
                token("Authorization", &channel.token);
                token("Authentification", auth);
            }
            (Some(channel), None) => token("Authorization", &channel.token),
            (None, Some(auth)) => token("Authorization", auth),
            (None, None) => {}
        }
        if let Some((content_type, body)) = call.body {
            head.push_str(&format!("Content-Type: {content_type}\r\nContent-Length: {}\r\n", body.len()));
        }
        if let Some(key) = call.key {
            head.push_str(&format!("Idempotency-Key: {key}\r\n"));
        }
        head.push_str("\r\n");
        head
    }
}

/// Returns a decoder for the response to a request that the caller has encoded itself. `ureq-proto` decodes a response only after it has
/// written a request. A placeholder will do, because only the responses to `HEAD` and `CONNECT` are framed differently.
pub fn call_awaiting_response() -> Option<client::Call<RecvResponse>> {
    let mut call = client::Call::new(Request::get("http://localhost/").body(()).ok()?).ok()?.proceed();
    call.write(&mut [0; 128]).ok()?;
    match call.proceed().ok()?? {
        SendRequestResult::RecvResponse(call) => Some(call),
        SendRequestResult::Await100(_) | SendRequestResult::SendBody(_) => None,
    }
}

impl Opened {
    /// The response without its body.
    pub(crate) fn head(&self) -> &Response {
        &self.head
    }

    /// Reads from the socket once. Returns false if the connection has ended.
    async fn read(&mut self) -> std::io::Result<bool> {
        let mut piece = vec![0; READ_BYTES];
        let count = self.stream.read(&mut piece).await?;
        self.received.extend_from_slice(piece.get(..count).unwrap_or_default());
        self.ended = count == 0;
        Ok(!self.ended)
    }

    /// Discards the consumed content and decodes more of the body. Returns false at the end of the body.
    async fn more(&mut self) -> Result<bool, String> {
        self.content.drain(..std::mem::take(&mut self.taken));
        while let Some(body) = &mut self.body {
            let mut decoded = vec![0; self.received.len()];
            let (used, written) = body.read(&self.received, &mut decoded).map_err(|error| error.to_string())?;
            self.received.drain(..used);
            self.content.extend_from_slice(decoded.get(..written).unwrap_or_default());
            let is_complete = match body.body_mode() {
                BodyMode::CloseDelimited => self.ended,
                _ => body.can_proceed() || body.is_ended_chunked(),
            };
            if written > 0 || is_complete {
                return Ok(written > 0);
            } else if self.ended {
                return Err("the connection closed in the middle of the response".to_owned());
            } else if self.received.len() > HEAD_BYTES_MAX {
                return Err("a chunk header is too long".to_owned());
            }
            self.read().await.map_err(|error| error.to_string())?;
        }
        Ok(false)
    }

    /// Reads the rest of the response.
    ///
    /// # Errors
    /// Fails if the connection breaks, or the body is malformed or too large.
    pub(crate) async fn whole(mut self) -> Result<Response, String> {
        while self.more().await? {
            if self.content.len() > BODY_BYTES_MAX {
                return Err("the response body is too large".to_owned());
            }
        }
        Ok(Response { body: self.content, ..self.head })
    }

    /// The next bytes of the body, or `None` after its end.
    ///
    /// # Errors
    /// Fails if the connection breaks or the body is malformed.
    pub(crate) async fn part(&mut self) -> Result<Option<&[u8]>, String> {
        let has_more = self.more().await?;
        self.taken = self.content.len();
        Ok(has_more.then_some(&self.content))
    }

    /// Reads the next line of a streamed body, without its newline. Returns `None` at the end of the body.
    ///
    /// # Errors
    /// Fails if the connection breaks, the body is malformed or the line is too long.
    pub(crate) async fn line(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut looked_at = self.taken;
        loop {
            let rest = self.content.get(looked_at..).unwrap_or_default();
            if let Some(length) = rest.iter().position(|byte| *byte == b'\n') {
                let end = looked_at + length;
                let line = self.content.get(self.taken..end).unwrap_or_default().to_vec();
                self.taken = end + 1;
                return Ok(Some(line));
            }
            // This is relative to the start of the line, because `more` discards everything before it.
            looked_at = self.content.len() - self.taken;
            if looked_at > STREAM_LINE_BYTES_MAX {
                return Err("a line of the response is too long".to_owned());
            }
            if !self.more().await? {
                let line = std::mem::take(&mut self.content);
                return Ok((!line.is_empty()).then_some(line));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use wrs_core::config::Config;

    use super::*;
    use crate::arguments::Read;
    use crate::grammar::Grammar;

    /// Sends a request to a server that writes `text` in pieces of the given size, and then closes the connection.
    fn receive(text: &str, piece: usize) -> Result<(u16, String), Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("--url=http://{}", listener.local_addr().unwrap());
        let Ok(Read::Arguments(arguments)) = Grammar::PLAIN.read(&[url]) else { panic!() };
        let node = Node::of(&arguments, &Config::default()).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut tcp, _) = listener.accept().unwrap();
                tcp.set_nodelay(true).unwrap();
                BufReader::new(&tcp).lines().find(|line| line.as_ref().unwrap().is_empty());
                // The client may have refused the response already.
                let _ = text.as_bytes().chunks(piece).try_for_each(|piece| tcp.write_all(piece));
            });
            let response = smol::block_on(node.request("GET", "/", None))?;
            Ok((response.status, String::from_utf8(response.body).unwrap()))
        })
    }

    #[test]
    fn a_response_is_complete_only_with_its_last_byte() {
        for text in [
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello",
        ] {
            for piece in [1, 7, text.len()] {
                assert_eq!(receive(text, piece), Ok((200, "hello".to_owned())), "{piece}: {text}");
            }
            for end in 1..text.len() {
                assert!(receive(&text[..end], end).is_err(), "{end} of {text}");
            }
        }
        assert_eq!(receive("HTTP/1.0 503 No\r\n\r\nwait", 3), Ok((503, "wait".to_owned())));
        assert_eq!(receive("HTTP/1.1 204 Nothing\r\n\r\n", 99), Ok((204, String::new())));
    }

    #[test]
    fn oversized_and_malformed_responses_are_refused() {
        let (chunked, long) = ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", "y".repeat(2 * HEAD_BYTES_MAX));
        for (text, why) in [
            ("SSH-2.0-x\r\n\r\n", "invalid HTTP"),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", "content-length"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 99999999999999999999999\r\n\r\n", "content-length"),
            (&format!("{chunked}x\r\n"), "chunk"),
            (&format!("{chunked}2\r\nabc\r\n"), "chunk"),
            (&format!("HTTP/1.1 200 OK\r\nX: {long}"), "too long"),
            (&format!("{chunked}1;{long}"), "too long"),
        ] {
            let failure = format!("{:?}", receive(text, text.len()).unwrap_err());
            assert!(failure.contains(why), "{text:.80}: {failure}");
        }
    }
}
