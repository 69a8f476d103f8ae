//! What a backend is told by itself, at the URL of `WRS_PUSHER_HOOK`: channels that somebody listens to, users who come and go.
//!
//! Everything is told once: by a channel's home, which hears from each shard of its clients there. When the home dies with its node, the
//! shard that has the oldest client says to the next one which users went with it: all shards of the channel know them. A shard sends
//! one request at a time, and what comes meanwhile goes together in the next. A node that dies takes with it what it was about to tell,
//! and what nobody else knew.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use serde_json::{Value, json};

use super::super::{Shard, Wake};
use super::membership::next_channels;
use super::webhook_queue::{Batch, WebhookQueue};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, Life, ShardId};
use crate::base::time::Time;
use crate::broker::owner::home_of;
use crate::client_memory::Charge;
use crate::hooks::{Url, UrlRequest};
use crate::protocol::pusher::codec::{Crowd, Member, Word, sign};
use crate::telemetry::event::{ExtraEvent, LIMIT_SILENCE};
use crate::telemetry::metrics::{Counter, ExtraCounter};

/// How often a request is tried: with the pauses between, for about four minutes.
const TRIES_MAX: u32 = 8;
/// How long shards may take to turn to a channel's new home.
const LATE_WORDS: Duration = Duration::from_secs(10);

/// Approximate memory of an occupied channel, apart from its name and its members.
const OCCUPIED_BYTES: usize = 512;

/// What shards tell a backend.
#[derive(Debug, Default)]
pub(super) struct Reports {
    waiting: WebhookQueue,
    /// Events that were dropped because the queue was full, and that have not been logged yet.
    overflowed: u64,
    /// Until when such events are counted without being logged.
    quiet_until: Time,
    /// The request that is under way, or waits to be tried again.
    current: Option<Report>,
    timer: Option<Time>,
    /// When nobody says anything any more about channels whose home has moved.
    late: Option<Time>,
    /// Channels whose home this is.
    occupied: BTreeMap<ChannelId, Occupied>,
}

/// A channel that somebody listens to.
#[derive(Debug)]
struct Occupied {
    app: usize,
    name: String,
    /// Who has clients there.
    shards: BTreeSet<(Life, ShardId)>,
    /// Who is there, on a presence channel.
    crowd: Crowd,
    /// Its home is elsewhere now, but who has not heard of that yet may still say something.
    has_moved: bool,
    /// The last change of the cluster's membership that was applied to it.
    generation: u32,
    charge: Charge,
}

impl Occupied {
    fn new(app: usize, name: String, generation: u32, charge: Charge) -> Self {
        Occupied { app, name, shards: BTreeSet::new(), crowd: Crowd::default(), has_moved: false, generation, charge }
    }

    /// Charges the current members. They belong to existing subscriptions, so they cannot be refused.
    fn update_charge(&mut self) {
        self.charge.resize(OCCUPIED_BYTES + self.name.len() + self.crowd.memory());
    }
}

impl Reports {
    /// The next occupied channels for a sweep.
    pub(super) fn next_channels(&self, after: Bound<ChannelId>) -> Vec<ChannelId> {
        next_channels(&self.occupied, after)
    }

    /// This node has left its cluster, and is no channel's home any more.
    pub(super) fn forget_channels(&mut self) {
        self.occupied.clear();
    }
}

#[derive(Debug)]
struct Report {
    request: UrlRequest,
    /// The number of events in it.
    events: u64,
    tries: u32,
}

impl Shard {
    /// Tells the backend of an application something, if it wants to be told.
    pub(super) fn report_to_backend(&mut self, app: usize, event: impl FnOnce() -> Value, out: &mut Actions) {
        if self.config.pusher_hook.is_none() {
            return;
        }
        if self.pusher.reports.waiting.push(app, &event(), self.config.shards) {
            return self.send_reports(out);
        }
        self.router.metrics.add(Counter::HookFailures, 1);
        self.router.metrics.add_extra(ExtraCounter::PusherWebhookEventsDropped, 1);
        self.pusher.reports.overflowed += 1;
        let now = self.router.scribe.now;
        if now >= self.pusher.reports.quiet_until {
            self.log_webhook_overflow(now, out);
        }
    }

