//! A subscriber that mirrors the latest values of a namespace.
//!
//! Invariants: a snapshot has what was confirmed before it began. After that, every message arrives in order until the next gap.

use std::collections::BTreeMap;

use serde_json::Value;

use super::channel::Channel;
use super::session::{Kind, Session, back_off};
use super::{App, TRANSIT_MAX};
use crate::sim::MILLI;
use crate::sim::stage::ledger::{Consumer, Cursor};
use crate::sim::stage::subscription::{Subscription, Transport};
use crate::sim::stage::{Check, ensure, text};

/// Healthy servers report a loss within this time.
const GAP_DELAY_MAX: u64 = 5_000 * MILLI;

struct Mirror<'a> {
    channels: &'a [&'a Channel],
    latest: BTreeMap<String, Cursor>,
    /// When the snapshot began that is not complete yet.
    syncing_since: Option<u64>,
    /// When a message of each channel was skipped that no gap has reported yet.
    skipped: BTreeMap<String, u64>,
}

impl Mirror<'_> {
    fn on_frame(&mut self, frame: &Value, now: u64, is_failing: bool) -> Check {
        let name = text(&frame["channel"]);
        match frame["event"].as_str() {
            Some("open" | "gap") => {
                self.latest.clear();
                self.skipped.clear();
                self.syncing_since = Some(now - TRANSIT_MAX);
            }
            Some("synced") => {
                let began = self.syncing_since.take().ok_or(format!("{frame} ends no snapshot"))?;
                self.channels.iter().try_for_each(|channel| self.check_snapshot(channel, began, now))?;
            }
            Some("removed") => {
                self.latest.remove(&name);
                self.skipped.remove(&name);
            }
            Some(_) => {}
            None => {
                let channel = self.channels.iter().find(|channel| channel.spec.name == name);
                channel
                    .ok_or_else(|| format!("{frame} does not match"))?
                    .ledger()
                    .deliver(Consumer::Wildcard, frame)?;
                let Some(cursor) = Cursor::parse(&frame["cursor"]) else { return Ok(()) };
                let previous = self.latest.insert(name.clone(), cursor.clone());
                if let Some(previous) = previous.filter(|previous| previous.generation == cursor.generation) {
                    // Permitted by docs/spec/channels.md#snapshots: a snapshot can repeat the last message.
                    let is_syncing = self.syncing_since.is_some();
                    ensure!(
                        cursor > previous || (is_syncing && cursor == previous),
                        "a wildcard has received {frame} after {previous}"
                    );
                    if !is_syncing && !cursor.follows(&previous) {
                        self.skipped.entry(name).or_insert(now);
                    }
                }
            }
        }
        // Permitted by docs/wildcards.md#order-and-delivery: the gap follows a loss once delivery works again.
        let overdue = self.skipped.iter().find(|(_, at)| now > **at + GAP_DELAY_MAX && !is_failing);
        ensure!(overdue.is_none(), "a wildcard has got no gap for the message that it missed on {overdue:?}");
        Ok(())
    }

    fn check_snapshot(&self, channel: &Channel, began: u64, now: u64) -> Check {
        let ledger = channel.ledger();
        let Some(receipt) = ledger.receipts().iter().rfind(|receipt| receipt.span.end < began) else { return Ok(()) };
        match self.latest.get(&channel.spec.name).filter(|latest| latest.generation == receipt.cursor.generation) {
            Some(latest) => ensure!(*latest >= receipt.cursor, "a snapshot has {latest} after {receipt:?}"),
            None => channel.lifetime().record_loss(receipt.span.start..now),
        }
        Ok(())
    }
}

pub(super) async fn follow(app: &App, namespace: &str) -> Check {
    let stage = &app.stage;
    let channels: Vec<_> = app.channels.iter().filter(|channel| channel.spec.namespace() == namespace).collect();
    let since = channels[0].spec.has_history().then_some("-1");
    let pattern = format!("{namespace}:*");
    loop {
        let server = stage.any_server();
        let mut session = Session::request(app, channels[0], server, Kind::Observer);
        let mut subscription =
            Subscription::start(stage, server, Transport::Multiplexed, &pattern, channels[0].token(), since);
        let mut mirror =
            Mirror { channels: &channels, latest: BTreeMap::new(), syncing_since: None, skipped: BTreeMap::new() };
        let code = loop {
            match subscription.next(u64::MAX).await {
                Ok(frame) => {
                    session.open();
                    mirror.on_frame(&frame, stage.now(), app.timeline.is_failing())?
                }
                Err(code) => break code,
            }
        };
        for channel in &channels {
            channel.ledger().record_disconnect(Consumer::Wildcard);
        }
        session.end(code)?;
        back_off(app, code).await;
    }
}
