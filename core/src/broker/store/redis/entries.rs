//! On shard 0: applies a namespace's settings to the catalogue *entries* of its *shared* channels, whose history is in Redis.
//!
//! A shared channel has no settings of its own, or its behaviour would depend on when each relay first used it. After a reload, a
//! pass in bounded steps proposes an ordinary update for each entry that differs, so presence and timers adapt as after a `PATCH`.

use std::ops::Bound;
use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::{Bus, Timer};
use crate::model::catalogue::{Command, Outcome};
use crate::model::channel::Channel;
use crate::model::settings::PartialSettings;
use crate::redis::Content;
use crate::users::namespaces::Namespaces;

/// The most entries that one iteration compares, and the most updates of a pass that await their outcome.
const STEP_ENTRIES: usize = 256;
/// The pause before the pass starts again after an update has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(in crate::broker) struct EntryUpdates {
    /// Where the pass continues. `None` if there is none.
    next: Option<Bound<ChannelId>>,
    paused_until: Time,
    proposals: usize,
    timer: Option<Time>,
}

/// Returns the next revision of an entry that differs from its namespace.
fn updated(namespaces: &Namespaces, old: &Channel) -> Option<Channel> {
    let settings = &namespaces.get(old.name.as_ref()?.namespace())?.settings;
    if !old.shared || !settings.shared || old.feed.is_some() {
        return None;
    }
    let new = PartialSettings::default().update(old, Some(settings)).ok()?;
    (!new.differences(old, usize::MAX).is_empty()).then_some(new)
}

/// Tells the node's Redis link the limits of the shared namespaces, because it also trims histories that have no entry.
pub(in crate::broker) fn announce_retentions(bus: &mut Bus, namespaces: &Namespaces) {
    if !bus.is_first_shard() || bus.config.engine.is_none() {
        return;
    }
    let shared = namespaces.iter().filter(|(_, namespace)| namespace.settings.shared);
    let limits = shared.filter_map(|(name, namespace)| {
        Some((name.to_owned(), PartialSettings::default().complete(Some(&namespace.settings)).ok()?.history?))
    });
    bus.send_to_engine(Content::Retentions(limits.collect()));
}

impl EntryUpdates {
    /// Starts a pass, in place of one that is in progress. Call it when the node starts to serve, and after a reload.
    pub(in crate::broker) fn start(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces) {
        if bus.is_first_shard() && !bus.catalogue.shared_channels().is_empty() {
            self.next = Some(Bound::Unbounded);
            self.step(bus, control, namespaces);
        }
    }

    /// An entry may have been proposed before the last reload.
    pub(in crate::broker) fn on_channel_created(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        namespaces: &Namespaces,
        id: ChannelId,
    ) {
        if bus.is_first_shard() && bus.is_epoch_open() && bus.catalogue.shared_channels().contains_key(&id) {
            self.compare(bus, control, namespaces, id);
        }
    }

    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, outcome: Outcome) {
        self.proposals -= 1;
        if !matches!(outcome, Outcome::Noted | Outcome::Absent) {
            self.next = Some(Bound::Unbounded);
            self.paused_until = bus.now + RETRY_DELAY;
        }
        self.set_timer(bus);
    }

    pub(in crate::broker) fn on_timer(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        namespaces: &Namespaces,
    ) {
        self.timer = None;
        self.step(bus, control, namespaces);
    }

    fn step(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces) {
        if let Some(start) = self.next
            && self.proposals == 0
        {
            let (entries, count) = (bus.catalogue.shared_channels(), bus.scaled(STEP_ENTRIES));
            let ids: Vec<ChannelId> = entries.iter_from(start.as_ref()).map(|(id, _)| *id).take(count).collect();
            self.next = ids.last().filter(|_| ids.len() == count).copied().map(Bound::Excluded);
            for id in ids {
                self.compare(bus, control, namespaces, id);
            }
        }
        self.set_timer(bus);
    }

    fn compare(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces, id: ChannelId) {
        let Some(old) = bus.catalogue.channel(id) else {
            return debug_assert!(false, "the catalogue lists a shared channel that it does not have");
        };
        if let Some(new) = updated(namespaces, old) {
            self.proposals += 1;
            control.propose(bus, Proposer::EntryUpdate, Command::update(id, old, new), None);
        }
    }

    fn set_timer(&mut self, bus: &mut Bus) {
        let can_continue = self.next.is_some() && self.proposals == 0;
        let at = can_continue.then(|| self.paused_until.max(next_iteration(bus.now)));
        bus.set_timer(&mut self.timer, Timer::EntryUpdates, at);
    }
}
