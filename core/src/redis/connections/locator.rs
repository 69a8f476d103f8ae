//! Asks Sentinels, or the nodes of a Redis Cluster, where the primaries are. It also finds out that an engine has neither.

use std::time::Duration;

use super::dialer::Dialer;
use super::slots::{Address, SlotMap};
use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::redis::reports::Reports;
use crate::redis::wire::scripts::{Call, Reply};
use crate::settings::{BridgeServer, BridgeSettings};
use crate::telemetry::event::Event;

const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// A server that takes longer to reply is given up for the next.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum State {
    Disconnected,
    Connected,
    /// The next query is due at this time.
    Idle(Time),
    /// A query was sent at this time.
    Waiting(Time),
}

#[derive(Debug)]
pub(in crate::redis) struct Locator {
    /// The name under which Sentinels know the primary.
    sentinel: Option<String>,
    dialer: Dialer,
    state: State,
    /// A cluster's node that is replaced by a plain server must not be taken for the only primary.
    is_cluster: bool,
    /// By its URL, the primary that each Sentinel has last named since the relay chose its primary.
    named: BoxedMap<String, SlotMap>,
}

impl Locator {
    pub(in crate::redis) fn new(settings: &BridgeSettings, start: Time) -> Self {
        let (sentinel, dialer) = (settings.sentinel().map(String::from), Dialer::new(settings.locators(), start));
        Locator { sentinel, dialer, state: State::Disconnected, is_cluster: false, named: BoxedMap::new() }
    }

    pub(in crate::redis) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub(in crate::redis) fn is_cluster(&self) -> bool {
        self.is_cluster
    }

    pub(in crate::redis) fn has_sentinels(&self) -> bool {
        self.sentinel.is_some()
    }

    /// The primaries of a cluster are asked too, because the configured nodes may have left it.
    pub(in crate::redis) fn set_servers(&mut self, servers: Vec<BridgeServer>) {
        self.dialer.set_servers(servers);
    }

    /// While `is_outage`, each query goes to the next server, because the current one may be cut off and know nothing.
    pub(in crate::redis) fn tick(&mut self, now: Time, is_outage: bool, last_attempt: &mut u64, reports: &mut Reports) {
        match self.state {
            State::Disconnected => {
                if let Some(reason) = self.dialer.connect_timeout(now) {
                    self.fail(now, &reason, reports);
                }
            }
            State::Waiting(since) if now.since(since) >= SILENCE_MAX => {
                self.fail(now, &format!("no reply within {} s", SILENCE_MAX.as_secs()), reports)
            }
            State::Idle(due) if is_outage && now >= due => {
                self.state = State::Disconnected;
                self.dialer.try_next(now);
            }
            _ => {}
        }
        self.dialer.tick(now, last_attempt);
    }

    pub(in crate::redis) fn on_connected(&mut self) {
        self.state = State::Connected;
    }

    pub(in crate::redis) fn fail(&mut self, now: Time, reason: &str, reports: &mut Reports) {
        self.state = State::Disconnected;
        self.dialer.fail(now, reason, false, reports);
    }

    pub(in crate::redis) fn take_call(&mut self, now: Time) -> Option<Call> {
        match self.state {
            State::Connected => {}
            State::Idle(due) if now >= due => {}
            _ => return None,
        }
        self.state = State::Waiting(now);
        Some(match &self.sentinel {
            Some(name) => Call::of(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]),
            None => Call::of(&["CLUSTER", "SLOTS"]),
        })
    }

    /// Returns the primaries to use. `connected` has the current ones, unless any is unavailable.
    pub(in crate::redis) fn on_reply(
        &mut self,
        now: Time,
        reply: &Reply,
        connected: Option<&SlotMap>,
        reports: &mut Reports,
    ) -> Option<SlotMap> {
        let is_plain = !self.is_cluster && (reply.has_code("ERR") || reply.has_code("NOPERM"));
        let found = match (&self.sentinel, reply) {
            (None, _) if is_plain => Ok(SlotMap::single(Address::Configured)),
            (_, Reply::Error(error)) => Err(error.clone()),
            (None, _) => SlotMap::decode(reply, self.dialer.host()).ok_or("the cluster has no slots".to_owned()),
            (Some(name), _) => Address::decode(reply, self.dialer.host())
                .map(SlotMap::single)
                .ok_or_else(|| format!("the Sentinel knows no primary named {name}")),
        };
        let map = found.map_err(|reason| self.fail(now, &reason, reports)).ok()?;
        self.dialer.on_usable();
        if self.has_sentinels() && !self.believes_sentinel(&map, connected, reports) {
            self.state = State::Disconnected;
            self.dialer.try_next(now + QUERY_INTERVAL);
            return None;
        }
        self.state = State::Idle(now + QUERY_INTERVAL);
        self.is_cluster = self.sentinel.is_none() && !is_plain;
        Some(map)
    }

    /// A Sentinel on the wrong side of a partition names a deposed primary. A connected primary is therefore left only if a Sentinel
    /// that has named it now names another, or if most Sentinels do.
    fn believes_sentinel(&mut self, named: &SlotMap, connected: Option<&SlotMap>, reports: &mut Reports) -> bool {
        let url = self.dialer.url();
        let previous = self.named.insert(url.clone(), named.clone());
        let Some(current) = connected else {
            self.named.retain(|other, _| *other == url);
            return true;
        };
        if named == current {
            return true;
        }
        let votes = self.named.values().filter(|other| *other == named).count();
        let is_believed = previous.as_ref() == Some(current) || 2 * votes > self.dialer.server_count();
        if is_believed {
            self.named.retain(|other, _| *other == url);
        } else if previous.as_ref() != Some(named)
            && let Some(Address::Announced(host, port)) = named.owner(0)
        {
            reports.add(Event::EngineSentinelDisregarded { url, primary: format!("{host}:{port}") });
        }
        is_believed
    }
}
