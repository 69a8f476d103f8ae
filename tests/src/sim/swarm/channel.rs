//! A channel as its clients know it. It records the result of each request.

use std::cell::{OnceCell, RefCell, RefMut};

use serde_json::Value;

use super::incident::Needs;
use super::lifetime::Lifetime;
use super::members::Members;
use super::plan::{Feature, HISTORY_SIZE, HISTORY_TTL, Spec, Usage};
use super::timeline::Timeline;
use super::webhook_records::Webhooks;
use super::{App, PATIENCE, TRANSIT_MAX};
use crate::sim::MILLI;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::ledger::{Cursor, Ledger, Receipt};
use crate::sim::stage::{Check, RESPONSE_TIME_MAX, Response, ensure, http_request, text};

pub(super) struct Channel {
    pub(super) spec: Spec,
    pub(super) members: Members,
    pub(super) webhooks: Webhooks,
    /// The id and the token of a channel without a name.
    unnamed: OnceCell<(String, String)>,
    ledger: RefCell<Ledger>,
    lifetime: RefCell<Lifetime>,
}

impl Channel {
    pub(super) fn new(spec: Spec) -> Self {
        let ledger = Ledger::new(&spec.name).into();
        let lifetime = Lifetime::new(if spec.has(Feature::Shared) { HISTORY_TTL } else { spec.timeout }).into();
        let (members, webhooks, unnamed) = Default::default();
        Channel { spec, members, webhooks, unnamed, ledger, lifetime }
    }

