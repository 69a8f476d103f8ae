//! Many connections on `/connect`, which one thread writes to and reads.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_benches::load::poll::Poll;
use wrs_benches::load::service::Room;
use wrs_benches::load::{conn, driver, frame, tokens};

/// The longest wait for the frames of one step.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The index of a connection in its crowd.
pub(crate) type Client = usize;

/// An operation, and the client that sends it.
pub(crate) type Operation = (Client, Value);

pub(crate) fn subscribe(client: Client, channel: &str) -> Operation {
    (client, json!({ "op": "subscribe", "channel": channel }))
}

/// The `event` of a frame, or `message`. The server writes that field first.
pub(crate) fn event_of(frame: &str) -> &str {
    frame.strip_prefix(r#"{"event":""#).and_then(|rest| rest.split('"').next()).unwrap_or("message")
}

struct Socket {
    stream: TcpStream,
    input: Vec<u8>,
}

pub(crate) struct Crowd {
    sockets: Vec<Option<Socket>>,
    poll: Poll,
    buffer: Vec<u8>,
}

impl Crowd {
    pub(crate) fn new() -> io::Result<Crowd> {
        Ok(Crowd { sockets: Vec::new(), poll: Poll::new()?, buffer: vec![0; 1 << 16] })
    }

    /// Connects with a user's JWT, or else with the API token.
    pub(crate) fn connect(&mut self, address: SocketAddr, user: Option<&str>) -> io::Result<Client> {
        let query = match user {
            Some(user) => format!("token={}", tokens::jwt(user, Value::Null)),
            None => format!("auth={}", tokens::API_TOKEN),
        };
        let mut stream = driver::connect(address)?;
        let input = conn::upgrade(&mut stream, &Room::plain(address, format!("/connect?{query}")))?;
        let client = self.sockets.len();
        self.poll.add(&stream, client)?;
        self.sockets.push(Some(Socket { stream, input }));
        Ok(client)
    }

    pub(crate) fn disconnect(&mut self, client: Client) {
        if let Some(socket) = self.sockets.get_mut(client) {
            *socket = None;
        }
    }

    /// Sends each client's operations in one write.
    pub(crate) fn send(&mut self, operations: &[Operation]) -> io::Result<()> {
        let mut writes: BTreeMap<Client, Vec<u8>> = BTreeMap::new();
        for (client, operation) in operations {
            frame::text(operation.to_string().as_bytes(), writes.entry(*client).or_default());
        }
        for (client, bytes) in writes {
            let socket = self.sockets.get_mut(client).and_then(Option::as_mut);
            socket.ok_or_else(|| io::Error::other("the client has disconnected"))?.stream.write_all(&bytes)?;
        }
        Ok(())
    }

    /// Reads until `counts` has accepted `count` frames. Other frames are dropped, and an `error` or `gap` fails.
    pub(crate) fn expect(&mut self, count: usize, mut counts: impl FnMut(Client, &str) -> bool) -> io::Result<()> {
        let (start, mut seen, mut ready) = (Instant::now(), 0, Vec::new());
        while seen < count {
            let late = || io::Error::other(format!("only {seen} of {count} frames have arrived"));
            self.poll.wait(WAIT_MAX.checked_sub(start.elapsed()).ok_or_else(late)?, &mut ready)?;
            for &client in &ready {
                self.read(client, |frame| seen += usize::from(counts(client, frame)))?;
            }
        }
        Ok(())
    }

    fn read(&mut self, client: Client, mut on_frame: impl FnMut(&str)) -> io::Result<()> {
        let Some(Some(socket)) = self.sockets.get_mut(client) else { return Ok(()) };
        match socket.stream.read(&mut self.buffer)? {
            0 => return Err(io::Error::other("a relay has closed a connection")),
            length => socket.input.extend_from_slice(self.buffer.get(..length).unwrap_or_default()),
        }
        let mut result = Ok(());
        let used = frame::scan(&socket.input, |opcode, payload| match str::from_utf8(payload) {
            Ok(text) if opcode != frame::CLOSE && !matches!(event_of(text), "error" | "gap") => on_frame(text),
            _ => result = Err(driver::unexpected(payload)),
        })?;
        socket.input.drain(..used);
        result
    }
}
