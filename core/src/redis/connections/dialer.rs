//! Tries a list of servers in turn, with growing delays, until one is usable.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::bridge::{RECONNECT, redact};
use crate::redis::reports::Reports;
use crate::settings::BridgeServer;
use crate::telemetry::event::Event;

/// A server that takes longer to connect is given up for the next one, because a dead machine refuses no connection.
pub(in crate::redis) const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(in crate::redis) struct Dialer {
    servers: Vec<BridgeServer>,
    /// The index of the current or next server.
    index: usize,
    /// How often all servers have failed in a row.
    rounds: u32,
    /// The attempts that have failed since a server was last usable.
    failed_attempts: usize,
    /// The number of the attempt that is in progress or has succeeded.
    attempt: Option<u64>,
    /// When that has started, or when the next one starts.
    start: Time,
    /// The last logged failure of each URL since it was last usable.
    failures: BoxedMap<String, String>,
}

impl Dialer {
    pub(in crate::redis) fn new(servers: Vec<BridgeServer>, start: Time) -> Self {
        Dialer { servers, index: 0, rounds: 0, failed_attempts: 0, attempt: None, start, failures: BoxedMap::new() }
    }

    /// Starts an attempt if one is due.
    pub(in crate::redis) fn tick(&mut self, now: Time, last_attempt: &mut u64) {
        if self.attempt.is_none() && now >= self.start {
            *last_attempt += 1;
            self.attempt = Some(*last_attempt);
            self.start = now;
        }
    }

    /// Returns why an attempt that has not connected yet must end. Once all other servers have failed, only the host's longer timeout
    /// applies, so that a slow server can be used.
    pub(in crate::redis) fn connect_timeout(&self, now: Time) -> Option<String> {
        let is_late = self.attempt.is_some() && now.since(self.start) >= CONNECT_TIME_MAX;
        let has_alternative = self.failed_attempts + 1 < self.servers.len();
        (is_late && has_alternative).then(|| format!("no connection within {} s", CONNECT_TIME_MAX.as_secs()))
    }

    pub(in crate::redis) fn attempt(&self) -> Option<u64> {
        self.attempt
    }

    pub(in crate::redis) fn server(&self) -> Option<&BridgeServer> {
        self.servers.get(self.index)
    }

    pub(in crate::redis) fn server_count(&self) -> usize {
        self.servers.len()
    }

    pub(in crate::redis) fn host(&self) -> &str {
        self.server().map_or("", BridgeServer::host)
    }

    pub(in crate::redis) fn url(&self) -> String {
        self.server().map(|server| server.url().to_owned()).unwrap_or_default()
    }

    /// Replaces the other servers. The current one stays, as the first if the list lacks it.
    pub(in crate::redis) fn set_servers(&mut self, mut servers: Vec<BridgeServer>) {
        let index = servers.iter().position(|server| server.url() == self.url());
        if index.is_none()
            && let Some(current) = self.server()
        {
            servers.insert(0, current.clone());
        }
        self.failures.retain(|url, _| servers.iter().any(|server| server.url() == url));
        self.servers = servers;
        self.index = index.unwrap_or(0);
    }

    pub(in crate::redis) fn on_usable(&mut self) {
        self.failures.remove(&self.url());
        self.failed_attempts = 0;
    }

    /// Ends the attempt, and logs why.
    pub(in crate::redis) fn fail(&mut self, now: Time, reason: &str, was_connected: bool, reports: &mut Reports) {
        let (url, reason) = (self.url(), self.server().map(|server| redact(server, reason)).unwrap_or_default());
        if was_connected {
            reports.add(Event::EngineDisconnected { url, reason });
        } else if self.failures.insert(url.clone(), reason.clone()).as_ref() != Some(&reason) {
            reports.add(Event::EngineConnectFailed { url, reason });
        }
        if now.since(self.start) >= RECONNECT.max {
            self.rounds = 0;
        }
        self.failed_attempts += usize::from(!was_connected);
        self.try_next(now);
        // Each server gets a quick attempt before the delay grows.
        self.start = now + RECONNECT.delay(self.rounds) / u32::try_from(self.servers.len().max(1)).unwrap_or(1);
        if self.index == 0 {
            self.rounds = self.rounds.saturating_add(1);
        }
    }

    /// Ends the attempt, and continues with the next server at `start`.
    pub(in crate::redis) fn try_next(&mut self, start: Time) {
        self.attempt = None;
        self.start = start;
        self.index = (self.index + 1) % self.servers.len().max(1);
    }
}
