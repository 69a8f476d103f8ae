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
pub(crate) mod presence;
pub(crate) mod router;
#[expect(clippy::disallowed_fields, clippy::disallowed_methods, reason = "the store decides where a channel is kept")]
pub(crate) mod store;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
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
use crate::peer_message::{LinkMessage, PeerId};
use crate::settings::{Config, JwtSettings};
use crate::telemetry::metrics::Metrics;
use crate::users::authenticator::{Authenticator, Current};
use crate::users::namespaces::Namespaces;
use crate::users::schedules::Schedules;
use crate::users::{Reload, digest};
use access::key_waiters::KeyWaiters;
use access::recheck::RecheckRequests;
use access::revocation::TokenUsers;
use access::rights::BackendRights;
use access::users::UserConnections;
use bus::control::ControlRequests;
use bus::interface::{Key, ShardAddr};
use bus::relays::RelayRequests;
use bus::retired::Retired;
use bus::withdrawals::ReceivedReleases;
use bus::{Bus, Common};
use channels::acknowledgements::Acknowledgements;
use channels::conversions::Conversions;
use channels::define::DefineRequests;
use channels::delete::DeleteRequests;
use channels::expiry::Expiries;
use channels::fence_requests::FenceRequests;
use channels::fencing::Fencing;
use channels::namespace_check::NamespaceCheck;
use channels::open::Openings;
use channels::removals::Removals;
use channels::statistics::Statistics;
use channels::unused::UnusedChannels;
use channels::updates::Unshared;
use clients::bridge::Imports;
use clients::publishes::Publishes;
use clients::subscriptions::Subscriptions;
use cluster::epochs::Epochs;
use cluster::rebalance::{Adoption, Release};
use cluster::status::Status;
use cluster::summaries::Summaries;
use consumers::feeds::Feeds;
use consumers::readers::Readers;
use consumers::webhooks::Webhooks;
use consumers::wildcards::Wildcards;
use directory::departures::Departures;
use directory::publisher_reports::PublisherReports;
use directory::recounts::Recounts;
use ephemeral::EphemeralChannels;
pub(crate) use lifecycle::restoration::Restoration;
use presence::Presence;
use router::Router;
use router::table::ChannelEntry;
use store::{AppliedDefinitions, EntryUpdates, HistoryStore};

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
        }
    }

    #[inline]
    fn bus<'a>(&'a mut self, cx: &'a mut Cx) -> Bus<'a> {
        let Shared { router, catalogue, common } = self;
        Bus { now: cx.now, config: cx.config, env: cx.env, out: cx.out, router, catalogue, common }
    }
}

/// The broker of one shard. The functions in `lifecycle` name every field.
pub(crate) struct Broker {
    shared: Shared,
    subscriptions: Subscriptions,
    authenticator: Box<Authenticator>,
    namespaces: Arc<Namespaces>,
    schedules: Arc<Schedules>,
    rights: Box<BackendRights>,
    rechecks: RecheckRequests,
    key_waiters: KeyWaiters,
    token_users: TokenUsers,
    users: UserConnections,
    acknowledgements: Acknowledgements,
    publishes: Publishes,
    readers: Readers,
    store: HistoryStore,
    webhooks: Webhooks,
    feeds: Feeds,
    wildcards: Box<Wildcards>,
    imports: Imports,
    ephemeral: EphemeralChannels,
    presence: Presence,
    statistics: Statistics,
    control: ControlRequests,
    relays: RelayRequests,
    openings: Openings,
    defines: DefineRequests,
    deletes: DeleteRequests,
    entry_updates: EntryUpdates,
    definitions: Box<AppliedDefinitions>,
    expiries: Expiries,
    fencing: Fencing,
    fence_requests: FenceRequests,
    unused: UnusedChannels,
    publisher_reports: PublisherReports,
    epochs: Epochs,
    release: Release,
    adoption: Adoption,
    departures: Departures,
    recounts: Recounts,
    releases: ReceivedReleases,
    removals: Removals,
    unshared: Unshared,
    retired: Retired,
    step_timer: Option<Time>,
    /// When the background jobs continue, if the epoch has not opened by then.
    background_pause: Option<Time>,
    status: Status,
    summaries: Summaries,
    namespace_check: NamespaceCheck,
    conversions: Conversions,
    /// Peer messages for owners that may not decide yet.
    postponed: VecDeque<(PeerId, LinkMessage)>,
}

