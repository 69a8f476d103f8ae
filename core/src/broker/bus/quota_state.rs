//! The counters behind the limits per user and namespace: message rates, and connections per user. `access/quotas` applies them.
//! An *account* is whom a client counts as, such as a user or an IP address. *Siblings* are the other shards of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::auth::account::Account;
use crate::base::allowance::scaled;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId, ShardId};
use crate::base::name_table::NameTable;
use crate::base::time::Time;
use crate::model::catalogue::Catalogue;
use crate::model::name::ChannelName;
use crate::peer_message::RateUse;
use crate::users::namespaces::{NamespaceLimits, Namespaces};

const SECOND: Duration = Duration::from_secs(1);
/// The most meters that one step examines.
const STEP: usize = 4_096;

/// The rate limiter of one account in one namespace. It allows bursts of one second's worth of messages.
#[derive(Clone, Copy, Default, Debug)]
struct Meter {
    /// When the whole burst is available again.
    full_at: Time,
    /// Like `full_at`, for only the use by this shard's clients that it has not reported to its siblings.
    unreported_until: Time,
}

/// What one message costs at this rate.
fn interval(rate: u64) -> Duration {
    Duration::from_nanos((1_000_000_000 / rate.max(1)).max(1))
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Quotas {
    namespaces: NameTable<NamespaceLimits>,
    limits_messages: bool,
    /// The single-channel clients that may publish because of a rule for anonymous clients, by serial number.
    anonymous: BTreeSet<u64>,
    /// The account of each client, by serial number. It has the subscriptions in namespaces with a message rate. On a relay, it has all
    /// subscriptions, publishers, and queries of presence or occupancy.
    accounts: BoxedMap<u64, Account>,
    /// The entries of `accounts` whose clients have left while a batch of theirs may still wait for the store.
    departed: BTreeSet<u64>,
    meters: BTreeMap<(Arc<str>, Account), Meter>,
    /// The meter after which the removal of idle ones continues.
    swept: Option<(Arc<str>, Account)>,
    pub(in crate::broker) timer: Option<Time>,
    /// This shard's connections that count towards `WRS_MAX_CLIENTS_PER_USER`.
    users: BoxedMap<ConnId, Arc<str>>,
    /// On shard 0: each user's connections on all shards.
    node_users: BoxedMap<Arc<str>, BTreeSet<(ShardId, ConnId)>>,
}

impl Quotas {
    /// Returns whether the namespaces or their limits have changed.
    pub(in crate::broker) fn set_namespaces(&mut self, namespaces: &Namespaces) -> bool {
        let new: NameTable<_> = namespaces.limits().collect();
        self.limits_messages =
            new.iter().any(|(_, limits)| limits.message_size.limit().or(limits.message_rate.limit()).is_some());
        std::mem::replace(&mut self.namespaces, new) != self.namespaces
    }

    /// Whether any namespace sets a size or a rate of messages. The defaults do not count.
    #[inline]
    pub(in crate::broker) fn limits_messages(&self) -> bool {
        self.limits_messages
    }

    /// A channel's namespace, if that is configured.
    pub(in crate::broker) fn of(
        &self,
        catalogue: &Catalogue,
        channel: ChannelId,
    ) -> Option<(&Arc<str>, NamespaceLimits)> {
        if self.namespaces.is_empty() {
            return None;
        }
        self.get(catalogue.name_of(channel)?)
    }

    pub(in crate::broker) fn get(&self, name: &ChannelName) -> Option<(&Arc<str>, NamespaceLimits)> {
        self.namespaces.get_key_value(name.namespace()).map(|(name, limits)| (name, *limits))
    }

    pub(in crate::broker) fn add_anonymous(&mut self, serial: u64) {
        self.anonymous.insert(serial);
    }

    pub(in crate::broker) fn is_anonymous(&self, serial: u64) -> bool {
        self.anonymous.contains(&serial)
    }

    pub(in crate::broker) fn add_account(&mut self, serial: u64, account: Account) {
        self.departed.remove(&serial);
        self.accounts.insert(serial, account);
    }

    /// If the client's batch `may_be_queued`, the entry stays until [`Quotas::remove_departed`].
    #[inline]
    pub(in crate::broker) fn remove_account(&mut self, serial: u64, may_be_queued: bool) {
        if !self.anonymous.is_empty() {
            self.anonymous.remove(&serial);
        }
        if self.accounts.is_empty() {
            return;
        }
        if may_be_queued {
            // The queued batch must still count towards the account's share of the engine.
            self.departed.extend(self.accounts.contains_key(&serial).then_some(serial));
        } else {
            self.accounts.remove(&serial);
        }
    }

    /// The store has taken all batches.
    #[inline]
    pub(in crate::broker) fn remove_departed(&mut self) {
        while let Some(serial) = self.departed.pop_first() {
            self.accounts.remove(&serial);
        }
    }

    pub(in crate::broker) fn account(&self, serial: u64) -> Option<Account> {
        self.accounts.get(&serial).cloned()
    }

    /// How many single messages [`Quotas::take`] would accept now.
    pub(in crate::broker) fn available(&self, now: Time, meter: &(Arc<str>, Account), rate: u64) -> usize {
        let used = self.meters.get(meter).map_or(Duration::ZERO, |meter| meter.full_at.max(now).since(now));
        usize::try_from(SECOND.saturating_sub(used).as_nanos() / interval(rate).as_nanos()).unwrap_or(usize::MAX)
    }

    /// Counts messages towards an account's rate. Returns `None` if it has used up its burst, and otherwise the use to report to the
    /// siblings, if any.
    ///
    /// A shard reports only what exceeds its equal share of a burst, because all shares together stay within the limit.
    pub(in crate::broker) fn take(
        &mut self,
        now: Time,
        (namespace, account): (Arc<str>, Account),
        (messages, rate): (u32, u64),
        shards: u16,
    ) -> Option<Option<RateUse>> {
        let interval = interval(rate);
        let meter = self.meters.entry((namespace.clone(), account.clone())).or_default();
        if meter.full_at + interval > now + SECOND {
            return None;
        }
        let cost = interval.saturating_mul(messages);
        meter.full_at = meter.full_at.max(now) + cost;
        // What is unreported decays at this shard's share of the rate.
        meter.unreported_until = meter.unreported_until.max(now) + cost.saturating_mul(shards.into());
        let unreported = meter.unreported_until.since(now);
        let is_due = shards > 1 && unreported > SECOND;
        if is_due {
            meter.unreported_until = now;
        }
        Some(is_due.then(|| RateUse { namespace, account, cost: unreported / u32::from(shards), is_refund: false }))
    }

    /// Takes back messages that [`Quotas::take`] has counted. Returns the part that the siblings have counted too.
    pub(in crate::broker) fn refund(
        &mut self,
        now: Time,
        key: (Arc<str>, Account),
        (messages, rate): (u32, u64),
        shards: u16,
    ) -> Option<RateUse> {
        // The sweep removes a meter once it is full again.
        let meter = self.meters.get_mut(&key)?;
        let cost = interval(rate).saturating_mul(messages);
        let scaled = cost.saturating_mul(shards.into());
        let reported = scaled.saturating_sub(meter.unreported_until.since(now)) / u32::from(shards.max(1));
        meter.full_at = meter.full_at - cost;
        meter.unreported_until = meter.unreported_until - scaled;
        let (namespace, account) = key;
        (!reported.is_zero()).then_some(RateUse { namespace, account, cost: reported, is_refund: true })
    }

    /// Counts what a sibling has reported.
    pub(in crate::broker) fn add_use(&mut self, now: Time, used: &RateUse) {
        let meter = self.meters.entry((used.namespace.clone(), used.account.clone())).or_default();
        meter.full_at = if used.is_refund { meter.full_at - used.cost } else { meter.full_at.max(now) + used.cost };
    }

    /// Removes some of the meters that are full again. Returns when to continue.
    pub(in crate::broker) fn sweep(&mut self, now: Time, list_chunk: usize) -> Option<Time> {
        let step = scaled(STEP, list_chunk);
        let from = self.swept.take().map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        let visited: Vec<_> = self.meters.range((from, std::ops::Bound::Unbounded)).take(step).collect();
        self.swept = visited.get(step - 1).map(|(key, _)| (*key).clone());
        let idle: Vec<_> =
            visited.into_iter().filter(|(_, meter)| meter.full_at <= now).map(|(key, _)| key.clone()).collect();
        for key in &idle {
            self.meters.remove(key);
        }
        let pause = if self.swept.is_some() { Duration::from_millis(1) } else { SECOND };
        (!self.meters.is_empty()).then_some(now + pause)
    }

    /// Returns false if the connection already counts as this user's.
    pub(in crate::broker) fn is_new_user(&self, conn: ConnId, user: &Arc<str>) -> bool {
        self.users.get(&conn) != Some(user)
    }

    /// Returns the user that the connection has counted as so far.
    #[inline]
    pub(in crate::broker) fn set_user(&mut self, conn: ConnId, user: Option<Arc<str>>) -> Option<Arc<str>> {
        match user {
            Some(user) => self.users.insert(conn, user),
            None if self.users.is_empty() => None,
            None => self.users.remove(&conn),
        }
    }

    /// On shard 0: counts a user's connection, unless the user has `limit` of them.
    pub(in crate::broker) fn enter(&mut self, user: Arc<str>, connection: (ShardId, ConnId), limit: u64) -> bool {
        let connections = self.node_users.entry(user).or_default();
        (connections.len() as u64) < limit && connections.insert(connection) || connections.contains(&connection)
    }

    pub(in crate::broker) fn has_room_for(&self, user: &str, limit: u64) -> bool {
        self.node_users.get(user).is_none_or(|connections| (connections.len() as u64) < limit)
    }

    pub(in crate::broker) fn leave(&mut self, user: &str, connection: (ShardId, ConnId)) {
        if self.node_users.get_mut(user).is_some_and(|all| all.remove(&connection) && all.is_empty()) {
            self.node_users.remove(user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refund_takes_back_what_the_siblings_have_counted_and_no_more() {
        let (now, meter) = (Time::from_millis(5_000), (Arc::from("room"), Account::User("ada".into())));
        for messages in [5, 15] {
            let (mut own, mut sibling) = (Quotas::default(), Quotas::default());
            let report = own.take(now, meter.clone(), (messages, 20), 2).unwrap();
            report.iter().for_each(|used| sibling.add_use(now, used));
            let refund = own.refund(now, meter.clone(), (messages, 20), 2);
            assert_eq!([report.is_some(), refund.is_some()], [messages == 15; 2]);
            refund.iter().for_each(|used| sibling.add_use(now, used));
            assert_eq!([&own, &sibling].map(|quotas| quotas.available(now, &meter, 20)), [20, 20]);
        }
    }
}
