//! Simulates relays with shared channels on a model of their engine.
//!
//! Each round has faults for some seconds: replies and notifications are delayed or dropped, connections break, primaries fail over
//! and lose data, revocations are evicted, and slots move. Then everything heals, except that an engine may stay full or refuse
//! writes, and these must hold:
//! - Every subscriber has its channel's newest message. It has skipped or repeated none, and a cursor names one message.
//! - A message with a receipt was stored once, one that was refused never, and those of one publisher in their order.
//! - All relays enforce the same revocations, which include the last confirmed change of each user.

mod clients;
pub mod engine;
mod history;
pub mod relay;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::in_memory::START;
use crate::jwt;
use crate::sim::random::Random;
use clients::{API_TOKEN, Connection, Publisher, Record, Subscriber};
use engine::{Engine, Kind, REVOCATIONS};
use relay::{Faults, Relay};

const SECRET: &str = "a secret of at least thirty-two bytes";
const NAMESPACES: &str = r#"WRS_NAMESPACES={"room": {"pattern": "pub-sub", "shared": true, "history": {"size": 20}},
    "local": {"pattern": "pub-sub"}}"#;
const RELAYS: u64 = 2;
const CHANNELS: u64 = 5;
const USERS: [&str; 3] = ["ada", "bob", "eve"];
const ROUNDS: usize = 4;
/// In milliseconds: how long the faults of a round last, and how long recovery may take.
const FAULTS: u64 = 2_500;
const RECOVERY: u64 = 40_000;
/// Only the periodic check finds that a channel's last notification was dropped.
const RECOVERY_FROM_DROPS: u64 = 200_000 + RECOVERY;

/// What a run has seen.
#[derive(PartialEq, Eq, Debug)]
pub struct Report {
    pub deliveries: usize,
    pub resets: usize,
    pub unconfirmed: usize,
    pub redirects: usize,
    pub revocations: usize,
}

struct World {
    random: Random,
    engine: Engine,
    relays: Vec<Relay>,
    subscribers: Vec<Subscriber>,
    publishers: Vec<Publisher>,
    record: Record,
    /// The pending change of each user, and whether it is a ban.
    changes: BTreeMap<&'static str, (Connection, bool)>,
    /// Whether a user is banned, if the last change was confirmed.
    expected_bans: BTreeMap<&'static str, bool>,
    revocations: usize,
}

/// Runs a seed.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut world = World::new(seed);
    for round in 0..ROUNDS {
        world.run_round().map_err(|why| format!("seed {seed} in round {round}: {why}"))?;
    }
    let (Record { deliveries, resets, unconfirmed, .. }, redirects) = (world.record, world.engine.redirects);
    Ok(Report { deliveries, resets, unconfirmed, redirects, revocations: world.revocations })
}

fn key_of(channel: &str) -> String {
    format!("wrs:{{{channel}}}")
}

impl World {
    fn new(seed: u64) -> Self {
        let (random, kind) =
            (Random::new(seed), [Kind::Cluster, Kind::Single, Kind::Cluster, Kind::Sentinel][seed as usize % 4]);
        let own = [
            format!("WRS_ENGINE={}", kind.urls()),
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            format!("WRS_JWT_SECRET={SECRET}"),
        ];
        let settings = [&own[0], &own[1], &own[2], NAMESPACES, "WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage"];
        let mut relays: Vec<_> = (0..RELAYS).map(|relay| Relay::start(&settings, random.branch(relay))).collect();
        let subscriber = |n: u64| Subscriber::new(&mut relays, (n % RELAYS) as usize, format!("room:{}", n % CHANNELS));
        let subscribers = (0..CHANNELS + 3).map(subscriber).collect();
        let publishers = (0..relays.len()).map(|relay| Publisher::new(&mut relays, relay)).collect();
        let (engine, (record, changes, expected_bans, revocations)) = (Engine::new(kind), Default::default());
        World { random, engine, relays, subscribers, publishers, record, changes, expected_bans, revocations }
    }

    fn run_round(&mut self) -> Result<(), String> {
        let drops = self.random.chance(100_000);
        self.relays.iter_mut().for_each(|relay| relay.set_faults(Faults { delays: true, drops, is_stalled: false }));
        for _ in 0..FAULTS / 10 {
            self.act();
            self.step(10)?;
        }
        self.engine.finish_migration();
        self.relays.iter_mut().for_each(|relay| relay.set_faults(Faults::default()));
        let mut waited = 0;
        while let Err(why) = self.check_recovery() {
            if waited > if drops { RECOVERY_FROM_DROPS } else { RECOVERY } {
                return Err(why);
            }
            self.step(250)?;
            waited += 250;
        }
        self.check_appends()
    }

