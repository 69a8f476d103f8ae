//! The random clients of a single-node run: channel clients, API clients, and misbehaving ones of both kinds.
//!
//! Unlike the clients of cluster runs, they read what they receive, respond to pings and complete the close handshake.

use std::collections::VecDeque;
use std::net::IpAddr;

use super::super::flow::Reading;
use super::super::model::{PATTERNS, Want};
use super::super::net::End;
use super::super::program::creation;
use super::super::state::State;
use super::super::world::World;
use super::faults::{FAULTS, Fault, faulty, rude};
use crate::kit::client::{Piece, frame, handshake};
use crate::patterns::Verb;

/// The maximum number of requests that an API client pipelines.
const ASKED_MAX: usize = 6;

/// A client's behavior.
#[derive(Debug, Default)]
pub struct Program {
    kind: Kind,
    /// The bytes that it has yet to send, one piece per action.
    drip: VecDeque<Vec<u8>>,
    /// Whether it may leave a request unfinished, so that the node has to disconnect it.
    pub dawdles: bool,
    /// Whether it sends nothing but pongs from now on.
    pub silent: bool,
}

#[derive(Debug, Default)]
enum Kind {
    /// A scripted client, which takes no random actions.
    #[default]
    Led,
    /// A client that joins a channel.
    Member {
        /// Whether it has read its 101.
        joined: bool,
        /// The maximum number of messages in one action.
        burst: u64,
        /// The protocol violation that it commits after joining, if any.
        fault: Option<Fault>,
    },
    /// A client of the HTTP API.
    User {
        /// Whether it has sent `Connection: close`.
        closing: bool,
    },
    /// A client that sends malformed or incomplete requests, or never reads the responses.
    Rude,
}

impl Program {
    /// Whether its responses are left unparsed and unchecked.
    pub fn is_opaque(&self) -> bool {
        matches!(self.kind, Kind::Rude)
    }

    /// Whether it must get every response in full, even after it has shut down its side of the connection.
    pub fn is_user(&self) -> bool {
        matches!(self.kind, Kind::User { .. })
    }
}

impl State {
    /// Passes received bytes to a client, which checks them and reacts.
    pub fn program_reads(&mut self, number: usize, bytes: &[u8]) {
        let now = self.now();
        self.model.clients[number].flow.read(now, bytes);
        while !self.model.clients[number].program.is_opaque() {
            match self.model.clients[number].flow.next(&mut self.inflate) {
                Err(why) => return self.model.break_off(format!("client {number} {why}")),
                Ok(None) => return,
                Ok(Some(piece)) => self.has_read(number, piece),
            }
        }
    }

    /// Passes the end of the stream to a client, which then shuts down its own side. Invariant: the stream does not end within a
    /// frame or response, unless `may_abort` permits it.
    pub fn program_reads_the_end(&mut self, number: usize) {
        let client = &self.model.clients[number];
        let excused = self.model.exact.as_ref().is_some_and(|exact| exact.may_break_off(self.now()));
        if client.flow.is_cut() && !client.program.is_opaque() && !excused {
            self.model.break_off(format!("the stream of client {number} ended within a frame or response"));
        }
        self.end_of(number);
    }

    fn has_read(&mut self, number: usize, piece: Piece) {
        let client = &mut self.model.clients[number];
        let (first, payload) = match (piece, &mut client.program.kind) {
            (Piece::Answer(response), Kind::Member { joined, .. }) => {
                *joined = response.status == 101;
                if !*joined {
                    self.end_of(number);
                }
                return;
            }
            (Piece::Answer(_), _) => return,
            (Piece::Frame(first, payload), _) => (first, payload),
        };
        let breaks_rules = matches!(client.program.kind, Kind::Member { fault: Some(_), .. });
        let mut out = Vec::new();
        match first & 0x0F {
            8 => {
                if !std::mem::replace(&mut client.done, true) && !client.fin {
                    frame(&mut out, 0x88, &payload[..payload.len().min(2)], [1, 2, 3, 4]);
                    self.program_sends(number, out);
                }
                self.end_of(number);
            }
            9 if !client.done && !client.fin && !breaks_rules => {
                frame(&mut out, 0x8A, &payload, [9, 8, 7, 6]);
                self.program_sends(number, out);
            }
            _ => {}
        }
    }