    /// Logs the events that did not fit into the queue since the last such line, and starts a quiet period.
    fn log_webhook_overflow(&mut self, now: Time, out: &mut Actions) {
        let count = std::mem::take(&mut self.pusher.reports.overflowed);
        if count > 0 {
            out.log(ExtraEvent::PusherWebhookEventsDropped { count, reason: "queue full" });
            self.pusher.reports.quiet_until = now + LIMIT_SILENCE;
        }
    }

    fn drop_webhook_events(&mut self, count: u64, reason: &'static str, out: &mut Actions) {
        if count > 0 {
            self.router.metrics.add_extra(ExtraCounter::PusherWebhookEventsDropped, count);
            out.log(ExtraEvent::PusherWebhookEventsDropped { count, reason });
        }
    }

    /// The shard stops: the events that the backend has not confirmed are lost.
    pub(in super::super) fn drop_pending_webhooks(&mut self, now: Time, out: &mut Actions) {
        self.log_webhook_overflow(now, out);
        let reports = &mut self.pusher.reports;
        let count = reports.waiting.clear() as u64 + reports.current.take().map_or(0, |report| report.events);
        self.timers.set(&mut reports.timer, Wake::Backend, None);
        self.drop_webhook_events(count, "node stopped", out);
    }

    /// Makes a request of what waits, unless one is under way.
    fn send_reports(&mut self, out: &mut Actions) {
        if self.pusher.reports.current.is_some() {
            return;
        }
        let Some(url) = self.config.pusher_hook.as_deref().and_then(|url| Url::parse(url).ok()) else { return };
        let Some(Batch { app, events }) = self.pusher.reports.waiting.next_batch() else { return };
        let Some(app) = self.config.pusher.get(app) else { return };
        let body = format!(r#"{{"events":[{}],"time_ms":{}}}"#, events.join(","), self.router.scribe.millis());
        let fields = [("X-Pusher-Key", app.key.clone()), ("X-Pusher-Signature", sign(app, &[&body]))];
        let request = UrlRequest::post(&url, &fields, BytesMut::from(&*body));
        self.pusher.reports.current = Some(Report { request, events: events.len() as u64, tries: 0 });
        self.try_report(out);
    }

    fn try_report(&mut self, out: &mut Actions) {
        let Some(report) = &mut self.pusher.reports.current else { return };
        report.tries += 1;
        let request = report.request.clone();
        self.router.metrics.add(Counter::HookCalls, 1);
        self.call_backend(request, out);
    }

    /// The backend has answered; `is_taken`: with success.
    pub(in super::super) fn backend_answered(&mut self, now: Time, is_taken: bool, out: &mut Actions) {
        // A request is pending as long as the queue has events, so every overflow is logged here at the latest.
        if now >= self.pusher.reports.quiet_until || self.pusher.reports.waiting.is_empty() {
            self.log_webhook_overflow(now, out);
        }
        let Some(report) = &self.pusher.reports.current else { return };
        self.router.metrics.add(Counter::HookFailures, u64::from(!is_taken));
        if is_taken || report.tries >= TRIES_MAX {
            self.drop_webhook_events(if is_taken { 0 } else { report.events }, "retries exhausted", out);
            self.pusher.reports.current = None;
            return self.send_reports(out);
        }
        let again = now + Duration::from_secs(1 << report.tries);
        self.timers.set(&mut self.pusher.reports.timer, Wake::Backend, Some(again));
    }

    /// A request that the backend has not taken is tried again.
    pub(in super::super) fn report_is_due(&mut self, out: &mut Actions) {
        self.pusher.reports.timer = None;
        self.try_report(out);
    }

    // At the shards that have clients on a channel.

    /// Says to a channel's home which clients are here, unless it knows.
    pub(super) fn turn_to_home(&mut self, channel: ChannelId, out: &mut Actions) {
        if self.config.pusher_hook.is_none() {
            return;
        }
        let home = self.home_of_named(channel);
        let Some(room) = self.pusher.rooms.get_mut(&channel).filter(|room| !room.name.starts_with('\0')) else {
            return;
        };
        let before = std::mem::replace(&mut room.home, home);
        if before == home {
            return;
        }
        let (Some(home), Some(app)) = (home, self.config.pusher.get(room.app)) else { return };
        let word = Word::Occupies(channel, before.is_some(), app.id.clone(), room.name.clone());
        self.send_word(home, &word, out);
        for (client, member) in self.members_here(channel) {
            self.send_word(home, &Word::Came(channel, before.is_some(), client, member.user.clone()), out);
        }
    }

    /// This shard has no clients on a channel any more.
    pub(super) fn say_it_is_vacated(&mut self, channel: ChannelId, out: &mut Actions) {
        if let Some(home) = self.knowing_home(channel) {
            self.send_word(home, &Word::Vacates(channel), out);
        }
        if let Some(room) = self.pusher.rooms.get_mut(&channel) {
            room.home = None;
        }
    }

    /// A client of this shard has come to a presence channel.
    pub(super) fn say_who_came(&mut self, channel: ChannelId, client: ClientId, user: &str, out: &mut Actions) {
        if let Some(home) = self.knowing_home(channel) {
            self.send_word(home, &Word::Came(channel, false, client, user.to_owned()), out);
        }
    }

    /// It has gone.
    pub(super) fn say_who_went(&mut self, channel: ChannelId, client: ClientId, out: &mut Actions) {
        if let Some(home) = self.knowing_home(channel) {
            self.send_word(home, &Word::Went(channel, client), out);
        }
    }

    /// The home that knows of this shard's clients on a channel.
    fn knowing_home(&self, channel: ChannelId) -> Option<(Life, ShardId)> {
        self.pusher.rooms.get(&channel)?.home
    }

    fn home_of_named(&self, channel: ChannelId) -> Option<(Life, ShardId)> {
        let home = self.router.members.home(channel)?;
        self.pusher_nodes().find(|(life, _)| *life == home).map(|(life, shards)| (life, home_of(channel, shards)))
    }

    /// Tells a channel's new home about users who were lost together with its previous home.
    pub(super) fn say_who_went_with_home(&mut self, channel: ChannelId, users: BTreeSet<String>, out: &mut Actions) {
        if let Some(home) = self.knowing_home(channel) {
            for user in users {
                self.send_word(home, &Word::WentWithHome(channel, user), out);
            }
        }
    }

    // At a channel's home.

    /// Starts the time after which channels that have moved are forgotten, or stops it.
    pub(super) fn expire_moved_channels(&mut self, start: Option<Time>) {
        if self.config.pusher_hook.is_some() {
            self.timers.set(&mut self.pusher.reports.late, Wake::Moved, start.map(|start| start + LATE_WORDS));
        }
    }

    /// All shards have turned to the new homes of channels whose home was here.
    pub(in super::super) fn forget_moved(&mut self) {
        self.pusher.reports.late = None;
        self.pusher.reports.occupied.retain(|_, occupied| !occupied.has_moved);
    }

    /// A shard has clients there.
    pub(super) fn is_occupied(
        &mut self,
        from: (Life, ShardId),
        (channel, again): (ChannelId, bool),
        (app, name): (&str, String),
        out: &mut Actions,
    ) {
        let Some(app) = self.config.pusher.iter().position(|known| known.id == app) else { return };
        self.sync_occupied(channel, out);
        let known = &mut self.pusher.reports.occupied;
        if again && known.get(&channel).is_some_and(|occupied| occupied.has_moved) {
            // It comes back: what was known of it is of before it went.
            known.remove(&channel);
        }
        let occupied = known
            .entry(channel)
            .or_insert_with(|| Occupied::new(app, name, self.pusher.sweep.generation(), self.memory.empty_charge()));
        occupied.update_charge();
        let is_first = occupied.shards.is_empty();
        occupied.shards.insert(from);
        if is_first && !again {
            let name = occupied.name.clone();
            self.report_to_backend(app, || json!({ "name": "channel_occupied", "channel": name }), out);
        }
    }

    /// A shard has no clients there any more.
    pub(super) fn is_vacated(&mut self, from: (Life, ShardId), channel: ChannelId, out: &mut Actions) {
        self.sync_occupied(channel, out);
        let Some(occupied) = self.pusher.reports.occupied.get_mut(&channel) else { return };
        occupied.shards.remove(&from);
        if occupied.shards.is_empty()
            && let Some(Occupied { app, name, .. }) = self.pusher.reports.occupied.remove(&channel)
        {
            self.report_to_backend(app, || json!({ "name": "channel_vacated", "channel": name }), out);
        }
    }

    /// A client has come to a presence channel; `again`: another home knew that.
    pub(super) fn user_came(
        &mut self,
        channel: ChannelId,
        again: bool,
        client: ClientId,
        user: String,
        out: &mut Actions,
    ) {
        self.sync_occupied(channel, out);
        let Some(occupied) = self.pusher.reports.occupied.get_mut(&channel) else { return };
        let new = occupied.crowd.enter(client, Arc::new(Member { user, info: None }));
        occupied.update_charge();
        if let Some(new) = new.filter(|_| !again) {
            self.report_member(channel, "member_added", &new, out);
        }
    }

    /// It has gone.
    pub(super) fn user_went(&mut self, channel: ChannelId, client: ClientId, out: &mut Actions) {
        self.sync_occupied(channel, out);
        let Some(occupied) = self.pusher.reports.occupied.get_mut(&channel) else { return };
        let gone = occupied.crowd.leave(client);
        occupied.update_charge();
        if let Some(gone) = gone {
            self.report_member(channel, "member_removed", &gone, out);
        }
    }

    /// A user went with the home before this one.
    pub(super) fn user_went_with_home(&mut self, channel: ChannelId, user: String, out: &mut Actions) {
        self.sync_occupied(channel, out);
        let occupied = self.pusher.reports.occupied.get(&channel);
        if occupied.is_some_and(|occupied| !occupied.crowd.has(&user)) {
            self.report_member(channel, "member_removed", &Member { user, info: None }, out);
        }
    }

    fn report_member(&mut self, channel: ChannelId, name: &str, member: &Member, out: &mut Actions) {
        let Some(occupied) = self.pusher.reports.occupied.get(&channel) else { return };
        let (app, room) = (occupied.app, occupied.name.clone());
        self.report_to_backend(app, || json!({ "name": name, "channel": room, "user_id": member.user }), out);
    }

    /// Applies the membership changes that an occupied channel has not seen yet. Returns the work done.
    pub(super) fn sync_occupied(&mut self, channel: ChannelId, out: &mut Actions) -> usize {
        let (generation, ended) = (self.pusher.sweep.generation(), self.pusher.sweep.ended());
        if self.pusher.reports.occupied.get(&channel).is_none_or(|occupied| occupied.generation == generation) {
            return 0;
        }
        let has_moved = self.home_of_named(channel) != Some(self.place_here());
        let Some(occupied) = self.pusher.reports.occupied.get_mut(&channel) else { return 0 };
        if std::mem::replace(&mut occupied.has_moved, has_moved) {
            self.pusher.reports.occupied.remove(&channel);
            return 0;
        }
        occupied.generation = generation;
        let places: Vec<_> = occupied.shards.iter().filter(|(life, _)| ended.contains(life)).copied().collect();
        let work = occupied.crowd.client_count();
        let gone: Vec<_> = ended.iter().flat_map(|life| occupied.crowd.forget(*life)).collect();
        occupied.update_charge();
        for member in gone {
            self.report_member(channel, "member_removed", &member, out);
        }
        for place in places {
            self.is_vacated(place, channel, out);
        }
        work
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::Boot;
    use crate::config::{Config, PusherApp};

    #[test]
    fn a_channel_that_comes_back_to_a_home_brings_nobody_from_before() {
        let config = Config { pusher: vec![PusherApp::parse("3:k:s").unwrap()], ..Config::default() };
        let mut shard = Shard::new(ShardId(0), Boot::new(Arc::new(config), [7; 32], 8080, None));
        let (channel, out) = (ChannelId::named([1; 12]), &mut Actions::new());
        let (one, other) = ((Life(1), ShardId(0)), (Life(2), ShardId(0)));
        let client = |life, serial| ClientId { life, shard: ShardId(0), serial };
        shard.is_occupied(one, (channel, false), ("3", "presence-a".to_owned()), out);
        shard.user_came(channel, false, client(one.0, 1), "anna".to_owned(), out);
        shard.pusher.reports.occupied.get_mut(&channel).unwrap().has_moved = true;
        shard.is_occupied(other, (channel, true), ("3", "presence-a".to_owned()), out);
        shard.user_came(channel, true, client(other.0, 1), "ben".to_owned(), out);
        shard.forget_moved();
        let occupied = &shard.pusher.reports.occupied[&channel];
        assert_eq!(occupied.shards, BTreeSet::from([other]));
        assert_eq!(occupied.crowd.users().map(|member| &*member.user).collect::<Vec<_>>(), ["ben"]);
    }
}
