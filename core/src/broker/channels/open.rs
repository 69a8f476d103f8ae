//! *Opens* a channel name for a client: finds out whether its channel exists, and creates it on first use.
//!
//! A name needs this if its *entry* in the catalogue is absent, is not yet confirmed by all nodes, or is *fenced* because it may be about
//! to expire. An entry that must be converted to a durable channel is sealed, and then waits like a fenced one.
//!
//! A shard opens each name once, however many clients wait for it. Every client is notified exactly once, and in bounded steps.
//! That takes at most [`WAIT_MAX`], except for the subscriptions of a multiplexed connection, which are *patient*. Thousands of those can
//! arrive at once, and each would only be retried after a refusal. So they wait behind all others, for as long as the shard makes progress.
//!
//! If the store (Redis) decides which channels exist, it is asked first. The entry of an existing channel needs no right to create, and
//! counts towards no quota. Where no quota applies, the same call creates an absent channel. Otherwise the store creates it after the
//! catalogue has accepted the entry, so that a refused request leaves nothing behind. A read or an append creates an absent channel too,
//! so a request that continues with one skips the call that would create it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::conversions;
use crate::auth::account::Account;
use crate::auth::grant::Denied;
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::lookup_map::{HashKey, KeyedMap};
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::bus::outcomes::{CreateError, Opened};
use crate::broker::bus::{Bus, Timer};
use crate::broker::store;
use crate::model::catalogue::{Catalogue, Command, CreationLimits, Outcome};
use crate::model::name::{ChannelName, has_escape};
use crate::model::pattern::Pattern;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{Existence, OpenCaller};
use crate::telemetry::metrics::Limit;
use crate::users::Principal;
use crate::users::authenticator::Current;
use crate::users::authorization::may_create;
use crate::users::namespaces::Namespaces;

const WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest wait of a patient client.
pub(crate) const PATIENT_WAIT_MAX: Duration = Duration::from_secs(120);
/// The most proposals of one shard that await their outcome. Further names are queued.
const PROPOSALS_MAX: usize = 256;
/// How often a name is proposed. Another attempt is needed if the random id is in use.
const ATTEMPTS_MAX: u32 = 16;
const STORE_UNAVAILABLE: CreateError = CreateError::Store(StorageError::EngineUnavailable);

/// Who opens a channel.
#[derive(Clone, Debug)]
pub(crate) struct Opener {
    may_create: bool,
    /// The user and the address whose quotas a creation counts towards.
    account: Option<Account>,
    address: Option<IpAddr>,
    is_patient: bool,
    reads_or_appends: bool,
}

impl Opener {
    /// The node itself, for a name in its settings. No quota applies.
    pub(crate) const NODE: Opener =
        Opener { may_create: true, account: None, address: None, is_patient: false, reads_or_appends: false };

    /// A client whose rights on the name have been checked.
    pub(crate) fn client(namespaces: &Namespaces, principal: &Principal, name: &ChannelName, from: IpAddr) -> Self {
        let account = principal.account(from);
        let address = account.as_ref().map(|_| from);
        Opener { may_create: may_create(namespaces, principal, name), account, address, ..Opener::NODE }
    }

    /// A request for a new channel, which counts only towards the rate of its address.
    pub(super) fn explicit(address: Option<IpAddr>) -> Self {
        Opener { address, ..Opener::NODE }
    }

    /// For a request that never creates a channel.
    pub(crate) fn without_creation(self) -> Self {
        Opener { may_create: false, ..self }
    }

    /// For one of many subscriptions of a connection. It waits behind other requests, for up to [`PATIENT_WAIT_MAX`].
    pub(crate) fn patient(self) -> Self {
        Opener { is_patient: true, ..self }
    }

    /// For a request that reads the channel's history or appends to it next.
    pub(crate) fn before_read_or_append(self) -> Self {
        Opener { reads_or_appends: true, ..self }
    }

