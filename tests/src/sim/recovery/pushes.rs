//! Runs a queue's webhook against one of the `situations`, and compares the outcome with its targets.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::json;

use super::endpoint::{self, Endpoint, Request};
use super::plan::{Failure, QUEUE};
use super::situations::{self, Fails, Outcome, SITUATIONS, Situation};
use super::{Deployment, HOUR, Plan, TICK, setup};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::{Check, Received, Scheduler, Stage, ensure};
use crate::sim::{MILLI, SECOND};

/// The round trip to the endpoint.
const ROUND_TRIP: u64 = 5 * MILLI;
/// The latency between the nodes of a cluster in one region.
const LATENCY: u64 = 2 * MILLI;
const GROUPS: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    Plain,
    Groups,
    Cluster,
}

/// The endpoint. The situation's times count from `start`.
struct Pushes<'a> {
    stage: &'a Stage,
    situation: &'a Situation,
    start: u64,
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
    let outcome = simulate(seed, &situation, variant).map_err(|why| format!("{title}: {why}"))?;
    let is_met = outcome.wait <= target.wait && outcome.dead <= target.dead && outcome.left <= target.left;
    ensure!(is_met, "{title}: {outcome} exceeds {target}");
    Ok(format!("{title}: {outcome}"))
}

fn simulate(seed: u64, situation: &Situation, variant: Variant) -> Check<Outcome> {
    let deployment = if variant == Variant::Cluster { Deployment::Cluster } else { Deployment::Node };
    let stage = &setup::start(seed, &Plan::without_load(deployment, LATENCY, QUEUE))?;
    Scheduler::new(stage).finish(add_webhook(stage, situation))?;

    let (start, end) = (stage.now(), stage.now() + situation.end);
    let left = (0..situation.arrivals.len()).filter(|number| situation.can_succeed(*number)).collect();
    let pushes = RefCell::new(Pushes { stage, situation, start, left, dead: 0, longest_wait: 0 });
    let mut scheduler = Scheduler::new(stage);
    scheduler.spawn(endpoint::serve(stage, &pushes));
    scheduler.spawn(publish(stage, situation, variant));
    while !pushes.borrow().left.is_empty() && stage.now() < end {
        scheduler.run_for(SECOND.min(end - stage.now()))?;
    }
    let Pushes { left, dead, longest_wait, .. } = &*pushes.borrow();
    let oldest = left.first().map_or(0, |number| situation.end - situation.arrivals[*number]);
    Ok(Outcome { wait: oldest.max(*longest_wait), dead: *dead, left: left.len() })
}

async fn add_webhook(stage: &Stage, situation: &Situation) -> Check {
    let change = json!({"queue": {"attempts": situation.attempts}});
    setup::request(stage, &format!("PATCH /channels/{QUEUE}"), &change.to_string()).await?;
    let webhook = json!({"url": "http://0.example/", "verify": false, "concurrency": situation.concurrency});
    setup::request(stage, &format!("POST /channels/{QUEUE}/hooks"), &webhook.to_string()).await?;
    // The storage adds its other replicas, and the task that has created the queue arrives.
    stage.sleep(5 * SECOND).await;
    stage.servers().serve_calls(&mut |_| endpoint::outcome(None));
    stage.sleep(TICK).await;
    Ok(())
}

async fn publish(stage: &Stage, situation: &Situation, variant: Variant) -> Check {
    let start = stage.now();
    let mut socket = stage.websocket_on(0, "/connect", API_TOKEN).await?;
    let mut number = 0;
    loop {
        match socket.next(situation.arrivals.get(number).map_or(u64::MAX, |time| start + time)).await {
            Some(Received::Message(event)) if event["event"] != "error" => continue,
            Some(other) => return Err(format!("the publisher got {other:?}")),
            None => {}
        }
        let mut publish = json!({"op": "publish", "id": number, "channel": QUEUE, "data": number.to_string()});
        if variant == Variant::Groups {
            // Permitted by docs/groups.md#groups: a failing task blocks its group, so those that always fail get their own.
            let group = if situation.can_succeed(number) { number % GROUPS } else { GROUPS + number };
            publish["group"] = group.to_string().into();
        }
        socket.send(&publish);
        number += 1;
    }
}

fn number_of(request: &Request) -> usize {
    request.body["data"]["data"].as_str().unwrap().parse().unwrap()
}

impl Endpoint for Pushes<'_> {
    fn accept(&mut self, now: u64, request: &Request, busy: usize) -> Check<(u64, Option<Failure>)> {
        let (Pushes { stage, situation, .. }, time) = (&*self, now - self.start);
        let fails = match situation.fails {
            Fails::AtCapacity(capacity, until) => busy >= capacity && time < until,
            Fails::Percent(percent) => stage.below(100) < percent,
            Fails::Tasks(fails) => fails(number_of(request)),
            Fails::During(periods) => periods.iter().any(|(start, end)| (*start..*end).contains(&time)),
        };
        let mean = ROUND_TRIP + if fails { situation.failure_time } else { situation.success_time };
        Ok((mean * (70 + stage.below(61)) / 100, fails.then_some(situation.failure)))
    }

    fn on_response(&mut self, now: u64, request: &Request, failure: Option<Failure>) -> Check {
        let number = number_of(request);
        if failure.is_none() {
            self.left.remove(&number);
            self.longest_wait = self.longest_wait.max(now - self.start - self.situation.arrivals[number]);
        } else if request.task().is_some_and(|(_, attempt)| attempt == self.situation.attempts) {
            self.dead += usize::from(self.left.remove(&number));
        }
        Ok(())
    }
}
