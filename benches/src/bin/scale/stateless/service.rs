//! Relays on one engine, and what they spend on an operation.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_benches::load::tokens::{API_TOKEN, AUTH, without_quotas};
use wrs_benches::load::{driver, service};

use super::crowd::{Client, Crowd, event_of, subscribe};
use crate::relay::Relay;
use crate::run::Run;
use crate::valkey::Valkey;

/// The size of each source's history. A publish is measured once it is full.
pub(crate) const HISTORY_MESSAGES: usize = 4;
/// The time for the calls that follow an operation's last frame, such as the removal of a mark.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// A multiple of the interval at which relays renew their leases.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// The namespaces. Each differs from `Plain` in one feature, except `Team`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Namespace {
    Plain,
    /// Has presence with states.
    Room,
    /// The namespace's messages go to a feed.
    Copied,
    /// The namespace's occupancy goes to a feed.
    Watched,
    /// Has presence. Its occupancy and presence go to a feed.
    Team,
}

impl Namespace {
    const ALL: [Namespace; 5] =
        [Namespace::Plain, Namespace::Room, Namespace::Copied, Namespace::Watched, Namespace::Team];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Namespace::Plain => "plain",
            Namespace::Room => "room",
            Namespace::Copied => "copied",
            Namespace::Watched => "watched",
            Namespace::Team => "team",
        }
    }

    fn settings(self) -> Value {
        json!({
            "pattern": "pub-sub",
            "shared": true,
            "history": { "size": HISTORY_MESSAGES, "ttl": "1h" },
            "timeout": "1h",
            "maxChannels": 1_000_000,
            "presence": matches!(self, Namespace::Room | Namespace::Team),
            "presenceState": self == Namespace::Room,
            "allow": [{ "channels": format!("{}:*", self.name()), "may": ["receive", "send"] }],
        })
    }
}

/// Work of the engine and the relays.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub scripts: f64,
    /// All commands but the calls of scripts, inside scripts or not.
    pub commands: f64,
    pub engine_micros: f64,
    pub relay_micros: f64,
}

impl Cost {
    pub(crate) fn minus(self, other: Cost) -> Cost {
        Cost {
            scripts: self.scripts - other.scripts,
            commands: self.commands - other.commands,
            engine_micros: self.engine_micros - other.engine_micros,
            relay_micros: self.relay_micros - other.relay_micros,
        }
    }

    pub(crate) fn per(self, count: f64) -> Cost {
        Cost {
            scripts: self.scripts / count,
            commands: self.commands / count,
            engine_micros: self.engine_micros / count,
            relay_micros: self.relay_micros / count,
        }
    }
}

pub(crate) struct Service {
    pub crowd: Crowd,
    pub relays: Relay,
    pub engine: Valkey,
    /// What a second without clients costs.
    idle: Cost,
    /// The subscriber of each feed, with its sources' namespace.
    readers: Vec<(Namespace, Client)>,
    channels_named: usize,
}

impl Service {
    pub(crate) fn start(run: &Run, program: &str, count: usize) -> io::Result<Service> {
        let engine = Valkey::start(run, program)?;
        let namespaces: Value =
            Namespace::ALL.iter().map(|namespace| (namespace.name(), namespace.settings())).collect();
        let namespaces = without_quotas(namespaces);
        let url = engine.url();
        let own = [("WRS_NAMESPACES", &*namespaces), ("WRS_ENGINE", &url), ("WRS_MAX_SUBSCRIPTIONS", "4096")];
        let relays = Relay::start_with(run, run.server(), count, false, &[&AUTH[..], &own].concat())?;
        let crowd = Crowd::new()?;
        let idle = Cost::default();
        let mut service = Service { crowd, relays, engine, idle, readers: Vec::new(), channels_named: 0 };
        service.idle = service.measure_idle_second()?;
        Ok(service)
    }

