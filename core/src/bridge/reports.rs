//! The metrics and log events of the bridge to NATS or Redis (the *broker*). Both are rate-limited.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::throttle::Unlogged;
use crate::base::time::Time;
use crate::peer_message::bridge::LinkMetrics;
use crate::settings::BridgeServer;
use crate::telemetry::event::{Event, LogEvent};

const METRICS_INTERVAL: Duration = Duration::from_millis(100);
/// The most characters of a server's or a client library's error in the log.
const REASON_CHARS_MAX: usize = 300;

/// Why a message was dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DropReason {
    QueueFull,
    /// The message was being written when the connection ended, or the broker has refused it.
    NotSent,
    TooLarge,
    Malformed,
    Overloaded,
}

impl DropReason {
    fn as_str(self) -> &'static str {
        match self {
            DropReason::QueueFull => "queue-full",
            DropReason::NotSent => "not-sent",
            DropReason::TooLarge => "too-large",
            DropReason::Malformed => "malformed",
            DropReason::Overloaded => "overloaded",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Reports {
    metrics: LinkMetrics,
    reported_as_connected: bool,
    next_metrics: Time,
    drops: BTreeMap<DropReason, Unlogged<ChannelName>>,
    errors: Unlogged<String>,
    /// The last logged failure of each URL since the last connection.
    failures: BoxedMap<String, String>,
    events: Vec<LogEvent>,
}

/// Sanitizes an error for the log. A Redis server without `HELLO` repeats the command's arguments, which include the password.
pub(crate) fn redact(server: &BridgeServer, reason: &str) -> String {
    let password = server.password().map(|password| String::from_utf8_lossy(password.expose()));
    let reason = reason.split(", with args beginning with").next().unwrap_or(reason);
    let reason = password.map_or_else(|| reason.to_owned(), |password| reason.replace(&*password, "***"));
    reason.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Reports {
    pub(super) fn count_sent(&mut self, messages: u64) {
        self.metrics.sent += messages;
    }

    pub(super) fn count_received(&mut self) {
        self.metrics.received += 1;
    }

    pub(super) fn count_dropped(&mut self, reason: DropReason, channel: &ChannelName, messages: u64) {
        if messages > 0 {
            self.metrics.dropped += messages;
            self.drops.entry(reason).or_default().add(channel.clone(), messages);
        }
    }

    pub(super) fn connected(&mut self, server: &BridgeServer) {
        self.metrics.is_connected = true;
        self.failures.clear();
        self.events.push(LogEvent(Event::BridgeConnected { url: server.url().to_owned() }));
    }

    /// Records the end of a connection or a failed attempt. A failure is logged again only if its reason changes.
    pub(super) fn disconnected(&mut self, server: &BridgeServer, reason: &str) {
        let (url, reason) = (server.url().to_owned(), redact(server, reason));
        if std::mem::take(&mut self.metrics.is_connected) {
            self.events.push(LogEvent(Event::BridgeDisconnected { url, reason }));
        } else if self.failures.insert(url.clone(), reason.clone()).as_ref() != Some(&reason) {
            self.events.push(LogEvent(Event::BridgeConnectFailed { url, reason }));
        }
    }

    pub(super) fn error(&mut self, server: &BridgeServer, reason: &str) {
        self.errors.add(redact(server, reason), 1);
    }

    /// Returns the counts since the last report if a report is due, or at once if the connection state has changed.
    pub(super) fn take_metrics(&mut self, now: Time) -> Option<LinkMetrics> {
        let is_connected = self.metrics.is_connected;
        let unchanged = LinkMetrics { is_connected, ..LinkMetrics::default() };
        if is_connected == self.reported_as_connected && (self.metrics == unchanged || now < self.next_metrics) {
            return None;
        }
        self.reported_as_connected = is_connected;
        self.next_metrics = now + METRICS_INTERVAL;
        Some(std::mem::replace(&mut self.metrics, unchanged))
    }

    pub(super) fn take_log(&mut self, now: Time) -> Vec<LogEvent> {
        for (reason, unlogged) in &mut self.drops {
            if let Some((channel, count)) = unlogged.take_due(now) {
                let (reason, channel) = (reason.as_str(), channel.to_string());
                self.events.push(LogEvent(Event::BridgeDropped { reason, count, channel }));
            }
        }
        if let Some((reason, times)) = self.errors.take_due(now) {
            self.events.push(LogEvent(Event::BridgeError { reason, times }));
        }
        std::mem::take(&mut self.events)
    }
}
