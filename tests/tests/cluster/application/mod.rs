//! A full-size chat application that goes through a rolling restart, a killed server and a burst of departures, on a
//! cluster and on relays.
//!
//! After each step, the state that the users and the backend have seen must converge to the reference model in `truth`.
//! The scenario controls its servers only through a [`Deployment`].
//!
//! | Module | Contents |
//! |---|---|
//! | `truth` | the users, the rooms, and what was published |
//! | `users` | one connection per user, with a room, its presence and wildcards |
//! | `consumer`, `worker` | the backend, which follows the feed and works on the queue |
//! | `socket` | a WebSocket that never blocks |
//! | `deployment` | the servers, and the ports that a load balancer would use |

mod consumer;
mod deployment;
mod socket;
mod truth;
mod users;
mod worker;

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use wrs_tests::real::{Kind, PATIENCE, Runtime, scenario};

use consumer::Consumer;
use deployment::{Deployment, Endpoints, Nodes, Relays};
use truth::{Size, Truth};
use users::Users;
use worker::Worker;

/// A wait fails if the number of differences has not reached a new minimum for this long.
const STALL_MAX: Duration = PATIENCE.saturating_mul(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two messages while a server stops or starts.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
/// The users of this percentage of the rooms leave together.
const ABANDONED_PERCENT: usize = 30;

/// Serializes the full-size runs, because two of them would exceed the usual file descriptor limit.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

struct Application {
    truth: Truth,
    users: Users,
    consumer: Consumer,
    /// `None` if the deployment has no work queues.
    worker: Option<Worker>,
    started_at: Instant,
}

impl Application {
    fn start(size: Size, endpoints: &Endpoints, has_queue: bool) -> Application {
        Application {
            truth: Truth::new(size),
            consumer: Consumer::start(endpoints.clone()),
            users: Users::new(size, endpoints.clone()),
            worker: has_queue.then(|| Worker::new(endpoints.clone())),
            started_at: Instant::now(),
        }
    }

    fn poll(&mut self) {
        self.users.poll();
        if let Some(worker) = &mut self.worker {
            worker.poll();
        }
    }

    /// A member of the room publishes a message, and possibly adds a task.
    fn publish(&mut self, room: usize, adds_task: bool) {
        let text = self.truth.add_message(room);
        self.users.publish(room, &truth::room_name(room), &text);
        if adds_task && self.worker.is_some() {
            self.truth.add_task(&text);
            self.users.publish(room, worker::QUEUE, &text);
        }
    }

    /// Publishes to one room of each team, so that every wildcard gets a message.
    fn publish_to_teams(&mut self, step: usize) {
        for team in 0..self.truth.size().teams {
            self.publish(truth::rooms_of_team(team).start + step % 2, false);
        }
    }

    /// Keeps the application running and publishing while `fault` blocks.
    fn during(&mut self, step: usize, fault: impl FnOnce() + Send) {
        let mut rooms: VecDeque<usize> = (step..self.truth.size().rooms()).step_by(6).collect();
        let mut publishes_at = Instant::now();
        thread::scope(|scope| {
            let fault = scope.spawn(fault);
            while !fault.is_finished() {
                while let Some(room) = rooms.pop_front_if(|_| publishes_at <= Instant::now()) {
                    self.publish(room, true);
                    publishes_at += PUBLISH_INTERVAL;
                }
                self.poll();
            }
        });
    }

    fn differences(&self) -> Vec<String> {
        let mut differences = self.users.differences(&self.truth);
        if differences.is_empty() {
            differences.extend(self.consumer.differences(&self.truth));
            differences.extend(self.worker.iter().flat_map(|worker| worker.differences(&self.truth)));
        }
        differences
    }

    fn converge(&mut self, what: &str) {
        // The backend is compared only once the users agree, so progress is measured for each of the two.
        let (mut fewest, mut progress_at) = ((true, usize::MAX), Instant::now());
        loop {
            let checks_at = Instant::now() + CHECK_INTERVAL;
            while Instant::now() < checks_at {
                self.poll();
            }
            let differences = self.differences();
            let Some(first) = differences.first() else { break };
            let count = (first.starts_with("user"), differences.len());
            if count < fewest {
                fewest = count;
                progress_at = Instant::now();
            }
            let shown = &differences[..differences.len().min(5)];
            assert!(progress_at.elapsed() < STALL_MAX, "{what}: {} differences, such as {shown:#?}", count.1);
        }
        let (seconds, connects) = (self.started_at.elapsed().as_secs(), self.users.connects());
        println!("{seconds:>4} s, {connects} connects, {} messages: {what}", self.truth.message_count());
    }
}

fn raise_file_limit() {
    let (needed, Rlimit { current, maximum }) = (Size::FULL.users() as u64 + 2_000, getrlimit(Resource::Nofile));
    if current.is_some_and(|current| current < needed) {
        let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum });
        raised.unwrap_or_else(|error| panic!("this test needs `ulimit -n {needed}`: {error}"));
    }
}

/// Runs the scenario on the servers that `deploy` starts.
fn run<D: Deployment>(size: Size, deploy: impl FnOnce(Endpoints) -> D) {
    let _turn = (size == Size::FULL).then(|| ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner));
    raise_file_limit();
    let endpoints = Endpoints::default();
    let mut deployment = deploy(endpoints.clone());
    let mut app = Application::start(size, &endpoints, D::HAS_QUEUE);
    for room in 0..size.rooms() {
        app.publish(room, room < size.teams);
    }
    app.converge("all users have connected");

    for server in 0..D::SERVERS {
        app.during(server, || deployment.restart(server));
        app.publish_to_teams(server);
        app.converge(&format!("server {server} was restarted"));
    }

    // The first server has taken over the most users.
    app.during(D::SERVERS, || deployment.kill(0));
    app.publish_to_teams(D::SERVERS);
    app.converge("a server was killed");
    app.during(D::SERVERS + 1, || deployment.start(0));
    app.converge("it has returned");

    // No failure causes a resync from here on, so every departure must have its record.
    let abandoned = size.rooms() * ABANDONED_PERCENT / 100;
    app.truth.abandon(size.rooms() - abandoned..size.rooms());
    app.users.disconnect_absent(&app.truth);
    app.converge(&format!("the users of {abandoned} rooms have left"));
    app.consumer.check_listing(&app.truth);
}

/// A run takes about three CPU-minutes in a debug build, so CI has time for only this one of the full size.
#[test]
#[ignore = "long: scripts/test-long"]
fn ten_thousand_users_on_nodes_of_one_and_of_four_shards_smol_only() {
    run(Size::FULL, |endpoints| Nodes::deploy(&Runtime { kind: Kind::Smol, shards: 1 }, [1, 4, 1], endpoints));
}

#[test]
#[ignore = "needs redis-server: scripts/test-long"]
fn five_hundred_users_on_relays_needs_redis_smol_only() {
    run(Size::SMALL, |endpoints| Relays::deploy(Kind::Smol, endpoints));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn ten_thousand_users_on_relays_needs_redis_load_test() {
    scenario(|runtime| run(Size::FULL, |endpoints| Relays::deploy(runtime.kind, endpoints)));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn ten_thousand_users_on_nodes_of_one_shard_load_test() {
    scenario(|runtime| run(Size::FULL, |endpoints| Nodes::deploy(runtime, [1; 3], endpoints)));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn ten_thousand_users_on_nodes_of_four_shards_load_test() {
    scenario(|runtime| run(Size::FULL, |endpoints| Nodes::deploy(runtime, [4; 3], endpoints)));
}
