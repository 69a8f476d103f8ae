//! Relays on the model of Redis, with some of its replies and notifications changed. The link must become idle, every request must
//! get a response, and the relays must shut down on request.

use serde_json::{Value, json};
use wrs_core::shared::{Call, Reply};
use wrs_tests::kit::jwt;
use wrs_tests::kit::node::START;
use wrs_tests::sim::random::Random;
use wrs_tests::sim::shared::connection::{API_TOKEN, Connection, SECRET};
use wrs_tests::sim::shared::redis::{Engine, Kind};
use wrs_tests::sim::shared::relay::Fleet;
use wrs_tests::sim::shared::server::{ConnectionId, Pushed, Server};

use crate::input::Input;
use crate::redis;

const STEPS_MAX: usize = 16;
const RELAYS_MAX: usize = 2;
/// Longer than the timeouts of a request and of a drain.
const WAIT_SECONDS_MAX: u64 = 40;
const NAMESPACES: &str = r#"WRS_NAMESPACES={
    "room": {"pattern": "pub-sub", "shared": true, "history": {"size": 3}, "presence": true, "presenceState": true},
    "device": {"pattern": "pub-sub", "shared": true, "history": {"size": 1}, "wildcards": true}}"#;
const FEED: &str = r#"{"pattern":"pub-sub","history":{"size":9},"feed":{"channels":["room:*"],"events":["message","occupancy","presence"]}}"#;
/// A channel that the feed finds in spite of the fleet's small limits.
const ROOM: &str = "room:13817";
/// `$` stands for [`ROOM`].
const REQUESTS: [(&str, &str); 12] = [
    ("POST /channels/$/messages", "one"),
    ("POST /channels/device:1/messages", "two"),
    ("GET /channels/$/messages?since=-3", ""),
    ("GET /channels/$/presence", ""),
    ("GET /channels/$", ""),
    ("PUT /channels/feed:all", FEED),
    ("GET /channels/feed:all/occupancy", ""),
    ("POST /channels/$/hooks", r#"{"url":"https://backend.example/","verify":false}"#),
    ("GET /channels/$/hooks", ""),
    ("POST /rechecks", r#"{"user":"ada"}"#),
    ("POST /revocations", r#"{"user":"bob"}"#),
    ("DELETE /channels/$?everywhere=true", ""),
];

/// The model, and the change that it makes next.
struct Tampering<'a> {
    engine: Engine,
    /// How many values pass unchanged first. Each notification, each reply and each item of an array is a value.
    skipped: u8,
    change: Option<Input<'a>>,
}

impl<'a> Tampering<'a> {
    fn take_change(&mut self) -> Option<Input<'a>> {
        let is_due = self.skipped == 0;
        self.skipped = self.skipped.saturating_sub(1);
        self.change.take_if(|change| is_due && !change.is_empty())
    }

    fn tamper(&mut self, reply: &mut Reply) {
        match (self.take_change().map(|mut change| (change.byte(), change)), reply) {
            (Some((0x40.., mut change)), Reply::Bytes(bytes)) => {
                let mut edited = bytes.to_vec();
                change.edit(&mut edited);
                *bytes = edited.into();
            }
            (Some((0x80.., mut change)), Reply::Array(items)) => items.truncate(usize::from(change.byte() % 16)),
            (Some((_, mut change)), reply) => *reply = redis::reply(&mut change, 0),
            (None, Reply::Array(items)) => items.iter_mut().for_each(|item| self.tamper(item)),
            (None, _) => {}
        }
    }
}

impl Server for Tampering<'_> {
    fn urls(&self) -> String {
        self.engine.urls()
    }

    fn set_time(&mut self, unix_millis: u64) {
        self.engine.set_time(unix_millis);
    }

    fn connect(&mut self, port: u16) -> ConnectionId {
        self.engine.connect(port)
    }

    fn close(&mut self, id: ConnectionId) {
        self.engine.close(id);
    }

    fn is_open(&self, id: ConnectionId) -> bool {
        self.engine.is_open(id)
    }

    fn run(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        let mut replies = self.engine.run(id, calls);
        replies.iter_mut().for_each(|reply| self.tamper(reply));
        replies
    }

    fn subscribe(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        self.engine.subscribe(id, calls)
    }

    fn take_pushes(&mut self, id: ConnectionId) -> Vec<Pushed> {
        let mut pushes = self.engine.take_pushes(id);
        for push in &mut pushes {
            if let Pushed::Message(_, payload) = push
                && let Some(mut change) = self.take_change()
            {
                change.edit(payload);
            }
        }
        pushes
    }
}

