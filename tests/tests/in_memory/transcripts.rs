//! Replays transcripts, which are readable records of a shard's inputs and the resulting actions.
//!
//! A transcript in `tests/transcripts` is a list of commands, each followed by `----` and its expected output. A line that
//! starts with `#` is a comment. `WRS_REWRITE=1` replaces the expected output with the actual output. Review the diff before
//! you commit it.
//!
//! | Command | Effect |
//! |---|---|
//! | `node KEY=VALUE…` | starts a new node; see `Runner::new` for the keys |
//! | `open A [SHARD]` | opens a connection named A |
//! | `last A` | opens a connection named A that uses one of the last file descriptors |
//! | `full` | accepting fails for lack of file descriptors, and resumes 50 ms later |
//! | `http A METHOD PATH [BODY]` | sends a request; `{x}` stands for a channel's id, `{x.token}` for its token |
//! | `raw A TEXT` | sends raw bytes, with the escapes `\r`, `\n` and `\xHH` |
//! | `create X BODY` | creates a channel, which later commands refer to as X |
//! | `join A X [SHARD] [QUERY]` | opens A and sends a WebSocket handshake for X, with the channel's token |
//! | `text A TEXT`, `binary A TEXT`, `frame A FIRST TEXT` | sends one masked frame; `{A}` stands for a client's id |
//! | `end A`, `lost A` | the client sends FIN; the connection is lost |
//! | `unsent A BYTES` | the socket is full, and BYTES remain unsent |
//! | `taken A BYTES` | the client has acknowledged BYTES in total |
//! | `backlog BYTES` | reports the memory used by all unsent output |
//! | `wait MILLIS` | advances time, and fires each deadline on the way |
//! | `freeze MILLIS` | advances time in one jump, as if the process had been stopped |
//! | `clock SECONDS` | sets the wall clock to a Unix time |
//! | `hold`, `go` | holds back the messages between shards; delivers them |
//! | `drain` | starts a graceful shutdown |

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use wrs_core::action::Effect;
use wrs_core::boot::Boot;
use wrs_core::config::Config;
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_tests::kit::client::{Piece, Stream, frame, handshake};
use wrs_tests::kit::shards::Shards;

/// The address of every client.
const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

#[derive(Default)]
struct Conn {
    shard: usize,
    id: u32,
    stream: Stream,
    stuck: Option<usize>,
    dirty: bool,
}

/// Runs the commands of a transcript on a node, and collects their output.
struct Runner {
    shards: Shards,
    held: bool,
    now: Time,
    conns: BTreeMap<String, Conn>,
    /// Maps random ids and tokens to the stable names that the output shows.
    names: BTreeMap<String, String>,
    texts: BTreeMap<String, String>,
    open: BTreeSet<String>,
    out: String,
    inflate: Inflate,
    ids: u32,
}

impl Runner {
    fn new(settings: &[&str]) -> Runner {
        let mut config = Config::default();
        for setting in settings {
            let (name, value) = setting.split_once('=').unwrap();
            let number: u64 = value.parse().unwrap();
            match name {
                "shards" => config.shards = number as u16,
                "message" => config.message_bytes_max = number as usize,
                "unsent" => config.unsent_bytes_max = number as usize,
                "send" => config.send_buffer_bytes_max = number as usize,
                "window" => config.peer_window_bytes = number as usize,
                "clients" => config.clients_max = number,
                "channels" => config.channels_max = number,
                "per-address" => config.clients_per_address_max = number,
                "ping" => config.ping_interval = (number > 0).then(|| Duration::from_millis(number)),
                "rate" => config.message_rate_max = number,
                "create-rate" => config.create_rate_max = number,
                "delay" => config.drain_delay = Duration::from_millis(number),
                "deflate" => config.deflate = number > 0,
                "header" => config.header_bytes_max = number as usize,
                "keepalive" => config.keepalive_timeout = Duration::from_millis(number),
                "list" => config.list_chunk = number as usize,
                _ => panic!("no setting {name}"),
            }
        }
        let boot = Boot::new(Arc::new(config), [9; 32], 8080, None);
        Runner {
            shards: Shards::new(&boot, |shard| shard),
            held: false,
            now: Time::from_millis(1),
            conns: BTreeMap::new(),
            names: BTreeMap::new(),
            texts: BTreeMap::new(),
            open: BTreeSet::new(),
            out: String::new(),
            inflate: Inflate::new(),
            ids: 0,
        }
    }

