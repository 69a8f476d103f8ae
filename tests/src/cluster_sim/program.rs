//! The simulated clients: clients of the HTTP API, and channel clients that send numbered messages.

use std::net::{IpAddr, Ipv4Addr};

use wrs_core::unstable::pattern::Pattern;

use super::flow::Reading;
use super::model::{Asked, Mark, Message, Want, Why};
use super::net::{Chunk, End, Wire};
use super::state::{Event, Fact, State};
use super::world::World;
use crate::kit::client::{frame, handshake};
use crate::patterns::{Verb, promise};
use crate::sim::MICRO;

/// A client stops sending messages while more than this many of its bytes are in flight or unread.
const INBOUND_MAX: usize = 20_000;
/// The receive window of a slow client, in bytes.
const WINDOW: usize = 16_000;
/// The receive window of a client that reads immediately.
pub(super) const WINDOW_PROMPT: usize = 1 << 20;

impl World {
    /// Connects a client to a random shard of a node. Returns `None` if no shard is listening.
    pub fn connect(&mut self, slot: usize, prompt: bool) -> Option<usize> {
        let desks = &self.state.nodes[slot].desks;
        let listening: Vec<usize> = (0..desks.len()).filter(|shard| desks[*shard].listening).collect();
        let shard = *self.state.random.pick(&listening)?;
        self.connect_at(slot, shard, prompt)
    }

    /// Connects a client to the given shard. Returns `None` if it is not listening.
    pub fn connect_at(&mut self, slot: usize, shard: usize, prompt: bool) -> Option<usize> {
        let number = self.state.model.clients.len();
        let from = IpAddr::V4(Ipv4Addr::new(172, 16, (number >> 8) as u8, number as u8));
        let (reading, window) = if prompt { (Reading::Prompt, WINDOW_PROMPT) } else { (Reading::Slow, WINDOW) };
        self.connect_from(from, slot, shard, reading, window)
    }

    /// Connects a client from `address`, with a receive window of `window` bytes.
    pub fn connect_from(
        &mut self,
        from: IpAddr,
        slot: usize,
        shard: usize,
        reading: Reading,
        window: usize,
    ) -> Option<usize> {
        if !self.state.is_up(slot) || !self.state.nodes[slot].desks.get(shard)?.listening {
            return None;
        }
        let wire = self.state.wires.len();
        let run = self.state.nodes[slot].run;
        let (far, conn) = self.state.accept(slot, shard, wire, 1);
        let number = self.state.model.connect(wire, (slot, run), from, reading);
        self.state.wires.push(Wire::new([End::Program(number), far], window, None));
        self.state.fact(slot, shard, Fact::Opened { conn, from });
        Some(number)
    }

    /// Sends an HTTP request from a client.
    pub fn request(&mut self, number: usize, method: &str, path: &str, body: &str, want: Want) {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.state.ask(number, request.into_bytes(), want);
    }

    /// Connects a client and requests to join a channel.
    pub fn join(&mut self, slot: usize, channel: usize, pull: bool, echo: bool, prompt: bool) -> Option<usize> {
        let number = self.connect(slot, prompt)?;
        self.ask_to_be_on(number, channel, pull, echo);
        Some(number)
    }

    /// Sends the WebSocket handshake with which a connected client joins a channel.
    pub fn ask_to_be_on(&mut self, number: usize, channel: usize, pull: bool, echo: bool) {
        let (id, token) =
            (self.state.model.channels[channel].id.clone(), self.state.model.channels[channel].token.clone());
        let client = &mut self.state.model.clients[number];
        client.channel = Some(channel);
        client.pull = pull;
        client.echo = echo;
        let mut query = String::new();
        if !pull {
            query.push_str("&pull=false");
        }
        if !echo {
            query.push_str("&echo=false");
        }
        let way = self.state.random.below(3);
        self.state.ask(number, handshake(&id, &query, false, way, &token).into_bytes(), Want::Join);
    }

