//! Fan-out over each transport: WebSockets, Pusher, SSE and long polling. The publisher does not receive its own
//! messages.
//!
//! As in `fanout`, a message stays outstanding until the slowest reader has it, and each reader must see the numbers without a gap,
//! in order. Each reader also compares what it receives with the payload that was sent.

use super::Outcome;
use super::ledger::Ledger;
use super::span::Span;
use crate::load::conn::{Conn, READ_SIZE, head_end};
use crate::load::frame;
use crate::load::poll::Poll;
use crate::load::pusher;
use crate::load::service::{Room, Service};
use crate::payload;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

/// The time allowed for the server to admit all readers. A long poll gets no response that would confirm its
/// subscription.
const SETTLE: Duration = Duration::from_millis(400);

/// The readers' transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// A WebSocket.
    Socket,
    /// A WebSocket on `/connect`.
    Multiplexed,
    /// A WebSocket with the Pusher protocol. The publisher then uses it too.
    Pusher,
    /// Server-Sent Events.
    Events,
    /// Long polls on one connection per reader. Each poll resumes where the previous response ended.
    Polls,
}

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Readers {
    /// The readers' transport.
    pub by: By,
    /// The number of readers.
    pub readers: usize,
    /// The payload size in bytes.
    pub size: usize,
    /// Messages in each write of the publisher.
    pub window: usize,
    /// Whether the channel keeps a history.
    pub history: bool,
}

/// The endpoints of the publisher and the readers.
struct Paths {
    sender: Room,
    reader: Room,
    /// The path of a long poll, to which the cursor is appended.
    since: String,
}

enum Reader {
    Socket(Conn),
    Events { socket: TcpStream, inbox: Vec<u8> },
    Polls { socket: TcpStream, inbox: Vec<u8> },
}

impl Readers {
    /// Runs the workload, and counts deliveries. A latency is the time until the slowest reader has the message.
    ///
    /// # Errors
    /// Fails if a connection fails or closes, or if a reader gets a status other than 200.
    pub fn run(&self, service: Service, mut span: Span) -> io::Result<Outcome> {
        let paths = self.paths(service)?;
        let mut poll = Poll::new()?;
        let mut buffer = vec![0; READ_SIZE];
        let mut open = |key| self.open(&paths, key, &poll, &mut buffer).map(|reader| (reader, 0));
        let mut readers: Vec<(Reader, u64)> = (0..self.readers).map(&mut open).collect::<io::Result<_>>()?;
        let mut sender = self.connect(&paths.sender, self.readers, &poll, &mut buffer)?;
        thread::sleep(SETTLE);
        let messages = Messages::new(self.size);
        let mut ledger = Ledger::new(1, self.readers, self.window);
        let (mut ready, mut bytes) = (Vec::new(), 0);
        span.restart();
        let (mut progress, mut is_running) = (Instant::now(), true);
        loop {
            let now = Instant::now();
            let silence = now.saturating_duration_since(progress);
            if ledger.can_sample(silence) {
                is_running = span.is_running(now, ledger.delivered)?;
            }
            if ledger.is_over(is_running, silence) {
                break;
            }
            let mut encode = |number| {
                let text = messages.text(number);
                let text = if self.by == By::Pusher { pusher::event(&text) } else { text };
                frame::text(text.as_bytes(), &mut sender.outgoing);
            };
            if is_running && ledger.fill(0, &mut encode) {
                sender.flush(&poll)?;
            }
            poll.wait(Duration::from_millis(100), &mut ready)?;
            let now = Instant::now();
            for &key in &ready {
                let Some((reader, expected)) = readers.get_mut(key) else {
                    sender.receive(&mut buffer, |_| ())?;
                    sender.flush(&poll)?;
                    continue;
                };
                let mut each = |number| ledger.arrive(0, expected, number, now);
                bytes += reader.receive(&paths, &messages, &mut buffer, &mut each)?;
                progress = now;
            }
        }
        let (lost, delivered) = (ledger.lost(), ledger.delivered.max(1));
        let bytes = bytes as f64 / delivered as f64;
        let mut outcome = span.outcome(lost, ledger.times, vec![format!("{bytes:.0} bytes each")])?;
        outcome.bytes = bytes;
        Ok(outcome)
    }

