//! Lets feeds and webhooks take the messages that wait for them in memory, before a node stops that has no successor.
//!
//! Shard 0 starts when all of the node's clients are gone. It first waits until the feeds have copied everything, then removes the
//! node's markers (see `feeds/markers`), and then waits for the webhooks, which may be those of a feed. Each wait is a *round*, in which
//! every shard of every node responds once it has nothing left. The other nodes stop too, but they can hold what this one has confirmed.
//!
//! With a successor, the histories have moved together with the positions of their consumers, so only the markers remain to be removed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::feeds::Feeds;
use super::webhooks::Webhooks;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ShardAddr, ShardId};
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};
use crate::broker::store::HistoryStore;
use crate::peer_message::Unicast;
use crate::telemetry::event::Event;

/// How often a shard checks whether its wait is over.
const POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Running,
    Feeds,
    Markers,
    Webhooks,
    Done,
}

#[derive(Debug)]
struct Round {
    ticket: u64,
    /// Histories move in a new epoch, so the round then starts again.
    epoch: u64,
    pending: BTreeSet<ShardAddr>,
}

/// The other parts of the broker that a flush uses.
pub(in crate::broker) struct Parts<'a> {
    pub(in crate::broker) store: &'a mut HistoryStore,
    pub(in crate::broker) feeds: &'a mut Feeds,
    pub(in crate::broker) webhooks: &'a mut Webhooks,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Flush {
    stage: Stage,
    deadline: Time,
    round: Option<Round>,
    /// The ticket of each node's last request to this shard, and whether it is about webhooks.
    requests: BoxedMap<ShardAddr, (u64, bool)>,
    timer: Option<Time>,
}

fn has_webhooks(bus: &Bus) -> bool {
    bus.config.hooks && bus.catalogue.hooks().channels(None).next().is_some()
}

impl Flush {
    /// On shard 0: starts the flush if necessary. Returns whether it has ended, which it does by `deadline`.
    pub(in crate::broker) fn run(&mut self, bus: &mut Bus, store: &HistoryStore, deadline: Time) -> bool {
        if self.stage == Stage::Running
            && bus.authority().has_opened()
            && (store.has_local_feeds() || has_webhooks(bus))
        {
            self.stage = Stage::Feeds;
            self.deadline = deadline;
            self.wake_now(bus);
        }
        matches!(self.stage, Stage::Running | Stage::Done)
    }

    fn wake_now(&mut self, bus: &mut Bus) {
        bus.set_timer(&mut self.timer, Timer::Flush, Some(bus.now));
    }

    pub(in crate::broker) fn on_request(&mut self, bus: &mut Bus, from: ShardAddr, ticket: u64, is_for_webhooks: bool) {
        self.requests.insert(from, (ticket, is_for_webhooks));
        self.wake_now(bus);
    }

    pub(in crate::broker) fn on_response(&mut self, bus: &mut Bus, from: ShardAddr, ticket: u64) {
        if let Some(round) = self.round.as_mut().filter(|round| round.ticket == ticket) {
            round.pending.remove(&from);
            self.wake_now(bus);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, parts: &mut Parts) {
        self.timer = None;
        self.requests.retain(|from, &mut (ticket, is_for_webhooks)| {
            if bus.members().node_of(from.0).is_none() {
                return false;
            }
            let is_waiting = match is_for_webhooks {
                true => parts.webhooks.flush(bus, parts.store),
                // A feed gets the rest of a sealed history only once that is on disk.
                false => parts.feeds.awaits_messages_in_memory(parts.store) || !bus.catalogue.converting().is_empty(),
            };
            if !is_waiting {
                bus.unicast(None, *from, Unicast::Flushed(ticket));
            }
            is_waiting
        });
        while self.advance(bus, parts) {}
        if !self.requests.is_empty() || !matches!(self.stage, Stage::Running | Stage::Done) {
            bus.set_timer(&mut self.timer, Timer::Flush, Some(bus.now + POLL));
        }
    }

    /// Returns whether the next stage has begun.
    fn advance(&mut self, bus: &mut Bus, Parts { store, feeds, .. }: &mut Parts) -> bool {
        let (members, own) = (bus.members(), bus.node_session());
        let has_successor = members.live_sessions().any(|node| node != own && !members.stopping().contains(&node));
        let is_handed_over = members.stopping().contains(&own) && store.is_replicated(bus.epoch());
        let waits_for_others = !has_successor && members.live_count() > 1;
        let next = match self.stage {
            Stage::Running | Stage::Done => return false,
            Stage::Feeds if has_successor => (is_handed_over || !feeds.has_markers()).then_some(Stage::Markers),
            Stage::Feeds => (!store.has_local_feeds() || self.is_flushed(bus, store, false)).then_some(Stage::Markers),
            Stage::Markers => feeds.are_markers_released().then_some(Stage::Webhooks),
            Stage::Webhooks => {
                (has_successor || !has_webhooks(bus) || self.is_flushed(bus, store, true)).then_some(Stage::Done)
            }
        };
        // The rest of a cluster that has lost its majority can neither store nor deliver anything.
        let is_cut_off = bus.now.since(bus.authority().lease()) > bus.config.self_eviction_delay();
        match next {
            Some(next) => {
                self.stage = next;
                self.round = None;
                if next == Stage::Markers {
                    feeds.release_markers(bus, waits_for_others);
                }
            }
            None if is_cut_off || bus.now >= self.deadline => {
                self.stage = Stage::Done;
                bus.report(Event::HistoryFlushIncomplete);
            }
            None => {}
        }
        next.is_some()
    }

    /// Starts a round if necessary, and returns whether it is complete.
    fn is_flushed(&mut self, bus: &mut Bus, store: &HistoryStore, is_for_webhooks: bool) -> bool {
        let epoch = bus.epoch();
        if let Some(round) = self.round.as_ref().filter(|round| round.epoch == epoch) {
            return round.pending.is_empty();
        }
        // A shard knows what waits in a history only once it serves it.
        if bus.is_epoch_open() && store.is_replicated(epoch) {
            let shards =
                |node| (0..bus.membership().shards_of(node).unwrap_or(0)).map(move |shard| (node, ShardId(shard)));
            let pending: BTreeSet<_> = bus.members().live_sessions().flat_map(shards).collect();
            let ticket = bus.next_ticket().0;
            for shard in &pending {
                bus.unicast(None, *shard, Unicast::Flush(ticket, is_for_webhooks));
            }
            self.round = Some(Round { ticket, epoch, pending });
        }
        false
    }
}
