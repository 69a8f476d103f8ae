//! The application: its relays, channels and clients, and one step of time.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::shared::Reply;

use super::consumer::Consumer;
use super::endpoint::{Endpoint, Exchange};
use super::guests::Guests;
use super::members::Members;
use super::mirror::Mirror;
use super::names::{self, DEVICES, FEED, PRIVATE, parse_room};
use super::presence::{ANYBODY, ExpectedPresence, LINGER, ROOMS, Users, parse_user};
use super::publishers::{Publishers, parse_number};
use super::stage::{Check, Due, LAG, Request, STEP, Stage, TAKEOVER, ensure};
use crate::backend::AUTHORIZE_SECRET;
use crate::sim::random::Random;
use crate::sim::shared::connection::{API_TOKEN, Connection, SECRET};
use crate::sim::shared::redis::{Engine, Kind};
use crate::sim::shared::relay::Fleet;
use crate::sim::shared::stored;
use crate::sim::shared::trace::trace;

const RELAYS: usize = 3;
const BACKEND: &str = "backend";

pub(crate) struct World {
    pub stage: Stage,
    /// The relays that are not ready yet.
    pub starting: Vec<usize>,
    pub publishers: Publishers,
    pub consumer: Consumer,
    pub guests: Guests,
    presence: ExpectedPresence,
    members: Members,
    mirrors: [Mirror; 2],
    endpoints: Vec<Endpoint>,
    exchanges: Vec<Exchange>,
    /// The device that is being erased, and the request unless it has to be repeated.
    erasure: Option<(String, Option<Request>)>,
    is_set_up: bool,
}

fn settings() -> Vec<String> {
    let history = json!({"size": 10_000, "ttl": "1d"});
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "shared": true, "history": history, "presence": true, "presenceState": true},
        "device": {"pattern": "pub-sub", "shared": true, "history": {"size": 1, "ttl": "1d"}, "wildcards": true},
        "private": {"pattern": "pub-sub", "shared": true, "authorize": {"url": format!("http://{BACKEND}/"), "cache": "1h"}},
    });
    let fixed = ["WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", "WRS_HOOKS=true"].map(String::from);
    let secrets = [("AUTH_TOKEN", API_TOKEN), ("JWT_SECRET", SECRET), ("AUTHORIZE_SECRET", AUTHORIZE_SECRET)];
    let secrets = secrets.map(|(name, value)| format!("WRS_{name}={value}"));
    [&fixed[..], &secrets, &[format!("WRS_NAMESPACES={namespaces}")]].concat()
}

impl World {
    pub(crate) fn new(kind: Kind, random: Random) -> Self {
        let mut fleet = Fleet::new(Engine::new(kind));
        fleet.has_small_limits = true;
        fleet.engine.scan_max = 2;
        let (serving, isolated, removed, started, counts) = Default::default();
        let stage = Stage {
            fleet,
            random,
            serving,
            isolated,
            last_isolated: None,
            removed,
            started,
            due: Due::default(),
            failed_at: 0,
            is_storm: false,
            is_only_full: false,
            reset_at: None,
            backed_up_at: None,
            lost_at: None,
            only_reset_primary: None,
            has_partial_loss: false,
            counts,
        };
        let (starting, publishers, consumer, guests, presence, mirrors, endpoints, exchanges) = Default::default();
        let (members, erasure, is_set_up) = (Members::new(), None, false);
        World {
            stage,
            starting,
            publishers,
            consumer,
            guests,
            presence,
            members,
            mirrors,
            endpoints,
            exchanges,
            erasure,
            is_set_up,
        }
    }

    /// Starts the relays, and creates the feed and the webhooks.
    pub(crate) fn set_up(&mut self) -> Check {
        for _ in 0..RELAYS {
            self.start_relay();
        }
        while !self.starting.is_empty() {
            ensure!(self.stage.now() < 2 * LAG, "a relay is not ready");
            self.step()?;
        }
        let feed = json!({"channels": ["room:*"], "events": ["message", "occupancy", "presence"]});
        let feed = json!({"pattern": "pub-sub", "history": {"size": 10_000, "ttl": "1d"}, "feed": feed});
        self.create(&format!("PUT /channels/{FEED}"), &feed)?;
        for (host, channel, batch) in
            [("feed", FEED, json!({"size": 20, "delay": 0})), ("room", names::room(1), Value::Null)]
        {
            let mut webhook = json!({"url": format!("https://{host}/"), "verify": false, "batch": batch});
            webhook.as_object_mut().unwrap().retain(|_, value| !value.is_null());
            self.create(&format!("POST /channels/{channel}/hooks"), &webhook)?;
            self.endpoints.push(Endpoint::new(host, channel));
        }
        // New relays wait before they take over webhooks.
        self.stage.due.deliveries = TAKEOVER + LAG;
        self.is_set_up = true;
        Ok(())
    }

