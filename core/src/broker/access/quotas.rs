//! Applies the limits per user and namespace to the messages and connections of every protocol.

use std::net::IpAddr;
use std::sync::Arc;

use crate::auth::account::Account;
use crate::auth::grant::Grant;
use crate::base::id::{ChannelId, ConnId, FIRST_SHARD, ShardId};
use crate::base::time::Time;
use crate::broker::bus::interface::BrokerEvent;
use crate::broker::bus::quota_state::Quotas;
use crate::broker::bus::{Bus, Common, Deferred, Timer};
use crate::broker::router::Sender;
use crate::model::catalogue::Catalogue;
use crate::model::refusal::{PublishError, SizeLimit};
use crate::peer_message::{NodeCommand, RateUse};
use crate::telemetry::metrics::Limit;

/// What the quotas would accept from one publisher now, if each message were published on its own.
#[derive(Debug)]
pub(crate) struct Headroom {
    size_max: Option<u64>,
    messages: usize,
}

impl Headroom {
    /// Returns whether a further message of this size is within the quotas. Only publishing it counts towards them.
    pub(crate) fn take(&mut self, size: usize) -> bool {
        let fits = self.messages > 0 && self.size_max.is_none_or(|limit| size as u64 <= limit);
        self.messages -= usize::from(fits);
        fits
    }
}

pub(in crate::broker) fn headroom(
    quotas: &Quotas,
    catalogue: &Catalogue,
    now: Time,
    channel: ChannelId,
    account: impl FnOnce() -> Option<Account>,
) -> Headroom {
    let limited = quotas.limits_messages().then(|| quotas.of(catalogue, channel));
    let Some((namespace, limits)) = limited.flatten() else { return Headroom { size_max: None, messages: usize::MAX } };
    let messages =
        limits.message_rate.and_then(|rate| Some(quotas.available(now, &(namespace.clone(), account()?), rate)));
    Headroom { size_max: limits.message_size, messages: messages.unwrap_or(usize::MAX) }
}

/// Checks messages of these sizes, and counts them if they may be published.
#[inline]
pub(in crate::broker) fn check(
    bus: &mut Bus,
    channel: ChannelId,
    account: impl FnOnce(&Bus) -> Option<Account>,
    sizes: impl Iterator<Item = usize>,
) -> Result<(), PublishError> {
    let limited = bus.common.quotas.limits_messages().then(|| bus.common.quotas.of(bus.catalogue, channel));
    let Some((namespace, limits)) = limited.flatten() else { return Ok(()) };
    let (count, largest) = sizes.fold((0u32, 0), |(count, largest), size| (count.saturating_add(1), size.max(largest)));
    let namespace = namespace.clone();
    check_size(bus, limits.message_size, largest)?;
    let Some((rate, account)) = limits.message_rate.filter(|_| count > 0).and_then(|rate| Some((rate, account(bus)?)))
    else {
        return Ok(());
    };
    let shards = bus.shards();
    let Some(report) = bus.common.quotas.take(bus.now, (namespace, account), (count, rate), shards) else {
        bus.limit_reached(Limit::NamespaceMessageRate);
        return Err(PublishError::RateLimited);
    };
    if let Some(used) = report.map(Arc::new) {
        bus.send_to_siblings(|| NodeCommand::RateUsed(Arc::clone(&used)));
    }
    start_sweep(bus);
    Ok(())
}

pub(in crate::broker) fn check_size(bus: &mut Bus, limit: Option<u64>, size: usize) -> Result<(), PublishError> {
    if let Some(limit) = limit.filter(|limit| size as u64 > *limit) {
        bus.limit_reached(Limit::NamespaceMessageSize);
        return Err(PublishError::TooLargeForNamespace(SizeLimit::new(limit)));
    }
    Ok(())
}

/// Like [`check`], for one message of a subscriber.
#[cold]
pub(in crate::broker) fn check_subscriber(bus: &mut Bus, sender: &Sender, size: usize) -> Result<(), PublishError> {
    check(bus, sender.channel, |bus| bus.common.quotas.account(sender.client.serial), std::iter::once(size))
}

/// Records whom a new subscription counts as.
#[inline]
pub(in crate::broker) fn add_subscription(bus: &mut Bus, serial: u64, grant: &Grant, from: IpAddr) {
    let quotas = &mut bus.common.quotas;
    let has_rate = quotas.of(bus.catalogue, grant.channel()).is_some_and(|(_, limits)| limits.message_rate.is_some());
    if (has_rate || bus.config.engine.is_some())
        && let Some(account) = grant.account(from)
    {
        quotas.add_account(serial, account);
    }
}

/// Whose share of the engine a client uses. `None` for the API token, and on a node without an engine.
#[inline]
pub(in crate::broker) fn engine_account(bus: &Bus, grant: &Grant, from: IpAddr) -> Option<Account> {
    if bus.config.engine.is_some() { grant.account(from) } else { None }
}

/// Records whom a request without a subscription counts for: a publish, or a list of members.
#[inline]
pub(in crate::broker) fn add_request(bus: &mut Bus, serial: u64, grant: &Grant, from: IpAddr) {
    if let Some(account) = engine_account(bus, grant, from) {
        bus.common.quotas.add_account(serial, account);
    }
}

/// A subscription or such a request has ended.
#[inline]
pub(in crate::broker) fn remove_client(bus: &mut Bus, serial: u64) {
    bus.common.quotas.remove_account(serial, bus.router.has_store_requests());
}

pub(in crate::broker) fn on_rate_used(bus: &mut Bus, used: &RateUse) {
    bus.common.quotas.add_use(bus.now, used);
    start_sweep(bus);
}

fn start_sweep(bus: &mut Bus) {
    if bus.common.quotas.timer.is_none() {
        on_timer(bus);
    }
}

pub(in crate::broker) fn on_timer(bus: &mut Bus) {
    let (mut timer, at) = (None, bus.common.quotas.sweep(bus.now, bus.config.list_chunk));
    bus.set_timer(&mut timer, Timer::MessageRates, at);
    bus.common.quotas.timer = timer;
}

/// Has shard 0 count a connection as this user's. A client may log in at any time, so one that exceeds the limit is closed and
/// not refused.
pub(in crate::broker) fn add_user(bus: &mut Bus, conn: ConnId, user: &Arc<str>) {
    if bus.config.clients_per_user_max > 0 && bus.common.quotas.is_new_user(conn, user) {
        if let Some(previous) = bus.common.quotas.set_user(conn, Some(user.clone())) {
            bus.defer(Deferred::UserLeft(previous, conn));
        }
        bus.defer(Deferred::UserJoined(user.clone(), conn));
    }
}

#[inline]
pub(in crate::broker) fn remove_user(common: &mut Common, conn: ConnId) {
    if let Some(user) = common.quotas.set_user(conn, None) {
        common.defer(Deferred::UserLeft(user, conn));
    }
}

/// On shard 0.
pub(in crate::broker) fn on_user_joined(bus: &mut Bus, from: ShardId, user: Arc<str>, conn: ConnId) {
    debug_assert_eq!(bus.shard(), FIRST_SHARD);
    if !bus.common.quotas.enter(user.clone(), (from, conn), bus.config.clients_per_user_max) {
        bus.send_to_shard(from, NodeCommand::UserRefused(user, conn));
    }
}

pub(in crate::broker) fn on_user_refused(bus: &mut Bus, user: &Arc<str>, conn: ConnId) {
    if !bus.common.quotas.is_new_user(conn, user) {
        bus.limit_reached(Limit::ClientsPerUser);
        bus.emit(BrokerEvent::UserLimit(conn));
    }
}
