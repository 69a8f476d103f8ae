//! This shard's pending requests to other relays, and the namespaces that depend on the node's lease.

use std::collections::{BTreeMap, BTreeSet};

use super::Bus;
use super::interface::Tag;
use crate::model::catalogue::Outcome;
use crate::model::name::ChannelName;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse};
use crate::peer_message::{Message, Ticket};
use crate::redis::{Ask, Content, Erase};

/// The most requests of one shard that may wait. Further ones get [`RelayResponse::Refused`].
const PENDING_MAX: usize = 4_096;

/// Who gets the responses.
#[derive(Debug)]
pub(in crate::broker) enum Asker {
    /// With `Notification::Relayed`.
    Adapter(Tag),
    /// A change of a definition has this outcome. If it has deleted a feed, the history with that name is erased next.
    Edit(Tag, Outcome, Option<ChannelName>),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct RelayRequests {
    pending: BTreeMap<Ticket, Asker>,
}

impl RelayRequests {
    /// Sends a request through the engine. The link reports the result within 10 seconds.
    pub(in crate::broker) fn ask(&mut self, bus: &mut Bus, asker: Asker, to: Recipients, request: RelayRequest) {
        self.send(bus, asker, |ticket| Content::Ask(Ask { ticket, to, request }));
    }

    /// Erases a shared history. The one response is `Done`, `Absent` or `Refused`.
    pub(in crate::broker) fn erase(&mut self, bus: &mut Bus, asker: Asker, name: ChannelName) {
        self.send(bus, asker, |ticket| Content::Erase(Erase { ticket, name }));
    }

    fn send(&mut self, bus: &mut Bus, asker: Asker, content: impl FnOnce(u64) -> Content) {
        let ticket = bus.next_ticket();
        self.pending.insert(ticket, asker);
        if self.pending.len() <= PENDING_MAX {
            return bus.send_to_engine(content(ticket.0));
        }
        let refusal = EngineMessage::RelayResponses { ticket: ticket.0, responses: Some(vec![RelayResponse::Refused]) };
        bus.send_to_shard(bus.shard(), Message::Engine(Box::new(refusal)));
    }

    pub(in crate::broker) fn take_asker(&mut self, ticket: Ticket) -> Option<Asker> {
        self.pending.remove(&ticket)
    }
}

/// The shared namespaces with `authorize`.
#[derive(Debug, Default)]
pub(in crate::broker) struct LeasedNamespaces(BTreeSet<String>);

impl LeasedNamespaces {
    pub(in crate::broker) fn new(names: BTreeSet<String>) -> Self {
        LeasedNamespaces(names)
    }
}

impl Bus<'_> {
    /// Whether nothing from the engine may be delivered in a namespace, because this node may have missed a recheck.
    pub(in crate::broker) fn is_withheld(&self, namespace: &str) -> bool {
        !self.leases().has_all_rechecks(self.now) && self.common.leased_namespaces.0.contains(namespace)
    }
}
