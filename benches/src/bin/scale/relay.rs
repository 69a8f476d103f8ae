//! A wrs service of any number of nodes and shards, and its clients.

use std::cell::RefCell;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use wrs_benches::backend::{self, MESSAGE_SIZE};
use wrs_benches::load::cluster::Cluster;
use wrs_benches::load::driver::{self, Client, Connection, Limits};
use wrs_benches::load::server::{Process, Server};
use wrs_benches::load::service::{self, Room};
use wrs_benches::load::shipped::{Backend, channel_names};
use wrs_benches::load::tokens::{AUTH, jwt, without_quotas};
use wrs_benches::load::{conn, frame, http, pusher};
use wrs_benches::payload;
use wrs_core::unstable::random::Random;

use crate::clients::{self, Parser, Script};
use crate::run::Run;
use crate::workload::{self, SUBSCRIBERS, Workload};

pub(crate) const PUB_SUB: &str = r#"{"pattern":"pub-sub","timeout":-1}"#;
/// The namespace of [`Relay::start_app`].
pub(crate) const USERS: &str = "user";
/// The channels that backends publish to.
pub(crate) const CHANNELS: usize = 1_000;
/// Channels are created concurrently, so that they share commits.
const CREATORS: usize = 100;
/// How long a server is left alone before its memory is read.
const MEMORY_DELAY: Duration = Duration::from_millis(1_500);

#[derive(Clone)]
pub(crate) struct Channel {
    pub id: String,
    pub token: String,
}

impl Channel {
    pub(crate) fn path(&self) -> String {
        format!("/channels/{}/connect?token={}", self.id, self.token)
    }
}

struct Creator {
    request: Vec<u8>,
    created: Rc<RefCell<Vec<Channel>>>,
}

impl Client for Creator {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.request);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let Some((length, body)) = http::response(input)? else { return Ok((0, 0)) };
        let (id, token) = service::channel(&String::from_utf8_lossy(body))?;
        self.created.borrow_mut().push(Channel { id, token });
        Ok((length, 1))
    }
}

/// Each item [`SUBSCRIBERS`] times and in random order, so that subscribers are spread as a load balancer would leave them.
pub(crate) fn scattered<T>(channels: &[T]) -> Vec<&T> {
    let mut random = Random::from_key([3; 32]);
    let mut all: Vec<&T> = channels.iter().cycle().take(SUBSCRIBERS * channels.len()).collect();
    all.sort_by_cached_key(|_| random.bits());
    all
}

/// An endless sequence of the messages that backends publish.
pub(crate) fn messages() -> impl Iterator<Item = String> {
    payload::pool(MESSAGE_SIZE).into_iter().cycle()
}

pub(crate) struct Relay {
    cluster: Cluster,
}

impl Relay {
    pub(crate) fn start(run: &Run, command: &str, nodes: usize, shards: usize) -> io::Result<Relay> {
        Relay::start_with(run, command, nodes, true, &[("WRS_SHARDS", &shards.to_string())])
    }

    /// Starts a cluster on which everybody with a JWT may use the channels of [`USERS`].
    pub(crate) fn start_app(run: &Run, nodes: usize, shards: usize) -> io::Result<Relay> {
        let allow = json!([{ "channels": format!("{USERS}:*"), "may": ["receive", "send"] }]);
        let namespaces = without_quotas(json!({ USERS: { "pattern": "pub-sub", "allow": allow } }));
        let shards = shards.to_string();
        let own = [("WRS_SHARDS", shards.as_str()), ("WRS_NAMESPACES", &namespaces)];
        Relay::start_with(run, run.server(), nodes, true, &[&AUTH[..], &own].concat())
    }

    /// Starts nodes with further variables. They form a cluster if `joined` is set, and are otherwise independent.
    pub(crate) fn start_with(
        run: &Run,
        command: &str,
        nodes: usize,
        joined: bool,
        more: &[(&str, &str)],
    ) -> io::Result<Relay> {
        // Clients are idle while others are set up or measured.
        let settings = [("WRS_PING_INTERVAL", "0"), ("WRS_HANDSHAKE_TIMEOUT", "5m"), ("WRS_KEEPALIVE_TIMEOUT", "5m")];
        let environment =
            |_| settings.iter().chain(more).map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        Ok(Relay { cluster: Cluster::start(command, run.server_core(), nodes, joined, environment)? })
    }

    /// Wraps the nodes of another product, for the methods that do not depend on the protocol.
    pub(crate) fn from_nodes(nodes: Vec<Server>) -> Relay {
        Relay { cluster: Cluster { nodes } }
    }

    pub(crate) fn processes(&self) -> Vec<Process> {
        self.cluster.nodes.iter().map(Server::process).collect()
    }

    pub(crate) fn cpu(&self) -> io::Result<Duration> {
        self.cluster.nodes.iter().map(|node| node.process().cpu()).sum()
    }

    /// The bytes of anonymous memory of all nodes, after a pause.
    pub(crate) fn memory(&self) -> io::Result<u64> {
        sleep(MEMORY_DELAY);
        self.processes().iter().map(|process| Ok(process.memory()?.anonymous)).sum()
    }

    /// The address of the node at `index` modulo the number of nodes.
    pub(crate) fn address(&self, index: usize) -> io::Result<SocketAddr> {
        let node = self.cluster.nodes.get(index % self.cluster.nodes.len().max(1));
        node.map(|node| node.address).ok_or_else(|| io::Error::other("no node is left"))
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.cluster.nodes.remove(node);
    }

