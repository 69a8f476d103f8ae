//! What the product promises, kept beside the cluster: channels, clients and messages as their users know them.
//!
//! Everything is noted where a node decides it: a message is *taken in* when its last byte is handed to the sender's shard, an
//! answer is *told* and a message *given* when it is queued on a socket. What can be wrong at once is told at once, by `answers` and
//! `given`; what depends on who stays to the end is told by `judge`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use wrs_core::unstable::pattern::Pattern;

use super::alone::clients::Program;
use super::alone::exact::Exact;
use super::flow::{Flow, Reading};
use crate::patterns::{Due, Place, Verb, due};
use crate::wire::{Response, Stream};

/// The patterns that the model knows. Work queues need storage, and `durable` checks them.
pub(super) const PATTERNS: [Pattern; 5] =
    [Pattern::Echo, Pattern::PubSub, Pattern::PushPull, Pattern::ReqRepl, Pattern::FanInOut];

/// An instant: of the simulator's inputs, and in true nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct At {
    /// Grows with every input.
    pub tick: u64,
    /// True time.
    pub time: u64,
}

/// A channel as its users know it.
#[derive(Debug)]
pub struct Channel {
    /// `D679-05F5`.
    pub id: String,
    /// What opens it.
    pub token: String,
    /// How its messages travel.
    pub pattern: Pattern,
    /// Most clients.
    pub limit: Option<u64>,
    /// Idle time after which it goes, in milliseconds.
    pub timeout: Option<u64>,
    /// When its creation was told.
    pub made: At,
    /// Requests that may remove it: under way, or their fate is not known.
    pub removers: u32,
    /// When its removal was told.
    pub gone: Option<At>,
    /// Whether it was seen to time out.
    pub timed_out: Option<At>,
    /// The cluster may have lost what it knew of it, or its removal.
    pub vague: bool,
    /// Clients that were told 101, in that order.
    pub clients: Vec<usize>,
    /// When a message was last taken in, in true time.
    pub active: u64,
    /// It cannot time out before this instant, in true time.
    pub lives_until: u64,
    /// Messages, in the order of their taking.
    pub messages: Vec<usize>,
    /// The highest number of clients there ever were.
    pub most: u64,
}

impl Channel {
    /// Whether its time may end while a run lasts.
    pub fn is_mortal(&self) -> bool {
        self.timeout.is_some_and(|timeout| timeout < 10_000_000)
    }
}

/// A numbered message.
#[derive(Debug)]
pub struct Message {
    /// Who sent it.
    pub sender: usize,
    /// Where.
    pub channel: usize,
    /// Its number with its sender, from 1.
    pub serial: u64,
    /// 1 text, 2 binary.
    pub opcode: u8,
    /// What its receivers are to get.
    pub payload: Vec<u8>,
    /// What it wants.
    pub verb: Verb,
    /// When it was taken in.
    pub taken: Option<At>,
    /// Who got it, and when.
    pub got: Vec<(usize, At)>,
}

impl Message {
    /// Whether whoever gets it spends a turn.
    pub fn is_in_turn(&self, pattern: Pattern) -> bool {
        matches!(due(pattern, self.verb), Due::Promised(promise) if promise.one)
    }
}

/// What bytes of a program mean, once a node has them.
#[derive(Clone, Copy, Debug)]
pub enum Mark {
    /// A message ends.
    Message(usize),
    /// A request ends.
    Request,
}

/// What a program expects of an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Want {
    /// A seat.
    Join,
    /// A new channel.
    Create(Pattern, Option<u64>, Option<u64>),
    /// A channel's data, by its place in the model.
    Get(usize),
    /// Its end.
    Delete(usize),
    /// The end of all.
    Reset,
    /// A list.
    List,
    /// An answer with one of these statuses.
    Status(&'static [u16]),
    /// Whatever is said; it is kept.
    Anything,
}

/// A request under way.
#[derive(Debug)]
pub struct Asked {
    /// What is expected.
    pub want: Want,
    /// When a node had all of it.
    pub since: Option<At>,
    /// Its channel certainly existed then.
    pub sure: bool,
    /// Its channel was certainly gone then.
    pub gone: bool,
}

/// Why a connection ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Why {
    /// The relay said so, with this code.
    Closed(u16),
    /// Its program left.
    Left,
    /// Its node died.
    Died,
    /// The relay ended it and said nothing.
    Cut,
}