    fn handle(&mut self, here: usize, input: Input<'_>) {
        let mut actions = self.shards.handle(here, self.now, input);
        for effect in actions.drain_effects() {
            self.perform(here, effect);
        }
    }

    fn name_of(&self, here: usize, conn: ConnId) -> String {
        let is = |(_, candidate): &(&String, &Conn)| candidate.shard == here && candidate.id == conn.index;
        self.conns.iter().find(is).map(|(name, _)| name.clone()).unwrap_or("?".to_owned())
    }

    fn perform(&mut self, here: usize, effect: Effect) {
        let line = match effect {
            Effect::Send { conn, bytes } => {
                let name = self.name_of(here, conn);
                return self.show_sent(&name, &bytes);
            }
            Effect::Truncate { conn } => format!("{}: drop what is queued", self.name_of(here, conn)),
            Effect::Finish { conn } => {
                let name = self.name_of(here, conn);
                self.conns.get_mut(&name).unwrap().dirty = true;
                format!("{name}: end")
            }
            Effect::Close { conn } => {
                let name = self.name_of(here, conn);
                self.open.remove(&name);
                format!("{name}: closed")
            }
            Effect::Pause { conn } => format!("{}: pause", self.name_of(here, conn)),
            Effect::Resume { .. } => return,
            Effect::Forward { peer, message } => {
                if self.held {
                    let text = format!("{message:?}");
                    // The message's name follows the type and the outer variant in the `Debug` output.
                    let name = text.split([' ', '(', ')']).nth(2).unwrap_or_default();
                    writeln!(self.out, "shard {here} to {}: {name}", peer.0).unwrap();
                }
                self.shards.forward(here, peer, message);
                return;
            }
            Effect::Dial { address, .. } => format!("dial {address}"),
            Effect::Resolve { host } => format!("resolve {host}"),
            Effect::CallUrl { call, request } => format!("{call:?}: call {}:{}", request.host, request.port),
            Effect::HangUp { call } => format!("{call:?}: hang up"),
            Effect::Store(store) => format!("store {store:?}"),
            Effect::Fail { why } => format!("fail: {why}"),
            Effect::Log(event) => format!("log: {}", event.text(4)),
            Effect::Measure { ticket } => format!("measure for {ticket:?}"),
            Effect::StopListening => format!("shard {here}: accepts no more"),
            Effect::Stop => format!("shard {here}: stopped"),
            other => format!("{other:?}"),
        };
        let line = self.named(&line);
        writeln!(self.out, "{line}").unwrap();
    }

    /// Replaces random ids and tokens with their stable names.
    fn named(&self, text: &str) -> String {
        self.names.iter().fold(text.to_owned(), |text, (made, name)| text.replace(made, name))
    }

    fn show_sent(&mut self, name: &str, bytes: &[u8]) {
        let conn = self.conns.get_mut(name).unwrap();
        conn.dirty = true;
        conn.stream.feed(bytes);
        let mut pieces = Vec::new();
        while let Some(piece) = conn.stream.next(&mut self.inflate).unwrap() {
            pieces.push(piece);
        }
        for piece in pieces {
            let line = match piece {
                Piece::Response(response) => {
                    if let Some(id) = response.field("wrs-client-id") {
                        self.names.insert(id.to_owned(), format!("<client {name}>"));
                        self.texts.insert(format!("{{{name}}}"), id.to_owned());
                    }
                    let mut line = response.head.lines().next().unwrap_or_default().to_owned();
                    for field in [
                        "Date",
                        "Location",
                        "Allow",
                        "Retry-After",
                        "WWW-Authenticate",
                        "Connection",
                        "Sec-WebSocket-Protocol",
                        "Sec-WebSocket-Version",
                    ] {
                        if let Some(value) = response.field(field) {
                            write!(line, " | {field}: {value}").unwrap();
                        }
                    }
                    if !response.body.is_empty() {
                        write!(line, " | {}", response.body.escape_ascii()).unwrap();
                    }
                    unquoted(&line)
                }
                Piece::Frame(first, payload) => {
                    let kind = match first & 0x0F {
                        1 => "text",
                        2 => "binary",
                        8 => "close",
                        9 => "ping",
                        _ => "pong",
                    };
                    let (code, rest) = match (kind, payload.split_first_chunk()) {
                        ("close", Some((code, rest))) => (format!(" {}", u16::from_be_bytes(*code)), rest),
                        _ => (String::new(), &payload[..]),
                    };
                    unquoted(&format!("{kind}{code} {}", rest.escape_ascii())).trim_end().to_owned()
                }
            };
            let line = self.named(&line);
            writeln!(self.out, "{name} < {line}").unwrap();
        }
    }

