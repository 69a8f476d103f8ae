//! A cluster whose shards need time for each input, under a load that never ends.
//!
//! One user subscribes and unsubscribes in a loop, one backend publishes at full speed, and `authorize` hangs for one tenant, whose
//! pages retry. Meanwhile a node stops and starts again. Invariants:
//! - Every other user's subscription opens at the first attempt, and within `SUBSCRIPTION_TIME_MAX`.
//! - The stop and the start each take at most `CHANGE_TIME_MAX`, so the node never gives up its handover.

use std::cell::Cell;

use serde_json::json;

use super::driven;
use super::plan::{Aim, Plan, UNIX_START};
use super::servers::plan_nodes;
use crate::backend::{BOTH, Memberships};
use crate::kit::jwt;
use crate::sim::shared::connection::SECRET;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Connection, Received, Scheduler, Stage, ensure};
use crate::sim::{MICRO, MILLI, Random, SECOND};

/// The nodes before it have the clients.
const CHANGING: usize = 2;
/// About fifty times that of a real shard, so that a small load saturates it.
const INPUT_COST: u64 = 100 * MICRO;
const HISTORIES: u64 = 1_500;
/// The backend keeps this many requests in flight.
const REQUESTS: u64 = 8;
const NAMES_PER_REQUEST: u64 = 50;
/// The busy user's connections that subscribe to the rooms in a loop.
const LOOPS: u64 = 8;
const HANGING_PAGES: u64 = 100;
const ROOMS: u64 = 40;
const OTHERS: u64 = 400;
/// By then, each of the tenant's pages has been refused once.
const WARM_UP: u64 = 8 * SECOND;
/// Most take 300 ms. One to a history also waits while all histories pause, which takes seconds with these small steps.
const SUBSCRIPTION_TIME_MAX: u64 = 8 * SECOND;
const CHANGE_TIME_MAX: u64 = 10 * SECOND;

struct Load {
    stage: Stage,
    longest_subscription: Cell<u64>,
    /// The messages that were confirmed, the busy user's subscriptions, and the refusals of the tenant's pages.
    published: Cell<u64>,
    churned: Cell<u64>,
    refused: Cell<u64>,
}

