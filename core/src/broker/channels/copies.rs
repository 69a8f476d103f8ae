//! Copies the history of a sealed channel from memory to disk, and then makes the channel durable. It runs on the channel's owner, which is
//! the primary of its history.
//!
//! An *attempt* registers a new storage key in the catalogue, writes the history to that key part by part, and proposes the durable channel.
//! Until then, memory is the history's only store. After a failure or in a new epoch, the owner therefore simply starts another attempt, and
//! the catalogue has the data of the abandoned one deleted.
//!
//! If the storage has no room, or the namespace is no longer durable, the attempt *unseals* the channel instead, which stays in memory.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use wrs_storage::protocol::Refusal;

use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::base::versions::UNSEALING_SINCE;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::{Bus, Timer};
use crate::broker::store::{CopyProgress, Destination, HistoryStore};
use crate::model::catalogue::{Command, Outcome};
use crate::model::channel::{Channel, Conversion};
use crate::model::settings::PartialSettings;
use crate::model::storage::StorageError;
use crate::telemetry::event::Event;
use crate::users::namespaces::Namespaces;

/// The most attempts of one shard at a time. Each has at most one page on its way to the disk.
const ATTEMPTS_MAX: usize = 32;
/// How often a channel is checked whose history or store is not ready.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long an attempt waits for feeds to store what they have taken from memory. They would get that again from the disk.
const FEED_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The catalogue is getting the key.
    Registering,
    /// The store has this much, and its next part is due.
    Ready(CopyProgress),
    /// The store has this much once it has confirmed the current part.
    Writing(CopyProgress),
    /// The resulting channel is proposed.
    Finishing,
}

#[derive(Debug)]
struct Attempt {
    epoch: u64,
    started: Time,
    /// The channel at the stage of this attempt, and as it will be afterwards.
    sealed: Channel,
    result: Channel,
    stage: Stage,
}

/// The sealed channels that this shard owns.
#[derive(Debug, Default)]
pub(in crate::broker) struct Copies {
    /// In the order of their seals, so that a channel does not wait for the rest of the pass. One can be listed twice.
    waiting: Vec<ChannelId>,
    attempts: BoxedMap<ChannelId, Attempt>,
    paused_until: Time,
    /// Limits the warnings about failures.
    quiet_until: Time,
    timer: Option<Time>,
}

fn namespace_settings(namespaces: &Namespaces, channel: &Channel) -> Option<PartialSettings> {
    Some(namespaces.get(channel.name.as_ref()?.namespace())?.settings)
}

/// Whether the namespace of a sealed channel was edited again, and is not durable. An absent namespace says nothing about that.
fn is_undone(bus: &Bus, namespaces: &Namespaces, channel: &Channel) -> bool {
    namespace_settings(namespaces, channel).is_some_and(|settings| !settings.converts())
        && bus.all_support(UNSEALING_SINCE)
}

fn durable_channel(namespaces: &Namespaces, channel: &Channel, key: NonZeroU64) -> Channel {
    let settings = namespace_settings(namespaces, channel).filter(PartialSettings::converts);
    let mut durable = channel.converted(&settings.unwrap_or_else(PartialSettings::only_durable));
    if let Some(storage) = &mut durable.storage {
        Arc::make_mut(storage).key = key.get();
    }
    durable
}

impl Copies {
    /// Call it whenever an epoch opens, or the namespaces have changed.
    pub(in crate::broker) fn restart(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        self.attempts.retain(|_, attempt| {
            let is_wanted = attempt.stage == Stage::Finishing || !is_undone(bus, namespaces, &attempt.sealed);
            attempt.epoch == bus.epoch() && is_wanted
        });
        self.waiting.clear();
        for (id, ()) in bus.catalogue.converting().iter() {
            self.on_sealed(bus, *id);
        }
    }

    pub(in crate::broker) fn on_sealed(&mut self, bus: &mut Bus, id: ChannelId) {
        if bus.membership().is_owner(id) && !self.attempts.contains_key(&id) {
            self.waiting.push(id);
            self.wake_at(bus, bus.now);
        }
    }

    pub(in crate::broker) fn on_timer(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        store: &mut HistoryStore,
        namespaces: &Namespaces,
    ) {
        self.timer = None;
        let catalogue = bus.catalogue;
        self.attempts.retain(|id, attempt| attempt.epoch == bus.epoch() && catalogue.is_converting(*id));
        self.waiting.retain(|id| catalogue.is_converting(*id) && bus.membership().is_owner(*id));
        if bus.router.may_decide(bus.now) && bus.now >= self.paused_until {
            let room = bus.scaled(ATTEMPTS_MAX).saturating_sub(self.attempts.len());
            let is_started = |id: &mut ChannelId| match (catalogue.channel(*id), store.destination(bus, *id)) {
                _ if self.attempts.contains_key(id) => true,
                (Some(channel), _) if is_undone(bus, namespaces, channel) => {
                    let (sealed, result) = (channel.clone(), channel.unsealed(false));
                    let mut attempt =
                        Attempt { epoch: bus.epoch(), started: bus.now, sealed, result, stage: Stage::Finishing };
                    attempt.finish(bus, control, *id);
                    self.attempts.insert(*id, attempt);
                    true
                }
                (Some(channel), Some(destination)) => {
                    self.attempts.insert(*id, Attempt::start(bus, control, namespaces, (*id, channel), destination));
                    true
                }
                _ => false,
            };
            self.waiting.extract_if(.., is_started).take(room).for_each(drop);
        }
        let ready = self.attempts.iter().filter(|(_, attempt)| matches!(attempt.stage, Stage::Ready(_)));
        for id in Vec::from_iter(ready.map(|(id, _)| *id)) {
            self.advance(bus, control, store, id);
        }
        if !self.waiting.is_empty() {
            self.wake_at(bus, self.paused_until.max(bus.now + WAIT_INTERVAL));
        }
    }