    /// Runs the node until it is idle, without advancing time.
    fn settle(&mut self) {
        loop {
            if !self.held
                && let Some((here, input)) = self.shards.next_message()
            {
                self.handle(here, input);
                continue;
            }
            if let Some(name) = self.conns.iter().find(|(_, conn)| conn.dirty).map(|(name, _)| name.clone()) {
                let conn = self.conns.get_mut(&name).unwrap();
                conn.dirty = false;
                let (here, id, unsent) = (conn.shard, conn.id, conn.stuck.unwrap_or(0));
                if self.open.contains(&name) {
                    self.handle(here, Input::Flushed { conn: ConnId { index: id, generation: 0 }, unsent });
                }
                continue;
            }
            match self.shards.first_due(self.now) {
                Some(here) => self.handle(here, Input::Timeout),
                None => return,
            }
        }
    }

    fn wait(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        loop {
            self.settle();
            match self.shards.next_deadline().filter(|at| *at <= until) {
                Some(at) => self.now = self.now.max(at),
                None => break,
            }
        }
        self.now = until;
    }

    fn open(&mut self, name: &str, shard: usize) {
        let conn = self.new_conn(name, shard);
        self.handle(shard, Input::Opened { conn, from: FROM });
    }

    fn new_conn(&mut self, name: &str, shard: usize) -> ConnId {
        self.ids += 1;
        let id = self.ids;
        self.conns.insert(name.to_owned(), Conn { shard, id, ..Conn::default() });
        self.open.insert(name.to_owned());
        ConnId { index: id, generation: 0 }
    }

    fn receive(&mut self, name: &str, mut bytes: Vec<u8>) {
        let conn = &self.conns[name];
        let (here, conn) = (conn.shard, ConnId { index: conn.id, generation: 0 });
        self.handle(here, Input::Received { conn, bytes: &mut bytes });
    }

    /// Replaces placeholders such as `{x}` with the actual ids and tokens.
    fn filled(&self, text: &str) -> String {
        self.texts.iter().fold(text.to_owned(), |text, (name, made)| text.replace(name, made))
    }

    fn command(&mut self, command: &str) {
        let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
        let rest = self.filled(rest);
        let words: Vec<&str> = rest.split(' ').collect();
        let after = |count: usize| rest.splitn(count + 1, ' ').nth(count).unwrap_or_default();
        match verb {
            "node" => *self = Runner::new(&rest.split_whitespace().collect::<Vec<_>>()),
            "open" => self.open(words[0], words.get(1).map_or(0, |shard| shard.parse().unwrap())),
            "last" => {
                let conn = self.new_conn(words[0], 0);
                self.handle(0, Input::OpenedLast { conn, from: FROM });
            }
            "full" => {
                self.handle(0, Input::AcceptPaused { why: "Too many open files".to_owned() });
                self.now = self.now + Duration::from_millis(50);
                self.handle(0, Input::AcceptResumed);
            }
            "http" => {
                let body = after(3);
                let head =
                    format!("{} {} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", words[1], words[2], body.len());
                self.receive(words[0], (head + body).into_bytes());
            }
            "raw" => self.receive(words[0], unescaped(after(1))),
            "create" => self.create(words[0], after(1)),
            "join" => {
                let (id, token) = (
                    self.texts[&format!("{{{}}}", words[1])].clone(),
                    self.texts[&format!("{{{}.token}}", words[1])].clone(),
                );
                let shard = words.get(2).map_or(0, |shard| shard.parse().unwrap());
                self.open(words[0], shard);
                let query = words.get(3).copied().unwrap_or_default();
                self.receive(words[0], handshake(&id, query, false, 0, &token).into_bytes());
            }
            "text" | "binary" | "frame" => {
                let (first, payload) = match verb {
                    "text" => (0x81, after(1)),
                    "binary" => (0x82, after(1)),
                    _ => (u8::from_str_radix(words[1], 16).unwrap(), after(2)),
                };
                let mut out = Vec::new();
                frame(&mut out, first, &unescaped(payload), [1, 2, 3, 4]);
                self.receive(words[0], out);
            }
            "end" | "lost" => {
                let conn = &self.conns[words[0]];
                let (here, conn) = (conn.shard, ConnId { index: conn.id, generation: 0 });
                if verb == "end" {
                    self.handle(here, Input::Ended { conn });
                } else {
                    self.open.remove(words[0]);
                    self.handle(here, Input::Closed { conn });
                }
            }
            "unsent" => {
                let conn = self.conns.get_mut(words[0]).unwrap();
                conn.stuck = Some(words[1].parse().unwrap());
                conn.dirty = true;
            }
            "taken" => {
                let conn = &self.conns[words[0]];
                let (here, conn) = (conn.shard, ConnId { index: conn.id, generation: 0 });
                self.handle(here, Input::Taken { conn, bytes: words[1].parse().unwrap() });
            }
            "backlog" => {
                let bytes = words[0].parse().unwrap();
                self.handle(0, Input::Backlog { shard: bytes, most: bytes, node: bytes });
            }
            "wait" => self.wait(words[0].parse().unwrap()),
            "freeze" => self.now = self.now + Duration::from_millis(words[0].parse().unwrap()),
            "clock" => {
                let since_epoch = Duration::from_secs(words[0].parse().unwrap());
                for here in 0..self.shards.len() {
                    self.handle(here, Input::Clock { since_epoch });
                }
            }
            "hold" => self.held = true,
            "go" => self.held = false,
            "drain" => {
                for here in 0..self.shards.len() {
                    self.handle(here, Input::Drain);
                }
            }
            _ => panic!("no command {verb}"),
        }
        self.settle();
    }

