//! The publishers of a wildcard run, with their receipts and deletions.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::sim::SECOND;
use crate::sim::cluster::durable::connection::{Connection, Target};
use crate::sim::cluster::durable::context::Context;

pub(super) const AUTH: &str = "auth=0123456789abcdef0123456789abcdef";
/// The channels of each namespace, of which the first few are deleted now and then.
pub(super) const CHANNELS: u64 = 6;
const DELETED_CHANNELS: u64 = 2;
/// The timeout in the namespace `brief`, whose channels get one message each.
pub(super) const BRIEF_TIMEOUT: u64 = 3 * SECOND;

pub(super) fn channel(namespace: &str, number: u64) -> String {
    format!("{namespace}:{number}:value")
}

/// A parsed cursor.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position {
    pub(super) log: String,
    pub(super) offset: u64,
}

impl Position {
    pub(super) fn parse(cursor: &Value) -> Option<Self> {
        let (log, offset) = cursor.as_str()?.split_once('-')?;
        Some(Position { log: log.to_owned(), offset: offset.parse().ok()? })
    }
}

/// One publish.
pub(super) struct Sent {
    pub(super) name: String,
    pub(super) message: String,
    pub(super) at: u64,
    /// When its receipt arrived, and the cursor in that.
    receipt: Option<(u64, Position)>,
}

/// A backend that publishes to one node, each message after the previous receipt.
struct Sequence {
    name: String,
    label: String,
    next: u64,
    targets: Vec<Target>,
}

/// One request to delete a channel.
struct Deletion {
    name: String,
    connection: Connection,
    is_complete: bool,
    /// When every shard was known to have applied it, if it took effect. A 504 does not show that.
    ended_at: Option<u64>,
}

#[derive(Default)]
pub(super) struct Publishers {
    pending: Vec<(Connection, Sent, Option<Sequence>)>,
    deletions: Vec<Deletion>,
    confirmed: Vec<Sent>,
    /// The messages that got 503.
    refused: Vec<String>,
    /// When each channel's first message was sent.
    first_sent: BTreeMap<String, u64>,
    /// The message at each cursor, from any receipt or delivery.
    stored: BTreeMap<(String, Position), String>,
    /// The channels and logs that a snapshot did not have.
    omitted: BTreeSet<(String, String)>,
    last: u64,
}

impl Publishers {
    fn send(&mut self, cx: &mut Context, target: Target, name: String, message: String, rest: Option<Sequence>) {
        // The padding fills the send buffer of a slow subscriber.
        let line = format!("POST /channels/{name}/messages?{AUTH}");
        let body = format!("{message:400}");
        let connection = Connection::request(&mut cx.world, target, &line, "", &body);
        self.first_sent.entry(name.clone()).or_insert(cx.now());
        self.pending.push((connection, Sent { name, message, at: cx.now(), receipt: None }, rest));
    }

    pub(super) fn publish(&mut self, cx: &mut Context, target: Target, name: String) {
        self.last += 1;
        self.send(cx, target, name, format!("message-{}", self.last), None);
    }

    pub(super) fn delete_any(&mut self, cx: &mut Context) -> String {
        let name = channel(cx.pick(&["memory", "disk"]), cx.below(DELETED_CHANNELS));
        let connection = cx.request(&format!("DELETE /channels/{name}?{AUTH}"), "", "");
        self.deletions.push(Deletion { name: name.clone(), connection, is_complete: false, ended_at: None });
        name
    }

    /// Publishes one message at each of the targets, which are on one node.
    pub(super) fn start_sequence(&mut self, cx: &mut Context, name: String, targets: Vec<Target>) {
        self.last += 1;
        self.continue_sequence(cx, Sequence { name, label: format!("sequence-{}", self.last), next: 0, targets });
    }

