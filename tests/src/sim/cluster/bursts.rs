//! Bursts of joins, leaves and messages on one channel, timed to coincide with faults.
//!
//! Bugs hide in races: a message in flight when its channel's owner dies, or a client that joins or leaves while the epoch
//! changes. At a steady pace these rarely occur. A burst therefore starts with each fault, with each membership change, and
//! shortly before a failed node's lease expires.

use super::state::{Event, State};
use super::world::World;
use crate::patterns::guarantee;
use crate::sim::{MICRO, MILLI};

/// The maximum duration of a burst, before the allowance for thread lag, in nanoseconds.
const DURATION_MAX: u64 = 8 * MILLI;
/// The mean time between the actions of a burst.
const ACTION_INTERVAL: u64 = 200 * MICRO;
/// The mean time between the actions of a slow burst, which spans an event whose exact time is unknown.
const ACTION_INTERVAL_SLOW: u64 = 1_500 * MICRO;
/// The maximum number of bursts in a run, including slow ones.
const BURSTS_MAX: u32 = 24;
/// The number of clients that bursts may add beyond the plan's limit.
const EXTRA_CLIENTS_MAX: usize = 12;

/// The state of the current burst.
#[derive(Debug, Default)]
pub struct Burst {
    /// When it ends, in true time.
    until: u64,
    /// When the slow burst ends, in true time.
    slow_until: u64,
    /// Whether its next action is scheduled.
    is_running: bool,
    /// The number of bursts so far.
    count: u32,
    /// Whether bursts are disabled.
    pub is_disabled: bool,
    /// Whether all clients stay connected, so that no message may be lost.
    pub nobody_leaves: bool,
    /// Whether clients leave as often as they join, which keeps the channel small.
    has_high_churn: bool,
    /// The channel that the burst uses.
    pub focus: Option<usize>,
}

impl Burst {
    /// Enables bursts again, on the channel `focus` if one is given.
    pub fn reset(&mut self, focus: Option<usize>, nobody_leaves: bool) {
        *self = Burst { focus, nobody_leaves, is_running: self.is_running, ..Burst::default() };
    }
}

impl State {
    /// Starts a burst, or extends the current one.
    pub fn start_burst(&mut self) {
        if !self.plan.aim.rush || self.burst.is_disabled || self.burst.count >= BURSTS_MAX {
            return;
        }
        let until = self.now() + self.random.below(DURATION_MAX + self.plan.aim.lag_us * MICRO / 4);
        self.burst.until = until.max(self.burst.until);
        self.schedule_burst();
    }

    /// Schedules a slow burst for the time at which a node that has just gone silent will be evicted.
    pub fn schedule_burst_at_eviction(&mut self) {
        self.schedule_burst_before(self.plan.eviction_delay());
    }

    /// The same for a node whose process has just ended and closed its links.
    pub fn schedule_burst_after_kill(&mut self) {
        self.schedule_burst_before(self.plan.eviction_delay_after_kill());
    }

    fn schedule_burst_before(&mut self, after: u64) {
        if !self.plan.aim.rush || self.burst.is_disabled {
            return;
        }
        let heartbeat = self.plan.config.heartbeat.as_nanos() as u64;
        self.agenda.after(after.saturating_sub(heartbeat + 5 * MILLI), Event::SlowBurst(heartbeat + 60 * MILLI));
    }

    /// Starts a slow burst that lasts for `span` nanoseconds.
    pub(super) fn start_slow_burst(&mut self, span: u64) {
        if self.plan.aim.rush && !self.burst.is_disabled && self.burst.count < BURSTS_MAX {
            self.burst.slow_until = self.burst.slow_until.max(self.now() + span);
            self.schedule_burst();
        }
    }

    fn schedule_burst(&mut self) {
        if std::mem::replace(&mut self.burst.is_running, true) {
            return;
        }
        self.burst.count += 1;
        self.burst.has_high_churn = self.random.coin();
        if self.random.below(4) == 0 && !self.burst.nobody_leaves {
            self.burst.focus = None;
        }
        self.agenda.after(0, Event::BurstAction);
    }
}