type Relays<'a> = Fleet<Tampering<'a>>;

/// The first byte selects the kind of engine. Each step then has a byte for its action and its relay, the number of values that
/// pass unchanged, and the change of the next one. The first step starts a relay.
pub(crate) fn run(data: &[u8]) {
    statuses(data);
}

/// Returns the status of each request.
fn statuses(data: &[u8]) -> Vec<u16> {
    let mut input = Input::new(data);
    let engine = Engine::new([Kind::Single, Kind::Sentinel, Kind::Cluster][usize::from(input.byte() % 3)]);
    let (mut fleet, mut statuses) = (Fleet::new(Tampering { engine, skipped: 0, change: None }), Vec::new());
    fleet.has_small_limits = true;
    for _ in 0..STEPS_MAX {
        let action = input.byte();
        fleet.engine.skipped = input.byte() % 64;
        fleet.engine.change = Some(Input::new(input.short()));
        statuses.extend(step(&mut fleet, action));
        fleet.settle();
        if input.is_empty() {
            break;
        }
    }
    fleet.relays.iter_mut().for_each(|relay| relay.stop());
    wait_for(&mut fleet, |fleet| fleet.relays.iter().all(|relay| relay.has_ended()).then_some(()))
        .expect("the relays stop");
    statuses
}

fn step(fleet: &mut Relays<'_>, action: u8) -> Option<u16> {
    let relay = usize::from(action >> 7) % fleet.relays.len().max(1);
    match usize::from(action & 0x7F) % 20 {
        _ if fleet.relays.is_empty() => start_relay(fleet),
        action @ 0..12 => {
            let (target, body) = REQUESTS[action];
            let mut request =
                Connection::request(&mut fleet.relays, relay, &target.replace('$', ROOM), API_TOKEN, body);
            let response = wait_for(fleet, |fleet| request.response(&mut fleet.relays));
            return Some(response.unwrap_or_else(|| panic!("{target} gets no response")).status);
        }
        12 => subscribe(fleet, relay, &json!({"op": "subscribe", "channel": ROOM, "since": -3, "state": {"x": 1}})),
        13 => subscribe(fleet, relay, &json!({"op": "subscribe", "channel": "device:*", "since": -1})),
        14 => fleet.engine.engine.fail_over(0, false),
        15 => fleet.engine.engine.flush(0),
        16 if fleet.relays.len() < RELAYS_MAX => start_relay(fleet),
        _ => fleet.advance(2_000),
    }
    None
}

fn start_relay(fleet: &mut Relays<'_>) {
    let (token, secret) = (format!("WRS_AUTH_TOKEN={API_TOKEN}"), format!("WRS_JWT_SECRET={SECRET}"));
    let settings = [NAMESPACES, "WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", "WRS_HOOKS=true", &token, &secret];
    let relay = fleet.add(&settings, 1, Random::new(fleet.relays.len() as u64));
    fleet.relays[relay].node.may_drop_messages = true;
}

fn subscribe(fleet: &mut Relays<'_>, relay: usize, operation: &Value) {
    let claims = json!({"sub": "ada", "iat": START, "exp": START + 3_600, "wrs": {"receive": ["room:*", "device:*"], "send": ["room:*"]}});
    let connection = Connection::connect_with(&mut fleet.relays, relay, &jwt::sign(SECRET, &claims));
    connection.send(&mut fleet.relays, operation);
}

fn wait_for<T>(fleet: &mut Relays<'_>, mut poll: impl FnMut(&mut Relays<'_>) -> Option<T>) -> Option<T> {
    (0..WAIT_SECONDS_MAX / 2).find_map(|round| {
        if round > 0 {
            fleet.advance(2_000);
        }
        fleet.settle();
        poll(fleet)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_succeeds_unless_its_reply_is_changed() {
        let steps = [0, 12].into_iter().chain(0..12).flat_map(|action| [action, 0, 0]);
        let found = statuses(&[0].into_iter().chain(steps).collect::<Vec<u8>>());
        assert!(found.len() == REQUESTS.len() && found.iter().all(|status| *status < 300), "{found:?}");
        let found = statuses(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 7]);
        assert!(matches!(found[..], [200..=299, 500..=599]), "{found:?}");
    }
}
