//! A wildcard subscriber that follows the manual's rules for a mirror, and checks everything that it receives.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::publishers::{AUTH, Position, Publishers};
use crate::sim::MILLI;
use crate::sim::cluster::durable::connection::{Connection, SocketEvent, Target};
use crate::sim::cluster::durable::context::{Context, text};

const RECONNECT_DELAY: u64 = 200 * MILLI;

/// What one connection has received.
#[derive(Default)]
struct Session {
    opened_at: Option<u64>,
    messages: BTreeSet<String>,
    last_gap_at: Option<u64>,
    removed_at: BTreeMap<String, u64>,
    /// The last offset of each log, and the logs of removed channels.
    offsets: BTreeMap<(String, String), u64>,
    removed_logs: BTreeSet<(String, String)>,
    /// The last message of each sequence.
    sequences: BTreeMap<String, u64>,
    is_synced: bool,
}

pub(super) struct Mirror {
    pub(super) namespace: &'static str,
    has_snapshots: bool,
    is_slow: bool,
    connection: Option<Connection>,
    reconnects_at: u64,
    session: Session,
    values: BTreeMap<String, Position>,
    stale: BTreeSet<String>,
    pub(super) gaps: u64,
    pub(super) removals: u64,
}

impl Mirror {
    pub(super) fn new(namespace: &'static str, has_snapshots: bool, is_slow: bool) -> Self {
        let (connection, reconnects_at, session, values, stale, gaps, removals) = Default::default();
        Mirror { namespace, has_snapshots, is_slow, connection, reconnects_at, session, values, stale, gaps, removals }
    }

    /// Uses a pattern that no other subscriber has if `is_new` is set, so that the nodes have to learn it.
    pub(super) fn connect(&mut self, cx: &mut Context, target: Target, is_new: bool) {
        let since = if self.has_snapshots { "-1" } else { "now" };
        let rest = if is_new { "*:*" } else { "*" };
        let path = format!("/connect?channels={}:{rest}&since={since}&{AUTH}", self.namespace);
        self.close(cx);
        self.connection = Some(match self.is_slow {
            true => Connection::slow_websocket(&mut cx.world, target, &path),
            false => Connection::websocket(&mut cx.world, target, &path, ""),
        });
    }

    pub(super) fn close(&mut self, cx: &mut Context) {
        if let Some(mut connection) = self.connection.take() {
            connection.close(&mut cx.world);
        }
        self.session = Session::default();
        self.reconnects_at = cx.now() + RECONNECT_DELAY;
    }

    pub(super) fn is_open(&self) -> bool {
        self.session.opened_at.is_some()
    }

