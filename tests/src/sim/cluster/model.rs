//! A model of the channels, clients and messages, against which the product's guarantees are checked.
//!
//! Each event is recorded at the point where a node decides it. A message is *accepted* when its last byte is passed to the
//! sender's shard. A response or message is *delivered* when it is queued on a socket. `checks::responses` and `checks::frames`
//! check what can be checked immediately, and `checks::delivery` checks what depends on which clients stay connected until the end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use wrs_core::unstable::id::NodeSession;
use wrs_core::unstable::pattern::Pattern;

use super::flow::{Flow, ReadSpeed};
use super::single_node::clients::Behavior;
use super::single_node::strict::StrictModel;
use crate::kit::client::{Response, Stream};
use crate::patterns::{Candidate, Expected, MessageKind, expected_outcome};

/// The patterns that the model knows. Work queues need storage, and `durable` checks them.
pub(super) const PATTERNS: [Pattern; 5] =
    [Pattern::Echo, Pattern::PubSub, Pattern::PushPull, Pattern::ReqRepl, Pattern::FanInOut];

/// How long a healthy cluster may take to delete a channel, in nanoseconds.
const COMMIT_TIME_MAX: u64 = 1_000_000_000;

/// A point in a run, both as a position in the sequence of inputs and as a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Timestamp {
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
    pub created_at: Timestamp,
    /// The number of requests that may have removed it, because they are pending or their outcome is unknown.
    pub pending_deletes: u32,
    /// When its removal was confirmed.
    pub deleted_at: Option<Timestamp>,
    /// When a node first reported that it expired.
    pub expired_at: Option<Timestamp>,
    /// Whether the cluster may have lost its creation or its removal.
    pub is_uncertain: bool,
    /// The clients that were admitted with 101, in order of admission.
    pub clients: Vec<usize>,
    /// When it last accepted a message, in true time.
    pub last_active_at: u64,
    /// The earliest true time at which it may expire.
    pub earliest_expiry: u64,
    /// The channel's messages, in the order in which they were accepted.
    pub messages: Vec<usize>,
    /// The peak number of clients.
    pub peak_clients: u64,
}

impl Channel {
    /// Whether its timeout is short enough to expire during a run.
    pub fn can_expire(&self) -> bool {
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
    /// The message's sequence number among the sender's messages, starting at 1.
    pub sequence: u64,
    /// The WebSocket opcode: 1 for text, 2 for binary.
    pub opcode: u8,
    /// The payload that receivers must get.
    pub payload: Vec<u8>,
    /// Whether it is a plain message, a request, a reply or malformed.
    pub verb: MessageKind,
    /// When a node accepted it.
    pub accepted_at: Option<Timestamp>,
    /// The clients that received it, and when.
    pub deliveries: Vec<(usize, Timestamp)>,
}

impl Message {
    /// Whether it goes to one receiver, chosen round-robin.
    pub fn is_round_robin(&self, pattern: Pattern) -> bool {
        matches!(expected_outcome(pattern, self.verb), Expected::Guaranteed(promise) if promise.one)
    }
}

/// A boundary in the bytes that a client has sent.
#[derive(Clone, Copy, Debug)]
pub enum Boundary {
    /// The end of the message with this index.
    Message(usize),
    /// The end of a request.
    Request,
}

/// The kind of a request, which determines the valid responses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestKind {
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
    Unchecked,
}

/// A pending request.
#[derive(Debug)]
pub struct PendingRequest {
    /// The kind of request.
    pub kind: RequestKind,
    /// When the node had received all of it.
    pub received_at: Option<Timestamp>,
    /// Whether its channel certainly existed at that time.
    pub channel_existed: bool,
    /// Whether its channel was certainly deleted at that time.
    pub channel_was_deleted: bool,
}

/// Why a connection ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// The node closed it with this close code.
    Closed(u16),
    /// The client disconnected.
    ClientLeft,
    /// The node's process ended.
    NodeDied,
    /// The node closed it without a close frame.
    Aborted,
}

