//! A node that is set up for an application, and its clients.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::{Piece, Response, UPGRADE};
use wrs_tests::kit::jwt;
use wrs_tests::kit::node::{Conn, Node};

use super::stores::{self, choose_storage};

pub(crate) const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
pub(crate) const SECRET: &str = "a secret of at least thirty-two bytes";
pub(crate) const STEP: Duration = Duration::from_millis(100);

pub(crate) struct App {
    pub node: Node,
}

/// A WebSocket, and how many of its frames the test has taken.
pub(crate) struct Socket {
    pub conn: Conn,
    taken: usize,
}

/// Signs claims with [`SECRET`].
pub(crate) fn sign(claims: &Value) -> String {
    jwt::sign(SECRET, claims)
}

pub(crate) fn body(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("not JSON: {response:?}"))
}

/// An API token, a JWT secret, these namespaces, and further settings of the form `NAME=value`.
pub(crate) fn settings_with(namespaces: &Value, settings: &[&str]) -> Vec<String> {
    let own = [
        "WRS_AUTH=true".to_owned(),
        format!("WRS_AUTH_TOKEN={API_TOKEN}"),
        "WRS_AUTH_RESOURCES=manage".to_owned(),
        format!("WRS_JWT_SECRET={SECRET}"),
        format!("WRS_NAMESPACES={namespaces}"),
    ];
    own.into_iter().chain(settings.iter().map(ToString::to_string)).collect()
}

pub(crate) fn request_text(method: &str, target: &str, token: &str, headers: &str, body: &str) -> String {
    let token = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let head = format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n", body.len());
    format!("{head}{token}{headers}\r\n{body}")
}

impl App {
    /// Starts a node with an API token, a JWT secret, these namespaces, and further settings of the form `NAME=value`.
    pub(crate) fn start(namespaces: &Value, settings: &[&str]) -> App {
        let mut namespaces = namespaces.clone();
        for namespace in namespaces.as_object_mut().unwrap().values_mut() {
            choose_storage(namespace);
        }

        let all = settings_with(&namespaces, settings);
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        App { node: stores::start_node(&all) }
    }

    /// A token that is valid for an hour. `claims` are added to its own, or replace them.
    pub(crate) fn jwt(&self, user: &str, claims: &Value) -> String {
        let mut all = json!({"sub": user, "iat": self.node.seconds(), "exp": self.node.seconds() + 3600});
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        sign(&all)
    }

    /// Sends a request on a new connection. `token` is sent as a bearer token unless it is empty.
    pub(crate) fn send(&mut self, method: &str, target: &str, token: &str, headers: &str, body: &str) -> Conn {
        let conn = self.node.open([192, 0, 2, 1].into(), false);
        self.node.write(conn, request_text(method, target, token, headers, body).as_bytes());
        conn
    }

    /// Sends a request, and lets up to 15 seconds pass until it has its response.
    pub(crate) fn request(&mut self, method: &str, target: &str, token: &str, headers: &str, body: &str) -> Response {
        let conn = self.send(method, target, token, headers, body);
        for _ in 0..150 {
            match self.node.response(conn) {
                Some(response) => return response,
                None => self.node.advance(STEP),
            }
        }
        panic!("{method} {target} got no complete response: {}", self.node.text(conn))
    }

    /// A request with the API token that must succeed. Returns the response's `data`.
    pub(crate) fn manage(&mut self, method: &str, target: &str, text: &str) -> Value {
        let response = self.request(method, target, API_TOKEN, "", text);
        assert!(response.status < 300, "{method} {target}: {}", body(&response));
        body(&response)["data"].take()
    }

    /// Sends a WebSocket handshake. Its response is `self.node.response(socket.conn)`.
    pub(crate) fn socket(&mut self, target: &str, token: &str) -> Socket {
        self.socket_with(target, token, "")
    }

    /// The same with further header lines.
    pub(crate) fn socket_with(&mut self, target: &str, token: &str, headers: &str) -> Socket {
        Socket { conn: self.send("GET", target, token, &format!("{UPGRADE}{headers}"), ""), taken: 0 }
    }

    /// The text messages that have arrived since the last call.
    pub(crate) fn texts(&self, socket: &mut Socket) -> Vec<String> {
        let pieces = self.node.pieces(socket.conn);
        let new = pieces.iter().skip(std::mem::replace(&mut socket.taken, pieces.len()));
        new.filter_map(|piece| match piece {
            Piece::Frame(0x81, payload) => Some(String::from_utf8(payload.clone()).unwrap()),
            _ => None,
        })
        .collect()
    }

    /// Like [`App::texts`], for messages that are JSON.
    pub(crate) fn frames(&self, socket: &mut Socket) -> Vec<Value> {
        self.texts(socket).iter().map(|text| serde_json::from_str(text).expect(text)).collect()
    }

    /// Sends an operation on `/connect`, and returns the frames that have arrived since they were last taken.
    pub(crate) fn call(&mut self, socket: &mut Socket, operation: &Value) -> Vec<Value> {
        self.node.write_text(socket.conn, &operation.to_string());
        self.frames(socket)
    }

    pub(crate) fn close_code(&self, socket: &Socket) -> Option<u16> {
        self.node.pieces(socket.conn).into_iter().find_map(|piece| match piece {
            Piece::Frame(0x88, payload) => payload.first_chunk().copied().map(u16::from_be_bytes),
            _ => None,
        })
    }

    pub(crate) fn metric(&mut self, series: &str) -> usize {
        let text = String::from_utf8(self.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok()).expect(series)
    }

    /// Lets time pass. Clients do not respond to pings, so turn those off with `WRS_PING_INTERVAL` for long waits.
    pub(crate) fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.node.advance(STEP);
        }
    }
}