    pub(super) fn poll(&mut self, cx: &mut Context, publishers: &mut Publishers) -> Result<(), String> {
        if self.connection.is_none() && cx.now() >= self.reconnects_at {
            let target = cx.target();
            self.connect(cx, target, false);
        }
        while let Some(connection) = &mut self.connection
            && let Some(event) = connection.next_event(&mut cx.world)?
        {
            let SocketEvent::Text(frame) = event else {
                self.close(cx);
                break;
            };
            let frame: Value = serde_json::from_str(&frame).map_err(|_| format!("{frame} is not JSON"))?;
            self.on_frame(cx, publishers, &frame).map_err(|reason| format!("{}: {reason}", self.describe()))?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        format!("{}:* (snapshots: {}, slow: {})", self.namespace, self.has_snapshots, self.is_slow)
    }

    fn on_frame(&mut self, cx: &mut Context, publishers: &mut Publishers, frame: &Value) -> Result<(), String> {
        let name = text(&frame["channel"]);
        let session = &mut self.session;
        match frame["event"].as_str() {
            Some("hello" | "beat") => {}
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
            Some("error") if frame["status"] == 503 => self.close(cx),
            Some("open") => {
                session.opened_at = Some(cx.now());
                self.stale = self.values.keys().cloned().collect();
            }
            _ if session.opened_at.is_none() => return Err(format!("{frame} arrives before open")),
            // Permitted by docs/wildcards.md#order-and-delivery: a gap after a change of the nodes or the storage leader, and
            // under overload.
            Some("gap") => {
                session.last_gap_at = Some(cx.now());
                session.is_synced = false;
                self.gaps += 1;
                self.stale = self.values.keys().cloned().collect();
            }
            Some("synced") => {
                ensure!(self.has_snapshots && !session.is_synced && frame["truncated"] == false, "unexpected {frame}");
                session.is_synced = true;
                self.values.retain(|name, _| !self.stale.contains(name));
                let subscribed_at = self.connection.as_ref().map_or(0, Connection::opened_at);
                publishers.check_snapshot(self.namespace, subscribed_at, &self.values)?;
            }
            Some("removed") => {
                ensure!(
                    publishers.may_be_removed(&name, cx.now()),
                    "{name} was neither deleted nor idle for its timeout"
                );
                session.removed_logs.extend(session.offsets.keys().filter(|(channel, _)| *channel == name).cloned());
                self.values.remove(&name);
                session.removed_at.insert(name, cx.now());
                self.removals += 1;
            }
            None => self.on_message(publishers, name, frame)?,
            Some(_) => return Err(format!("unexpected {frame}")),
        }
        Ok(())
    }

    fn on_message(&mut self, publishers: &mut Publishers, name: String, frame: &Value) -> Result<(), String> {
        let message = text(&frame["data"]).trim_end().to_owned();
        let session = &mut self.session;
        ensure!(name.starts_with(self.namespace) && frame["match"].is_string(), "{frame} does not match");
        let is_new = session.messages.insert(message.clone());
        // Permitted by docs/spec/channels.md#snapshots: a snapshot can repeat the last message of a channel.
        ensure!(is_new || self.has_snapshots && !session.is_synced, "{message} arrives twice");
        if let Some((sequence, number)) = message.split_once('#') {
            let number = number.parse().map_err(|_| format!("no client published {message}"))?;
            let last = session.sequences.insert(sequence.to_owned(), number);
            ensure!(last < Some(number), "{message} arrives after number {last:?}");
        }
        let Some(position) = Position::parse(&frame["cursor"]) else { return Ok(()) };
        publishers.record(&name, &position, &message)?;
        let log = (name.clone(), position.log.clone());
        ensure!(!session.removed_logs.contains(&log), "{frame} arrives after its channel was removed");
        let last = session.offsets.insert(log, position.offset);
        ensure!(last <= Some(position.offset), "the cursor of {frame} goes back from {last:?}");
        self.stale.remove(&name);
        self.values.insert(name, position);
        Ok(())
    }

    /// Invariant: every message that was published after `open` has arrived, unless a gap or the removal of its channel has
    /// followed.
    pub(super) fn check_delivery(&self, publishers: &Publishers) -> Result<(), String> {
        let (session, description) = (&self.session, self.describe());
        let opened_at = session.opened_at.ok_or_else(|| format!("{description} is not open"))?;
        let refused = publishers.refused().iter().find(|message| session.messages.contains(*message));
        ensure!(refused.is_none(), "{description} has {refused:?}, which got 503");
        for sent in publishers.confirmed(self.namespace).filter(|sent| sent.at >= opened_at) {
            let (removed_at, deletion) =
                (session.removed_at.get(&sent.name).copied(), publishers.concurrent_deletion(sent));
            // A subscriber that opens during a deletion may never have known the channel.
            let is_removed = removed_at >= Some(sent.at)
                || deletion.is_some_and(|start| removed_at.max(Some(opened_at)) >= Some(start));
            // Permitted by docs/wildcards.md#order-and-delivery: a message is lost before a gap or a removal, or in a race with
            // its channel's deletion.
            let is_present =
                session.messages.contains(&sent.message) || session.last_gap_at >= Some(sent.at) || is_removed;
            ensure!(is_present, "{description} has neither {} of {} nor a gap", sent.message, sent.name);
        }
        Ok(())
    }

    /// Invariant: a mirror with snapshots is synced, and has exactly the `latest` cursors of the histories.
    pub(super) fn check_values(&self, latest: &BTreeMap<String, Position>) -> Result<(), String> {
        let (description, mut expected) = (self.describe(), latest.clone());
        expected.retain(|name, _| name.starts_with(self.namespace));
        ensure!(!self.has_snapshots || self.session.is_synced, "{description} is not synced");
        ensure!(
            !self.has_snapshots || self.values == expected,
            "{description} has {:?} instead of {expected:?}",
            self.values
        );
        Ok(())
    }
}