    fn paths(&self, service: Service) -> io::Result<Paths> {
        let address = service.address();
        let room = |path: String| Room::plain(address, path);
        match service {
            Service::Relay(_) if self.by == By::Pusher => {
                let way = || room(pusher::PATH.into());
                Ok(Paths { sender: way(), reader: way(), since: String::new() })
            }
            Service::Relay(_) => {
                let (id, token) = Service::make(&mut TcpStream::connect(address)?, address, "pub-sub", self.history)?;
                let way = match self.by {
                    By::Socket | By::Multiplexed | By::Pusher => "connect",
                    By::Events => "events",
                    By::Polls => "messages",
                };
                let reader = match self.by {
                    By::Multiplexed => format!("/connect?channels={id}&token={token}"),
                    _ => format!("/channels/{id}/{way}?token={token}"),
                };
                Ok(Paths {
                    sender: room(format!("/channels/{id}/connect?token={token}&echo=false&pull=false")),
                    since: format!("{reader}&wait=30s&since="),
                    reader: room(reader),
                })
            }
            Service::Peer(_) => Err(io::Error::other("a peer has WebSockets only: use fanout")),
        }
    }

    /// Opens a WebSocket that is subscribed to the channel.
    fn connect(&self, room: &Room, key: usize, poll: &Poll, buffer: &mut [u8]) -> io::Result<Conn> {
        let mut conn = Conn::open(room, key, poll)?;
        if self.by == By::Pusher {
            pusher::join(&mut conn, buffer)?;
        }
        Ok(conn)
    }

    fn open(&self, paths: &Paths, key: usize, poll: &Poll, buffer: &mut [u8]) -> io::Result<Reader> {
        if matches!(self.by, By::Socket | By::Multiplexed | By::Pusher) {
            return self.connect(&paths.reader, key, poll, buffer).map(Reader::Socket);
        }
        let Room { address, path, .. } = &paths.reader;
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        let (inbox, reader): (_, fn(_, _) -> _) = if self.by == By::Events {
            let accept = "Accept: text/event-stream";
            write!(socket, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{accept}\r\n\r\n")?;
            (begun(&mut socket)?, |socket, inbox| Reader::Events { socket, inbox })
        } else {
            socket.write_all(first_poll(paths).as_bytes())?;
            (Vec::new(), |socket, inbox| Reader::Polls { socket, inbox })
        };
        socket.set_nonblocking(true)?;
        poll.add(&socket, key)?;
        Ok(reader(socket, inbox))
    }
}

impl Reader {
    /// Reads the available input, and calls `each(number)` for every message. Returns the number of bytes received.
    fn receive(
        &mut self,
        paths: &Paths,
        messages: &Messages,
        buffer: &mut [u8],
        each: &mut dyn FnMut(u64),
    ) -> io::Result<usize> {
        match self {
            Reader::Socket(conn) => {
                let mut bytes = 0;
                conn.receive(buffer, |payload| {
                    bytes += payload.len() + if payload.len() < 126 { 2 } else { 4 };
                    messages.scan(payload, each);
                })?;
                Ok(bytes)
            }
            Reader::Events { socket, inbox } => {
                let came = take(socket, inbox, buffer)?;
                let used = messages.scan(inbox, each);
                inbox.drain(..used);
                Ok(came)
            }
            Reader::Polls { socket, inbox } => {
                let came = take(socket, inbox, buffer)?;
                while let Some((body, end)) = find_response(inbox)? {
                    messages.scan(inbox.get(body..end).unwrap_or_default(), each);
                    let head = String::from_utf8_lossy(inbox.get(..body).unwrap_or_default()).into_owned();
                    socket.write_all(next_poll(paths, &head).as_bytes())?;
                    inbox.drain(..end);
                }
                Ok(came)
            }
        }
    }
}

fn take(socket: &mut TcpStream, inbox: &mut Vec<u8>, buffer: &mut [u8]) -> io::Result<usize> {
    match socket.read(buffer) {
        Ok(0) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed")),
        Ok(taken) => {
            inbox.extend_from_slice(buffer.get(..taken).unwrap_or_default());
            Ok(taken)
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        Err(error) => Err(error),
    }
}

/// Reads the head of a streaming response, and returns the bytes that followed it.
fn begun(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (mut response, mut piece) = (Vec::new(), [0; 1024]);
    while head_end(&response).is_none() {
        let taken = socket.read(&mut piece)?;
        if taken == 0 {
            return Err(io::Error::other("no answer to a request for events"));
        }
        response.extend_from_slice(piece.get(..taken).unwrap_or_default());
    }
    let end = head_end(&response).unwrap_or_default();
    check(response.get(..end).unwrap_or_default())?;
    Ok(response.split_off(end))
}

fn check(head: &[u8]) -> io::Result<()> {
    if head.starts_with(b"HTTP/1.1 200 ") {
        return Ok(());
    }
    Err(io::Error::other(format!("a reader was refused: {}", String::from_utf8_lossy(head))))
}

/// Returns the start and end of the first response's body, if it is complete.
fn find_response(inbox: &[u8]) -> io::Result<Option<(usize, usize)>> {
    let Some(body) = head_end(inbox) else { return Ok(None) };
    let head = inbox.get(..body).unwrap_or_default();
    check(head)?;
    let head = String::from_utf8_lossy(head);
    let length: usize = field(&head, "content-length").parse().map_err(|_| io::Error::other("no Content-Length"))?;
    Ok(Some((body, body + length)).filter(|(_, end)| *end <= inbox.len()))
}

fn field<'h>(head: &'h str, name: &str) -> &'h str {
    let mut fields = head.split("\r\n").filter_map(|line| line.split_once(':'));
    fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value.trim())
}