/// A connection of a program.
#[derive(Debug)]
pub struct Client {
    /// Its connection.
    pub wire: usize,
    /// Its node's place.
    pub slot: usize,
    /// Which run of that node.
    pub run: u64,
    /// Its address.
    pub from: IpAddr,
    /// Its channel's place in the model, if it wants to be on one.
    pub channel: Option<usize>,
    /// Whether it wants its own messages back.
    pub echo: bool,
    /// Whether it is queued.
    pub pull: bool,
    /// Bytes that it has sent.
    pub sent: u64,
    /// Bytes that its node has had.
    pub delivered: u64,
    /// By the offset of their last byte.
    pub marks: VecDeque<(u64, Mark)>,
    /// Requests that are not answered.
    pub asked: VecDeque<Asked>,
    /// When its node had its wish to join.
    pub came: Option<At>,
    /// When its 101 was queued.
    pub seated: Option<At>,
    /// When and why it ended.
    pub ended: Option<(At, Why)>,
    /// Its id, once seated.
    pub id: String,
    /// Messages that it has sent.
    pub serial: u64,
    /// The highest number that it was given, by sender.
    pub last: BTreeMap<usize, u64>,
    /// How often it was told each of [`ERRORS`](crate::patterns::ERRORS).
    pub errors: [u64; 3],
    /// How often it had to be told each: at least, and at most.
    pub due: [(u64, u64); 3],
    /// Origins of requests that it was given.
    pub requests: VecDeque<String>,
    /// What it was answered last.
    pub answer: Option<Response>,
    /// How it reads.
    pub reading: Reading,
    /// What was queued for it.
    pub stream: Stream,
    /// What has passed through its socket.
    pub flow: Flow,
    /// What it is, if chance leads it.
    pub program: Program,
    /// When its node last had bytes of it, in true time.
    pub heard: u64,
    /// Whether it was told that its request comes too late, so that it gets no other answer.
    pub late: bool,
    /// Close codes that it has deserved.
    pub faults: Vec<u16>,
    /// It sends no more messages.
    pub done: bool,
    /// It has ended its side of the connection.
    pub fin: bool,
    /// Whoever serves it stands still until then, in true time: long enough, and its seat is another's when it hears of that.
    pub frozen_until: u64,
}

impl Client {
    /// Whether it is on its channel.
    pub fn is_there(&self) -> bool {
        self.seated.is_some() && self.ended.is_none()
    }

    /// Whether it reads all there is at once.
    pub fn is_prompt(&self) -> bool {
        self.reading == Reading::Prompt
    }

    /// Whether its connection lasts.
    pub fn lasts(&self) -> bool {
        self.ended.is_none()
    }

    /// How a message finds it, its own or another's.
    pub fn place(&self, own: bool) -> Place {
        Place { own, echo: self.echo, pull: self.pull }
    }
}

/// The model.
#[derive(Debug, Default)]
pub struct Model {
    /// Channels that ever were told to be made.
    pub channels: Vec<Channel>,
    /// All connections of programs.
    pub clients: Vec<Client>,
    /// All messages.
    pub messages: Vec<Message>,
    /// Those of them that are not judged.
    pub open: Vec<usize>,
    /// Whose each wire is.
    pub(super) by_wire: Vec<Option<usize>>,
    /// Now.
    pub at: At,
    /// Creations whose fate nobody knows.
    pub unknown: u64,
    /// When a reset was last told to be done, or perhaps done.
    pub last_reset: At,
    /// Ids that were told to have timed out.
    pub expired: BTreeSet<String>,
    /// The first broken promise.
    pub broken: Option<String>,
    /// Close codes that the nodes sent.
    pub codes: BTreeMap<u16, u64>,
    /// Statuses that they answered.
    pub statuses: BTreeMap<u16, u64>,
    /// Messages given.
    pub given: u64,
    /// Creations that each process was told of, by place, run and shard.
    pub told: BTreeSet<(usize, u64, usize, u128)>,
    /// Lives of nodes that have ended, as client ids begin, and processes, by place and run.
    pub lives_over: BTreeSet<String>,
    pub(super) runs_over: BTreeSet<(usize, u64)>,
    /// Whether more voters have lost their memory than the cluster can do without.
    pub loss: bool,
    /// Instants at which nothing was under way any more, in true time.
    pub settled: Vec<u64>,
    /// Since when all has been well, in true time; `None`: it is not.
    pub calm: Option<u64>,
    /// What is known only of a single node; `None` in a cluster.
    pub exact: Option<Exact>,
}

