//! Several clusters in memory, whose nodes are connected to a mock of a NATS server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::bridge::{Headers, Link, Queue};
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::time::Time;
use wrs_tests::kit::client::Response;
use wrs_tests::kit::cluster::{At, Cluster, Conn};
use wrs_tests::kit::jwt;
use wrs_tests::kit::node::START;

const SECRET: &str = "a secret of at least thirty-two bytes";
const STEP: Duration = Duration::from_millis(20);
pub(crate) const SHARDS: usize = 2;
/// The server's `max_payload`.
pub(crate) const MAX_PAYLOAD: usize = 200_000;

/// A cluster, and a shard in it.
pub(crate) type Place = (usize, At);

/// A message on the server.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub subject: String,
    pub headers: Vec<(&'static str, String)>,
    pub payload: Vec<u8>,
}

/// What a node's bridge thread has, and the server's record of its connection.
struct Host {
    cluster: usize,
    node: usize,
    link: Link,
    queue: Queue,
    /// `None` without a connection.
    subjects: Option<BTreeSet<Arc<str>>>,
}

pub(crate) struct World {
    pub clusters: Vec<Cluster>,
    hosts: Vec<Host>,
    now: Time,
    /// Whether the server runs.
    pub is_up: bool,
    /// Everything that nodes have published on the server.
    pub published: Vec<Message>,
    /// The log lines of all links.
    pub log: Vec<String>,
}

pub(crate) fn namespaces() -> Value {
    json!({
        "room": {"pattern": "pub-sub", "bridge": "both"},
        "log": {"pattern": "pub-sub", "history": true, "closable": true, "bridge": "both"},
        "feed": {"pattern": "pub-sub", "bridge": "in", "timeout": "1s"},
        "audit": {"pattern": "pub-sub", "bridge": "out"},
        "local": {"pattern": "pub-sub"},
    })
}

/// A JWT of the user `ada`, who may use all channels.
pub(crate) fn token() -> String {
    let all = ["room:*", "log:*", "feed:*", "audit:*", "local:*"];
    jwt::sign(
        SECRET,
        &json!({"sub": "ada", "iat": START - 60, "exp": START + 600, "wrs": {"receive": all, "send": all}}),
    )
}

