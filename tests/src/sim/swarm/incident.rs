//! One failure of one server or of the engine, and whom it may affect according to the manual.

use std::ops::Range;

use super::plan::Feature;
use crate::sim::stage::ABORTED;
use crate::sim::stage::servers::Failure;
use crate::sim::{MILLI, SECOND};

/// The survivors of one server's failure serve all channels after this time, which allows for an eviction and two tied elections.
pub(super) const TAKEOVER_MAX: u64 = 15 * SECOND;
/// A server can report that it is ready before it has noticed a short fault.
// Permitted by docs/spec/relays.md#finding-the-primary: a relay gives up on a silent primary after 5 seconds, and its next attempt may be
// silent too.
pub(super) const NOTICE_MAX: u64 = 10 * SECOND;
/// After a harmless failure, a silent link times out, and a leader may have to be elected.
const RECONNECT_MAX: u64 = 6 * SECOND;
/// A node keeps its clients if one of its other shards stalls for this long.
const HARMLESS_STALL: u64 = 8 * SECOND;
/// A node keeps its clients through a pause of this length.
const HARMLESS_PAUSE: u64 = 1_500 * MILLI;

/// A relay's lease lasts for 8 seconds, and its last renewal can be one second old.
const RELAY_STALL_MIN: u64 = 7 * SECOND;

pub(super) const GOING_AWAY: u16 = 1001;
pub(super) const CLUSTER_LOST: u16 = 1012;

/// Whether two spans have a time in common, including their ends.
pub(super) fn overlap(first: &Range<u64>, second: &Range<u64>) -> bool {
    first.start <= second.end && second.start <= first.end
}

/// What has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Node,
    Relay,
    Engine,
}

/// What a request needs besides its own server. On a node, each includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Needs {
    /// A publish to an existing channel without a history.
    Leader,
    /// A publish to an existing history in memory.
    Nodes,
    Disks,
    Engine,
    /// Every server that uses the engine.
    AllRelays,
}

pub(super) struct Incident {
    pub(super) server: usize,
    pub(super) failure: Failure,
    pub(super) part: Part,
    pub(super) start: u64,
    /// When its server first failed without having recovered since.
    troubled_since: u64,
    /// Whether it is known to leave the cluster's leader in place.
    spares_leader: bool,
    /// How many of the servers are not relays.
    nodes: usize,
    /// When a server that was stopped had exited.
    exited: Option<u64>,
    /// When the cause had ended.
    healed: Option<u64>,
    /// When all servers had reported their recovery.
    recovered: Option<u64>,
}

impl Incident {
    pub(super) fn new(server: usize, failure: Failure, span: Range<u64>, nodes: usize) -> Self {
        let part = match failure {
            Failure::PauseReplication | Failure::Failover => Part::Engine,
            _ if server < nodes => Part::Node,
            Failure::Fill => Part::Engine,
            _ => Part::Relay,
        };
        let healed = match failure {
            Failure::Freeze | Failure::HangShard | Failure::HangSibling | Failure::HangStorage => Some(span.end),
            Failure::BreakLink => Some(span.start),
            _ => None,
        };
        let start = span.start;
        Incident {
            server,
            failure,
            part,
            start,
            troubled_since: start,
            spares_leader: false,
            nodes,
            exited: None,
            healed,
            recovered: None,
        }
    }

    /// Adds what is known about its round.
    pub(super) fn within(self, troubled_since: u64, spares_leader: bool) -> Self {
        Incident { troubled_since, spares_leader, ..self }
    }

    pub(super) fn on_exited(&mut self, now: u64) {
        self.exited.get_or_insert(now);
    }

    pub(super) fn is_lasting_partition(&self) -> bool {
        self.failure == Failure::Partition && self.healed.is_none()
    }

    pub(super) fn on_healed(&mut self, now: u64) {
        self.healed.get_or_insert(now);
    }

    pub(super) fn on_recovered(&mut self, now: u64) {
        self.recovered.get_or_insert(now);
    }

    pub(super) fn exited(&self) -> Option<u64> {
        self.exited
    }

    pub(super) fn has_recovered(&self) -> bool {
        self.recovered.is_some()
    }

    /// The time in which it can have any effect.
    pub(super) fn effect(&self) -> Range<u64> {
        match self.healed.filter(|_| self.part == Part::Node && self.is_harmless()) {
            Some(healed) => self.start..healed + RECONNECT_MAX,
            None => self.start..self.recovered.map_or(u64::MAX, |recovered| recovered + NOTICE_MAX),
        }
    }

    fn lasts_longer_than(&self, span: u64) -> bool {
        self.healed.is_none_or(|healed| healed > self.troubled_since + span)
    }