    pub(crate) fn create(&self, count: usize, settings: &str) -> io::Result<Vec<Channel>> {
        let (request, created) = (backend::request("POST", "/channels", None, settings), Rc::default());
        let creator = |_| self.http(0, Creator { request: request.clone(), created: Rc::clone(&created) });
        let mut creators = (0..count.min(CREATORS)).map(creator).collect::<io::Result<Vec<_>>>()?;
        driver::publish(&mut creators, 1, None, Limits { duration: Duration::MAX, messages: count as u64 })?;
        Ok(created.take())
    }

    pub(crate) fn http(&self, node: usize, client: impl Client + 'static) -> io::Result<Connection> {
        Ok(Connection::new(driver::connect(self.address(node)?)?, client))
    }

    pub(crate) fn websocket(&self, node: usize, path: &str, script: Script) -> io::Result<Connection> {
        let (stream, input) = self.upgrade(node, path)?;
        Ok(Connection::new(stream, script).with_input(input))
    }

    /// Returns the socket and the bytes that were read after the handshake.
    pub(crate) fn upgrade(&self, node: usize, path: &str) -> io::Result<(TcpStream, Vec<u8>)> {
        let room = Room::plain(self.address(node)?, path.to_owned());
        let mut stream = driver::connect(room.address)?;
        let input = conn::upgrade(&mut stream, &room)?;
        Ok((stream, input))
    }

    pub(crate) fn subscriber(&self, node: usize, channel: &Channel) -> io::Result<Connection> {
        self.websocket(node, &channel.path(), Script::subscriber(clients::websocket_messages))
    }

    /// The user with this index subscribes on `/connect`. The index also selects the node.
    pub(crate) fn user(&self, index: usize, channel: &str) -> io::Result<Connection> {
        let path = format!("/connect?token={}", jwt(&format!("user{index}"), Value::Null));
        self.subscribe(index, &path, &json!({ "op": "subscribe", "channel": channel }).to_string())
    }

    fn pusher_subscriber(&self, node: usize, channel: &str) -> io::Result<Connection> {
        self.subscribe(node, pusher::PATH, &backend::pusher_command("subscribe", channel))
    }

    fn subscribe(&self, node: usize, path: &str, command: &str) -> io::Result<Connection> {
        let ((stream, input), mut subscribe) = (self.upgrade(node, path)?, Vec::new());
        frame::text(command.as_bytes(), &mut subscribe);
        let script = Script::cyclic(vec![subscribe], clients::subscriptions);
        workload::send(&mut [Connection::new(stream.try_clone()?, script).with_input(input)], 1, 1)?;
        Ok(Connection::new(stream, Script::subscriber(clients::websocket_messages)))
    }

    /// `count` clients on all nodes that send random ones of the requests.
    pub(crate) fn clients(&self, count: usize, requests: Rc<[Vec<u8>]>, parser: Parser) -> io::Result<Vec<Connection>> {
        (0..count).map(|index| self.http(index, Script::random(requests.clone(), index, parser))).collect()
    }

    /// `count` backends on all nodes that publish like the packages, to random ones of the channels.
    pub(crate) fn backends(&self, count: usize, channels: &Arc<[String]>) -> io::Result<Vec<Connection>> {
        let token = jwt("backend", Value::Null);
        (0..count).map(|index| self.http(index, Backend::new(&token, channels.clone(), index))).collect()
    }

    /// Backends that publish to random channels of [`Relay::start_app`].
    pub(crate) fn posts(&self, backends: usize) -> io::Result<Workload> {
        let channels = channel_names(USERS, CHANNELS);
        let subscribers = scattered(&channels).into_iter().enumerate().map(|(index, to)| self.user(index, to));
        let subscribers = subscribers.collect::<io::Result<_>>()?;
        let backends = self.backends(backends, &channels)?;
        Ok(Workload::new(self.processes(), backends, 1).with_subscribers(subscribers, SUBSCRIBERS))
    }

    /// Backends that POST to random channels with channel tokens and without keys, which every release accepts.
    pub(crate) fn plain_posts(&self, backends: usize) -> io::Result<Workload> {
        let channels = self.create(CHANNELS, PUB_SUB)?;
        let post = |(channel, message): (&Channel, String)| backend::post(&channel.id, &channel.token, &message);
        let subscribers = scattered(&channels).into_iter().enumerate().map(|(node, to)| self.subscriber(node, to));
        self.publishes(backends, channels.iter().zip(messages()).map(post).collect(), subscribers)
    }

    /// Backends that trigger Pusher events on random channels.
    pub(crate) fn triggers(&self, backends: usize) -> io::Result<Workload> {
        let channels: Vec<String> = (0..CHANNELS).map(|index| format!("user-{index}")).collect();
        let now = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_secs();
        let trigger = |(channel, message): (&String, String)| backend::trigger(channel, &message, now);
        let subscribers =
            scattered(&channels).into_iter().enumerate().map(|(node, to)| self.pusher_subscriber(node, to));
        self.publishes(backends, channels.iter().zip(messages()).map(trigger).collect(), subscribers)
    }

    fn publishes(
        &self,
        backends: usize,
        requests: Rc<[Vec<u8>]>,
        subscribers: impl Iterator<Item = io::Result<Connection>>,
    ) -> io::Result<Workload> {
        let subscribers = subscribers.collect::<io::Result<_>>()?;
        let backends = self.clients(backends, requests, clients::http_responses)?;
        Ok(Workload::new(self.processes(), backends, 1).with_subscribers(subscribers, SUBSCRIBERS))
    }
}
