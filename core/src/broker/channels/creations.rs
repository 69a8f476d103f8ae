//! Clients that wait for a named channel: it is created on their first use, or its creation is not confirmed yet.
//!
//! A shard proposes each name once, however many clients wait for it. Every client is notified exactly once, and in bounded steps.
//! That takes at most [`WAIT_MAX`], unless the client is *patient*. Thousands of subscriptions can arrive at once, and each would only
//! be repeated after a refusal. They wait behind all others, and for as long as the shard's creations make progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use crate::auth::account::Account;
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::interface::{CreateError, Notification, Tag};
use crate::broker::bus::{Bus, Timer};
use crate::broker::store;
use crate::model::catalogue::{Catalogue, Command, CreationLimits, Outcome};
use crate::model::channel::Channel;
use crate::model::channel::UPDATES_SINCE;
use crate::model::name::ChannelName;
use crate::model::pattern::Pattern;
use crate::model::settings::PartialSettings;
use crate::telemetry::metrics::Limit;
use crate::users::namespaces::Namespaces;

const WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest wait of a patient client.
pub(crate) const PATIENT_WAIT_MAX: Duration = Duration::from_secs(120);
/// The most proposals of one shard that await their outcome. Further names are queued.
const PROPOSALS_MAX: usize = 256;
/// How often a name is proposed. Another attempt is needed if the random id is in use.
const ATTEMPTS_MAX: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Queued,
    Proposed,
    /// The change with this number has created the channel with this id.
    Unconfirmed(u64, ChannelId),
}

/// A request that waits for a creation.
#[derive(Debug)]
pub(in crate::broker) struct Waiter {
    pub(in crate::broker) tag: Tag,
    /// The address and the user that the creation counts towards. Without an account, it counts towards neither.
    pub(in crate::broker) from: IpAddr,
    pub(in crate::broker) account: Option<Account>,
    pub(in crate::broker) is_patient: bool,
}

#[derive(Debug)]
struct Pending {
    waiters: Vec<Waiter>,
    stage: Stage,
    attempts: u32,
    /// The earliest deadline of its waiters, which is also its place in the queue.
    deadline: Time,
    /// When it fails, unless it has a later deadline and other creations have made progress.
    timeout: Time,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Creations {
    pending: BTreeMap<ChannelName, Pending>,
    queued: BTreeSet<(Time, ChannelName)>,
    proposals: usize,
    unconfirmed: BTreeSet<(u64, ChannelName)>,
    timeouts: BTreeSet<(Time, ChannelName)>,
    /// When a name last became usable.
    progress: Time,
    /// The results that are not reported yet.
    results: VecDeque<(Tag, Result<ChannelId, CreateError>)>,
    allowance: Allowance,
    timer: Option<Time>,
}

/// The settings with which first use creates a channel, and the limit of its namespace.
pub(super) fn settings_on_use(namespaces: &Namespaces, name: &ChannelName) -> Option<(Channel, u64)> {
    let namespace = namespaces.get(name.namespace())?;
    Some((PartialSettings::default().complete(Some(&namespace.settings)).ok()?, namespace.max_channels))
}

/// Whether the channel does not exist, and a new one would have neither subscribers nor a history for a message.
pub(in crate::broker) fn is_publish_dropped(
    catalogue: &Catalogue,
    namespaces: &Namespaces,
    name: &ChannelName,
) -> bool {
    catalogue.find(name.as_str()).is_none()
        && settings_on_use(namespaces, name)
            .is_some_and(|(settings, _)| settings.pattern == Pattern::PubSub && settings.history.is_none())
}

impl Creations {
    /// Call [`Creations::advance`] after this and the following methods.
    pub(in crate::broker) fn add(&mut self, bus: &Bus, name: &ChannelName, waiter: Waiter) {
        let deadline = bus.now + if waiter.is_patient { PATIENT_WAIT_MAX } else { WAIT_MAX };
        if let Some(pending) = self.pending.get_mut(name) {
            if deadline < pending.deadline && self.queued.remove(&(pending.deadline, name.clone())) {
                self.queued.insert((deadline, name.clone()));
            }
            pending.deadline = pending.deadline.min(deadline);
            return pending.waiters.push(waiter);
        }
        let timeout = bus.now + WAIT_MAX;
        let pending = Pending { waiters: vec![waiter], stage: Stage::Queued, attempts: 0, deadline, timeout };
        self.pending.insert(name.clone(), pending);
        self.timeouts.insert((timeout, name.clone()));
        if !self.follow_catalogue(bus.catalogue, name) {
            self.queued.insert((deadline, name.clone()));
        }
    }

    /// A proposal that counted towards the address `from` has its outcome.
    pub(in crate::broker) fn on_settled(&mut self, bus: &Bus, name: &ChannelName, from: IpAddr, outcome: Outcome) {
        self.proposals -= 1;
        let is_waiting = self.pending.get(name).is_some_and(|pending| pending.stage == Stage::Proposed);
        if !is_waiting || self.follow_catalogue(bus.catalogue, name) {
            return;
        }
        let Some(pending) = self.pending.get_mut(name) else { return };
        let error = match outcome {
            Outcome::TooOften => {
                let refused = pending.waiters.extract_if(.., |waiter| waiter.from == from && waiter.account.is_some());
                self.results.extend(refused.map(|waiter| (waiter.tag, Err(CreateError::TooOften))));
                pending.waiters.is_empty().then_some(CreateError::TooOften)
            }
            Outcome::Created | Outcome::Taken => (pending.attempts >= ATTEMPTS_MAX).then_some(CreateError::NoFreeId),
            Outcome::Full => Some(CreateError::full(bus.catalogue, bus.config)),
            Outcome::TooNew => Some(CreateError::TooNew),
            _ => Some(CreateError::Unavailable),
        };
        match error {
            Some(error) => self.finish(name, Err(error)),
            None => {
                pending.stage = Stage::Queued;
                self.queued.insert((pending.deadline, name.clone()));
            }
        }
    }

