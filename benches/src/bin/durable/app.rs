//! wrs as an application uses it: named channels, users with JWTs on `/connect`, and a backend that posts.

use std::io::{self, Write};
use std::net::SocketAddr;

use serde_json::{Value, json};
use wrs_benches::load::server::Server;
use wrs_benches::load::service::Room;
use wrs_benches::load::tokens::{API_TOKEN, AUTH, jwt};
use wrs_benches::load::{conn, frame, http};

use crate::driver::{self, Client, Connection, Messages, unexpected};
use crate::setup::{Layout, Scratch, Setup, System, retry};
use crate::wrs;

/// A channel in it has no history.
pub const PLAIN: &str = "plain";
/// A channel in it has a history in memory, and presence.
pub const CHAT: &str = "chat";
/// A channel in it is a durable history.
pub const LOG: &str = "log";

pub struct App {
    pub server: Server,
}

impl App {
    /// Does not wait for the storage.
    pub fn start(setup: &Setup, scratch: &Scratch, settings: &[(&str, &str)]) -> io::Result<App> {
        let allow = |name| json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
        let namespaces = json!({
            PLAIN: {"pattern": "pub-sub", "allow": allow(PLAIN)},
            CHAT: {"pattern": "pub-sub", "history": true, "presence": true, "allow": allow(CHAT)},
            LOG: {"pattern": "pub-sub", "durable": true, "maxChannels": 20_000, "allow": allow(LOG)},
        });
        let namespaces = namespaces.to_string();
        let own = [("WRS_NAMESPACES", namespaces.as_str()), ("WRS_MAX_STARTUP_DELAY", "0")];
        let mut environment = wrs::environment(setup, scratch, 0);
        environment
            .extend([&AUTH, &own[..], settings].concat().iter().map(|(name, value)| ((*name).into(), (*value).into())));
        Ok(App { server: Server::start(&setup.wrs, setup.server_core, true, &environment)? })
    }

    /// Starts a server with the durable histories of a layout.
    pub fn with_logs(setup: &Setup, scratch: &Scratch, layout: Layout) -> io::Result<App> {
        let app = App::start(setup, scratch, &[])?;
        for number in 0..layout.channels {
            retry(|| app.manage("POST", &format!("/channels/{LOG}:{number}/messages"), "first"))?;
        }
        Ok(app)
    }

    pub fn address(&self) -> SocketAddr {
        self.server.address
    }

    pub fn manage(&self, method: &str, path: &str, body: &str) -> io::Result<Value> {
        let separator = if path.contains('?') { '&' } else { '?' };
        wrs::request(self.address(), method, &format!("{path}{separator}auth={API_TOKEN}"), body)
    }

    /// A backend that posts batches to random ones of the first `channels` of a namespace.
    pub fn backend(&self, namespace: &str, channels: usize, index: usize, batch: usize) -> io::Result<Connection> {
        let paths = (0..channels).map(|number| format!("/channels/{namespace}:{number}/messages?auth={API_TOKEN}"));
        wrs::publisher(self.address(), paths.collect(), index, batch)
    }

    /// Opens `/connect` for a user, and waits until its subscription is open if it has one.
    pub fn user(&self, index: usize, channel: Option<&str>, client: impl Client + 'static) -> io::Result<Connection> {
        let channels = channel.map(|channel| format!("&channels={channel}")).unwrap_or_default();
        let path = format!("/connect?token={}{channels}", jwt(&format!("user{index}"), Value::Null));
        let mut stream = driver::connect(self.address())?;
        let input = conn::upgrade(&mut stream, &Room::plain(self.address(), path))?;
        let greeting = if channel.is_some() { r#""event":"open""# } else { r#""event":"hello""# };
        let input = driver::read_until(&mut stream, input, greeting)?;
        Ok(Connection::new(stream, client).with_input(input))
    }
}

impl System for App {
    fn servers(&self) -> &[Server] {
        std::slice::from_ref(&self.server)
    }

    fn publisher(&self, index: usize, batch: usize) -> io::Result<Connection> {
        self.user(index, None, Pipeliner { operations: batch, messages: Messages::new(index) })
    }

    fn stream(&self, index: usize) -> io::Result<[Connection; 2]> {
        let (path, token) = (format!("/channels/{LOG}:{index}"), jwt("reader", Value::Null));
        let mut reader = driver::connect(self.address())?;
        write!(reader, "GET {path}/events?token={token} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        driver::read_until(&mut reader, Vec::new(), "wrs.open")?;
        let writer = wrs::publisher(self.address(), [format!("{path}/messages?auth={API_TOKEN}")].into(), index, 1)?;
        Ok([writer, Connection::new(reader, driver::PayloadCounter)])
    }
}

/// Sends several `publish` operations in one write.
struct Pipeliner {
    operations: usize,
    messages: Messages,
}

impl Client for Pipeliner {
    fn request(&mut self, out: &mut Vec<u8>) {
        for id in 0..self.operations {
            let data = self.messages.payload();
            frame::text(format!(r#"{{"op":"publish","id":{id},"channel":"{LOG}:0","data":{data}}}"#).as_bytes(), out);
        }
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let (mut confirmed, mut error) = (0, None);
        let used = frame::scan(input, |_, event| match event {
            _ if event.starts_with(br#"{"event":"ok""#) => confirmed += 1,
            _ if event.starts_with(br#"{"event":"hello""#) => {}
            _ => error = Some(unexpected(event)),
        })?;
        error.map_or(Ok((used, confirmed)), Err)
    }
}

/// Posts what `message` returns, which is a channel and a body, with a bearer token.
pub struct Poster<F> {
    pub token: String,
    pub message: F,
}

impl<F: FnMut() -> (String, String)> Client for Poster<F> {
    fn request(&mut self, out: &mut Vec<u8>) {
        let ((channel, body), token) = ((self.message)(), &self.token);
        let _ = write!(out, "POST /channels/{channel}/messages HTTP/1.1\r\nHost: localhost\r\n");
        let _ = write!(out, "Authorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        Ok(http::response(input)?.map_or((0, 0), |(length, _)| (length, 1)))
    }
}
