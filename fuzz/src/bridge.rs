//! The bridge: a URL of `WRS_BRIDGE` is logged without its credentials, and whatever headers a message from the broker has, it is
//! either delivered once or dropped with a log line.

use std::sync::Arc;

use wrs_core::boot::Boot;
use wrs_core::bridge::{Headers, Link, Queue};
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::metrics::Counter;

use crate::node::Node;

const NAMESPACES: &str =
    r#"{"a":{"pattern":"pub-sub","bridge":"in","allow":[{"channels":"a:b","may":"receive","anonymous":true}]}}"#;
const REQUESTS: [&str; 2] = [
    "PUT /channels/a:b HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}",
    "GET /channels/a:b/stream HTTP/1.1\r\nHost: a\r\n\r\n",
];

/// A node of one shard, and its link.
struct Bridged {
    node: Node,
    link: Link,
    subject: Arc<str>,
}

impl Bridged {
    fn handle(&mut self, input: Input<'_>) {
        self.node.handle(0, input);
        let mut queue = Queue::default();
        for command in self.node.bridge_commands.drain(..) {
            queue.push(command);
        }
        self.link.apply(queue.take_commands());
        for subject in self.link.take_changes().into_iter().flat_map(|changes| changes.subscribe) {
            self.link.on_subscribed(&subject);
            self.subject = subject;
        }
        for (peer, message) in self.link.take_messages(Time::ZERO) {
            self.handle(Input::Peer { peer, message });
        }
    }
}

/// The input is the line `WRS_BRIDGE`, lines of the form `name: value`, an empty line and a payload.
pub(crate) fn run(data: &[u8]) {
    let end = data.windows(2).position(|pair| pair == b"\n\n").unwrap_or(data.len());
    let (head, payload) = (String::from_utf8_lossy(&data[..end]), data.get(end + 2..).unwrap_or_default());
    let (urls, headers) = head.split_once('\n').unwrap_or((&head, ""));
    let variables = [("WRS_BRIDGE".into(), urls.into()), ("WRS_NAMESPACES".into(), NAMESPACES.into())];
    let Ok((_, options)) = Options::parse_os([], variables, &HostFacts::default()) else { return };
    let Some(settings) = options.bridge() else { return };
    let boot = Boot::new(Arc::new(Config { shards: 1, ..Config::default() }), [7; 32], 8080, None);
    let link = Link::new(settings, &boot.config);
    assert!(!link.server().unwrap().url().contains(['@', '?']));

    let mut bridged = Bridged { node: Node::with_boot(&boot, &options), link, subject: "".into() };
    bridged.node.now = Time::ZERO;
    bridged.link.on_connected(Time::ZERO, None);
    for (index, request) in (0..).zip(REQUESTS) {
        let conn = ConnId { index, generation: 0 };
        bridged.node.open(0, conn);
        bridged.handle(Input::Received { conn, bytes: &mut request.as_bytes().to_vec() });
    }
    let headers = Headers::read(headers.lines().filter_map(|line| line.split_once(": ")));
    let is_from_a_cluster = headers.iter().any(|(name, _)| name == "WRS-Cluster");
    bridged.link.on_message(&bridged.subject, headers, payload);
    bridged.handle(Input::Timeout);
    let dropped = bridged.link.take_log(Time::ZERO).iter().filter(|event| event.name() == "bridge-dropped").count();
    let outcomes = bridged.node.counter(Counter::MessagesOut) + dropped as u64;
    assert!(outcomes == 1 || outcomes == 0 && is_from_a_cluster, "{outcomes} outcomes");
}
