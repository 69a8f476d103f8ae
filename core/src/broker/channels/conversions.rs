//! Converts in-memory channels to durable ones in the background, after their namespace has got `durable = true`.
//! A channel that awaits this is [due](crate::broker::bus::durable_namespaces). A *pass* visits all channels of those namespaces.
//!
//! One log entry replaces a channel with a durable one, and moves its webhooks and tokens. A failure therefore leaves each channel
//! either converted or due, and a new pass needs no record of the previous one. The pass runs on shard 0 of the oldest live node.

use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::outcomes::CreateError;
use crate::broker::bus::{Bus, Timer};
use crate::broker::store;
use crate::model::catalogue::{Command, Outcome};
use crate::model::name::ChannelName;

/// The most channels that one iteration examines, and the most conversions of a pass that await their outcome.
const STEP_CHANNELS: usize = 256;
/// The pause before the pass starts again after a conversion has failed, or had to wait.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time that a webhook gets for the last confirmed messages in memory, after the delay of its batches.
const DELIVERY_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(in crate::broker) struct Conversions {
    /// The namespaces that the pass has not completed. The last one is in progress.
    remaining: Vec<String>,
    /// The last channel that was examined in the namespace in progress.
    after: Option<ChannelName>,
    /// Whether the pass has left out a channel that had to wait.
    is_incomplete: bool,
    paused_until: Time,
    proposals: usize,
    timer: Option<Time>,
}

/// What to do about a channel that is due.
pub(super) enum Step {
    Propose(Command),
    /// Its webhooks may still be sending the messages in memory. A later pass converts it.
    Wait,
    Refuse(CreateError),
}

/// `None` if the channel is not due.
pub(super) fn next_step(bus: &mut Bus, old: ChannelId) -> Option<Step> {
    let (mut channel, due_since) = bus.common.durable_namespaces.replacement(bus.catalogue.channel(old)?)?;
    if !store::is_available(bus, &channel) {
        return Some(Step::Refuse(CreateError::NeedsDataDir));
    }
    if !bus.common.durable_namespaces.is_agreed() {
        return Some(Step::Refuse(CreateError::Unavailable));
    }
    let delay_ms = bus.catalogue.hooks().of(old).map(|(_, hook)| hook.batch.map_or(0, |batch| batch.delay_ms)).max();
    if delay_ms.is_some_and(|millis| bus.now < due_since + Duration::from_millis(millis) + DELIVERY_TIME) {
        return Some(Step::Wait);
    }
    // With the same id, peer messages about the history in memory that are still in flight would reach the durable one.
    let id = ChannelId::from_bits(bus.env.random.bits128(), bus.config.id_length);
    channel.draw_storage_key(&mut bus.env.random);
    Some(Step::Propose(Command::Convert { old, id, channel }))
}

impl Conversions {
    /// Starts a pass in place of one that is in progress, or ends that if this shard must not run one.
    pub(in crate::broker) fn restart(&mut self, bus: &mut Bus) {
        let runs = bus.is_first_shard()
            && bus.is_epoch_open()
            && bus.common.durable_namespaces.is_agreed()
            && bus.members().live_sessions().next() == Some(bus.node_session());
        let names = bus.common.durable_namespaces.names().filter(|name| runs && bus.catalogue.namespace_len(name) > 0);
        self.remaining = names.map(str::to_owned).collect();
        (self.after, self.is_incomplete) = (None, false);
        self.set_timer(bus);
    }

    /// The creation may have been proposed before the namespace became durable.
    pub(in crate::broker) fn on_channel_created(&mut self, bus: &mut Bus, id: ChannelId) {
        if bus.is_conversion_due(id) {
            self.restart(bus);
        }
    }

    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, outcome: Outcome) {
        self.proposals -= 1;
        if !matches!(outcome, Outcome::Noted | Outcome::Absent) {
            self.paused_until = bus.now + RETRY_DELAY;
            self.restart(bus);
        }
        self.set_timer(bus);
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, control: &mut ControlRequests) {
        self.timer = None;
        let (catalogue, count) = (bus.catalogue, bus.scaled(STEP_CHANNELS));
        let Some(namespace) = self.remaining.last() else { return };
        let channels: Vec<_> = catalogue.names(Some(namespace), self.after.as_ref()).take(count).collect();
        self.after = channels.last().filter(|_| channels.len() == count).map(|(name, _)| (*name).clone());
        if self.after.is_none() {
            self.remaining.pop();
        }
        for (_, id) in channels {
            match next_step(bus, id) {
                Some(Step::Propose(command)) => {
                    self.proposals += 1;
                    control.propose(bus, Proposer::Conversion, command, None);
                }
                Some(Step::Wait) => self.is_incomplete = true,
                // Only a change of the members can remove an obstacle, and that starts a new pass.
                Some(Step::Refuse(_)) | None => {}
            }
        }
        if self.remaining.is_empty() && self.is_incomplete {
            self.paused_until = bus.now + RETRY_DELAY;
            self.restart(bus);
        }
        self.set_timer(bus);
    }

    fn set_timer(&mut self, bus: &mut Bus) {
        let can_continue = !self.remaining.is_empty() && self.proposals == 0;
        let at = can_continue.then(|| self.paused_until.max(next_iteration(bus.now)));
        bus.set_timer(&mut self.timer, Timer::Conversions, at);
    }
}
