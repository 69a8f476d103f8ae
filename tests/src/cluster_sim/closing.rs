//! Closing a stream while messages are published and a node fails.
//!
//! All readers receive the same messages and then the same end. Confirmed messages precede the end, and refused ones are not
//! stored. Once any client has seen the end, a receipt for a close or the error `closed`, the stream stays closed.
//!
//! A run ends by deleting a stream while messages are published, which must leave no publisher paused or without a response.

use serde_json::{Value, json};
use wrs_core::config::Config;
use wrs_core::unstable::codec::deflate::Inflate;

use super::checks::frames::check_reconnect_code;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::world::World;
use crate::kit::client::{Piece, Stream, upgrade};
use crate::sim::{MILLI, Partition, Random, SECOND};

const ROUNDS: usize = 3;
const READERS: usize = 6;
/// The number of publishes and closes that race in one round.
const RACERS: u64 = 16;
/// How long a request may take. After that, its outcome counts as unknown.
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
const HEALING_TIMEOUT: u64 = 60 * SECOND;
/// How often a reader connects before it must have reached the end.
const CONNECTS_MAX: usize = 4;
const STREAM_CLOSED: u16 = 4410;
/// Every plan allows this size.
const LARGE_MESSAGE_BYTES: usize = 600;

/// A status and its JSON body. The status is 0 if there was no response.
type Reply = (u16, Value);
/// A message's cursor and text.
type Message = (String, String);

#[derive(Debug)]
struct Channel {
    id: String,
    token: String,
}

/// A WebSocket subscriber that resumes from its last cursor.
#[derive(Debug)]
struct Reader {
    conn: Option<usize>,
    messages: Vec<Message>,
    has_end: bool,
}

/// A publish or a close.
#[derive(Debug)]
struct Write {
    closes: bool,
    body: String,
    reply: Reply,
}

struct Run {
    world: World,
    refused: usize,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn offset(cursor: &str) -> usize {
    cursor.rsplit('-').next().and_then(|offset| offset.parse().ok()).unwrap_or(0)
}

/// Parses the responses and frames that have arrived on a connection.
fn pieces(world: &World, conn: usize) -> Vec<Piece> {
    let (mut stream, mut inflate) = (Stream::default(), Inflate::new());
    stream.feed(&world.state.recorded[&conn]);
    std::iter::from_fn(|| stream.next(&mut inflate).expect("the node sends valid HTTP and WebSocket")).collect()
}

/// Whether a request has its response, or a WebSocket its close frame.
fn is_complete(world: &World, conn: usize) -> bool {
    let is_last = |piece: &Piece| match piece {
        Piece::Response(response) => response.status != 101,
        Piece::Frame(first, _) => *first == 0x88,
    };
    !world.state.model.clients[conn].is_connected() || pieces(world, conn).last().is_some_and(is_last)
}

impl Run {
    fn any_node(&mut self) -> usize {
        let running = self.world.state.running_slots();
        pick(&mut self.world.state.random, &running)
    }

    fn open(&mut self, slot: usize, request: String) -> Option<usize> {
        let conn = self.world.connect(slot, true)?;
        self.world.state.recorded.insert(conn, Vec::new());
        self.world.state.client_sends(conn, request.into_bytes());
        Some(conn)
    }

