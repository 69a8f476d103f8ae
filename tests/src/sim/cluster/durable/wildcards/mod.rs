//! Wildcard subscriptions, while nodes fail, subscribers are slow, and channels are deleted or expire.
//!
//! After each round, publishing stops. Every subscriber must then have each message or a gap, and every mirror must equal the
//! histories.
//!
//! | Module | Contents |
//! |---|---|
//! | `mirror` | a subscriber, and the checks of what it receives |
//! | `publishers` | the messages, their receipts, and deletions |

mod mirror;
mod publishers;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::config::{Auth, HostFacts, Options, Rules, Secret};

use super::connection::Target;
use super::context::Context;
use super::driver::Driver;
use super::faults::{self, Fault};
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, Random, SECOND};
use mirror::Mirror;
use publishers::{AUTH, BRIEF_TIMEOUT, CHANNELS, Position, Publishers, channel};

const ROUNDS: u64 = 2;
const TICK: u64 = 20 * MILLI;
/// How long a healed cluster may take to satisfy a condition.
const TIMEOUT: u64 = 90 * SECOND;
/// Too short for a node to lose its lease.
const HANG: u64 = 40 * MILLI;
const FAULTS: [Fault; 10] = [
    Fault::Kill,
    Fault::Kill,
    Fault::Drain,
    Fault::Drain,
    Fault::KillAll,
    Fault::Pause,
    Fault::Isolate,
    Fault::HangStorage,
    Fault::HangShard,
    Fault::Others,
];

/// What a run has covered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// The messages that were confirmed.
    pub messages: usize,
    /// The gaps of all subscribers.
    pub gaps: u64,
    /// The `removed` events of all subscribers.
    pub removals: u64,
}

struct Run {
    driver: Driver,
    publishers: Publishers,
    mirrors: Vec<Mirror>,
}

impl Run {
    fn tick(&mut self, span: u64) -> Result<(), String> {
        let cx = &mut self.driver.cx;
        self.publishers.poll(cx)?;
        self.mirrors.iter_mut().try_for_each(|mirror| mirror.poll(cx, &mut self.publishers))?;
        self.driver.step(span)
    }

    fn publish(&mut self, name: String) {
        let target = self.driver.cx.target();
        self.publishers.publish(&mut self.driver.cx, target, name);
    }

    fn act(&mut self) {
        let cx = &mut self.driver.cx;
        match cx.below(16) {
            0 => {
                let name = self.publishers.delete_any(cx);
                for _ in 0..3 {
                    self.publish(name.clone());
                }
            }
            1 => {
                // Only the first of these channels exists.
                let name = channel("live", cx.below(2));
                let slot = cx.target().0;
                let shards = cx.world.state.plan.shards[slot].into();
                let targets = (0..8).map(|_| (slot, cx.below(shards) as usize)).collect();
                self.publishers.start_sequence(cx, name, targets);
            }
            2 => {
                let index = cx.below(self.mirrors.len() as u64) as usize;
                let target = cx.target();
                self.mirrors[index].connect(cx, target, false);
            }
            _ => {
                let name =
                    channel(cx.pick(&["memory", "memory", "memory", "disk", "disk", "live"]), cx.below(CHANNELS));
                self.publish(name);
            }
        }
    }

    fn run_for(&mut self, span: u64) -> Result<(), String> {
        for _ in 0..span / TICK {
            if self.driver.cx.below(6) == 0 {
                self.act();
            }
            self.tick(TICK)?;
        }
        Ok(())
    }

    /// Performs a burst of client actions within a few milliseconds.
    fn burst(&mut self, clients: u64) -> Result<(), String> {
        let spread = self.driver.cx.pick(&[MILLI / 4, MILLI, 5 * MILLI]);
        for _ in 0..clients {
            self.act();
            let pause = self.driver.cx.below(spread);
            self.tick(pause)?;
        }
        Ok(())
    }

    fn eventually(&mut self, check: impl Fn(&mut Run) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.driver.cx.now() + TIMEOUT;
        while check(self).is_err() && self.driver.cx.now() < deadline {
            (0..5).try_for_each(|_| self.tick(5 * TICK))?;
        }
        check(self)
    }

