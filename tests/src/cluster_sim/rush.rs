//! Bursts of joins, leaves and messages on one channel, timed to coincide with faults.
//!
//! Bugs hide in races: a message in flight when its channel's owner dies, or a client that joins or leaves while the epoch
//! changes. At a steady pace these rarely occur. A burst therefore starts with each fault, with each membership change, and
//! shortly before a failed node's lease expires.

use super::state::{Event, State};
use super::world::World;
use crate::patterns::promise;
use crate::sim::{MICRO, MILLI};

/// The maximum duration of a burst, before the allowance for thread lag, in nanoseconds.
const SPAN: u64 = 8 * MILLI;
/// The mean time between the actions of a burst.
const PACE: u64 = 200 * MICRO;
/// The mean time between the actions of a slow burst, which spans an event whose exact time is unknown.
const PACE_SLOW: u64 = 1_500 * MICRO;
/// The maximum number of bursts in a run, including slow ones.
const RUSHES_MAX: u32 = 24;
/// The number of clients that bursts may add beyond the plan's limit.
const COMERS_MAX: usize = 12;

/// The state of the current burst.
#[derive(Debug, Default)]
pub struct Rush {
    /// When it ends, in true time.
    until: u64,
    /// When the slow burst ends, in true time.
    slow_until: u64,
    /// Whether its next action is scheduled.
    runs: bool,
    /// The number of bursts so far.
    count: u32,
    /// Whether bursts are disabled.
    pub over: bool,
    /// Whether all clients stay connected, so that no message may be lost.
    pub nobody_leaves: bool,
    /// Whether clients leave as often as they join, which keeps the channel small.
    thin: bool,
    /// The channel that the burst uses.
    pub focus: Option<usize>,
}

impl Rush {
    /// Enables bursts again, on the channel `focus` if one is given.
    pub fn anew(&mut self, focus: Option<usize>, nobody_leaves: bool) {
        *self = Rush { focus, nobody_leaves, runs: self.runs, ..Rush::default() };
    }
}

impl State {
    /// Starts a burst, or extends the current one.
    pub fn rush(&mut self) {
        if !self.plan.aim.rush || self.rush.over || self.rush.count >= RUSHES_MAX {
            return;
        }
        let until = self.now() + self.random.below(SPAN + self.plan.aim.lag_us * MICRO / 4);
        self.rush.until = until.max(self.rush.until);
        self.begin_rush();
    }

    /// Schedules a slow burst for the time at which a node that has just failed will be evicted.
    pub fn rush_at_the_end_of_a_lease(&mut self) {
        if !self.plan.aim.rush || self.rush.over {
            return;
        }
        let heartbeat = self.plan.config.heartbeat.as_nanos() as u64;
        let after = self.plan.counted_out_after();
        self.agenda.after(after.saturating_sub(heartbeat + 5 * MILLI), Event::Await(heartbeat + 60 * MILLI));
    }

    /// Starts a slow burst that lasts for `span` nanoseconds.
    pub(super) fn rush_slowly(&mut self, span: u64) {
        if self.plan.aim.rush && !self.rush.over && self.rush.count < RUSHES_MAX {
            self.rush.slow_until = self.rush.slow_until.max(self.now() + span);
            self.begin_rush();
        }
    }

    fn begin_rush(&mut self) {
        if std::mem::replace(&mut self.rush.runs, true) {
            return;
        }
        self.rush.count += 1;
        self.rush.thin = self.random.coin();
        if self.random.below(4) == 0 && !self.rush.nobody_leaves {
            self.rush.focus = None;
        }
        self.agenda.after(0, Event::Rush);
    }
}

/// Performs one action and schedules the next, unless the burst has ended.
pub fn act(world: &mut World) {
    let now = world.state.now();
    let rush = &mut world.state.rush;
    let fast = now <= rush.until;
    let slow = now <= rush.slow_until;
    if rush.over || !world.formed || !(fast || slow) {
        rush.runs = false;
        return;
    }
    let (thin, stay) = (rush.thin, rush.nobody_leaves);
    let next = 10 * MICRO + world.state.random.exponential(if fast { PACE } else { PACE_SLOW });
    world.state.agenda.after(next, Event::Rush);
    let Some(channel) = focus(world) else { return };
    let there: Vec<usize> = world.state.model.channels[channel]
        .clients
        .iter()
        .copied()
        .filter(|number| {
            let client = &world.state.model.clients[*number];
            client.is_there() && !client.done
        })
        .collect();
    let (comes, leaves) = if thin { (20, 20) } else { (20, 6) };
    match world.state.random.below(100) {
        n if n < comes => come(world, channel),
        n if n < comes + leaves && !there.is_empty() && !stay => {
            if let Some(number) = world.state.random.pick(&there).copied() {
                match world.state.random.coin() {
                    true => world.state.say_goodbye(number),
                    false => world.state.hang_up(number),
                }
            }
        }
        n => {
            let Some(number) = world.state.random.pick(&there).copied() else { return come(world, channel) };
            let pattern = world.state.model.channels[channel].pattern;
            let ever = &world.state.model.channels[channel].clients;
            // Reply to any current or former client, including one that has only just left.
            let to = world.state.random.pick(ever).copied().filter(|_| n >= 85 && promise(pattern).requests);
            if let Some(to) = to {
                world.state.send_reply(number, to);
                return;
            }
            for _ in 0..1 + world.state.random.below(5) {
                if world.state.send_message(number).is_none() {
                    break;
                }
            }
        }
    }
}

/// Picks the channel for bursts. It prefers those that depend on their owner, for round-robin or a client limit.
fn focus(world: &mut World) -> Option<usize> {
    let channels = &world.state.model.channels;
    let stays = |at: &usize| channels[*at].gone.is_none() && channels[*at].timed_out.is_none();
    if world.state.rush.focus.filter(stays).is_none() {
        let all: Vec<usize> = (0..channels.len()).filter(stays).collect();
        let decided = |at: &usize| promise(channels[*at].pattern).one || channels[*at].limit.is_some();
        let decided: Vec<usize> = all.iter().copied().filter(decided).collect();
        let of = if decided.is_empty() || world.state.random.coin() { all } else { decided };
        world.state.rush.focus = world.state.random.pick(&of).copied();
    }
    world.state.rush.focus
}

/// Joins a new client to the channel on a random node.
fn come(world: &mut World, channel: usize) {
    let places: Vec<usize> =
        (0..world.open.len()).filter(|slot| world.open[*slot] && world.state.is_up(*slot)).collect();
    let Some(slot) = world.state.random.pick(&places).copied() else { return };
    if world.members.len() >= world.state.plan.conns_max + COMERS_MAX {
        let clients = &world.state.model.clients;
        return world.members.retain(|number| clients[*number].lasts());
    }
    let pull = world.state.random.below(6) > 0;
    let echo = world.state.random.below(4) > 0;
    if let Some(number) = world.join(slot, channel, pull, echo, true) {
        world.members.push(number);
    }
}