/// A client connection.
#[derive(Debug)]
pub struct Client {
    /// The index of its connection in `State::connections`.
    pub conn_index: usize,
    /// The slot of its node.
    pub slot: usize,
    /// The process in that slot that it connected to.
    pub pid: u64,
    /// The client's IP address.
    pub address: IpAddr,
    /// The index of the channel that it joins, if any.
    pub channel: Option<usize>,
    /// Whether it wants its own messages back.
    pub echo: bool,
    /// Whether it takes part in round-robin distribution.
    pub pull: bool,
    /// The number of bytes that it has sent.
    pub bytes_sent: u64,
    /// The number of those bytes that its node has read.
    pub bytes_read: u64,
    /// The messages and requests that its node has not read completely, with their end offsets.
    pub boundaries: VecDeque<(u64, Boundary)>,
    /// The requests that await a response.
    pub pending_requests: VecDeque<PendingRequest>,
    /// When its node received its request to join.
    pub join_requested_at: Option<Timestamp>,
    /// When its 101 was queued.
    pub admitted_at: Option<Timestamp>,
    /// When and why it ended.
    pub ended: Option<(Timestamp, EndReason)>,
    /// The client's client id, once it is admitted.
    pub id: String,
    /// The number of messages that it has sent.
    pub sequence: u64,
    /// The highest sequence number that it has received from each sender.
    pub last_sequence: BTreeMap<usize, u64>,
    /// How often it has received each of [`ERRORS`](crate::patterns::ERRORS).
    pub errors: [u64; 3],
    /// The minimum and maximum number of times that it should have received each of those errors.
    pub expected_errors: [(u64, u64); 3],
    /// The origins of the requests that it has received.
    pub request_origins: VecDeque<String>,
    /// The latest response.
    pub response: Option<Response>,
    /// How quickly it reads.
    pub reading: ReadSpeed,
    /// The parser of the bytes that its node has queued for it.
    pub stream: Stream,
    /// What has passed through its socket.
    pub flow: Flow,
    /// The client's behavior, if it is a random client of a single-node run.
    pub behavior: Behavior,
    /// When its node last read from it, in true time.
    pub last_read_at: u64,
    /// Whether it got a request timeout, after which no other response follows.
    pub got_request_timeout: bool,
    /// The close codes that its behavior justifies.
    pub expected_close_codes: Vec<u16>,
    /// Whether it has stopped sending messages.
    pub has_stopped_sending: bool,
    /// Whether it has shut down its side of the connection.
    pub has_sent_fin: bool,
    /// The client's shard is stalled until this true time. In a long stall, another client may take its place before it is closed.
    pub stalled_until: u64,
}

impl Client {
    /// Whether it has been admitted to its channel and is still connected.
    pub fn is_subscribed(&self) -> bool {
        self.admitted_at.is_some() && self.ended.is_none()
    }

    /// Whether it reads everything immediately.
    pub fn is_prompt(&self) -> bool {
        self.reading == ReadSpeed::Prompt
    }

    /// Whether its connection is still open.
    pub fn is_connected(&self) -> bool {
        self.ended.is_none()
    }