    fn create(&mut self, target: &str, body: &Value) -> Check {
        let (status, response) = self.request(target, &body.to_string())?;
        ensure!(status == 201, "{target} gets {status}: {response}");
        Ok(())
    }

    pub(crate) fn start_relay(&mut self) {
        let (settings, stage) = (settings(), &mut self.stage);
        let (shards, random) = (stage.random.between(1, 3) as u16, Random::new(stage.random.bits()));
        let relay = stage.fleet.add(&settings.iter().map(String::as_str).collect::<Vec<_>>(), shards, random);
        stage.relays()[relay].faults().jitter = STEP;
        stage.started.insert(relay, stage.now());
        self.starting.push(relay);
    }

    /// Sends a request, and lets time pass without new work until it has its response.
    pub(crate) fn request(&mut self, target: &str, body: &str) -> Result<(u16, Value), String> {
        let mut request = self.stage.request(target, body);
        self.stage.fleet.settle();
        loop {
            if let Some(response) = request.poll(&mut self.stage)? {
                return Ok(response);
            }
            self.step()?;
        }
    }

    /// Lets time pass while clients are active.
    pub(crate) fn work(&mut self, millis: u64) -> Check {
        for _ in 0..millis.div_ceil(STEP) {
            self.act();
            self.step()?;
        }
        Ok(())
    }

    pub(crate) fn work_until(&mut self, millis: u64, what: &str, holds: impl Fn(&World) -> bool) -> Check {
        let start = self.stage.now();
        while !holds(self) {
            ensure!(self.stage.now() - start <= millis, "it takes more than {millis} ms until {what}");
            self.work(STEP)?;
        }
        Ok(())
    }

    fn act(&mut self) {
        let stage = &mut self.stage;
        let (relay, device) = (stage.pick_relay(), names::device(stage.random.below(DEVICES)));
        match stage.random.weighted(&[420, 200, 120, 100, 130, 8, 8, 6, 8]) {
            1 => {
                let (room, count) = (stage.random.below(ROOMS as u64) as usize, [1, 5][stage.random.weighted(&[9, 1])]);
                for _ in 0..count {
                    self.publishers.publish(stage, relay, names::room(room));
                }
            }
            2 => self.publishers.publish(stage, relay, &device),
            3 => self.publishers.publish(stage, relay, PRIVATE),
            4 => self.members.act(stage, &mut self.presence),
            5 => self.consumer.reconnect(stage),
            6 => self.mirrors[0].reconnect(stage),
            7 => _ = self.erasure.get_or_insert((device, None)),
            8 => self.guests.withdraw(stage),
            _ => {}
        }
    }

    pub(crate) fn step(&mut self) -> Check {
        self.stage.fleet.advance(STEP);
        self.stage.fleet.settle();
        self.admit_ready_relays();
        if !self.is_set_up {
            return Ok(());
        }
        self.serve_calls()?;
        self.erase()?;
        let stage = &mut self.stage;
        for message in self.publishers.step(stage)? {
            if message.channel.starts_with("room:") {
                // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a gap replaces what a new relay publishes before the
                // feed is created again.
                let knows_feed = stage.knew_feed(message.relay, message.sent);
                if knows_feed {
                    self.consumer.expect(stage, &message);
                } else {
                    self.consumer.expect_or_gap(stage, &message);
                }
                let endpoints = self.endpoints.iter_mut();
                let endpoints = endpoints
                    .filter(|endpoint| endpoint.channel == FEED && knows_feed || endpoint.channel == message.channel);
                for endpoint in endpoints {
                    endpoint.expect(stage, &message);
                }
            } else if message.channel != PRIVATE {
                for mirror in &mut self.mirrors {
                    mirror.expect(stage, &message);
                }
            }
        }
        self.members.step(stage, &mut self.presence)?;
        self.guests.step(stage, self.publishers.last_number)?;
        self.consumer.step(stage, &self.presence).map_err(|why| format!("the feed: {why}"))?;
        for mirror in &mut self.mirrors {
            mirror.step(stage).map_err(|why| format!("a wildcard: {why}"))?;
        }
        for endpoint in &mut self.endpoints {
            endpoint.check(stage).map_err(|why| format!("the webhook of {}: {why}", endpoint.channel))?;
        }
        Ok(())
    }

    fn admit_ready_relays(&mut self) {
        let Stage { fleet, serving, .. } = &mut self.stage;
        serving.extend(self.starting.extract_if(.., |relay| {
            let mut request = Connection::request(&mut fleet.relays, *relay, "GET /readyz", API_TOKEN, "");
            request.response(&mut fleet.relays).is_some_and(|response| response.status == 200)
        }));
    }

