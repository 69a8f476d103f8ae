//! On shard 0: deletes a channel that seems unused, without losing a use that comes at the same time.
//!
//! A deletion takes effect only when the cluster has committed it, so a check that precedes it can be out of date by then. This
//! module therefore first sets a [fence](crate::broker::bus::fences), which holds back new uses of the channel, on every shard of the
//! cluster. Only then does it ask for the last use:
//!
//! 1. Every shard sets the fence, and responds.
//! 2. Every shard is asked again. A publish that one shard has confirmed before its fence may have reached the channel's directory (the
//!    shard that records its use) after the directory's first response.
//! 3. The caller decides. The fence is lifted, or stays until the deletion has been applied.
//!
//! A node runs one such *round* at a time, and the channels that arrive meanwhile form the next one. A round costs every shard of the
//! cluster a few messages, so if each shard ran its own rounds, the cost would grow with the square of the number of shards.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::time::Duration;

use super::fence_requests::{KnownUse, merge};
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession};
use crate::base::lookup_map::LookupMap;
use crate::base::time::{Time, earlier};
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::fences::{Cause, Fenced};
use crate::broker::bus::{Bus, Deferred, Timer};
use crate::model::catalogue::{Command, Outcome, Removal};
use crate::peer_message::directory::LocalUse;
use crate::peer_message::{Activity, Ticket, Unicast};
use crate::telemetry::event::Event;

/// A round is given up, and its channels are kept, if no node has responded for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The pause before a deletion is proposed again.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Waits for a round, or is part of one.
    Checking,
    /// The caller has the result, and decides.
    Fenced,
    /// `is_irrevocable`: the store has closed the channel, or an earlier proposal may still be committed.
    Deleting { is_irrevocable: bool },
}

#[derive(Debug)]
struct Round {
    /// Identifies the current request. Each of a round's two requests has its own ticket.
    ticket: Ticket,
    is_second: bool,
    started: Time,
    channels: Vec<ChannelId>,
    uses: Vec<KnownUse>,
    missing: Vec<NodeSession>,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Fencing {
    attempts: LookupMap<ChannelId, (Cause, Stage)>,
    waiting: VecDeque<ChannelId>,
    round: Option<Round>,
    /// The fences that are lifted with the next message.
    lifted: Vec<ChannelId>,
    /// The deletions to propose again, each with its time.
    repeats: VecDeque<(Time, ChannelId)>,
    /// Whether a timeout was logged, and no round has been completed since.
    is_stalled: bool,
    timer: Option<Time>,
}

/// Sends a message to all live nodes, and returns them.
fn send_to_all(bus: &mut Bus, message: &Unicast) -> Vec<NodeSession> {
    let own = bus.node_session();
    let nodes: Vec<_> = bus.members().live_sessions().filter(|node| *node != own).chain([own]).collect();
    for node in &nodes {
        bus.unicast(None, (*node, FIRST_SHARD), message.clone());
    }
    nodes
}

/// Call [`Fencing::advance`] after the other methods.
impl Fencing {
    /// Returns false if this node is checking or deleting the channel already. Otherwise [`Deferred::Fenced`] follows, and
    /// [`Fencing::lift`] or [`Fencing::delete`] must follow that.
    pub(in crate::broker) fn add(&mut self, channel: ChannelId, cause: Cause) -> bool {
        let Entry::Vacant(place) = self.attempts.entry(channel) else { return false };
        place.insert((cause, Stage::Checking));
        self.waiting.push_back(channel);
        true
    }

    /// Keeps the channel, and lifts its fence.
    pub(in crate::broker) fn lift(&mut self, channel: ChannelId) {
        if self.attempts.remove(&channel).is_some() {
            self.lifted.push(channel);
        }
    }

    /// Proposes the deletion of a fenced channel. [`Fencing::on_settled`] returns its result.
    pub(in crate::broker) fn delete(
        &mut self,
        bus: &mut Bus,
        control: &mut ControlRequests,
        id: ChannelId,
        is_irrevocable: bool,
    ) {
        if let Some((_, stage)) = self.attempts.get_mut(&id) {
            *stage = Stage::Deleting { is_irrevocable };
            control.propose(bus, Proposer::Expiry(id), Command::Delete { id, why: Removal::TimedOut }, None);
        }
    }

    /// A proposal has its outcome. Returns whom it was for and whether the channel is gone, unless it will be repeated.
    pub(in crate::broker) fn on_settled(
        &mut self,
        bus: &Bus,
        channel: ChannelId,
        outcome: Outcome,
    ) -> Option<(Cause, bool)> {
        let &(cause, Stage::Deleting { is_irrevocable }) = self.attempts.get(&channel)? else { return None };
        match outcome {
            // The deletion has removed the fences.
            Outcome::Deleted => _ = self.attempts.remove(&channel),
            Outcome::Absent => self.lift(channel),
            // The channel is closed or may still be deleted, so its fences must stay.
            _ if is_irrevocable || outcome == Outcome::Unknown => {
                self.repeats.push_back((bus.now + REPEAT_AFTER, channel));
                return None;
            }
            _ => self.lift(channel),
        }
        Some((cause, matches!(outcome, Outcome::Deleted | Outcome::Absent)))
    }

