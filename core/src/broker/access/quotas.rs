//! Applies the limits per user and namespace to every protocol: message size, message rate and connections per user.
//! An *account* is whom a client counts as, such as a user or an IP address. A *meter* measures one account's rate in one namespace.

use std::net::IpAddr;
use std::sync::Arc;

use crate::auth::account::{Account, Standing};
use crate::auth::grant::Grant;
use crate::base::id::{ChannelId, ConnId, FIRST_SHARD, ShardId};
use crate::base::time::Time;
use crate::broker::bus::interface::BrokerEvent;
use crate::broker::bus::quota_state::Quotas;
use crate::broker::bus::{Bus, Common, Deferred, Timer};
use crate::broker::router::Sender;
use crate::model::name::ChannelName;
use crate::model::refusal::{PublishError, SizeLimit};
use crate::peer_message::{NodeCommand, RateUse};
use crate::settings::Config;
use crate::telemetry::metrics::Limit;

/// The default of `maxMessageSize` for users and anonymous clients.
pub(in crate::broker) const SIZE_DEFAULT: usize = 64 << 10;
/// The default of `maxMessageRate` for users.
const RATE_DEFAULT: u64 = 50;

/// A meter's namespace and account.
type MeterKey = (Arc<str>, Account);

/// What the quotas would accept from one publisher now, if each message were published on its own.
#[derive(Debug)]
pub(crate) struct Headroom {
    size_max: Option<u64>,
    messages: usize,
}

impl Headroom {
    /// The size of the largest message that the quotas and the node accept.
    pub(crate) fn size_max(&self, config: &Config) -> u64 {
        self.size_max.unwrap_or(u64::MAX).min(config.message_bytes_max as u64)
    }

    /// Returns whether a further message of this size is within the quotas. Only publishing it counts towards them.
    pub(crate) fn take(&mut self, size: usize) -> bool {
        let fits = self.messages > 0 && self.size_max.is_none_or(|limit| size as u64 <= limit);
        self.messages -= usize::from(fits);
        fits
    }
}

/// The size limit of a publisher on a name, and its meter and rate. `account` is that of a publisher who is not a user.
fn limits(
    (quotas, config): (&Quotas, &Config),
    name: &ChannelName,
    standing: Standing,
    account: impl FnOnce(&Quotas) -> Option<Account>,
) -> (Option<u64>, Option<(MeterKey, u64)>) {
    let (namespace, limits) = quotas.get(name).unzip();
    let limits = limits.unwrap_or_default();
    let has_default_size = !matches!(standing, Standing::Trusted) && !config.is_message_size_set;
    let metered = match standing {
        Standing::User(user) => limits.message_rate.or(Some(RATE_DEFAULT)).zip(Some(Account::User(user.clone()))),
        Standing::Trusted | Standing::Anonymous => {
            limits.message_rate.limit().and_then(|rate| Some((rate, account(quotas)?)))
        }
    };
    // The channels in no namespace share one meter.
    let metered = metered.map(|(rate, account)| ((namespace.cloned().unwrap_or_default(), account), rate));
    (limits.message_size.or(has_default_size.then_some(SIZE_DEFAULT as u64)), metered)
}

/// Whether any quota can apply to the messages of a publisher.
#[inline]
fn may_apply(quotas: &Quotas, standing: Standing) -> bool {
    quotas.limits_messages() || !matches!(standing, Standing::Trusted)
}

pub(in crate::broker) fn headroom(
    (quotas, config): (&Quotas, &Config),
    now: Time,
    name: Option<&ChannelName>,
    standing: Standing,
    account: impl FnOnce() -> Option<Account>,
) -> Headroom {
    let name = name.filter(|_| may_apply(quotas, standing));
    let (size_max, metered) =
        name.map(|name| limits((quotas, config), name, standing, |_| account())).unwrap_or_default();
    Headroom { size_max, messages: metered.map_or(usize::MAX, |(meter, rate)| quotas.available(now, &meter, rate)) }
}