    /// The client's role in the routing of a message.
    pub fn role(&self, is_sender: bool) -> Candidate {
        Candidate { own: is_sender, echo: self.echo, pull: self.pull }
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
    pub unchecked_messages: Vec<usize>,
    /// The client of each connection, if it has one.
    pub(super) client_by_connection: Vec<Option<usize>>,
    /// The current point in the run.
    pub now: Timestamp,
    /// The number of creations whose outcome is unknown.
    pub timed_out_creations: u64,
    /// When a reset last completed, or may have completed.
    pub last_reset: Timestamp,
    /// The ids of the channels that a node has reported as expired.
    pub expired: BTreeSet<String>,
    /// The first invariant violation.
    pub violation: Option<String>,
    /// How often the nodes sent each close code.
    pub codes: BTreeMap<u16, u64>,
    /// How often the nodes responded with each HTTP status.
    pub statuses: BTreeMap<u16, u64>,
    /// The number of messages delivered.
    pub deliveries: u64,
    /// The channel creations that have been applied, by slot, process, shard, channel id, and the log index for a shared feed.
    pub applied_creations: BTreeSet<(usize, u64, usize, u128, u64)>,
    /// The node sessions that have ended, as prefixes of client ids. `ended_processes` has the processes that have ended.
    pub ended_sessions: BTreeSet<String>,
    pub(super) ended_processes: BTreeSet<(usize, u64)>,
    /// The live node sessions that shard 0 of each process has last seen.
    pub(super) live_sessions: BTreeMap<(usize, u64), Vec<NodeSession>>,
    /// The node sessions that any node has stopped regarding as live, as prefixes of client ids.
    pub(super) departed_sessions: BTreeSet<String>,
    /// When a node last saw the live sessions change, in true time.
    pub(super) membership_changed_at: u64,
    /// When the latest lease of each node session ends, in true time.
    pub lease_ends: BTreeMap<NodeSession, u64>,
    /// When the eviction of a node session was first applied, in true time.
    pub evicted_at: BTreeMap<NodeSession, u64>,
    /// When the cluster stopped waiting for the clients of an evicted node session, in true time.
    pub closed_at: BTreeMap<NodeSession, u64>,
    /// Whether more voters have lost their state than the cluster tolerates.
    pub is_state_lost: bool,
    /// The true times at which nothing was in flight.
    pub quiescent_times: Vec<u64>,
    /// The true time since which the cluster has been healthy, or `None` if it is not.
    pub healthy_since: Option<u64>,
    /// The additional state for the stricter checks of a single-node run, or `None` in a cluster.
    pub strict: Option<StrictModel>,
}

impl Model {
    /// Records an invariant violation. Only the first one is kept.
    pub fn record_violation(&mut self, description: String) {
        self.violation.get_or_insert(description);
    }

    /// The client of a connection, if it has one.
    pub fn client_of(&self, conn_index: usize) -> Option<usize> {
        self.client_by_connection.get(conn_index).copied().flatten()
    }

    /// Registers a new client connection and returns its index.
    pub fn connect(
        &mut self,
        conn_index: usize,
        (slot, pid): (usize, u64),
        address: IpAddr,
        reading: ReadSpeed,
    ) -> usize {
        let client_index = self.clients.len();
        if self.client_by_connection.len() <= conn_index {
            self.client_by_connection.resize(conn_index + 1, None);
        }
        self.client_by_connection[conn_index] = Some(client_index);
        self.clients.push(Client {
            conn_index,
            slot,
            pid,
            address,
            channel: None,
            echo: true,
            pull: true,
            bytes_sent: 0,
            bytes_read: 0,
            boundaries: VecDeque::new(),
            pending_requests: VecDeque::new(),
            join_requested_at: None,
            admitted_at: None,
            ended: None,
            id: String::new(),
            sequence: 0,
            last_sequence: BTreeMap::new(),
            errors: [0; 3],
            expected_errors: [(0, 0); 3],
            request_origins: VecDeque::new(),
            response: None,
            reading,
            stream: Stream::default(),
            flow: Flow::default(),
            behavior: Behavior::default(),
            last_read_at: 0,
            got_request_timeout: false,
            expected_close_codes: Vec::new(),
            has_stopped_sending: false,
            has_sent_fin: false,
            stalled_until: 0,
        });
        client_index
    }

    /// Whether a channel certainly exists.
    pub fn certainly_exists(&self, channel_index: usize) -> bool {
        let channel = &self.channels[channel_index];
        // Permitted by docs/expiry.md#when-channels-expire: a channel with a timeout can expire during a check.
        let may_expire = match &self.strict {
            None => channel.can_expire(),
            Some(strict) => {
                let has_timeout = channel.timeout.is_some();
                has_timeout
                    && (strict.is_rate_limited()
                        || channel.expired_at.is_some()
                        || self.now.time >= channel.earliest_expiry)
            }
        };
        channel.pending_deletes == 0 && channel.deleted_at.is_none() && !channel.is_uncertain && !may_expire
    }