impl Broker {
    /// A router whose epoch is open belongs to a node that is alone from the start.
    pub(crate) fn new(router: Router, config: &Config, hash_key: &HashKey, capabilities: Capabilities) -> Self {
        let is_alone = router.authority.opened() > 0;
        Broker {
            subscriptions: Subscriptions::new(router.membership.shard(), config),
            shared: Shared {
                router,
                catalogue: Catalogue::new(),
                common: Common::new(capabilities.ephemeral_channels),
            },
            authenticator: Box::new(Authenticator::new(config, &JwtSettings::default())),
            namespaces: Arc::default(),
            rights: Box::default(),
            rechecks: RecheckRequests::default(),
            key_waiters: KeyWaiters::default(),
            token_users: TokenUsers::default(),
            users: UserConnections::default(),
            acknowledgements: Acknowledgements::default(),
            publishes: Publishes::default(),
            readers: Readers::default(),
            store: HistoryStore::new(config, is_alone),
            webhooks: Webhooks::default(),
            feeds: Feeds::default(),
            wildcards: Box::default(),
            imports: Default::default(),
            ephemeral: EphemeralChannels::new(capabilities.occupancy),
            presence: Presence::default(),
            statistics: Statistics::default(),
            control: ControlRequests::new(config, hash_key),
            relays: RelayRequests::default(),
            openings: Openings::new(hash_key),
            defines: DefineRequests::default(),
            deletes: DeleteRequests::default(),
            entry_updates: EntryUpdates::default(),
            definitions: Box::default(),
            expiries: Expiries::default(),
            fencing: Fencing::default(),
            fence_requests: FenceRequests::default(),
            unused: UnusedChannels::default(),
            publisher_reports: PublisherReports::default(),
            epochs: Epochs::default(),
            release: Release::default(),
            adoption: Adoption::default(),
            departures: Departures::default(),
            recounts: Recounts::default(),
            releases: ReceivedReleases::default(),
            removals: Removals::default(),
            unshared: Unshared::default(),
            retired: Retired::default(),
            step_timer: None,
            background_pause: None,
            status: Status::new(is_alone, config.shards),
            schedules: Arc::default(),
            summaries: Summaries::new(0, 0, 0),
            namespace_check: NamespaceCheck::default(),
            conversions: Conversions::default(),
            postponed: VecDeque::new(),
        }
    }

    pub(crate) fn configure(&mut self, config: &Config) {
        *self.authenticator = Authenticator::new(config, &config.jwt);
        self.namespaces = Arc::new(Namespaces::of(config));
        self.shared.common.quotas.set_namespaces(&self.namespaces);
        self.shared.common.leased_namespaces = store::leased_namespaces(&self.namespaces);
        self.schedules = Arc::new(Schedules::of(config));
        self.summaries = Summaries::new(self.namespaces.digest(), self.schedules.digest(), digest::of_jwt(&config.jwt));
        self.store.configure(config);
        self.store.configure_namespaces(&mut self.shared.common, &self.namespaces);
        self.configure_bridge(config);
        if config.engine.is_some() {
            self.shared.common.engine_revocations = EngineRevocations::Loading;
        }
    }

    pub(crate) fn reload(&mut self, cx: &mut Cx, reload: Reload) {
        let before = self.namespaces.clone();
        if let Some(schedules) = reload.schedules() {
            self.schedules = schedules;
        }
        if reload.apply(cx.now, &mut self.namespaces, &mut self.authenticator) {
            self.key_waiters.on_loaded(&mut self.shared.bus(cx));
        }
        if !Arc::ptr_eq(&before, &self.namespaces) {
            self.shared.common.leased_namespaces = store::leased_namespaces(&self.namespaces);
            self.store.on_leases(&mut self.shared.bus(cx));
            self.rights.clear(&mut self.shared.bus(cx), &self.namespaces);
            self.rights.review(&mut self.shared.bus(cx), &self.users);
            self.warn_about_feed_sources(cx);
            self.store.on_namespaces_reloaded(&mut self.shared.bus(cx), &self.namespaces);
            store::announce_retentions(&mut self.shared.bus(cx), &self.namespaces);
            self.entry_updates.start(&mut self.shared.bus(cx), &mut self.control, &self.namespaces);
            self.namespace_check.start(&mut self.shared.bus(cx), &self.namespaces);
        }
        self.update_bridged_namespaces(cx);
        if self.shared.common.quotas.set_namespaces(&self.namespaces) {
            self.store.partition_mut().on_namespaces_changed(&mut self.shared.bus(cx));
        }
        self.summaries.set_namespaces(&mut self.shared.bus(cx), self.namespaces.digest(), self.schedules.digest());
        self.review_conversions(cx);
    }

    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.shared.catalogue
    }

    pub(crate) fn members(&self) -> &Members {
        self.shared.router.membership.members()
    }

    pub(crate) fn ephemeral(&self) -> &EphemeralChannels {
        &self.ephemeral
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
