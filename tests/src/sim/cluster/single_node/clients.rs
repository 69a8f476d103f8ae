//! The random clients of a single-node run: channel clients, API clients, and misbehaving ones of both kinds.
//!
//! Unlike the clients of cluster runs, they read what they receive, respond to pings and complete the close handshake.

use std::collections::VecDeque;
use std::net::IpAddr;

use super::super::clients::creation_body;
use super::super::flow::ReadSpeed;
use super::super::model::{PATTERNS, RequestKind};
use super::super::net::End;
use super::super::state::State;
use super::super::world::World;
use super::faults::{ProtocolViolation, VIOLATIONS, malformed_http, violation_bytes};
use crate::kit::client::{Piece, frame, handshake};
use crate::patterns::MessageKind;

/// The maximum number of requests that an API client pipelines.
const PIPELINE_MAX: usize = 6;

/// A client's behavior.
#[derive(Debug, Default)]
pub struct Behavior {
    kind: Kind,
    /// The bytes that it has yet to send, one piece per action.
    unsent_pieces: VecDeque<Vec<u8>>,
    /// Whether it may leave a request unfinished, so that the node has to disconnect it.
    pub may_stall: bool,
    /// Whether it sends nothing but pongs from now on.
    pub silent: bool,
}

#[derive(Debug, Default)]
enum Kind {
    /// A scripted client, which takes no random actions.
    #[default]
    Scripted,
    /// A client that joins a channel.
    Channel {
        /// Whether it has read its 101.
        joined: bool,
        /// The maximum number of messages in one action.
        burst: u64,
        /// The protocol violation that it commits after joining, if any.
        fault: Option<ProtocolViolation>,
    },
    /// A client of the HTTP API.
    Api {
        /// Whether it has sent `Connection: close`.
        closing: bool,
    },
    /// A client that sends malformed or incomplete requests, or never reads the responses.
    Malformed,
}

impl Behavior {
    /// Whether its responses are left unparsed and unchecked.
    pub fn is_unchecked(&self) -> bool {
        matches!(self.kind, Kind::Malformed)
    }

    /// Whether it must get every response in full, even after it has shut down its side of the connection.
    pub fn is_api_client(&self) -> bool {
        matches!(self.kind, Kind::Api { .. })
    }
}

impl State {
    /// Passes received bytes to a client, which checks them and reacts.
    pub fn client_reads(&mut self, client_index: usize, bytes: &[u8]) {
        let now = self.now();
        self.model.clients[client_index].flow.read(now, bytes);
        while !self.model.clients[client_index].behavior.is_unchecked() {
            match self.model.clients[client_index].flow.next(&mut self.inflate) {
                Err(reason) => return self.model.record_violation(format!("client {client_index} {reason}")),
                Ok(None) => return,
                Ok(Some(piece)) => self.on_piece(client_index, piece),
            }
        }
    }

    /// Passes the end of the stream to a client, which then shuts down its own side. Invariant: the stream does not end within a
    /// frame or response, unless `may_abort` permits it.
    pub fn client_reads_eof(&mut self, client_index: usize) {
        let client = &self.model.clients[client_index];
        let excused = self.model.strict.as_ref().is_some_and(|strict| strict.may_abort());
        if client.flow.is_incomplete() && !client.behavior.is_unchecked() && !excused {
            self.model
                .record_violation(format!("the stream of client {client_index} ended within a frame or response"));
        }
        self.half_close(client_index);
    }

    fn on_piece(&mut self, client_index: usize, piece: Piece) {
        let client = &mut self.model.clients[client_index];
        let (first, payload) = match (piece, &mut client.behavior.kind) {
            (Piece::Response(response), Kind::Channel { joined, .. }) => {
                *joined = response.status == 101;
                if !*joined {
                    self.half_close(client_index);
                }
                return;
            }
            (Piece::Response(_), _) => return,
            (Piece::Frame(first, payload), _) => (first, payload),
        };
        let violates_protocol = matches!(client.behavior.kind, Kind::Channel { fault: Some(_), .. });
        let mut out = Vec::new();
        match first & 0x0F {
            8 => {
                if !std::mem::replace(&mut client.has_stopped_sending, true) && !client.has_sent_fin {
                    frame(&mut out, 0x88, &payload[..payload.len().min(2)], [1, 2, 3, 4]);
                    self.client_sends(client_index, out);
                }
                self.half_close(client_index);
            }
            9 if !client.has_stopped_sending && !client.has_sent_fin && !violates_protocol => {
                frame(&mut out, 0x8A, &payload, [9, 8, 7, 6]);
                self.client_sends(client_index, out);
            }
            _ => {}
        }
    }