    /// Whether a channel must exist at this moment. Unlike one that [certainly exists](Model::certainly_exists), it may expire soon.
    pub(super) fn must_exist(&self, channel_index: usize) -> bool {
        let channel = &self.channels[channel_index];
        let may_be_deleted = channel.pending_deletes > 0 || channel.deleted_at.is_some() || channel.is_uncertain;
        self.certainly_exists(channel_index)
            || self.strict.is_none() && !may_be_deleted && self.now.time < channel.earliest_expiry
    }

    /// The least true time in which a node counts this many milliseconds. In a cluster, its clock may run fast.
    pub(super) fn shortest_span(&self, millis: u64) -> u64 {
        millis * if self.strict.is_some() { 1_000_000 } else { 980_000 }
    }

    /// Records the node sessions that a process regards as live.
    pub(super) fn record_live_sessions(&mut self, process: (usize, u64), live: Vec<NodeSession>) {
        let known = self.live_sessions.entry(process).or_default();
        if *known != live {
            let departed = known.iter().filter(|session| !live.contains(session));
            self.departed_sessions.extend(departed.map(|session| format!("{:016x}", session.0)));
            self.membership_changed_at = self.now.time;
            *known = live;
        }
    }

    /// Whether the cluster has continued without a client's node, which may not know that yet.
    pub(super) fn is_on_departed_node(&self, client: &Client) -> bool {
        client.id.get(..16).is_some_and(|session| self.departed_sessions.contains(session))
    }

    /// The number of clients that are connected to a channel.
    pub fn subscriber_count(&self, channel: usize) -> usize {
        self.channels[channel].clients.iter().filter(|client| self.clients[**client].is_subscribed()).count()
    }

    /// Records that a node is about to read `count` bytes from a client.
    pub fn record_read(&mut self, client_index: usize, count: usize) {
        let client = &mut self.clients[client_index];
        client.bytes_read += count as u64;
        client.last_read_at = self.now.time;
        while let Some((end, boundary)) = self.clients[client_index].boundaries.front().copied()
            && end <= self.clients[client_index].bytes_read
        {
            self.clients[client_index].boundaries.pop_front();
            match boundary {
                Boundary::Message(message) => self.accept_message(client_index, message),
                Boundary::Request => self.accept_request(client_index),
            }
        }
    }

    /// Whether the node regards a connection as closed, so that it must neither write to it nor read from it. In a cluster, the
    /// model records a client's departure before the node learns of it. On a single node, it records it when the node does.
    pub(super) fn is_closed_on_node(&self, client_index: usize) -> bool {
        match self.clients[client_index].ended {
            None => false,
            Some((_, EndReason::ClientLeft)) => self.strict.is_some(),
            Some((_, EndReason::Closed(_) | EndReason::Aborted | EndReason::NodeDied)) => true,
        }
    }

    fn accept_message(&mut self, client_index: usize, message: usize) {
        // A node ignores everything that arrives after it has closed the connection.
        if self.is_closed_on_node(client_index) {
            return;
        }
        let now = self.now;
        self.messages[message].accepted_at = Some(now);
        let channel = self.messages[message].channel;
        let timeout = self.shortest_span(self.channels[channel].timeout.unwrap_or(0));
        // Permitted by docs/spec/expiry.md#expiry-after-a-failure: the clients of an evicted node keep no channel alive.
        let is_use = !self.is_on_departed_node(&self.clients[client_index]);
        let channel = &mut self.channels[channel];
        channel.last_active_at = channel.last_active_at.max(now.time);
        // Permitted by docs/spec/expiry.md#during-an-expiry: a message without a receipt can be too late for an expiry that
        // has begun.
        if is_use && now.time < channel.earliest_expiry {
            channel.earliest_expiry = channel.earliest_expiry.max(now.time + timeout);
        }
        channel.messages.push(message);
    }

