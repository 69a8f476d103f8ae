//! How the clients of a [`World`] speak the gateways' protocols.

use serde_json::{Value, json};
use wrs_tests::kit::client::UPGRADE;
use wrs_tests::kit::node::Conn;

use super::gateway::Gateway::{self, *};
use super::gateway::{GRPC_STATUS, Via};
use super::world::{Client, Identity, World, request};

/// A protobuf field of text.
fn field(number: u8, text: &str) -> Vec<u8> {
    let (mut field, mut length) = (vec![number << 3 | 2], text.len());
    while length >= 0x80 {
        field.push(length as u8 | 0x80);
        length >>= 7;
    }
    [&field[..], &[length as u8], text.as_bytes()].concat()
}

fn grpc_frame(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// Splits an HTTP/1.1 request into the head and the body of an HTTP/2 request.
fn to_http2(request: &[u8]) -> (http::request::Parts, &[u8]) {
    let end = request.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
    let mut lines = std::str::from_utf8(&request[..end]).unwrap().lines();
    let [method, target, _] = lines.next().unwrap().split(' ').collect::<Vec<_>>()[..] else {
        panic!("no request line")
    };
    let head = http::Request::builder().method(method).uri(format!("http://a{target}")).version(http::Version::HTTP_2);
    let fields = lines.map(|line| line.split_once(": ").unwrap());
    let fields = fields.filter(|(name, _)| !["Host", "Content-Length"].contains(name));
    let head = fields.fold(head, |head, (name, value)| head.header(name, value));
    (head.body(()).unwrap().into_parts().0, &request[end + 4..])
}

impl World {
    /// Sends an HTTP request, on a new stream if the client uses HTTP/2.
    pub(crate) fn send_request(&mut self, client: Client, request: &[u8]) {
        let Some(gateway) = self.via_of(client).gateway.filter(|gateway| gateway.is_http2()) else {
            return self.node.write(self.conn(client), request);
        };
        let (head, body) = to_http2(request);
        let stream = self.node.open_stream(self.socket(client), &head, head.method == "POST");
        self.move_to(client, stream);
        if !body.is_empty() {
            self.node.write(stream, body);
        }
        if head.method == "POST" && gateway != GrpcJoin {
            self.node.end_input(stream);
        }
    }

    /// Starts a request on a client's HTTP/2 connection, which is not idle until the input of the returned stream ends.
    pub(crate) fn keep_busy(&mut self, client: Client) -> Conn {
        self.node.open_stream(self.socket(client), &to_http2(&request("POST", "/channels", "", "")).0, true)
    }

    fn grpc_request(&self, client: Client, method: &str, fields: &str, body: &[u8]) -> Vec<u8> {
        let web = if self.via_of(client).gateway == Some(GrpcWeb) { "-web" } else { "" };
        let fields = format!("Content-Type: application/grpc{web}\r\n{fields}");
        let target = format!("/wrs.v1.Relay/{method}?{}", self.credentials(client));
        let mut request = self.build(client, "POST", &target, &fields, &" ".repeat(body.len()));
        request.splice(request.len() - body.len().., body.iter().copied());
        request
    }

    fn credentials(&self, client: Client) -> String {
        let Identity { token, api_token, .. } = self.identity_of(client);
        format!("token={token}&auth={api_token}")
    }

    fn sockjs_request(&self, client: Client, method: &str, resource: &str, fields: &str, body: &str) -> Vec<u8> {
        if let Some(pattern) = self.wildcard {
            let target =
                format!("/sockjs/0/session{}/{resource}?channels={pattern}&{}", client.0, self.credentials(client));
            return self.build(client, method, &target, fields, body);
        }
        self.native(client, method, &format!("sockjs/0/session{}/{resource}?echo=false", client.0), fields, body)
    }

    /// `None` if the client has a JWT instead.
    fn channel_token(&self, client: Client) -> Option<&String> {
        Some(&self.identity_of(client).token).filter(|token| !token.contains('.'))
    }

    fn write_line(&mut self, client: Client, line: &Value) {
        self.node.write(self.conn(client), format!("{line}\n").as_bytes());
    }

    /// Sends the request by which a client receives.
    pub(crate) fn gateway_receive(&mut self, client: Client, gateway: Gateway) {
        let request = match gateway {
            Http2Sse => self.native(client, "GET", "events?", "Accept: text/event-stream\r\n", ""),
            GrpcSubscribe | GrpcWeb => self.grpc_request(client, "Subscribe", "", &grpc_frame(&field(1, self.id()))),
            GrpcJoin => {
                self.grpc_request(client, "Join", &format!("wrs-channel: {}\r\nwrs-echo: false\r\n", self.id()), &[])
            }
            Json => {
                if self.channel_token(client).is_none() {
                    self.write_line(client, &json!({"op": "token", "token": self.identity_of(client).token}));
                } else if self.has_api_token {
                    self.write_line(client, &json!({"op": "token", "token": self.identity_of(client).api_token}));
                }
                return self.gateway_subscribe(client, gateway);
            }
            SockJsSocket => self.sockjs_request(client, "GET", "websocket", UPGRADE, ""),
            SockJsStreaming => self.sockjs_request(client, "POST", "xhr_streaming", "", ""),
            SockJsPolling => self.sockjs_request(client, "POST", "xhr", "", ""),
            Jsonp => self.native(client, "GET", "messages?since=now&wait=30s&callback=f", "", ""),
            SocketCluster => {
                let target = format!("/socketcluster/?{}", self.credentials(client));
                self.send_request(client, &self.build(client, "GET", &target, UPGRADE, ""));
                self.node.write_text(self.conn(client), r##"{"event":"#handshake","data":{},"cid":1}"##);
                return self.gateway_subscribe(client, gateway);
            }
            Http2Post | GrpcPublish | GrpcAsk | AxonPub | AxonSub => return,
        };
        self.send_request(client, &request);
    }

    /// Subscribes a client that has an operation for it, unless it may only send.
    fn gateway_subscribe(&mut self, client: Client, gateway: Gateway) {
        if !self.may_only_send(client) {
            self.send_subscribe(client, Some(gateway));
        }
    }

    pub(crate) fn send_subscribe(&mut self, client: Client, gateway: Option<Gateway>) {
        let operation = json!({"op": "subscribe", "channel": self.id()});
        match gateway {
            None => self.node.write_text(self.conn(client), &operation.to_string()),
            Some(Json) => {
                let token = self.channel_token(client);
                self.write_line(
                    client,
                    &json!({"op": "subscribe", "channel": self.id(), "token": token, "echo": false}),
                );
            }
            Some(SocketCluster) => {
                let packet = json!({"event": "#subscribe", "data": {"channel": self.id()}, "cid": 2});
                self.node.write_text(self.conn(client), &packet.to_string());
            }
            Some(_) => {}
        }
    }

    pub(crate) fn gateway_publish(&mut self, client: Client, gateway: Gateway, text: &str) {
        let (conn, message) = (self.conn(client), grpc_frame(&[field(1, self.id()), field(2, text)].concat()));
        match gateway {
            Http2Post => self.send_request(client, &self.native(client, "POST", "messages?", "", text)),
            GrpcPublish => self.send_request(client, &self.grpc_request(client, "Publish", "", &message)),
            GrpcAsk => self.send_request(client, &self.grpc_request(client, "Ask", "grpc-timeout: 30S\r\n", &message)),
            GrpcJoin => self.node.write(conn, &message),
            Json => {
                let token = self.channel_token(client);
                self.write_line(client, &json!({"op": "publish", "channel": self.id(), "token": token, "data": text}));
            }
            AxonPub => {
                let length = (text.len() as u32 + 2).to_be_bytes();
                self.node.write(conn, &[&[0x11], &length[..], b"s:", text.as_bytes()].concat());
            }
            SockJsSocket => self.node.write_text(conn, &json!([text]).to_string()),
            SockJsStreaming | SockJsPolling => {
                self.send_beside(
                    client,
                    &self.sockjs_request(client, "POST", "xhr_send", "", &json!([text]).to_string()),
                );
            }
            SocketCluster => {
                let packet = json!({"event": "#publish", "data": {"channel": self.id(), "data": text}, "cid": 3});
                self.node.write_text(conn, &packet.to_string());
            }
            Http2Sse | GrpcSubscribe | GrpcWeb | AxonSub | Jsonp => panic!("this gateway cannot publish"),
        }
    }
}

/// The gRPC statuses other than `OK` in what a client was sent.
pub(crate) fn grpc_codes(via: Via, received: &str) -> Vec<u16> {
    let statuses = received.split("grpc-status:").skip(1).filter(|_| via.gateway.is_some_and(Gateway::is_grpc));
    let statuses = statuses.map(|rest| rest.trim_start().split('\r').next().unwrap().parse::<u16>().unwrap());
    statuses.filter(|status| *status != 0).map(|status| GRPC_STATUS + status).collect()
}
