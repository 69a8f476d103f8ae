//! The metrics of a shard, and their Prometheus text format.
//!
//! Values are plain numbers in arrays that are indexed by enums, so counting is one addition. Each shard counts on its own, and
//! `GET /metrics` merges all of them. A label never contains text from a client, apart from the names of a limited number of queues
//! and feeds.

mod outbox;
mod queues;
mod table;
mod usage;

use std::fmt::{Display, Write};

use crate::base::boxed_map::BoxedMap;
use crate::model::pattern::Routing;

pub use outbox::{OutboxMetrics, OutboxRow, OutboxRows};
pub(crate) use queues::QueueMetrics;
pub(crate) use table::Limit;
use table::{COUNTERS, GAUGES, LIMITS, Series};
pub use table::{Counter, Gauge};
pub use usage::Usage;

/// The `Content-Type` of [`Metrics::write`]: Prometheus text exposition format 0.0.4.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The close codes that have their own series. All others share one.
const CODES: [u16; 16] =
    [1000, 1001, 1002, 1003, 1005, 1006, 1007, 1008, 1009, 1011, 1012, 1013, 4401, 4404, 4408, 4410];
/// The statuses of refused connections that have their own series. All others share one.
const REFUSED_STATUSES: [u16; 7] = [400, 401, 403, 404, 426, 429, 503];
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// The reasons whose series start at 0, so that `rate()` sees their first refusal. Any other series appears with its first one.
const COMMON_REASONS: [&str; 9] = [
    "client-limit",
    "may-not-receive",
    "may-not-send",
    "no-channel",
    "origin-not-allowed",
    "slow-reader",
    "token-expired",
    "token-invalid",
    "token-revoked",
];

/// The name, the type and the help text of each value of a feed.
const FEED_FAMILIES: [(&str, &str, &str); 3] = [
    ("wrs_feed_records_total", "counter", "Records that this node has stored in a feed."),
    ("wrs_feed_lost_total", "counter", "Messages that were evicted, deleted or too large before a feed copied them."),
    ("wrs_feed_lag_messages", "gauge", "Messages that this node has yet to copy to a feed."),
];

/// The metrics of one shard, or the sum of several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metrics {
    counters: [u64; COUNTERS.len()],
    gauges: [u64; GAUGES.len()],
    messages_in: [u64; Routing::ALL.len()],
    closed: [u64; CODES.len() + 1],
    refused: [u64; REFUSED_STATUSES.len() + 1],
    responses: [u64; STATUS_CLASSES.len()],
    limits: [u64; LIMITS.len()],
    /// Refusals and forced closes, by reason.
    reasons: BoxedMap<&'static str, u64>,
    /// By the feed's name: its records, its lost messages, and the messages that wait for it.
    feeds: BoxedMap<String, [u64; 3]>,
    /// The largest named queues. Only shard 0 of the storage leader's node has any.
    queues: Vec<QueueMetrics>,
    /// The host reports it once for all shards.
    usage: Option<Usage>,
    /// The host reports it to one shard.
    outbox: Option<OutboxMetrics>,
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics {
            counters: [0; _],
            gauges: [0; _],
            messages_in: [0; _],
            closed: [0; _],
            refused: [0; _],
            responses: [0; _],
            limits: [0; _],
            reasons: BoxedMap::new(),
            feeds: BoxedMap::new(),
            queues: Vec::new(),
            usage: None,
            outbox: None,
        }
    }
}

fn add_at(values: &mut [u64], index: usize, by: u64) {
    if let Some(value) = values.get_mut(index) {
        *value = value.wrapping_add(by);
    }
}

/// Returns the index of `code`, or the length of the list if it is not there.
fn index_of(codes: &[u16], code: u16) -> usize {
    codes.iter().position(|known| *known == code).unwrap_or(codes.len())
}

impl Metrics {
    #[inline]
    pub(crate) fn increase(&mut self, counter: Counter, by: u64) {
        add_at(&mut self.counters, counter as usize, by);
    }

    #[inline]
    pub(crate) fn set_gauge(&mut self, gauge: Gauge, value: u64) {
        if let Some(slot) = self.gauges.get_mut(gauge as usize) {
            *slot = value;
        }
    }

