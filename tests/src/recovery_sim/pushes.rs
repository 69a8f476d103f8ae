//! Runs a queue's webhook against one of the `situations`, and compares the outcome with its targets.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::attempts::Attempts;
use super::connection::Connection;
use super::endpoint::response;
use super::plan::{Failure, QUEUE};
use super::servers::{Call, Servers};
use super::situations::{self, Fails, Outcome, SITUATIONS, Situation};
use super::{Deployment, Fault, HOUR, Plan, Run, SECOND, TICK};
use crate::kit::client::Piece;
use crate::shared_sim::connection::API_TOKEN;
use crate::sim::Random;

/// The round trip to the endpoint.
const ROUND_TRIP: u64 = 5;
/// The latency between the nodes of a cluster in one region.
const LATENCY: u64 = 2;
const GROUPS: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    Plain,
    Groups,
    Cluster,
}

struct Request {
    call: Call,
    number: usize,
    cursor: String,
    is_last: bool,
    failure: Option<Failure>,
    responds_at: u64,
}

/// The publisher and the endpoint. Their times count from `start`.
struct Pushes {
    situation: Situation,
    variant: Variant,
    random: Random,
    start: u64,
    published: usize,
    requests: Vec<Request>,
    attempts: Attempts,
    /// The tasks that can succeed, and are neither done nor dead.
    left: BTreeSet<usize>,
    dead: usize,
    longest_wait: u64,
}

/// Runs one seed, and describes its outcome. Consecutive seeds run all situations on a node, then with groups, and then on a cluster.
///
/// # Errors
/// Describes the check that has failed.
pub fn run_situation(seed: u64) -> Result<String, String> {
    let (name, situation) = situations::all()[seed as usize % SITUATIONS].clone();
    let variant = match seed as usize / SITUATIONS % 3 {
        1 => Variant::Groups,
        // Hours of a cluster's heartbeats take too long to simulate.
        2 if situation.end < HOUR => Variant::Cluster,
        _ => Variant::Plain,
    };
    let (title, target) = (format!("seed {seed}: {name} ({variant:?})"), situation.target);
    let outcome = simulate(seed, situation, variant).map_err(|why| format!("{title}: {why}"))?;
    if outcome.wait > target.wait || outcome.dead > target.dead || outcome.left > target.left {
        return Err(format!("{title}: {outcome:?} exceeds {target:?}"));
    }
    Ok(format!("{title}: {outcome:?}"))
}

fn simulate(seed: u64, situation: Situation, variant: Variant) -> Result<Outcome, String> {
    let deployment = if variant == Variant::Cluster { Deployment::Cluster } else { Deployment::Node };
    let plan = Plan {
        deployment,
        latency: LATENCY,
        channel: QUEUE,
        consumers: Vec::new(),
        fault: Fault::Burst,
        ..Plan::of(0)
    };
    let mut run = Run::start(seed, plan)?;
    run.request(&format!("PATCH /channels/{QUEUE}"), &json!({"queue": {"attempts": situation.attempts}}).to_string())?;
    let webhook = json!({"url": "http://0.example/", "verify": false, "concurrency": situation.concurrency});
    run.request(&format!("POST /channels/{QUEUE}/hooks"), &webhook.to_string())?;
    let servers = &mut run.servers;
    let mut publisher = Connection::open(servers, 0).ok_or("the connection is refused")?;
    publisher.upgrade(servers, API_TOKEN, "/connect", "");
    // The storage adds its other replicas, and the task that has created the queue arrives.
    (0..5 * SECOND / TICK).try_for_each(|_| servers.advance(TICK))?;
    servers.take_calls().iter().for_each(|call| servers.respond(call, response(None)));

    let mut pushes = Pushes::new(seed, situation, variant, servers.now());
    loop {
        let now = servers.now() - pushes.start;
        pushes.publish(now, servers, &mut publisher)?;
        pushes.respond(now, servers);
        servers.take_calls().into_iter().try_for_each(|call| pushes.accept(now, call))?;
        if pushes.left.is_empty() || now >= pushes.situation.end {
            return Ok(pushes.outcome(now));
        }
        servers.advance(pushes.next_step(now) - now)?;
    }
}