    /// Whether a client can still send something that the node will read.
    pub(super) fn can_send(&self, client_index: usize) -> bool {
        let client = &self.model.clients[client_index];
        !client.has_sent_fin && matches!(self.connections[client.conn_index].ends, [End::Client(_), End::Shard { .. }])
    }

    /// Encodes a message as frames. In single-node runs some messages are fragmented, and some of those have a ping in between.
    pub fn frames(&mut self, opcode: u8, payload: &[u8]) -> Vec<u8> {
        let (mut out, mask) = (Vec::new(), self.mask());
        if self.plan.alone.is_none() || payload.len() < 2 || self.random.below(5) > 0 {
            frame(&mut out, 0x80 | opcode, payload, mask);
            return out;
        }
        let cut = 1 + self.random.below(payload.len() as u64 - 1) as usize;
        frame(&mut out, opcode, &payload[..cut], mask);
        if self.random.coin() {
            frame(&mut out, 0x89, b"between", mask);
        }
        frame(&mut out, 0x80, &payload[cut..], mask);
        out
    }

    /// In single-node runs, sometimes rewrites a message with a needless JSON escape or a forged origin. Returns the text to send
    /// and the text that must arrive.
    pub fn obfuscate(&mut self, verb: MessageKind, sent: String, received: String) -> (String, String) {
        if self.plan.alone.is_none() || self.random.below(3) > 0 {
            return (sent, received);
        }
        match verb {
            MessageKind::Request => (sent.replacen('{', "{\"origin\":\"forged\",", 1), received),
            MessageKind::Reply(_) => {
                let escaped = sent.replacen("\"reply\"", "\"re\\u0070ly\"", 1);
                (escaped.clone(), escaped)
            }
            MessageKind::Malformed => {
                let other = format!("{{\"type\":\"request\",\"origin\":5}}{sent}");
                (other.clone(), other)
            }
            MessageKind::Plain => (sent, received),
        }
    }
}

/// Performs one action of a random client, or connects a new one.
pub fn random_action(world: &mut World) {
    let state = &world.state;
    world.channel_clients.retain(|client_index| state.can_send(*client_index));
    let has_room = world.channel_clients.len() < world.state.plan.conns_max;
    if has_room && (world.channel_clients.is_empty() || world.state.random.below(6) == 0) {
        return connect_random_client(world);
    }
    let Some(client_index) = world.state.random.pick(&world.channel_clients).copied() else { return };
    let state = &mut world.state;
    let behavior = &mut state.model.clients[client_index].behavior;
    if behavior.silent {
        return;
    }
    if let Some(piece) = behavior.unsent_pieces.pop_front() {
        let completes_handshake = behavior.unsent_pieces.is_empty() && matches!(behavior.kind, Kind::Channel { .. });
        state.client_sends(client_index, piece);
        if completes_handshake {
            state.record_request(client_index, RequestKind::Join);
        }
        return;
    }
    if state.is_backlogged(client_index) {
        return;
    }
    match state.model.clients[client_index].behavior.kind {
        Kind::Channel { joined: true, burst, fault } if !state.model.clients[client_index].has_stopped_sending => {
            channel_client_action(state, client_index, burst, fault);
        }
        Kind::Api { closing: false } => api_client_action(state, client_index),
        Kind::Malformed if state.random.below(10) == 0 => state.disconnect(client_index),
        Kind::Scripted | Kind::Channel { .. } | Kind::Api { .. } | Kind::Malformed => {}
    }
}

/// Sends a request from every API client on a shard that can still send one.
pub fn send_api_requests(state: &mut State, shard: usize) {
    for client_index in 0..state.model.clients.len() {
        let client = &state.model.clients[client_index];
        let is_on_shard = state.connections[client.conn_index].ends[1].owner() == Some((0, shard));
        if is_on_shard && state.can_send(client_index) && matches!(client.behavior.kind, Kind::Api { closing: false }) {
            api_client_action(state, client_index);
        }
    }
}