fn first_poll(paths: &Paths) -> String {
    let (since, address) = (&paths.since, paths.reader.address);
    format!("GET {since}now HTTP/1.1\r\nHost: {address}\r\n\r\n")
}

/// Returns the poll that resumes after the response with this head.
fn next_poll(paths: &Paths, head: &str) -> String {
    let (since, address) = (&paths.since, paths.reader.address);
    format!("GET {since}{} HTTP/1.1\r\nHost: {address}\r\n\r\n", field(head, "wrs-cursor"))
}

/// The payloads of a run, and how to recognise them inside any transport's framing.
struct Messages {
    /// What follows the sequence number in each payload: as sent, and escaped as in a JSON string.
    suffixes: Vec<(String, String)>,
}

impl Messages {
    fn new(size: usize) -> Self {
        let suffixes = payload::pool(size).into_iter().map(|mut payload| {
            let suffix = payload.split_off(payload::PREFIX.len() + payload::DIGITS);
            let escaped = suffix.replace('"', "\\\"");
            (suffix, escaped)
        });
        Self { suffixes: suffixes.collect() }
    }

    fn text(&self, sequence: u64) -> String {
        let suffix = payload::select(&self.suffixes, sequence).map_or("", |(suffix, _)| suffix);
        [payload::PREFIX, &String::from_utf8_lossy(&payload::digits(sequence)), suffix].concat()
    }

    /// Calls `each(sequence)` for every complete message, with `u64::MAX` for a damaged one. Returns the bytes consumed.
    fn scan(&self, bytes: &[u8], each: &mut dyn FnMut(u64)) -> usize {
        let mut rest = bytes;
        while let Some(start) = rest.iter().position(|byte| *byte == b'#') {
            let message = rest.get(start + 1..).unwrap_or_default();
            let Some((sequence, length)) = self.check(message) else { return bytes.len() - rest.len() + start };
            each(sequence);
            rest = message.get(length..).unwrap_or_default();
        }
        bytes.len()
    }

    /// The sequence number at the start of `bytes` and the length of the message from there; `None` if it is incomplete.
    fn check(&self, bytes: &[u8]) -> Option<(u64, usize)> {
        let (digits, rest) = bytes.split_at_checked(payload::DIGITS)?;
        let Some(sequence) = payload::parse_digits(digits) else { return Some((u64::MAX, 0)) };
        let (plain, escaped) = payload::select(&self.suffixes, sequence)?;
        let suffix = if *rest.first()? == b'\\' { escaped } else { plain };
        let is_intact = rest.get(..suffix.len())? == suffix.as_bytes();
        Some(if is_intact { (sequence, payload::DIGITS + suffix.len()) } else { (u64::MAX, 0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(stream: &str) -> (Vec<u64>, &str) {
        let mut seen = Vec::new();
        let used = Messages::new(64).scan(stream.as_bytes(), &mut |number| seen.push(number));
        (seen, &stream[used..])
    }

    #[test]
    fn messages_are_found_in_any_framing() {
        let [plain, escaped, partial] = [7, 8, 9].map(|sequence| Messages::new(64).text(sequence));
        let escaped = serde_json::json!({ "data": escaped });
        let stream = format!("1c\r\nid: a-1\ndata: {plain}\n\n\r\n{escaped}data: {}", &partial[..40]);
        assert_eq!(scan(&stream), (vec![7, 8], &partial[payload::PREFIX.len() - 1..40]));
    }

    #[test]
    fn a_message_that_was_changed_has_no_number() {
        let message = Messages::new(64).text(7);
        for (from, to) in [("note", "nose"), ("#0", "#\n"), ("007", "008")] {
            assert_eq!(scan(&message.replacen(from, to, 1)), (vec![u64::MAX], ""));
        }
    }

    #[test]
    fn a_poll_resumes_where_the_response_ended() {
        let input = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nWRS-Cursor: a-7\r\n\r\n{}HTTP";
        let (body, end) = find_response(input).unwrap().unwrap();
        assert_eq!(&input[body..end], b"{}");
        let room = || Room::plain("127.0.0.1:80".parse().unwrap(), String::new());
        let paths = Paths { sender: room(), reader: room(), since: "/m?since=".into() };
        let head = String::from_utf8_lossy(&input[..body]);
        assert!(next_poll(&paths, &head).starts_with("GET /m?since=a-7 HTTP/1.1\r\n"));
        assert!(find_response(b"HTTP/1.1 410 Gone\r\n\r\n").is_err());
    }
}
