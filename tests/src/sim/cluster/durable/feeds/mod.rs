//! Feeds under node failures.
//!
//! Clients publish to sources in memory and on disk, and subscribe to rooms. One feed is a durable history that a consumer
//! follows throughout. The other is a small queue that has no worker until the faults have ended, so its messages wait in their
//! sources.
//!
//! | Module | Contents |
//! |---|---|
//! | `messages` | The publishers, and the checks of the copied messages |
//! | `consumer` | A backend that follows the `resync` rule |
//! | `subscribers` | The clients of the rooms |

mod consumer;
mod messages;
mod subscribers;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::config::{Auth, HostFacts, Options, Rules, Secret};

use super::connection::Connection;
use super::context::{Context, text};
use super::driver::Driver;
use super::faults::{self, Fault};
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, Random, SECOND};
use consumer::Consumer;
use messages::Messages;
use subscribers::{SECRET, Subscribers};

const AUTH: &str = "auth=0123456789abcdef0123456789abcdef";
const ROUNDS: u64 = 3;
const TICK: u64 = 20 * MILLI;
/// How long a healed cluster may take to satisfy a condition.
const TIMEOUT: u64 = 60 * SECOND;
/// Longer than the delay before a subscriber's departure is recorded.
const DEPARTURE_DELAY: u64 = 4 * SECOND;
/// The timeout of the sources in the namespace `idle`.
const IDLE_TIMEOUT: u64 = 250 * MILLI;
const FAULTS: [Fault; 10] = [
    Fault::Kill,
    Fault::Kill,
    Fault::Kill,
    Fault::KillAll,
    Fault::Drain,
    Fault::Pause,
    Fault::Isolate,
    Fault::HangStorage,
    Fault::HangShard,
    Fault::Others,
];

/// What a run has covered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// The messages that had to be in both feeds.
    pub messages: usize,
    /// The records in the history.
    pub records: usize,
    /// How often a source's only subscriber was on a node that was killed.
    pub vacated_by_failure: u64,
    /// The rolling restarts during which no node failed.
    pub restarts: u64,
}

struct Run {
    driver: Driver,
    messages: Messages,
    subscribers: Subscribers,
    consumer: Consumer,
    /// The records that were taken from the queue, by their offset.
    tasks: BTreeMap<u64, Value>,
    vacated_by_failure: u64,
    restarts: u64,
}

impl Run {
    fn tick(&mut self, span: u64) -> Result<(), String> {
        let cx = &mut self.driver.cx;
        self.messages.poll(cx)?;
        self.subscribers.poll(cx)?;
        self.consumer.poll(cx)?;
        self.driver.step(span)
    }

    /// A client publishes, subscribes or leaves.
    fn act(&mut self) {
        let cx = &mut self.driver.cx;
        if cx.below(2) == 0 { self.messages.publish_any(cx) } else { self.subscribers.change_any(cx) }
    }

    fn run_for(&mut self, span: u64, is_busy: bool) -> Result<(), String> {
        for _ in 0..span / TICK {
            if is_busy && self.driver.cx.below(8) == 0 {
                self.act();
            }
            self.tick(TICK)?;
        }
        Ok(())
    }

    fn eventually(&mut self, check: impl Fn(&Run) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.driver.cx.now() + TIMEOUT;
        while check(self).is_err() && self.driver.cx.now() < deadline {
            self.tick(5 * TICK)?;
        }
        check(self)
    }

    fn request(&mut self, line: &str, body: &str) -> Result<Value, String> {
        self.driver.request(None, &format!("{line}{}{AUTH}", if line.contains('?') { '&' } else { '?' }), body)
    }

    fn converge(&mut self) -> Result<(), String> {
        self.eventually(|run| {
            let known = run.consumer.occupancy();
            let expected = run.subscribers.expected_occupancy();
            ensure!(
                known.is_some() && known == expected.as_ref(),
                "the consumer's occupancy is {known:?} instead of {expected:?}"
            );
            Ok(())
        })
    }

    fn heal(&mut self) -> Result<(), String> {
        self.driver.eventually(|driver| {
            faults::heal(&mut driver.cx.world);
            let is_draining = driver.cx.world.state.nodes.iter().any(|node| node.draining);
            Ok(if is_draining { Err("a draining node did not exit".to_owned()) } else { Ok(()) })
        })?;
        self.driver.step(0)?;
        self.driver.cx.world.wait_until_healthy(90 * SECOND)
    }

