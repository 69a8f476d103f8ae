//! Steps of operators and of the backend, and the passing of time.

use serde_json::{Value, json};

use super::{FEEDS, Generator, USERS};
use crate::sim::shared::differential::action::{Action, Caller, RELAYS, Request, Step};
use crate::sim::shared::differential::deployment::GONE;

/// Beyond a departure, a cached refusal and a poll, a `ttl` of news, a `timeout` and a short token, and a cached right.
const SHORT_WAITS: [u64; 7] = [3, 3, 3, 11, 21, 32, 62];
/// Stores may forget a key at different times after five minutes, so only the long wait gets that far.
const SHORT_WAITS_SECONDS_MAX: u64 = 130;
/// Beyond the lifetimes of keys, of messages, of rooms, and of unused histories in the engine.
const LONG_WAIT: u64 = 720;

impl Generator {
    /// Sometimes the caller lacks the API token.
    fn manage(&mut self, target: String, body: Value) -> Action {
        let caller = if self.one_in(12) { self.caller("") } else { Caller::Operator };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.send(Request::new(caller, target).body(body))
    }

    pub(super) fn create(&mut self) -> Option<Step> {
        let target = format!("PUT /channels/{}", self.channel());
        if !self.one_in(4) {
            return Some(vec![self.manage(target, json!({}))]);
        }
        // A feed cannot take the name of a channel.
        let source = if target.contains("room:") { "news:*" } else { "room:*" };
        let feed = Request::new(Caller::Operator, &target).body(json!({"feed": {"channels": [source]}}));
        Some(vec![self.operator(target), self.send(feed)])
    }

    pub(super) fn delete(&mut self) -> Option<Step> {
        let channel = self.channel();
        let deletion = self.manage(format!("DELETE /channels/{channel}"), Value::Null);
        if matches!(&deletion, Action::Request(request) if request.caller == Caller::Operator) {
            self.with_webhooks.remove(channel);
        }
        Some(vec![deletion])
    }

    pub(super) fn create_feed(&mut self, feed: &str) -> Step {
        let mut step = Vec::new();
        let mut events = vec!["message"];
        if feed == FEEDS[0] {
            events.extend(["occupancy", "presence"]);
            // Permitted by docs/spec/relays.md#what-stays-per-relay: earlier subscribers would get occupancy records, which shift all
            // cursors.
            if !std::mem::replace(&mut self.has_occupancy_feed, true) {
                step.extend(self.connections.clone().iter().map(|open| self.disconnect_client(open.client)));
            }
        }
        let settings = json!({
            "pattern": "pub-sub",
            "history": {"size": 10_000, "ttl": "9m"},
            "feed": {"channels": ["room:*", "news:*", "stream:*", "private:*"], "events": events},
        });
        step.push(self.send(Request::new(Caller::Operator, format!("PUT /channels/{feed}")).body(settings)));
        step
    }

    pub(super) fn manage_feed(&mut self) -> Option<Step> {
        let feed = self.pick(&FEEDS);
        Some(match self.random.below(6) {
            0 => {
                self.has_occupancy_feed &= feed != FEEDS[0];
                vec![self.manage(format!("DELETE /channels/{feed}"), Value::Null)]
            }
            1 => vec![self.manage(format!("PATCH /channels/{feed}"), json!({"history": {"size": 20_000}}))],
            _ => self.create_feed(feed),
        })
    }

    fn create_webhook(&mut self) -> Step {
        let channel = self.channel_or_feed();
        let is_feed = FEEDS.contains(&channel);
        // An endpoint that is gone gets only one record of a feed, which depends on the order of the sources.
        let host = if !is_feed && self.one_in(8) { GONE } else { "endpoint" };
        let url = format!("https://{host}{}/", self.number());
        let mut webhook = json!({"url": url, "verify": false, "since": self.position(channel)});
        match self.random.below(3) {
            0 if host != GONE => webhook["batch"] = json!({"size": 50, "delay": 0}),
            1 if !is_feed => webhook["format"] = "raw".into(),
            _ => {}
        }
        self.with_webhooks.insert(channel);
        // Permitted by docs/spec/relays.md#what-stays-per-relay: a webhook would create an absent channel on relays.
        let mut step = if is_feed { Vec::new() } else { vec![self.operator(format!("PUT /channels/{channel}"))] };
        step.push(self.manage(format!("POST /channels/{channel}/hooks"), webhook));
        step
    }