    pub(crate) fn may_create(&self) -> bool {
        self.may_create
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Queued,
    /// The store has the request with this number.
    Asked {
        number: u64,
        creates: bool,
    },
    Proposed,
    /// The change with this number has created the channel with this id.
    Unconfirmed(u64, ChannelId),
    /// The channel may be about to expire, or awaits its conversion.
    Fenced,
}

/// What is known about a name in a store that decides whether it exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum InStore {
    Unknown,
    Absent,
    /// The channel was absent, and the catalogue has accepted its entry since.
    Admitted,
    /// The store needs no further request, and only the catalogue's entry remains to be created. The channel may still be absent there,
    /// until it is read or, in a store without room for empty channels, until its first message.
    Settled {
        is_created: bool,
    },
}

#[derive(Debug)]
struct Waiter {
    tag: Tag,
    opener: Opener,
}

#[derive(Debug)]
struct Pending {
    /// Orders the names with equal times by their arrival.
    serial: u64,
    waiters: Vec<Waiter>,
    /// The requests that have arrived after the store was asked. The channel may have been created in between, so they start again after
    /// a refusal.
    late: Vec<Waiter>,
    stage: Stage,
    in_store: InStore,
    attempts: u32,
    /// The earliest deadline of its waiters, which is also its place in the queue.
    deadline: Time,
    /// When the opening fails. This is extended up to `deadline` while other names make progress.
    timeout: Time,
}

#[derive(Debug)]
pub(in crate::broker) struct Openings {
    pending: KeyedMap<ChannelName, Pending>,
    last_serial: u64,
    queued: BTreeMap<(Time, u64), ChannelName>,
    /// The requests that the store has, by their numbers. The store limits them.
    asked: BoxedMap<u64, ChannelName>,
    proposals: usize,
    unconfirmed: BTreeMap<(u64, u64), ChannelName>,
    timeouts: BTreeMap<(Time, u64), ChannelName>,
    /// When a name last became usable, or the store last had a result.
    progress: Time,
    /// The results that are not reported yet.
    results: VecDeque<(Tag, Result<Opened, CreateError>)>,
    /// The channels that were reported at the time of `progress`.
    just_opened: BTreeSet<ChannelId>,
    allowance: Allowance,
    timer: Option<Time>,
}

/// Whether the channel does not exist, and a new one would have neither subscribers nor a history for a message.
pub(in crate::broker) fn can_publish_without_channel(
    catalogue: &Catalogue,
    namespaces: &Namespaces,
    name: &ChannelName,
) -> bool {
    namespaces
        .settings_on_use(name)
        .is_some_and(|(settings, _)| settings.pattern == Pattern::PubSub && settings.history.is_none())
        && catalogue.find(name.as_str()).is_none()
}

/// Why a name has no channel, if that is known without opening it.
pub(in crate::broker) fn known_absence(
    current: Current,
    namespaces: &Namespaces,
    name: &ChannelName,
) -> Option<Denied> {
    if current.catalogue.find(name.as_str()).is_some() || store::decides_existence(namespaces, name) {
        return None;
    }
    Some(if current.lacks_definitions { Denied::DefinitionsUnknown } else { namespaces.explain_absence(name) })
}

/// The limit of the channels that one user creates.
fn per_user_limit(namespaces: &Namespaces, name: &ChannelName) -> Option<u64> {
    namespaces.get(name.namespace())?.limits.channels_per_user
}

/// Whether no quota or limit is expected to refuse a creation, even if all `pending` names of this shard are created.
fn creates_freely(bus: &Bus, namespaces: &Namespaces, name: &ChannelName, opener: &Opener, pending: u64) -> bool {
    let has_quota = opener.address.is_some() && bus.config.create_rate_max > 0
        || opener.account.is_some() && per_user_limit(namespaces, name).is_some();
    let namespace_max = namespaces.get(name.namespace()).map_or(0, |namespace| namespace.max_channels);
    let has_room = bus.catalogue.namespace_len(name.namespace()) + pending <= namespace_max
        && bus.catalogue.len() as u64 + pending <= bus.config.channels_max;
    opener.may_create && !has_quota && has_room
}

