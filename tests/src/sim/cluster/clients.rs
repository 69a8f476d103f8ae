//! The simulated clients: clients of the HTTP API, and channel clients that send numbered messages.

use std::net::{IpAddr, Ipv4Addr};

use wrs_core::unstable::pattern::Pattern;

use super::flow::ReadSpeed;
use super::model::{Boundary, EndReason, Message, PendingRequest, RequestKind};
use super::net::{Chunk, End, TcpConnection};
use super::state::{Event, HostInput, State};
use super::world::World;
use crate::kit::client::{frame, handshake};
use crate::patterns::{MessageKind, guarantee};
use crate::sim::MICRO;

/// A client stops sending messages while more than this many of its bytes are in flight or unread.
const INBOUND_MAX: usize = 20_000;
/// The receive window of a slow client, in bytes.
const WINDOW_SLOW: usize = 16_000;
/// The receive window of a client that reads immediately.
pub(super) const WINDOW_PROMPT: usize = 1 << 20;

impl World {
    /// Connects a client to a random shard of a node. Returns `None` if no shard is listening.
    pub fn connect(&mut self, slot: usize, prompt: bool) -> Option<usize> {
        let workers = &self.state.nodes[slot].workers;
        let listening: Vec<usize> = (0..workers.len()).filter(|shard| workers[*shard].listening).collect();
        let shard = *self.state.random.pick(&listening)?;
        self.connect_at(slot, shard, prompt)
    }

    /// Connects a client to the given shard. Returns `None` if it is not listening.
    pub fn connect_at(&mut self, slot: usize, shard: usize, prompt: bool) -> Option<usize> {
        let client_index = self.state.model.clients.len();
        let address = IpAddr::V4(Ipv4Addr::new(172, 16, (client_index >> 8) as u8, client_index as u8));
        let (reading, window) =
            if prompt { (ReadSpeed::Prompt, WINDOW_PROMPT) } else { (ReadSpeed::Slow, WINDOW_SLOW) };
        self.connect_from(address, slot, shard, reading, window)
    }

    /// Connects a client from `address`, with a receive window of `window` bytes.
    pub fn connect_from(
        &mut self,
        address: IpAddr,
        slot: usize,
        shard: usize,
        reading: ReadSpeed,
        window: usize,
    ) -> Option<usize> {
        if !self.state.is_up(slot) || !self.state.nodes[slot].workers.get(shard)?.listening {
            return None;
        }
        let conn_index = self.state.connections.len();
        let pid = self.state.nodes[slot].pid;
        let (far, conn) = self.state.accept(slot, shard, conn_index, 1);
        let client_index = self.state.model.connect(conn_index, (slot, pid), address, reading);
        self.state.connections.push(TcpConnection::new([End::Client(client_index), far], window, None));
        self.state.queue_input(slot, shard, HostInput::Opened { conn, from: address });
        Some(client_index)
    }

    /// Sends an HTTP request from a client.
    pub fn request(&mut self, client_index: usize, method: &str, path: &str, body: &str, request_kind: RequestKind) {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.state.send_http_request(client_index, request.into_bytes(), request_kind);
    }

    /// Connects a client and requests to join a channel.
    pub fn join(&mut self, slot: usize, channel: usize, pull: bool, echo: bool, prompt: bool) -> Option<usize> {
        let client_index = self.connect(slot, prompt)?;
        self.request_join(client_index, channel, pull, echo);
        Some(client_index)
    }

    /// Sends the WebSocket handshake with which a connected client joins a channel.
    pub fn request_join(&mut self, client_index: usize, channel: usize, pull: bool, echo: bool) {
        let (id, token) =
            (self.state.model.channels[channel].id.clone(), self.state.model.channels[channel].token.clone());
        let client = &mut self.state.model.clients[client_index];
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
        let token_transport = self.state.random.below(3);
        self.state.send_http_request(
            client_index,
            handshake(&id, &query, false, token_transport, &token).into_bytes(),
            RequestKind::Join,
        );
    }

    /// Sends a request to create a channel.
    pub fn create(
        &mut self,
        client_index: usize,
        pattern: Pattern,
        limit: Option<u64>,
        timeout: Option<u64>,
        history: bool,
    ) {
        let body = creation_body(pattern, limit, timeout, history);
        self.request(client_index, "POST", "/channels", &body, RequestKind::Create(pattern, limit, timeout));
    }
}

