//! Stages failures of a cluster beside a relay, and watches the leases in the engine.
//!
//! Invariant: a node renews its lease from when it first serves until it has closed its clients, and again once it serves again.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::shared::Reply;

use super::beside_relays::ClusterAndRelays;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis::Kind;
use crate::sim::stage::servers::{Failure, Servers};
use crate::sim::stage::{Check, Relays, ensure, http_request};
use crate::sim::{MILLI, Random, SECOND};

const NODES: usize = 3;
/// A lease is renewed every second. This allows for the steps of the simulation, and for the drift of the clocks.
const RENEWAL_AGE_MAX: u64 = 2 * SECOND;

/// A lease's session, and the engine's time at which it began. A change of either causes a recheck of all subscriptions.
type Term = (String, u64);

struct Deployment(ClusterAndRelays);

impl Deployment {
    fn start(seed: u64) -> Check<Self> {
        let mut variables = settings::variables(&json!({"room": {"pattern": "pub-sub", "history": true}}), true);
        let relays = Relays::start(1, Kind::Single, 1, variables.clone(), Random::new(seed));
        variables.push("WRS_DATA_DIR=data".to_owned());
        let mut deployment = Deployment(ClusterAndRelays::start(NODES, variables, relays, seed)?);
        deployment.wait(10 * SECOND)?;
        deployment.expect_recovery()?;
        Ok(deployment)
    }

    fn wait(&mut self, span: u64) -> Check {
        let end = self.0.now() + span;
        while self.0.now() < end {
            self.0.run_until_input(end)?;
        }
        Ok(())
    }

    /// Returns for how long each lease has not been renewed, compared with the newest.
    fn leases(&mut self) -> BTreeMap<Term, u64> {
        let reply = self.0.engine().command(&["HGETALL", "wrs:{revocations}:nodes"]);
        let Reply::Array(fields) = reply else { panic!("the leases are {reply:?}") };
        let text = |reply: &Reply| match reply {
            Reply::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("a lease has {other:?}"),
        };
        // The other fields are those of stopped nodes, and the one without a name.
        let lease = |pair: &[Reply]| {
            let (session, value) = (text(&pair[0]), text(&pair[1]));
            let (renewed, joined) = (value.split_once(" v")?.0, value.rsplit_once(' ')?.1);
            Some(((session, joined.parse().ok()?), renewed.parse::<u64>().ok()? * MILLI))
        };
        let renewals: Vec<(Term, u64)> = fields.chunks(2).filter_map(lease).collect();
        let newest = renewals.iter().map(|(_, renewed)| *renewed).max().unwrap_or(0);
        renewals.into_iter().map(|(term, renewed)| (term, newest - renewed)).collect()
    }

    /// Lets time pass, and returns how many of the present leases were renewed without a break.
    fn count_unbroken(&mut self, span: u64) -> Check<usize> {
        let mut unbroken = self.leases();
        for _ in 0..span / (250 * MILLI) {
            self.wait(250 * MILLI)?;
            let leases = self.leases();
            unbroken.retain(|term, _| leases.get(term).is_some_and(|age| *age <= RENEWAL_AGE_MAX));
        }
        Ok(unbroken.len())
    }

    fn get(&mut self, node: usize, path: &str) -> Check<String> {
        let connection = self.0.connect(node).ok_or("the node does not listen")?;
        self.0.send(connection, http_request(&format!("GET {path}"), API_TOKEN, "", "").into_bytes());
        self.wait(200 * MILLI)?;
        let response = self.0.receive(connection).unwrap_or_default();
        self.0.disconnect(connection);
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    fn leader(&mut self) -> Check<usize> {
        for node in 0..NODES {
            let response = self.get(node, "/cluster")?;
            let body = response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Value>(body).ok());
            if body.is_some_and(|body| body["data"]["role"] == "leader") {
                return Ok(node);
            }
        }
        Err("there is no leader".to_owned())
    }

    fn expect_leases(&mut self, count: usize, when: &str) -> Check {
        let leases = self.leases();
        ensure!(leases.len() == count, "{when}, the leases are {leases:?}");
        Ok(())
    }

    fn expect_recovery(&mut self) -> Check {
        self.expect_leases(NODES + 1, "without a failure")?;
        for node in 0..NODES {
            let response = self.get(node, "/readyz")?;
            ensure!(response.starts_with("HTTP/1.1 200"), "node {node} responds with {response}");
        }
        Ok(())
    }

    fn heal(&mut self) -> Check {
        self.0.heal();
        self.wait(20 * SECOND)?;
        self.expect_recovery()
    }
}

/// An election, and an outage that is too short to close any client, cost no running node a renewal.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn short_lapses_change_nothing(seed: u64) -> Result<(), String> {
    let mut deployment = Deployment::start(seed)?;
    let leader = deployment.leader()?;
    deployment.0.cluster().fail(leader, Failure::Kill, 0);
    let unbroken = deployment.count_unbroken(12 * SECOND)?;
    ensure!(unbroken == NODES, "seed {seed}: {unbroken} leases have outlasted an election");
    deployment.heal()?;

    // With the third node down, the other two have no majority while they are apart.
    deployment.0.cluster().fail(2, Failure::Kill, 0);
    deployment.wait(12 * SECOND)?;
    deployment.0.cluster().fail(0, Failure::Isolate, 0);
    let before = deployment.leases();
    let during = deployment.count_unbroken(3 * SECOND)?;
    let response = deployment.get(1, "/readyz")?;
    ensure!(response.starts_with("HTTP/1.1 503"), "seed {seed}: a node without a majority responds with {response}");
    deployment.0.heal();
    // If the third node returned too, it could form a majority with one of them, and evict the other.
    deployment.0.cluster().fail(2, Failure::Kill, 0);
    let after = deployment.count_unbroken(12 * SECOND)?;
    let leases = deployment.leases();
    let is_unchanged = before.keys().all(|term| leases.contains_key(term));
    ensure!(is_unchanged && [during, after] == [NODES; 2], "seed {seed}: {before:?} have become {leases:?}");
    Ok(())
}

/// A node that cannot serve loses its lease, takes none after a restart, and has one again once it serves.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn a_node_that_cannot_serve_has_no_lease(seed: u64) -> Result<(), String> {
    let run = || {
        let mut deployment = Deployment::start(seed)?;
        let node = seed as usize % NODES;
        // The others evict it.
        deployment.0.cluster().fail(node, Failure::Isolate, 0);
        deployment.wait(20 * SECOND)?;
        deployment.expect_leases(NODES, "with an isolated node")?;
        deployment.heal()?;

        // Nobody is evicted, so the nodes keep their sessions.
        (0..NODES).for_each(|node| deployment.0.cluster().fail(node, Failure::Isolate, 0));
        deployment.wait(20 * SECOND)?;
        deployment.expect_leases(1, "without a majority")?;

        deployment.0.cluster().fail(node, Failure::Kill, 0);
        deployment.0.restart(node);
        deployment.wait(5 * SECOND)?;
        deployment.expect_leases(1, "with a node that has never served")?;
        let response = deployment.get(node, "/readyz")?;
        ensure!(response.contains("it reaches 1 of 3 voters"), "a node without a majority responds with {response}");
        deployment.heal()
    };
    run().map_err(|reason| format!("seed {seed}: {reason}"))
}