    /// Creates a feed of a namespace, and subscribes to it on the first relay.
    pub(crate) fn add_feed(&mut self, sources: Namespace, events: &[&str]) -> io::Result<Client> {
        let (name, address) = (format!("feed:{}", sources.name()), self.relays.address(0)?);
        let feed = json!({ "channels": [format!("{}:*", sources.name())], "events": events });
        let body = json!({ "pattern": "pub-sub", "durable": true, "history": { "size": 1_000_000 }, "feed": feed });
        let path = format!("/channels/{name}?auth={API_TOKEN}");
        service::call(&mut driver::connect(address)?, address, "PUT", &path, &body.to_string())?;
        let reader = self.connect(0, None)?;
        self.crowd.send(&[subscribe(reader, &name)])?;
        self.crowd.expect(1, |client, frame| client == reader && event_of(frame) == "open")?;
        self.readers.push((sources, reader));
        Ok(reader)
    }

    pub(crate) fn feed_reader(&self, sources: Namespace) -> Option<Client> {
        self.readers.iter().find(|(namespace, _)| *namespace == sources).map(|(_, reader)| *reader)
    }

    /// Connects to the relay at `relay` modulo their number.
    pub(crate) fn connect(&mut self, relay: usize, user: Option<&str>) -> io::Result<Client> {
        self.crowd.connect(self.relays.address(relay)?, user)
    }

    /// Names of channels that have not been used yet.
    pub(crate) fn new_channels(&mut self, namespace: Namespace, count: usize) -> Vec<String> {
        let first = self.channels_named;
        self.channels_named += count;
        (first..first + count).map(|number| format!("{}:{number}", namespace.name())).collect()
    }

    /// What a second cost before any client had connected.
    pub(crate) fn idle_second(&self) -> Cost {
        self.idle
    }

    pub(crate) fn measure_idle_second(&mut self) -> io::Result<Cost> {
        let (cost, elapsed) = self.spend(|_| {
            sleep(IDLE_TIME - SETTLE_TIME);
            Ok(())
        })?;
        Ok(cost.per(elapsed.as_secs_f64()))
    }

    /// The cost of each of the `count` operations that `work` does, without what idle relays spend meanwhile.
    pub(crate) fn measure(
        &mut self,
        count: usize,
        work: impl FnOnce(&mut Crowd) -> io::Result<()>,
    ) -> io::Result<Cost> {
        let (cost, elapsed) = self.spend(work)?;
        Ok(cost.minus(self.idle.per(elapsed.as_secs_f64().recip())).per(count as f64))
    }

    fn spend(&mut self, work: impl FnOnce(&mut Crowd) -> io::Result<()>) -> io::Result<(Cost, Duration)> {
        sleep(SETTLE_TIME);
        // The CPU times are read between the two requests for the counts, so they do not include these.
        let (calls_before, cpu_before, start) = (self.calls()?, self.cpu()?, Instant::now());
        work(&mut self.crowd)?;
        sleep(SETTLE_TIME);
        let (elapsed, cpu, calls) = (start.elapsed(), self.cpu()?.minus(cpu_before), self.calls()?.minus(calls_before));
        // The first request for the counts was one command.
        Ok((Cost { scripts: calls.scripts, commands: calls.commands - 1.0, ..cpu }, elapsed))
    }

    fn cpu(&self) -> io::Result<Cost> {
        let [engine_micros, relay_micros] =
            [self.engine.process().cpu()?, self.relays.cpu()?].map(|time| time.as_secs_f64() * 1e6);
        Ok(Cost { engine_micros, relay_micros, ..Cost::default() })
    }

    fn calls(&self) -> io::Result<Cost> {
        let mut cost = Cost::default();
        for (command, calls) in self.engine.command_calls()? {
            match command.as_str() {
                "eval" | "evalsha" => cost.scripts += calls as f64,
                "ping" => {}
                _ => cost.commands += calls as f64,
            }
        }
        Ok(cost)
    }
}
