//! The link's log events.

use crate::base::throttle::Unlogged;
use crate::base::time::Time;
use crate::bridge::redact;
use crate::settings::{BridgeServer, BridgeSettings};
use crate::telemetry::event::{Event, LogEvent};

#[derive(Debug)]
pub(super) struct Reports {
    /// The configured servers, whose passwords are removed from errors.
    servers: Vec<BridgeServer>,
    errors: Unlogged<String>,
    events: Vec<LogEvent>,
}

impl Reports {
    pub(super) fn new(settings: &BridgeSettings) -> Self {
        let servers = [settings.servers(), &settings.locators()].concat();
        Reports { servers, errors: Unlogged::default(), events: Vec::new() }
    }

    pub(super) fn add(&mut self, event: Event) {
        self.events.push(LogEvent(event));
    }

    /// Errors are summed up, so that an engine which refuses every call does not flood the log.
    pub(super) fn add_error(&mut self, reason: &str) {
        self.errors.add(self.redact(reason), 1);
    }

    /// Removes the servers' passwords from an error of the engine.
    pub(super) fn redact(&self, reason: &str) -> String {
        self.servers.iter().fold(reason.to_owned(), |reason, server| redact(server, &reason))
    }

    pub(super) fn take(&mut self, now: Time) -> Vec<LogEvent> {
        let error = self.errors.take_due(now).map(|(reason, times)| LogEvent(Event::EngineError { reason, times }));
        self.events.extend(error);
        std::mem::take(&mut self.events)
    }
}
