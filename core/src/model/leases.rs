//! Which relays are alive, as this node has last read it from the *engine* (Redis). Each node renews a *lease* there, and is *evicted* if
//! that expires. The list decides which node runs each shared feed and webhook.
//!
//! A *recheck* asks the backend again for subscribers' rights. An evicted node may have missed one, so it rechecks all subscriptions.

use std::sync::Arc;
use std::time::Duration;

use super::members::mix;
use crate::base::id::NodeSession;
use crate::base::time::Time;

/// A node that has not renewed its lease for this long is evicted.
pub(crate) const LEASE: Duration = Duration::from_secs(8);

/// The result of one renewal.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) own: NodeSession,
    pub(crate) sent: Time,
    pub(crate) serial: u64,
    pub(crate) live: Vec<NodeSession>,
    /// The nodes that have recently removed their leases.
    pub(crate) stopped: Vec<NodeSession>,
    pub(crate) without_webhooks: Vec<NodeSession>,
    pub(crate) was_evicted: bool,
    /// Whether a node that is missing from `live` counts as evicted. False for one `LEASE` after an outage or a reset of the engine.
    pub(crate) counts_absence: bool,
}

/// The default is the state before the first renewal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    own: Option<NodeSession>,
    /// All three are sorted.
    nodes: Arc<[NodeSession]>,
    stopped: Arc<[NodeSession]>,
    /// The live nodes that lack `WRS_HOOKS`.
    without_webhooks: Arc<[NodeSession]>,
    read_at: Time,
    serial: u64,
    evictions: u64,
    term: u64,
    /// Whether all subscriptions have been rechecked in this term.
    is_rechecked: bool,
    /// Whether the engine has refused the last renewal.
    is_refused: bool,
    /// Whether the renewals fail, and another primary has been usable ever since the lease was last held.
    is_extended: bool,
    /// Whether this node lets its lease run out, because one of its shards has stopped responding.
    has_stalled_shard: bool,
    counts_absence: bool,
}

fn choose_owner<'a>(name: &str, nodes: impl Iterator<Item = &'a NodeSession>) -> Option<NodeSession> {
    let hash = name.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
    nodes.copied().max_by_key(|node| mix(hash ^ node.0))
}

impl Leases {
    /// Returns the state after a renewal. Without `counts_absence`, the known nodes stay, because the engine may have lost their leases.
    pub(crate) fn next(&self, reading: Reading) -> Leases {
        let Reading {
            own,
            sent,
            serial,
            live: mut nodes,
            mut stopped,
            mut without_webhooks,
            was_evicted,
            counts_absence,
        } = reading;

        stopped.sort_unstable();
        if !counts_absence {
            nodes.extend(self.nodes.iter().filter(|node| stopped.binary_search(node).is_err()));
        }
        nodes.sort_unstable();
        nodes.dedup();

        without_webhooks.extend(self.without_webhooks.iter());
        without_webhooks.retain(|node| nodes.binary_search(node).is_ok());
        without_webhooks.sort_unstable();
        without_webhooks.dedup();

        let is_new_term = was_evicted || self.own != Some(own);
        Leases {
            own: Some(own),
            nodes: nodes.into(),
            stopped: stopped.into(),
            without_webhooks: without_webhooks.into(),
            read_at: sent,
            serial,
            term: self.term + u64::from(is_new_term),
            is_rechecked: self.is_rechecked && !is_new_term,
            is_refused: false,
            is_extended: false,
            has_stalled_shard: false,
            evictions: self.evictions + u64::from(was_evicted),
            counts_absence,
        }
    }

    /// Returns whether anything has changed.
    pub(crate) fn set_rechecked(&mut self, term: u64) -> bool {
        term == self.term && !std::mem::replace(&mut self.is_rechecked, true)
    }

    /// Returns whether anything has changed.
    pub(crate) fn set_refused(&mut self) -> bool {
        !std::mem::replace(&mut self.is_refused, true)
    }

    /// Returns whether anything has changed.
    pub(crate) fn set_has_stalled_shard(&mut self, has_stalled_shard: bool) -> bool {
        std::mem::replace(&mut self.has_stalled_shard, has_stalled_shard) != has_stalled_shard
    }

    pub(crate) fn has_stalled_shard(&self) -> bool {
        self.has_stalled_shard
    }

    /// Returns whether anything has changed.
    pub(crate) fn on_renewal_failed(&mut self, now: Time, may_extend: bool) -> bool {
        let is_extended = may_extend && self.may_work(now);
        std::mem::replace(&mut self.is_extended, is_extended) != is_extended
    }

    pub(crate) fn own(&self) -> Option<NodeSession> {
        self.own
    }

