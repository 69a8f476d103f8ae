//! Moves channels to their new owners after a membership change, in bounded steps, and reports when histories are replicated.
//!
//! A shard first goes through the catalogue and resets what it owns. It seals the old epoch only after that, so nothing is decided on a
//! half-updated shard. Once the new epoch is open it starts its histories. A history that a client asks for is started out of turn.

use std::collections::btree_map;
use std::time::Duration;

use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::id::{ChannelId, GATE};
use crate::base::time::Time;
use crate::broker::history::{ClusterReplication, Keeper, Notice, Place, ShardReplication};
use crate::cluster::HANDOVER_SINCE;
use crate::peer::{CopyAt, Mail};

/// Channels in one step, as a multiple of the channels in one chunk of a list.
const CHUNKS_PER_STEP: usize = 8;
/// The next step is due after the current iteration of the event loop.
const STEP_PAUSE: Duration = Duration::from_nanos(1);

/// How far the pass through the catalogue has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Pass {
    #[default]
    Done,
    After(Option<ChannelId>),
}

/// A shard's progress from one assignment of channels to the next.
#[derive(Debug, Default)]
pub(super) struct Rebalance {
    pass: Pass,
    /// The primaries' state of the old epoch, which is freed step by step.
    retired: btree_map::IntoIter<ChannelId, Keeper>,
    pub(super) shard: ShardReplication,
    /// On shard 0.
    pub(super) cluster: ClusterReplication,
    timer: Option<Time>,
}

impl Rebalance {
    /// `is_alone`: the node serves from the start and has nobody to wait for.
    pub(super) fn at_start(is_alone: bool) -> Self {
        let cluster = if is_alone { ClusterReplication::alone() } else { ClusterReplication::default() };
        Rebalance { cluster, ..Rebalance::default() }
    }

    /// Whether the shard knows which channels it owns in the current epoch.
    pub(super) fn is_assigned(&self) -> bool {
        self.pass == Pass::Done
    }
}

impl Shard {
    /// A new epoch begins: this shard serves no history, and finds out which channels it owns.
    pub(super) fn begin_rebalance(&mut self, now: Time) {
        self.rebalance.retired = std::mem::take(&mut self.histories.keepers).into_iter();
        self.histories.hold();
        (self.rebalance.pass, self.rebalance.shard) = (Pass::After(None), ShardReplication::default());
        self.assign_channels(now);
    }

    /// The node was evicted. What it has heard about replication does not count in its next life.
    pub(super) fn forget_replication(&mut self) {
        self.rebalance.cluster = ClusterReplication::default();
        if let Some(control) = &mut self.control {
            control.cluster.replicated(0);
        }
    }

    /// The epoch is open: the histories that have a copy somewhere are started.
    pub(super) fn start_histories(&mut self, now: Time, copies: Vec<CopyAt>, out: &mut Actions) {
        self.rebalance.shard = ShardReplication::new(now, self.router.members.epoch(), copies);
        self.rebalance.cluster.note_transfer(now);
        self.start_some_histories(now, out);
        self.schedule_rebalance(now);
    }

    /// Has [`Shard::rebalance_is_due`] called at `at`, or earlier.
    pub(super) fn schedule_rebalance(&mut self, at: Time) {
        if self.rebalance.timer.is_none_or(|armed| at < armed) {
            self.timers.set(&mut self.rebalance.timer, Wake::Rebalance, Some(at));
        }
    }

    /// Does one step, and sends the reports that are due.
    pub(super) fn rebalance_is_due(&mut self, now: Time, out: &mut Actions) {
        self.rebalance.timer = None;
        let was_assigned = self.rebalance.is_assigned();
        self.assign_channels(now);
        if !was_assigned && self.rebalance.is_assigned() {
            self.pass_barriers(out);
        }
        self.start_some_histories(now, out);
        if let Some(epoch) = self.rebalance.shard.take_report() {
            self.notify((self.router.life, GATE), Notice::ShardReplicated(epoch), out);
        }
        self.report_history_usage(out);
        self.check_replication(now, out);
    }

    fn step_size(&self) -> usize {
        self.config.list_chunk.max(1) * CHUNKS_PER_STEP
    }