    /// Responds to the relays' requests to the backend and to the webhooks.
    fn serve_calls(&mut self) -> Check {
        let stage = &mut self.stage;
        loop {
            for relay in 0..stage.relays().len() {
                while let Some(call) = stage.relays()[relay].node.calls.pop_front() {
                    trace!(
                        "relay {relay} calls {}: {}",
                        call.request.host,
                        String::from_utf8_lossy(&call.request.bytes[1])
                    );
                    self.exchanges.push(
                        match self.endpoints.iter_mut().find(|endpoint| endpoint.host == call.request.host) {
                            Some(endpoint) => endpoint
                                .receive(stage, relay, call)
                                .map_err(|why| format!("the webhook of {}: {why}", endpoint.channel))?,
                            None => self.guests.authorize(stage, relay, call),
                        },
                    );
                }
            }
            let (now, relays) = (stage.now(), stage.relays());
            let is_due = |exchange: &mut Exchange| exchange.due <= now && relays[exchange.relay].is_running();
            let due: Vec<_> = self.exchanges.extract_if(.., is_due).collect();
            if due.is_empty() {
                return Ok(());
            }
            for Exchange { relay, call, response, .. } in due {
                relays[relay].node.respond(&call, Ok(response));
            }
            stage.fleet.settle();
        }
    }

    /// Repeats a `DELETE` until it has a result.
    fn erase(&mut self) -> Check {
        let Some((device, request)) = &mut self.erasure else { return Ok(()) };
        for mirror in &mut self.mirrors {
            mirror.on_deleted(&self.stage, device);
        }
        self.publishers.on_erasing(&self.stage, device);
        let send = || self.stage.request(&format!("DELETE /channels/{device}?everywhere=true"), "");
        match request.get_or_insert_with(send).poll(&mut self.stage)? {
            Some((200 | 404, _)) => self.erasure = None,
            Some((0 | 503 | 504, _)) => *request = None,
            Some((status, body)) => return Err(format!("the erasure of {device} gets {status}: {body}")),
            None => {}
        }
        Ok(())
    }

    /// Waits until everything must have recovered, and compares the lists and the mirrors with the truth.
    pub(crate) fn recover(&mut self) -> Check {
        self.work(self.stage.due.last().saturating_sub(self.stage.now() + LINGER))?;
        let end = self.stage.due.last().max(self.stage.now() + LAG);
        while self.stage.now() <= end {
            self.step()?;
        }
        ensure!(self.starting.is_empty(), "relay {} is not ready", self.starting[0]);
        for room in 0..ROOMS {
            let rows = self.list(&format!("{}/presence", names::room(room)))?;
            let users = rows.iter().fold(0, |users, row| users | 1 << parse_user(&row["user"]));
            // Permitted by docs/presence.md#list-the-users: this list lacks those who have just left.
            self.presence
                .check_list(&self.stage, room, users, !(1 << ANYBODY))
                .map_err(|why| format!("/presence: {why}"))?;
        }
        let mut rooms = [0; ROOMS];
        for row in self.list(&format!("{FEED}/occupancy"))? {
            rooms[parse_room(&row["channel"])] |= 1 << parse_user(&row["user"]);
        }
        for (room, users) in rooms.into_iter().enumerate() {
            self.presence
                .check_list(&self.stage, room, users, Users::MAX)
                .map_err(|why| format!("/occupancy: {why}"))?;
        }
        let values = self.stored_values();
        self.mirrors
            .iter()
            .filter(|_| self.erasure.is_none())
            .try_for_each(|mirror| mirror.check_values(&self.stage, &values))
    }

    /// Reads a list in small pages, each on any relay.
    fn list(&mut self, path: &str) -> Result<Vec<Value>, String> {
        let (mut rows, mut after) = (Vec::new(), String::new());
        loop {
            let (status, mut page) = self.request(&format!("GET /channels/{path}?limit=4{after}"), "")?;
            ensure!(status == 200, "{path} gets {status}: {page}");
            rows.append(page["data"].as_array_mut().unwrap());
            let Some(next) = page["next"].as_str() else { return Ok(rows) };
            after = format!("&after={next}");
        }
    }

    /// The latest message of each device. A history that has survived the list of names is in no snapshot.
    fn stored_values(&mut self) -> BTreeMap<String, u64> {
        let engine = &mut self.stage.fleet.engine;
        let value = |device: String| {
            let key = engine.keys().into_iter().find(|key| key.ends_with(&format!("{{{device}}}")))?;
            let list = key.replace(&format!("{{{device}}}"), ":names");
            // Permitted by docs/shared.md#after-a-failure: data of a primary without persistence is lost, here the name that a snapshot
            // needs.
            if self.stage.has_partial_loss && matches!(engine.command(&["ZSCORE", &list, &device]), Reply::Other) {
                return None;
            }
            Some((device, parse_number(&stored::newest(engine, &key)?.1.into())))
        };
        (0..DEVICES).map(names::device).filter_map(value).collect()
    }
}
