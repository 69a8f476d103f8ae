//! A backend that polls the feed, and replaces its state with the pages of `/occupancy` at each `resync`.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;

use super::AUTH;
use crate::sim::MILLI;
use crate::sim::cluster::durable::connection::Connection;
use crate::sim::cluster::durable::context::{Context, text};

/// The occupied sources, and the info of their users.
pub(super) type Occupancy = BTreeMap<String, BTreeMap<String, Value>>;

#[derive(Default)]
pub(super) struct Consumer {
    records: Vec<Value>,
    unapplied: VecDeque<Value>,
    /// `None` before the first `resync`.
    occupancy: Option<Occupancy>,
    /// During a resync: the parameter for the next page.
    after: Option<String>,
    request: Option<Connection>,
    sends_at: u64,
}

impl Consumer {
    pub(super) fn records(&self) -> &[Value] {
        &self.records
    }

    pub(super) fn occupancy(&self) -> Option<&Occupancy> {
        self.occupancy.as_ref().filter(|_| self.after.is_none())
    }

    pub(super) fn poll(&mut self, cx: &mut Context) -> Result<(), String> {
        if self.request.is_none() && cx.now() >= self.sends_at {
            let since = self.records.last().map_or("all".to_owned(), |record| text(&record["cursor"]));
            let path = match &self.after {
                Some(after) => format!("occupancy?limit=4&after={after}"),
                None => format!("messages?limit=1000&wait=5s&since={since}"),
            };
            self.request = Some(cx.request(&format!("GET /channels/feed:log/{path}&{AUTH}"), "", ""));
        }
        let Some(reply) = self.request.as_mut().and_then(|request| request.reply(&mut cx.world)) else { return Ok(()) };
        self.request = None;
        if reply.status != 200 {
            ensure!(reply.is_temporary(), "the consumer got {reply:?}");
            self.sends_at = cx.now() + 300 * MILLI;
            return Ok(());
        }
        let data = reply.body["data"].as_array().into_iter().flatten();
        match (&mut self.after, &mut self.occupancy) {
            (after @ Some(_), Some(occupancy)) => {
                for row in data {
                    let users = occupancy.entry(text(&row["channel"])).or_default();
                    users.extend(row["user"].as_str().map(|user| (user.to_owned(), row["info"].clone())));
                }
                *after = reply.body["next"].as_str().map(str::to_owned);
            }
            _ => {
                self.records.extend(data.clone().cloned());
                self.unapplied.extend(data.cloned());
            }
        }
        while let Some(record) = self.unapplied.pop_front_if(|_| self.after.is_none()) {
            self.apply(&record)?;
        }
        Ok(())
    }

    fn apply(&mut self, record: &Value) -> Result<(), String> {
        let source = text(&record["source"]["channel"]);
        let user = text(&record["user"]);
        // Permitted by docs/feeds.md#occupancy-and-presence: a record can repeat, and `vacated` can replace a `leave`.
        match (record["name"].as_str(), &mut self.occupancy) {
            (None, _) => {}
            // Permitted by docs/spec/channels.md#when-a-node-stops-or-fails: several failures can cause a gap record without a source.
            (Some("wrs.feed.gap"), _) if record["source"].is_null() => {}
            (Some("wrs.feed.resync"), _) => {
                self.occupancy = Some(Occupancy::new());
                self.after = Some(String::new());
            }
            (Some("wrs.feed.occupied"), Some(occupancy)) => _ = occupancy.entry(source).or_default(),
            (Some("wrs.feed.vacated"), Some(occupancy)) => _ = occupancy.remove(&source),
            (Some("wrs.feed.join"), Some(occupancy)) => {
                let data: Value = serde_json::from_str(&text(&record["data"])).map_err(|error| error.to_string())?;
                occupancy.entry(source).or_default().insert(user, data["info"].clone());
            }
            (Some("wrs.feed.leave"), Some(occupancy)) => {
                _ = occupancy.get_mut(&source).map(|users| users.remove(&user))
            }
            _ => return Err(format!("the consumer did not expect {record}")),
        }
        Ok(())
    }
}
