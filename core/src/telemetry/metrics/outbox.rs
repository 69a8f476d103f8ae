//! What the host reports of the outbox, which it forwards.

use std::time::Duration;

use super::Exposition;

/// The state of the outbox, as the host last saw it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OutboxMetrics {
    /// Whether the node can use the outbox.
    pub is_connected: bool,
    /// Whether this node is the one that forwards it.
    pub is_forwarding: bool,
    /// Whether this node leaves the table alone, because its installation does not own it.
    pub is_foreign: bool,
    /// Whether rows wait, and no server has the lease.
    pub is_stranded: bool,
    /// The rows that have yet to be published.
    pub backlog: u64,
    /// Those of them whose channel or group accepts nothing for now.
    pub waiting: u64,
    /// The age of the backlog's oldest row.
    pub oldest: Duration,
    /// The rows that were refused for good.
    pub refused: u64,
    /// The rows that this node has published since its start.
    pub published: u64,
}

/// The rows that stay in the outbox.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OutboxRows {
    /// Whether a row has not been tried yet.
    pub is_pending: bool,
    /// What the host has last reported.
    pub metrics: OutboxMetrics,
    /// Some refused rows, and the first waiting row of some channels and groups.
    pub rows: Vec<OutboxRow>,
}

/// A row that was refused or waits.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OutboxRow {
    /// Its column `id`.
    pub id: i64,
    /// Its column `key`.
    pub key: String,
    /// Its channel.
    pub channel: String,
    /// The group that it waits for.
    pub group: Option<String>,
    /// Whether it is a command that waits.
    pub is_command: bool,
    /// Why it was refused.
    pub error: Option<String>,
    /// The time since its insert.
    pub age: Duration,
}

/// The name, the type, the help text and the value of a metric.
type Family = (&'static str, &'static str, &'static str, fn(OutboxMetrics) -> u64);

#[rustfmt::skip]
const FAMILIES: [Family; 9] = [
    ("wrs_outbox_connected", "gauge", "1 while the node can use the outbox (WRS_OUTBOX).", |outbox| outbox.is_connected.into()),
    ("wrs_outbox_forwarding", "gauge", "1 on the node that forwards the outbox.", |outbox| outbox.is_forwarding.into()),
    ("wrs_outbox_foreign", "gauge", "1 while the node leaves the outbox alone, because it is not the owner.", |outbox| outbox.is_foreign.into()),
    ("wrs_outbox_stranded", "gauge", "1 while rows wait in the outbox and no server forwards them.", |outbox| outbox.is_stranded.into()),
    ("wrs_outbox_backlog_rows", "gauge", "Rows of the outbox that have yet to be published.", |outbox| outbox.backlog),
    ("wrs_outbox_waiting_rows", "gauge", "Rows of the backlog that wait for their channel or group.", |outbox| outbox.waiting),
    ("wrs_outbox_oldest_seconds", "gauge", "The age of the oldest row of the backlog.", |outbox| outbox.oldest.as_secs()),
    ("wrs_outbox_refused_rows", "gauge", "Rows that stay in the outbox with an error.", |outbox| outbox.refused),
    ("wrs_outbox_published_total", "counter", "Rows of the outbox that this node has published.", |outbox| outbox.published),
];

/// A node without an outbox has no samples.
pub(super) fn write(outbox: Option<OutboxMetrics>, text: &mut Exposition) {
    for (name, kind, help, value) in FAMILIES {
        text.family(name, kind, help);
        if let Some(outbox) = outbox {
            text.sample(name, "", value(outbox));
        }
    }
}
