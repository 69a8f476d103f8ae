//! More channels, patterns and subscribers on one shard than fit into one peer message, page or chunk.
//!
//! The other simulations shrink the limits. This one has those of a real server, so it also notices a sender that disagrees with its
//! receiver about a limit. The subscribers' node stays up, while another one fails and returns.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};

use super::connection::{Connection, SocketEvent, Target};
use super::context::{Context, text};
use super::driver::Driver;
use super::faults::{self, Fault};
use crate::kit::jwt;
use crate::sim::cluster::plan::{UNIX_START, pick};
use crate::sim::cluster::world::World;
use crate::sim::{Random, SECOND};

const AUTH: &str = "auth=0123456789abcdef0123456789abcdef";
const JWT_SECRET: &str = "a secret of at least thirty-two bytes";
const NODES: usize = 3;
/// More than a step of a shard's work and a page of `/occupancy`, and more than a list of a peer message for each pair of nodes.
const DEVICES: usize = 2_100;
/// More users than a page of a presence sync, a batch of changes and a part of a client's list.
const PRESENCE_CHANNEL: &str = "hall:a";
const USERS: usize = 520;
/// More than a list of a peer message. Each matches one device.
const PATTERNS: usize = 300;
const PATTERNS_PER_CONNECTION: usize = 16;
const SUBSCRIPTIONS_PER_CONNECTION: usize = 250;
/// A history whose pages and transfers are first limited by the number of messages, and then by their bytes.
const LOG: &str = "log:long";
const SHORT_MESSAGES: usize = 1_100;
const LONG_MESSAGES: usize = 80;
const LONG_BYTES: usize = 4_000;

fn device(number: usize) -> String {
    format!("device:{number}:value")
}

/// A multiplexed connection, whose operations must all succeed.
struct Client {
    connection: Connection,
    unsent: Vec<String>,
    pending: usize,
    /// The messages of each channel.
    messages: BTreeMap<String, Vec<String>>,
    is_synced: bool,
    users: BTreeSet<String>,
}

impl Client {
    fn connect(cx: &mut Context, target: Target, operations: impl IntoIterator<Item = Value>) -> Client {
        let connection = Connection::websocket(&mut cx.world, target, &format!("/connect?{AUTH}"), "");
        let unsent: Vec<_> = operations.into_iter().map(|operation| operation.to_string()).collect();
        let (messages, users) = Default::default();
        Client { connection, pending: unsent.len(), unsent, messages, is_synced: false, users }
    }

    fn poll(&mut self, cx: &mut Context) -> Result<(), String> {
        while let Some(event) = self.connection.next_event(&mut cx.world)? {
            let SocketEvent::Text(frame) = event else { return Err(format!("a connection got {event:?}")) };
            let frame: Value = serde_json::from_str(&frame).map_err(|_| format!("{frame} is not JSON"))?;
            match frame["event"].as_str() {
                None => self.messages.entry(text(&frame["channel"])).or_default().push(text(&frame["data"])),
                Some("hello") => self.connection.send(&mut cx.world, &std::mem::take(&mut self.unsent)),
                Some("open" | "ok") => self.pending -= 1,
                Some("synced") => self.is_synced = true,
                // Permitted by docs/wildcards.md#order-and-delivery: a gap when a node starts or stops.
                Some("gap") if text(&frame["channel"]).contains('*') => {
                    self.messages.clear();
                    self.is_synced = false;
                }
                Some("presence") => {
                    self.users.extend(frame["users"].as_array().into_iter().flatten().map(|entry| text(&entry["user"])))
                }
                Some("join") => _ = self.users.insert(text(&frame["user"])),
                Some("leave") => _ = self.users.remove(&text(&frame["user"])),
                Some(_) => return Err(format!("a connection got {frame}")),
            }
        }
        Ok(())
    }

    fn latest(&self, channel: &str) -> Option<&String> {
        self.messages.get(channel)?.last()
    }
}