impl State {
    /// Sends a request and records it as pending.
    pub fn send_http_request(&mut self, client_index: usize, request: Vec<u8>, request_kind: RequestKind) {
        self.client_sends(client_index, request);
        self.record_request(client_index, request_kind);
    }

    /// Records a request as pending. Its last byte must just have been sent.
    pub fn record_request(&mut self, client_index: usize, request_kind: RequestKind) {
        let client = &mut self.model.clients[client_index];
        client.response = None;
        client.boundaries.push_back((client.bytes_sent, Boundary::Request));
        client.pending_requests.push_back(PendingRequest {
            kind: request_kind,
            received_at: None,
            channel_existed: false,
            channel_was_deleted: false,
        });
    }

    /// Whether too many of a client's bytes are in flight or unread.
    pub(super) fn is_backlogged(&mut self, client_index: usize) -> bool {
        let connection = &mut self.connections[self.model.clients[client_index].conn_index];
        let unread = connection.ends[1].socket().map_or(0, |socket| socket.inbox.len());
        connection.pipes[0].in_flight_bytes + unread > INBOUND_MAX
    }

    pub(super) fn mask(&mut self) -> [u8; 4] {
        (self.random.bits() as u32).to_le_bytes()
    }

    /// Disconnects a client without a close frame.
    pub fn disconnect(&mut self, client_index: usize) {
        let conn_index = self.model.clients[client_index].conn_index;
        self.record_departure(client_index);
        match self.random.below(2) {
            0 => self.close_end(conn_index, 0, false),
            _ => self.half_close(client_index),
        }
    }

    /// Records that a client is about to leave. In a cluster it counts as gone at once, because its node may never learn of it.
    /// On a single node it counts as gone when the node has noticed.
    pub(super) fn record_departure(&mut self, client_index: usize) {
        match self.model.strict {
            Some(_) => self.model.clients[client_index].has_stopped_sending = true,
            None => self.model.record_end(client_index, EndReason::ClientLeft),
        }
    }

    /// Shuts down a client's side of the connection. The client keeps reading.
    pub(super) fn half_close(&mut self, client_index: usize) {
        let client = &mut self.model.clients[client_index];
        if !std::mem::replace(&mut client.has_sent_fin, true) {
            let conn_index = client.conn_index;
            self.send(conn_index, 0, Chunk::Fin);
        }
    }

    /// Sends a close frame from a client.
    pub fn send_close(&mut self, client_index: usize) {
        let mut out = Vec::new();
        let mask = self.mask();
        frame(&mut out, 0x88, &1000u16.to_be_bytes(), mask);
        self.client_sends(client_index, out);
        self.model.clients[client_index].expected_close_codes.push(1000);
        self.record_departure(client_index);
    }

    /// Sends one numbered message that suits the channel's pattern. Returns its index, or `None` if the client cannot send now.
    pub fn send_message(&mut self, client_index: usize) -> Option<usize> {
        if self.is_backlogged(client_index) {
            return None;
        }
        let channel = self.model.clients[client_index].channel?;
        let pattern = self.model.channels[channel].pattern;
        let message_index = self.model.messages.len();
        let padding = "~".repeat(self.random.below(self.plan.payload_max + 1) as usize);
        let tag = format!("#{message_index}#{padding}");
        let (verb, sent, received) = match guarantee(pattern).requests {
            true => self.random_envelope(client_index, &tag),
            false => (MessageKind::Plain, tag.clone(), tag),
        };
        let (sent, received) = self.obfuscate(verb, sent, received);
        Some(self.send_tracked(client_index, verb, &sent, received))
    }

    /// Sends a message of the type `request`, and returns its index.
    pub fn send_request(&mut self, client_index: usize) -> usize {
        let message_index = self.model.messages.len();
        let own_id = self.model.clients[client_index].id.clone();
        let sent = format!("{{\"type\":\"request\",\"m\":\"#{message_index}#\"}}");
        let received = format!("{{\"origin\":\"{own_id}\",\"type\":\"request\",\"m\":\"#{message_index}#\"}}");
        self.send_tracked(client_index, MessageKind::Request, &sent, received)
    }

