//! Tells a durable feed with a gap record that it may have missed messages, because the memory of its sources was lost.
//!
//! Nothing remains of such sources, so each node stores a *marker* for the feed while it can have their messages. A clean stop removes it
//! (see `consumers/flush`). A marker whose node session has ended therefore stands for a crash, an eviction or an unfinished stop.
//!
//! The oldest node with a marker looks for those in each epoch. It writes a gap record unless it has seen that all histories survived
//! the end of that node, and then removes the marker. All of this runs on shard 0.
//!
//! The first messages of those sources wait for the marker on their own shards ([`MarkerWait`]).

use std::collections::VecDeque;
use std::time::Duration;

use super::record_buffer::RecordBuffer;
use crate::base::id::{FIRST_SHARD, NodeSession, ShardAddr};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::history::event::MarkerResult;
use crate::broker::store::HistoryStore;
use crate::model::feed::FeedKey;
use crate::peer_message::feeds::FeedMessage;
use crate::telemetry::event::Event;

/// The pause after a request has failed.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How often a stopping node checks whether the others have removed their markers.
const POLL: Duration = Duration::from_millis(20);
/// How long messages wait for the marker. A failed storage must not stop the channels in memory.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The most ended nodes that are remembered. An older one can only cause a needless gap record.
const SURVIVED_MAX: usize = 64;

/// Remembers the nodes whose end has lost no history.
#[derive(Debug, Default)]
pub(super) struct Witness {
    /// The current epoch, if it has nodes for replicas.
    epoch_with_replicas: Option<u64>,
    /// Whether every history had two copies before that epoch. A history that moves keeps them until its new ones are complete.
    had_two_copies: bool,
    survived: VecDeque<NodeSession>,
}

impl Witness {
    pub(super) fn on_epoch_ended(&mut self, bus: &Bus, store: &HistoryStore, ended: &[NodeSession]) {
        let had_two_copies =
            self.epoch_with_replicas.is_some_and(|epoch| self.had_two_copies || store.is_replicated(epoch));
        if had_two_copies && let [node] = ended {
            self.survived.truncate(SURVIVED_MAX - 1);
            self.survived.push_front(*node);
        }
        self.had_two_copies = had_two_copies && ended.is_empty();
        self.epoch_with_replicas = bus.members().owners().nth(1).map(|_| bus.epoch());
    }
}

/// One shard's wait for this node's marker, during which the store holds the batches of the feed's sources in memory.
#[derive(Debug, Default)]
pub(super) struct MarkerWait {
    is_requested: bool,
    is_marked: bool,
    /// Set by the first batch that waits.
    deadline: Option<Time>,
}

impl MarkerWait {
    pub(super) fn start(store: &mut HistoryStore, feed: FeedKey) -> Self {
        store.hold_sources(feed);
        MarkerWait::default()
    }

    /// Asks shard 0 for the marker, at most once.
    pub(super) fn request_if(&mut self, bus: &mut Bus, feed: FeedKey, is_needed: impl FnOnce() -> bool) {
        if !self.is_requested && is_needed() {
            self.is_requested = true;
            bus.unicast(None, (bus.node_session(), FIRST_SHARD), FeedMessage::SourceInMemory(feed));
        }
    }

    pub(super) fn on_marked(&mut self) {
        self.is_marked = true;
    }

    /// Releases the sources once the marker is stored or the wait has timed out. Otherwise returns the deadline, if a batch waits.
    pub(super) fn step(&mut self, bus: &mut Bus, store: &mut HistoryStore, feed: FeedKey, name: &str) -> Option<Time> {
        if !self.is_marked {
            if !store.awaits_marker(feed) {
                return None;
            }
            let deadline = *self.deadline.get_or_insert(bus.now + WAIT_MAX);
            if bus.now < deadline {
                return Some(deadline);
            }
            bus.report(Event::FeedUnprotected { channel: name.to_owned() });
        }
        store.release_sources(bus, feed);
        None
    }
}

/// What the store has of this node's marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Own {
    #[default]
    Absent,
    Uncertain,
    Stored,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    Store,
    Remove(NodeSession),
    /// In this epoch.
    List(u64),
}