impl Openings {
    pub(in crate::broker) fn new(hash_key: &HashKey) -> Self {
        Openings {
            pending: KeyedMap::new(hash_key),
            last_serial: 0,
            queued: BTreeMap::new(),
            asked: BoxedMap::new(),
            proposals: 0,
            unconfirmed: BTreeMap::new(),
            timeouts: BTreeMap::new(),
            progress: Time::ZERO,
            results: VecDeque::new(),
            just_opened: BTreeSet::new(),
            allowance: Allowance::default(),
            timer: None,
        }
    }

    /// Call [`Openings::advance`] after this and the following methods.
    pub(in crate::broker) fn add(&mut self, bus: &Bus, tag: Tag, name: &ChannelName, opener: Opener) {
        if has_escape(name.as_str())
            && let Err(error) = bus.check_escapes()
        {
            return self.results.push_back((tag, Err(error)));
        }
        let deadline = bus.now + if opener.is_patient { PATIENT_WAIT_MAX } else { WAIT_MAX };
        let waiter = Waiter { tag, opener };
        if let Some(pending) = self.pending.get_mut(name) {
            if deadline < pending.deadline
                && let Some(name) = self.queued.remove(&(pending.deadline, pending.serial))
            {
                self.queued.insert((deadline, pending.serial), name);
            }
            pending.deadline = pending.deadline.min(deadline);
            let is_late = pending.in_store != InStore::Unknown || matches!(pending.stage, Stage::Asked { .. });
            return if is_late { pending.late.push(waiter) } else { pending.waiters.push(waiter) };
        }
        self.last_serial += 1;
        let (serial, timeout) = (self.last_serial, bus.now + WAIT_MAX);
        let pending = Pending {
            serial,
            waiters: vec![waiter],
            late: Vec::new(),
            stage: Stage::Queued,
            in_store: InStore::Unknown,
            attempts: 0,
            deadline,
            timeout,
        };
        self.pending.insert(name.clone(), pending);
        self.timeouts.insert((timeout, serial), name.clone());
        // A name with an entry must not wait behind creations. If nothing waits, the next step looks it up.
        let is_next = self.queued.is_empty() && self.proposals < PROPOSALS_MAX;
        if is_next || !self.follow_catalogue(bus, name, bus.catalogue.find(name.as_str())) {
            self.queued.insert((deadline, serial), name.clone());
        }
    }

    /// The store has responded to the request with this number.
    pub(in crate::broker) fn on_opened(&mut self, bus: &Bus, number: u64, result: Result<Existence, StorageError>) {
        // Under a quota, a name takes two requests to the store: a lookup and a creation. The creations wait behind all lookups, so it can
        // be long until a name becomes usable.
        if result.is_ok() {
            self.record_progress(bus.now);
        }
        let Some(name) = self.asked.remove(&number) else { return };
        let Some(pending) = self.pending.get_mut(&name) else { return };
        let existence = match result {
            Ok(existence) => existence,
            Err(error) => return self.finish(&name, Err(CreateError::Store(error))),
        };
        pending.in_store = match (existence, pending.stage) {
            (Existence::Absent, Stage::Asked { creates: false, .. }) => InStore::Absent,
            _ => InStore::Settled { is_created: existence == Existence::Created },
        };
        // Without the definitions, a channel that has no history may still exist.
        let error = if bus.common.lacks_definitions { STORE_UNAVAILABLE } else { CreateError::NoChannel };
        self.refuse(bus, &name, error, |opener| existence == Existence::Absent && !opener.may_create);
    }

    /// A proposal that counted towards this address has its outcome.
    pub(in crate::broker) fn on_settled(
        &mut self,
        bus: &Bus,
        name: &ChannelName,
        address: Option<IpAddr>,
        outcome: Outcome,
    ) {
        self.proposals -= 1;
        let is_waiting = self.pending.get(name).is_some_and(|pending| pending.stage == Stage::Proposed);
        if !is_waiting || self.follow_catalogue(bus, name, bus.catalogue.find(name.as_str())) {
            return;
        }
        let has_attempts = self.pending.get(name).is_some_and(|pending| pending.attempts < ATTEMPTS_MAX);
        match outcome {
            Outcome::TooOften => self.refuse(bus, name, CreateError::TooOften, |opener| opener.address == address),
            Outcome::Created | Outcome::Taken | Outcome::Noted | Outcome::Absent if has_attempts => self.queue(name),
            Outcome::Created | Outcome::Taken => self.finish(name, Err(CreateError::NoFreeId)),
            Outcome::Full => self.finish(name, Err(CreateError::full(bus.catalogue, bus.config))),
            Outcome::TooNew => self.finish(name, Err(CreateError::TooNew)),
            _ => self.finish(name, Err(CreateError::Unavailable)),
        }
    }