impl Load {
    async fn connect(&self, user: &str, node: usize) -> Check<Connection<'_>> {
        let claims = json!({"sub": user, "iat": UNIX_START, "exp": UNIX_START + 3_600});
        let mut socket = self.stage.websocket_on(node, "/connect", &jwt::sign(SECRET, &claims)).await?;
        socket.expect_event("hello", self.stage.now() + SUBSCRIPTION_TIME_MAX).await?;
        Ok(socket)
    }

    /// Publishes to one part of the histories.
    async fn notify(&self, part: u64) -> Check {
        let names = (0..NAMES_PER_REQUEST).map(|index| format!("user:{}", part * NAMES_PER_REQUEST + index));
        let body = json!({"messages": [{"channels": Vec::from_iter(names), "data": "x"}]}).to_string();
        let node = self.stage.any_of_first(CHANGING);
        let response = self.stage.manage(node, "POST /messages", &body).response(CHANGE_TIME_MAX).await;
        ensure!(response.body["failed"] == 0, "the backend got {response:?}");
        self.published.set(self.published.get() + NAMES_PER_REQUEST);
        Ok(())
    }

    async fn publisher(&self, request: u64) -> Check {
        loop {
            self.notify(request % 2).await?;
        }
    }

    /// Without `leaves`, it keeps the rooms, so that the loops on its shard need no announcements.
    async fn busy_user(&self, leaves: bool) -> Check {
        let mut socket = self.connect("busy", 0).await?;
        let mut pending = 0;
        loop {
            while pending < ROOMS {
                for op in ["subscribe", "unsubscribe"].into_iter().take(1 + usize::from(leaves)) {
                    (0..ROOMS).for_each(|room| socket.send(&json!({"op": op, "channel": format!("room:{room}")})));
                }
                pending += if leaves { ROOMS } else { 2 * ROOMS };
            }
            match socket.next(self.stage.now() + 3_600 * SECOND).await {
                Some(Received::Message(event)) if event["event"] == "open" => {
                    pending -= 1;
                    self.churned.set(self.churned.get() + 1);
                }
                Some(Received::Message(event)) if event["event"] == "unsubscribed" => {}
                other => return Err(format!("the busy user got {other:?}")),
            }
        }
    }

    /// It never responds about the tenant, which has no memberships.
    async fn backend(&self) -> Check {
        let mut memberships = Memberships::default();
        (0..OTHERS).for_each(|user| memberships.set(&user.to_string(), "team:open", BOTH));
        loop {
            let now = self.stage.now();
            self.stage.servers().serve_calls_later(&mut |request| {
                let response = memberships.respond(request);
                let delay = if response.body == br#"{"may":{}}"# { 3_600 * SECOND } else { 20 * MILLI };
                Ok((now + delay, Ok(response)))
            })?;
            self.stage.wait_for_call(now + SECOND).await;
        }
    }

    async fn hanging_page(&self, page: u64) -> Check {
        self.stage.sleep(self.stage.below(SECOND)).await;
        let mut socket = self.connect(&format!("tenant-{page}"), 0).await?;
        loop {
            socket.send(&json!({"op": "subscribe", "channel": "team:hanging"}));
            match socket.next(self.stage.now() + CHANGE_TIME_MAX).await {
                // Permitted by docs/spec/endpoints.md#a-slow-backend: 503 while the backend does not respond.
                Some(Received::Message(event)) if event["code"] == "authorize-unavailable" => {}
                other => return Err(format!("a page of the tenant got {other:?}")),
            }
            self.refused.set(self.refused.get() + 1);
            self.stage.sleep(self.stage.below(SECOND)).await;
        }
    }

    /// A returning user, who opens their own history, a new channel, and one that needs the backend.
    async fn other_user(&self, user: u64) -> Check {
        let stage = &self.stage;
        stage.sleep(WARM_UP + user * 500 * MILLI).await;
        let mut socket = self.connect(&user.to_string(), 0).await?;
        let start = stage.now();
        let channels =
            [format!("user:{}", 2 * NAMES_PER_REQUEST + user), format!("room:new-{user}"), "team:open".to_owned()];
        channels.iter().for_each(|channel| socket.send(&json!({"op": "subscribe", "channel": channel})));
        for _ in channels {
            let opened = socket.expect_event("open", start + SUBSCRIPTION_TIME_MAX).await;
            opened.map_err(|reason| format!("user {user} is starved: {reason}"))?;
        }
        self.longest_subscription.set(self.longest_subscription.get().max(stage.now() - start));
        Ok(())
    }

    /// Returns how long it takes until `is_done` holds.
    async fn time(&self, change: &str, is_done: impl AsyncFn() -> bool) -> Check<u64> {
        let start = self.stage.now();
        while !is_done().await {
            ensure!(self.stage.now() < start + CHANGE_TIME_MAX, "the {change} is starved");
            self.stage.sleep(100 * MILLI).await;
        }
        Ok(self.stage.now() - start)
    }

    /// Whether the node is ready, and all histories have their copies.
    async fn may_stop(&self) -> bool {
        self.stage.manage(CHANGING, "GET /cluster/can-stop", "").response(SECOND).await.status == 200
    }

    fn run(&self) -> Check<String> {
        let (stage, mut scheduler) = (&self.stage, Scheduler::new(&self.stage));
        for part in 0..HISTORIES / NAMES_PER_REQUEST {
            scheduler.finish(self.notify(part))?;
        }
        scheduler.spawn(self.backend());
        (0..HANGING_PAGES).for_each(|page| _ = scheduler.spawn(self.hanging_page(page)));
        (0..OTHERS).for_each(|user| _ = scheduler.spawn(self.other_user(user)));
        scheduler.run_for(WARM_UP - 2 * SECOND)?;
        (0..LOOPS).flat_map(|_| [false, true]).for_each(|leaves| _ = scheduler.spawn(self.busy_user(leaves)));
        (0..REQUESTS).for_each(|request| _ = scheduler.spawn(self.publisher(request)));
        scheduler.run_for(5 * SECOND)?;

        stage.fail(CHANGING, Failure::Stop, 0);
        let stop = scheduler.finish(self.time("stop", async || stage.servers().has_exited(CHANGING)))?;
        stage.servers().restart(CHANGING);
        let start = scheduler.finish(self.time("start", async || self.may_stop().await))?;

        let [published, churned, refused] = [&self.published, &self.churned, &self.refused].map(Cell::get);
        let [stop, start, longest] = [stop, start, self.longest_subscription.get()].map(|time| time / MILLI);
        let summary = format!(
            "stop {stop} ms, start {start} ms, longest subscription {longest} ms, \
             beside {published} messages, {churned} subscriptions in loops and {refused} refused pages"
        );
        ensure!(
            published > 5 * HISTORIES && churned > 20 * LOOPS * ROOMS && refused > 2 * HANGING_PAGES,
            "the load has stalled: {summary}"
        );
        Ok(summary)
    }
}

/// Runs one seed. Returns a line with its results.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<String, String> {
    let allow = |namespace: &str| json!([{"channels": format!("{namespace}:*"), "may": ["receive"]}]);
    let namespaces = json!({
        "user": {"pattern": "pub-sub", "history": {"size": 2}, "allow": allow("user")},
        "room": {"pattern": "pub-sub", "allow": allow("room")},
        "team": {"pattern": "pub-sub", "authorize": {"url": "http://backend/"}},
    });
    let mut variables = settings::variables_without_quotas(&namespaces);
    variables.push("WRS_DRAIN_TIMEOUT=10m".to_owned());
    let mut plan = plan_nodes(CHANGING + 1, &variables, seed)?;
    plan.config.list_chunk = 4;
    let aim = Aim { lag_us: 0, input_cost_ns: INPUT_COST, ..plan.aim };
    let plan = Plan { shards: vec![3; CHANGING + 1], delay: (MILLI, 200 * MICRO), aim, ..plan };
    let stage = Stage::new(Box::new(driven::form(plan)?), Random::new(seed).branch(11));
    let [longest_subscription, published, churned, refused] = Default::default();
    let load = Load { stage, longest_subscription, published, churned, refused };
    load.run().map_err(|reason| load.stage.describe_failure(seed, &reason))
}