impl Model {
    /// Notes a broken promise; the first one counts.
    pub fn break_off(&mut self, what: String) {
        self.broken.get_or_insert(what);
    }

    /// Whose wire it is.
    pub fn client_of(&self, wire: usize) -> Option<usize> {
        self.by_wire.get(wire).copied().flatten()
    }

    /// A new connection.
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

    /// Clients of a channel that are there.
    pub fn there(&self, channel: usize) -> usize {
        self.channels[channel].clients.iter().filter(|client| self.clients[**client].is_there()).count()
    }

    /// A node is about to be handed `count` bytes of a client.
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

    /// Whether a connection is over for its node, so that nothing may be sent there and nothing is read. In a cluster a client counts as
    /// gone when it leaves, which its node learns later. On a single node it counts as gone when the node has learnt it.
    pub(super) fn is_over(&self, number: usize) -> bool {
        match self.clients[number].ended {
            None => false,
            Some((_, Why::Left)) => self.exact.is_some(),
            Some((_, Why::Closed(_) | Why::Cut | Why::Died)) => true,
        }
    }

    fn take_in(&mut self, number: usize, message: usize) {
        // What comes after the relay has said its last word is read by nobody.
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
            let (sure, gone) = (self.is_sure(of), self.channels[of].gone.is_some() && !self.channels[of].vague);
            if let Some(asked) = self.clients[number].asked.iter_mut().rfind(|asked| asked.since.is_some()) {
                (asked.sure, asked.gone) = (sure, gone);
            }
        }
        match want {
            Want::Delete(channel) => self.channels[channel].removers += 1,
            Want::Reset => self.channels.iter_mut().for_each(|channel| channel.removers += 1),
            _ => {}
        }
    }

    /// A connection ends, for the first reason that is given.
    pub fn end(&mut self, number: usize, why: Why) {
        let at = self.at;
        let client = &mut self.clients[number];
        client.ended.get_or_insert((at, why));
        client.done = true;
    }

    /// A node's process has ended: so have its connections.
    pub fn node_died(&mut self, slot: usize, run: u64) {
        self.runs_over.insert((slot, run));
        for number in 0..self.clients.len() {
            if self.clients[number].slot == slot && self.clients[number].ended.is_none() {
                self.end(number, Why::Died);
            }
        }
    }

    /// A node has ended a connection. `stops`: and itself, or tries to: a list that has begun may break off then.
    pub fn closed_by_node(&mut self, stops: bool, number: usize, unsent: usize) {
        let client = &self.clients[number];
        let owed = |asked: &Asked| asked.since.is_some() && !(stops && asked.want == Want::List);
        if client.ended.is_none() && client.seated.is_some() {
            return self.break_off(format!("conn {number} is cut off without a word, {unsent} bytes unsent"));
        }
        // Who has asked for several things is told with the first answer that there will be no others.
        let excused = client.late || self.exact.as_ref().is_some_and(|exact| exact.may_break_off(self.at.time));
        if client.ended.is_none() && client.is_prompt() && !excused && client.asked.iter().any(owed) {
            let asked = &client.asked;
            return self.break_off(format!("conn {number} is cut off and has no answer to {asked:?}"));
        }
        self.end(number, Why::Cut);
    }

    /// A node tells that a channel has timed out.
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
            // Clocks may run 1 % fast, and word of a message may be under way while the deletion is agreed on; nothing is
            // known for sure of what a node took in that was not among the live ones.
            let idle = at.time.saturating_sub(channel.active);
            let calm = self.calm.is_some_and(|calm| calm + 1_000_000_000 < channel.active);
            let grace = 1_000_000_000;
            match timeout {
                None => self.break_off(format!("channel {id} has no timeout and times out")),
                Some(timeout) if calm && idle > grace && idle < timeout / 100 * 98 => {
                    let what =
                        format!("channel {id} times out after {} ms of {}", idle / 1_000_000, timeout / 1_000_000);
                    self.break_off(what);
                }
                Some(_) => {}
            }
        }
    }
}