    /// Sends a reply to the client `to`, and returns its index.
    pub fn send_reply(&mut self, client_index: usize, to: usize) -> usize {
        let message_index = self.model.messages.len();
        let id = self.model.clients[to].id.clone();
        let text = format!("{{\"type\":\"reply\",\"origin\":\"{id}\",\"m\":\"#{message_index}#\"}}");
        self.send_tracked(client_index, MessageKind::Reply(Some(to)), &text.clone(), text)
    }

    fn send_tracked(&mut self, client_index: usize, verb: MessageKind, sent: &str, received: String) -> usize {
        let opcode = 1 + self.random.below(2) as u8;
        let out = self.frames(opcode, sent.as_bytes());
        let message_index = self.model.messages.len();
        let client = &mut self.model.clients[client_index];
        client.sequence += 1;
        client.boundaries.push_back((client.bytes_sent + out.len() as u64, Boundary::Message(message_index)));
        let sequence = client.sequence;
        let channel = client.channel.unwrap_or(usize::MAX);
        self.model.messages.push(Message {
            sender: client_index,
            channel,
            sequence,
            opcode,
            payload: received.into_bytes(),
            verb,
            accepted_at: None,
            deliveries: Vec::new(),
        });
        self.model.unchecked_messages.push(message_index);
        self.client_sends(client_index, out);
        message_index
    }

    /// Builds a random message for `req-repl` or `fan-in-out`. Returns its kind, the text to send and the text that must arrive.
    fn random_envelope(&mut self, client_index: usize, tag: &str) -> (MessageKind, String, String) {
        let own_id = self.model.clients[client_index].id.clone();
        let request = self.model.clients[client_index].request_origins.pop_front();
        match (self.random.below(20), request) {
            (0, _) => {
                let bad = ["not json ", "{\"type\":\"what\"}", "{\"type\":\"reply\"}", "[]"];
                let text = bad[self.random.below(4) as usize].to_owned() + tag;
                (MessageKind::Malformed, text.clone(), text)
            }
            (1, _) => {
                let to = self.random.below(self.model.clients.len() as u64 + 1) as usize;
                let to = Some(to).filter(|to| self.model.clients.get(*to).is_some_and(|client| !client.id.is_empty()));
                let id =
                    to.map_or("0123456789abcdef0000000000000001".to_owned(), |to| self.model.clients[to].id.clone());
                let text = format!("{{\"type\":\"reply\",\"origin\":\"{id}\",\"m\":\"{tag}\"}}");
                (MessageKind::Reply(to), text.clone(), text)
            }
            (2..=15, Some(id)) => {
                let to = self.model.clients.iter().position(|client| client.id == id);
                let text = format!("{{ \"m\":\"{tag}\", \"origin\" : \"{id}\",\"type\":\"reply\"}}");
                (MessageKind::Reply(to), text.clone(), text)
            }
            _ => {
                let sent = format!("{{\"type\":\"request\",\"m\":\"{tag}\"}}");
                (
                    MessageKind::Request,
                    sent,
                    format!("{{\"origin\":\"{own_id}\",\"type\":\"request\",\"m\":\"{tag}\"}}"),
                )
            }
        }
    }
}

/// The body of a request to create a channel.
pub(super) fn creation_body(pattern: Pattern, limit: Option<u64>, timeout: Option<u64>, history: bool) -> String {
    format!(
        "{{\"pattern\":\"{}\",\"clientLimit\":{},\"timeout\":{},\"history\":{history}}}",
        pattern.as_str(),
        limit.map_or("-1".to_owned(), |limit| limit.to_string()),
        timeout.map_or("-1".to_owned(), |millis| format!("\"{millis}ms\"")),
    )
}

