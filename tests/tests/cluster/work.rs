//! Push-pull and fan-in-out under load while nodes join, leave and die.
//!
//! In these patterns, the channel's owner assigns each message to a worker. No client of a surviving node may be
//! closed, and no message may be delivered twice. Only messages assigned to a dead node's clients may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Cluster, Received, Runtime, Server, Ws, attempt, scenario, until};

use crate::load::Load;

/// How long the load runs before and after the change.
const LOAD_TIME: Duration = Duration::from_millis(700);
/// How long the load runs after a node has died. Moving its channels to new owners comes last, and is slow on a busy
/// machine.
const WHILE_AFTER_DEATH: Duration = Duration::from_secs(3);
/// More channels than shards in the cluster, so that every node is likely to own some.
const CHANNELS: usize = 9;
/// The interval between messages for each of the 18 or more senders. Debug builds on two cores must keep up with
/// several tests at once.
const PACE: Duration = Duration::from_millis(12);

/// This many final messages of each sender are sent long after the change, so none of them may be lost.
const GUARANTEED_TAIL: u64 = 20;

/// Timeouts for scenarios in which no node dies. They are long, so that a node that is starved for a few seconds is not
/// evicted.
const PATIENT_TIMES: [&str; 3] =
    ["WRS_NODE_HEARTBEAT=300", "WRS_NODE_MIN_ELECTION_TIMEOUT=9000", "WRS_NODE_MAX_ELECTION_TIMEOUT=10000"];

/// Timeouts for scenarios in which a node dies. They too exceed the defaults, but the test has to wait for them.
const STEADY_TIMES: [&str; 3] =
    ["WRS_NODE_HEARTBEAT=300", "WRS_NODE_MIN_ELECTION_TIMEOUT=4000", "WRS_NODE_MAX_ELECTION_TIMEOUT=5000"];

/// A change of the cluster's membership.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// A follower is stopped with SIGTERM.
    Leaves,
    /// The leader is stopped with SIGTERM.
    LeaderLeaves,
    /// A follower without clients is killed.
    Dies,
    /// A follower with connected workers is killed.
    DiesWithClients,
    /// A fourth node joins.
    Comes,
}