/// Performs one action and schedules the next, unless the burst has ended.
pub fn burst_action(world: &mut World) {
    let now = world.state.now();
    let burst = &mut world.state.burst;
    let fast = now <= burst.until;
    let slow = now <= burst.slow_until;
    if burst.is_disabled || !world.formed || !(fast || slow) {
        burst.is_running = false;
        return;
    }
    let (has_high_churn, nobody_leaves) = (burst.has_high_churn, burst.nobody_leaves);
    let next = 10 * MICRO + world.state.random.exponential(if fast { ACTION_INTERVAL } else { ACTION_INTERVAL_SLOW });
    world.state.agenda.after(next, Event::BurstAction);
    let Some(channel) = focus(world) else { return };
    let subscribers: Vec<usize> = world.state.model.channels[channel]
        .clients
        .iter()
        .copied()
        .filter(|client_index| {
            let client = &world.state.model.clients[*client_index];
            client.is_subscribed() && !client.has_stopped_sending
        })
        .collect();
    let (join_percent, leave_percent) = if has_high_churn { (20, 20) } else { (20, 6) };
    match world.state.random.below(100) {
        n if n < join_percent => join_client(world, channel),
        n if n < join_percent + leave_percent && !subscribers.is_empty() && !nobody_leaves => {
            if let Some(client_index) = world.state.random.pick(&subscribers).copied() {
                match world.state.random.coin() {
                    true => world.state.send_close(client_index),
                    false => world.state.disconnect(client_index),
                }
            }
        }
        n => {
            let Some(client_index) = world.state.random.pick(&subscribers).copied() else {
                return join_client(world, channel);
            };
            let pattern = world.state.model.channels[channel].pattern;
            let all_clients = &world.state.model.channels[channel].clients;
            // Reply to any current or former client, including one that has only just left.
            let to = world.state.random.pick(all_clients).copied().filter(|_| n >= 85 && guarantee(pattern).requests);
            if let Some(to) = to {
                world.state.send_reply(client_index, to);
                return;
            }
            for _ in 0..1 + world.state.random.below(5) {
                if world.state.send_message(client_index).is_none() {
                    break;
                }
            }
        }
    }
}

/// Picks the channel for bursts. It prefers those that depend on their owner, for round-robin or a client limit.
fn focus(world: &mut World) -> Option<usize> {
    let channels = &world.state.model.channels;
    let exists = |channel_index: &usize| {
        channels[*channel_index].deleted_at.is_none() && channels[*channel_index].expired_at.is_none()
    };
    if world.state.burst.focus.filter(exists).is_none() {
        let all: Vec<usize> = (0..channels.len()).filter(exists).collect();
        let owner_dependent = |channel_index: &usize| {
            guarantee(channels[*channel_index].pattern).one || channels[*channel_index].limit.is_some()
        };
        let owner_dependent: Vec<usize> = all.iter().copied().filter(owner_dependent).collect();
        let candidates = if owner_dependent.is_empty() || world.state.random.coin() { all } else { owner_dependent };
        world.state.burst.focus = world.state.random.pick(&candidates).copied();
    }
    world.state.burst.focus
}

/// Joins a new client to the channel on a random node.
fn join_client(world: &mut World, channel: usize) {
    let slots: Vec<usize> = (0..world.accepts_clients.len())
        .filter(|slot| world.accepts_clients[*slot] && world.state.is_up(*slot))
        .collect();
    let Some(slot) = world.state.random.pick(&slots).copied() else { return };
    if world.channel_clients.len() >= world.state.plan.conns_max + EXTRA_CLIENTS_MAX {
        let clients = &world.state.model.clients;
        return world.channel_clients.retain(|client_index| clients[*client_index].is_connected());
    }
    let pull = world.state.random.below(6) > 0;
    let echo = world.state.random.below(4) > 0;
    if let Some(client_index) = world.join(slot, channel, pull, echo, true) {
        world.channel_clients.push(client_index);
    }
}
