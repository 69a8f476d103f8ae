//! Simulates relays with shared channels on a model of their engine.
//!
//! Each round has faults for some seconds: replies and notifications are delayed or dropped, connections break, primaries fail over
//! and lose data, restart from older files or have a rival, revocations are evicted, and slots move. Then everything heals, except that an engine may stay full or refuse
//! writes, and these must hold:
//! - Every subscriber has its channel's newest message. It has skipped or repeated none, and a cursor names one message.
//! - After a reset, the translated cursor separates the messages that a subscriber already has from the new ones.
//! - A message with a receipt was stored once, one that was refused never, and those of one publisher in their order.
//! - All relays enforce the same revocations, which include the last confirmed change of each user.

mod clients;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::connection::{API_TOKEN, Connection, SECRET};
use super::redis::{Engine, Kind};
use super::relay::Fleet;
use super::stored::{self, REVOCATIONS, key_of};
use super::uplink::Faults;
use crate::kit::jwt;
use crate::kit::node::START;
use crate::sim::random::Random;
use clients::{Publisher, Record, Subscriber};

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
    pub translations: usize,
    pub unconfirmed: usize,
    pub redirects: usize,
    pub revocations: usize,
}

struct World {
    random: Random,
    fleet: Fleet<Engine>,
    subscribers: Vec<Subscriber>,
    publishers: Vec<Publisher>,
    record: Record,
    /// The text of every message that was ever appended, in order.
    appended: Vec<String>,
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
    let (Record { deliveries, resets, translations, unconfirmed, .. }, redirects) =
        (world.record, world.fleet.engine.redirects);
    Ok(Report { deliveries, resets, translations, unconfirmed, redirects, revocations: world.revocations })
}

impl World {
    fn new(seed: u64) -> Self {
        let (random, kind) =
            (Random::new(seed), [Kind::Cluster, Kind::Single, Kind::Cluster, Kind::Sentinel][seed as usize % 4]);
        let own = [format!("WRS_AUTH_TOKEN={API_TOKEN}"), format!("WRS_JWT_SECRET={SECRET}")];
        let settings = [&own[0], &own[1], NAMESPACES, "WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage"];
        let mut fleet = Fleet::new(Engine::new(kind));
        fleet.engine.published = Some(Vec::new());
        fleet.engine.scan_max = 1;
        fleet.has_small_limits = true;
        for relay in 0..RELAYS {
            fleet.add(&settings, 2, random.branch(relay));
        }
        let relays = &mut fleet.relays;
        let subscriber = |n: u64| Subscriber::new(relays, (n % RELAYS) as usize, format!("room:{}", n % CHANNELS));
        let subscribers = (0..CHANNELS + 3).map(subscriber).collect();
        let publishers = (0..relays.len()).map(|relay| Publisher::new(relays, relay)).collect();
        let (record, appended, changes, expected_bans, revocations) = Default::default();
        World { random, fleet, subscribers, publishers, record, appended, changes, expected_bans, revocations }
    }

    fn run_round(&mut self) -> Result<(), String> {
        let drops = self.random.chance(100_000);
        let faults = Faults { delays: true, drops: drops.then_some(stored::is_history), ..Faults::default() };
        for relay in &mut self.fleet.relays {
            *relay.faults() = faults;
        }
        for _ in 0..FAULTS / 10 {
            self.act();
            self.step(10)?;
        }
        self.fleet.engine.finish_moving_slot();
        self.fleet.engine.end_split();
        for relay in &mut self.fleet.relays {
            *relay.faults() = Faults::default();
        }
        let mut waited = 0;
        while let Err(why) = self.check_recovery() {
            // Permitted by docs/spec/relays.md#resets: an idle channel that changes without a notification is checked within 200 seconds.
            if waited > if drops { RECOVERY_FROM_DROPS } else { RECOVERY } {
                return Err(why);
            }
            self.step(250)?;
            waited += 250;
        }
        self.check_appends()
    }