    fn accept_request(&mut self, client_index: usize) {
        let now = self.now;
        let client = &mut self.clients[client_index];
        let channel = client.channel;
        let Some(request) = client.pending_requests.iter_mut().find(|request| request.received_at.is_none()) else {
            return;
        };
        request.received_at = Some(now);
        let target = match request.kind {
            RequestKind::Join => {
                client.join_requested_at = Some(now);
                channel
            }
            RequestKind::Get(channel) | RequestKind::Delete(channel) => Some(channel),
            RequestKind::Create(..)
            | RequestKind::Reset
            | RequestKind::List
            | RequestKind::Status(_)
            | RequestKind::Unchecked => None,
        };
        let request_kind = request.kind.clone();
        if let Some(target) = target {
            let exists = self.certainly_exists(target);
            let is_deleted = self.channels[target].deleted_at.is_some() && !self.channels[target].is_uncertain;
            if let Some(request) =
                self.clients[client_index].pending_requests.iter_mut().rfind(|request| request.received_at.is_some())
            {
                request.channel_existed = exists;
                request.channel_was_deleted = is_deleted;
            }
        }
        match request_kind {
            RequestKind::Delete(channel) => self.channels[channel].pending_deletes += 1,
            RequestKind::Reset => {
                for channel in &mut self.channels {
                    channel.pending_deletes += 1;
                }
            }
            _ => {}
        }
    }

    /// Records the end of a connection. Only the first reason is kept.
    pub fn record_end(&mut self, client_index: usize, reason: EndReason) {
        let now = self.now;
        let client = &mut self.clients[client_index];
        client.ended.get_or_insert((now, reason));
        client.has_stopped_sending = true;
    }

    /// Records the end of a node's process, and of all its connections.
    pub fn node_died(&mut self, slot: usize, pid: u64) {
        self.ended_processes.insert((slot, pid));
        for client_index in 0..self.clients.len() {
            if self.clients[client_index].slot == slot && self.clients[client_index].ended.is_none() {
                self.record_end(client_index, EndReason::NodeDied);
            }
        }
    }

    /// Records that a node has closed a socket.
    ///
    /// Invariant: an admitted client gets a close frame first, and a prompt client gets a response to each complete request.
    pub fn closed_by_node(&mut self, is_stopping: bool, client_index: usize, unsent: usize) {
        let client = &self.clients[client_index];
        let awaits_response = |request: &PendingRequest| {
            // Permitted by docs/spec/cluster.md#graceful-shutdown: a list that has begun can be cut off.
            request.received_at.is_some() && !(is_stopping && request.kind == RequestKind::List)
        };
        if client.ended.is_none() && client.admitted_at.is_some() {
            return self.record_violation(format!(
                "client {client_index} was disconnected without a close frame, with {unsent} bytes unsent"
            ));
        }
        // Permitted by docs/spec/limits.md#slow-connections: a 408 ends the transfer, so pipelined requests get no response.
        let excused = client.got_request_timeout || self.strict.as_ref().is_some_and(StrictModel::may_abort);
        if client.ended.is_none()
            && client.is_prompt()
            && !excused
            && client.pending_requests.iter().any(awaits_response)
        {
            let request = &client.pending_requests;
            return self
                .record_violation(format!("client {client_index} was disconnected without a response to {request:?}"));
        }
        self.record_end(client_index, EndReason::Aborted);
    }

    /// Records that a node has reported a channel as expired.
    ///
    /// Invariant: a channel expires only if it has a timeout and has been idle for that long.
    pub fn record_expiry(&mut self, id: &str) {
        self.expired.insert(id.to_owned());
        let now = self.now;
        let Some(channel_index) = self.channels.iter().position(|channel| channel.id == id) else { return };
        let channel = &mut self.channels[channel_index];
        if channel.expired_at.is_none() {
            channel.expired_at = Some(now);
            self.check_countdown(channel_index);
            // In a healthy cluster, a message is too late only while the deletion is committed.
            let channel = &self.channels[channel_index];
            let idle = now.time.saturating_sub(channel.last_active_at);
            let timeout = self.shortest_span(channel.timeout.unwrap_or(0));
            let was_healthy = self.healthy_since.is_some_and(|since| since + COMMIT_TIME_MAX < channel.last_active_at);
            if was_healthy && (COMMIT_TIME_MAX..timeout).contains(&idle) {
                self.record_violation(format!("channel {id} expired only {} ms after a message", idle / 1_000_000));
            }
        }
    }
}