    fn send(&mut self, slot: usize, method: &str, target: &str, body: &str) -> Option<usize> {
        let length = body.len();
        self.open(slot, format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"))
    }

    /// Waits for the end of a connection's exchange, and hangs up.
    fn finish(&mut self, conn: Option<usize>) -> Vec<Piece> {
        let Some(conn) = conn else { return Vec::new() };
        let until = self.world.state.now() + RESPONSE_TIMEOUT;
        while !is_complete(&self.world, conn) && self.world.state.now() < until && !self.world.has_violation() {
            self.world.run_for(5 * MILLI);
        }
        if self.world.state.model.clients[conn].is_connected() {
            self.world.state.disconnect(conn);
        }
        pieces(&self.world, conn)
    }

    fn reply(&mut self, conn: Option<usize>) -> Reply {
        match self.finish(conn).pop() {
            Some(Piece::Response(response)) => {
                (response.status, serde_json::from_slice(&response.body).unwrap_or_default())
            }
            _ => (0, Value::Null),
        }
    }

    /// A request to a healthy cluster. Returns the body of its response.
    fn request(&mut self, slot: usize, method: &str, target: &str, body: &str) -> Result<Value, String> {
        let conn = self.send(slot, method, target, body);
        match self.reply(conn) {
            (200 | 201, body) => Ok(body),
            reply => Err(format!("{method} {target} on node {slot} got {reply:?}")),
        }
    }

    fn create(&mut self, ttl: &str) -> Result<Channel, String> {
        let settings = json!({"pattern": "pub-sub", "history": {"ttl": ttl}, "closable": true, "timeout": -1});
        let slot = self.any_node();
        let created = self.request(slot, "POST", "/channels", &settings.to_string())?;
        Ok(Channel { id: text(&created["data"]["id"]), token: text(&created["token"]) })
    }

    /// Returns the end's cursor.
    fn close(&mut self, Channel { id, token }: &Channel) -> Result<String, String> {
        let slot = self.any_node();
        Ok(text(&self.request(slot, "POST", &format!("/channels/{id}/close?token={token}"), "")?["data"]["cursor"]))
    }

    fn is_closed(&mut self, channel: &Channel) -> Result<bool, String> {
        let slot = self.any_node();
        Ok(self.request(slot, "GET", &format!("/channels/{}", channel.id), "")?["data"]["closed"] == true)
    }

    fn subscribe(&mut self, Channel { id, token }: &Channel, since: &str) -> Option<usize> {
        let slot = self.any_node();
        let path = format!("/channels/{id}/connect?token={token}&since={since}");
        self.open(slot, upgrade(&path, "Sec-WebSocket-Protocol: wrs.cursor\r\n"))
    }

    /// Reads on a healthy cluster until the end, and reconnects if necessary.
    fn read_to_end(&mut self, channel: &Channel, reader: &mut Reader) -> Result<(), String> {
        for _ in 0..CONNECTS_MAX {
            for piece in self.finish(reader.conn) {
                match piece {
                    Piece::Frame(0x88, code) if code.starts_with(&STREAM_CLOSED.to_be_bytes()) => reader.has_end = true,
                    Piece::Frame(0x88, code) => check_reconnect_code(&code)?,
                    Piece::Frame(0x81, frame) => {
                        let frame = String::from_utf8_lossy(&frame);
                        reader.messages.extend(frame.split_once('\n').map(|(at, text)| (at.into(), text.into())));
                    }
                    Piece::Frame(..) | Piece::Response(_) => {}
                }
            }
            if reader.has_end {
                return Ok(());
            }
            reader.conn = self.subscribe(channel, reader.messages.last().map_or("all", |(cursor, _)| cursor));
        }
        Err(format!("a reader does not reach the end: {reader:?}"))
    }

    fn fail(&mut self, victim: usize) {
        self.world.record_fault(&[victim]);
        let random = &mut self.world.state.random;
        match (random.coin(), random.coin()) {
            (true, _) => self.world.state.network.partition(&Partition::Isolate(victim)),
            (false, is_silent) => self.world.stop(victim, is_silent, is_silent),
        }
    }

    /// Sends publishes and closes, and fails a node partway through. About half of them go to that node.
    fn race(&mut self, Channel { id, token }: &Channel) -> Vec<Write> {
        let victim = self.any_node();
        let random = &mut self.world.state.random;
        let fails_at = random.below(RACERS);
        let spread = pick(random, &[1, MILLI / 4, MILLI, 5 * MILLI]);
        let mut sent = Vec::new();
        for number in 0..RACERS {
            if number == fails_at {
                self.fail(victim);
            }
            let random = &mut self.world.state.random;
            let closes = number >= RACERS / 3 && random.below(4) == 0;
            let body = if closes && random.coin() { String::new() } else { format!("message {number}") };
            let is_for_victim = random.coin();
            let pause = random.below(spread);
            let slot = if is_for_victim && self.world.state.is_up(victim) { victim } else { self.any_node() };
            let target = format!("/channels/{id}/{}?token={token}", if closes { "close" } else { "messages" });
            sent.push((self.send(slot, "POST", &target, &body), closes, body));
            self.world.run_for(pause);
        }
        sent.into_iter().map(|(conn, closes, body)| Write { closes, body, reply: self.reply(conn) }).collect()
    }

    fn heal(&mut self) -> Result<(), String> {
        self.world.state.network.heal();
        self.world.state.resume_stalled_connections();
        for slot in 0..self.world.state.plan.nodes {
            if !self.world.state.is_up(slot) {
                self.world.start(slot);
            }
        }
        self.world.wait_until_healthy(HEALING_TIMEOUT)
    }

    /// Polls every node. Returns the messages, on which they must agree.
    fn poll(&mut self, Channel { id, token }: &Channel, end: &str) -> Result<Vec<Message>, String> {
        let mut pages = Vec::new();
        for slot in self.world.state.running_slots() {
            pages.push(self.request(slot, "GET", &format!("/channels/{id}/messages?token={token}"), "")?);
        }
        let data = pages[0]["data"].as_array().cloned().unwrap_or_default();
        match pages.iter().all(|page| *page == pages[0] && page["closed"] == true && page["cursor"] == end) {
            true => Ok(data.iter().map(|message| (text(&message["cursor"]), text(&message["data"]))).collect()),
            false => Err(format!("all nodes must report the end at {end}, but polls returned {pages:?}")),
        }
    }

    fn round(&mut self) -> Result<(), String> {
        let channel = self.create("1h")?;
        let expiring = self.create("1ms")?;
        let expiring_end = self.close(&expiring)?;
        let reader = |_| Reader { conn: self.subscribe(&channel, "all"), messages: Vec::new(), has_end: false };
        let mut readers: Vec<Reader> = (0..READERS).map(reader).collect();
        self.world.run_for(100 * MILLI);
        let writes = self.race(&channel);
        self.heal()?;

        let is_refused = |write: &Write| write.reply.0 == 409 && write.reply.1["code"] == "closed";
        let witness = writes.iter().find(|write| is_refused(write) || write.closes && write.reply.0 == 200);
        if witness.is_some() && !self.is_closed(&channel)? {
            return Err(format!("the stream must stay closed after {witness:?}"));
        }
        let end = self.close(&channel)?;
        let messages = self.poll(&channel, &end)?;
        if offset(&end) != messages.len() + 1 {
            return Err(format!("the end at {end} does not directly follow the messages {messages:?}"));
        }
        for write in &writes {
            let position = messages.iter().position(|(_, text)| *text == write.body);
            let receipt = text(&write.reply.1["data"]["cursor"]);
            let is_last = position.is_some_and(|position| position + 1 == messages.len());
            let is_valid = match write.reply.0 {
                200 if write.closes => receipt == end && (write.body.is_empty() || is_last),
                200 => position.is_some_and(|position| messages[position].0 == receipt),
                // Permitted by docs/closing.md#close-it: messages after the end are refused.
                409 => is_refused(write) && !write.body.is_empty() && position.is_none(),
                // Permitted by docs/publish.md#retry-safely: 503 if the message was not published. After 504 or no response, it
                // may be stored.
                503 => position.is_none(),
                0 | 504 => !write.closes || position.is_none() || is_last,
                _ => false,
            };
            if !is_valid {
                return Err(format!("{write:?} contradicts the end {end} after {messages:?}"));
            }
        }
        for reader in &mut readers {
            self.read_to_end(&channel, reader)?;
            if reader.messages != messages {
                return Err(format!("a reader got {:?} instead of {messages:?}", reader.messages));
            }
        }
        self.refused += writes.iter().filter(|write| is_refused(write)).count();
        self.poll(&expiring, &expiring_end).map(drop)
    }

    /// With a small window, the unconfirmed messages pause their publishers. The world checks that every pause has a cause.
    fn delete_among_publishes(&mut self) -> Result<(), String> {
        let Channel { id, token } = self.create("1h")?;
        let body = "x".repeat(LARGE_MESSAGE_BYTES);
        let spread = pick(&mut self.world.state.random, &[MILLI / 4, MILLI, 5 * MILLI]);
        let mut sent = Vec::new();
        for number in 0..RACERS {
            let slot = self.any_node();
            if number == RACERS / 4 {
                sent.push(self.send(slot, "DELETE", &format!("/channels/{id}?token={token}"), ""));
            }
            sent.push(self.send(slot, "POST", &format!("/channels/{id}/messages?token={token}"), &body));
            let pause = self.world.state.random.below(spread);
            self.world.run_for(pause);
        }
        sent.into_iter().try_for_each(|conn| match self.reply(conn) {
            // Permitted by docs/errors.md#status-codes: 404 once the channel is deleted.
            (200 | 404, _) => Ok(()),
            reply => Err(format!("a request during a deletion got {reply:?}")),
        })
    }
}

fn plan(seed: u64, root: &Random) -> Plan {
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), ..Aim::default() };
    let mut plan = Plan::of(seed, aim, &mut root.branch(1));
    plan.nodes = pick(random, &[3, 3, 4]);
    plan.slots = plan.nodes;
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.memory = random.coin();
    plan.forming = Forming::Seeds;
    plan.nemesis = Nemesis::default();
    plan.config = Config { channels_max: 1_000, snapshot_length: pick(random, &[4, 20]), ..plan.config };
    plan
}

/// Runs one seed. Returns the number of messages that were refused because their stream was closed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let root = Random::new(seed);
    let mut run = Run { world: World::with_plan(plan(seed, &root), &root), refused: 0 };
    run.world.form_cluster();
    let result = (0..ROUNDS).try_for_each(|_| run.round()).and_then(|()| run.delete_among_publishes());
    match run.world.state.model.violation.clone().or(result.err()) {
        Some(reason) => Err(format!("seed {seed} at {:.3} s: {reason}", run.world.state.now() as f64 / 1e9)),
        None => Ok(run.refused),
    }
}
