//! A run in which a webhook is the worker of a queue with groups, while nodes and the endpoint fail.
//!
//! Invariant: every task reaches the endpoint, in order within its group, and only the rejected ones become dead letters.

use serde_json::json;

use super::context::{Channel, Context};
use super::driver::Driver;
use super::faults::{self, Fault};
use super::setup::plan;
use crate::sim::cluster::endpoint::{Endpoint, GROUPS};
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, Random, SECOND};

const ROUNDS: u64 = 3;
const TASKS_PER_ROUND: u64 = 24;
const HEALING_TIMEOUT: u64 = 90 * SECOND;

fn endpoint(driver: &mut Driver) -> &mut Endpoint {
    driver.cx.world.state.endpoint.as_mut().expect("the run has an endpoint")
}

fn add_tasks(driver: &mut Driver, queue: &Channel, round: u64) -> Result<(), String> {
    (round * TASKS_PER_ROUND..(round + 1) * TASKS_PER_ROUND).try_for_each(|task| {
        let line = format!("POST {}&group={}", queue.path("/messages"), task % GROUPS);
        driver.request(None, &line, &task.to_string()).map(drop)
    })
}

fn simulate(driver: &mut Driver) -> Result<(), String> {
    let settings = json!({"pattern": "work-queue", "queue": {"attempts": -1, "backoff": 0}});
    let queue = Channel::from_response(&driver.request(None, "POST /channels", &settings.to_string())?);
    let hook = json!({"url": "http://receiver.example/tasks", "timeout": "1s"});
    driver.request(None, &format!("POST {}", queue.path("/hooks")), &hook.to_string())?;
    for round in 0..ROUNDS {
        add_tasks(driver, &queue, round)?;
        let cx = &mut driver.cx;
        let (fault, victim, span) =
            (cx.pick(&Fault::ALL), faults::choose_victim(cx), cx.pick(&[300, 4_000, 12_000]) * MILLI);
        fault.inject(&mut cx.world, victim, span);
        driver.run_for(span)?;
        faults::heal(&mut driver.cx.world);
    }
    endpoint(driver).is_reliable = true;
    driver.eventually(|driver| {
        faults::heal(&mut driver.cx.world);
        let is_draining = driver.cx.world.state.nodes.iter().any(|node| node.draining);
        Ok(if is_draining { Err("a draining node did not exit".to_owned()) } else { Ok(()) })
    })?;
    driver.step(0)?;
    driver.cx.world.wait_until_healthy(HEALING_TIMEOUT)?;
    // These tasks show that the queue's current owner still delivers.
    add_tasks(driver, &queue, ROUNDS)?;
    let line = format!("GET {}", queue.path(""));
    let count = (ROUNDS + 1) * TASKS_PER_ROUND;
    loop {
        let settled = endpoint(driver).settled.len();
        let is_empty = driver.eventually(|driver| {
            let queue = &driver.request(None, &line, "")?["data"];
            let is_empty = ["ready", "delayed", "leased", "blocked"].iter().all(|state| queue[state] == 0);
            // Permitted by docs/workers.md#push-tasks-to-a-url: `WRS-Dead`, which every tenth task gets, makes a dead letter.
            ensure!(!is_empty || queue["dead"] == count / 10, "the wrong tasks are dead: {queue}");
            Ok(if is_empty || endpoint(driver).settled.len() > settled {
                Ok(is_empty)
            } else {
                Err(format!("{queue} is stuck"))
            })
        })?;
        if is_empty {
            // Permitted by docs/queues.md#guarantees: a task can arrive twice, so only distinct tasks count.
            let settled = &endpoint(driver).settled;
            ensure!(
                settled.len() as u64 == count,
                "tasks were lost: the queue is empty, but the endpoint has only {settled:?}"
            );
            return Ok(());
        }
    }
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let root = Random::new(seed);
    let mut plan = plan(seed, &root);
    plan.config.hooks = true;
    let mut world = World::with_plan(plan, &root);
    world.state.endpoint = Some(Endpoint::new(root.branch(8)));
    world.form_cluster();
    let mut driver = Driver::new(Context::new(world));
    simulate(&mut driver).map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", driver.cx.now() as f64 / 1e9))
}