    fn create(&mut self, name: &str, body: &str) {
        let conn = format!("creator of {name}");
        self.open(&conn, 0);
        let head = format!(
            "POST /channels HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let shown = std::mem::take(&mut self.out);
        self.receive(&conn, (head + body).into_bytes());
        self.settle();
        let made = std::mem::replace(&mut self.out, shown);
        let part = |key: &str| {
            let (_, rest) = made.split_once(&format!("\"{key}\":\"")).unwrap_or_else(|| panic!("no {key} in {made}"));
            rest.split('"').next().unwrap_or_default().to_owned()
        };
        let (id, token) = (part("id"), part("token"));
        self.names.insert(id.clone(), format!("<{name}>"));
        self.names.insert(token.clone(), format!("<token of {name}>"));
        self.texts.insert(format!("{{{name}}}"), id);
        self.texts.insert(format!("{{{name}.token}}"), token);
        let made = self.named(&made);
        self.out.push_str(&made);
        let gone = ConnId { index: self.conns[&conn].id, generation: 0 };
        self.open.remove(&conn);
        self.handle(0, Input::Closed { conn: gone });
    }
}

/// Undoes the escaping of quotes and backslashes by `escape_ascii`.
fn unquoted(text: &str) -> String {
    text.replace("\\\"", "\"").replace("\\\\", "\\")
}

/// Converts the escapes `\r`, `\n` and `\xHH` to bytes.
fn unescaped(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        out.extend_from_slice(before.as_bytes());
        let taken = match after.as_bytes().first() {
            Some(b'r') => (b'\r', 1),
            Some(b'n') => (b'\n', 1),
            Some(b'x') => (u8::from_str_radix(&after[1..3], 16).unwrap(), 3),
            _ => (b'\\', 0),
        };
        out.push(taken.0);
        rest = &after[taken.1..];
    }
    out.extend_from_slice(rest.as_bytes());
    out
}

/// Runs the commands of a transcript, and returns the transcript with the actual output.
fn rerun(text: &str) -> String {
    let mut runner = Runner::new(&[]);
    let (mut out, mut lines) = (String::new(), text.lines().peekable());
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            writeln!(out, "{line}").unwrap();
            continue;
        }
        runner.out.clear();
        runner.command(line);
        assert!(runner.texts.len() < 100, "the transcript has too many placeholders");
        if lines.peek() == Some(&"----") {
            lines.next();
            while lines.peek().is_some_and(|line| !line.is_empty()) {
                lines.next();
            }
        }
        writeln!(out, "{line}\n----\n{}", runner.out.trim_end()).unwrap();
        if runner.out.trim_end().is_empty() {
            out.truncate(out.trim_end().len());
            out.push('\n');
        }
    }
    out
}

#[test]
fn every_transcript_matches_its_recorded_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("transcripts");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 8, "transcripts are missing");
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let now = rerun(&text);
        if std::env::var_os("WRS_REWRITE").is_some() {
            std::fs::write(&file, now).unwrap();
            continue;
        }
        let first = text.lines().zip(now.lines()).enumerate().find(|(_, (was, is))| was != is);
        assert!(text == now, "{} differs from line {:?} on\n{now}", file.display(), first);
    }
}