struct Run {
    driver: Driver,
    /// The shard that all subscribers connect to.
    subscriber_shard: Target,
    /// The clients with wildcard subscriptions, in the order of their devices.
    watchers: Vec<Client>,
    /// The client that subscribes to a snapshot of all devices.
    dashboard: Vec<Client>,
    subscribers: Vec<Client>,
    /// The feed's records, and the channel and the text of each message that it must have.
    records: Vec<Value>,
    published: BTreeSet<(String, String)>,
}

impl Run {
    fn eventually(&mut self, mut check: impl FnMut(&mut Run) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.driver.cx.now() + 60 * SECOND;
        loop {
            self.driver.step(SECOND / 10)?;
            for client in self.watchers.iter_mut().chain(&mut self.dashboard).chain(&mut self.subscribers) {
                client.poll(&mut self.driver.cx)?;
            }
            match check(self) {
                Err(_) if self.driver.cx.now() < deadline => {}
                result => return result,
            }
        }
    }

    fn request(&mut self, target: Option<Target>, line: &str, body: &str) -> Result<Value, String> {
        self.driver.request(target, &format!("{line}{AUTH}"), body)
    }

    /// Connects to a random shard, sends `operations`, and waits until `is_done` holds.
    fn run_client(&mut self, operations: Vec<Value>, is_done: impl Fn(&Client) -> bool) -> Result<Client, String> {
        let target = self.driver.cx.target();
        let mut client = Client::connect(&mut self.driver.cx, target, operations);
        let mut failure = Ok(());
        self.eventually(|run| {
            failure = client.poll(&mut run.driver.cx);
            ensure!(failure.is_err() || is_done(&client), "a client of {target:?} is stuck");
            Ok(())
        })?;
        client.connection.close(&mut self.driver.cx.world);
        failure.map(|()| client)
    }

    fn publish(&mut self, messages: impl Iterator<Item = (String, String)>) -> Result<(), String> {
        let mut operations = Vec::new();
        for (channel, data) in messages {
            operations.push(json!({"op": "publish", "id": 1, "channel": channel, "data": data}));
            self.published.insert((channel, data));
        }
        self.run_client(operations, |client| client.pending == 0).map(drop)
    }

    fn subscribe(&mut self) -> Result<(), String> {
        let cx = &mut self.driver.cx;
        let subscriber_shard = self.subscriber_shard;
        let mut connect = |channels: Vec<String>, per_connection: usize, since: Value| {
            let subscribe = |channel| json!({"op": "subscribe", "channel": channel, "since": since});
            channels
                .chunks(per_connection)
                .map(|chunk| Client::connect(cx, subscriber_shard, chunk.iter().map(subscribe)))
                .collect()
        };
        let patterns = (0..PATTERNS).map(|number| format!("device:{number}:*")).collect();
        self.watchers = connect(patterns, PATTERNS_PER_CONNECTION, "now".into());
        self.dashboard = connect(vec!["device:*".to_owned()], 1, json!(-1));
        self.subscribers = connect((0..DEVICES).map(device).collect(), SUBSCRIPTIONS_PER_CONNECTION, "now".into());
        self.eventually(|run| {
            let clients = run.watchers.iter().chain(&run.dashboard).chain(&run.subscribers);
            let pending: usize = clients.map(|client| client.pending).sum();
            ensure!(pending == 0, "{pending} subscriptions do not open");
            Ok(())
        })
    }

    /// The dashboard must have a complete snapshot, in which every device has this value.
    fn check_snapshot(&mut self, value: &String) -> Result<(), String> {
        self.eventually(|run| {
            let dashboard = &run.dashboard[0];
            let known = (0..DEVICES).filter(|number| dashboard.latest(&device(*number)) == Some(value)).count();
            ensure!(dashboard.is_synced && known == DEVICES, "a snapshot has stopped at {known} of {DEVICES} values");
            Ok(())
        })
    }

    /// Gives every device a new value, which all its subscribers must get.
    fn check_delivery(&mut self, value: &String) -> Result<(), String> {
        self.publish((0..DEVICES).map(|number| (device(number), value.clone())))?;
        self.eventually(|run| {
            let is_missing = |clients: &[Client], per_connection: usize, number: usize| {
                clients[number / per_connection].latest(&device(number)) != Some(value)
            };
            let watcher = (0..PATTERNS).find(|number| is_missing(&run.watchers, PATTERNS_PER_CONNECTION, *number));
            ensure!(watcher.is_none(), "the wildcard of device {watcher:?} gets no message");
            let subscriber =
                (0..DEVICES).find(|number| is_missing(&run.subscribers, SUBSCRIPTIONS_PER_CONNECTION, *number));
            ensure!(subscriber.is_none(), "the subscriber of device {subscriber:?} gets no message");
            Ok(())
        })
    }

