//! How a client of each transport subscribes to a channel. It sends everything at once, so it needs no response to continue.

use serde_json::json;

use crate::client::{frame, request, upgrade};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Transport {
    Connect,
    Events,
    Stream,
    Http2Events,
    Grpc,
    GrpcWeb,
    JsonLines,
    SockJs,
    ChannelSocket,
    ChannelEvents,
    ChannelStream,
    ChannelHttp2Events,
    SocketCluster,
}

use Transport::*;

/// The transports that take a JWT.
pub(crate) const ALL: &[Transport] = &[
    Connect,
    Events,
    Stream,
    Http2Events,
    Grpc,
    GrpcWeb,
    JsonLines,
    SockJs,
    ChannelSocket,
    ChannelEvents,
    ChannelStream,
    ChannelHttp2Events,
    SocketCluster,
];

impl Transport {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Connect => "connect",
            Events => "events",
            Stream => "stream",
            Http2Events => "http2",
            Grpc => "grpc",
            GrpcWeb => "grpc-web",
            JsonLines => "json",
            SockJs => "sockjs",
            ChannelSocket => "channel-websocket",
            ChannelEvents => "channel-events",
            ChannelStream => "channel-stream",
            ChannelHttp2Events => "channel-http2",
            SocketCluster => "socketcluster",
        }
    }

    pub(crate) fn resumes(self) -> bool {
        self != SocketCluster
    }

    pub(crate) fn has_presence_list(self) -> bool {
        matches!(self, Connect | Events | Stream | Http2Events | Grpc | GrpcWeb | JsonLines | SockJs)
    }

    /// The bytes that subscribe to a channel.
    pub(crate) fn subscription(self, token: &str, channel: &str, since: Option<&str>) -> Vec<u8> {
        let query = format!("token={token}{}", since.map(|since| format!("&since={since}")).unwrap_or_default());
        let many = |path: &str| format!("{path}?channels={channel}&{query}");
        let single = |resource: &str| format!("/channels/{channel}/{resource}?{query}");
        let call = format!("/wrs.v1.Relay/Subscribe?token={token}");
        match self {
            Connect => upgrade(&many("/connect")),
            Events => request("GET", &many("/events"), b""),
            Stream => request("GET", &many("/stream"), b""),
            Http2Events => http2_request(&many("/events"), None),
            Grpc => http2_request(&call, Some(&grpc_subscription(channel, since))),
            GrpcWeb => {
                let body = grpc_subscription(channel, since);
                let headers = format!("Content-Type: application/grpc-web\r\nContent-Length: {}", body.len());
                [format!("POST {call} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n").into_bytes(), body].concat()
            }
            JsonLines => {
                let since = since.map(|since| format!(r#","since":"{since}""#)).unwrap_or_default();
                let login = json!({"op": "token", "token": token});
                format!("{login}\n{{\"op\":\"subscribe\",\"channel\":\"{channel}\"{since}}}\n").into_bytes()
            }
            SockJs => upgrade(&many("/sockjs/0/session/websocket")),
            ChannelSocket => upgrade(&single("connect")),
            ChannelEvents => request("GET", &single("events"), b""),
            ChannelStream => request("GET", &single("stream"), b""),
            ChannelHttp2Events => http2_request(&single("events"), None),
            SocketCluster => {
                let handshake = json!({"event": "#handshake", "data": {"authToken": token}, "cid": 1});
                let subscribe = json!({"event": "#subscribe", "data": {"channel": channel}, "cid": 2});
                [upgrade("/socketcluster/"), frame(&handshake.to_string()), frame(&subscribe.to_string())].concat()
            }
        }
    }
}

/// The message `Subscription` with gRPC's framing. Its fields are shorter than 128 bytes.
fn grpc_subscription(channel: &str, since: Option<&str>) -> Vec<u8> {
    let field = |number: u8, text: &str| [&[number << 3 | 2, text.len() as u8], text.as_bytes()].concat();
    let message = [field(1, channel), since.map(|since| field(2, since)).unwrap_or_default()].concat();
    [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat()
}

/// An HTTP/2 connection with a GET, or with a gRPC call. Its windows are so large that it never has to update them.
fn http2_request(path: &str, call: Option<&[u8]>) -> Vec<u8> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    const ACK: u8 = 1;
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    const WINDOW: [u8; 4] = (1_u32 << 30).to_be_bytes();

    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
        [&[high, middle, low, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let method = if call.is_some() { "POST" } else { "GET" };
    let mut headers = vec![(":method", method), (":scheme", "http"), (":authority", "localhost"), (":path", path)];
    headers.extend(call.into_iter().flat_map(|_| [("content-type", "application/grpc"), ("te", "trailers")]));
    let block: Vec<u8> =
        headers.iter().flat_map(|(name, value)| [vec![0], hpack_string(name), hpack_string(value)].concat()).collect();
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &WINDOW].concat()),
        frame(WINDOW_UPDATE, 0, 0, &WINDOW),
        frame(SETTINGS, ACK, 0, &[]),
        frame(HEADERS, if call.is_some() { END_HEADERS } else { END_HEADERS | END_STREAM }, 1, &block),
        call.map(|body| frame(DATA, END_STREAM, 1, body)).unwrap_or_default(),
    ]
    .concat()
}

/// A string literal without Huffman coding (RFC 7541, section 5.2).
fn hpack_string(text: &str) -> Vec<u8> {
    let mut out = vec![text.len().min(127) as u8];
    if let Some(mut rest) = text.len().checked_sub(127) {
        while rest >= 128 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(text.as_bytes());
    out
}