    fn act(&mut self) {
        let World { random, engine, relays, .. } = self;
        let (relay, channel) = (random.below(RELAYS) as usize, format!("room:{}", random.below(CHANNELS)));
        let primary = random.below(engine.primaries() as u64) as usize;
        match random.weighted(&[800, 120, 30, 10, 3, 3, 20, 14, 10, 2]) {
            1 => (0..random.between(1, 3)).for_each(|_| self.publishers[relay].publish(relays, &channel)),
            2 => {
                let index = random.below(self.subscribers.len() as u64) as usize;
                self.subscribers[index].move_to(relays, relay);
            }
            3 => relays[relay].disconnect(engine, None),
            4 => engine.flush_scripts(primary),
            5 => {
                let port = engine.fail_over(primary, random.below(3) as usize);
                // Otherwise it is demoted, or promoted again, with its connections open.
                if random.coin() {
                    relays.iter_mut().for_each(|relay| relay.disconnect(engine, Some(port)));
                }
            }
            6 => engine.migrate(&if random.chance(150_000) { REVOCATIONS.to_owned() } else { key_of(&channel) }),
            7 => {
                let (user, bans) = (*random.pick(&USERS).unwrap(), random.coin());
                let (target, body) = match bans {
                    true => ("POST /revocations".to_owned(), json!({"user": user, "ban": "1d"}).to_string()),
                    false => (format!("DELETE /revocations?user={user}"), String::new()),
                };
                self.changes
                    .entry(user)
                    .or_insert_with(|| (Connection::request(relays, relay, &target, API_TOKEN, &body), bans));
            }
            8 => (engine.is_full, engine.refuses_writes) = (random.chance(150_000), random.chance(100_000)),
            9 => engine.lose_revocations(),
            _ => {}
        }
    }

    fn step(&mut self, millis: u64) -> Result<(), String> {
        self.relays.iter_mut().for_each(|relay| relay.advance(millis));
        relay::settle(&mut self.engine, &mut self.relays);
        self.subscribers.iter_mut().try_for_each(|it| it.step(&mut self.relays, &mut self.record))?;
        self.publishers.iter_mut().try_for_each(|it| it.step(&mut self.relays, &mut self.record))?;
        self.changes.retain(|user, (request, bans)| {
            let status = request.status(&mut self.relays);
            if status == Some(200) {
                self.expected_bans.insert(user, *bans);
                self.revocations += 1;
            } else {
                self.expected_bans.remove(user);
            }
            status.is_none()
        });
        Ok(())
    }

    fn check_recovery(&mut self) -> Result<(), String> {
        if !self.changes.is_empty() || !self.publishers.iter().all(Publisher::is_idle) {
            return Err("a request has no response".to_owned());
        }
        if let Some(late) = self.subscribers.iter().find(|it| !it.has(self.engine.newest(&key_of(&it.channel)))) {
            return Err(format!("a subscriber of {} has stalled", late.channel));
        }
        // Lost revocations cannot be written back without this.
        self.engine.refuses_writes = false;
        let banned = self.engine.banned();
        for user in USERS {
            let expected = self.expected_bans.get(user).copied().unwrap_or(banned.contains(user));
            if banned.contains(user) != expected {
                return Err(format!("the engine has lost the last change of {user}"));
            }
            let token = jwt::sign(
                SECRET,
                &json!({"sub": user, "iat": START, "exp": START + 3_600, "wrs": {"send": ["local:*"]}}),
            );
            for relay in 0..self.relays.len() {
                let request =
                    Connection::request(&mut self.relays, relay, "POST /channels/local:1/messages", &token, "x");
                let status = request.status(&mut self.relays);
                if status != Some(if expected { 401 } else { 200 }) {
                    return Err(format!("{user} gets {status:?} on relay {relay}, and is banned: {expected}"));
                }
            }
        }
        Ok(())
    }

    fn check_appends(&self) -> Result<(), String> {
        let mut last_numbers = BTreeMap::new();
        for (sender, number) in self.engine.appended.iter().map(|data| data.split_once('.').unwrap()) {
            if last_numbers.insert(sender, number).is_some_and(|last| last >= number) {
                return Err(format!("{sender}.{number} was stored twice or out of order"));
            }
        }
        let appended: BTreeSet<_> = self.engine.appended.iter().collect();
        match self.record.results.iter().find(|(data, is_stored)| appended.contains(data) != **is_stored) {
            Some((data, is_stored)) => Err(format!("the publisher of {data} was told that it is stored: {is_stored}")),
            None => Ok(()),
        }
    }
}