    /// Sends a request to create a channel.
    pub fn create(&mut self, number: usize, pattern: Pattern, limit: Option<u64>, timeout: Option<u64>, history: bool) {
        let body = creation(pattern, limit, timeout, history);
        self.request(number, "POST", "/channels", &body, Want::Create(pattern, limit, timeout));
    }
}

impl State {
    /// Sends a request and records it as pending.
    pub fn ask(&mut self, number: usize, request: Vec<u8>, want: Want) {
        self.program_sends(number, request);
        self.has_asked(number, want);
    }

    /// Records a request as pending. Its last byte must just have been sent.
    pub fn has_asked(&mut self, number: usize, want: Want) {
        let client = &mut self.model.clients[number];
        client.answer = None;
        client.marks.push_back((client.sent, Mark::Request));
        client.asked.push_back(Asked { want, since: None, sure: false, gone: false });
    }

    /// Whether too many of a client's bytes are in flight or unread.
    pub(super) fn is_clogged(&mut self, number: usize) -> bool {
        let wire = &mut self.wires[self.model.clients[number].wire];
        let unread = wire.ends[1].sock().map_or(0, |sock| sock.inbox.len());
        wire.pipes[0].flight_bytes + unread > INBOUND_MAX
    }

    pub(super) fn mask(&mut self) -> [u8; 4] {
        (self.random.bits() as u32).to_le_bytes()
    }

    /// Disconnects a client without a close frame.
    pub fn hang_up(&mut self, number: usize) {
        let wire = self.model.clients[number].wire;
        self.leaves(number);
        match self.random.below(2) {
            0 => self.drop_end(wire, 0, false),
            _ => self.end_of(number),
        }
    }

    /// Records that a client is about to leave. In a cluster it counts as gone at once, because its node may never learn of it.
    /// On a single node it counts as gone when the node has noticed.
    pub(super) fn leaves(&mut self, number: usize) {
        match self.model.exact {
            Some(_) => self.model.clients[number].done = true,
            None => self.model.end(number, Why::Left),
        }
    }

    /// Shuts down a client's side of the connection. The client keeps reading.
    pub(super) fn end_of(&mut self, number: usize) {
        let client = &mut self.model.clients[number];
        if !std::mem::replace(&mut client.fin, true) {
            let wire = client.wire;
            self.send(wire, 0, Chunk::Fin);
        }
    }

    /// Sends a close frame from a client.
    pub fn say_goodbye(&mut self, number: usize) {
        let mut out = Vec::new();
        let mask = self.mask();
        frame(&mut out, 0x88, &1000u16.to_be_bytes(), mask);
        self.program_sends(number, out);
        self.model.clients[number].faults.push(1000);
        self.leaves(number);
    }

    /// Sends one numbered message that suits the channel's pattern. Returns its index, or `None` if the client cannot send now.
    pub fn send_message(&mut self, number: usize) -> Option<usize> {
        if self.is_clogged(number) {
            return None;
        }
        let channel = self.model.clients[number].channel?;
        let pattern = self.model.channels[channel].pattern;
        let mark = self.model.messages.len();
        let padding = "~".repeat(self.random.below(self.plan.payload_max + 1) as usize);
        let tag = format!("#{mark}#{padding}");
        let (verb, sent, received) = match promise(pattern).requests {
            true => self.envelope(number, &tag),
            false => (Verb::Plain, tag.clone(), tag),
        };
        let (sent, received) = self.in_other_words(verb, sent, received);
        Some(self.send_numbered(number, verb, &sent, received))
    }

    /// Sends a message of the type `request`, and returns its index.
    pub fn send_request(&mut self, number: usize) -> usize {
        let mark = self.model.messages.len();
        let own = self.model.clients[number].id.clone();
        let sent = format!("{{\"type\":\"request\",\"m\":\"#{mark}#\"}}");
        let received = format!("{{\"origin\":\"{own}\",\"type\":\"request\",\"m\":\"#{mark}#\"}}");
        self.send_numbered(number, Verb::Request, &sent, received)
    }