    /// Every live node has applied the changes up to this number.
    pub(in crate::broker) fn on_confirmed(&mut self, number: u64) {
        while self.unconfirmed.first().is_some_and(|(created, _)| *created <= number)
            && let Some((_, name)) = self.unconfirmed.pop_first()
        {
            if let Some(Stage::Unconfirmed(_, id)) = self.pending.get(&name).map(|pending| pending.stage) {
                self.finish(&name, Ok(id));
            }
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, now: Time) {
        self.timer = None;
        while self.allowance.is_left(now)
            && let Some((_, name)) = self.timeouts.first().filter(|(timeout, _)| *timeout <= now).cloned()
        {
            self.allowance.spend(now, 0);
            let is_progressing = now.since(self.progress) < WAIT_MAX;
            match self.pending.get_mut(&name).filter(|pending| is_progressing && now < pending.deadline) {
                Some(pending) => {
                    self.timeouts.remove(&(pending.timeout, name.clone()));
                    pending.timeout = pending.deadline.min(now + WAIT_MAX);
                    self.timeouts.insert((pending.timeout, name));
                }
                None => self.finish(&name, Err(CreateError::Unavailable)),
            }
        }
    }

    /// Reports results and proposes queued names, as far as the limits allow.
    pub(in crate::broker) fn advance(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces) {
        while self.has_work() && self.allowance.is_left(bus.now) {
            self.allowance.spend(bus.now, 0);
            if let Some((tag, result)) = self.results.pop_front() {
                if result.is_ok() {
                    self.progress = bus.now;
                }
                bus.notify(tag, Notification::Created(result));
            } else if let Some((_, name)) = self.queued.pop_first() {
                self.propose(bus, control, namespaces, name);
            }
        }
        if self.results.is_empty() {
            self.results.shrink_to(16);
        }
        let deadline = self.timeouts.first().map(|(timeout, _)| *timeout);
        let at = if self.has_work() { Some(Time::ZERO) } else { deadline };
        bus.set_timer(&mut self.timer, Timer::Creations, at.map(|at| at.max(next_iteration(bus.now))));
    }

    fn has_work(&self) -> bool {
        !self.results.is_empty() || !self.queued.is_empty() && self.proposals < PROPOSALS_MAX
    }

    fn propose(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces, name: ChannelName) {
        if self.follow_catalogue(bus.catalogue, &name) {
            return;
        }
        let Some((mut channel, namespace_max)) = settings_on_use(namespaces, &name) else {
            return self.finish(&name, Err(CreateError::NoChannel));
        };
        if !store::is_available(bus, &channel) {
            return self.finish(&name, Err(CreateError::NeedsDataDir));
        }
        let Some(pending) = self.pending.get_mut(&name) else { return };
        // Older nodes cannot record a creator.
        let per_user = namespaces.get(name.namespace()).and_then(|namespace| namespace.limits.channels_per_user);
        let per_user = per_user.filter(|_| bus.all_support(UPDATES_SINCE));
        let per_creator = per_user.unwrap_or(u64::MAX);
        let creator = |waiter: &Waiter| per_user.and(waiter.account.as_ref()).map(Account::digest);
        let catalogue = bus.catalogue;
        let has_room =
            |waiter| creator(waiter).is_none_or(|it| catalogue.created_by(name.namespace(), it) < per_creator);
        let Some(waiter) = pending.waiters.iter().find(|waiter| has_room(waiter)) else {
            bus.limit_reached(Limit::ChannelsPerUser);
            return self.finish(&name, Err(CreateError::UserFull));
        };
        let (from, is_limited) = (waiter.from, waiter.account.is_some());
        channel.creator = creator(waiter);
        (pending.stage, pending.attempts) = (Stage::Proposed, pending.attempts + 1);
        self.proposals += 1;
        let id = ChannelId::from_bits(bus.env.random.bits128(), bus.config.id_length);
        channel.name = Some(name.clone());
        channel.draw_storage_key(&mut bus.env.random);
        let command = Command::Create { id, channel, limits: CreationLimits { total: namespace_max, per_creator } };
        control.propose(bus, Proposer::FirstUse(name, from), command, is_limited.then_some(from));
    }

    /// Finishes or waits for the confirmation if the channel exists. Returns whether it does.
    fn follow_catalogue(&mut self, catalogue: &Catalogue, name: &ChannelName) -> bool {
        let Some(id) = catalogue.find(name.as_str()) else { return false };
        match (catalogue.unconfirmed(id), self.pending.get_mut(name)) {
            (Some(number), Some(pending)) => {
                pending.stage = Stage::Unconfirmed(number, id);
                self.unconfirmed.insert((number, name.clone()));
            }
            _ => self.finish(name, Ok(id)),
        }
        true
    }

    fn finish(&mut self, name: &ChannelName, result: Result<ChannelId, CreateError>) {
        let Some(Pending { waiters, stage, deadline, timeout, .. }) = self.pending.remove(name) else {
            return debug_assert!(false, "{name} is not pending");
        };
        self.timeouts.remove(&(timeout, name.clone()));
        match stage {
            Stage::Queued => _ = self.queued.remove(&(deadline, name.clone())),
            Stage::Unconfirmed(number, _) => _ = self.unconfirmed.remove(&(number, name.clone())),
            Stage::Proposed => {}
        }
        self.results.extend(waiters.into_iter().map(|waiter| (waiter.tag, result)));
    }
}