/// The markers of one feed.
#[derive(Debug, Default)]
pub(super) struct Markers {
    /// The epoch since which this node knows the feed. A marker contains it, to show which node is the oldest.
    since: Option<u64>,
    has_sources_in_memory: bool,
    /// The shards that wait for this node's marker.
    waiting: Vec<ShardAddr>,
    own: Own,
    /// Whether the node stops, and has nothing left that the feed needs.
    is_released: bool,
    /// Whether the node keeps running for others that stop too. They need a majority to remove their markers.
    waits_for_others: bool,
    /// The last epoch in which the markers were checked.
    checked: u64,
    /// The ended nodes whose markers are removed next.
    ended: Vec<NodeSession>,
    request: Option<Request>,
    paused_until: Time,
}

impl Markers {
    pub(super) fn on_source_in_memory(&mut self, from: ShardAddr) {
        self.waiting.push(from);
        self.has_sources_in_memory = true;
    }

    pub(super) fn has_own(&self) -> bool {
        self.own != Own::Absent
    }

    /// Starts to remove this node's marker.
    pub(super) fn release(&mut self, waits_for_others: bool) {
        self.is_released = true;
        self.waits_for_others = waits_for_others && self.has_own();
    }

    /// After [`Markers::release`]: whether the node may exit.
    pub(super) fn is_done(&self) -> bool {
        !self.has_own() && !self.waits_for_others && !matches!(self.request, Some(Request::Remove(_)))
    }

    fn next_request(&self, bus: &Bus, buffer: &RecordBuffer) -> Option<Request> {
        if self.is_released && self.has_own() {
            return Some(Request::Remove(bus.node_session()));
        }
        if self.has_sources_in_memory && !self.is_released && self.own != Own::Stored {
            return Some(Request::Store);
        }
        match self.ended.last() {
            // The marker is the only evidence until the feed has stored the gap record.
            Some(_) if buffer.has_loss() => None,
            Some(node) => Some(Request::Remove(*node)),
            None => (self.checked != bus.epoch() || self.waits_for_others).then(|| Request::List(bus.epoch())),
        }
    }

    /// Starts the next request. Returns when to continue, unless another event comes first.
    pub(super) fn step(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        feed: FeedKey,
        buffer: &RecordBuffer,
    ) -> Option<Time> {
        if self.own == Own::Stored || self.is_released {
            for shard in self.waiting.drain(..) {
                bus.unicast(None, shard, FeedMessage::Marked(feed));
            }
        }
        if self.request.is_some() || !bus.is_epoch_open() {
            return None;
        }
        let since = *self.since.get_or_insert(bus.epoch());
        let request = self.next_request(bus, buffer)?;
        if bus.now < self.paused_until {
            return Some(self.paused_until);
        }
        self.request = Some(request);
        match request {
            Request::Store => {
                self.own = Own::Uncertain;
                store.set_marker(bus, feed, bus.node_session(), Some(since));
            }
            Request::Remove(node) => store.set_marker(bus, feed, node, None),
            Request::List(_) => store.list_markers(bus, feed),
        }
        None
    }

    pub(super) fn on_result(&mut self, bus: &Bus, witness: &Witness, buffer: &mut RecordBuffer, result: MarkerResult) {
        match (self.request.take(), result) {
            (_, MarkerResult::Failed) => self.paused_until = bus.now + RETRY_AFTER,
            (Some(Request::Store), _) => self.own = Own::Stored,
            (Some(Request::Remove(node)), _) if node == bus.node_session() => self.own = Own::Absent,
            (Some(Request::Remove(node)), _) => self.ended.retain(|ended| *ended != node),
            // A node stores its marker in an open epoch, so this node knows of it unless the epoch has changed.
            (Some(Request::List(epoch)), MarkerResult::Listed(markers)) if epoch == bus.epoch() => {
                self.check(bus, witness, buffer, markers)
            }
            (Some(Request::List(_)) | None, _) => {}
        }
    }

    fn check(&mut self, bus: &Bus, witness: &Witness, buffer: &mut RecordBuffer, markers: Vec<(NodeSession, u64)>) {
        self.checked = bus.epoch();
        let (live, ended): (Vec<_>, Vec<_>) =
            markers.into_iter().partition(|(node, _)| bus.members().node_of(*node).is_some());
        self.waits_for_others &= !live.is_empty();
        if self.waits_for_others {
            self.paused_until = bus.now + POLL;
        }
        if live.iter().any(|(node, since)| (Some(*since), *node) < (self.since, bus.node_session())) {
            return;
        }
        self.ended = ended.into_iter().map(|(node, _)| node).collect();
        if self.ended.iter().any(|node| !witness.survived.contains(node)) {
            buffer.push_loss();
        }
    }
}
