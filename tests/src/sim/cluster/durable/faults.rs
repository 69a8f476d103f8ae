//! The faults of a round, most of which hit the partition's leader.

use std::time::Duration;

use wrs_core::input::Input;

use super::context::Context;
use crate::sim::cluster::nemesis;
use crate::sim::cluster::plan::UNIX_START;
use crate::sim::cluster::state::{Event, NodeStatus};
use crate::sim::cluster::world::World;
use crate::sim::{Partition, SECOND};

const YEAR_SECONDS: u64 = 365 * 24 * 3600;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Kill,
    KillAll,
    Drain,
    Pause,
    Isolate,
    HangStorage,
    HangShard,
    /// Three of the general simulation's faults, such as cut links and new nodes.
    Others,
    /// All storage threads hang while a channel is deleted, and all nodes are killed after a snapshot of the control log.
    KillAllWithTombstone,
}

impl Fault {
    pub(super) const ALL: [Fault; 9] = [
        Fault::Kill,
        Fault::KillAll,
        Fault::Drain,
        Fault::Pause,
        Fault::Isolate,
        Fault::HangStorage,
        Fault::HangShard,
        Fault::Others,
        Fault::KillAllWithTombstone,
    ];

    /// Pauses and hangs end by themselves after `span`.
    pub(super) fn inject(self, world: &mut World, victim: usize, span: u64) {
        let until = world.state.now() + span;
        let state = &mut world.state;
        state.print_trace(|| format!("{self:?} of node {victim} for {span} ns"));
        match self {
            Fault::KillAll | Fault::KillAllWithTombstone => {
                for slot in state.running_slots() {
                    world.kill(slot);
                }
            }
            Fault::Others => {
                for _ in 0..3 {
                    nemesis::inject_fault(world);
                }
            }
            _ if !state.is_up(victim) || state.nodes[victim].draining => {}
            Fault::Kill => world.kill(victim),
            Fault::Drain => world.drain(victim),
            Fault::Pause => world.pause_for(victim, span),
            Fault::Isolate => state.network.partition(&Partition::Isolate(victim)),
            Fault::HangStorage => state.storage[victim].hang_until(until),
            Fault::HangShard => {
                let shard = state.random.below(state.plan.shards[victim].into()) as usize;
                world.hang_until(victim, shard, until);
            }
        }
    }
}

pub(super) fn choose_victim(cx: &mut Context) -> usize {
    let threads = &cx.world.state.storage;
    let leader = threads.iter().position(|thread| thread.status().leadership.is_some());
    let any = cx.below(cx.world.state.plan.nodes as u64) as usize;
    leader.filter(|_| cx.below(3) > 0).unwrap_or(any)
}

/// Restores the network, and starts the nodes that are down or are about to be.
pub(super) fn heal(world: &mut World) {
    world.state.network.heal();
    world.state.resume_stalled_connections();
    for slot in 0..world.state.plan.slots {
        if world.state.nodes[slot].status != NodeStatus::NeverStarted {
            world.state.agenda.after(0, Event::Start { slot });
        }
    }
}

/// Sets each node's wall clock to the true time, or to a year before or after it.
pub(super) fn move_wall_clocks(world: &mut World) {
    for slot in world.state.running_slots() {
        let shifted = UNIX_START - YEAR_SECONDS + world.state.random.below(3) * YEAR_SECONDS;
        let since_epoch = Duration::from_secs(shifted + world.state.now() / SECOND);
        for shard in 0..world.state.nodes[slot].workers.len() {
            world.handle_input(slot, shard, Input::Clock { since_epoch });
        }
    }
}
