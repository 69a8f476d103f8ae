//! A model of the channels, clients and messages, against which the product's guarantees are checked.
//!
//! Each event is recorded at the point where a node decides it. A message is *accepted* when its last byte is passed to the
//! sender's shard. A response or message is *delivered* when it is queued on a socket. `checks::responses` and `checks::frames`
//! check what can be checked immediately, and `checks::delivery` checks what depends on which clients stay connected until the end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use wrs_core::unstable::pattern::Pattern;

use super::alone::clients::Program;
use super::alone::strict::Exact;
use super::flow::{Flow, Reading};
use crate::kit::client::{Response, Stream};
use crate::patterns::{Due, Place, Verb, due};

/// The patterns that the model knows. Work queues need storage, and `durable` checks them.
pub(super) const PATTERNS: [Pattern; 5] =
    [Pattern::Echo, Pattern::PubSub, Pattern::PushPull, Pattern::ReqRepl, Pattern::FanInOut];

/// A point in a run, both as a position in the sequence of inputs and as a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct At {
    /// Increases with every input.
    pub tick: u64,
    /// True time, in nanoseconds.
    pub time: u64,
}

/// A channel as its clients see it.
#[derive(Debug)]
pub struct Channel {
    /// The channel's id, such as `D679-05F5`.
    pub id: String,
    /// The channel token.
    pub token: String,
    /// The channel's pattern.
    pub pattern: Pattern,
    /// The client limit.
    pub limit: Option<u64>,
    /// The idle time after which it expires, in milliseconds.
    pub timeout: Option<u64>,
    /// When its creation was confirmed.
    pub made: At,
    /// The number of requests that may have removed it, because they are pending or their outcome is unknown.
    pub removers: u32,
    /// When its removal was confirmed.
    pub gone: Option<At>,
    /// When a node first reported that it expired.
    pub timed_out: Option<At>,
    /// Whether the cluster may have lost its creation or its removal.
    pub vague: bool,
    /// The clients that were admitted with 101, in order of admission.
    pub clients: Vec<usize>,
    /// When it last accepted a message, in true time.
    pub active: u64,
    /// The earliest true time at which it may expire.
    pub lives_until: u64,
    /// Its messages, in the order in which they were accepted.
    pub messages: Vec<usize>,
    /// The peak number of clients.
    pub most: u64,
}

impl Channel {
    /// Whether its timeout is short enough to expire during a run.
    pub fn is_mortal(&self) -> bool {
        self.timeout.is_some_and(|timeout| timeout < 10_000_000)
    }
}

/// A numbered message.
#[derive(Debug)]
pub struct Message {
    /// The index of the sending client.
    pub sender: usize,
    /// The index of the channel.
    pub channel: usize,
    /// Its sequence number among the sender's messages, starting at 1.
    pub serial: u64,
    /// The WebSocket opcode: 1 for text, 2 for binary.
    pub opcode: u8,
    /// The payload that receivers must get.
    pub payload: Vec<u8>,
    /// Whether it is a plain message, a request, a reply or malformed.
    pub verb: Verb,
    /// When a node accepted it.
    pub taken: Option<At>,
    /// The clients that received it, and when.
    pub got: Vec<(usize, At)>,
}

impl Message {
    /// Whether it goes to one receiver, chosen round-robin.
    pub fn is_in_turn(&self, pattern: Pattern) -> bool {
        matches!(due(pattern, self.verb), Due::Promised(promise) if promise.one)
    }
}

/// A boundary in the bytes that a client has sent.
#[derive(Clone, Copy, Debug)]
pub enum Mark {
    /// The end of the message with this index.
    Message(usize),
    /// The end of a request.
    Request,
}

/// The kind of a request, which determines the valid responses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Want {
    /// A WebSocket upgrade to join a channel.
    Join,
    /// Creates a channel with this pattern, client limit and timeout.
    Create(Pattern, Option<u64>, Option<u64>),
    /// Reads the channel with this index.
    Get(usize),
    /// Deletes the channel with this index.
    Delete(usize),
    /// Deletes all channels.
    Reset,
    /// Lists the channels.
    List,
    /// The response must have one of these statuses.
    Status(&'static [u16]),
    /// Any response is valid. It is stored for the caller to inspect.
    Anything,
}

/// A pending request.
#[derive(Debug)]
pub struct Asked {
    /// The kind of request.
    pub want: Want,
    /// When the node had received all of it.
    pub since: Option<At>,
    /// Whether its channel certainly existed at that time.
    pub sure: bool,
    /// Whether its channel was certainly deleted at that time.
    pub gone: bool,
}

