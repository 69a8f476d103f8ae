//! The broker: channels, subscriptions, routing, histories and presence. It knows no protocol and no connection state.
//!
//! Adapters call the methods in `api`, and the broker responds with `BrokerEvent`s. [`Broker`] only delegates: each part owns
//! its state, and receives the parts that it uses as arguments. `dispatch` handles peer messages and timers, and `lifecycle`
//! coordinates the parts when channels or nodes come and go. ARCHITECTURE.md lists the layers, which a test enforces.

pub(crate) mod access;
mod api;
pub(crate) mod bus;
pub(crate) mod channels;
pub(crate) mod clients;
mod cluster;
pub(crate) mod consumers;
mod directory;
mod dispatch;
pub(crate) mod ephemeral;
pub(crate) mod history;
mod lifecycle;
mod parts;
pub(crate) mod presence;
pub(crate) mod router;
#[expect(clippy::disallowed_fields, clippy::disallowed_methods, reason = "the store decides where a channel is kept")]
pub(crate) mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::base::id::{ChannelId, ClientId};
use crate::base::lookup_map::HashKey;
use crate::base::time::Time;
use crate::codec::encoding::Encoder;
use crate::context::Cx;
use crate::model::catalogue::Catalogue;
use crate::model::members::Members;
use crate::model::operator::DiskTrouble;
use crate::model::revocations::EngineRevocations;
use crate::settings::Config;
use crate::telemetry::metrics::Metrics;
use crate::users::authenticator::{Authenticator, Current};
use crate::users::namespaces::Namespaces;
use crate::users::schedules::Schedules;
use crate::users::{Reload, digest};
use bus::interface::{Key, ShardAddr};
use bus::retired::Retired;
use bus::{Bus, Common};
use cluster::status::Status;
use cluster::summaries::Summaries;
use consumers::webhooks::Webhooks;
use ephemeral::EphemeralChannels;
pub(crate) use lifecycle::restoration::Restoration;
use parts::{CatalogueWork, Clients, EpochParts, Requests, SessionParts, Settings};
use router::Router;
use router::table::ChannelEntry;
use store::HistoryStore;

/// The optional capabilities that the adapters of a node need.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Capabilities {
    pub(crate) ephemeral_channels: bool,
    /// Whether `EphemeralEvent::Occupancy` is reported.
    pub(crate) occupancy: bool,
}

/// The state that a [`Bus`] borrows.
struct Shared {
    router: Router,
    catalogue: Catalogue,
    common: Common,
}

impl Shared {
    fn current(&self) -> Current<'_> {
        let (encoder, engine) = (&self.router.encoder, &self.common.engine_revocations);
        Current {
            now: encoder.now,
            millis: encoder.millis(),
            catalogue: &self.catalogue,
            engine,
            lacks_definitions: self.common.lacks_definitions,
            allows_escapes: self.common.allows_escapes,
        }
    }

    #[inline]
    fn bus<'a>(&'a mut self, cx: &'a mut Cx) -> Bus<'a> {
        let Shared { router, catalogue, common } = self;
        Bus { now: cx.now, config: cx.config, env: cx.env, out: cx.out, router, catalogue, common }
    }
}

/// The broker of one shard. A new part belongs in one of the groups of `parts`.
pub(crate) struct Broker {
    settings: Settings,
    changes: CatalogueWork,
    requests: Requests,
    clients: Clients,
    session: SessionParts,
    epoch: EpochParts,
    // These have state of several lifetimes, so `lifecycle` reports each event to them.
    shared: Shared,
    store: HistoryStore,
    webhooks: Webhooks,
    status: Status,
    /// Collections of earlier epochs and node sessions, which are dropped in steps.
    retired: Retired,
    step_timer: Option<Time>,
    /// When the background jobs continue, if the epoch has not opened by then.
    background_pause: Option<Time>,
}

impl Broker {
    /// A router whose epoch is open belongs to a node that is alone from the start.
    pub(crate) fn new(router: Router, config: &Config, hash_key: &HashKey, capabilities: Capabilities) -> Self {
        let is_alone = router.authority.opened() > 0;
        Broker {
            settings: Settings::new(config),
            changes: CatalogueWork::default(),
            requests: Requests::new(config, hash_key),
            clients: Clients::new(router.membership.shard(), config),
            session: SessionParts::new(capabilities.occupancy),
            epoch: EpochParts::default(),
            shared: Shared {
                router,
                catalogue: Catalogue::new(),
                common: Common::new(capabilities.ephemeral_channels),
            },
            store: HistoryStore::new(config, is_alone),
            webhooks: Webhooks::default(),
            status: Status::new(is_alone, config.shards),
            retired: Retired::default(),
            step_timer: None,
            background_pause: None,
        }
    }