    /// Each node must list this many devices in the largest pages.
    fn check_occupancy(&mut self, count: usize) -> Result<(), String> {
        self.eventually(|run| {
            for slot in 0..NODES {
                let (mut listed, mut after) = (0, Some(String::new()));
                while let Some(position) = after {
                    let line = format!("GET /channels/feed:app/occupancy?limit=1000&after={position}&");
                    let page = run.request(Some((slot, 0)), &line, "")?;
                    listed += page["data"].as_array().map_or(0, Vec::len);
                    after = page["next"].as_str().map(str::to_owned);
                }
                ensure!(listed == count, "node {slot} lists {listed} occupied sources instead of {count}");
            }
            Ok(())
        })
    }

    /// The feed must have a copy of every message, and a `vacated` for every device.
    fn check_feed(&mut self) -> Result<(), String> {
        let mut uncopied = self.published.clone();
        let mut occupied = (0..DEVICES).map(device).collect::<BTreeSet<_>>();
        self.eventually(|run| {
            let since = run.records.last().map_or("all".to_owned(), |record| text(&record["cursor"]));
            let page = run.request(None, &format!("GET /channels/feed:app/messages?limit=1000&since={since}&"), "")?;
            for record in page["data"].as_array().into_iter().flatten() {
                let source = text(&record["source"]["channel"]);
                match record["name"].as_str() {
                    None => uncopied.remove(&(source, text(&record["data"]))),
                    Some("wrs.feed.vacated") => occupied.remove(&source),
                    Some(_) => false,
                };
                run.records.push(record.clone());
            }
            let (messages, sources) = (uncopied.len(), occupied.len());
            ensure!(messages + sources == 0, "the feed lacks {messages} messages, and `vacated` of {sources} sources");
            Ok(())
        })
    }

    fn fail_and_restart(&mut self, victim: usize) -> Result<(), String> {
        let cx = &mut self.driver.cx;
        let fault = cx.pick(&[Fault::Kill, Fault::Drain]);
        let starts = cx.world.state.nodes[victim].pid;
        fault.inject(&mut cx.world, victim, 0);
        self.driver.step(5 * SECOND)?;
        faults::heal(&mut self.driver.cx.world);
        self.eventually(|run| {
            ensure!(run.driver.cx.world.state.nodes[victim].pid > starts, "node {victim} did not restart");
            Ok(())
        })?;
        self.driver.cx.world.wait_until_healthy(90 * SECOND)
    }

    /// A client of another node must see all users of a full room, and then see them leave together.
    fn check_presence(&mut self, observer: Target) -> Result<(), String> {
        let world = &mut self.driver.cx.world;
        let subscriber_shard = self.subscriber_shard;
        let join = |user: usize| {
            let claims = json!({"sub": user.to_string(), "iat": UNIX_START, "exp": UNIX_START + 86_400});
            let path = format!("/channels/{PRESENCE_CHANNEL}/connect?token={}", jwt::sign(JWT_SECRET, &claims));
            Connection::websocket(world, subscriber_shard, &path, "")
        };
        let mut users: Vec<_> = (0..USERS).map(join).collect();
        self.driver.step(2 * SECOND)?;
        let subscribe = json!({"op": "subscribe", "channel": PRESENCE_CHANNEL});
        self.subscribers = vec![Client::connect(&mut self.driver.cx, observer, [subscribe])];
        for count in [USERS, 0] {
            self.eventually(|run| {
                let seen = run.subscribers[0].users.len();
                ensure!(seen == count, "a client sees {seen} users instead of {count}");
                Ok(())
            })?;
            for mut user in users.drain(..) {
                user.close(&mut self.driver.cx.world);
            }
        }
        Ok(())
    }

