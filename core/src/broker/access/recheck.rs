//! Coordinates a *recheck*: every node asks the authorization backend again about its connected clients, and the caller is notified when
//! all nodes have finished. Each node runs its part in `rights`.
//!
//! The members of the cluster get the request over their links, and servers that only share the Redis store (*relays*) get it through
//! Redis. An evicted node may only be cut off, and serves its clients until it notices, so the notification waits for that too.

use std::time::Duration;

use crate::auth::backend_response::Scope;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{FIRST_SHARD, NodeSession};
use crate::base::pending_peers::PendingPeers;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification, RECHECK, Tag};
use crate::broker::bus::outcomes::RecheckError;
use crate::broker::bus::relays::{Asker, RelayRequests};
use crate::broker::bus::{Bus, Timer};
use crate::peer_message::Unicast;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse};
use crate::peer_message::rights::RecheckCounts;
use crate::telemetry::metrics::Counter;

/// How often a recheck that waits only for evicted nodes looks at them.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Pending {
    caller: Tag,
    /// The nodes that have not finished.
    nodes: PendingPeers<NodeSession>,
    /// The evicted nodes that have missed the recheck.
    evicted: Vec<NodeSession>,
    awaits_relays: bool,
    counts: RecheckCounts,
}

/// The rechecks that this shard has started. The callers limit how many are pending, and cancel them after a timeout.
#[derive(Debug, Default)]
pub(in crate::broker) struct RecheckRequests {
    /// By the key of the caller.
    pending: BoxedMap<Key, Pending>,
    timer: Option<Time>,
}

impl RecheckRequests {
    /// `Notification::Rechecked` follows. The caller's key must be unique on the shard.
    pub(in crate::broker) fn recheck(&mut self, bus: &mut Bus, relays: &mut RelayRequests, caller: Tag, scope: &Scope) {
        bus.metrics().increase(Counter::Rechecks, 1);
        let key = caller.key;
        let user = scope.user.as_deref().map(str::to_owned);

        let nodes: PendingPeers<NodeSession> = bus.members().live_sessions().collect();
        for node in nodes.iter() {
            bus.unicast(None, (node, FIRST_SHARD), Unicast::Recheck(key.0, user.clone(), scope.channel.clone()));
        }

        let awaits_relays = bus.config.engine.is_some();
        if awaits_relays {
            let request = RelayRequest::Recheck { user, channel: scope.channel.as_ref().map(ToString::to_string) };
            let others = Recipients::AllExcept(nodes.iter().collect());
            relays.ask(bus, Asker::Adapter(Tag { adapter: RECHECK, key }), others, request);
        }

        let evicted = bus.members().lingering().collect();
        self.pending.insert(key, Pending { caller, nodes, evicted, awaits_relays, counts: RecheckCounts::default() });
    }

    pub(in crate::broker) fn cancel(&mut self, key: Key) {
        self.pending.remove(&key);
    }

    /// A node has finished. Without `counts`, it has refused the recheck.
    pub(in crate::broker) fn on_report(
        &mut self,
        bus: &mut Bus,
        node: NodeSession,
        key: Key,
        counts: Option<RecheckCounts>,
    ) {
        let Some(pending) = self.pending.get_mut(&key).filter(|pending| pending.nodes.contains(node)) else { return };
        let Some(counts) = counts else { return self.finish(bus, key, Err(RecheckError::TooMany)) };
        pending.nodes.on_response(node);
        pending.counts += counts;
        if bus.members().is_lingering(node) {
            pending.evicted.push(node);
        }
        self.confirm(bus, key);
    }

    /// An evicted node closes its clients and forgets its responses, so its end counts as its report.
    pub(in crate::broker) fn on_nodes_ended(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        for node in ended {
            for key in self.keys() {
                self.on_report(bus, *node, key, Some(RecheckCounts::default()));
            }
        }
    }

    /// The request to the other relays has its result.
    pub(in crate::broker) fn on_relayed(&mut self, bus: &mut Bus, key: Key, result: Notification) {
        let Some(pending) = self.pending.get_mut(&key) else { return };
        let Notification::Relayed(Some(responses)) = result else {
            return self.finish(bus, key, Err(RecheckError::Unconfirmed));
        };
        for response in responses {
            let RelayResponse::Rechecked(counts) = response else {
                return self.finish(bus, key, Err(RecheckError::TooMany));
            };
            pending.counts += counts;
        }
        pending.awaits_relays = false;
        self.confirm(bus, key);
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        for key in self.keys() {
            self.confirm(bus, key);
        }
    }

    fn keys(&self) -> Vec<Key> {
        self.pending.keys().copied().collect()
    }

    /// Reports a recheck once all have finished, and no evicted node has clients left.
    fn confirm(&mut self, bus: &mut Bus, key: Key) {
        let is_finished = |pending: &&Pending| pending.nodes.is_empty() && !pending.awaits_relays;
        let Some(pending) = self.pending.get(&key).filter(is_finished) else { return };
        if pending.evicted.iter().any(|node| bus.members().is_lingering(*node)) {
            let at = self.timer.unwrap_or(bus.now + CHECK_INTERVAL);
            return bus.set_timer(&mut self.timer, Timer::Rechecks, Some(at));
        }
        let counts = pending.counts;
        self.finish(bus, key, Ok(counts));
    }

    fn finish(&mut self, bus: &mut Bus, key: Key, result: Result<RecheckCounts, RecheckError>) {
        let Some(pending) = self.pending.remove(&key) else { return };
        bus.notify(pending.caller, Notification::Rechecked(result));
    }
}