    fn request(&mut self, line: &str) -> Result<Value, String> {
        self.driver.request(None, &format!("{line}{AUTH}"), "")
    }

    /// Waits up to 100 ms for a mirror's subscription to open.
    fn wait_until_open(&mut self, mirror: usize) -> Result<(), String> {
        let deadline = self.driver.cx.now() + 100 * MILLI;
        while !self.mirrors[mirror].is_open() && self.driver.cx.now() < deadline {
            self.tick(MILLI / 4)?;
        }
        Ok(())
    }

    /// Stalls a shard for `HANG`, and returns the time at which it resumes.
    fn hang_briefly(&mut self, (slot, shard): Target) -> u64 {
        let cx = &mut self.driver.cx;
        if !cx.world.state.is_up(slot) {
            return 0;
        }
        cx.world.hang_until(slot, shard, cx.now() + HANG);
        cx.now() + HANG
    }

    /// Stalls a shard while a client subscribes to a new pattern. Invariant: the subscription opens only when that shard knows
    /// the pattern, and then gets a message published on any shard. The subscriber's own shard is stalled next, so that a
    /// sequence of messages waits in several siblings' queues, and must still arrive in order.
    fn race_with_hanging_shards(&mut self) -> Result<(), String> {
        let index = self.mirrors.len();
        let target = self.driver.cx.target();
        let hanging = self.driver.cx.target();
        let until = self.hang_briefly(hanging);
        self.mirrors.push(Mirror::new("fresh", false, false));
        self.mirrors[index].connect(&mut self.driver.cx, target, true);
        self.wait_until_open(index)?;
        ensure!(self.driver.cx.now() >= until, "a wildcard is open before {hanging:?} knows its pattern");
        for slot in self.driver.cx.world.state.running_slots() {
            for shard in 0..usize::from(self.driver.cx.world.state.plan.shards[slot]) {
                self.publishers.publish(&mut self.driver.cx, (slot, shard), channel("fresh", shard as u64));
            }
        }
        self.settle()?;
        let until = self.hang_briefly(target);
        for number in 0..3 {
            let shards =
                (0..usize::from(self.driver.cx.world.state.plan.shards[target.0])).filter(|shard| *shard != target.1);
            let targets = shards.map(|shard| (target.0, shard)).cycle().take(4).collect();
            self.publishers.start_sequence(&mut self.driver.cx, channel("fresh", number), targets);
        }
        while self.driver.cx.now() < until {
            self.tick(MILLI / 2)?;
        }
        self.settle()?;
        if let Some(mut mirror) = self.mirrors.pop() {
            mirror.close(&mut self.driver.cx);
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), String> {
        self.eventually(|run| {
            ensure!(run.publishers.is_idle(), "a request is stuck");
            run.mirrors.iter().try_for_each(|mirror| mirror.check_delivery(&run.publishers))
        })
    }

    /// The last message of each history. The channels of `brief` must have expired.
    fn latest(&mut self) -> Result<BTreeMap<String, Position>, String> {
        let mut latest = BTreeMap::new();
        for name in ["memory", "disk"]
            .into_iter()
            .flat_map(|namespace| (0..CHANNELS).map(move |number| channel(namespace, number)))
        {
            let page = self.request(&format!("GET /channels/{name}/messages?since=-1&"))?;
            latest.extend(Position::parse(&page["data"][0]["cursor"]).map(|position| (name, position)));
        }
        Ok(latest)
    }

    fn converge(&mut self) -> Result<(), String> {
        self.settle()?;
        // Permitted by docs/errors.md#error-codes: an unconfirmed publish can be stored late, so the histories are read
        // again after a mismatch.
        let deadline = self.driver.cx.now() + TIMEOUT;
        loop {
            let latest = self.latest()?;
            let check = |run: &Run| run.mirrors.iter().try_for_each(|mirror| mirror.check_values(&latest));
            for _ in 0..100 {
                self.tick(5 * TICK)?;
                if check(self).is_ok() {
                    self.publishers.end_deletions(self.driver.cx.now());
                    return self.publishers.check_omissions(&latest);
                }
            }
            if self.driver.cx.now() > deadline {
                return check(self);
            }
        }
    }

    fn round(&mut self, number: u64) -> Result<(), String> {
        self.publish(channel("brief", number));
        self.burst(20)?;
        self.run_for(SECOND / 2)?;
        let cx = &mut self.driver.cx;
        let fault = cx.pick(&FAULTS);
        let victim = faults::choose_victim(cx);
        let span = cx.pick(&[300, 2_500, 4_000, 7_000]) * MILLI;
        cx.victim = Some(victim);
        // One snapshot is interrupted by the fault, and another starts while the histories move.
        self.burst(10)?;
        let target = self.driver.cx.target();
        self.mirrors[0].connect(&mut self.driver.cx, target, false);
        self.wait_until_open(0)?;
        fault.inject(&mut self.driver.cx.world, victim, span);
        let target = self.driver.cx.target();
        self.mirrors[1].connect(&mut self.driver.cx, target, false);
        self.burst(10)?;
        self.driver.cx.victim = None;
        self.run_for(span)?;
        faults::heal(&mut self.driver.cx.world);
        self.run_for(SECOND)?;
        self.driver.eventually(|driver| {
            faults::heal(&mut driver.cx.world);
            let is_draining = driver.cx.world.state.nodes.iter().any(|node| node.draining);
            Ok(if is_draining { Err("a draining node did not exit".to_owned()) } else { Ok(()) })
        })?;
        self.driver.step(0)?;
        self.driver.cx.world.wait_until_healthy(90 * SECOND)?;
        self.converge()?;
        // The cluster is healthy from here on, so no gap from a fault can hide a lost message.
        self.burst(30)?;
        self.race_with_hanging_shards()?;
        self.converge()
    }

    fn simulate(&mut self) -> Result<Report, String> {
        self.request(&format!("PUT /channels/{}?", channel("live", 0)))?;
        for namespace in ["memory", "memory", "disk", "brief", "live"] {
            self.mirrors.push(Mirror::new(namespace, namespace != "live", false));
        }
        self.mirrors.extend(
            [("memory", true), ("disk", true), ("live", false)]
                .map(|(namespace, has_snapshots)| Mirror::new(namespace, has_snapshots, true)),
        );
        self.mirrors.extend(["memory", "disk"].map(|namespace| Mirror::new(namespace, false, false)));
        (0..ROUNDS).try_for_each(|number| self.round(number))?;
        let (gaps, removals) =
            self.mirrors.iter().fold((0, 0), |sum, mirror| (sum.0 + mirror.gaps, sum.1 + mirror.removals));
        Ok(Report { messages: self.publishers.confirmed("").count(), gaps, removals })
    }
}

fn options() -> Result<Options, String> {
    let history = json!({"size": 1, "ttl": "1h"});
    let mut namespaces = json!({
        "memory": {"history": history, "timeout": -1, "sendBuffer": 4096},
        "disk": {"history": history, "durable": true, "sendBuffer": 4096},
        "brief": {"history": history, "timeout": format!("{}ms", BRIEF_TIMEOUT / MILLI)},
        "live": {"slow": "skip", "timeout": -1, "sendBuffer": 4096},
        "fresh": {},
    });
    for namespace in namespaces.as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        namespace["pattern"] = "pub-sub".into();
        namespace["wildcards"] = true.into();
    }
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", AUTH.trim_start_matches("auth=")),
        ("WRS_AUTH_RESOURCES", "manage"),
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
    plan.config.message_bytes_max = 1_000;
    plan.config.send_buffer_bytes_max = 64_000;
    plan.options = Some(options()?);
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    let mut run =
        Run { driver: Driver::new(Context::new(world)), publishers: Publishers::default(), mirrors: Vec::new() };
    run.simulate().map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", run.driver.cx.now() as f64 / 1e9))
}