/// Why a connection ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Why {
    /// The node closed it with this close code.
    Closed(u16),
    /// The client disconnected.
    Left,
    /// The node's process ended.
    Died,
    /// The node closed it without a close frame.
    Cut,
}

/// A client connection.
#[derive(Debug)]
pub struct Client {
    /// The index of its connection in `State::connections`.
    pub wire: usize,
    /// The slot of its node.
    pub slot: usize,
    /// The process in that slot that it connected to.
    pub run: u64,
    /// Its IP address.
    pub from: IpAddr,
    /// The index of the channel that it joins, if any.
    pub channel: Option<usize>,
    /// Whether it wants its own messages back.
    pub echo: bool,
    /// Whether it takes part in round-robin distribution.
    pub pull: bool,
    /// The number of bytes that it has sent.
    pub sent: u64,
    /// The number of those bytes that its node has read.
    pub delivered: u64,
    /// The messages and requests that its node has not read completely, with their end offsets.
    pub marks: VecDeque<(u64, Mark)>,
    /// The requests that await a response.
    pub asked: VecDeque<Asked>,
    /// When its node received its request to join.
    pub came: Option<At>,
    /// When its 101 was queued.
    pub seated: Option<At>,
    /// When and why it ended.
    pub ended: Option<(At, Why)>,
    /// Its client id, once it is admitted.
    pub id: String,
    /// The number of messages that it has sent.
    pub serial: u64,
    /// The highest sequence number that it has received from each sender.
    pub last: BTreeMap<usize, u64>,
    /// How often it has received each of [`ERRORS`](crate::patterns::ERRORS).
    pub errors: [u64; 3],
    /// The minimum and maximum number of times that it should have received each of those errors.
    pub due: [(u64, u64); 3],
    /// The origins of the requests that it has received.
    pub requests: VecDeque<String>,
    /// The latest response.
    pub answer: Option<Response>,
    /// How quickly it reads.
    pub reading: Reading,
    /// The parser of the bytes that its node has queued for it.
    pub stream: Stream,
    /// What has passed through its socket.
    pub flow: Flow,
    /// Its behavior, if it is a random client of a single-node run.
    pub program: Program,
    /// When its node last read from it, in true time.
    pub heard: u64,
    /// Whether it got a request timeout, after which no other response follows.
    pub late: bool,
    /// The close codes that its behavior justifies.
    pub faults: Vec<u16>,
    /// Whether it has stopped sending messages.
    pub done: bool,
    /// Whether it has shut down its side of the connection.
    pub fin: bool,
    /// Its shard is stalled until this true time. In a long stall, another client may take its place before it is closed.
    pub frozen_until: u64,
}

impl Client {
    /// Whether it has been admitted to its channel and is still connected.
    pub fn is_there(&self) -> bool {
        self.seated.is_some() && self.ended.is_none()
    }

    /// Whether it reads everything immediately.
    pub fn is_prompt(&self) -> bool {
        self.reading == Reading::Prompt
    }

    /// Whether its connection is still open.
    pub fn lasts(&self) -> bool {
        self.ended.is_none()
    }

    /// Its role in the routing of a message.
    pub fn place(&self, own: bool) -> Place {
        Place { own, echo: self.echo, pull: self.pull }
    }
}

/// The expected state of a run, and the first violation found.
#[derive(Debug, Default)]
pub struct Model {
    /// Every channel whose creation was confirmed.
    pub channels: Vec<Channel>,
    /// Every client connection of the run.
    pub clients: Vec<Client>,
    /// All messages.
    pub messages: Vec<Message>,
    /// The messages whose delivery has not been checked yet.
    pub open: Vec<usize>,
    /// The client of each connection, if it has one.
    pub(super) by_wire: Vec<Option<usize>>,
    /// The current point in the run.
    pub at: At,
    /// The number of creations whose outcome is unknown.
    pub unknown: u64,
    /// When a reset last completed, or may have completed.
    pub last_reset: At,
    /// The ids of the channels that a node has reported as expired.
    pub expired: BTreeSet<String>,
    /// The first invariant violation.
    pub broken: Option<String>,
    /// How often the nodes sent each close code.
    pub codes: BTreeMap<u16, u64>,
    /// How often the nodes responded with each HTTP status.
    pub statuses: BTreeMap<u16, u64>,
    /// The number of messages delivered.
    pub given: u64,
    /// The channel creations that have been applied, by slot, process, shard and channel id.
    pub told: BTreeSet<(usize, u64, usize, u128)>,
    /// The node sessions that have ended, as prefixes of client ids. `ended_processes` has the processes that have ended.
    pub lives_over: BTreeSet<String>,
    pub(super) runs_over: BTreeSet<(usize, u64)>,
    /// Whether more voters have lost their state than the cluster tolerates.
    pub loss: bool,
    /// The true times at which nothing was in flight.
    pub settled: Vec<u64>,
    /// The true time since which the cluster has been healthy, or `None` if it is not.
    pub calm: Option<u64>,
    /// The additional state for the stricter checks of a single-node run, or `None` in a cluster.
    pub exact: Option<Exact>,
}