    pub(crate) fn configure(&mut self, config: &Config) {
        *self.settings.authenticator = Authenticator::new(config, &config.jwt);
        self.settings.namespaces = Arc::new(Namespaces::of(config));
        self.shared.common.allows_escapes = config.escapes;
        self.shared.common.quotas.set_namespaces(&self.settings.namespaces);
        self.shared.common.leased_namespaces = store::leased_namespaces(&self.settings.namespaces);
        self.settings.schedules = Arc::new(Schedules::of(config));
        self.settings.summaries = Summaries::new(
            self.settings.namespaces.digest(),
            self.settings.schedules.digest(),
            digest::of_jwt(&config.jwt),
        );
        self.store.configure(config);
        self.store.configure_namespaces(&mut self.shared.common, &self.settings.namespaces);
        self.configure_bridge(config);
        if config.engine.is_some() {
            self.shared.common.engine_revocations = EngineRevocations::Loading;
        }
    }

    pub(crate) fn reload(&mut self, cx: &mut Cx, reload: Reload) {
        let before = self.settings.namespaces.clone();
        if let Some(schedules) = reload.schedules() {
            self.settings.schedules = schedules;
        }
        if reload.apply(cx.now, &mut self.settings.namespaces, &mut self.settings.authenticator) {
            self.requests.key_waiters.on_loaded(&mut self.shared.bus(cx));
        }
        if !Arc::ptr_eq(&before, &self.settings.namespaces) {
            self.shared.common.leased_namespaces = store::leased_namespaces(&self.settings.namespaces);
            self.store.on_leases(&mut self.shared.bus(cx));
            self.clients.rights.clear(&mut self.shared.bus(cx), &self.settings.namespaces);
            self.clients.rights.review(&mut self.shared.bus(cx), &self.clients.users);
            self.settings.withholding_rules.clear();
            self.warn_about_feed_sources(cx);
            self.store.on_namespaces_reloaded(&mut self.shared.bus(cx), &self.settings.namespaces);
            store::announce_retentions(&mut self.shared.bus(cx), &self.settings.namespaces);
            self.changes.entry_updates.start(
                &mut self.shared.bus(cx),
                &mut self.requests.control,
                &self.settings.namespaces,
            );
            self.changes.namespace_check.start(&mut self.shared.bus(cx), &self.settings.namespaces);
        }
        self.update_bridged_namespaces(cx);
        if self.shared.common.quotas.set_namespaces(&self.settings.namespaces) {
            self.store.partition_mut().on_namespaces_changed(&mut self.shared.bus(cx));
        }
        self.settings.summaries.set_namespaces(
            &mut self.shared.bus(cx),
            self.settings.namespaces.digest(),
            self.settings.schedules.digest(),
        );
        self.review_conversions(cx);
    }

    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.shared.catalogue
    }

    pub(crate) fn members(&self) -> &Members {
        self.shared.router.membership.members()
    }

    pub(crate) fn ephemeral(&self) -> &EphemeralChannels {
        &self.session.ephemeral
    }

    /// A channel's entry in this shard's subscription table.
    pub(crate) fn entry(&self, channel: ChannelId) -> Option<&ChannelEntry> {
        self.shared.router.table.get(channel)
    }

    #[inline]
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.router.metrics
    }

    #[inline]
    pub(crate) fn metrics_mut(&mut self) -> &mut Metrics {
        &mut self.shared.router.metrics
    }

    /// Encodes messages, and knows the wall-clock time.
    #[inline]
    pub(crate) fn encoder(&mut self) -> &mut Encoder {
        &mut self.shared.router.encoder
    }

    /// The time in milliseconds since 1970, or 0 if the host does not report it.
    pub(crate) fn millis(&self) -> u64 {
        self.shared.router.encoder.millis()
    }

    pub(crate) fn addr(&self) -> ShardAddr {
        (self.shared.router.membership.node_session(), self.shared.router.membership.shard())
    }

    /// The id of a client of this shard. No client has the key 0.
    pub(crate) fn client(&self, key: Key) -> ClientId {
        let (node_session, shard) = self.addr();
        ClientId { session: node_session, shard, serial: key.0 }
    }

    pub(crate) fn disk_trouble(&self) -> Option<DiskTrouble> {
        self.status.disk_trouble()
    }
}