/// Connects a new client of a random kind.
fn connect_random_client(world: &mut World) {
    let state = &mut world.state;
    let hostile_percent = state.plan.alone.as_ref().map_or(0, |workload| workload.hostile);
    let hostile = state.random.below(100) < hostile_percent;
    let reading = match state.random.below(20) {
        0 if hostile => ReadSpeed::Never,
        1..=3 if hostile => ReadSpeed::Slow,
        _ => ReadSpeed::Prompt,
    };
    let window = [1, 100, 5_000, 65_536][state.random.below(4) as usize];
    let window = if reading == ReadSpeed::Prompt { window.max(5_000) } else { window };
    let has_no_channels = !state.model.channels.iter().any(|channel| channel.deleted_at.is_none());
    let kind = match state.random.below(10) {
        _ if hostile && state.random.below(3) == 0 => Kind::Malformed,
        0..=2 => Kind::Api { closing: false },
        _ if has_no_channels => Kind::Api { closing: false },
        _ => Kind::Channel { joined: false, burst: 1, fault: None },
    };
    let shard = state.random.below(state.nodes[0].workers.len() as u64) as usize;
    let from = IpAddr::from([10, 0, 1, state.random.below(6) as u8]);
    let Some(client_index) = world.connect_from(from, 0, shard, reading, window) else { return };
    world.channel_clients.push(client_index);
    let state = &mut world.state;
    match kind {
        Kind::Channel { .. } => join(state, client_index, hostile),
        Kind::Api { .. } => {
            state.model.clients[client_index].behavior.kind = kind;
            api_client_action(state, client_index);
        }
        Kind::Malformed => {
            let (unsent_pieces, reads) = malformed_http(&mut state.random);
            let client = &mut state.model.clients[client_index];
            if !reads {
                client.reading = ReadSpeed::Never;
            }
            client.behavior = Behavior { kind, unsent_pieces, may_stall: true, silent: false };
        }
        Kind::Scripted => {}
    }
}

fn join(state: &mut State, client_index: usize, hostile: bool) {
    let random = &mut state.random;
    let channels = &state.model.channels;
    let alive: Vec<usize> = (0..channels.len())
        .filter(|channel_index| channels[*channel_index].deleted_at.is_none() || random.below(20) == 0)
        .collect();
    let Some(channel_index) = random.pick(&alive).copied() else { return };
    let echo = random.below(4) > 0;
    let pull = random.below(4) > 0;
    let floods = state.plan.alone.as_ref().is_some_and(|workload| workload.floods);
    let burst = match random.below(3) {
        0 if floods => 40,
        1 => 6,
        _ => 1,
    };
    let fault = if hostile && random.coin() { random.pick(&VIOLATIONS).copied() } else { None };
    let query = format!("{}{}", if echo { "" } else { "&echo=false" }, if pull { "" } else { "&pull=false" });
    let (deflate, token_transport) = (random.coin(), random.below(3));
    let request =
        handshake(&channels[channel_index].id, &query, deflate, token_transport, &channels[channel_index].token)
            .into_bytes();
    let cut = (random.below(8) == 0).then(|| 1 + random.below(request.len() as u64 - 1) as usize);
    let client = &mut state.model.clients[client_index];
    client.channel = Some(channel_index);
    client.echo = echo;
    client.pull = pull;
    client.behavior.kind = Kind::Channel { joined: false, burst, fault };
    match cut {
        Some(cut) => {
            client.behavior.unsent_pieces = [request[..cut].to_vec(), request[cut..].to_vec()].into();
            client.behavior.may_stall = true;
        }
        None => state.send_http_request(client_index, request, RequestKind::Join),
    }
}

fn channel_client_action(state: &mut State, client_index: usize, burst: u64, fault: Option<ProtocolViolation>) {
    if let Some(fault) = fault {
        if state.random.below(4) == 0 {
            violate_protocol(state, client_index, fault);
        }
        return;
    }
    match state.random.below(60) {
        0 => send_random_close(state, client_index),
        1 => state.disconnect(client_index),
        2 | 3 => {
            let (mut out, mask) = (Vec::new(), state.mask());
            frame(&mut out, 0x89, b"are you there?", mask);
            state.client_sends(client_index, out);
        }
        4..=25 => {}
        _ => {
            for _ in 0..1 + state.random.below(burst) {
                if state.send_message(client_index).is_none() {
                    break;
                }
            }
            if state.random.below(40) == 0 {
                send_random_close(state, client_index);
            }
        }
    }
}

/// Sends a close frame, with or without a code, and sometimes shuts down the client's side at once.
fn send_random_close(state: &mut State, client_index: usize) {
    let (mut out, mask) = (Vec::new(), state.mask());
    let code = state.random.pick(&[Some(1000u16), Some(1001), Some(4000), None]).copied().flatten();
    match code {
        Some(code) => frame(&mut out, 0x88, &[&code.to_be_bytes()[..], b"bye"].concat(), mask),
        None => frame(&mut out, 0x88, b"", mask),
    }
    state.client_sends(client_index, out);
    let client = &mut state.model.clients[client_index];
    client.expected_close_codes.push(code.unwrap_or(1005));
    client.has_stopped_sending = true;
    if state.random.below(3) == 0 {
        state.half_close(client_index);
    }
}