impl Model {
    /// Records an invariant violation. Only the first one is kept.
    pub fn break_off(&mut self, what: String) {
        self.broken.get_or_insert(what);
    }

    /// The client of a connection, if it has one.
    pub fn client_of(&self, wire: usize) -> Option<usize> {
        self.by_wire.get(wire).copied().flatten()
    }

    /// Registers a new client connection and returns its index.
    pub fn connect(&mut self, wire: usize, (slot, run): (usize, u64), from: IpAddr, reading: Reading) -> usize {
        let number = self.clients.len();
        if self.by_wire.len() <= wire {
            self.by_wire.resize(wire + 1, None);
        }
        self.by_wire[wire] = Some(number);
        self.clients.push(Client {
            wire,
            slot,
            run,
            from,
            channel: None,
            echo: true,
            pull: true,
            sent: 0,
            delivered: 0,
            marks: VecDeque::new(),
            asked: VecDeque::new(),
            came: None,
            seated: None,
            ended: None,
            id: String::new(),
            serial: 0,
            last: BTreeMap::new(),
            errors: [0; 3],
            due: [(0, 0); 3],
            requests: VecDeque::new(),
            answer: None,
            reading,
            stream: Stream::default(),
            flow: Flow::default(),
            program: Program::default(),
            heard: 0,
            late: false,
            faults: Vec::new(),
            done: false,
            fin: false,
            frozen_until: 0,
        });
        number
    }

    /// Whether a channel certainly exists.
    pub fn is_sure(&self, at: usize) -> bool {
        let channel = &self.channels[at];
        let may_time_out = match &self.exact {
            None => channel.is_mortal(),
            Some(exact) => {
                let counts = channel.timeout.is_some();
                counts && (exact.rates() || channel.timed_out.is_some() || self.at.time >= channel.lives_until)
            }
        };
        channel.removers == 0 && channel.gone.is_none() && !channel.vague && !may_time_out
    }

    /// The number of clients that are connected to a channel.
    pub fn there(&self, channel: usize) -> usize {
        self.channels[channel].clients.iter().filter(|client| self.clients[**client].is_there()).count()
    }

    /// Records that a node is about to read `count` bytes from a client.
    pub fn deliver(&mut self, number: usize, count: usize) {
        let client = &mut self.clients[number];
        client.delivered += count as u64;
        client.heard = self.at.time;
        while let Some((end, mark)) = self.clients[number].marks.front().copied()
            && end <= self.clients[number].delivered
        {
            self.clients[number].marks.pop_front();
            match mark {
                Mark::Message(message) => self.take_in(number, message),
                Mark::Request => self.hand_over(number),
            }
        }
    }

    /// Whether the node regards a connection as closed, so that it must neither write to it nor read from it. In a cluster, the
    /// model records a client's departure before the node learns of it. On a single node, it records it when the node does.
    pub(super) fn is_over(&self, number: usize) -> bool {
        match self.clients[number].ended {
            None => false,
            Some((_, Why::Left)) => self.exact.is_some(),
            Some((_, Why::Closed(_) | Why::Cut | Why::Died)) => true,
        }
    }

    fn take_in(&mut self, number: usize, message: usize) {
        // A node ignores everything that arrives after it has closed the connection.
        if self.is_over(number) {
            return;
        }
        let at = self.at;
        self.messages[message].taken = Some(at);
        let channel = self.messages[message].channel;
        let channel = &mut self.channels[channel];
        channel.active = channel.active.max(at.time);
        if at.time < channel.lives_until {
            channel.lives_until = channel.lives_until.max(at.time + channel.timeout.unwrap_or(0) * 1_000_000);
        }
        channel.messages.push(message);
    }