impl World {
    /// Starts clusters with these numbers of nodes, and further settings.
    pub(crate) fn start(sizes: &[usize], settings: &[(&str, &str)]) -> Self {
        let namespaces = namespaces().to_string();
        let own = [
            ("WRS_BRIDGE", "nats://a?users=true"),
            ("WRS_JWT_SECRET", SECRET),
            ("WRS_NAMESPACES", &namespaces),
            // A user sends messages that are as large as the bridge allows.
            ("WRS_MAX_MESSAGE_SIZE", "1MiB"),
        ];
        let variables = own.iter().chain(settings).map(|(name, value)| (name.into(), value.into()));
        let (parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let config = Config { shards: SHARDS as u16, ..parsed.config };
        let start = |(id, nodes): (u8, &usize)| Cluster::with_options(*nodes, SHARDS, config.clone(), &options, id);
        let host = |cluster, node| {
            let link = Link::new(options.bridge().unwrap(), &config);
            Host { cluster, node, link, queue: Queue::default(), subjects: None }
        };
        let nodes = sizes.iter().enumerate().flat_map(|(cluster, size)| (0..*size).map(move |node| (cluster, node)));
        let mut world = World {
            clusters: (1..).zip(sizes).map(start).collect(),
            hosts: nodes.map(|(cluster, node)| host(cluster, node)).collect(),
            now: Time::ZERO,
            is_up: true,
            published: Vec::new(),
            log: Vec::new(),
        };
        world.run(STEP);
        world
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis().div_ceil(STEP.as_millis()) {
            self.settle();
            self.now = self.now + STEP;
            for cluster in &mut self.clusters {
                cluster.advance(STEP);
            }
        }
        self.settle();
    }

    /// Runs the links until they have nothing left to do at the present time.
    pub(crate) fn settle(&mut self) {
        while (0..self.hosts.len()).filter(|host| self.run_host(*host)).count() > 0 {}
    }

    /// A third party publishes on the server. A stopped node's link gets the message too.
    pub(crate) fn publish(&mut self, subject: &str, payload: &[u8]) {
        self.deliver(&Message { subject: subject.into(), headers: Vec::new(), payload: payload.into() });
        self.settle();
    }

    /// The cluster and the node of each subscriber of a subject.
    pub(crate) fn subscribers(&self, subject: &str) -> Vec<(usize, usize)> {
        let subscribed =
            self.hosts.iter().filter(|host| host.subjects.as_ref().is_some_and(|all| all.contains(subject)));
        subscribed.map(|host| (host.cluster, host.node)).collect()
    }

    fn deliver(&mut self, Message { subject, headers, payload }: &Message) {
        for host in
            self.hosts.iter_mut().filter(|host| host.subjects.as_ref().is_some_and(|all| all.contains(&**subject)))
        {
            host.link.on_message(
                subject,
                Headers::read(headers.iter().map(|(name, value)| (*name, &**value))),
                payload,
            );
        }
    }

    /// Returns whether anything happened.
    fn run_host(&mut self, index: usize) -> bool {
        let Host { cluster, node, link, queue, subjects } = &mut self.hosts[index];
        let cluster = &mut self.clusters[*cluster];
        for command in cluster.take_bridge_commands(*node) {
            queue.push(command);
        }
        link.apply(queue.take_commands());
        if self.is_up && subjects.is_none() {
            link.on_connected(self.now, Some(MAX_PAYLOAD));
            *subjects = Some(BTreeSet::new());
        } else if !self.is_up && subjects.take().is_some() {
            link.on_disconnected(self.now, "closed");
        }
        while let (Some(changes), Some(subjects)) = (link.take_changes(), &mut *subjects) {
            for subject in &changes.unsubscribe {
                assert!(subjects.remove(subject));
            }
            for subject in changes.subscribe {
                link.on_subscribed(&subject);
                assert!(subjects.insert(subject));
            }
        }
        let mut published = Vec::new();
        while let Some(outgoing) = link.can_publish().then(|| queue.take_outgoing()).flatten() {
            for publication in link.publications(outgoing) {
                published.extend(publication.messages().map(|(headers, payload)| Message {
                    subject: publication.subject().into(),
                    headers: headers.iter().map(|(name, value)| (name, value.into())).collect(),
                    payload: payload.into(),
                }));
            }
            link.on_published(0);
        }
        self.log.extend(link.take_log(self.now).iter().map(|event| event.text(4).to_string()));
        let messages = link.take_messages(self.now);
        let is_busy = !messages.is_empty() || !published.is_empty();
        for (shard, message) in messages {
            cluster.send_from_bridge((*node, shard.0.into()), message);
        }
        for message in &published {
            self.deliver(message);
        }
        self.published.append(&mut published);
        is_busy
    }

    /// Waits for the response to a request with [`token`].
    pub(crate) fn request(&mut self, (cluster, at): Place, line: &str, headers: &str, body: &str) -> Response {
        let conn = self.clusters[cluster].open(at);
        let (token, length) = (token(), body.len());
        let head =
            format!("{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n");
        self.clusters[cluster].write(conn, format!("{head}{headers}\r\n{body}").as_bytes());
        self.wait(|world| world.clusters[cluster].response(conn))
    }

    /// Returns the status.
    pub(crate) fn post(&mut self, place: Place, channel: &str, body: &str) -> u16 {
        self.request(place, &format!("POST /channels/{channel}/messages"), "", body).status
    }

    /// The value of a metric.
    pub(crate) fn metric(&mut self, place: Place, name: &str) -> u64 {
        self.run(Duration::from_millis(100));
        let text = String::from_utf8(self.request(place, "GET /metrics", "", "").body.to_vec()).unwrap();
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
    }

    /// Runs for up to 20 seconds until there is a result.
    pub(crate) fn wait<T>(&mut self, mut result: impl FnMut(&mut World) -> Option<T>) -> T {
        for _ in 0..1000 {
            self.settle();
            match result(self) {
                Some(result) => return result,
                None => self.run(STEP),
            }
        }
        panic!("there is no result; the links have logged {:?}", self.log)
    }

    /// Opens a multiplexed connection.
    pub(crate) fn connect(&mut self, (cluster, at): Place) -> Client {
        let conn = self.clusters[cluster].websocket(at, &format!("/connect?token={}", token()));
        self.clusters[cluster].messages(conn);
        Client { cluster, conn }
    }

    /// Returns as soon as the client has its `open`.
    pub(crate) fn subscribe(&mut self, place: Place, channel: &str) -> Client {
        let client = self.connect(place);
        client.send(self, &json!({"op": "subscribe", "channel": channel}));
        assert_eq!(self.wait(|world| Some(client.take(world)).filter(|frames| !frames.is_empty())), ["open"]);
        client
    }
}

/// A WebSocket whose messages are JSON.
#[derive(Clone, Copy)]
pub(crate) struct Client {
    pub cluster: usize,
    pub conn: Conn,
}

impl Client {
    pub(crate) fn send(self, world: &mut World, message: &Value) {
        world.clusters[self.cluster].write_text(self.conn, &message.to_string());
    }

    pub(crate) fn frames(self, world: &mut World) -> Vec<Value> {
        world.settle();
        world.clusters[self.cluster].messages(self.conn)
    }

    /// The `code`, `event` or `data` of each new frame.
    pub(crate) fn take(self, world: &mut World) -> Vec<String> {
        let text =
            |frame: &Value| ["code", "event", "data"].iter().find_map(|field| frame[field].as_str()).unwrap().into();
        self.frames(world).iter().map(text).collect()
    }
}
