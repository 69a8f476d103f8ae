//! A minimal HTTP/1.1 client that uses one connection per request.
//!
//! Buffered responses are limited in size, and streamed responses in the length of each line. Control characters in a response
//! are escaped before they reach a terminal.

use std::time::Instant;

use serde_json::Value;
use smol::io::{AsyncReadExt, AsyncWriteExt};

use crate::channel::Channel;
use crate::failure::Failure;
use crate::framing::{Body, take_full_head};
use crate::limits::{BODY_BYTES_MAX, REQUEST_TIMEOUT, STREAM_LINE_BYTES_MAX};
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
pub fn field_text(object: &Value, member: &str) -> String {
    match object.get(member) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => printable(text).into_owned(),
        Some(other) => other.to_string(),
    }
}

/// An HTTP request to a node.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// The path and query, relative to the node's base URL.
    pub path: &'a str,
    /// The channel whose token authorizes the request.
    pub channel: Option<&'a Channel>,
    /// The content type and the body.
    pub body: Option<(&'a str, &'a [u8])>,
    /// The idempotency key, by which the node recognizes a retry.
    pub key: Option<&'a str>,
}

/// A response whose head has been read and whose body is still arriving.
#[derive(Debug)]
pub struct Opened {
    /// The response without its body.
    head: Response,
    stream: Stream,
    /// The state of the body's decoder.
    body: Body,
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
    pub async fn shown(&self, channel: &Channel) -> Option<Value> {
        let path = format!("/channels/{}", channel.id);
        let call = Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None };
        within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.call(call)).await.ok()?.success().ok()
    }

    /// Sends `GET /channels/{id}` with the channel's token alone.
    pub async fn check_token(&self, channel: &Channel) -> Result<Response, Failure> {
        let path = format!("/channels/{}", channel.id);
        self.read(Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None }, None).await
    }

    /// Sends a request with an optional JSON body, and waits up to [`REQUEST_TIMEOUT`] for the response.
    pub async fn ask(&self, method: &str, path: &str, body: Option<&str>) -> Result<Response, Failure> {
        within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.exchange(method, path, body)).await
    }

    /// Like `ask`, but the caller must apply a timeout.
    pub async fn exchange(&self, method: &str, path: &str, body: Option<&str>) -> Result<Response, Failure> {
        let body = body.map(|body| ("application/json", body.as_bytes()));
        self.call(Call { method, path, channel: None, body, key: None }).await
    }

    /// Sends a request that changes nothing, and retries it while the node is unavailable. Each attempt has [`REQUEST_TIMEOUT`].
    pub async fn read(&self, call: Call<'_>, auth: Option<&str>) -> Result<Response, Failure> {
        let start = Instant::now();
        loop {
            let response = within(REQUEST_TIMEOUT, &format!("the request to {self}"), self.call_as(call, auth)).await?;
            if !response.wait_for_retry(start).await {
                return Ok(response);
            }
        }
    }

    /// Sends a request and reads the whole response. The caller must apply a timeout.
    pub async fn call(&self, call: Call<'_>) -> Result<Response, Failure> {
        self.call_as(call, self.auth()).await
    }

    async fn call_as(&self, call: Call<'_>, auth: Option<&str>) -> Result<Response, Failure> {
        let opened = self.begin_as(call, auth).await?;
        opened.whole().await.map_err(|why| self.invalid_http(&why))
    }

    /// Sends a request and returns once the response head has arrived. The caller must apply a timeout.
    pub async fn begin(&self, call: Call<'_>) -> Result<Opened, Failure> {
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
        let mut opened = Opened { head, stream, body: Body::UntilEnd, received, content, taken: 0, ended: false };
        loop {
            if !opened.read().await.map_err(unreachable)? {
                return Err(self.unreachable(&"the connection closed before a response arrived"));
            }
            if let Some(head) = take_full_head(&mut opened.received).map_err(|why| self.invalid_http(why))? {
                let (status, location, body) = (head.status, head.location, head.body);
                let content_type = head.content_type.unwrap_or_default();
                return Ok(Opened { head: Response { status, content_type, location, ..opened.head }, body, ..opened });
            }
        }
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
        let before = self.content.len();
        loop {
            self.body.take(&mut self.received, &mut self.content)?;
            match self.body {
                _ if self.content.len() > before => return Ok(true),
                Body::ENDED => return Ok(false),
                Body::UntilEnd if self.ended => return Ok(false),
                _ if self.ended => return Err("the connection closed in the middle of the response".to_owned()),
                _ => self.read().await.map_err(|error| error.to_string())?,
            };
        }
    }

    /// Reads the rest of the response.
    ///
    /// # Errors
    /// Fails if the connection breaks, or the body is malformed or too large.
    pub async fn whole(mut self) -> Result<Response, String> {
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
    pub async fn part(&mut self) -> Result<Option<&[u8]>, String> {
        let has_more = self.more().await?;
        self.taken = self.content.len();
        Ok(has_more.then_some(&self.content))
    }

    /// Reads the next line of a streamed body, without its newline. Returns `None` at the end of the body.
    ///
    /// # Errors
    /// Fails if the connection breaks, the body is malformed or the line is too long.
    pub async fn line(&mut self) -> Result<Option<Vec<u8>>, String> {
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
