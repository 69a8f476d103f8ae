//! A minimal HTTP/1.1 client that lets a test control every byte of a request and see every byte of a response.

use std::io::{Read, Write};

use serde_json::Value;

use super::Stream;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers, in the order in which they were received.
    pub headers: Vec<(String, String)>,
    /// The body, without chunked framing.
    pub body: Vec<u8>,
}

impl Response {
    /// The value of a header. Panics if the header occurs more than once.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(given, _)| given.eq_ignore_ascii_case(name));
        let value = found.next()?.1.as_str();
        assert!(found.next().is_none(), "the header {name} occurs twice: {:?}", self.headers);
        Some(value)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {:?}", self.text()))
    }

    /// Asserts that this is an error response with `status`, in the format of RFC 9457 and the API guide. Returns its
    /// `detail`.
    #[track_caller]
    pub fn problem(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.header("Content-Type"), Some("application/problem+json"));
        let body = self.json();
        assert_eq!(body["status"], status);
        for name in ["type", "title", "detail", "message"] {
            assert!(body[name].as_str().is_some_and(|text| !text.is_empty()), "{name} is missing: {body}");
        }
        body["detail"].as_str().unwrap().to_owned()
    }
}

/// An HTTP connection.
pub struct Http {
    /// The underlying connection.
    pub stream: Stream,
    buffer: Vec<u8>,
    /// Whether the current response's body is chunked.
    in_chunks: bool,
    body: Vec<u8>,
}

impl Http {
    /// Wraps a new connection.
    pub fn new(stream: Stream) -> Http {
        Http { stream, buffer: Vec::new(), in_chunks: false, body: Vec::new() }
    }