/// Checks messages of these sizes, and counts them if they may be published. Channels without a name have no quotas.
#[inline]
pub(in crate::broker) fn check(
    bus: &mut Bus,
    channel: ChannelId,
    standing: Standing,
    account: impl FnOnce(&Quotas) -> Option<Account>,
    sizes: impl Iterator<Item = usize>,
) -> Result<(), PublishError> {
    let catalogue = bus.catalogue;
    match may_apply(&bus.common.quotas, standing).then(|| catalogue.name_of(channel)).flatten() {
        Some(name) => check_name(bus, name, standing, account, sizes),
        None => Ok(()),
    }
}

/// Like [`check`], for a name that need not have a channel.
pub(in crate::broker) fn check_name(
    bus: &mut Bus,
    name: &ChannelName,
    standing: Standing,
    account: impl FnOnce(&Quotas) -> Option<Account>,
    sizes: impl Iterator<Item = usize>,
) -> Result<(), PublishError> {
    let (size_max, metered) = limits((&bus.common.quotas, bus.config), name, standing, account);
    let (count, largest) = sizes.fold((0u32, 0), |(count, largest), size| (count.saturating_add(1), size.max(largest)));
    if let Some(limit) = size_max.filter(|limit| largest as u64 > *limit) {
        bus.limit_reached(Limit::NamespaceMessageSize);
        return Err(PublishError::TooLargeForNamespace(SizeLimit::new(limit)));
    }
    let Some((meter, rate)) = metered.filter(|_| count > 0) else { return Ok(()) };
    let shards = bus.shards();
    let Some(report) = bus.common.quotas.take(bus.now, meter, (count, rate), shards) else {
        bus.limit_reached(Limit::NamespaceMessageRate);
        return Err(PublishError::RateLimited);
    };
    if let Some(used) = report.map(Arc::new) {
        bus.send_to_siblings(|| NodeCommand::RateUsed(Arc::clone(&used)));
    }
    start_sweep(bus);
    Ok(())
}

/// Takes back messages that [`check`] has counted.
pub(in crate::broker) fn refund(bus: &mut Bus, grant: &Grant, from: IpAddr, messages: usize) {
    let Some(name) = bus.catalogue.name_of(grant.channel()) else { return };
    let (_, metered) = limits((&bus.common.quotas, bus.config), name, grant.standing(), |_| grant.account(from));
    if let Some((meter, rate)) = metered {
        let (messages, shards) = (u32::try_from(messages).unwrap_or(u32::MAX), bus.shards());
        if let Some(refund) = bus.common.quotas.refund(bus.now, meter, (messages, rate), shards).map(Arc::new) {
            bus.send_to_siblings(|| NodeCommand::RateUsed(Arc::clone(&refund)));
        }
    }
}

/// Like [`check`], for one message of a connection's own client.
#[inline]
pub(in crate::broker) fn check_subscriber(
    bus: &mut Bus,
    sender: &Sender,
    standing: Standing,
    size: usize,
) -> Result<(), PublishError> {
    check(bus, sender.channel, standing, |quotas| quotas.account(sender.client.serial), std::iter::once(size))
}

/// Records the account of a new subscription. `is_own` means that the connection was opened for this subscription, so its messages are
/// published without a `Grant`.
#[inline]
pub(in crate::broker) fn add_subscription(bus: &mut Bus, serial: u64, grant: &Grant, from: IpAddr, is_own: bool) {
    let quotas = &mut bus.common.quotas;
    if is_own && grant.permissions().send && matches!(grant.standing(), Standing::Anonymous) {
        quotas.add_anonymous(serial);
    }
    let has_rate = is_own
        && quotas.limits_messages()
        && quotas.of(bus.catalogue, grant.channel()).is_some_and(|(_, limits)| limits.message_rate.limit().is_some());
    if (has_rate || bus.config.engine.is_some())
        && let Some(account) = grant.account(from)
    {
        quotas.add_account(serial, account);
    }
}

/// The account that a client's requests to Redis (the engine) count towards. `None` for the API token, and on a node without an engine.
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

/// Forgets the account of a subscription or request that has ended.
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

/// On shard 0: counts a user's connection, or tells its shard that the user has too many.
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
