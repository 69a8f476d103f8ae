//! This shard's pending requests to other *relays*, which are stateless servers that share channels through Redis (the *engine*).
//! It also tracks the namespaces that users can use only while this node's lease in Redis shows that it has missed no recheck of rights.

use std::collections::BTreeSet;

use super::Bus;
use super::interface::Tag;
use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::NodeSession;
use crate::model::catalogue::Outcome;
use crate::model::name::ChannelName;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse};
use crate::peer_message::{Message, Ticket};
use crate::redis::{ASKS_PER_ACCOUNT, Ask, Content, Erase};

/// The most requests of one shard that may wait for users, and likewise for the operator. Further ones get [`RelayResponse::Refused`].
const PENDING_MAX: usize = 4_096;

/// Who gets the responses.
#[derive(Debug)]
pub(in crate::broker) enum Asker {
    /// An adapter, which gets `Notification::Relayed`.
    Adapter(Tag),
    /// A change of a definition has this outcome. If it has deleted a feed, the history with that name is erased next.
    Edit(Tag, Outcome, Option<ChannelName>),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct RelayRequests {
    pending: BoxedMap<Ticket, (Asker, Option<Account>)>,
    by_account: AccountCounts,
}

impl RelayRequests {
    /// Sends a request through the engine. The link reports the result within 10 seconds.
    pub(in crate::broker) fn ask(&mut self, bus: &mut Bus, asker: Asker, to: Recipients, request: RelayRequest) {
        self.send(bus, asker, None, |ticket| Content::Ask(Ask { ticket, to, request, account: None }));
    }

    /// Like [`RelayRequests::ask`], for a request to one relay that counts towards an account's limit.
    pub(in crate::broker) fn ask_for(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        account: Option<Account>,
        to: NodeSession,
        request: RelayRequest,
    ) {
        let to = Recipients::One(to);
        self.send(bus, Asker::Adapter(tag), account.clone(), |ticket| {
            Content::Ask(Ask { ticket, to, request, account })
        });
    }

    /// Erases a shared history. The one response is `Done`, `Absent` or `Refused`.
    pub(in crate::broker) fn erase(&mut self, bus: &mut Bus, asker: Asker, name: ChannelName) {
        self.send(bus, asker, None, |ticket| Content::Erase(Erase { ticket, name }));
    }

    fn send(&mut self, bus: &mut Bus, asker: Asker, account: Option<Account>, content: impl FnOnce(u64) -> Content) {
        let of_users = self.by_account.total();
        let waiting = if account.is_some() { of_users } else { self.pending.len() - of_users };
        // The link to Redis applies this limit to the whole node. It is checked here too, so that one account's burst cannot use up
        // `PENDING_MAX` before the link has responded.
        let refusal = if self.by_account.of(account.as_ref()) >= ASKS_PER_ACCOUNT {
            Some(RelayResponse::TooMany)
        } else {
            (waiting >= PENDING_MAX).then_some(RelayResponse::Refused)
        };
        let ticket = bus.next_ticket();
        self.by_account.add(account.as_ref());
        self.pending.insert(ticket, (asker, account));
        let Some(refusal) = refusal else { return bus.send_to_engine(content(ticket.0)) };
        let message = EngineMessage::RelayResponses { ticket: ticket.0, responses: Some(vec![refusal]) };
        bus.send_to_shard(bus.shard(), Message::Engine(Box::new(message)));
    }

    pub(in crate::broker) fn take_asker(&mut self, ticket: Ticket) -> Option<Asker> {
        let (asker, account) = self.pending.remove(&ticket)?;
        self.by_account.remove(account.as_ref());
        Some(asker)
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
    /// Whether users may neither receive nor publish in a shared namespace, because this node may have missed a recheck.
    pub(in crate::broker) fn is_withheld(&self, namespace: &str) -> bool {
        !self.leases().has_all_rechecks(self.now) && self.common.leased_namespaces.0.contains(namespace)
    }
}