    /// Sends raw bytes.
    pub fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).unwrap();
        self.stream.flush().unwrap();
    }

    /// Sends the start of a request, or all of it, and waits until the server has read that.
    ///
    /// The text follows another request in the same packet, so the response to that request is the proof.
    #[track_caller]
    pub fn write_until_read(&mut self, text: &str) {
        self.write(format!("GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n{text}"));
        assert_eq!(self.read().status, 200);
    }

    /// Sends a long poll, and waits until the server has read it.
    #[track_caller]
    pub fn start_poll(&mut self, path: &str) {
        self.write_until_read(&format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    }

    /// Sends a request. Adds `Host` if it is missing, and `Content-Length` if there is a body.
    #[track_caller]
    pub fn send(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) {
        let mut text = format!("{method} {path} HTTP/1.1\r\n");
        if !headers.iter().any(|(name, _)| *name == "Host") {
            text += "Host: localhost\r\n";
        }
        for (name, value) in headers {
            text += &format!("{name}: {value}\r\n");
        }
        if !body.is_empty() {
            text += &format!("Content-Length: {}\r\n", body.len());
        }
        self.write(text + "\r\n" + body);
    }

    /// Sends a request and reads its response.
    #[track_caller]
    pub fn call(&mut self, method: &str, path: &str, body: &str) -> Response {
        self.send(method, path, &[], body);
        self.read_to(method)
    }

    /// Reads the response to a request with any method but HEAD.
    #[track_caller]
    pub fn read(&mut self) -> Response {
        self.read_to("GET")
    }

    /// Reads the response to a request with the given method.
    #[track_caller]
    pub fn read_to(&mut self, method: &str) -> Response {
        let mut response = self.read_head();
        let status = response.status;
        let bodiless = method == "HEAD" || status < 200 || status == 204 || status == 304;
        if !bodiless {
            response.body = self.read_body(&response);
        }
        response
    }

    /// Reads the head of a response, and leaves its body to the caller.
    #[track_caller]
    pub fn read_head(&mut self) -> Response {
        let end = loop {
            if let Some(at) = find(&self.buffer, b"\r\n\r\n") {
                break at + 4;
            }
            assert!(self.fill(), "the connection ended within a head: {:?}", String::from_utf8_lossy(&self.buffer));
        };
        let head = String::from_utf8(self.buffer.drain(..end).collect()).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let line = lines.next().unwrap();
        let status = line.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
        let status = status.unwrap_or_else(|| panic!("{line:?} is not a status line"));
        let headers = lines.map(|line| {
            let (name, value) = line.split_once(": ").unwrap_or_else(|| panic!("{line:?} is not a header"));
            (name.to_owned(), value.to_owned())
        });
        let response = Response { status, headers: headers.collect(), body: Vec::new() };
        self.in_chunks = response.header("Transfer-Encoding") == Some("chunked");
        response
    }

    /// Reads one line of a streaming body, without its newline. Returns `None` at the end of the body.
    #[track_caller]
    pub fn read_line(&mut self) -> Option<String> {
        let mut looked_at = 0;
        loop {
            if let Some(at) = self.body[looked_at..].iter().position(|byte| *byte == b'\n') {
                let line = self.body.drain(..=looked_at + at).take(looked_at + at).collect();
                return Some(String::from_utf8(line).unwrap());
            }
            looked_at = self.body.len();
            if !self.read_more() {
                assert!(
                    self.body.is_empty(),
                    "the body ended within a line: {:?}",
                    String::from_utf8_lossy(&self.body)
                );
                return None;
            }
        }
    }

    /// Reads the next part of a streaming body. Returns `false` at its end.
    #[track_caller]
    fn read_more(&mut self) -> bool {
        if self.in_chunks {
            let chunk = self.read_chunk();
            self.body.extend_from_slice(&chunk);
            return !chunk.is_empty();
        }
        let more = !self.buffer.is_empty() || self.fill();
        self.body.append(&mut self.buffer);
        more
    }

    #[track_caller]
    fn read_body(&mut self, response: &Response) -> Vec<u8> {
        let endless = response.header("X-Accel-Buffering").is_some();
        assert!(!endless, "cannot wait for the end of a stream: {:?}", response.headers);
        if self.in_chunks {
            assert_eq!(response.header("Content-Length"), None);
            return self.read_chunks();
        }
        match response.header("Content-Length") {
            Some(length) => self.take(length.parse().unwrap()),
            None => {
                while self.fill() {}
                std::mem::take(&mut self.buffer)
            }
        }
    }

    #[track_caller]
    fn read_chunks(&mut self) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let chunk = self.read_chunk();
            if chunk.is_empty() {
                return body;
            }
            body.extend_from_slice(&chunk);
        }
    }

    /// Reads one chunk. The last chunk is empty.
    #[track_caller]
    fn read_chunk(&mut self) -> Vec<u8> {
        let line = loop {
            if let Some(at) = find(&self.buffer, b"\r\n") {
                break self.take(at + 2);
            }
            assert!(self.fill(), "the connection ended within chunks");
        };
        let size = usize::from_str_radix(std::str::from_utf8(&line).unwrap().trim_end(), 16).unwrap();
        let mut chunk = self.take(size + 2);
        assert!(chunk.ends_with(b"\r\n"));
        chunk.truncate(size);
        chunk
    }

    #[track_caller]
    fn take(&mut self, count: usize) -> Vec<u8> {
        while self.buffer.len() < count {
            assert!(self.fill(), "the connection ended within a body");
        }
        self.buffer.drain(..count).collect()
    }

    /// Reads once into the buffer. Returns `false` if the connection has closed.
    #[track_caller]
    fn fill(&mut self) -> bool {
        let mut piece = [0; 16 << 10];
        match self.stream.read(&mut piece) {
            Ok(count) => {
                self.buffer.extend_from_slice(&piece[..count]);
                count > 0
            }
            Err(error) if is_end(&error) => false,
            Err(error) => panic!("nothing came: {error}"),
        }
    }

    /// Reads until the connection closes, and returns the remaining bytes.
    #[track_caller]
    pub fn rest(&mut self) -> Vec<u8> {
        while self.fill() {}
        std::mem::take(&mut self.buffer)
    }

    /// Asserts that the connection closes without further bytes.
    #[track_caller]
    pub fn ends(&mut self) {
        let rest = self.rest();
        assert!(rest.is_empty(), "{:?}", String::from_utf8_lossy(&rest));
    }
}

/// Whether an error only means that the peer has closed the connection.
pub(super) fn is_end(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}

/// Builds a WebSocket handshake (RFC 6455 section 1.2). Each of `headers` replaces the default header with the same
/// name, and an empty value removes it.
pub fn upgrade_request(path: &str, headers: &[(&str, &str)]) -> String {
    let own = [
        ("Host", "localhost"),
        ("Upgrade", "websocket"),
        ("Connection", "Upgrade"),
        ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    let mut text = format!("GET {path} HTTP/1.1\r\n");
    let kept = own.iter().filter(|(name, _)| !headers.iter().any(|(other, _)| other == name));
    for (name, value) in kept.chain(headers.iter().filter(|(_, value)| !value.is_empty())) {
        text += &format!("{name}: {value}\r\n");
    }
    text + "\r\n"
}