#[test]
#[ignore = "long: scripts/test-long"]
fn push_pull_continues_while_a_node_leaves() {
    scenario(|runtime| push_pull(runtime, Change::Leaves));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn push_pull_continues_while_the_leader_leaves() {
    scenario(|runtime| push_pull(runtime, Change::LeaderLeaves));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn push_pull_continues_while_a_node_dies() {
    scenario(|runtime| push_pull(runtime, Change::Dies));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn push_pull_continues_while_a_node_dies_with_its_clients() {
    scenario(|runtime| push_pull(runtime, Change::DiesWithClients));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn push_pull_continues_while_a_node_joins() {
    scenario(|runtime| push_pull(runtime, Change::Comes));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn fan_in_out_continues_while_a_node_leaves() {
    scenario(|runtime| fan_in_out(runtime, Change::Leaves));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn fan_in_out_continues_while_the_leader_leaves() {
    scenario(|runtime| fan_in_out(runtime, Change::LeaderLeaves));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn fan_in_out_continues_while_a_node_dies() {
    scenario(|runtime| fan_in_out(runtime, Change::Dies));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn fan_in_out_continues_while_a_node_dies_with_its_clients() {
    scenario(|runtime| fan_in_out(runtime, Change::DiesWithClients));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn fan_in_out_continues_while_a_node_joins() {
    scenario(|runtime| fan_in_out(runtime, Change::Comes));
}

impl Change {
    fn times(self) -> [&'static str; 3] {
        match self {
            Change::Leaves | Change::LeaderLeaves | Change::Comes => PATIENT_TIMES,
            Change::Dies | Change::DiesWithClients => STEADY_TIMES,
        }
    }
}

/// Creates a channel, and retries if the node is briefly without a lease.
fn channel(server: &Server, pattern: &str) -> Channel {
    let body = json!({ "pattern": pattern }).to_string();
    let response = until("a channel is created", || {
        attempt(server.port, "POST", "/channels", &body).filter(|response| response.status == 201)
    });
    let response = response.json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    Channel { id: text(&response["data"]["id"]), token: text(&response["token"]) }
}

/// Connects a client, and retries if the node is briefly without a lease.
fn join(server: &Server, channel: &Channel, more: &str) -> Ws {
    until("a client is admitted", || {
        let asked = Instant::now();
        let connection = Ws::try_connect(server.stream(), server.port, &channel.path(more));
        // A busy machine explains a 503. Print the status, because any other one deserves investigation.
        connection.map_err(|status| println!("refused with {status} after {:?}", asked.elapsed())).ok()
    })
}

/// A cluster of three nodes, its load, and the change that it goes through.
struct Scene {
    cluster: Cluster,
    change: Change,
    /// The node that is stopped or killed, if any.
    goes: Option<usize>,
    stays: Vec<usize>,
    channels: Vec<Channel>,
    loads: Vec<Load>,
}

impl Scene {
    fn new(runtime: &Runtime, pattern: &str, change: Change) -> Scene {
        let cluster = Cluster::of(runtime, 3, &change.times());
        let goes = match change {
            Change::Leaves | Change::Dies | Change::DiesWithClients => Some(cluster.follower()),
            Change::LeaderLeaves => Some(cluster.leader()),
            Change::Comes => None,
        };
        let stays = (0..3).filter(|index| Some(*index) != goes).collect();
        let channels: Vec<Channel> = (0..CHANNELS).map(|number| channel(cluster.node(number % 3), pattern)).collect();
        let loads = channels.iter().map(|_| Load::with_pace(PACE)).collect();
        Scene { cluster, change, goes, stays, channels, loads }
    }

    /// Returns the nodes that have workers, with the surviving nodes first.
    fn at_work(&self) -> Vec<usize> {
        let goes = self.goes.filter(|_| self.change == Change::DiesWithClients);
        self.stays.iter().copied().chain(goes).collect()
    }

    /// Applies the change under load, and returns the time until all nodes were ready.
    fn happen(&mut self, runtime: &Runtime) -> Duration {
        thread::sleep(LOAD_TIME);
        let start = Instant::now();
        match (self.change, self.goes) {
            (Change::Leaves | Change::LeaderLeaves, Some(index)) => {
                let mut stopped = self.cluster.take(index);
                stopped.signal("TERM");
                assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
            }
            (Change::Dies | Change::DiesWithClients, Some(index)) => self.cluster.kill(index),
            _ => {
                let seeds: Vec<String> = (0..3).map(|index| self.cluster.address(index)).collect();
                let [heartbeat, min, max] = self.change.times();
                let seeds = format!("WRS_SEEDS={}", seeds.join(" "));
                let fourth = self.cluster.add_place(runtime, &[heartbeat, min, max, &seeds]);
                self.cluster.start(fourth);
            }
        }
        self.cluster.ready();
        let took = start.elapsed();
        thread::sleep(match self.change {
            Change::Dies | Change::DiesWithClients => WHILE_AFTER_DEATH,
            Change::Leaves | Change::LeaderLeaves | Change::Comes => LOAD_TIME,
        });
        took
    }

    /// Deletes one channel, and checks that no message was delivered twice. Returns the messages that its workers
    /// received, and the longest gap that a worker on a surviving node saw.
    fn had(&mut self, number: usize) -> (BTreeSet<(String, u64)>, Duration) {
        let (mut all, mut gap) = (BTreeSet::new(), Duration::ZERO);
        let server = self.cluster.node(self.stays[0]);
        for (at, received) in self.loads[number].end(server, &self.channels[number]).into_iter().enumerate() {
            if at < self.stays.len() {
                assert_eq!(received.code, Some(4404), "a worker on a remaining node was closed");
                gap = gap.max(received.gap);
            }
            assert_eq!(received.notices, Vec::<String>::new(), "every requester is still connected");
            received.assert_in_order();
            for message in received.all() {
                assert!(all.insert(message.clone()), "{message:?} was delivered twice");
            }
        }
        (all, gap)
    }

    /// Checks that `had` contains all `count` messages of a client, except for those that may have gone to a dead
    /// node's workers. Returns the number of missing messages.
    fn check(&self, name: &str, count: u64, had: &BTreeSet<(String, u64)>) -> u64 {
        let missing: Vec<u64> = (0..count).filter(|number| !had.contains(&(name.to_owned(), *number))).collect();
        let may_miss = self.change == Change::DiesWithClients;
        assert!(may_miss || missing.is_empty(), "of {count} messages from {name}, {missing:?} are missing");
        let after = count.saturating_sub(GUARANTEED_TAIL);
        assert!(
            missing.iter().all(|number| *number < after),
            "of {count} messages from {name}, {missing:?} are missing"
        );
        missing.len() as u64
    }
}

fn push_pull(runtime: &Runtime, change: Change) {
    let mut scene = Scene::new(runtime, "push-pull", change);
    let at_work = scene.at_work();
    for (load, channel) in scene.loads.iter_mut().zip(&scene.channels) {
        for index in &at_work {
            load.receiver(join(scene.cluster.node(*index), channel, ""));
        }
        for index in &scene.stays {
            load.sender(&index.to_string(), join(scene.cluster.node(*index), channel, "&pull=false"));
        }
    }
    let took = scene.happen(runtime);
    for load in &scene.loads {
        load.halt();
    }
    let (mut count, mut lost, mut gap) = (0, 0, Duration::ZERO);
    for number in 0..CHANNELS {
        let sent = scene.loads[number].stop();
        match change {
            Change::DiesWithClients => scene.loads[number].quiet(),
            _ => scene.loads[number].await_all_taken(&sent),
        }
        for sent in sent.values() {
            assert_eq!(sent.closed, None, "a sender on a remaining node was closed");
        }
        let (had, waited) = scene.had(number);
        gap = gap.max(waited);
        for (name, sent) in sent {
            count += sent.count;
            lost += scene.check(&name, sent.count, &had);
        }
    }
    println!("all were ready within {took:?}: {count} messages, {lost} lost with their receiver, largest gap {gap:?}");
}

fn fan_in_out(runtime: &Runtime, change: Change) {
    let mut scene = Scene::new(runtime, "fan-in-out", change);
    let at_work = scene.at_work();
    for (load, channel) in scene.loads.iter_mut().zip(&scene.channels) {
        for index in &at_work {
            load.responder(join(scene.cluster.node(*index), channel, ""));
        }
        for index in &scene.stays {
            load.requester(&index.to_string(), join(scene.cluster.node(*index), channel, "&pull=false"));
        }
    }
    let took = scene.happen(runtime);
    for load in &scene.loads {
        load.halt();
    }
    let (mut count, mut lost, mut gap) = (0, 0, Duration::ZERO);
    for number in 0..CHANNELS {
        let asked = scene.loads[number].stop_requesters();
        for asked in asked.values() {
            assert_eq!(asked.closed, None::<Received>, "a requester on a remaining node was closed");
            assert_eq!(asked.notices, Vec::<String>::new(), "a worker was available throughout");
        }
        let (had, waited) = scene.had(number);
        gap = gap.max(waited);
        for (name, asked) in asked {
            scene.check(&name, asked.count, &had);
            let mut replies = BTreeMap::<u64, u32>::new();
            for number in &asked.replied {
                *replies.entry(*number).or_default() += 1;
            }
            assert!(replies.values().all(|times| *times == 1), "{name} got duplicate replies: {replies:?}");
            let replied = replies.keys().map(|number| (name.clone(), *number)).collect();
            count += asked.count;
            lost += scene.check(&name, asked.count, &replied);
        }
    }
    println!("all were ready within {took:?}: {count} requests, {lost} lost with their worker, largest gap {gap:?}");
}