    fn hand_over(&mut self, number: usize) {
        let at = self.at;
        let client = &mut self.clients[number];
        let channel = client.channel;
        let Some(asked) = client.asked.iter_mut().find(|asked| asked.since.is_none()) else { return };
        asked.since = Some(at);
        let of = match asked.want {
            Want::Join => {
                client.came = Some(at);
                channel
            }
            Want::Get(channel) | Want::Delete(channel) => Some(channel),
            Want::Create(..) | Want::Reset | Want::List | Want::Status(_) | Want::Anything => None,
        };
        let want = asked.want.clone();
        if let Some(of) = of {
            let sure = self.is_sure(of);
            let gone = self.channels[of].gone.is_some() && !self.channels[of].vague;
            if let Some(asked) = self.clients[number].asked.iter_mut().rfind(|asked| asked.since.is_some()) {
                asked.sure = sure;
                asked.gone = gone;
            }
        }
        match want {
            Want::Delete(channel) => self.channels[channel].removers += 1,
            Want::Reset => {
                for channel in &mut self.channels {
                    channel.removers += 1;
                }
            }
            _ => {}
        }
    }

    /// Records the end of a connection. Only the first reason is kept.
    pub fn end(&mut self, number: usize, why: Why) {
        let at = self.at;
        let client = &mut self.clients[number];
        client.ended.get_or_insert((at, why));
        client.done = true;
    }

    /// Records the end of a node's process, and of all its connections.
    pub fn node_died(&mut self, slot: usize, run: u64) {
        self.runs_over.insert((slot, run));
        for number in 0..self.clients.len() {
            if self.clients[number].slot == slot && self.clients[number].ended.is_none() {
                self.end(number, Why::Died);
            }
        }
    }

    /// Records that a node has closed a socket.
    ///
    /// Invariant: an admitted client gets a close frame first, and a prompt client gets a response to each complete request. If
    /// the node is shutting down (`is_stopping`), a channel list may be cut off (`docs/cluster.md`, "Graceful shutdown").
    pub fn closed_by_node(&mut self, stops: bool, number: usize, unsent: usize) {
        let client = &self.clients[number];
        let owed = |asked: &Asked| asked.since.is_some() && !(stops && asked.want == Want::List);
        if client.ended.is_none() && client.seated.is_some() {
            return self.break_off(format!(
                "client {number} was disconnected without a close frame, with {unsent} bytes unsent"
            ));
        }
        // A request timeout closes the connection, so pipelined requests get no response (`handshake-timeout` in
        // `docs/limits.md`).
        let excused = client.late || self.exact.as_ref().is_some_and(|exact| exact.may_break_off(self.at.time));
        if client.ended.is_none() && client.is_prompt() && !excused && client.asked.iter().any(owed) {
            let asked = &client.asked;
            return self.break_off(format!("client {number} was disconnected without a response to {asked:?}"));
        }
        self.end(number, Why::Cut);
    }

    /// Records that a node has reported a channel as expired.
    ///
    /// Invariant: a channel expires only if it has a timeout and has been idle for that long.
    pub fn timed_out(&mut self, id: &str) {
        self.expired.insert(id.to_owned());
        let at = self.at;
        let Some(place) = self.channels.iter().position(|channel| channel.id == id) else { return };
        let channel = &mut self.channels[place];
        if channel.timed_out.is_none() {
            channel.timed_out = Some(at);
            if self.exact.is_some() {
                return self.check_countdown(place);
            }
            let timeout = channel.timeout.map(|timeout| timeout * 1_000_000);
            // Clocks may run 1% fast, and a report of activity may be in flight while the deletion is committed. Activity on a
            // node that was not live may never be reported, so only a healthy cluster is checked.
            let idle = at.time.saturating_sub(channel.active);
            let calm = self.calm.is_some_and(|calm| calm + 1_000_000_000 < channel.active);
            let grace = 1_000_000_000;
            match timeout {
                None => self.break_off(format!("channel {id} expired although it has no timeout")),
                Some(timeout) if calm && idle > grace && idle < timeout / 100 * 98 => {
                    let what = format!(
                        "channel {id} expired after {} ms, before its timeout of {} ms",
                        idle / 1_000_000,
                        timeout / 1_000_000
                    );
                    self.break_off(what);
                }
                Some(_) => {}
            }
        }
    }
}
