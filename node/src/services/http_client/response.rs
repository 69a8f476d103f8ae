//! Decodes an HTTP response with `ureq-proto`. This module does no I/O.

use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, MAX_RESPONSE_HEADERS, RecvBodyResult, RecvResponseResult};
use ureq_proto::http::header;
use ureq_proto::{BodyMode, Error};
use wrs_client::call_awaiting_response;
use wrs_core::host::UrlResponse;
use wrs_core::unstable::webhook::RESPONSE_BYTES_MAX;

/// The most bytes that are read for one request, including informational responses, chunk framing and trailers.
const RECEIVED_BYTES_MAX: usize = 128 << 10;

/// A response that is being received.
pub(super) struct Response {
    state: State,
    /// Received bytes that have not been decoded yet.
    input: Vec<u8>,
    received: usize,
    body_max: usize,
    decoded: UrlResponse,
    /// Whether it has the header [`UrlResponse::DEAD`].
    is_dead: bool,
}

enum State {
    Head(Call<RecvResponse>),
    Body(Call<RecvBody>),
    /// The body has ended, or the rest of it is not needed.
    Done {
        keep_alive: bool,
    },
}

impl Response {
    pub(super) fn new(body_max: usize) -> Result<Self, String> {
        let call = call_awaiting_response().ok_or("cannot start the HTTP client")?;
        Ok(Response {
            state: State::Head(call),
            input: Vec::new(),
            received: 0,
            body_max,
            decoded: UrlResponse::default(),
            is_dead: false,
        })
    }

    /// Decodes the next bytes of the connection.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.received += bytes.len();
        if self.received > RECEIVED_BYTES_MAX + self.body_max.saturating_sub(RESPONSE_BYTES_MAX) {
            return Err(format!("the response headers exceed {} KiB", RECEIVED_BYTES_MAX >> 10));
        }
        self.input.extend_from_slice(bytes);
        loop {
            let (used, state) = match std::mem::replace(&mut self.state, State::Done { keep_alive: false }) {
                State::Head(call) => self.decode_head(call).map_err(describe)?,
                State::Body(call) => self.decode_body(call).map_err(describe)?,
                done @ State::Done { .. } => (0, done),
            };
            self.state = state;
            self.input.drain(..used);
            if used == 0 {
                return Ok(());
            }
        }
    }

    fn decode_head(&mut self, mut call: Call<RecvResponse>) -> Result<(usize, State), Error> {
        unfold(&mut self.input);
        // An informational response is consumed without a result.
        let (used, head) = call.try_response(&self.input, false)?;
        let Some(head) = head else { return Ok((used, State::Head(call))) };
        self.decoded.status = head.status().as_u16();
        let retry_after = head.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        self.decoded.retry_after = retry_after.map(str::to_owned);
        self.is_dead =
            head.headers().get("wrs-dead").is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
        let must_close = match call.proceed() {
            Some(RecvResponseResult::RecvBody(call)) => return Ok((used, State::Body(call))),
            Some(RecvResponseResult::Redirect(call)) => call.must_close_connection(),
            Some(RecvResponseResult::Cleanup(call)) => call.must_close_connection(),
            None => true,
        };
        Ok((used, State::Done { keep_alive: !must_close }))
    }

    fn decode_body(&mut self, mut call: Call<RecvBody>) -> Result<(usize, State), Error> {
        let mut output = [0; RESPONSE_BYTES_MAX];
        let room =
            output.get_mut(..RESPONSE_BYTES_MAX.min(self.body_max - self.decoded.body.len())).unwrap_or_default();
        let (used, written) = call.read(&self.input, room)?;
        self.decoded.body.extend(room.iter().take(written));
        let has_ended = call.can_proceed() && call.body_mode() != BodyMode::CloseDelimited;
        if !has_ended && self.decoded.body.len() < self.body_max {
            return Ok((used, State::Body(call)));
        }
        let must_close = match call.proceed() {
            Some(RecvBodyResult::Redirect(call)) => call.must_close_connection(),
            Some(RecvBodyResult::Cleanup(call)) => call.must_close_connection(),
            None => true,
        };
        Ok((used, State::Done { keep_alive: !must_close }))
    }

    /// Handles the end of the connection, which is an error unless it ends the body.
    pub(super) fn close(&mut self) -> Result<(), String> {
        match &self.state {
            State::Head(_) if self.is_empty() => Err("the connection closed before the response".to_owned()),
            State::Body(call) if call.can_proceed() || call.is_ended_chunked() => {
                self.state = State::Done { keep_alive: false };
                Ok(())
            }
            _ => Err("the connection closed during the response".to_owned()),
        }
    }

    /// Whether no byte has been received.
    pub(super) fn is_empty(&self) -> bool {
        self.received == 0
    }

    /// Whether the status and headers of the final response have been received.
    pub(super) fn has_head(&self) -> bool {
        self.decoded.status != 0
    }

    /// Whether the final response has arrived, and is not a success.
    pub(super) fn is_refusal(&self) -> bool {
        self.decoded.status >= 300
    }

    /// Whether the body ends only when the connection closes.
    pub(super) fn is_close_delimited(&self) -> bool {
        matches!(&self.state, State::Body(call) if call.body_mode() == BodyMode::CloseDelimited)
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, State::Done { .. })
    }

    /// Whether the connection can carry another request.
    pub(super) fn is_reusable(&self) -> bool {
        matches!(self.state, State::Done { keep_alive: true }) && self.input.is_empty()
    }

    /// The response to a request that does not want the body.
    pub(super) fn into_head(self) -> UrlResponse {
        UrlResponse { body: if self.is_dead { UrlResponse::DEAD.to_vec() } else { Vec::new() }, ..self.decoded }
    }

    pub(super) fn into_response(self) -> UrlResponse {
        self.decoded
    }
}