    pub(super) fn manage_webhooks(&mut self) -> Option<Step> {
        if self.webhooks.is_empty() || self.one_in(3) {
            return Some(self.create_webhook());
        }
        let (channel, id) = self.random.pick(&self.webhooks)?.clone();
        let path = format!("/channels/{channel}/hooks");
        let (target, body) = match self.random.below(5) {
            0 => (format!("GET /channels/{}/hooks", self.channel_or_feed()), Value::Null),
            1 => (format!("GET {path}/{id}"), Value::Null),
            2 => (format!("PUT {path}/{id}"), json!({"rotate": true})),
            3 => (format!("POST {path}/{id}/replay?since={}", self.position(&channel)), Value::Null),
            _ => (format!("DELETE {path}/{id}"), Value::Null),
        };
        Some(vec![self.manage(target, body)])
    }

    pub(super) fn manage_revocations(&mut self) -> Option<Step> {
        let user = self.pick(&USERS);
        let (target, body) = match self.random.below(5) {
            0 => ("POST /revocations".to_owned(), json!({"user": user})),
            1 => ("POST /revocations".to_owned(), json!({"user": user, "ban": "10s"})),
            2 => ("GET /revocations".to_owned(), Value::Null),
            _ => (format!("DELETE /revocations?user={user}"), Value::Null),
        };
        Some(vec![self.manage(target, body)])
    }

    /// Each relay has its own cache of rights, so a change is always followed by a recheck.
    pub(super) fn recheck(&mut self) -> Option<Step> {
        let channel = *self.channels.iter().find(|channel| channel.starts_with("private:"))?;
        let user = self.pick(&USERS);
        let rights = self.pick::<&'static [&'static str]>(&[&[], &["receive"], &["receive", "send"]]);
        let filter =
            self.pick(&[json!({"user": user}), json!({"channel": channel}), json!({"user": user, "channel": channel})]);
        let recheck = self.send(Request::new(Caller::Operator, "POST /rechecks").body(filter));
        Some(vec![Action::SetRights { user, channel, rights }, recheck])
    }

    pub(super) fn close_connection(&mut self) -> Option<Step> {
        let id = self.connection(|_| true)?.id?;
        let query = self.pick(&["", "?reconnect=false"]);
        Some(vec![self.manage(format!("DELETE /connections/{id}{query}"), Value::Null)])
    }

    /// Reloads, and does what `wrs update --namespace` does.
    pub(super) fn edit_namespace(&mut self) -> Option<Step> {
        let namespace = self.channel().split(':').next()?;
        let channels: Vec<_> = self.channels.iter().copied().filter(|channel| channel.starts_with(namespace)).collect();
        let mut step = Vec::new();
        let (field, value) = match self.random.below(6) {
            0 if namespace == "private" => ("presence", json!(self.random.coin())),
            0 if namespace == "room" => ("presenceState", json!(self.random.coin())),
            1 => ("closable", json!(self.random.coin())),
            2 if namespace != "news" => ("timeout", json!(self.pick(&["30s", "10m", "1d"]))),
            _ => {
                let (limit, new) = match self.random.coin() {
                    true => ("size", json!(self.pick(&[1, 3, 8]))),
                    false => ("ttl", json!(self.pick(&["20s", "5m"]))),
                };
                let old = std::mem::replace(&mut self.namespaces[namespace]["history"][limit], new.clone());
                // Permitted by docs/spec/relays.md#raising-a-history-limit: a higher limit could bring evicted messages back.
                if old.as_u64() < new.as_u64() || old == "20s" && new == "5m" {
                    for channel in &channels {
                        step.push(self.operator(format!("DELETE /channels/{channel}?everywhere=true")));
                        step.push(self.operator(format!("PUT /channels/{channel}")));
                    }
                }
                ("history", self.namespaces[namespace]["history"].clone())
            }
        };
        step.push(Action::Edit { namespace, field, value });
        for channel in channels {
            let update = Request::new(Caller::Operator, format!("PATCH /channels/{channel}"));
            step.push(self.send(update.body(json!({"inherit": true}))));
        }
        Some(step)
    }

    pub(super) fn drop_entries(&mut self) -> Option<Step> {
        let channel = self.channel();
        let relays = (0..RELAYS).filter(|_| !self.one_in(4));
        Some(relays.map(|relay| Action::DropEntry { relay, channel }).collect())
    }

    pub(super) fn wait(&mut self) -> Option<Step> {
        if self.may_wait_long && self.remaining_steps < super::STEPS / 2 {
            self.may_wait_long = false;
            return Some(vec![Action::Wait { seconds: LONG_WAIT }]);
        }
        let seconds = self.pick(&SHORT_WAITS);
        if self.short_wait_seconds + seconds > SHORT_WAITS_SECONDS_MAX {
            return None;
        }
        self.short_wait_seconds += seconds;
        Some(vec![Action::Wait { seconds }])
    }
}