    /// Whether a client can still send something that the node will read.
    pub(super) fn can_speak(&self, number: usize) -> bool {
        let client = &self.model.clients[number];
        !client.fin && matches!(self.wires[client.wire].ends, [End::Program(_), End::Shard { .. }])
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
    pub fn in_other_words(&mut self, verb: Verb, sent: String, received: String) -> (String, String) {
        if self.plan.alone.is_none() || self.random.below(3) > 0 {
            return (sent, received);
        }
        match verb {
            Verb::Request => (sent.replacen('{', "{\"origin\":\"forged\",", 1), received),
            Verb::Reply(_) => {
                let escaped = sent.replacen("\"reply\"", "\"re\\u0070ly\"", 1);
                (escaped.clone(), escaped)
            }
            Verb::Malformed => {
                let other = format!("{{\"type\":\"request\",\"origin\":5}}{sent}");
                (other.clone(), other)
            }
            Verb::Plain => (sent, received),
        }
    }
}

/// Performs one action of a random client, or connects a new one.
pub fn act(world: &mut World) {
    let state = &world.state;
    world.members.retain(|number| state.can_speak(*number));
    let room = world.members.len() < world.state.plan.conns_max;
    if room && (world.members.is_empty() || world.state.random.below(6) == 0) {
        return arrive(world);
    }
    let Some(number) = world.state.random.pick(&world.members).copied() else { return };
    let state = &mut world.state;
    let program = &mut state.model.clients[number].program;
    if program.silent {
        return;
    }
    if let Some(piece) = program.drip.pop_front() {
        let asks = program.drip.is_empty() && matches!(program.kind, Kind::Member { .. });
        state.program_sends(number, piece);
        if asks {
            state.has_asked(number, Want::Join);
        }
        return;
    }
    if state.is_clogged(number) {
        return;
    }
    match state.model.clients[number].program.kind {
        Kind::Member { joined: true, burst, fault } if !state.model.clients[number].done => {
            member_acts(state, number, burst, fault);
        }
        Kind::User { closing: false } => user_acts(state, number),
        Kind::Rude if state.random.below(10) == 0 => state.hang_up(number),
        Kind::Led | Kind::Member { .. } | Kind::User { .. } | Kind::Rude => {}
    }
}

/// Sends a request from every API client on a shard that can still send one.
pub fn ask_something(state: &mut State, shard: usize) {
    for number in 0..state.model.clients.len() {
        let client = &state.model.clients[number];
        let here = state.wires[client.wire].ends[1].place() == Some((0, shard));
        if here && state.can_speak(number) && matches!(client.program.kind, Kind::User { closing: false }) {
            user_acts(state, number);
        }
    }
}

/// Connects a new client of a random kind.
fn arrive(world: &mut World) {
    let state = &mut world.state;
    let hard = state.plan.alone.as_ref().map_or(0, |alone| alone.hostile);
    let hostile = state.random.below(100) < hard;
    let reading = match state.random.below(20) {
        0 if hostile => Reading::Never,
        1..=3 if hostile => Reading::Slow,
        _ => Reading::Prompt,
    };
    let window = [1, 100, 5_000, 65_536][state.random.below(4) as usize];
    let window = if reading == Reading::Prompt { window.max(5_000) } else { window };
    let nobody = !state.model.channels.iter().any(|channel| channel.gone.is_none());
    let kind = match state.random.below(10) {
        _ if hostile && state.random.below(3) == 0 => Kind::Rude,
        0..=2 => Kind::User { closing: false },
        _ if nobody => Kind::User { closing: false },
        _ => Kind::Member { joined: false, burst: 1, fault: None },
    };
    let shard = state.random.below(state.nodes[0].desks.len() as u64) as usize;
    let from = IpAddr::from([10, 0, 1, state.random.below(6) as u8]);
    let Some(number) = world.connect_from(from, 0, shard, reading, window) else { return };
    world.members.push(number);
    let state = &mut world.state;
    match kind {
        Kind::Member { .. } => join(state, number, hostile),
        Kind::User { .. } => {
            state.model.clients[number].program.kind = kind;
            user_acts(state, number);
        }
        Kind::Rude => {
            let (drip, reads) = rude(&mut state.random);
            let client = &mut state.model.clients[number];
            if !reads {
                client.reading = Reading::Never;
            }
            client.program = Program { kind, drip, dawdles: true, silent: false };
        }
        Kind::Led => {}
    }
}

fn join(state: &mut State, number: usize, hostile: bool) {
    let random = &mut state.random;
    let channels = &state.model.channels;
    let alive: Vec<usize> =
        (0..channels.len()).filter(|at| channels[*at].gone.is_none() || random.below(20) == 0).collect();
    let Some(at) = random.pick(&alive).copied() else { return };
    let echo = random.below(4) > 0;
    let pull = random.below(4) > 0;
    let floods = state.plan.alone.as_ref().is_some_and(|alone| alone.floods);
    let burst = match random.below(3) {
        0 if floods => 40,
        1 => 6,
        _ => 1,
    };
    let fault = if hostile && random.coin() { random.pick(&FAULTS).copied() } else { None };
    let query = format!("{}{}", if echo { "" } else { "&echo=false" }, if pull { "" } else { "&pull=false" });
    let (deflate, way) = (random.coin(), random.below(3));
    let request = handshake(&channels[at].id, &query, deflate, way, &channels[at].token).into_bytes();
    let cut = (random.below(8) == 0).then(|| 1 + random.below(request.len() as u64 - 1) as usize);
    let client = &mut state.model.clients[number];
    client.channel = Some(at);
    client.echo = echo;
    client.pull = pull;
    client.program.kind = Kind::Member { joined: false, burst, fault };
    match cut {
        Some(cut) => {
            client.program.drip = [request[..cut].to_vec(), request[cut..].to_vec()].into();
            client.program.dawdles = true;
        }
        None => state.ask(number, request, Want::Join),
    }
}

fn member_acts(state: &mut State, number: usize, burst: u64, fault: Option<Fault>) {
    if let Some(fault) = fault {
        if state.random.below(4) == 0 {
            break_rules(state, number, fault);
        }
        return;
    }
    match state.random.below(60) {
        0 => part(state, number),
        1 => state.hang_up(number),
        2 | 3 => {
            let (mut out, mask) = (Vec::new(), state.mask());
            frame(&mut out, 0x89, b"are you there?", mask);
            state.program_sends(number, out);
        }
        4..=25 => {}
        _ => {
            for _ in 0..1 + state.random.below(burst) {
                if state.send_message(number).is_none() {
                    break;
                }
            }
            if state.random.below(40) == 0 {
                part(state, number);
            }
        }
    }
}

/// Sends a close frame, with or without a code, and sometimes shuts down the client's side at once.
fn part(state: &mut State, number: usize) {
    let (mut out, mask) = (Vec::new(), state.mask());
    let code = state.random.pick(&[Some(1000u16), Some(1001), Some(4000), None]).copied().flatten();
    match code {
        Some(code) => frame(&mut out, 0x88, &[&code.to_be_bytes()[..], b"bye"].concat(), mask),
        None => frame(&mut out, 0x88, b"", mask),
    }
    state.program_sends(number, out);
    let client = &mut state.model.clients[number];
    client.faults.push(code.unwrap_or(1005));
    client.done = true;
    if state.random.below(3) == 0 {
        state.end_of(number);
    }
}

fn break_rules(state: &mut State, number: usize, fault: Fault) {
    let mask = state.mask();
    let (bytes, code) = faulty(fault, state.plan.config.message_bytes_max, mask);
    state.program_sends(number, bytes);
    let client = &mut state.model.clients[number];
    match code {
        Some(code) => {
            client.done = true;
            client.faults.push(code);
        }
        None if matches!(fault, Fault::PingFlood) => client.reading = Reading::Never,
        None => client.program.silent = true,
    }
}

/// Sends a random API request, and sometimes disconnects before the response.
fn user_acts(state: &mut State, number: usize) {
    if state.model.clients[number].asked.len() >= ASKED_MAX {
        return;
    }
    let (method, path, body, want) = wish(state);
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
    state.ask(number, request.into_bytes(), want);
    state.model.clients[number].program.kind = Kind::User { closing };
    if state.random.below(30) == 0 {
        // This is only a half-close, so the client must still get its responses.
        state.end_of(number);
    } else if state.random.below(60) == 0 {
        let wire = state.model.clients[number].wire;
        state.drop_end(wire, 0, false);
    }
}

/// Draws a request. Returns its method, path and body, and the expected response.
fn wish(state: &mut State) -> (&'static str, String, String, Want) {
    let channels = &state.model.channels;
    let all = channels.len();
    let alive = channels.iter().filter(|channel| channel.gone.is_none()).count();
    let random = &mut state.random;
    let newest = all.saturating_sub(1 + random.below(4) as usize);
    let some = if random.below(3) > 0 { newest } else { random.below(all.max(1) as u64) as usize };
    let id = channels.get(some).map_or("0000-0000", |channel| &channel.id);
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
            let body = creation(pattern, limit, timeout, false);
            ("POST", "/channels".to_owned(), body, Want::Create(pattern, limit, timeout))
        }
        8..=12 if all > 0 => ("GET", format!("/channels/{id}"), none(), Want::Get(some)),
        13 if all > 0 && random.below(3) == 0 => ("DELETE", format!("/channel/{id}"), none(), Want::Delete(some)),
        14 if random.below(12) == 0 => ("DELETE", "/reset".to_owned(), none(), Want::Reset),
        15..=17 => ("GET", "/channels".to_owned(), none(), Want::List),
        18 => ("GET", "/channels/0000-0000".to_owned(), none(), Want::Status(&[404])),
        19 => ("POST", "/channels".to_owned(), "{\"pattern\":\"none\"}".to_owned(), Want::Status(&[400])),
        20 => ("GET", "/readyz".to_owned(), none(), Want::Status(&[200, 503])),
        21 => ("GET", "/metrics".to_owned(), none(), Want::Status(&[200])),
        22 => ("PUT", "/channels".to_owned(), none(), Want::Status(&[405])),
        _ => ("GET", "/cluster".to_owned(), none(), Want::Status(&[200])),
    }
}
