//! The parts of the broker, grouped by how long their state lives.
//!
//! `lifecycle` replaces [`EpochParts`] when an epoch ends, and [`SessionParts`] when the node is evicted. The other groups stay, and it
//! calls those of their parts that depend on the event.

use std::collections::VecDeque;
use std::sync::Arc;

use super::access::key_waiters::KeyWaiters;
use super::access::recheck::RecheckRequests;
use super::access::revocation::TokenUsers;
use super::access::rights::BackendRights;
use super::access::users::UserConnections;
use super::bus::Bus;
use super::bus::control::ControlRequests;
use super::bus::relays::RelayRequests;
use super::bus::retired::Retired;
use super::bus::withdrawals::ReceivedReleases;
use super::channels::acknowledgements::Acknowledgements;
use super::channels::conversions::Conversions;
use super::channels::copies::Copies;
use super::channels::define::DefineRequests;
use super::channels::delete::DeleteRequests;
use super::channels::expiry::Expiries;
use super::channels::fence_requests::FenceRequests;
use super::channels::fencing::Fencing;
use super::channels::namespace_check::NamespaceCheck;
use super::channels::open::Openings;
use super::channels::removals::Removals;
use super::channels::statistics::Statistics;
use super::channels::unused::UnusedChannels;
use super::channels::updates::Unshared;
use super::clients::bridge::Imports;
use super::clients::multicast::Multicasts;
use super::clients::publishes::Publishes;
use super::clients::subscriptions::Subscriptions;
use super::cluster::epochs::Epochs;
use super::cluster::rebalance::{Adoption, Release};
use super::cluster::summaries::Summaries;
use super::consumers::feeds::Feeds;
use super::consumers::flush::Flush;
use super::consumers::readers::Readers;
use super::consumers::wildcards::Wildcards;
use super::directory::departures::Departures;
use super::directory::publisher_reports::PublisherReports;
use super::directory::recounts::Recounts;
use super::ephemeral::EphemeralChannels;
use super::presence::Presence;
use super::store::{AppliedDefinitions, EntryUpdates};
use crate::base::id::ShardId;
use crate::base::lookup_map::HashKey;
use crate::peer_message::{LinkMessage, PeerId};
use crate::settings::{Config, JwtSettings};
use crate::users::authenticator::Authenticator;
use crate::users::namespaces::Namespaces;
use crate::users::schedules::Schedules;

/// What the process has loaded from its configuration. Only a reload changes it.
pub(super) struct Settings {
    pub(super) authenticator: Box<Authenticator>,
    pub(super) namespaces: Arc<Namespaces>,
    pub(super) schedules: Arc<Schedules>,
    pub(super) summaries: Summaries,
    /// The patterns of the current rules that have been reported for withholding a message from a wildcard.
    pub(super) withholding_rules: Vec<String>,
}

impl Settings {
    pub(super) fn new(config: &Config) -> Self {
        Settings {
            authenticator: Box::new(Authenticator::new(config, &JwtSettings::default())),
            namespaces: Arc::default(),
            schedules: Arc::default(),
            summaries: Summaries::new(0, 0, 0),
            withholding_rules: Vec::new(),
        }
    }
}

/// Work that follows the catalogue, which lives as long as the process.
#[derive(Default)]
pub(super) struct CatalogueWork {
    pub(super) acknowledgements: Acknowledgements,
    pub(super) removals: Removals,
    pub(super) unshared: Unshared,
    pub(super) entry_updates: EntryUpdates,
    pub(super) definitions: Box<AppliedDefinitions>,
    pub(super) namespace_check: NamespaceCheck,
    pub(super) conversions: Conversions,
    pub(super) copies: Copies,
}

/// Pending requests. Each ends with a result or a timeout.
pub(super) struct Requests {
    pub(super) control: ControlRequests,
    pub(super) relays: RelayRequests,
    pub(super) openings: Openings,
    pub(super) defines: DefineRequests,
    pub(super) deletes: DeleteRequests,
    pub(super) expiries: Expiries,
    pub(super) unused: UnusedChannels,
    pub(super) key_waiters: KeyWaiters,
    pub(super) rechecks: RecheckRequests,
    pub(super) statistics: Statistics,
    pub(super) publishes: Publishes,
    pub(super) multicasts: Multicasts,
}

impl Requests {
    pub(super) fn new(config: &Config, hash_key: &HashKey) -> Self {
        Requests {
            control: ControlRequests::new(config, hash_key),
            openings: Openings::new(hash_key),
            relays: RelayRequests::default(),
            defines: DefineRequests::default(),
            deletes: DeleteRequests::default(),
            expiries: Expiries::default(),
            unused: UnusedChannels::default(),
            key_waiters: KeyWaiters::default(),
            rechecks: RecheckRequests::default(),
            statistics: Statistics::default(),
            publishes: Publishes::default(),
            multicasts: Multicasts::default(),
        }
    }
}

/// State about clients. It ends with them, and the adapters close all clients when the node is evicted.
pub(super) struct Clients {
    pub(super) subscriptions: Subscriptions,
    pub(super) readers: Readers,
    pub(super) wildcards: Box<Wildcards>,
    pub(super) rights: Box<BackendRights>,
    pub(super) token_users: TokenUsers,
    pub(super) users: UserConnections,
    pub(super) publisher_reports: PublisherReports,
    pub(super) recounts: Recounts,
    pub(super) releases: ReceivedReleases,
}

impl Clients {
    pub(super) fn new(shard: ShardId, config: &Config) -> Self {
        Clients {
            subscriptions: Subscriptions::new(shard, config),
            readers: Readers::default(),
            wildcards: Box::default(),
            rights: Box::default(),
            token_users: TokenUsers::default(),
            users: UserConnections::default(),
            publisher_reports: PublisherReports::default(),
            recounts: Recounts::default(),
            releases: ReceivedReleases::default(),
        }
    }
}

/// State that is void once the node has been evicted.
#[derive(Default)]
pub(super) struct SessionParts {
    pub(super) epochs: Epochs,
    /// Peer messages for owners that may not decide yet.
    pub(super) postponed: VecDeque<(PeerId, LinkMessage)>,
    pub(super) departures: Departures,
    pub(super) fencing: Fencing,
    pub(super) fence_requests: FenceRequests,
    pub(super) ephemeral: EphemeralChannels,
    pub(super) presence: Presence,
    pub(super) feeds: Feeds,
    pub(super) flush: Flush,
    pub(super) imports: Imports,
}

impl SessionParts {
    pub(super) fn new(reports_occupancy: bool) -> Self {
        SessionParts { ephemeral: EphemeralChannels::new(reports_occupancy), ..SessionParts::default() }
    }

    /// The parts for the next node session. Those that are named here keep a timer, or have collections that are too large to drop at
    /// once. Every other part starts empty.
    pub(super) fn successor(self, bus: &mut Bus, retired: &mut Retired) -> Self {
        SessionParts {
            feeds: self.feeds.successor(retired),
            imports: self.imports.successor(bus, retired),
            ephemeral: self.ephemeral.successor(retired),
            presence: self.presence.successor(retired),
            fencing: self.fencing.successor(),
            ..SessionParts::default()
        }
    }
}

/// The passes over this shard's channels that run once in each epoch.
#[derive(Default)]
pub(super) struct EpochParts {
    pub(super) release: Release,
    pub(super) adoption: Adoption,
}

impl EpochParts {
    /// Starts to release the channels that have moved away. The adoption waits until the epoch is open.
    pub(super) fn begin(bus: &mut Bus) -> Self {
        EpochParts { release: Release::start(bus), adoption: Adoption::default() }
    }
}
