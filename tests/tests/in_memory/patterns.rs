//! Property test of each pattern against a model, on one node with one to three shards. All messages are delivered before the
//! next step, so each step has exactly one correct outcome.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::pattern::Pattern;
use wrs_tests::kit::client::{Piece, Stream, frame, handshake};
use wrs_tests::kit::node::{Conn, Identity, Node};
use wrs_tests::patterns::{
    Candidate, ERRORS, Expected, Fallback, MALFORMED, MessageKind, NO_RECIPIENT, ORIGIN_GONE, expected_outcome,
    guarantee,
};

/// The number of clients in a run.
const CLIENTS: usize = 6;
/// The address of every client.
const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// What a client does.
#[derive(Clone, Debug)]
enum Step {
    Join { who: usize, echo: bool, pull: bool },
    Leave { who: usize, gracefully: bool },
    Publish { who: usize, kind: MessageKind, binary: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let kind = prop_oneof![
        3 => Just(MessageKind::Plain),
        4 => Just(MessageKind::Request),
        3 => (0..CLIENTS).prop_map(|to| MessageKind::Reply(Some(to))),
        1 => Just(MessageKind::Malformed),
    ];
    prop_oneof![
        2 => (0..CLIENTS, any::<bool>(), any::<bool>()).prop_map(|(who, echo, pull)| Step::Join { who, echo, pull }),
        1 => (0..CLIENTS, any::<bool>()).prop_map(|(who, gracefully)| Step::Leave { who, gracefully }),
        6 => (0..CLIENTS, kind, any::<bool>()).prop_map(|(who, kind, binary)| Step::Publish { who, kind, binary }),
    ]
}

/// The reference model: the connected clients with their `echo` option, and the round-robin queue.
#[derive(Default)]
struct Model {
    echo: BTreeMap<usize, bool>,
    queue: VecDeque<usize>,
}

/// The expected recipients, each with `Ok` for the message itself or `Err` with an error code.
type Deliveries = Vec<(usize, Result<(), &'static str>)>;

impl Model {
    /// Chooses the head of the queue and moves it to the tail. If the sender is at the head and not alone, it is skipped first.
    fn choose(&mut self, from: usize) -> Option<usize> {
        if self.queue.len() > 1 && self.queue.front() == Some(&from) {
            self.queue.rotate_left(1);
        }
        let chosen = self.queue.front().copied();
        self.queue.rotate_left(usize::from(chosen.is_some()));
        chosen
    }

    fn publish(&mut self, pattern: Pattern, from: usize, kind: MessageKind) -> Deliveries {
        let guarantee = match expected_outcome(pattern, kind) {
            Expected::Guaranteed(guarantee) => guarantee,
            Expected::Malformed => return vec![(from, Err(MALFORMED))],
            Expected::Reply(to) => {
                let recipient = to.filter(|to| self.echo.contains_key(to));
                return vec![recipient.map_or((from, Err(ORIGIN_GONE)), |to| (to, Ok(())))];
            }
        };
        let candidate = |who: usize, echo: bool| Candidate { own: who == from, echo, pull: self.queue.contains(&who) };
        let if_eligible = |(who, echo): (&usize, &bool)| guarantee.is_for(candidate(*who, *echo)).then_some(*who);
        let eligible: Vec<usize> = self.echo.iter().filter_map(if_eligible).collect();
        match (eligible.is_empty(), guarantee.fallback) {
            (false, _) if guarantee.one => self.choose(from).map(|who| (who, Ok(()))).into_iter().collect(),
            (false, _) | (true, Fallback::Nothing) => eligible.into_iter().map(|who| (who, Ok(()))).collect(),
            (true, Fallback::ReturnToSender) => vec![(from, Ok(()))],
            (true, Fallback::Error) => vec![(from, Err(NO_RECIPIENT))],
        }
    }
}

/// A client's connection.
struct Client {
    conn: Conn,
    stream: Stream,
}

impl Client {
    /// Takes the responses and frames that have arrived since the last call.
    fn read(&mut self, node: &mut Node) -> Vec<Piece> {
        self.stream.feed(&node.take_received(self.conn));
        let mut inflate = Inflate::new();
        std::iter::from_fn(|| self.stream.next(&mut inflate).unwrap()).collect()
    }
}

/// A channel and its clients on a node, together with the model that predicts what they receive.
struct Scene {
    node: Node,
    model: Model,
    pattern: Pattern,
    /// The channel's id and token.
    channel: (String, String),
    shards: usize,
    /// The connected clients.
    clients: BTreeMap<usize, Client>,
    ids: BTreeMap<usize, String>,
}

impl Scene {
    fn new(pattern: Pattern, shards: u16) -> Scene {
        let identity = Identity { shards, key: [5; 32], started: Duration::ZERO };
        let mut node = Node::start_as(&[], identity, |config| config.ping_interval = None);
        let body = format!("{{\"pattern\":\"{}\"}}", pattern.as_str());
        let request = format!("POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let conn = node.open_on(0, FROM);
        node.write(conn, request.as_bytes());
        let created = node.response(conn).expect("no 201");
        let channel = (created.text("id").unwrap(), created.text("token").unwrap());
        Scene {
            node,
            model: Model::default(),
            pattern,
            channel,
            shards: shards.into(),
            clients: BTreeMap::new(),
            ids: BTreeMap::new(),
        }
    }

    fn join(&mut self, who: usize, echo: bool, pull: bool) {
        let conn = self.node.open_on(who % self.shards, FROM);
        let query = format!("&echo={echo}&pull={pull}");
        self.node.write(conn, handshake(&self.channel.0, &query, false, 1, &self.channel.1).as_bytes());
        let mut client = Client { conn, stream: Stream::default() };
        let Some(Piece::Response(response)) = client.read(&mut self.node).pop() else { panic!("no 101") };
        self.clients.insert(who, client);
        self.ids.insert(who, response.field("wrs-client-id").unwrap().to_owned());
        self.model.echo.insert(who, echo);
        if pull {
            self.model.queue.push_back(who);
        }
    }

    fn leave(&mut self, who: usize, gracefully: bool) -> Result<(), TestCaseError> {
        self.model.echo.remove(&who);
        self.model.queue.retain(|queued| *queued != who);
        let mut client = self.clients.remove(&who).unwrap();
        if gracefully {
            let mut close = Vec::new();
            frame(&mut close, 0x88, &1000u16.to_be_bytes(), [0; 4]);
            self.node.write(client.conn, &close);
            let closed = client.read(&mut self.node);
            prop_assert_eq!(closed, vec![Piece::Frame(0x88, 1000u16.to_be_bytes().to_vec())]);
        }
        self.node.disconnect(client.conn);
        Ok(())
    }

    /// Returns a message as the client sends it, and as its recipients should receive it.
    fn write(&self, who: usize, kind: MessageKind, number: usize) -> (String, String) {
        let sent = match kind {
            MessageKind::Plain => format!("message {number}"),
            MessageKind::Malformed => "{\"type\":\"request\"".to_owned(),
            MessageKind::Reply(to) => {
                let id = to.and_then(|to| self.ids.get(&to)).cloned().unwrap_or("0".repeat(32));
                format!("{{\"type\":\"reply\",\"origin\":\"{id}\",\"n\":{number}}}")
            }
            MessageKind::Request => format!("{{\"type\":\"request\",\"n\":{number}}}"),
        };
        let received = match kind == MessageKind::Request && guarantee(self.pattern).requests {
            true => sent.replacen('{', &format!("{{\"origin\":\"{}\",", self.ids[&who]), 1),
            false => sent.clone(),
        };
        (sent, received)
    }

    fn publish(&mut self, who: usize, kind: MessageKind, binary: bool, number: usize) -> Result<(), TestCaseError> {
        let (sent, received) = self.write(who, kind, number);
        let first = if binary { 0x82 } else { 0x81 };
        let mut bytes = Vec::new();
        frame(&mut bytes, first, sent.as_bytes(), [7, 8, 9, 10]);
        self.node.write(self.clients[&who].conn, &bytes);
        let expected: BTreeSet<_> = self.model.publish(self.pattern, who, kind).into_iter().collect();
        let mut got = BTreeSet::new();
        for client in self.model.echo.keys().copied() {
            for piece in self.clients.get_mut(&client).unwrap().read(&mut self.node) {
                let Piece::Frame(opcode, payload) = piece else { panic!("a response without a request") };
                let payload = String::from_utf8(payload).unwrap();
                let is = |code: &&str| payload.starts_with(&format!("{{\"type\":\"error\",\"code\":\"{code}\""));
                let code = ERRORS.into_iter().find(is);
                if code.is_none() {
                    prop_assert_eq!((opcode, &payload), (first, &received));
                }
                prop_assert!(got.insert((client, code.map_or(Ok(()), Err))), "{} received the message twice", client);
            }
        }
        prop_assert_eq!(got, expected, "{:?}: {:?} of {}, message {}", self.pattern, kind, who, number);
        Ok(())
    }
}

fn run(pattern: Pattern, shards: u16, steps: &[Step]) -> Result<(), TestCaseError> {
    let mut scene = Scene::new(pattern, shards);
    for (number, step) in steps.iter().enumerate() {
        let is_connected = |who: &usize| scene.model.echo.contains_key(who);
        match step {
            Step::Join { who, echo, pull } if !is_connected(who) => scene.join(*who, *echo, *pull),
            Step::Leave { who, gracefully } if is_connected(who) => scene.leave(*who, *gracefully)?,
            Step::Publish { who, kind, binary } if is_connected(who) => scene.publish(*who, *kind, *binary, number)?,
            Step::Join { .. } | Step::Leave { .. } | Step::Publish { .. } => {}
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn every_pattern_delivers_as_the_model_predicts(shards in 1u16..=3, steps in proptest::collection::vec(step(), 1..60)) {
        for pattern in Pattern::IN_MEMORY {
            run(pattern, shards, &steps)?;
        }
    }
}