fn violate_protocol(state: &mut State, client_index: usize, fault: ProtocolViolation) {
    let mask = state.mask();
    let (bytes, code) = violation_bytes(fault, state.plan.config.message_bytes_max, mask);
    state.client_sends(client_index, bytes);
    let client = &mut state.model.clients[client_index];
    match code {
        Some(code) => {
            client.has_stopped_sending = true;
            client.expected_close_codes.push(code);
        }
        None if matches!(fault, ProtocolViolation::PingFlood) => client.reading = ReadSpeed::Never,
        None => client.behavior.silent = true,
    }
}

/// Sends a random API request, and sometimes disconnects before the response.
fn api_client_action(state: &mut State, client_index: usize) {
    if state.model.clients[client_index].pending_requests.len() >= PIPELINE_MAX {
        return;
    }
    let (method, path, body, request_kind) = random_request(state);
    let closing = state.random.below(12) == 0;
    let end = if closing { "Connection: close\r\n" } else { "" };
    let request = match !body.is_empty() && state.random.below(3) == 0 {
        true => {
            let (a, b) = body.split_at(body.len() / 2);
            format!(
                "{method} {path} HTTP/1.1\r\nHost: a\r\n{end}Transfer-Encoding: chunked\r\n\r\n\
                 {:x}\r\n{a}\r\n{:x}\r\n{b}\r\n0\r\n\r\n",
                a.len(),
                b.len()
            )
        }
        false => format!("{method} {path} HTTP/1.1\r\nHost: a\r\n{end}Content-Length: {}\r\n\r\n{body}", body.len()),
    };
    state.send_http_request(client_index, request.into_bytes(), request_kind);
    state.model.clients[client_index].behavior.kind = Kind::Api { closing };
    if state.random.below(30) == 0 {
        // This is only a half-close, so the client must still get its responses.
        state.half_close(client_index);
    } else if state.random.below(60) == 0 {
        let conn_index = state.model.clients[client_index].conn_index;
        state.close_end(conn_index, 0, false);
    }
}

/// Draws a request. Returns its method, path and body, and the expected response.
fn random_request(state: &mut State) -> (&'static str, String, String, RequestKind) {
    let channels = &state.model.channels;
    let all = channels.len();
    let alive = channels.iter().filter(|channel| channel.deleted_at.is_none()).count();
    let random = &mut state.random;
    let newest = all.saturating_sub(1 + random.below(4) as usize);
    let channel_index = if random.below(3) > 0 { newest } else { random.below(all.max(1) as u64) as usize };
    let id = channels.get(channel_index).map_or("0000-0000", |channel| &channel.id);
    let none = String::new;
    match random.below(24) {
        0..=7 if alive < state.plan.channels_max => {
            let pattern = PATTERNS[random.below(PATTERNS.len() as u64) as usize];
            let limit = (random.below(4) == 0).then(|| 1 + random.below(4));
            let timeout = match random.below(8) {
                0 => Some(0),
                1 => Some(50 + random.below(500)),
                2 => Some(3_000),
                3 => None,
                _ => Some(86_400_000),
            };
            let body = creation_body(pattern, limit, timeout, false);
            ("POST", "/channels".to_owned(), body, RequestKind::Create(pattern, limit, timeout))
        }
        8..=12 if all > 0 => ("GET", format!("/channels/{id}"), none(), RequestKind::Get(channel_index)),
        13 if all > 0 && random.below(3) == 0 => {
            ("DELETE", format!("/channel/{id}"), none(), RequestKind::Delete(channel_index))
        }
        14 if random.below(12) == 0 => ("DELETE", "/reset".to_owned(), none(), RequestKind::Reset),
        15..=17 => ("GET", "/channels".to_owned(), none(), RequestKind::List),
        18 => ("GET", "/channels/0000-0000".to_owned(), none(), RequestKind::Status(&[404])),
        19 => ("POST", "/channels".to_owned(), "{\"pattern\":\"none\"}".to_owned(), RequestKind::Status(&[400])),
        20 => ("GET", "/readyz".to_owned(), none(), RequestKind::Status(&[200, 503])),
        21 => ("GET", "/metrics".to_owned(), none(), RequestKind::Status(&[200])),
        22 => ("PUT", "/channels".to_owned(), none(), RequestKind::Status(&[405])),
        _ => ("GET", "/cluster".to_owned(), none(), RequestKind::Status(&[200])),
    }
}