/// Performs a random client action and schedules the next one.
pub fn random_action(world: &mut World) {
    let next = 100 * MICRO + world.state.random.exponential(world.state.plan.act_us * MICRO);
    world.state.agenda.after(next, Event::ClientAction);
    let clients = &world.state.model.clients;
    world.api_clients.retain(|client_index| clients[*client_index].is_connected());
    world.channel_clients.retain(|client_index| clients[*client_index].is_connected());
    let slots: Vec<usize> = (0..world.accepts_clients.len())
        .filter(|slot| world.accepts_clients[*slot] && world.state.is_up(*slot))
        .collect();
    let Some(slot) = world.state.random.pick(&slots).copied() else { return };
    let channels: Vec<usize> = (0..world.state.model.channels.len())
        .filter(|channel_index| {
            world.state.model.channels[*channel_index].deleted_at.is_none()
                && world.state.model.channels[*channel_index].expired_at.is_none()
        })
        .collect();
    let has_room = world.channel_clients.len() < world.state.plan.conns_max;
    match world.state.random.below(100) {
        0..=4 if world.api_clients.len() < 4 => {
            if let Some(client_index) = world.connect(slot, true) {
                world.api_clients.push(client_index);
            }
        }
        5..=14 => {
            if let Some(client_index) = world.state.random.pick(&world.api_clients).copied() {
                api_client_action(world, client_index, &channels);
            }
        }
        15..=26 if has_room && !channels.is_empty() => {
            let channel = channels[world.state.random.below(channels.len() as u64) as usize];
            let pull = world.state.random.below(4) > 0;
            let echo = world.state.random.below(4) > 0;
            let prompt = world.state.random.below(25) > 0;
            if let Some(client_index) = world.join(slot, channel, pull, echo, prompt) {
                world.channel_clients.push(client_index);
            }
        }
        _ if world.api_clients.is_empty() => {
            if let Some(client_index) = world.connect(slot, true) {
                world.api_clients.push(client_index);
            }
        }
        _ => {
            if let Some(client_index) = world.state.random.pick(&world.channel_clients).copied() {
                channel_client_action(world, client_index);
            } else if let Some(client_index) = world.state.random.pick(&world.api_clients).copied() {
                api_client_action(world, client_index, &channels);
            }
        }
    }
}

fn api_client_action(world: &mut World, client_index: usize, channels: &[usize]) {
    let client = &world.state.model.clients[client_index];
    if client.pending_requests.len() >= 3 || client.has_stopped_sending {
        return;
    }
    let all = world.state.model.channels.len() as u64;
    let target = world.state.random.pick(channels).copied();
    let drawn = world.state.random.below(all.max(1)) as usize;
    let any = (all > 0).then_some(drawn);
    let target = if world.state.random.below(4) == 0 { any } else { target };
    let deletes = world.state.plan.deletes;
    let creates = channels.len() < world.state.plan.channels_max;
    match (world.state.random.below(40), target) {
        (0..=14, _) if creates => {
            let pattern = Pattern::IN_MEMORY[world.state.random.below(Pattern::IN_MEMORY.len() as u64) as usize];
            let limit = (world.state.random.below(3) == 0).then(|| 1 + world.state.random.below(4));
            let has_history = world.state.plan.aim.upgrade && world.state.random.below(3) == 0;
            let pattern = if has_history { Pattern::PubSub } else { pattern };
            let short = world.state.plan.timeouts && world.state.random.below(2) == 0;
            let timeout = match world.state.random.below(3) {
                _ if short => Some(1_000 + world.state.random.below(4_000)),
                0 => None,
                _ => Some(86_400_000),
            };
            world.create(client_index, pattern, limit, timeout, has_history);
        }
        (15..=17, Some(channel_index)) if deletes => {
            let path = format!("/channels/{}", world.state.model.channels[channel_index].id);
            world.request(client_index, "DELETE", &path, "", RequestKind::Delete(channel_index));
        }
        (18, _) if deletes && world.state.random.below(8) == 0 => {
            world.request(client_index, "DELETE", "/reset", "", RequestKind::Reset);
        }
        (19..=20, _) => world.request(client_index, "GET", "/channels", "", RequestKind::List),
        (21, _) => world.request(client_index, "GET", "/cluster", "", RequestKind::Unchecked),
        (22, _) => world.request(client_index, "GET", "/readyz", "", RequestKind::Unchecked),
        (23, _) => world.state.disconnect(client_index),
        (_, Some(channel_index)) => {
            let path = format!("/channels/{}", world.state.model.channels[channel_index].id);
            world.request(client_index, "GET", &path, "", RequestKind::Get(channel_index));
        }
        _ => {}
    }
}

fn channel_client_action(world: &mut World, client_index: usize) {
    if !world.state.model.clients[client_index].is_subscribed()
        || world.state.model.clients[client_index].has_stopped_sending
    {
        return;
    }
    match world.state.random.below(80) {
        0 => world.state.send_close(client_index),
        1 => world.state.disconnect(client_index),
        _ => {
            let burst = world.state.plan.burst;
            for _ in 0..1 + world.state.random.below(burst) {
                if world.state.send_message(client_index).is_none() {
                    break;
                }
            }
        }
    }
}