    fn continue_sequence(&mut self, cx: &mut Context, mut sequence: Sequence) {
        if let Some(target) = sequence.targets.pop() {
            let name = sequence.name.clone();
            let message = format!("{}#{}", sequence.label, sequence.next);
            self.send(cx, target, name, message, Some(Sequence { next: sequence.next + 1, ..sequence }));
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context) -> Result<(), String> {
        for deletion in self.deletions.iter_mut().filter(|deletion| !deletion.is_complete) {
            let Some(reply) = deletion.connection.reply(&mut cx.world) else { continue };
            ensure!(reply.is_temporary() || matches!(reply.status, 200 | 404), "a deletion got {reply:?}");
            deletion.is_complete = true;
            deletion.ended_at = (!reply.is_temporary()).then(|| cx.now());
        }
        for (mut connection, mut sent, rest) in std::mem::take(&mut self.pending) {
            match connection.reply(&mut cx.world) {
                None => self.pending.push((connection, sent, rest)),
                Some(reply) if reply.status == 200 => {
                    if let Some(position) = Position::parse(&reply.body["data"]["cursor"]) {
                        self.record(&sent.name, &position, &sent.message)?;
                        sent.receipt = Some((cx.now(), position));
                    }
                    self.confirmed.push(sent);
                    if let Some(sequence) = rest {
                        self.continue_sequence(cx, sequence);
                    }
                }
                // Permitted by docs/publish.md#retry-safely: 503 if the message was not published.
                Some(reply) if reply.status == 503 => self.refused.push(sent.message),
                // Permitted by docs/errors.md#status-codes: 404 if the channel is deleted meanwhile.
                Some(reply) if reply.status == 404 && self.unfinished_deletions(&sent).next().is_some() => {}
                Some(reply) => ensure!(reply.is_unknown(), "a publish to {} got {reply:?}", sent.name),
            }
        }
        Ok(())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.deletions.iter().all(|deletion| deletion.is_complete)
    }

    /// Ends the deletions with an unknown outcome. The cluster must be healthy and idle.
    pub(super) fn end_deletions(&mut self, now: u64) {
        for deletion in &mut self.deletions {
            deletion.ended_at.get_or_insert(now);
        }
    }

    /// The start of the earliest deletion of its channel that was in progress when a message was published. During a
    /// deletion, one shard can still store messages in a channel that another has removed.
    pub(super) fn concurrent_deletion(&self, sent: &Sent) -> Option<u64> {
        self.unfinished_deletions(sent).map(|deletion| deletion.connection.opened_at()).find(|at| *at <= sent.at)
    }

    /// The deletions of its channel that had not ended when a message was published.
    fn unfinished_deletions(&self, sent: &Sent) -> impl Iterator<Item = &Deletion> {
        self.deletions
            .iter()
            .filter(|deletion| deletion.name == sent.name && deletion.ended_at.is_none_or(|at| at >= sent.at))
    }

    /// Whether a client has tried to delete a channel, or its timeout can have passed on a clock that runs fast.
    pub(super) fn may_be_removed(&self, name: &str, now: u64) -> bool {
        let is_old = self.first_sent.get(name).is_some_and(|at| now - at >= BRIEF_TIMEOUT / 100 * 98);
        name.starts_with("brief:") && is_old || self.deletions.iter().any(|deletion| deletion.name == name)
    }

    pub(super) fn refused(&self) -> &[String] {
        &self.refused
    }

    pub(super) fn confirmed(&self, namespace: &str) -> impl Iterator<Item = &Sent> {
        self.confirmed.iter().filter(move |sent| sent.name.starts_with(namespace))
    }

    /// Invariant: a cursor always names the same message. This catches a message that was delivered before its commit.
    pub(super) fn record(&mut self, name: &str, position: &Position, message: &str) -> Result<(), String> {
        let known = self.stored.entry((name.to_owned(), position.clone())).or_insert_with(|| message.to_owned());
        ensure!(known == message, "{name} has both {known} and {message} at {position:?}");
        Ok(())
    }

    /// Invariant: at `synced`, no value is older than a message that was confirmed before the subscription.
    pub(super) fn check_snapshot(
        &mut self,
        namespace: &str,
        subscribed_at: u64,
        values: &BTreeMap<String, Position>,
    ) -> Result<(), String> {
        for Sent { name, receipt, .. } in self.confirmed.iter().filter(|sent| sent.name.starts_with(namespace)) {
            let Some((_, position)) = receipt.as_ref().filter(|(at, _)| *at < subscribed_at) else { continue };
            match values.get(name).filter(|value| value.log == position.log) {
                Some(value) => ensure!(value >= position, "the snapshot has {value:?} for {name}, not {position:?}"),
                // Permitted by docs/spec/channels.md#snapshots: a snapshot has only stored messages. `check_omissions` checks that
                // this log is gone.
                None => _ = self.omitted.insert((name.clone(), position.log.clone())),
            }
        }
        Ok(())
    }

    /// Invariant: a snapshot omits a log only if it was deleted or lost, so that log cannot be among the `latest`.
    pub(super) fn check_omissions(&self, latest: &BTreeMap<String, Position>) -> Result<(), String> {
        let omitted =
            latest.iter().find(|(name, position)| self.omitted.contains(&((*name).clone(), position.log.clone())));
        omitted
            .map_or(Ok(()), |(name, position)| Err(format!("a snapshot has omitted {name}, which is at {position:?}")))
    }
}