    /// Resets the state of the next channels: empty if this shard owns them, none if it does not.
    fn assign_channels(&mut self, now: Time) {
        let size = self.step_size();
        self.rebalance.retired.by_ref().take(size).for_each(drop);
        if let Pass::After(last) = self.rebalance.pass {
            let channels: Vec<ChannelId> = self.catalogue.range(last).map(|(id, _)| id).take(size).collect();
            self.rebalance.pass =
                if channels.len() < size { Pass::Done } else { Pass::After(channels.last().copied()) };
            channels.into_iter().for_each(|channel| self.assign_channel(now, channel));
        }
        if !self.rebalance.is_assigned() || self.rebalance.retired.len() > 0 {
            self.schedule_rebalance(now + STEP_PAUSE);
        }
    }

    fn assign_channel(&mut self, now: Time, channel: ChannelId) {
        let members = &self.router.members;
        self.histories.change(channel, |copy| copy.forget_ended(|life| members.node_of(life).is_some()));
        if !self.router.is_home(channel) {
            if let Some(mut home) = self.router.homes.remove(&channel) {
                self.timers.set(&mut home.timer, Wake::Channel(channel), None);
            }
            return;
        }
        let home = self.router.homes.entry(channel).or_default();
        let timer = std::mem::take(home).timer;
        home.timer = timer;
        if mutant!(NeverExpires) {
            self.timers.set(&mut home.timer, Wake::Channel(channel), None);
        } else if timer.is_none() {
            self.start_countdown(now, channel);
        }
    }

    fn start_some_histories(&mut self, now: Time, out: &mut Actions) {
        for _ in 0..self.step_size() {
            let Some(channel) = self.rebalance.shard.next() else { return };
            self.start_history(now, channel, out);
            self.rebalance.shard.advance();
        }
        self.schedule_rebalance(now + STEP_PAUSE);
    }

    /// A history is served, or deleted.
    pub(super) fn history_is_settled(&mut self, channel: ChannelId) {
        self.rebalance.shard.finish(channel);
        if self.rebalance.shard.is_report_due() {
            self.schedule_rebalance(Time::ZERO);
        }
    }

    pub(super) fn notify(&mut self, to: Place, notice: Notice, out: &mut Actions) {
        self.send_on(Mail::Word { to, from: self.place_here(), note: notice.encode() }, out);
    }

    pub(super) fn handle_notice(&mut self, now: Time, (life, shard): Place, notice: Notice, out: &mut Actions) {
        let is_sibling = life == self.router.life;
        match notice {
            Notice::Usage(bytes) if is_sibling => return self.update_history_budget(shard, bytes, out),
            Notice::Limit(bytes) if is_sibling => return self.set_history_limit(bytes),
            Notice::ShardReplicated(epoch) if is_sibling => self.rebalance.cluster.shard_reported(shard, epoch),
            Notice::NodeReplicated(epoch) => self.rebalance.cluster.node_reported(life, epoch),
            Notice::Usage(_) | Notice::Limit(_) | Notice::ShardReplicated(_) => return,
        }
        self.check_replication(now, out);
    }

    /// On shard 0: tells the other nodes when this one is done, and the control plane when all are.
    pub(super) fn check_replication(&mut self, now: Time, out: &mut Actions) {
        let (own, epoch) = (self.router.life, self.router.members.epoch());
        if !self.router.is_gate() || !self.rebalance.cluster.is_node_done(epoch, self.config.shards) {
            return;
        }
        let mut done_at = Some(now);
        if self.config.protocol >= HANDOVER_SINCE {
            for life in self.rebalance.cluster.take_untold(own, &self.router.members) {
                self.notify((life, GATE), Notice::NodeReplicated(epoch), out);
            }
            done_at = self.rebalance.cluster.others_done_at(own, &self.router.members);
        }
        match (done_at, &mut self.control) {
            (Some(at), Some(control)) if at <= now => {
                self.rebalance.cluster.complete(epoch);
                control.stirred = true;
                control.cluster.replicated(epoch);
                self.check_history_headroom(out);
            }
            (Some(at), _) => self.schedule_rebalance(at),
            (None, _) => {}
        }
    }
}
