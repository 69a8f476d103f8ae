//! Staged scenarios that random faults rarely reach, such as shards that lag behind their siblings when a node session ends.

use wrs_core::unstable::pattern::Pattern;

use super::plan::{Aim, Forming};
use super::probes;
use super::state::Life;
use super::world::World;
use crate::patterns::promise;
use crate::sim::{MICRO, MILLI, SECOND};

/// With this many channels, a lagging shard usually owns at least one.
const CHANNELS: usize = 3;
/// The number of pairs of clients that have the same serial number on two nodes.
const ALIKE: u64 = 8;
/// The number of workers on the channel whose owner may move.
const QUEUED: usize = 3;
const SENDERS: usize = 4;
/// The number of messages that are sent during the move.
const MARKS: usize = 400 * QUEUED;
const PACES: [u64; 3] = [80 * MICRO, 150 * MICRO, 300 * MICRO];
/// How long a membership change may take.
const PATIENCE: u64 = 20 * SECOND;
/// The maximum number of connections that are opened to align the serial numbers of two nodes.
const ALIGNED_MAX: u64 = 150;

/// A second node joins a single node, and then the last client of an existing channel leaves. Invariant: a request on the new
/// node then gets `no-recipient`.
///
/// Returns false if the seed's plan does not have one in-memory node that another joins manually.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn the_last_leaves_after_a_newcomer(seed: u64) -> Result<bool, String> {
    let mut world = World::new(seed, Aim::default());
    let plan = &world.state.plan;
    if plan.forming != Forming::ByHand || plan.nodes > 1 || plan.slots < 2 || !plan.memory {
        return Ok(false);
    }
    world.form();
    if let Some(at) = probes::create(&mut world, Pattern::ReqRepl, None, None)
        && let Some(number) = world.join(0, at, true, true, true)
        && probes::is_seated(&mut world, number)
    {
        world.start(1);
        world.become_whole(world.patience())?;
        world.state.say_goodbye(number);
        world.pass(SECOND);
        for shard in 0..world.state.nodes[1].desks.len() {
            probes::alone_at(&mut world, at, 1, shard);
        }
    }
    world.state.model.broken.take().map_or(Ok(true), Err)
}