    fn act(&mut self) {
        let World { random, fleet: Fleet { engine, relays, .. }, .. } = self;
        let (relay, channel) = (random.below(RELAYS) as usize, format!("room:{}", random.below(CHANNELS)));
        let primary = random.below(engine.primaries() as u64) as usize;
        match random.weighted(&[800, 120, 30, 10, 3, 3, 20, 14, 10, 2, 10, 4, 2, 2]) {
            1 => self.publishers[relay].publish(relays, &channel, random.between(1, 3), random.coin()),
            2 => {
                let index = random.below(self.subscribers.len() as u64) as usize;
                self.subscribers[index].move_to(relays, relay);
            }
            3 => relays[relay].break_connection(engine),
            4 => engine.flush_scripts(primary),
            5 => engine.fail_over(primary, random.coin()),
            6 if engine.kind() != Kind::Cluster || engine.move_one_key() => {}
            6 if engine.is_moving_slot() => engine.finish_moving_slot(),
            6 => engine.start_moving_slot(&if random.chance(150_000) {
                REVOCATIONS.to_owned()
            } else {
                key_of(&channel)
            }),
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
            8 => {
                engine.is_full = random.chance(150_000);
                engine.refuses_writes = random.chance(100_000);
            }
            9 => _ = engine.command(&["DEL", REVOCATIONS]),
            10 if random.chance(300_000) => engine.resume_replication(primary),
            10 => engine.pause_replication(primary),
            11 => engine.back_up(primary),
            // In a cluster, the file or the rival could have the keys of a slot that has moved.
            12 | 13 if engine.kind() == Kind::Cluster => {}
            12 if random.coin() => engine.save(primary),
            12 => engine.restart_from_file(primary),
            13 => engine.split(primary),
            _ => {}
        }
    }

    fn step(&mut self, millis: u64) -> Result<(), String> {
        self.fleet.advance(millis);
        self.fleet.settle();
        self.appended.extend(stored::take_appended(&mut self.fleet.engine));
        for subscriber in &mut self.subscribers {
            subscriber.step(&mut self.fleet.relays, &mut self.record)?;
        }
        for publisher in &mut self.publishers {
            publisher.step(&mut self.fleet.relays, &mut self.record)?;
        }
        self.changes.retain(|user, (request, bans)| {
            let status = request.response(&mut self.fleet.relays).map(|response| response.status);
            if status == Some(200) {
                self.expected_bans.insert(user, *bans);
                self.revocations += 1;
            } else {
                assert!(
                    matches!(status, None | Some(503 | 504)) || status == Some(404) && !*bans,
                    "a change of {user} gets {status:?}"
                );
                // Permitted by docs/errors.md#status-codes: a revocation on relays may have happened although it has failed.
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
        if let Some(late) = self
            .subscribers
            .iter()
            .find(|subscriber| !subscriber.has(stored::newest(&mut self.fleet.engine, &key_of(&subscriber.channel))))
        {
            return Err(format!("a subscriber of {} has stalled", late.channel));
        }
        // Lost revocations cannot be written back without this.
        self.fleet.engine.refuses_writes = false;
        let banned = stored::banned(&mut self.fleet.engine);
        for user in USERS {
            let expected = self.expected_bans.get(user).copied().unwrap_or(banned.contains(user));
            if banned.contains(user) != expected {
                return Err(format!("the engine has lost the last change of {user}"));
            }
            let token = jwt::sign(
                SECRET,
                &json!({"sub": user, "iat": START, "exp": START + 3_600, "wrs": {"send": ["local:*"]}}),
            );
            for relay in 0..self.fleet.relays.len() {
                let mut request =
                    Connection::request(&mut self.fleet.relays, relay, "POST /channels/local:1/messages", &token, "x");
                let status = request.response(&mut self.fleet.relays).map(|response| response.status);
                if status != Some(if expected { 401 } else { 200 }) {
                    return Err(format!("{user} gets {status:?} on relay {relay}, and is banned: {expected}"));
                }
            }
        }
        Ok(())
    }

    fn check_appends(&self) -> Result<(), String> {
        let mut last_numbers = BTreeMap::new();
        for (sender, number) in self.appended.iter().map(|data| data.split_once('.').unwrap()) {
            if last_numbers.insert(sender, number).is_some_and(|last| last >= number) {
                return Err(format!("{sender}.{number} was stored twice or out of order"));
            }
        }
        let appended: BTreeSet<_> = self.appended.iter().collect();
        match self.record.results.iter().find(|(data, is_stored)| appended.contains(data) != **is_stored) {
            Some((data, is_stored)) => Err(format!("the receipt of {data} is wrong, it claims stored: {is_stored}")),
            None => Ok(()),
        }
    }
}
