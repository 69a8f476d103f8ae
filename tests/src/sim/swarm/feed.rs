//! A backend that follows a feed, and keeps the occupancy of its sources by the manual's rule for `resync`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::channel::Channel;
use super::plan::{Deployment, Feature, HISTORY_SIZE, HISTORY_TTL, Plan, Spec, Usage};
use super::readers::Reader;
use super::{App, PATIENCE};
use crate::sim::SECOND;
use crate::sim::stage::ledger::{Consumer, Receipt};
use crate::sim::stage::subscription::Transport;
use crate::sim::stage::{Check, ensure, text};

pub(super) struct Feed {
    channel: Channel,
    /// The sources with their users. An occupied source also has the empty user.
    occupancy: RefCell<BTreeSet<(String, String)>>,
}

impl Feed {
    pub(super) fn of(plan: &Plan) -> Option<Feed> {
        plan.namespaces_with(Feature::Feed).first()?;
        let store = match plan.deployment {
            Deployment::Relays | Deployment::ClusterAndRelays => Feature::Shared,
            _ if plan.has_data_dir => Feature::Disk,
            _ => Feature::Memory,
        };
        let (options, consumers, home, has_send_only_socket) = Default::default();
        let spec = Spec {
            name: "feed:app".to_owned(),
            store,
            options,
            timeout: HISTORY_TTL,
            usage: Usage::Occupied,
            consumers,
            home,
            has_send_only_socket,
        };
        Some(Feed { channel: Channel::new(spec), occupancy: RefCell::default() })
    }

    pub(super) fn channel(&self) -> &Channel {
        &self.channel
    }

    pub(super) async fn create(&self, app: &App) -> Check {
        let patterns: Vec<_> = app.plan.namespaces_with(Feature::Feed).iter().map(|name| format!("{name}:*")).collect();
        let mut settings = self.channel.spec.settings(HISTORY_SIZE);
        settings["timeout"] = (-1).into();
        settings["feed"] = json!({"channels": patterns, "events": ["message", "occupancy", "presence"]});
        app.stage.call("PUT /channels/feed:app", &settings.to_string()).await.map(drop)
    }

    pub(super) async fn follow(&self, app: &App) -> Check {
        let mut reader = Reader::new(app, &self.channel, Transport::Lines, self.channel.token().to_owned());
        loop {
            reader.connect(self.channel.server(app), async |frame: &Value| self.on_frame(app, frame).await).await?;
        }
    }

    async fn on_frame(&self, app: &App, frame: &Value) -> Check {
        let is_reset = frame["event"] == "gap" || frame["resume"] == "gap";
        if is_reset {
            // The backend reads the feed's records again.
            app.channels.iter().for_each(|source| source.ledger().forget_gaps(Consumer::Feed));
        }
        if is_reset || frame["name"] == "wrs.feed.resync" {
            return self.resync(app).await;
        }
        if !frame["event"].is_null() {
            return Ok(());
        }
        if frame["name"] == "wrs.feed.gap" && frame["source"].is_null() {
            // Permitted by docs/spec/channels.md#when-a-node-stops-or-fails: a failure, or a stop that cannot finish, can cause this record.
            ensure!(
                app.timeline.may_repeat(Feature::Memory, &(0..app.stage.now())),
                "no node has ended before {frame}"
            );
            return Ok(());
        }
        let name = text(&frame["source"]["channel"]);
        let source = app.channels.iter().find(|channel| channel.spec.name == name && channel.spec.has(Feature::Feed));
        let source = source.ok_or_else(|| format!("{frame} is not from a source"))?;
        let now = app.stage.now();
        let may_repeat = |sent| app.timeline.may_repeat(source.spec.store, &(sent..now));
        let mut occupancy = self.occupancy.borrow_mut();
        match frame["name"].as_str() {
            Some("wrs.feed.occupied" | "wrs.feed.join") => _ = occupancy.insert((name, text(&frame["user"]))),
            Some("wrs.feed.leave") => _ = occupancy.remove(&(name, text(&frame["user"]))),
            Some("wrs.feed.vacated") => occupancy.retain(|(channel, _)| *channel != name),
            Some("wrs.feed.closed") => ensure!(source.spec.has(Feature::Stream), "{frame} is not from a stream"),
            Some("wrs.feed.gap") => {
                let span = source.ledger().newest_delivered_sent_at(Consumer::Feed)..now;
                // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: after a failover, a feed gets a gap for a source.
                let may_have_gap = source.spec.has(Feature::Shared) && app.timeline.may_reset(Feature::Shared, &span);
                let gaps = source.ledger().record_gap(Consumer::Feed, &frame["source"]["cursor"], now, may_repeat)?;
                ensure!(
                    may_have_gap && gaps <= app.timeline.gaps_max(Feature::Shared),
                    "the feed's gap {gaps} is {frame}"
                );
            }
            Some(_) => return Err(format!("the feed has {frame}")),
            None => {
                let continues = app.timeline.may_keep_offsets(source.spec.store);
                let message = json!({"data": frame["data"], "cursor": frame["source"]["cursor"]});
                source.ledger().deliver_in_order(Consumer::Feed, &message, may_repeat, continues)?;
            }
        }
        Ok(())
    }

    async fn resync(&self, app: &App) -> Check {
        loop {
            let request = self.channel.request("GET", "/occupancy?limit=1000", "", "");
            let response = self.channel.exchange(app, app.stage.any_server(), request, 2 * PATIENCE).await?;
            if let Some(rows) = response.body["data"].as_array() {
                self.occupancy.replace(rows.iter().map(|row| (text(&row["channel"]), text(&row["user"]))).collect());
                return Ok(());
            }
            app.stage.sleep(SECOND).await;
        }
    }

    /// Whether the backend knows a source's subscribers, and has the messages that were confirmed before a time. That includes those
    /// of a source that has expired since.
    pub(super) fn is_current(&self, app: &App, source: &Channel, before: u64) -> Check {
        let may_be_lost = |receipt: &Receipt| {
            // Permitted by docs/feeds.md#messages: a history in memory that is reset loses its waiting messages.
            let is_in_memory = source.spec.has(Feature::Memory) || self.channel.spec.has(Feature::Memory);
            (is_in_memory && app.timeline.may_reset(Feature::Memory, &(receipt.span.start..before)))
                || app.timeline.may_roll_back(&receipt.span)
        };
        let ledger = source.ledger();
        for receipt in ledger.receipts().iter().filter(|receipt| receipt.span.end < before && !may_be_lost(receipt)) {
            ensure!(ledger.has_delivered(Consumer::Feed, receipt.message), "the feed lacks {receipt:?}");
        }
        let connected = source.members.connected();
        let mut expected = if source.spec.has(Feature::Presence) { connected.clone() } else { BTreeSet::new() };
        expected.extend(connected.first().map(|_| String::new()));
        let occupancy = self.occupancy.borrow();
        let known: BTreeSet<_> =
            occupancy.iter().filter(|(name, _)| *name == source.spec.name).map(|(_, user)| user.clone()).collect();
        ensure!(known == expected, "the feed's occupancy is {known:?} instead of {expected:?}");
        Ok(())
    }
}