    /// Every live node has applied the changes up to this number.
    pub(in crate::broker) fn on_confirmed(&mut self, number: u64) {
        while self.unconfirmed.first_key_value().is_some_and(|((created, _), _)| *created <= number)
            && let Some((_, name)) = self.unconfirmed.pop_first()
        {
            if let Some(Stage::Unconfirmed(_, id)) = self.pending.get(&name).map(|pending| pending.stage) {
                self.on_entry(&name, id);
            }
        }
    }

    /// The channel with this name has no fence any more, is converted, or is deleted.
    pub(in crate::broker) fn on_unfenced(&mut self, name: &ChannelName) {
        if self.pending.get(name).is_some_and(|pending| pending.stage == Stage::Fenced) {
            self.queue(name);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &Bus) {
        let now = bus.now;
        self.timer = None;
        while self.allowance.is_left(now)
            && let Some((_, name)) = self.timeouts.first_key_value().filter(|((timeout, _), _)| *timeout <= now)
        {
            let name = name.clone();
            self.allowance.spend(now, 0);
            let is_progressing = now.since(self.progress) < WAIT_MAX;
            match self.pending.get_mut(&name).filter(|pending| is_progressing && now < pending.deadline) {
                Some(pending) => {
                    self.timeouts.remove(&(pending.timeout, pending.serial));
                    pending.timeout = pending.deadline.min(now + WAIT_MAX);
                    self.timeouts.insert((pending.timeout, pending.serial), name);
                }
                None => {
                    let error = match self.pending.get(&name).map(|pending| pending.stage) {
                        Some(Stage::Asked { .. }) if now < bus.common.engine_works_until => {
                            CreateError::Store(StorageError::RelayOverloaded)
                        }
                        Some(Stage::Asked { .. }) => STORE_UNAVAILABLE,
                        _ => CreateError::Unavailable,
                    };
                    self.finish(&name, Err(error));
                }
            }
        }
    }

    /// Reports results and continues with queued names, as far as the limits allow.
    pub(in crate::broker) fn advance(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces) {
        while self.has_work() && self.allowance.is_left(bus.now) {
            self.allowance.spend(bus.now, 0);
            if let Some((tag, result)) = self.results.pop_front() {
                match result {
                    Ok(Opened { id, .. }) => {
                        self.record_progress(bus.now);
                        self.just_opened.insert(id);
                    }
                    Err(CreateError::Store(StorageError::RelayOverloaded)) => bus.limit_reached(Limit::EngineQueue),
                    Err(_) => {}
                }
                bus.notify(tag, Notification::Opened(result));
            } else if let Some((_, name)) = self.queued.pop_first() {
                self.step(bus, control, namespaces, name);
            }
        }
        if self.results.is_empty() {
            self.results.shrink_to(16);
        }
        let deadline = self.timeouts.first_key_value().map(|((timeout, _), _)| *timeout);
        let at = if self.has_work() { Some(Time::ZERO) } else { deadline };
        bus.set_timer(&mut self.timer, Timer::Openings, at.map(|at| at.max(next_iteration(bus.now))));
    }

    fn record_progress(&mut self, now: Time) {
        if std::mem::replace(&mut self.progress, now) != now {
            self.just_opened.clear();
        }
    }

    /// Whether this iteration has notified a client that its channel is open. The client then subscribes at once.
    #[inline]
    pub(in crate::broker) fn has_just_opened(&self, now: Time, channel: ChannelId) -> bool {
        self.progress == now && self.just_opened.contains(&channel)
    }

    fn has_work(&self) -> bool {
        !self.results.is_empty() || !self.queued.is_empty() && self.proposals < PROPOSALS_MAX
    }

    fn step(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces, name: ChannelName) {
        let Some(in_store) = self.pending.get(&name).map(|pending| pending.in_store) else { return };
        let entry = bus.catalogue.find(name.as_str());
        match in_store {
            InStore::Admitted => self.create_in_store(bus, name),
            _ if self.follow_catalogue(bus, &name, entry) => {}
            InStore::Unknown if store::decides_existence(namespaces, &name) => {
                let pending = self.pending.len() as u64;
                let mut waiters = self.pending.get(&name).into_iter().flat_map(|pending| &pending.waiters);
                match waiters.any(|waiter| creates_freely(bus, namespaces, &name, &waiter.opener, pending)) {
                    true => self.create_in_store(bus, name),
                    false => self.ask_store(bus, name, false),
                }
            }
            _ if let Some(seal) = entry.and_then(|id| conversions::seal_if_due(bus, id)) => match seal {
                Ok(command) => self.seal(bus, control, name, command),
                Err(error) => self.finish(&name, Err(error)),
            },
            InStore::Unknown | InStore::Absent => self.propose(bus, control, namespaces, name, true),
            InStore::Settled { .. } => self.propose(bus, control, namespaces, name, false),
        }
    }

    fn create_in_store(&mut self, bus: &mut Bus, name: ChannelName) {
        let Some(pending) = self.pending.get_mut(&name) else { return };
        // Without the definitions, the name may be that of a feed.
        if bus.common.lacks_definitions || !pending.waiters.iter().all(|waiter| waiter.opener.reads_or_appends) {
            return self.ask_store(bus, name, true);
        }
        pending.in_store = InStore::Settled { is_created: false };
        self.queue(&name);
    }

    fn ask_store(&mut self, bus: &mut Bus, name: ChannelName, creates: bool) {
        let Some(pending) = self.pending.get_mut(&name) else { return };
        let account = pending.waiters.first().and_then(|waiter| waiter.opener.account.clone());
        let number = bus.next_ticket().0;
        pending.stage = Stage::Asked { number, creates };
        store::open(bus, OpenCaller::FirstUse(number), &name, creates, account);
        self.asked.insert(number, name);
    }

    /// Proposes the entry. `is_creation`: that needs the right to create, and counts towards the quotas.
    fn propose(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        namespaces: &Namespaces,
        name: ChannelName,
        is_creation: bool,
    ) {
        let Some((mut channel, namespace_max)) = namespaces.settings_on_use(&name) else {
            return self.finish(&name, Err(CreateError::NoChannel));
        };
        let Some(pending) = self.pending.get_mut(&name) else { return };
        if is_creation && pending.waiters.iter().any(|waiter| !waiter.opener.may_create) {
            return self.refuse(bus, &name, CreateError::NoChannel, |opener| !opener.may_create);
        }
        if !store::is_available(bus, &channel) {
            return self.finish(&name, Err(CreateError::NeedsDataDir));
        }
        // The namespace's `deadLetters` may have one.
        if channel.has_escape()
            && let Err(error) = bus.check_escapes()
        {
            return self.finish(&name, Err(error));
        }
        let per_user = per_user_limit(namespaces, &name).filter(|_| is_creation);
        let per_creator = per_user.unwrap_or(u64::MAX);
        let creator = |opener: &Opener| per_user.and(opener.account.as_ref()).map(Account::digest);
        let catalogue = bus.catalogue;
        let has_room = |opener: &&Opener| {
            creator(opener).is_none_or(|creator| catalogue.created_by(name.namespace(), creator) < per_creator)
        };
        let Some(opener) = pending.waiters.iter().map(|waiter| &waiter.opener).find(has_room) else {
            bus.limit_reached(Limit::ChannelsPerUser);
            return self.refuse(bus, &name, CreateError::UserFull, |_| true);
        };
        let address = opener.address.filter(|_| is_creation);
        // Any assignment would copy the properties, which are shared with the namespace.
        if let Some(creator) = creator(opener) {
            channel.creator = Some(creator);
        }
        pending.stage = Stage::Proposed;
        pending.attempts += 1;
        self.proposals += 1;
        let id = ChannelId::from_bits(bus.env.random.bits128(), bus.config.id_length);
        channel.name = Some(name.clone());
        channel.draw_storage_key(&mut bus.env.random);
        let command = Command::Create { id, channel, limits: CreationLimits { total: namespace_max, per_creator } };
        control.propose(bus, Proposer::FirstUse(name, address), command, address);
    }

    /// A conversion needs no right to create, and counts towards no quota.
    fn seal(&mut self, bus: &mut Bus, control: &mut ControlRequests, name: ChannelName, command: Command) {
        let Some(pending) = self.pending.get_mut(&name) else { return };
        pending.stage = Stage::Proposed;
        pending.attempts += 1;
        self.proposals += 1;
        control.propose(bus, Proposer::FirstUse(name, None), command, None);
    }

    /// Continues with the entry of a name, or waits for its confirmation or the end of its fence. Returns false if there is none, or
    /// if it must be sealed for its conversion first.
    fn follow_catalogue(&mut self, bus: &Bus, name: &ChannelName, entry: Option<ChannelId>) -> bool {
        let Some(id) = entry else { return false };
        match (bus.catalogue.unconfirmed(id), self.pending.get_mut(name)) {
            (_, Some(pending)) if bus.common.fences.contains(id) || bus.catalogue.is_converting(id) => {
                pending.stage = Stage::Fenced
            }
            (Some(number), Some(pending)) => {
                pending.stage = Stage::Unconfirmed(number, id);
                self.unconfirmed.insert((number, pending.serial), name.clone());
            }
            _ if bus.is_conversion_due(id) => return false,
            _ => self.on_entry(name, id),
        }
        true
    }

    /// The name has a confirmed entry.
    fn on_entry(&mut self, name: &ChannelName, id: ChannelId) {
        match self.pending.get_mut(name) {
            Some(pending) if pending.in_store == InStore::Absent => {
                pending.in_store = InStore::Admitted;
                self.queue(name);
            }
            _ => self.finish(name, Ok(id)),
        }
    }

    fn queue(&mut self, name: &ChannelName) {
        if let Some(pending) = self.pending.get_mut(name) {
            pending.stage = Stage::Queued;
            self.queued.insert((pending.deadline, pending.serial), name.clone());
        }
    }

    /// Refuses some waiters, and continues for the others.
    fn refuse(&mut self, bus: &Bus, name: &ChannelName, error: CreateError, matches: impl Fn(&Opener) -> bool) {
        let Some(pending) = self.pending.get_mut(name) else { return };
        let refused = pending.waiters.extract_if(.., |waiter| matches(&waiter.opener));
        self.results.extend(refused.map(|waiter| (waiter.tag, Err(error))));
        if !pending.waiters.is_empty() {
            return self.queue(name);
        }
        let late = std::mem::take(&mut pending.late);
        self.finish(name, Err(error));
        for Waiter { tag, opener } in late {
            self.add(bus, tag, name, opener);
        }
    }

    fn finish(&mut self, name: &ChannelName, result: Result<ChannelId, CreateError>) {
        let Some(Pending { serial, waiters, late, stage, in_store, deadline, timeout, .. }) = self.pending.remove(name)
        else {
            return debug_assert!(false, "{name} is not pending");
        };
        self.timeouts.remove(&(timeout, serial));
        match stage {
            Stage::Queued => _ = self.queued.remove(&(deadline, serial)),
            Stage::Asked { number, .. } => _ = self.asked.remove(&number),
            Stage::Unconfirmed(number, _) => _ = self.unconfirmed.remove(&(number, serial)),
            Stage::Proposed | Stage::Fenced => {}
        }
        let mut is_created = in_store == InStore::Settled { is_created: true };
        for Waiter { tag, opener } in waiters.into_iter().chain(late) {
            // Only one request has created it.
            let is_creator = opener.may_create && std::mem::take(&mut is_created);
            self.results.push_back((tag, result.map(|id| Opened { id, is_created: is_creator })));
        }
    }
}
