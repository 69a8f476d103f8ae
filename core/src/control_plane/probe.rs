//! Probes the service's own address to discover another cluster and the addresses of its nodes.
//!
//! The probe is `GET /cluster` at `WRS_DOMAIN`, over a connection that the host opens. The response may come through a
//! load balancer, from this node itself, or from an unrelated server. It is untrusted, and only yields addresses to
//! try.

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::{ConnId, DialId};
use crate::base::time::Time;

/// The maximum size of a response in bytes, including its headers. It is enough for a cluster of a thousand nodes.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A probe in progress.
#[derive(Debug)]
pub(crate) struct Probe {
    dial: DialId,
    conn: Option<ConnId>,
    until: Time,
    response: Vec<u8>,
}

impl Probe {
    /// Creates a probe that waits for its connection.
    pub(crate) fn new(dial: DialId, until: Time) -> Self {
        Probe { dial, conn: None, until, response: Vec::new() }
    }

    /// Returns the id of its connection attempt.
    pub(crate) fn dial(&self) -> DialId {
        self.dial
    }

    /// Returns its connection, once that is established.
    pub(crate) fn conn(&self) -> Option<ConnId> {
        self.conn
    }

    /// Returns when the probe times out.
    pub(crate) fn deadline(&self) -> Time {
        self.until
    }

    /// Records the established connection and returns the request to send on it.
    ///
    /// The request has no token, because the server is not authenticated. If `GET /cluster` requires authentication,
    /// the response is 401, and nodes must find each other through `WRS_SEEDS`.
    pub(crate) fn ask(&mut self, conn: ConnId, host: &str) -> Bytes {
        self.conn = Some(conn);
        let mut request = BytesMut::new();
        request.put_slice(b"GET /cluster HTTP/1.1\r\nHost: ");
        request.put_slice(host.as_bytes());
        request.put_slice(b"\r\nAccept: application/json\r\nConnection: close\r\n\r\n");
        request.freeze()
    }

    /// Consumes bytes of the response. Returns `None` while it is incomplete, then `Some` with the body, or
    /// `Some(None)` if the response is unusable.
    pub(crate) fn received(&mut self, bytes: &[u8]) -> Option<Option<Bytes>> {
        self.response.extend_from_slice(bytes);
        if self.response.len() > RESPONSE_BYTES_MAX {
            return Some(None);
        }
        let mut fields = [httparse::EMPTY_HEADER; 64];
        let mut head = httparse::Response::new(&mut fields);
        let mut parser = httparse::ParserConfig::default();
        let begin = match parser
            .allow_obsolete_multiline_headers_in_responses(true)
            .parse_response(&mut head, &self.response)
        {
            Ok(httparse::Status::Complete(begin)) => begin,
            Ok(httparse::Status::Partial) => return None,
            Err(_) => return Some(None),
        };
        if head.code != Some(200) {
            return Some(None);
        }
        let length = head.headers.iter().find(|field| field.name.eq_ignore_ascii_case("content-length"));
        let length = length.and_then(|field| std::str::from_utf8(field.value).ok()?.trim().parse::<usize>().ok());
        // wrs always sends `Content-Length`, so a response without it comes from some other server.
        let Some(length) = length else { return Some(None) };
        let body = self.response.get(begin..).unwrap_or_default();
        body.get(..length).map(|body| Some(Bytes::copy_from_slice(body)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe() -> Probe {
        Probe::new(DialId(1), Time::ZERO)
    }

    #[test]
    fn a_response_is_parsed_at_any_split() {
        let response = b"HTTP/1.1 200 OK\r\nFolded: a\r\n b\r\nContent-Length: 4\r\n\r\n{\"\"}";
        for cut in 0..response.len() {
            let mut probe = probe();
            assert_eq!(probe.received(&response[..cut]), None);
            assert_eq!(probe.received(&response[cut..]), Some(Some(Bytes::from_static(b"{\"\"}"))));
        }
    }

    #[test]
    fn an_unusable_response_yields_no_body() {
        let strange: [&[u8]; 4] = [
            b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n{}",
            b"\x16\x03\x01\x00",
            b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
        ];
        for bytes in strange {
            assert_eq!(probe().received(bytes), Some(None), "{bytes:?}");
        }
        let mut long = b"HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n".to_vec();
        long.resize(RESPONSE_BYTES_MAX + 1, b' ');
        assert_eq!(probe().received(&long), Some(None));
    }
}
