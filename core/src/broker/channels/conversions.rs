//! Converts in-memory channels to durable ones in the background, after their namespace has got `durable = true`.
//! A channel that awaits this is [due](crate::broker::bus::durable_namespaces). A *pass* visits all channels of those namespaces.
//!
//! The pass only *seals* each channel, and its owner then copies it (`copies`). A failure leaves a channel converted, sealed, due or
//! postponed, so a new pass needs no record of the previous one. The pass runs on shard 0 of the oldest live node.

use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::outcomes::CreateError;
use crate::broker::bus::{Bus, Timer};
use crate::model::catalogue::{Command, Outcome};
use crate::model::channel::{Channel, Conversion};
use crate::model::name::ChannelName;

/// The most channels that one iteration examines. The pass also waits while this many are sealed, because a request to a sealed channel waits
/// behind them.
const STEP_CHANNELS: usize = 256;
/// The pause before the pass starts again after a proposal has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time from a conversion that has found no room to the next pass. Each attempt briefly holds up the channel's requests.
const POSTPONEMENT: Duration = Duration::from_secs(60);
/// How often a pass that waits looks at the number of sealed channels.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(in crate::broker) struct Conversions {
    /// The namespaces that the pass has not completed. The last one is in progress.
    remaining: Vec<String>,
    /// The last channel that was examined in the namespace in progress.
    after: Option<ChannelName>,
    paused_until: Time,
    /// When the next pass starts, if a channel was postponed since the start of the last one.
    next_pass: Option<Time>,
    proposals: usize,
    timer: Option<Time>,
}

/// The command that starts the conversion of a channel that [can be converted](Channel::can_be_converted).
pub(in crate::broker) fn seal(bus: &Bus, id: ChannelId, channel: &Channel) -> Result<Command, CreateError> {
    if !bus.members().have_data_dirs(bus.config) {
        return Err(CreateError::NeedsDataDir);
    }
    if !bus.common.durable_namespaces.is_agreed() {
        return Err(CreateError::Unavailable);
    }
    Ok(Command::convert(id, channel, channel.at_stage(Conversion::SEALED)))
}

/// `None` unless the channel is due, and not sealed yet.
pub(super) fn seal_if_due(bus: &Bus, id: ChannelId) -> Option<Result<Command, CreateError>> {
    let channel = bus.catalogue.channel(id).filter(|channel| channel.conversion.is_none())?;
    bus.is_conversion_due(id).then(|| seal(bus, id, channel))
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
        self.after = None;
        self.next_pass = None;
        self.set_timer(bus);
    }

    pub(in crate::broker) fn on_unsealed(&mut self, bus: &mut Bus, id: ChannelId) {
        // Without a postponement, the namespace may have become durable again meanwhile.
        self.on_channel_created(bus, id);
        if bus.catalogue.is(id, |channel| channel.is_postponed) {
            self.next_pass.get_or_insert(bus.now + POSTPONEMENT);
            self.set_timer(bus);
        }
    }

    /// The creation may have been proposed before the namespace became durable.
    pub(in crate::broker) fn on_channel_created(&mut self, bus: &mut Bus, id: ChannelId) {
        if bus.is_conversion_due(id) && !bus.catalogue.is_converting(id) {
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
        if self.remaining.is_empty() && self.next_pass.is_some_and(|at| at <= bus.now) {
            return self.restart(bus);
        }
        let (catalogue, count) = (bus.catalogue, bus.scaled(STEP_CHANNELS));
        if catalogue.converting().len() >= count {
            self.paused_until = bus.now + WAIT_INTERVAL;
            return self.set_timer(bus);
        }
        let Some(namespace) = self.remaining.last() else { return self.set_timer(bus) };
        let mut channels: Vec<_> = catalogue.names(Some(namespace), self.after.as_ref()).take(count).collect();
        // Postponed channels are tried one at a time. Together, their copies would fill the storage and all fail.
        let postponed = channels.iter().position(|(_, id)| catalogue.is(*id, |channel| channel.is_postponed));
        if postponed.is_some() && !catalogue.converting().is_empty() {
            self.paused_until = bus.now + WAIT_INTERVAL;
            return self.set_timer(bus);
        }
        let count = postponed.map_or(count, |index| index + 1);
        channels.truncate(count);
        self.after = channels.last().filter(|_| channels.len() == count).map(|(name, _)| (*name).clone());
        if self.after.is_none() {
            self.remaining.pop();
        }
        for (_, id) in channels {
            // Only a change of the members can remove an obstacle, and that starts a new pass.
            let postponed = catalogue.channel(id).filter(|channel| channel.is_postponed);
            if let Some(Ok(command)) = postponed.map(|channel| seal(bus, id, channel)).or_else(|| seal_if_due(bus, id))
            {
                self.proposals += 1;
                control.propose(bus, Proposer::Conversion, command, None);
            }
        }
        self.set_timer(bus);
    }

    fn set_timer(&mut self, bus: &mut Bus) {
        let at = if self.remaining.is_empty() { self.next_pass } else { Some(self.paused_until) };
        let at = at.filter(|_| self.proposals == 0).map(|at| at.max(next_iteration(bus.now)));
        bus.set_timer(&mut self.timer, Timer::Conversions, at);
    }
}
