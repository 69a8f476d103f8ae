//! What all clients share: the relays, a load balancer, and what the current failure excuses.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::kit::jwt;
use crate::kit::node::START;
use crate::sim::random::Random;
use crate::sim::shared::connection::{API_TOKEN, Connection, SECRET};
use crate::sim::shared::redis::Engine;
use crate::sim::shared::relay::{Fleet, Relay};

/// All times are in milliseconds.
pub(crate) const STEP: u64 = 100;
/// How long a change may take to reach everybody without a failure. Some packets take a step.
pub(crate) const LAG: u64 = 1_500;
/// Another node continues this long after a relay has stopped.
pub(crate) const HANDOVER: u64 = 2_000;
/// Webhooks pause for at most this long when a relay starts.
pub(crate) const TAKEOVER: u64 = 3_000;
/// The end of a failure that still lasts.
pub(crate) const OPEN: u64 = u64::MAX / 2;

pub(crate) type Check = Result<(), String>;

/// Fails a check unless a condition holds.
macro_rules! ensure {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err(format!($($why)+));
        }
    };
}
pub(super) use ensure;

/// Until when the current failure may hold things up.
#[derive(Clone, Copy, Default)]
pub(crate) struct Due {
    /// Subscriptions, joins and states. Requests may fail until then.
    pub arrivals: u64,
    pub departures: u64,
    /// Feed messages and webhooks.
    pub deliveries: u64,
}

impl Due {
    pub(crate) fn all(time: u64) -> Self {
        Due { arrivals: time, departures: time, deliveries: time }
    }

    pub(crate) fn last(self) -> u64 {
        self.arrivals.max(self.departures).max(self.deliveries)
    }
}

pub(crate) struct Stage {
    pub fleet: Fleet<Engine>,
    pub random: Random,
    /// The relays that get new connections.
    pub serving: Vec<usize>,
    /// The relays that are stalled or cut off from the engine, and since when.
    pub isolated: BTreeMap<usize, u64>,
    /// The relay that the current failure has isolated, also after its return.
    pub last_isolated: Option<usize>,
    /// The relays that were stopped or killed, each with the time until which its users may be shown.
    pub removed: BTreeMap<usize, u64>,
    /// When each relay has started.
    pub started: BTreeMap<usize, u64>,
    pub due: Due,
    /// When the current failure has started.
    pub failed_at: u64,
    /// Whether failures overlap. Then only order, rechecks and the final state are promised.
    pub is_storm: bool,
    /// Whether the current failure is a full engine, during which reads and subscribers continue.
    pub is_only_full: bool,
    /// When a primary was last replaced, lost its data, or took over a slot.
    pub reset_at: Option<u64>,
    /// When a primary last got a new replication id without any of that.
    pub backed_up_at: Option<u64>,
    /// When the engine last lost data.
    pub lost_at: Option<u64>,
    /// The primary that was last reset, unless that failure can have hit several.
    pub only_reset_primary: Option<usize>,
    /// Whether a primary has lost its data while a slot was moving, and so perhaps only some keys of that slot.
    pub has_partial_loss: bool,
    /// How often each thing of interest has happened.
    pub counts: BTreeMap<&'static str, usize>,
}

impl Stage {
    pub(crate) fn now(&self) -> u64 {
        self.fleet.now()
    }

    /// The engine's time at a time of the simulation.
    pub(crate) fn unix_time_of(&self, time: u64) -> u64 {
        START * 1_000 + time
    }