impl Pushes {
    fn new(seed: u64, situation: Situation, variant: Variant, start: u64) -> Self {
        let can_succeed = |number: &usize| !matches!(situation.fails, Fails::Tasks(fails) if fails(*number));
        let left = (0..situation.arrivals.len()).filter(can_succeed).collect();
        let (published, requests, attempts, dead, longest_wait) = Default::default();
        let random = Random::new(seed).branch(13);
        Pushes { situation, variant, random, start, published, requests, attempts, left, dead, longest_wait }
    }

    fn publish(&mut self, now: u64, servers: &mut Servers, connection: &mut Connection) -> Result<(), String> {
        for piece in connection.pieces(servers) {
            let Piece::Frame(_, text) = piece else { return Err(format!("the publisher got {piece:?}")) };
            if serde_json::from_slice::<Value>(&text).unwrap()["event"] == "error" {
                return Err(format!("the publisher got {}", text.escape_ascii()));
            }
        }
        while self.situation.arrivals.get(self.published).is_some_and(|time| *time <= now) {
            let number = self.published;
            let mut publish = json!({"op": "publish", "id": number, "channel": QUEUE, "data": number.to_string()});
            if self.variant == Variant::Groups {
                // Permitted by docs/groups.md#groups: a failing task blocks its group, so those that always fail get their own.
                let group = if self.left.contains(&number) { number % GROUPS } else { GROUPS + number };
                publish["group"] = group.to_string().into();
            }
            connection.send(servers, &publish.to_string());
            self.published += 1;
        }
        Ok(())
    }

    fn accept(&mut self, now: u64, call: Call) -> Result<(), String> {
        let task = serde_json::from_slice::<Value>(&call.request().bytes[1]).unwrap()["data"].take();
        let number = task["data"].as_str().unwrap().parse().unwrap();
        let (cursor, attempt) = (task["cursor"].as_str().unwrap().to_owned(), task["attempt"].as_u64().unwrap());
        self.attempts.on_request(now, &cursor, attempt)?;
        let busy = self.requests.iter().filter(|request| request.failure.is_none()).count();
        let fails = match self.situation.fails {
            Fails::AtCapacity(capacity, until) => busy >= capacity && now < until,
            Fails::Percent(percent) => self.random.below(100) < percent,
            Fails::Tasks(fails) => fails(number),
            Fails::During(periods) => periods.iter().any(|(start, end)| (*start..*end).contains(&now)),
        };
        let mean = ROUND_TRIP + if fails { self.situation.failure_time } else { self.situation.success_time };
        let responds_at = now + mean * self.random.between(70, 130) / 100;
        let (is_last, failure) = (attempt == self.situation.attempts, fails.then_some(self.situation.failure));
        self.requests.push(Request { call, number, cursor, is_last, failure, responds_at });
        Ok(())
    }

    fn respond(&mut self, now: u64, servers: &mut Servers) {
        for request in self.requests.extract_if(.., |request| request.responds_at <= now) {
            if let Some(failure) = request.failure {
                self.attempts.on_failure(now, &request.cursor, failure);
                self.dead += usize::from(request.is_last && self.left.remove(&request.number));
            } else {
                self.left.remove(&request.number);
                self.longest_wait = self.longest_wait.max(now - self.situation.arrivals[request.number]);
            }
            servers.respond(&request.call, response(request.failure));
        }
    }

    fn next_step(&self, now: u64) -> u64 {
        let tick = match self.variant {
            // Only a long outage lasts until then.
            _ if now > 200 * SECOND => 2 * SECOND,
            // A node sends its next request as soon as it has a response, but a cluster does so between two steps.
            Variant::Cluster => ROUND_TRIP,
            _ => TICK,
        };
        let responses = self.requests.iter().map(|request| request.responds_at);
        responses.chain(self.situation.arrivals.get(self.published).copied()).fold(now + tick, u64::min)
    }

    fn outcome(&self, now: u64) -> Outcome {
        let oldest =
            self.left.first().map_or(0, |number| now.min(self.situation.end) - self.situation.arrivals[*number]);
        Outcome { wait: self.longest_wait.max(oldest), dead: self.dead, left: self.left.len() }
    }
}