impl World {
    /// Stalls shard 0 of a node until the node is evicted, while clients join new channels on its other shards. Their
    /// announcements can reach shard 0 only in the next node session. Invariant: they leave no stale subscribers behind.
    pub(super) fn head_hangs(&mut self) {
        let of: Vec<usize> =
            self.state.up().into_iter().filter(|slot| self.state.nodes[*slot].desks.len() > 1).collect();
        let Some(slot) = self.state.random.pick(&of).copied() else { return };
        let room = self.state.plan.config.channels_max > 100 && self.state.up().len() > 1;
        let wanted = if room { 3 + self.state.random.below(6) } else { 0 };
        let fresh: Vec<usize> =
            (0..wanted).filter_map(|_| probes::create(self, Pattern::ReqRepl, None, None)).collect();
        if self.is_broken() || fresh.is_empty() {
            return;
        }
        let out = self.state.plan.counted_out_after();
        let out_itself = self.state.plan.config.out_after().as_nanos() as u64;
        let span = out + *self.state.random.pick(&[100 * MILLI, out_itself]).unwrap_or(&0);
        self.trouble(&[slot]);
        self.state.say(|| format!("the head of node {slot} hangs for {} ms", span / MILLI));
        let until = self.state.now() + span;
        self.hang_until(slot, 0, until);
        let shards = self.state.nodes[slot].desks.len();
        for at in &fresh {
            let shard = 1 + self.state.random.below(shards as u64 - 1) as usize;
            if let Some(number) = self.connect_at(slot, shard, true) {
                self.ask_to_be_on(number, *at, true, true);
            }
        }
        self.pass(span + 100 * MILLI);
        if let Err(why) = self.become_whole(self.patience()) {
            return self.state.model.break_off(format!("the cluster did not recover from a stall of shard 0: {why}"));
        }
        self.pass(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        for at in fresh {
            for shard in 0..shards {
                probes::alone_at(self, at, slot, shard);
            }
        }
    }

    /// A node joins or returns, so that channel ownership moves, while a round-robin channel keeps the same workers. Invariant:
    /// each worker receives the same number of messages. Returns false if the plan does not allow this scenario.
    pub(super) fn homes_move_beside_a_queue(&mut self) -> bool {
        let never = (0..self.state.nodes.len()).find(|slot| self.state.nodes[*slot].life == Life::Never);
        let up = self.state.up();
        let goes = self.state.random.pick(&up).copied().filter(|_| self.can_spare_one() && up.len() > 2);
        let Some(comes) = never.or(goes).filter(|_| self.state.plan.config.channels_max > 100) else { return false };
        let pattern = if self.state.random.coin() { Pattern::PushPull } else { Pattern::FanInOut };
        let Some(at) = probes::create(self, pattern, None, None) else { return true };
        let others: Vec<usize> = up.into_iter().filter(|slot| *slot != comes).collect();
        let mut come = |pull| {
            let slot = *self.state.random.pick(&others)?;
            let number = self.join(slot, at, pull, true, true)?;
            probes::is_seated(self, number).then_some(number)
        };
        let queued: Vec<usize> = (0..QUEUED).filter_map(|_| come(true)).collect();
        let senders: Vec<usize> = (0..SENDERS).filter_map(|_| come(false)).collect();
        if queued.len() < QUEUED || senders.len() < SENDERS {
            return true;
        }
        self.state.say(|| format!("node {comes} comes beside a queue on channel {at}"));
        // Wait until the node has joined, or has noticed its eviction. It is then about to become live.
        if never.is_some() {
            let before = self.state.entered;
            self.start(comes);
            self.pass_until(PATIENCE, |world| world.state.entered > before);
        } else {
            let before = self.state.model.lives_over.len();
            self.open[comes] = false;
            self.pause_for(comes, self.state.plan.counted_out_after() + 200 * MILLI);
            self.pass_until(PATIENCE, |world| world.state.model.lives_over.len() > before);
        }
        let pace = self.state.random.pick(&PACES).copied().unwrap_or(MILLI);
        let mut marks = Vec::new();
        for sender in senders.iter().cycle().take(MARKS) {
            let mark = match promise(pattern).requests {
                true => Some(self.state.send_request(*sender)),
                false => probes::send_when_there_is_room(self, *sender),
            };
            marks.extend(mark);
            let pause = self.state.random.below(2 * pace);
            self.pass(pause);
        }
        if let Err(why) = self.become_whole(self.patience()) {
            self.state.model.break_off(format!("the cluster did not recover after a node joined: {why}"));
        }
        self.open[comes] = true;
        self.pass(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        let whole =
            marks.len() == MARKS && queued.iter().chain(&senders).all(|n| self.state.model.clients[*n].is_there());
        let got = |number: &usize| {
            let got = |mark: &&usize| self.state.model.messages[**mark].got.iter().any(|(to, _)| to == number);
            marks.iter().filter(got).count()
        };
        let counts: Vec<usize> = queued.iter().map(got).collect();
        if whole && !self.is_broken() && counts.iter().any(|count| *count != marks.len() / QUEUED) {
            let what = format!(
                "{} messages on channel {at} were distributed unevenly while a node joined: workers {queued:?} got {counts:?}",
                marks.len()
            );
            self.state.model.break_off(what);
        }
        true
    }

    /// Evicts one node while all shards of another, except shard 0, are stalled. Invariant: their late responses for the evicted
    /// node's clients are discarded, and do not reach local clients with the same serial numbers.
    pub(super) fn answers_come_late(&mut self) {
        let up = self.state.up();
        let behind = up.iter().copied().filter(|slot| self.state.nodes[*slot].desks.len() > 1).collect::<Vec<_>>();
        let Some(late) = self.state.random.pick(&behind).copied() else { return };
        let others: Vec<usize> = up.iter().copied().filter(|slot| *slot != late).collect();
        let Some(dies) = self.state.random.pick(&others).copied() else { return };
        if up.len() < 3 || self.state.plan.config.channels_max < 100 {
            return;
        }
        let Some(quiet) = probes::create(self, Pattern::PubSub, None, None) else { return };
        let of: Vec<usize> =
            (0..CHANNELS).filter_map(|_| probes::create(self, Pattern::FanInOut, None, None)).collect();
        let shards = self.state.nodes[late].desks.len();
        let gone: Vec<(usize, usize)> =
            of.iter().filter_map(|at| Some((*at, self.leaves(*at, late, shards)?))).collect();
        let Some(askers) = self.alike(quiet, late, &of, dies) else { return };
        let out = self.state.plan.counted_out_after();
        self.trouble(&[late, dies]);
        self.state.say(|| format!("node {dies} is cut off, and all of node {late} but its head is late"));
        let until = self.state.now() + out + 150 * MILLI;
        for shard in 1..shards {
            self.hang_until(late, shard, until);
        }
        for number in askers {
            let of_channel = |(at, _): &&(usize, usize)| self.state.model.clients[number].channel == Some(*at);
            // Send the reply first, or it would wait until the request has been assigned.
            if let Some((_, left)) = gone.iter().find(of_channel).copied() {
                self.state.send_reply(number, left);
            }
            self.state.send_request(number);
        }
        self.pass(40 * MILLI);
        self.pause_for(dies, out + 400 * MILLI);
        self.pass(out + 500 * MILLI);
        if let Err(why) = self.become_whole(self.patience()) {
            return self.state.model.break_off(format!("the cluster did not recover from late responses: {why}"));
        }
        self.pass(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
    }

    /// Connects a client to a shard other than shard 0 and disconnects it. Only that shard can tell that a later reply to it is
    /// undeliverable.
    fn leaves(&mut self, at: usize, slot: usize, shards: usize) -> Option<usize> {
        let shard = 1 + self.state.random.below(shards as u64 - 1) as usize;
        let number = self.connect_at(slot, shard, true)?;
        self.ask_to_be_on(number, at, true, true);
        if !probes::is_seated(self, number) {
            return None;
        }
        self.state.say_goodbye(number);
        self.pass(20 * MILLI);
        Some(number)
    }

    /// Connects clients with the same serial numbers to shard 0 of two nodes. Returns those on the second node, whose channels
    /// have no workers, so that their requests get errors.
    fn alike(&mut self, quiet: usize, first: usize, of: &[usize], second: usize) -> Option<Vec<usize>> {
        let mut a = self.come_to(quiet, first)?;
        let mut b = self.come_to(quiet, second)?;
        for _ in 0..ALIGNED_MAX {
            match a.0.cmp(&b.0) {
                std::cmp::Ordering::Equal => break,
                std::cmp::Ordering::Less => a = self.come_to(quiet, first)?,
                std::cmp::Ordering::Greater => b = self.come_to(quiet, second)?,
            }
            for number in [a.1, b.1] {
                if self.state.model.clients[number].lasts() && a.0 != b.0 {
                    self.state.say_goodbye(number);
                }
            }
        }
        let mut askers = Vec::new();
        for n in 0..ALIKE {
            self.come_to(quiet, first)?;
            let at = of.get(n as usize % of.len().max(1)).copied()?;
            askers.push(self.come_to(at, second)?.1);
        }
        (a.0 == b.0).then_some(askers)
    }

    /// Joins a client with `pull=false` on shard 0 of a node. Returns its serial number there, and its index in the model.
    fn come_to(&mut self, channel: usize, slot: usize) -> Option<(u64, usize)> {
        let number = self.connect_at(slot, 0, true)?;
        self.ask_to_be_on(number, channel, false, true);
        if !probes::is_seated(self, number) {
            return None;
        }
        let id = &self.state.model.clients[number].id;
        let serial = id.get(20..).and_then(|serial| u64::from_str_radix(serial, 16).ok())?;
        Some((serial, number))
    }
}