    pub(crate) fn relays(&mut self) -> &mut [Relay] {
        &mut self.fleet.relays
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Whether something that happens every `millis` on average happens in this step.
    pub(crate) fn every(&mut self, millis: u64) -> bool {
        self.random.below(millis) < STEP
    }

    pub(crate) fn pick_relay(&mut self) -> usize {
        *self.random.pick(&self.serving).unwrap()
    }

    pub(crate) fn is_isolated(&self, relay: usize) -> bool {
        self.isolated.contains_key(&relay)
    }

    /// Whether a relay may refuse requests now.
    pub(crate) fn may_refuse(&self, relay: usize) -> bool {
        // Permitted by docs/shared.md#after-a-failure: errors while a relay or the engine is unavailable.
        self.now() <= self.due.arrivals && !self.is_only_full || !self.serving.contains(&relay)
    }

    /// Whether the current failure has reset a part of the engine.
    pub(crate) fn has_reset(&self) -> bool {
        self.reset_at.is_some_and(|at| at >= self.failed_at)
    }

    /// Whether the current failure has made the relays write some of their rows of presence and occupancy again.
    pub(crate) fn has_reset_rows(&self) -> bool {
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: presence and occupancy are rebuilt after a failover or a backup.
        self.has_reset() || self.backed_up_at.is_some_and(|at| at >= self.failed_at)
    }

    /// Whether a consumer that got a message at this time may get it again, because the failure can have undone its progress. If only
    /// some keys of a slot were lost, a history can have survived its positions.
    pub(crate) fn may_repeat(&self, received: u64) -> bool {
        // Permitted by docs/feeds.md#messages: delivery is at least once, and a failure can repeat messages.
        received + LAG >= self.failed_at || self.has_partial_loss
    }

    /// Whether the engine may have lost what was sent at this time.
    pub(crate) fn may_have_lost(&self, sent: u64) -> bool {
        // Permitted by docs/shared.md#after-a-failure: a failover or a restart of the engine can lose confirmed messages.
        self.lost_at.is_some_and(|at| sent <= at)
    }

    /// False for a relay that may have started before the others have written back the definitions that the engine has lost.
    pub(crate) fn knew_feed(&self, relay: usize, sent: u64) -> bool {
        let is_new = self.started[&relay] >= self.failed_at;
        !(is_new && self.lost_at.is_some_and(|at| at >= self.failed_at) && sent <= self.due.last())
    }

    /// Whether something that was caused at `time` must have arrived, if the failure excuses it until `due`.
    pub(crate) fn is_overdue(&self, time: u64, due: u64) -> bool {
        self.now() > due.max(time + LAG)
    }

    /// Connects with the API token.
    pub(crate) fn connect(&mut self) -> Connection {
        let relay = self.pick_relay();
        Connection::connect(self.relays(), relay)
    }

    /// If `rights` is null, the backend is asked.
    pub(crate) fn connect_user(&mut self, user: &str, rights: Value) -> Connection {
        let token = jwt::sign(SECRET, &json!({"sub": user, "iat": START, "exp": START + 86_400, "wrs": rights}));
        let relay = self.pick_relay();
        Connection::connect_with(self.relays(), relay, &token)
    }

    /// Whether a connection has ended. Only a relay that stops or is killed may end one.
    pub(crate) fn has_ended(&self, connection: &Connection) -> Result<bool, String> {
        let Some(why) = connection.end(&self.fleet.relays) else { return Ok(false) };
        ensure!(
            self.removed.contains_key(&connection.relay),
            "relay {} has ended a connection: {why}",
            connection.relay
        );
        Ok(true)
    }

    /// Sends a request with the API token to any relay.
    pub(crate) fn request(&mut self, target: &str, body: &str) -> Request {
        let relay = self.pick_relay();
        let connection = Connection::request(self.relays(), relay, target, API_TOKEN, body);
        Request { connection, target: target.to_owned(), sent: self.now(), waits_since: self.now() }
    }
}

pub(crate) struct Request {
    connection: Connection,
    target: String,
    pub sent: u64,
    /// When it was sent, or when its relay was last isolated.
    waits_since: u64,
}

impl Request {
    /// The time after which a relay responds with 503 or 504.
    pub(crate) const TIMEOUT: u64 = 10_000;

    /// Returns the status and the body once they have arrived, or the status 0 if the relay has gone.
    pub(crate) fn poll(&mut self, stage: &mut Stage) -> Result<Option<(u16, Value)>, String> {
        let (relay, target) = (self.connection.relay, &self.target);
        let Some(response) = self.connection.response(stage.relays()) else {
            // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: the users of a stalled relay stay connected, and wait.
            if stage.is_isolated(relay) {
                self.waits_since = stage.now();
            }
            let is_late = stage.now() > self.waits_since + Request::TIMEOUT + LAG;
            ensure!(!is_late, "{target} has no response from relay {relay}");
            return Ok(stage.has_ended(&self.connection)?.then_some((0, Value::Null)));
        };
        let (status, body) = (response.status, serde_json::from_slice(&response.body).unwrap_or_default());
        // Permitted by docs/spec/relays.md#requests-reach-every-relay: a request can fail while a relay or the engine does not respond.
        let is_excused = stage.may_refuse(relay) || self.sent <= stage.due.last();
        ensure!(status < 500 || status >= 503 && is_excused, "{target} gets {status} from relay {relay}: {body}");
        Ok(Some((status, body)))
    }
}