    /// Sends a reply to the client `to`, and returns its index.
    pub fn send_reply(&mut self, number: usize, to: usize) -> usize {
        let mark = self.model.messages.len();
        let id = self.model.clients[to].id.clone();
        let text = format!("{{\"type\":\"reply\",\"origin\":\"{id}\",\"m\":\"#{mark}#\"}}");
        self.send_numbered(number, Verb::Reply(Some(to)), &text.clone(), text)
    }

    fn send_numbered(&mut self, number: usize, verb: Verb, sent: &str, received: String) -> usize {
        let opcode = 1 + self.random.below(2) as u8;
        let out = self.frames(opcode, sent.as_bytes());
        let mark = self.model.messages.len();
        let client = &mut self.model.clients[number];
        client.serial += 1;
        client.marks.push_back((client.sent + out.len() as u64, Mark::Message(mark)));
        let serial = client.serial;
        let channel = client.channel.unwrap_or(usize::MAX);
        self.model.messages.push(Message {
            sender: number,
            channel,
            serial,
            opcode,
            payload: received.into_bytes(),
            verb,
            taken: None,
            got: Vec::new(),
        });
        self.model.open.push(mark);
        self.program_sends(number, out);
        mark
    }

    /// Builds a random message for `req-repl` or `fan-in-out`. Returns its kind, the text to send and the text that must arrive.
    fn envelope(&mut self, number: usize, tag: &str) -> (Verb, String, String) {
        let own = self.model.clients[number].id.clone();
        let request = self.model.clients[number].requests.pop_front();
        match (self.random.below(20), request) {
            (0, _) => {
                let bad = ["not json ", "{\"type\":\"what\"}", "{\"type\":\"reply\"}", "[]"];
                let text = bad[self.random.below(4) as usize].to_owned() + tag;
                (Verb::Malformed, text.clone(), text)
            }
            (1, _) => {
                let to = self.random.below(self.model.clients.len() as u64 + 1) as usize;
                let to = Some(to).filter(|to| self.model.clients.get(*to).is_some_and(|client| !client.id.is_empty()));
                let id =
                    to.map_or("0123456789abcdef0000000000000001".to_owned(), |to| self.model.clients[to].id.clone());
                let text = format!("{{\"type\":\"reply\",\"origin\":\"{id}\",\"m\":\"{tag}\"}}");
                (Verb::Reply(to), text.clone(), text)
            }
            (2..=15, Some(id)) => {
                let to = self.model.clients.iter().position(|client| client.id == id);
                let text = format!("{{ \"m\":\"{tag}\", \"origin\" : \"{id}\",\"type\":\"reply\"}}");
                (Verb::Reply(to), text.clone(), text)
            }
            _ => {
                let sent = format!("{{\"type\":\"request\",\"m\":\"{tag}\"}}");
                (Verb::Request, sent, format!("{{\"origin\":\"{own}\",\"type\":\"request\",\"m\":\"{tag}\"}}"))
            }
        }
    }
}

/// The body of a request to create a channel.
pub(super) fn creation(pattern: Pattern, limit: Option<u64>, timeout: Option<u64>, history: bool) -> String {
    let text = |n: Option<u64>| n.map_or("-1".to_owned(), |n| n.to_string());
    format!(
        "{{\"pattern\":\"{}\",\"clientLimit\":{},\"timeout\":{},\"history\":{history}}}",
        pattern.as_str(),
        text(limit),
        text(timeout),
    )
}

