//! One more membership change in the healed cluster, during a burst of client activity.
//!
//! Under continuous faults many losses are permitted, because messages in flight to a client that disconnects are lost
//! (`docs/spec/durability.md`, "Live messages"). That can hide bugs. Here there is only one change, so the burst's channel must lose
//! nothing unless one of its clients leaves.

use super::state::{Event, NodeStatus};
use super::world::World;
use crate::patterns::guarantee;
use crate::sim::{MILLI, SECOND};

impl World {
    /// Adds, restarts or pauses a node while a channel's clients on other nodes are busy. Some seeds run one of `scenarios` instead.
    pub(super) fn change_membership_under_load(&mut self) {
        if !self.state.plan.aim.rush || self.state.random.below(3) == 0 {
            return;
        }
        let now = self.state.now();
        self.state.model.quiescent_times.push(now);
        match self.state.random.below(12) {
            0 => return self.stall_first_shard(),
            1 | 2 => return self.delay_responses_past_eviction(),
            3..7 if self.move_owners_during_round_robin() => return,
            _ => {}
        }
        let up = self.state.running_slots();
        let down = (0..self.state.nodes.len()).find(|slot| !self.state.is_up(*slot));
        let Some(victim) = self.state.random.pick(&up).copied() else { return };
        let channels = &self.state.model.channels;
        let avoids_victim = |channel_index: &usize| {
            let is_on_victim = |client_index: &usize| {
                let client = &self.state.model.clients[*client_index];
                client.is_subscribed() && client.slot == victim
            };
            let channel = &channels[*channel_index];
            self.state.model.certainly_exists(*channel_index)
                && (guarantee(channel.pattern).one || channel.limit.is_some())
                && !channel.clients.iter().any(is_on_victim)
        };
        let candidates: Vec<usize> = (0..channels.len()).filter(avoids_victim).collect();
        let focus = self.state.random.pick(&candidates).copied();
        let nobody_leaves = self.state.random.coin();
        self.state.burst.reset(focus, nobody_leaves);
        let eviction_delay = self.state.plan.eviction_delay();
        self.state.start_slow_burst(20 * MILLI);
        self.run_for(10 * MILLI);
        match (down, self.state.random.below(3)) {
            (Some(slot), 0 | 1)
                if self.state.nodes[slot].status == NodeStatus::NeverStarted || self.stays_down != Some(slot) =>
            {
                self.state.print_trace(|| format!("one more node comes: {slot}"));
                self.start(slot);
                self.state.start_slow_burst(50 * MILLI);
            }
            (_, 0) if self.may_exit(victim) && !self.would_lose_majority() => {
                self.accepts_clients[victim] = false;
                self.record_fault(&[victim]);
                self.stop(victim, false, false);
                let after = self.state.random.below(2 * self.state.plan.eviction_delay_after_kill());
                self.state.agenda.after(after, Event::Start { slot: victim });
                self.state.schedule_burst_after_kill();
                self.run_for(after + MILLI);
            }
            _ if up.len() > 1 => {
                self.accepts_clients[victim] = false;
                let span = eviction_delay + self.state.random.below(500 * MILLI);
                self.pause_for(victim, span);
                self.state.schedule_burst_at_eviction();
                self.run_for(eviction_delay + 600 * MILLI);
            }
            _ => {}
        }
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self
                .state
                .model
                .record_violation(format!("the cluster did not recover from a single membership change: {reason}"));
        }
        self.accepts_clients[victim] = true;
        self.state.burst.is_disabled = true;
        self.run_for(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
    }
}