    /// Handles [`Unicast::Fenced`] from shard 0 of a node.
    pub(in crate::broker) fn on_response(&mut self, bus: &mut Bus, from: NodeSession, ticket: u64, uses: &[LocalUse]) {
        let Some(round) = self.round.as_mut().filter(|round| round.ticket.0 == ticket) else { return };
        merge(&mut round.uses, bus.now, uses);
        round.missing.retain(|node| *node != from);
        round.deadline = bus.now + SILENCE_MAX;
        match (round.missing.len(), round.is_second) {
            (0, false) => {
                round.is_second = true;
                round.ask(bus);
            }
            (0, true) => self.end_round(bus, true),
            _ => {}
        }
    }

    /// The live nodes have changed. The round ends, because it may wait for a node that has left. A new node must not serve a channel that
    /// is being deleted, so the fences are sent again. They precede this node's messages for the new epoch's barrier, and therefore arrive
    /// before the new node serves.
    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &mut Bus) {
        let fenced = self.attempts.sorted().into_iter().filter(|(_, (_, stage))| *stage != Stage::Checking);
        let fenced: Vec<_> = fenced.map(|(channel, _)| *channel).collect();
        for channels in fenced.chunks(bus.list_max()) {
            let ticket = bus.next_ticket().0;
            send_to_all(bus, &Unicast::Fence(ticket, channels.to_vec()));
        }
        self.end_round(bus, false);
    }

    /// The state for the next node session. The other nodes lift the fences of the old one by themselves.
    pub(in crate::broker) fn successor(self) -> Self {
        Fencing { timer: self.timer, ..Fencing::default() }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, control: &mut ControlRequests) {
        self.timer = None;
        if let Some(round) = self.round.as_ref().filter(|round| round.deadline <= bus.now) {
            if !std::mem::replace(&mut self.is_stalled, true) {
                for node in round.missing.iter().filter_map(|node| bus.members().node_of(*node)).collect::<Vec<_>>() {
                    bus.report(Event::ExpiryStalled { node });
                }
            }
            self.end_round(bus, false);
        }
        while let Some((_, channel)) = self.repeats.pop_front_if(|(at, _)| *at <= bus.now) {
            self.delete(bus, control, channel, true);
        }
    }

    /// Sends what waits, and starts the next round.
    pub(in crate::broker) fn advance(&mut self, bus: &mut Bus) {
        for channels in std::mem::take(&mut self.lifted).chunks(bus.list_max()) {
            send_to_all(bus, &Unicast::Unfence(channels.to_vec()));
        }
        if self.round.is_none() && !self.waiting.is_empty() {
            let channels: Vec<_> = self.waiting.drain(..self.waiting.len().min(bus.list_max())).collect();
            let round = self.round.insert(Round {
                ticket: Ticket(0),
                is_second: false,
                started: bus.now,
                uses: vec![KnownUse::default(); channels.len()],
                channels,
                missing: Vec::new(),
                deadline: bus.now + SILENCE_MAX,
            });
            if bus.is_epoch_open() {
                round.ask(bus);
            }
            if round.missing.is_empty() {
                self.end_round(bus, bus.is_epoch_open());
            }
        }
        let deadline = self.round.as_ref().map(|round| round.deadline);
        let at = earlier(deadline, self.repeats.front().map(|(at, _)| *at));
        bus.set_timer(&mut self.timer, Timer::Fencing, at);
    }

    fn end_round(&mut self, bus: &mut Bus, is_complete: bool) {
        let Some(Round { started, channels, uses, .. }) = self.round.take() else { return };
        self.is_stalled &= !is_complete;
        let results = channels.into_iter().zip(uses).filter_map(|(channel, KnownUse { has_waiters, last })| {
            let activity = Activity { clients: has_waiters.into(), active: last.unwrap_or(Time::ZERO) };
            let (cause, stage) = self.attempts.get_mut(&channel)?;
            *stage = Stage::Fenced;
            Some(Fenced { channel, cause: *cause, asked: started, activity: is_complete.then_some(activity) })
        });
        bus.defer(Deferred::Fenced(results.collect()));
    }
}

impl Round {
    fn ask(&mut self, bus: &mut Bus) {
        self.ticket = bus.next_ticket();
        self.missing = send_to_all(bus, &Unicast::Fence(self.ticket.0, self.channels.clone()));
    }
}