    fn simulate(&mut self) -> Result<usize, String> {
        let feed = json!({"channels": ["device:*", "log:*"], "events": ["message", "occupancy"]});
        let settings = json!({"pattern": "pub-sub", "durable": true, "history": {"size": 100_000}, "feed": feed});
        self.request(None, "PUT /channels/feed:app?", &settings.to_string())?;
        // The steps of a snapshot are limited by the number of small values, and by the bytes of large ones.
        let length = self.driver.cx.pick(&[1, 1, 400]);
        let [first, second] = ["a", "b"].map(|letter| letter.repeat(length));
        let line = |number| format!("{number:0$}", if number < SHORT_MESSAGES { 1 } else { LONG_BYTES });
        let log: Vec<String> = (0..SHORT_MESSAGES + LONG_MESSAGES).map(line).collect();
        self.publish((0..DEVICES).map(|number| (device(number), first.clone())))?;
        self.publish(log.iter().map(|line| (LOG.to_owned(), line.clone())))?;
        self.subscribe()?;
        self.check_snapshot(&first)?;
        self.check_occupancy(DEVICES)?;

        let victim = (self.subscriber_shard.0 + 1 + self.driver.cx.below(2) as usize) % NODES;
        self.fail_and_restart(victim)?;
        self.driver.step(SECOND)?;
        self.check_snapshot(&first)?;
        self.check_delivery(&second)?;
        self.check_occupancy(DEVICES)?;
        let replay = vec![json!({"op": "subscribe", "channel": LOG, "since": "all"})];
        let reader = self.run_client(replay, |client| client.latest(LOG) == log.last())?;
        ensure!(reader.messages[LOG] == log, "the replay of a long history differs");

        for mut subscriber in self.subscribers.drain(..) {
            subscriber.connection.close(&mut self.driver.cx.world);
        }
        self.driver.step(3 * SECOND)?;
        self.check_occupancy(0)?;
        self.check_feed()?;
        self.check_presence((victim, 0))?;
        Ok(self.records.len())
    }
}

fn options() -> Result<Options, String> {
    let history = json!({"size": 2_000, "ttl": "1h"});
    let namespace = json!({"pattern": "pub-sub", "history": history, "timeout": "1h", "wildcards": true});
    let hall =
        json!({"pattern": "pub-sub", "presence": true, "allow": [{"channels": PRESENCE_CHANNEL, "may": ["receive"]}]});
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", AUTH.trim_start_matches("auth=")),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_JWT_SECRET", JWT_SECRET),
        ("WRS_DATA_DIR", "data"),
        ("WRS_NAMESPACES", &json!({"device": namespace, "log": namespace, "hall": hall}).to_string()),
    ];
    let parsed =
        Options::parse_os([], variables.map(|(name, value)| (name.into(), value.into())), &HostFacts::default());
    parsed.map(|(_, options)| options).map_err(|error| error.to_string())
}

/// Runs one seed. Returns the number of records in the feed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let root = Random::new(seed);
    let mut plan = super::plan(seed, &root);
    let random = &mut root.branch(8);
    wrs_storage::steps::set_small(false);
    let shards = pick(random, &[1, 1, 2]);
    plan.nodes = NODES;
    plan.slots = NODES;
    plan.shards = vec![shards; NODES];
    plan.drift_ppm = vec![0; NODES];
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    let auth = Some(Auth { token: Secret::new(AUTH.trim_start_matches("auth=")), rules });
    let Config { cluster_secret, bind, startup_delay_max, .. } = plan.config;
    // The catalogue gets snapshots, which are written in several slices.
    let config = Config { auth, ping_interval: None, snapshot_length: 500, ..Config::default() };
    plan.config = Config { cluster_secret, bind, startup_delay_max, ..config };
    plan.options = Some(options()?);
    plan.link_window = 1 << 20;
    let subscriber_shard = (random.below(NODES as u64) as usize, random.below(shards.into()) as usize);
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    let driver = Driver::new(Context::new(world));
    let (watchers, dashboard, subscribers, records, published) = Default::default();
    let mut run = Run { driver, subscriber_shard, watchers, dashboard, subscribers, records, published };
    run.simulate().map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", run.driver.cx.now() as f64 / 1e9))
}
