//! A node whose channel `room:1` is bridged or shared, together with the other end of its link.

use std::time::Duration;

use wrs_core::bridge::{Headers, Link, Queue};
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::time::Time;
use wrs_tests::kit::node::Node;
use wrs_tests::sim::random::Random;
use wrs_tests::sim::shared::redis::{Engine, Kind};
use wrs_tests::sim::shared::relay::Fleet;
use wrs_tests::sim::shared::stored;

use super::world::request;

pub(crate) trait Remote {
    /// The fields of the namespace.
    const NAMESPACE: &str;
    const HAS_HISTORY: bool;

    fn start(settings: &[&str]) -> Self;
    fn node(&mut self) -> &mut Node;
    fn advance(&mut self, by: Duration);
    fn run_link(&mut self);
    fn is_subscribed(&self) -> bool;
    /// The messages of the node that have arrived.
    fn published(&self) -> &[String];
    /// Publishes from elsewhere, with a JWT if that needs one.
    fn import(&mut self, text: &str, token: &str);
}

/// The broker only records.
pub(crate) struct Bridge {
    node: Node,
    link: Link,
    queue: Queue,
    now: Time,
    is_subscribed: bool,
    published: Vec<String>,
}

impl Remote for Bridge {
    const NAMESPACE: &str = r#""bridge": "both""#;
    const HAS_HISTORY: bool = false;

    fn start(settings: &[&str]) -> Self {
        let settings = [&["WRS_BRIDGE=nats://a"], settings].concat();
        let variables =
            settings.iter().map(|setting| setting.split_once('=').unwrap()).map(|(a, b)| (a.into(), b.into()));
        let (parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let mut link = Link::new(options.bridge().unwrap(), &Config { shards: 2, ..parsed.config });
        link.on_connected(Time::ZERO, None);
        let (node, queue, published) = (Node::start(&settings), Queue::default(), Vec::new());
        Bridge { node, link, queue, now: Time::ZERO, is_subscribed: false, published }
    }

    fn node(&mut self) -> &mut Node {
        &mut self.node
    }

    fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        self.node.advance(by);
    }

    fn run_link(&mut self) {
        for command in self.node.bridge_commands.drain(..) {
            self.queue.push(command);
        }
        self.link.apply(self.queue.take_commands());
        while let Some(changes) = self.link.take_changes() {
            self.is_subscribed = !changes.subscribe.is_empty();
            for subject in &changes.subscribe {
                self.link.on_subscribed(subject);
            }
        }
        while let Some(outgoing) = self.queue.take_outgoing() {
            for publication in self.link.publications(outgoing) {
                self.published
                    .extend(publication.messages().map(|(_, payload)| String::from_utf8(payload.into()).unwrap()));
            }
            self.link.on_published(0);
        }
        for (shard, message) in self.link.take_messages(self.now) {
            self.node.send_to_shard(shard, message);
        }
    }

    fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    fn published(&self) -> &[String] {
        &self.published
    }

    fn import(&mut self, text: &str, _: &str) {
        self.link.on_message("wrs.room.1", Headers::read(std::iter::empty()), text.as_bytes());
        self.run_link();
    }
}

/// The node is the first of two relays on the simulator's engine.
pub(crate) struct Shared {
    fleet: Fleet<Engine>,
    published: Vec<String>,
}

impl Shared {
    pub(crate) fn set_stalled(&mut self, is_stalled: bool) {
        self.fleet.relays[0].faults().is_stalled = is_stalled;
    }
}

impl Remote for Shared {
    const NAMESPACE: &str = r#""shared": true"#;
    const HAS_HISTORY: bool = true;

    fn start(settings: &[&str]) -> Self {
        let mut shared = Shared { fleet: Fleet::new(Engine::new(Kind::Single)), published: Vec::new() };
        for seed in 0..2 {
            shared.fleet.add(settings, 2, Random::new(seed));
        }
        shared.run_link();
        shared
    }

    fn node(&mut self) -> &mut Node {
        &mut self.fleet.relays[0].node
    }

    fn advance(&mut self, by: Duration) {
        self.fleet.advance(by.as_millis() as u64);
    }

    fn run_link(&mut self) {
        self.fleet.settle();
        self.published.extend(stored::take_appended(&mut self.fleet.engine));
    }

    fn is_subscribed(&self) -> bool {
        self.fleet.engine.subscribers("wrs:{room:1}") > 0
    }

    fn published(&self) -> &[String] {
        &self.published
    }

    fn import(&mut self, text: &str, token: &str) {
        let (own, other) = (self.published.len(), &mut self.fleet.relays[1].node);
        let conn = other.open([192, 0, 2, 3].into(), false);
        other.write(conn, &request("POST", &format!("/channels/room:1/messages?token={token}"), "", text));
        self.run_link();
        self.published.truncate(own);
    }
}