    fn advance(&mut self, bus: &mut Bus, control: &mut ControlRequests, store: &mut HistoryStore, id: ChannelId) {
        let Some(attempt) = self.attempts.get_mut(&id) else { return };
        let Stage::Ready(progress) = attempt.stage else { return };
        if progress == CopyProgress::Complete {
            return attempt.finish(bus, control, id);
        }
        if store.has_unconfirmed_records(id) && bus.now < attempt.started + FEED_WAIT {
            return self.wake_at(bus, bus.now + WAIT_INTERVAL);
        }
        match store.copy_part(bus, id, &attempt.result, progress) {
            Some(next) => attempt.stage = Stage::Writing(next),
            None => self.abandon(bus, id),
        }
    }

    /// A proposal of the attempt with this storage key has its outcome.
    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, id: ChannelId, key: u64, outcome: Outcome) {
        let Some(attempt) = self.attempt(id, key) else { return };
        match (attempt.stage, outcome) {
            (Stage::Registering, Outcome::Noted) => attempt.stage = Stage::Ready(CopyProgress::Nothing),
            (Stage::Finishing, Outcome::Noted) => {
                self.attempts.remove(&id);
                // An unsealed channel may have been sealed again.
                if bus.catalogue.is_converting(id) {
                    self.on_sealed(bus, id);
                }
            }
            _ => self.abandon(bus, id),
        }
        self.wake_at(bus, bus.now);
    }

    /// Handles `StoreEvent::Copied`.
    pub(in crate::broker) fn on_copied(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        id: ChannelId,
        key: u64,
        error: Option<StorageError>,
    ) {
        let Some(attempt) = self.attempt(id, key) else { return };
        match (attempt.stage, error) {
            (Stage::Writing(progress), None) => attempt.stage = Stage::Ready(progress),
            (_, Some(StorageError::Refused(Refusal::StorageFull))) if bus.all_support(UNSEALING_SINCE) => {
                attempt.result = attempt.sealed.unsealed(true);
                attempt.finish(bus, control, id);
            }
            (_, Some(_)) => self.abandon(bus, id),
            (stage, None) => debug_assert!(false, "no part is written at {stage:?}"),
        }
        if let Some(error) = error.filter(|_| bus.now >= self.quiet_until) {
            self.quiet_until = bus.now + RETRY_DELAY;
            bus.report(Event::ConversionFailed { channel: id, reason: error.reason().to_owned() });
        }
        self.wake_at(bus, bus.now);
    }

    fn attempt(&mut self, id: ChannelId, key: u64) -> Option<&mut Attempt> {
        self.attempts.get_mut(&id).filter(|attempt| attempt.key() == key)
    }

    fn abandon(&mut self, bus: &mut Bus, id: ChannelId) {
        self.attempts.remove(&id);
        if bus.catalogue.is_converting(id) {
            self.paused_until = bus.now + RETRY_DELAY;
            self.on_sealed(bus, id);
        }
    }

    fn wake_at(&mut self, bus: &mut Bus, at: Time) {
        let at = earlier(self.timer, Some(at.max(next_iteration(bus.now))));
        bus.set_timer(&mut self.timer, Timer::Copies, at);
    }
}

impl Attempt {
    fn start(
        bus: &mut Bus,
        control: &mut ControlRequests,
        namespaces: &Namespaces,
        (id, channel): (ChannelId, &Channel),
        Destination { key, has_data }: Destination,
    ) -> Self {
        let (sealed, result) = (channel.clone(), durable_channel(namespaces, channel, key));
        let mut attempt = Attempt { epoch: bus.epoch(), started: bus.now, sealed, result, stage: Stage::Registering };
        if has_data {
            attempt.sealed = channel.at_stage(Conversion::copying(key));
            control.propose(
                bus,
                Proposer::Copy(id, key.get()),
                Command::convert(id, channel, attempt.sealed.clone()),
                None,
            );
        } else {
            attempt.finish(bus, control, id);
        }
        attempt
    }

    /// The storage key, or 0 if the attempt unseals the channel.
    fn key(&self) -> u64 {
        self.result.storage_key().unwrap_or_default()
    }

    fn finish(&mut self, bus: &mut Bus, control: &mut ControlRequests, id: ChannelId) {
        self.stage = Stage::Finishing;
        let proposer = Proposer::Copy(id, self.key());
        control.propose(bus, proposer, Command::convert(id, &self.sealed, self.result.clone()), None);
    }
}