/// Performs a random client action and schedules the next one.
pub fn act(world: &mut World) {
    let next = 100 * MICRO + world.state.random.exponential(world.state.plan.act_us * MICRO);
    world.state.agenda.after(next, Event::Act);
    let clients = &world.state.model.clients;
    world.users.retain(|number| clients[*number].lasts());
    world.members.retain(|number| clients[*number].lasts());
    let places: Vec<usize> =
        (0..world.open.len()).filter(|slot| world.open[*slot] && world.state.is_up(*slot)).collect();
    let Some(slot) = world.state.random.pick(&places).copied() else { return };
    let channels: Vec<usize> = (0..world.state.model.channels.len())
        .filter(|at| {
            world.state.model.channels[*at].gone.is_none() && world.state.model.channels[*at].timed_out.is_none()
        })
        .collect();
    let room = world.members.len() < world.state.plan.conns_max;
    match world.state.random.below(100) {
        0..=4 if world.users.len() < 4 => {
            if let Some(number) = world.connect(slot, true) {
                world.users.push(number);
            }
        }
        5..=14 => {
            if let Some(number) = world.state.random.pick(&world.users).copied() {
                user_acts(world, number, &channels);
            }
        }
        15..=26 if room && !channels.is_empty() => {
            let channel = channels[world.state.random.below(channels.len() as u64) as usize];
            let pull = world.state.random.below(4) > 0;
            let echo = world.state.random.below(4) > 0;
            let prompt = world.state.random.below(25) > 0;
            if let Some(number) = world.join(slot, channel, pull, echo, prompt) {
                world.members.push(number);
            }
        }
        _ if world.users.is_empty() => {
            if let Some(number) = world.connect(slot, true) {
                world.users.push(number);
            }
        }
        _ => {
            if let Some(number) = world.state.random.pick(&world.members).copied() {
                member_acts(world, number);
            } else if let Some(number) = world.state.random.pick(&world.users).copied() {
                user_acts(world, number, &channels);
            }
        }
    }
}

fn user_acts(world: &mut World, number: usize, channels: &[usize]) {
    let client = &world.state.model.clients[number];
    if client.asked.len() >= 3 || client.done {
        return;
    }
    let all = world.state.model.channels.len() as u64;
    let some = world.state.random.pick(channels).copied();
    let any = Some(world.state.random.below(all.max(1)) as usize).filter(|_| all > 0);
    let some = if world.state.random.below(4) == 0 { any } else { some };
    let deletes = world.state.plan.deletes;
    let creates = channels.len() < world.state.plan.channels_max;
    match (world.state.random.below(40), some) {
        (0..=14, _) if creates => {
            let pattern = Pattern::IN_MEMORY[world.state.random.below(Pattern::IN_MEMORY.len() as u64) as usize];
            let limit = (world.state.random.below(3) == 0).then(|| 1 + world.state.random.below(4));
            let newer = world.state.plan.aim.upgrade && world.state.random.below(3) == 0;
            let pattern = if newer { Pattern::PubSub } else { pattern };
            let short = world.state.plan.timeouts && world.state.random.below(2) == 0;
            let timeout = match world.state.random.below(3) {
                _ if short => Some(1_000 + world.state.random.below(4_000)),
                0 => None,
                _ => Some(86_400_000),
            };
            world.create(number, pattern, limit, timeout, newer);
        }
        (15..=17, Some(at)) if deletes => {
            let path = format!("/channels/{}", world.state.model.channels[at].id);
            world.request(number, "DELETE", &path, "", Want::Delete(at));
        }
        (18, _) if deletes && world.state.random.below(8) == 0 => {
            world.request(number, "DELETE", "/reset", "", Want::Reset);
        }
        (19..=20, _) => world.request(number, "GET", "/channels", "", Want::List),
        (21, _) => world.request(number, "GET", "/cluster", "", Want::Anything),
        (22, _) => world.request(number, "GET", "/readyz", "", Want::Anything),
        (23, _) => world.state.hang_up(number),
        (_, Some(at)) => {
            let path = format!("/channels/{}", world.state.model.channels[at].id);
            world.request(number, "GET", &path, "", Want::Get(at));
        }
        _ => {}
    }
}

fn member_acts(world: &mut World, number: usize) {
    if !world.state.model.clients[number].is_there() || world.state.model.clients[number].done {
        return;
    }
    match world.state.random.below(80) {
        0 => world.state.say_goodbye(number),
        1 => world.state.hang_up(number),
        _ => {
            let burst = world.state.plan.burst;
            for _ in 0..1 + world.state.random.below(burst) {
                if world.state.send_message(number).is_none() {
                    break;
                }
            }
        }
    }
}