/// Replaces the line breaks inside folded header values with spaces (RFC 9112 section 5.2), up to the end of the first head.
fn unfold(mut input: &mut [u8]) {
    while let Some(end) = input.iter().position(|byte| *byte == b'\n') {
        let (line, rest) = input.split_at_mut(end + 1);
        match (line, rest.first()) {
            ([b'\n'] | [b'\r', b'\n'], _) => return,
            ([.., carriage_return @ b'\r', line_feed], Some(b' ' | b'\t')) => {
                *carriage_return = b' ';
                *line_feed = b' ';
            }
            ([.., line_feed], Some(b' ' | b'\t')) => *line_feed = b' ',
            _ => {}
        }
        input = rest;
    }
}

fn describe(error: Error) -> String {
    match error {
        Error::HttpParseTooManyHeaders => format!("the response has more than {MAX_RESPONSE_HEADERS} headers"),
        other => format!("the response is not valid HTTP: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(text: &str, step: usize) -> Result<Response, String> {
        let mut response = Response::new(RESPONSE_BYTES_MAX)?;
        text.as_bytes().chunks(step).try_for_each(|bytes| response.push(bytes))?;
        Ok(response)
    }

    #[test]
    fn a_connection_is_reused_only_after_a_complete_response() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n";
        for (text, is_reusable) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", true),
            (&format!("{chunked}\r\n"), true),
            (&format!("{chunked}Server-Timing: total\r\n\r\n"), true),
            (chunked, false),
            ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", true),
            ("HTTP/1.1 200 OK\r\nConnection: TE, Close\r\nContent-Length: 2\r\n\r\nok", false),
            ("HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", false),
            ("HTTP/1.1 200 OK\r\n\r\nok", false),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok and more", false),
        ] {
            for step in [1, 7, text.len()] {
                let mut response = decode(text, step).unwrap();
                assert_eq!(response.is_reusable(), is_reusable, "{text:?} in steps of {step}");
                if !response.is_done() {
                    response.close().unwrap();
                }
                assert_eq!(response.into_response().body, b"ok", "{text:?} in steps of {step}");
            }
        }
    }

    #[test]
    fn folded_headers_are_joined_and_the_body_is_left_alone() {
        let head =
            "HTTP/1.1 200 OK\r\nPolicy: a;\r\n b;\r\n\tc\r\n \r\nRetry-After:\r\n 7\r\nContent-Length: 5\r\n\r\n";
        for head in [head.to_owned(), head.replace('\r', ""), format!("HTTP/1.1 103 Hints\r\nA: b\r\n c\r\n\r\n{head}")]
        {
            for step in 1..head.len() {
                let response = decode(&format!("{head} a\r\n "), step).unwrap();
                assert!(response.is_reusable(), "{head:?} in steps of {step}");
                let UrlResponse { status, retry_after, body, .. } = response.into_response();
                assert_eq!((status, retry_after.as_deref(), &body[..]), (200, Some("7"), &b" a\r\n "[..]));
            }
        }
    }

    #[test]
    fn truncated_and_oversized_responses_are_errors() {
        let error = |text: &str| decode(text, 4_096).and_then(|mut response| response.close()).unwrap_err();
        assert!(error("").contains("before the response"));
        assert!(error("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok").contains("during the response"));
        assert!(error(&format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(129))).contains("128 headers"));
        assert!(error(&"HTTP/1.1 102 Processing\r\n\r\n".repeat(5_000)).contains("128 KiB"));
    }

    #[test]
    fn a_long_body_is_cut_off() {
        let text = format!("HTTP/1.1 200 OK\r\nContent-Length: 9000\r\n\r\n{}", "x".repeat(5_000));
        let response = decode(&text, 1_000).unwrap();
        assert!(response.is_done() && !response.is_reusable());
        assert_eq!(response.into_response().body.len(), RESPONSE_BYTES_MAX);
    }

    proptest! {
        #[test]
        fn malformed_chunks_do_not_panic(body in "([012f;é ]|\r|\n|\r\n|\r\n){0,20}", step in 1..9usize) {
            let text = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
            if let Ok(response) = decode(&text, step) {
                prop_assert!(response.into_response().body.len() <= body.len());
            }
        }
    }
}