    pub(crate) fn set_queues(&mut self, queues: Vec<QueueMetrics>) {
        self.queues = queues;
    }

    pub(crate) fn set_outbox(&mut self, outbox: OutboxMetrics) {
        self.outbox = Some(outbox);
    }

    /// The value of a counter.
    pub fn counter(&self, counter: Counter) -> u64 {
        self.counters.get(counter as usize).copied().unwrap_or_default()
    }

    /// The value of a gauge.
    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.gauges.get(gauge as usize).copied().unwrap_or_default()
    }

    /// Counts a published message with a payload of `bytes`.
    pub fn message_in(&mut self, pattern: Routing, bytes: usize) {
        self.messages_in(pattern, 1, bytes);
    }

    /// Counts published messages. `bytes` is the total size of their payloads.
    pub fn messages_in(&mut self, pattern: Routing, messages: u64, bytes: usize) {
        add_at(&mut self.messages_in, pattern as usize, messages);
        self.increase(Counter::MessageBytesIn, bytes as u64);
    }

    /// Counts messages that were queued for clients. `bytes` is their total size, including framing.
    pub fn messages_out(&mut self, messages: u64, bytes: usize) {
        self.increase(Counter::MessagesOut, messages);
        self.increase(Counter::BytesOut, bytes as u64);
    }

    /// Counts a client that has connected.
    pub fn joined(&mut self) {
        self.increase(Counter::ClientsJoined, 1);
        self.set_gauge(Gauge::Clients, self.gauge(Gauge::Clients).saturating_add(1));
    }

    /// Counts a client that has disconnected.
    pub fn left(&mut self) {
        self.set_gauge(Gauge::Clients, self.gauge(Gauge::Clients).saturating_sub(1));
    }

    /// Counts a close code. It is 1006 if there was no close frame (RFC 6455, section 7.1.5).
    pub fn closed(&mut self, code: u16) {
        add_at(&mut self.closed, index_of(&CODES, code), 1);
    }

    /// Counts a request to connect that got this status instead of 101.
    pub fn refused(&mut self, status: u16) {
        add_at(&mut self.refused, index_of(&REFUSED_STATUSES, status), 1);
    }

    /// Counts a response.
    pub fn count_response(&mut self, status: u16) {
        add_at(&mut self.responses, usize::from(status / 100).wrapping_sub(1), 1);
    }

    /// Counts a rejection by a limit.
    pub(crate) fn count_limit(&mut self, limit: Limit) {
        add_at(&mut self.limits, limit as usize, 1);
    }

    /// Counts a refusal or a forced close.
    pub(crate) fn count_refusal(&mut self, reason: &'static str) {
        *self.reasons.entry(reason).or_default() += 1;
    }

    /// Replaces the values of all feeds: their records, their lost messages, and the messages that wait for them.
    pub(crate) fn set_feeds(&mut self, feeds: BoxedMap<String, [u64; 3]>) {
        self.feeds = feeds;
    }

    /// Adds the metrics of another shard.
    pub fn merge(&mut self, other: &Metrics) {
        let pairs: [(&mut [u64], &[u64]); 7] = [
            (&mut self.counters, &other.counters),
            (&mut self.gauges, &other.gauges),
            (&mut self.messages_in, &other.messages_in),
            (&mut self.closed, &other.closed),
            (&mut self.refused, &other.refused),
            (&mut self.responses, &other.responses),
            (&mut self.limits, &other.limits),
        ];
        for (ours, theirs) in pairs {
            for (ours, theirs) in ours.iter_mut().zip(theirs) {
                *ours = ours.wrapping_add(*theirs);
            }
        }
        for (reason, count) in &other.reasons {
            *self.reasons.entry(reason).or_default() += count;
        }
        for (feed, theirs) in &other.feeds {
            let ours = self.feeds.entry(feed.clone()).or_default();
            for (index, value) in theirs.iter().enumerate() {
                add_at(ours, index, *value);
            }
        }
        self.queues.extend_from_slice(&other.queues);
        self.usage = self.usage.or(other.usage);
        self.outbox = self.outbox.or(other.outbox);
    }

    /// Appends the metrics in the Prometheus text format ([`CONTENT_TYPE`]).
    pub fn write(&self, out: &mut String) {
        let mut text = Exposition(out);
        text.family("wrs_build_info", "gauge", "The running version of wrs.");
        text.sample("wrs_build_info", concat!("version=\"", env!("CARGO_PKG_VERSION"), "\""), 1);
        text.table(GAUGES, "gauge", &self.gauges);
        text.table(COUNTERS, "counter", &self.counters);
        let patterns = Routing::ALL.iter().map(|pattern| pattern.pattern().as_str()).zip(self.messages_in);
        text.counters("wrs_messages_received_total", "Messages received from publishers.", "pattern", patterns);
        let codes = with_other(&CODES).zip(self.closed);
        text.counters("wrs_clients_closed_total", "Client connections closed, by close code.", "code", codes);
        let statuses = with_other(&REFUSED_STATUSES).zip(self.refused);
        text.counters("wrs_clients_refused_total", "Rejected connection requests, by HTTP status.", "status", statuses);
        let classes = STATUS_CLASSES.iter().zip(self.responses);
        text.counters("wrs_http_responses_total", "HTTP responses sent.", "status", classes);
        let limits = LIMITS.iter().zip(self.limits);
        text.counters("wrs_limits_reached_total", "Times that a limit was reached.", "limit", limits);
        let unseen =
            COMMON_REASONS.iter().filter(|reason| !self.reasons.contains_key(*reason)).map(|reason| (reason, 0));
        let reasons = unseen.chain(self.reasons.iter().map(|(reason, count)| (reason, *count)));
        text.counters("wrs_refusals_total", "Refusals and forced closes, by reason.", "reason", reasons);
        for (index, (name, kind, help)) in FEED_FAMILIES.into_iter().enumerate() {
            text.family(name, kind, help);
            for (feed, values) in &self.feeds {
                text.sample(name, &format!("feed=\"{feed}\""), values.get(index).unwrap_or(&0));
            }
        }
        queues::write(&self.queues, &mut text);
        outbox::write(self.outbox, &mut text);
        if let Some(usage) = &self.usage {
            usage.write(&mut text);
        }
    }
}