    /// The total number of evictions and starts of all nodes other than `except`.
    fn disturbances(&self, except: Option<usize>) -> u64 {
        let nodes = self.driver.cx.world.state.nodes.iter().enumerate();
        nodes.filter(|(slot, _)| Some(*slot) != except).map(|(_, node)| node.evictions + node.pid).sum()
    }

    fn round(&mut self, number: u64, fault: Fault) -> Result<(), String> {
        let name = format!("brief:{number}");
        let message = self.driver.cx.new_message().replace(' ', "-");
        let receipt = self.request(&format!("POST /channels/{name}/messages"), &message)?;
        self.messages.confirm(&name, &text(&receipt["data"]["cursor"]), &message);
        let victim = faults::choose_victim(&mut self.driver.cx);
        let single_subscriber_room = format!("room:lone{number}");
        self.subscribers.add(&mut self.driver.cx, &single_subscriber_room, Some(victim));
        self.run_for(SECOND, true)?;
        self.converge()?;
        self.run_for(100 * MILLI, false)?;
        let is_watched = fault == Fault::Kill
            && self.driver.cx.world.state.running_slots().len() >= 3
            && self.subscribers.has(&single_subscriber_room);
        let others = self.disturbances(Some(victim));
        let records = self.consumer.records().len();

        let cx = &mut self.driver.cx;
        let (span, spread) =
            (cx.pick(&[300, 2_500, 4_000, 7_000, 12_000]) * MILLI, cx.pick(&[MILLI / 4, MILLI, 5 * MILLI]));
        let fails_at = 5 + cx.below(5);
        cx.victim = Some(victim);
        for racer in 0..10 {
            if racer == fails_at {
                fault.inject(&mut self.driver.cx.world, victim, span);
            }
            self.act();
            let pause = self.driver.cx.below(spread);
            self.tick(pause)?;
        }
        self.driver.cx.victim = None;
        self.run_for(span, true)?;
        self.heal()?;
        self.run_for(SECOND, true)?;
        self.run_for(DEPARTURE_DELAY, false)?;
        self.converge()?;
        // Permitted by docs/feeds.md#stay-correct-after-a-failure: further failures can lose changes, which `resync` replaces.
        if is_watched && others == self.disturbances(Some(victim)) {
            self.vacated_by_failure += 1;
            for (name, source) in
                [("wrs.feed.resync", Value::Null), ("wrs.feed.vacated", single_subscriber_room.into())]
            {
                self.eventually(|run| {
                    let mut new = run.consumer.records().iter().skip(records);
                    let is_present = new.any(|record| record["name"] == name && record["source"]["channel"] == source);
                    ensure!(is_present, "the feed has no {name} for {source} after node {victim} was killed");
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Invariant: a subscriber that reconnects to any node within three seconds causes no record.
    fn check_reconnect(&mut self) -> Result<(), String> {
        const ROOM: &str = "room:reconnects";
        self.run_for(DEPARTURE_DELAY, false)?;
        let disturbances = self.disturbances(None);
        self.subscribers.add(&mut self.driver.cx, ROOM, None);
        self.converge()?;
        let records = self.consumer.records().len();
        let was_subscribed = self.subscribers.has(ROOM);
        self.subscribers.remove(&mut self.driver.cx, ROOM);
        self.run_for(SECOND, false)?;
        self.subscribers.add(&mut self.driver.cx, ROOM, None);
        self.run_for(DEPARTURE_DELAY, false)?;
        let record = self.consumer.records().iter().skip(records).find(|record| record["source"]["channel"] == ROOM);
        // Permitted by docs/feeds.md#occupancy-and-presence: a record can repeat, as it does after a failure.
        let is_undisturbed = was_subscribed && self.subscribers.has(ROOM) && disturbances == self.disturbances(None);
        ensure!(record.is_none() || !is_undisturbed, "a reconnect has caused {record:?}");
        Ok(())
    }

    /// Restarts each node as soon as the previous one is back. Invariant: the feed records the departure of all their
    /// subscribers, without relying on `resync`.
    fn check_rolling_restart(&mut self) -> Result<(), String> {
        let slots = self.driver.cx.world.state.running_slots();
        let rooms: Vec<_> = slots.iter().map(|slot| format!("room:restarted{slot}")).collect();
        for (slot, room) in slots.iter().zip(&rooms) {
            self.subscribers.add(&mut self.driver.cx, room, Some(*slot));
        }
        self.run_for(SECOND, false)?;
        self.converge()?;
        let evictions = |run: &Run| run.driver.cx.world.state.nodes.iter().map(|node| node.evictions).sum::<u64>();
        let before = evictions(self);
        let were_subscribed = rooms.iter().all(|room| self.subscribers.has(room));
        for slot in &slots {
            self.driver.cx.world.drain(*slot);
            self.heal()?;
        }
        // Permitted by docs/feeds.md#stay-correct-after-a-failure: a failure or the loss of the majority can lose changes.
        if slots.len() < 3 || !were_subscribed || evictions(self) != before {
            return Ok(());
        }
        self.restarts += 1;
        self.eventually(|run| {
            for (room, name) in
                rooms.iter().flat_map(|room| ["wrs.feed.leave", "wrs.feed.vacated"].map(|name| (room, name)))
            {
                let mut records = run.consumer.records().iter();
                let is_present = records.any(|record| record["name"] == name && record["source"]["channel"] == **room);
                ensure!(is_present, "the feed has no {name} for {room} after a rolling restart");
            }
            Ok(())
        })
    }

    /// Restarts all nodes at once, each with a new number of shards. Invariant: occupancy then includes every shard's
    /// subscribers.
    fn check_resize(&mut self) -> Result<(), String> {
        let cx = &mut self.driver.cx;
        let slots = cx.world.state.running_slots();
        Fault::KillAll.inject(&mut cx.world, 0, 0);
        for slot in slots {
            cx.world.state.plan.shards[slot] = cx.pick(&[1, 2, 3]);
        }
        self.heal()?;
        for _ in 0..4 {
            self.subscribers.add(&mut self.driver.cx, "room:resized", None);
        }
        self.converge()?;
        self.request("GET /channels/feed:log/occupancy", "").map(drop)
    }

    /// Invariant: occupancy converges even if more subscribers arrive on a shard than it can report in one batch.
    fn check_burst(&mut self) -> Result<(), String> {
        let slot = self.driver.cx.target().0;
        let rooms: Vec<_> = (0..12).map(|number| format!("room:burst{number}")).collect();
        for room in &rooms {
            self.subscribers.add(&mut self.driver.cx, room, Some(slot));
        }
        self.converge()?;
        for room in &rooms {
            self.subscribers.remove(&mut self.driver.cx, room);
        }
        self.converge()
    }

    /// Pauses publishers for about their sources' timeout, so that messages race with the expiry. Invariant: every confirmed
    /// message is copied.
    fn check_expiry(&mut self) -> Result<(), String> {
        const SOURCES: u64 = 12;
        let mut messages = Messages::default();
        for _ in 0..4 {
            let spread = self.driver.cx.pick(&[MILLI / 4, MILLI, 4 * MILLI]);
            for source in 0..SOURCES {
                messages.publish(&mut self.driver.cx, format!("idle:{source}"));
                let pause = self.driver.cx.below(spread);
                self.tick(pause)?;
            }
            let pause = IDLE_TIMEOUT - SOURCES * spread / 2 + self.driver.cx.below(SOURCES * spread);
            self.tick(pause)?;
            messages.poll(&mut self.driver.cx)?;
        }
        while !messages.is_idle() {
            self.tick(TICK)?;
            messages.poll(&mut self.driver.cx)?;
        }
        self.eventually(|run| messages.check(run.consumer.records()).map(drop))
    }

    /// Works on the queue until it has had a copy of every message. Returns the number of messages.
    fn empty_queue(&mut self) -> Result<usize, String> {
        let mut deadline = self.driver.cx.now() + TIMEOUT;
        loop {
            let leased = self.request("POST /channels/feed:queue/leases?limit=8&wait=1s", "")?;
            for task in leased["data"].as_array().into_iter().flatten() {
                self.tasks.insert(messages::offset(&text(&task["cursor"]))?, task.clone());
                // An ack to a node that is down would be lost, and the task's backoff could grow beyond the timeout.
                let running = self.driver.cx.world.state.running_slots();
                let target = (self.driver.cx.pick(&running), 0);
                let ack = format!("POST /channels/feed:queue/leases/{}/ack?{AUTH}", text(&task["lease"]));
                let ack = Connection::request(&mut self.driver.cx.world, target, &ack, "", "");
                self.driver.add(ack);
                deadline = self.driver.cx.now() + TIMEOUT;
            }
            let records: Vec<_> = self.tasks.values().cloned().collect();
            match self.messages.check(&records) {
                Err(_) if self.driver.cx.now() < deadline => {}
                result => return result.map_err(|reason| format!("in the queue, {reason}")),
            }
        }
    }

    /// Invariant: both feeds get every confirmed message, except those that a source in memory has lost. Returns their number.
    fn check_copies(&mut self) -> Result<usize, String> {
        self.eventually(|run| if run.messages.is_idle() { Ok(()) } else { Err("a publish is stuck".to_owned()) })?;
        for source in self.messages.memory_sources() {
            let channel = self.request(&format!("GET /channels/{source}/messages?since=now"), "")?;
            self.messages.forget_earlier_logs(&source, &text(&channel["cursor"]));
        }
        self.eventually(|run| run.messages.check(run.consumer.records()).map(drop))?;
        self.empty_queue()
    }

    fn simulate(&mut self) -> Result<Report, String> {
        // This client subscribes before the feed exists.
        self.subscribers.add(&mut self.driver.cx, "room:early", None);
        self.driver.run_for(SECOND)?;
        let feed = json!({"channels": ["memory:*", "disk:*", "brief:*", "room:*", "idle:*"], "events": ["message", "occupancy", "presence"]});
        self.request(
            "PUT /channels/feed:log",
            &json!({"pattern": "pub-sub", "durable": true, "feed": feed}).to_string(),
        )?;
        let queue = json!({"size": 8, "lease": "2s", "attempts": -1});
        let feed = json!({"channels": ["memory:*", "disk:*", "brief:*", "room:*"]});
        self.request(
            "PUT /channels/feed:queue",
            &json!({"pattern": "work-queue", "queue": queue, "feed": feed}).to_string(),
        )?;
        for _ in 0..12 {
            self.messages.publish_any(&mut self.driver.cx);
        }
        self.run_for(SECOND, false)?;
        for number in 0..ROUNDS {
            let fault = self.driver.cx.pick(&FAULTS);
            self.round(number, fault)?;
        }
        self.check_rolling_restart()?;
        // The resize erases the sources in memory. In the other runs, the messages on disk wait for the queue across it.
        if self.driver.cx.below(2) == 0 {
            self.check_copies()?;
        }
        self.check_resize()?;
        self.check_burst()?;
        self.check_reconnect()?;
        self.check_expiry()?;
        let messages = self.check_copies()?;
        let records = self.consumer.records().len();
        Ok(Report { messages, records, vacated_by_failure: self.vacated_by_failure, restarts: self.restarts })
    }
}

fn options() -> Result<Options, String> {
    let history = json!({"size": 1_000, "ttl": "1h"});
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    let namespaces = json!({
        "memory": {"pattern": "pub-sub", "history": history, "timeout": -1},
        "disk": {"pattern": "pub-sub", "history": history, "durable": true},
        "brief": {"pattern": "pub-sub", "history": history, "durable": true, "timeout": "10s"},
        "idle": {"pattern": "pub-sub", "history": history, "durable": true, "timeout": format!("{}ms", IDLE_TIMEOUT / MILLI)},
        "room": {"pattern": "pub-sub", "presence": true, "timeout": -1, "allow": allow},
    });
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", AUTH.trim_start_matches("auth=")),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_JWT_SECRET", SECRET),
        ("WRS_DATA_DIR", "data"),
        ("WRS_NAMESPACES", &namespaces.to_string()),
    ];
    let parsed =
        Options::parse_os([], variables.map(|(name, value)| (name.into(), value.into())), &HostFacts::default());
    parsed.map(|(_, options)| options).map_err(|error| error.to_string())
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<Report, String> {
    let root = Random::new(seed);
    let mut plan = super::plan(seed, &root);
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    plan.config.auth = Some(Auth { token: Secret::new(AUTH.trim_start_matches("auth=")), rules });
    plan.options = Some(options()?);
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    let (messages, subscribers, consumer) = Default::default();
    let mut run = Run {
        driver: Driver::new(Context::new(world)),
        messages,
        subscribers,
        consumer,
        tasks: BTreeMap::new(),
        vacated_by_failure: 0,
        restarts: 0,
    };
    run.simulate().map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", run.driver.cx.now() as f64 / 1e9))
}