    /// Whether it only delays its server, which keeps its clients and its data.
    pub(super) fn is_harmless(&self) -> bool {
        use Failure::*;
        // Permitted by docs/spec/cluster.md#when-the-network-fails: a node keeps its clients only through a short pause or a lost link.
        match self.failure {
            BreakLink => true,
            Freeze | Isolate | Partition | HangShard => !self.lasts_longer_than(HARMLESS_PAUSE),
            // Permitted by docs/spec/cluster.md#when-a-node-pauses: a node is evicted if a thread stalls for longer.
            HangSibling => !self.lasts_longer_than(HARMLESS_STALL),
            Kill | Stop | HangStorage | Fill | PauseReplication | Failover => false,
        }
    }

    /// Whether it is a failure of this server. A partition can also be one of the node at the other end of its link.
    pub(super) fn hits(&self, server: usize) -> bool {
        let is_other_end = self.failure == Failure::Partition && server == (self.server + 1) % self.nodes;
        self.part != Part::Engine && (server == self.server || is_other_end)
    }

    /// Whether this node may lose its leader in it, or be evicted while it still has clients.
    pub(super) fn may_cut_off(&self, server: usize) -> bool {
        use Failure::*;
        // Permitted by docs/disks.md#disk-failures: a cluster continues without a node whose disk is full.
        let is_silent = matches!(self.failure, Freeze | Isolate | Partition | HangShard | HangSibling | Fill);
        let is_member = self.part == Part::Node && self.nodes > 1;
        is_member && self.hits(server) && is_silent && !self.is_harmless()
    }

    /// Whether this server may lose its lease in the engine, although it still runs.
    pub(super) fn may_lose_lease(&self, server: usize) -> bool {
        let is_silent = match self.failure {
            Failure::Freeze | Failure::HangShard | Failure::HangSibling => self.lasts_longer_than(RELAY_STALL_MIN),
            // A connection can stay silent for longer than the network does.
            Failure::Isolate | Failure::Partition => !self.is_harmless(),
            _ => false,
        };
        is_silent && server == self.server
    }

    /// Whether a request to this server may get this status, which is 0 if there was no response.
    pub(super) fn may_fail(&self, server: usize, needs: Needs, status: u16, span: &Range<u64>) -> bool {
        let takeover = self.start..self.effect().end.min(self.start + TAKEOVER_MAX);
        let is_of_disk = self.failure == Failure::HangStorage || (self.failure == Failure::Fill && self.nodes == 1);
        let times = match self.part {
            // Permitted by docs/disks.md#disk-failures: only the requests that need the disk fail.
            Part::Node if is_of_disk && needs < Needs::Disks => return false,
            // Permitted by docs/errors.md#status-codes: a request can fail while its own server does.
            _ if self.hits(server) => self.effect(),
            // Permitted by docs/shared.md#after-a-failure: publishers get an error while the engine is unreachable or full.
            Part::Engine if needs >= Needs::Engine && self.failure != Failure::PauseReplication => self.effect(),
            // A node hands over its channels before it stops.
            Part::Node | Part::Relay if self.failure == Failure::Stop => return false,
            // Permitted by docs/spec/cluster.md#when-a-node-fails: the other nodes pause until the eviction or an election.
            // Permitted by docs/spec/cluster.md#when-the-network-fails: without a leader, they return 503 also for live messages.
            Part::Node if server < self.nodes && (needs > Needs::Leader || (status == 503 && !self.spares_leader)) => {
                takeover
            }
            // Permitted by docs/spec/relays.md#requests-reach-every-relay: such a request waits for a relay until its eviction.
            Part::Node | Part::Relay if needs == Needs::AllRelays => takeover,
            _ => return false,
        };
        overlap(&times, span)
    }

    /// Whether this server may end a connection of this span with this code.
    pub(super) fn may_close(&self, server: usize, code: u16, span: &Range<u64>) -> bool {
        let until_restart = self.start..self.healed.unwrap_or(u64::MAX);
        // Permitted by docs/subscribe.md#close-codes: a server closes its own clients when it stops, or has lost its cluster.
        match (self.failure, code) {
            (Failure::Kill, ABORTED) | (Failure::Stop, GOING_AWAY) => {
                self.hits(server) && overlap(&until_restart, span)
            }
            (_, CLUSTER_LOST) => self.may_cut_off(server) && self.effect().contains(&span.end),
            _ => false,
        }
    }

    /// Whether a webhook or a feed may get a message of this store again.
    pub(super) fn may_repeat(&self, store: Feature) -> bool {
        match self.failure {
            Failure::HangStorage | Failure::PauseReplication => false,
            _ if self.is_harmless() => false,
            // A full disk makes a node fail only in a cluster.
            Failure::Fill => self.may_cut_off(self.server),
            // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: messages can be repeated after a takeover or a failover.
            _ if store == Feature::Shared => true,
            // Permitted by docs/feeds.md#messages: a message can be repeated when a node starts, stops or fails.
            // Permitted by docs/webhooks.md#retries: so can a successful request.
            _ => self.part == Part::Node,
        }
    }
}