/// The label values for a list of codes, and for the codes that are not in it.
fn with_other(codes: &[u16]) -> impl Iterator<Item = String> {
    codes.iter().map(u16::to_string).chain(["other".to_owned()])
}

/// Writes the text format. Help texts and labels need no escaping, which a test checks.
struct Exposition<'a>(&'a mut String);

impl Exposition<'_> {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a String cannot fail.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn sample(&mut self, name: &str, label: &str, value: impl Display) {
        let _ = match label {
            "" => writeln!(self.0, "{name} {value}"),
            label => writeln!(self.0, "{name}{{{label}}} {value}"),
        };
    }

    fn table(&mut self, rows: &[Series], kind: &str, values: &[u64]) {
        for (row, value) in rows.iter().zip(values) {
            if !row.help.is_empty() {
                self.family(row.name, kind, row.help);
            }
            self.sample(row.name, row.label, value);
        }
    }

    /// Writes one counter for each value of a label.
    fn counters(&mut self, name: &str, help: &str, label: &str, samples: impl Iterator<Item = (impl Display, u64)>) {
        self.family(name, "counter", help);
        for (text, value) in samples {
            self.sample(name, &format!("{label}=\"{text}\""), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn text(metrics: &Metrics) -> String {
        let mut out = String::new();
        metrics.write(&mut out);
        out
    }

    fn sample(metrics: &Metrics, series: &str) -> Option<u64> {
        let text = text(metrics);
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    #[test]
    fn patterns_are_listed_in_the_order_of_their_enum() {
        for (place, pattern) in Routing::ALL.iter().enumerate() {
            assert_eq!(*pattern as usize, place);
        }
    }

    #[test]
    fn recorded_values_appear_in_the_output() {
        let mut metrics = Metrics::default();
        metrics.increase(Counter::RateLimited, 3);
        metrics.message_in(Routing::PushPull, 10);
        metrics.message_in(Routing::PushPull, 5);
        metrics.messages_out(4, 100);
        metrics.joined();
        metrics.joined();
        metrics.left();
        metrics.closed(4404);
        metrics.closed(4999);
        metrics.refused(429);
        metrics.refused(418);
        metrics.count_response(204);
        metrics.count_response(7);
        metrics.count_limit(Limit::ClientMemory);
        metrics.count_limit(Limit::OpenFiles);
        metrics.set_gauge(Gauge::Channels, 9);
        for (series, expected) in [
            ("wrs_pauses_total{reason=\"message_rate\"}", 3),
            ("wrs_pauses_total{reason=\"peer_window\"}", 0),
            ("wrs_messages_received_total{pattern=\"push-pull\"}", 2),
            ("wrs_messages_received_total{pattern=\"echo\"}", 0),
            ("wrs_message_bytes_received_total", 15),
            ("wrs_messages_sent_total", 4),
            ("wrs_sent_bytes_total", 100),
            ("wrs_clients", 1),
            ("wrs_clients_joined_total", 2),
            ("wrs_clients_closed_total{code=\"4404\"}", 1),
            ("wrs_clients_closed_total{code=\"other\"}", 1),
            ("wrs_clients_refused_total{status=\"429\"}", 1),
            ("wrs_clients_refused_total{status=\"other\"}", 1),
            ("wrs_http_responses_total{status=\"2xx\"}", 1),
            ("wrs_http_responses_total{status=\"5xx\"}", 0),
            ("wrs_limits_reached_total{limit=\"ulimit -n\"}", 1),
            ("wrs_limits_reached_total{limit=\"WRS_CLIENT_MEMORY\"}", 1),
            ("wrs_channels", 9),
        ] {
            assert_eq!(sample(&metrics, series), Some(expected), "{series}");
        }
    }

    #[test]
    fn merging_adds_every_value() {
        let mut one = Metrics::default();
        one.message_in(Routing::Echo, 7);
        one.joined();
        one.count_refusal("slow-reader");
        one.closed(1000);
        one.refused(404);
        one.count_response(404);
        one.count_limit(Limit::Clients);
        let mut two = one.clone();
        two.merge(&one);
        let values = |m: &Metrics| -> Vec<u64> {
            let text = text(m);
            let samples = text.lines().filter(|l| !l.starts_with('#') && !l.starts_with("wrs_build_info"));
            samples.map(|l| l.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
        };
        let doubled: Vec<u64> = values(&one).iter().map(|n| 2 * n).collect();
        assert_eq!(values(&two), doubled);
        assert!(doubled.iter().filter(|n| **n > 0).count() >= 7);
    }

    /// The rules of the text format: each family once and in one piece, HELP then TYPE then samples; names and labels
    /// of the allowed characters; counters end in `_total`; no series twice.
    #[test]
    fn the_output_has_the_prometheus_text_format() {
        let text = text(&Usage::for_tests().into());
        assert!(text.ends_with('\n'));
        let ours = |name: &str| name.starts_with("wrs_") || name.starts_with("process_");
        let legal = |name: &str| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_') && ours(name);
        let (mut families, mut series) = (BTreeMap::new(), BTreeSet::new());
        let mut current = String::new();
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').unwrap();
                let kind = lines.next().and_then(|l| l.strip_prefix("# TYPE ")?.strip_prefix(name)).unwrap().trim();
                assert!(legal(name) && !help.is_empty() && !help.contains('\\'), "{line}");
                assert!(matches!(kind, "counter" | "gauge"), "{kind}");
                assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
                assert!(families.insert(name.to_owned(), kind).is_none(), "{name} twice");
                current = name.to_owned();
                continue;
            }
            let (name, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok() && series.insert(name.to_owned()), "{line}");
            let (family, labels) = name.split_once('{').map_or((name, None), |(f, l)| (f, Some(l)));
            assert_eq!(family, current, "{line}");
            if let Some(labels) = labels {
                let (label, value) = labels.strip_suffix("\"}").unwrap().split_once("=\"").unwrap();
                assert!(label.bytes().all(|b| b.is_ascii_lowercase()) && !value.contains(['"', '\\']), "{line}");
            }
        }
        assert!(series.len() > 60);
    }
}