    pub(super) fn ledger(&self) -> RefMut<'_, Ledger> {
        self.ledger.borrow_mut()
    }

    pub(super) fn lifetime(&self) -> RefMut<'_, Lifetime> {
        self.lifetime.borrow_mut()
    }

    /// Its name or id.
    pub(super) fn address(&self) -> &str {
        self.unnamed.get().map_or(&self.spec.name, |(id, _)| id)
    }

    pub(super) fn token(&self) -> &str {
        self.unnamed.get().map_or(API_TOKEN, |(_, token)| token)
    }

    /// The servers that have it, and have not failed for good.
    pub(super) fn servers(&self, app: &App) -> Vec<usize> {
        app.stage.available(app.plan.servers_with(self.spec.store))
    }

    pub(super) fn any_server(&self, app: &App) -> usize {
        app.stage.any_of_first(app.plan.servers_with(self.spec.store))
    }

    /// What its requests need.
    pub(super) fn needs(&self) -> Needs {
        if self.spec.has(Feature::Shared) { Needs::Engine } else { Needs::Disks }
    }

    /// What a publish needs that is sent now.
    pub(super) fn publish_needs(&self, app: &App) -> Needs {
        // Permitted by docs/spec/expiry.md#during-an-expiry: a request waits for an expiry, and then creates the channel again.
        let exists = self.lifetime().confirmed_until() > app.stage.now() + TRANSIT_MAX;
        match self.spec.store {
            Feature::Live if exists => Needs::Leader,
            Feature::Memory if exists => Needs::Nodes,
            _ => self.needs(),
        }
    }

    /// The server for the next connection of its regular clients.
    pub(super) fn server(&self, app: &App) -> usize {
        self.spec.home.filter(|home| !app.stage.is_removed(*home)).unwrap_or_else(|| self.any_server(app))
    }

    /// When its timeout ends after the last confirmed use.
    pub(super) fn kept_until(&self) -> u64 {
        let excess = if self.spec.has(Feature::Shared) { HISTORY_TTL - self.spec.timeout } else { 0 };
        self.lifetime().kept_until().saturating_sub(excess)
    }

    pub(super) fn is_old(&self, now: u64) -> bool {
        let since = self.lifetime().exists_since();
        self.spec.usage != Usage::Expiring && since.is_some_and(|since| since + self.spec.timeout <= now)
    }

    /// Whether it has expired, and no use creates it again. [`Channel::check`] decides whether that was too early.
    pub(super) fn is_gone(&self) -> bool {
        self.spec.has(Feature::Unnamed) && self.lifetime().was_deleted()
    }

    /// Leaves out the features that are enabled, but have no user.
    pub(super) fn features_in_use(&self) -> impl Iterator<Item = Feature> {
        self.spec.options.iter().copied().chain([self.spec.store]).filter(|feature| match feature {
            Feature::Ban => self.spec.usage == Usage::Busy,
            Feature::Presence => !self.spec.consumers.is_empty(),
            Feature::Webhook => !self.lifetime().was_deleted(),
            _ => true,
        })
    }

    pub(super) async fn create(&self, app: &App) -> Check {
        app.stage.sleep(app.stage.below(500 * MILLI)).await;
        if self.spec.has(Feature::Unnamed) {
            let settings = self.spec.settings(HISTORY_SIZE).to_string();
            let created = app.manage(app.any_node(), "POST /channels", &settings, RESPONSE_TIME_MAX).await.body;
            ensure!(created["token"].is_string(), "a creation got {created}");
            self.unnamed.get_or_init(|| (text(&created["data"]["id"]), text(&created["token"])));
        } else if self.spec.has(Feature::Live) {
            app.stage.call(&format!("PUT /channels/{}", self.spec.name), "{}").await?;
        }
        Ok(())
    }

    /// Builds a request for a route below the channel.
    pub(super) fn request(&self, method: &str, route: &str, headers: &str, body: &str) -> String {
        http_request(&format!("{method} /channels/{}{route}", self.address()), self.token(), headers, body)
    }

    pub(super) async fn exchange(&self, app: &App, server: usize, request: String, patience: u64) -> Check<Response> {
        let line = request.lines().next().unwrap().to_owned();
        let needs = match self.spec.store {
            Feature::Shared if line.contains("/hooks") => Needs::AllRelays,
            _ if line.starts_with("POST") && line.contains("/messages") => self.publish_needs(app),
            _ => self.needs(),
        };
        let response = app.stage.exchange(server, request).response(patience).await;
        let is_expected = match response.status {
            200 | 201 => true,
            404 => {
                self.lifetime().record_absence(response.span.clone());
                true
            }
            409 | 410 => response.body["code"] == "closed" && self.spec.has(Feature::Stream),
            _ => app.is_excused(server, needs, &response),
        };
        ensure!(is_expected, "{line:?} on server {server} got {response:?}: {:?}", self.spec);
        Ok(response)
    }

    pub(super) async fn get(&self, app: &App, server: usize, route: &str) -> Check<Response> {
        self.exchange(app, server, self.request("GET", route, "", ""), PATIENCE).await
    }

    /// Records and returns a cursor of a response.
    pub(super) fn cursor(&self, response: &Response, value: &Value) -> Option<Cursor> {
        Cursor::parse(value).inspect(|cursor| self.lifetime().record_generation(&cursor.generation, &response.span))
    }

    /// Gets the channel, which does not count as a use.
    pub(super) async fn describe(&self, app: &App, server: usize) -> Check<Response> {
        let request = http_request(&format!("GET /channels/{}", self.address()), API_TOKEN, "", "");
        let response = self.exchange(app, server, request, PATIENCE).await?;
        if response.status == 200 {
            // Permitted by docs/spec/relays.md#what-stays-per-relay: each relay has its own id for a channel.
            let field = if self.spec.has(Feature::Shared) { "name" } else { "id" };
            self.lifetime().record_id(&text(&response.body["data"][field]), &response.span);
        }
        Ok(response)
    }

    /// Looks for the channel shortly before each end of its countdown, when nobody else may notice that it is missing.
    pub(super) async fn audit(&self, app: &App) -> Check {
        const LEAD: u64 = 200 * MILLI;
        while !self.is_gone() {
            let (now, kept_until) = (app.stage.now(), self.kept_until());
            app.stage
                .sleep_until(if kept_until > now + 2 * LEAD { kept_until - LEAD } else { now + self.spec.timeout / 2 })
                .await;
            self.describe(app, self.any_server(app)).await?;
        }
        Ok(())
    }

    /// The messages that were confirmed before a time, and that a history of this generation must have.
    pub(super) fn retained(&self, app: &App, generation: &str, before: u64) -> Vec<Receipt> {
        let is_retained = |receipt: &&Receipt| {
            let survives_reset = self.spec.has(Feature::Shared) && !app.timeline.may_roll_back(&receipt.span);
            receipt.span.end < before && (receipt.cursor.generation == generation || survives_reset)
        };
        self.ledger().receipts().iter().filter(is_retained).cloned().collect()
    }

    pub(super) fn check(&self, timeline: &Timeline) -> Check {
        let result = self.lifetime().check(self.spec.store, timeline);
        let result = result.and_then(|()| self.ledger().check()).and_then(|()| self.webhooks.check());
        result.and_then(|()| self.members.check()).map_err(|reason| format!("{reason}: {:?}", self.spec))
    }
}