    /// The live nodes in ascending order, including this one.
    pub(crate) fn nodes(&self) -> &[NodeSession] {
        &self.nodes
    }

    /// When the call that read this list was sent.
    pub(crate) fn read_at(&self) -> Time {
        self.read_at
    }

    /// Whether the call that read this list was sent after the link had taken this serial.
    pub(crate) fn is_read_after(&self, serial: u64) -> bool {
        self.serial > serial
    }

    /// Counts the periods in which this node was listed without a break. Between two, it may have missed requests.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Whether every recheck that has been confirmed on any node is in effect on this one.
    pub(crate) fn has_all_rechecks(&self, now: Time) -> bool {
        // A node without a lease may have been evicted. An evicted node misses rechecks, so it must then recheck its subscriptions.
        self.is_held(now) && self.is_rechecked
    }

    /// Whether a starting node still waits for its first lease. It does not wait for an engine that refuses writes.
    pub(crate) fn is_pending(&self) -> bool {
        !self.is_refused && self.term <= 1 && !self.is_rechecked
    }

    /// Whether no other node can have evicted this one.
    pub(crate) fn is_held(&self, now: Time) -> bool {
        self.own.is_some() && now < self.read_at + LEASE
    }

    /// Whether this node continues the feeds and webhooks that it owns. While only the primary with the leases fails, no other node can
    /// take them over, so it needs no lease. If the others can reach that primary after all, the ownership checks in Redis limit the harm
    /// to duplicates.
    pub(crate) fn may_work(&self, now: Time) -> bool {
        self.is_held(now) || self.is_extended
    }

    /// How often this node has found itself evicted, or the leases lost.
    pub(crate) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Whether a node that was alive at `seen` has since stopped or been evicted.
    pub(crate) fn has_ended(&self, node: NodeSession, seen: Time) -> bool {
        let is_evicted = self.counts_absence && self.read_at > seen && self.nodes.binary_search(&node).is_err();
        is_evicted || self.stopped.binary_search(&node).is_ok()
    }

    /// The node that is responsible for a name, by rendezvous hashing.
    pub(crate) fn owner(&self, name: &str) -> Option<NodeSession> {
        choose_owner(name, self.nodes.iter())
    }

    /// The node that delivers the webhooks of a name. If all lack `WRS_HOOKS`, it is the node that logs a warning.
    pub(crate) fn webhook_owner(&self, name: &str) -> Option<NodeSession> {
        let delivering = self.nodes.iter().filter(|node| self.without_webhooks.binary_search(node).is_err());
        choose_owner(name, delivering).or_else(|| self.owner(name))
    }

    pub(crate) fn owns(&self, name: &str, now: Time) -> bool {
        self.may_work(now) && self.owner(name) == self.own
    }

    pub(crate) fn owns_webhooks(&self, name: &str, now: Time) -> bool {
        self.may_work(now) && self.webhook_owner(name) == self.own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(live: &[u64], stopped: &[u64], counts_absence: bool) -> Reading {
        let [live, stopped] = [live, stopped].map(|nodes| nodes.iter().copied().map(NodeSession).collect());
        let (own, sent) = (NodeSession(1), Time::from_millis(5));
        Reading {
            own,
            sent,
            serial: 1,
            live,
            stopped,
            without_webhooks: Vec::new(),
            was_evicted: false,
            counts_absence,
        }
    }

    #[test]
    fn names_are_spread_evenly_and_only_those_of_an_ended_node_move() {
        let four = Leases::default().next(reading(&[4, 2, 1, 3], &[], true));
        let three = four.next(reading(&[1, 2, 3], &[], true));
        let names: Vec<String> = (0..1_000).map(|number| format!("room:{number}")).collect();
        for node in four.nodes() {
            assert!((200..300).contains(&names.iter().filter(|name| four.owner(name) == Some(*node)).count()));
        }
        assert!(names.iter().all(|name| [three.owner(name), Some(NodeSession(4))].contains(&four.owner(name))));
    }

    #[test]
    fn absence_counts_only_after_the_grace_and_in_a_later_list() {
        let grace = Leases::default().next(reading(&[1, 2, 3], &[], true)).next(reading(&[1], &[3], false));
        assert_eq!(grace.nodes(), [1, 2].map(NodeSession));
        assert_eq!([2, 3, 4].map(|node| grace.has_ended(NodeSession(node), Time::ZERO)), [false, true, false]);
        let later = grace.next(reading(&[1], &[], true));
        assert_eq!([4, 5].map(|seen| later.has_ended(NodeSession(2), Time::from_millis(seen))), [true, false]);
    }
}
