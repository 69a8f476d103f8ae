//! Queries about channels that take several shards to complete: subscriber counts, last activity, and the end of a history.
//! They serve the descriptions of channels in the HTTP API, and the checks before an unused channel is deleted.
//!
//! Shard 0 knows where each channel has subscribers, so the other shards (its *siblings*) ask it, and it asks those shards and nodes.

use std::collections::BTreeMap;

use wrs_storage::protocol::{QueueStats, Size};

use crate::auth::account::Account;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Since;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession};
use crate::base::time::Time;
use crate::broker::bus::interface::{Description, Notification, Tag};
use crate::broker::bus::{Bus, Deferred};
use crate::broker::consumers::readers::{Reader, Readers};
use crate::broker::directory::usage::{is_live, local_activity};
use crate::broker::history::event::HistorySummary;
use crate::broker::history::request::position_of;
use crate::broker::store;
use crate::codec::end::has_end;
use crate::model::members::Members;
use crate::peer_message::{Activity, LinkMessage, Page, PeerId, Ticket};

/// Whom a query is for.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) enum Purpose {
    Describe(Tag),
    /// The channels' idle timeouts seemed to have passed at this time.
    Expire(Time),
    /// This inspection looks for channels that are empty and unused.
    Inspect(Ticket),
    /// A sibling asks shard 0 about the cluster, or another node asks about this one.
    Peer {
        peer: PeerId,
        ticket: Ticket,
    },
}

#[derive(Debug)]
struct Query {
    purpose: Purpose,
    account: Option<Account>,
    channels: Vec<ChannelId>,
    counts: Vec<Activity>,
    /// The indexes of the channels that each peer has yet to report.
    missing: BTreeMap<PeerId, Vec<usize>>,
}

/// A description that waits for the ends of histories.
#[derive(Debug)]
struct Incomplete {
    purpose: Purpose,
    description: Description,
    missing: usize,
}

/// The pending queries of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Statistics {
    queries: BoxedMap<Ticket, Query>,
    incomplete: BoxedMap<Ticket, Incomplete>,
}

/// The peers that know something about these channels.
fn peers_to_ask(bus: &Bus, purpose: Purpose, channels: &[ChannelId]) -> BTreeMap<PeerId, Vec<usize>> {
    if channels.is_empty() {
        return BTreeMap::new();
    }
    if !bus.is_first_shard() {
        return [(PeerId::Shard(FIRST_SHARD), (0..channels.len()).collect())].into();
    }

    let is_from_node = matches!(purpose, Purpose::Peer { peer: PeerId::Node(_), .. });
    // Other nodes do not respond to a node that has left.
    let asks_nodes = !is_from_node && !bus.common.has_left;
    let mut peers: BTreeMap<PeerId, Vec<usize>> = BTreeMap::new();
    for (index, channel) in channels.iter().enumerate() {
        let mut ask = |peer| peers.entry(peer).or_default().push(index);
        let entry = bus.router.table.get(*channel);
        let directory = bus.membership().directory(*channel);
        // The directory records the activity of shards without subscribers.
        let shards = entry.iter().flat_map(|entry| &entry.siblings).copied().filter(|shard| *shard != directory);
        for shard in shards.chain((directory != FIRST_SHARD).then_some(directory)) {
            ask(PeerId::Shard(shard));
        }
        if asks_nodes && let Some(known) = entry.and_then(|entry| entry.nodes.as_ref()) {
            for node in known.interested.iter().filter(|node| is_live(bus, **node)) {
                ask(PeerId::Node(*node));
            }
        }
    }
    peers
}

fn report(bus: &mut Bus, purpose: Purpose, description: Description) {
    match purpose {
        Purpose::Describe(tag) => bus.notify(tag, Notification::Described(description)),
        Purpose::Inspect(id) => bus.defer(Deferred::Inspected(id, Box::new(description))),
        _ => debug_assert!(false, "{purpose:?} takes no description"),
    }
}

impl Statistics {
    pub(in crate::broker) fn query(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        purpose: Purpose,
        channels: Vec<ChannelId>,
    ) {
        self.query_for(bus, readers, None, purpose, channels);
    }

    /// Like [`Statistics::query`]. Requests to a store that many nodes share are scheduled fairly by `account`.
    pub(in crate::broker) fn query_for(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        account: Option<Account>,
        purpose: Purpose,
        channels: Vec<ChannelId>,
    ) {
        // Shard 0 includes the subscribers of the sibling that asks it.
        let own = |count: Activity| if bus.is_first_shard() { count } else { Activity { clients: 0, ..count } };
        let counts = channels.iter().map(|channel| own(local_activity(bus, *channel))).collect();
        let query = Query { purpose, account, counts, missing: peers_to_ask(bus, purpose, &channels), channels };
        if query.missing.is_empty() {
            return self.complete(bus, readers, query);
        }
        let ticket = bus.next_ticket();
        for (peer, indexes) in &query.missing {
            let channels = indexes.iter().filter_map(|index| query.channels.get(*index).copied()).collect();
            bus.send_to(*peer, LinkMessage::QueryActivity { ticket, channels });
        }
        self.queries.insert(ticket, query);
    }

    /// Handles `LinkMessage::QueryActivity`. Shard 0 includes its siblings, and for a sibling also the other nodes.
    pub(in crate::broker) fn on_query(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        peer: PeerId,
        ticket: Ticket,
        channels: Vec<ChannelId>,
    ) {
        if bus.is_first_shard() {
            return self.query(bus, readers, Purpose::Peer { peer, ticket }, channels);
        }
        let activities = channels.into_iter().map(|channel| local_activity(bus, channel)).collect();
        bus.send_to(peer, LinkMessage::Activities { ticket, activities });
    }

    /// Handles `LinkMessage::Activities`.
    pub(in crate::broker) fn on_response(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        peer: PeerId,
        ticket: Ticket,
        counts: &[Activity],
    ) {
        let Some(query) = self.queries.get_mut(&ticket) else { return };
        for (index, count) in query.missing.remove(&peer).unwrap_or_default().into_iter().zip(counts) {
            if let (Some(sum), Some(channel)) = (query.counts.get_mut(index), query.channels.get(index)) {
                // A peer whose last subscriber has left during the query has reported its last use here, and may have forgotten it.
                let reported = bus.router.table.last_use(*channel).unwrap_or(Time::ZERO);
                sum.clients += count.clients;
                sum.active = sum.active.max(count.active).max(reported);
            }
        }
        if query.missing.is_empty()
            && let Some(query) = self.queries.remove(&ticket)
        {
            self.complete(bus, readers, query);
        }
    }

    /// Stops waiting for the nodes that are not live.
    pub(in crate::broker) fn on_nodes_ended(&mut self, bus: &mut Bus, readers: &mut Readers) {
        self.stop_waiting(bus, readers, |members, node| members.node_of(node).is_none());
    }

    /// This node was evicted or has failed, so no other node responds. The siblings still do.
    pub(in crate::broker) fn reset(&mut self, bus: &mut Bus, readers: &mut Readers) {
        self.stop_waiting(bus, readers, |_, _| true);
    }

    fn stop_waiting(&mut self, bus: &mut Bus, readers: &mut Readers, has_ended: fn(&Members, NodeSession) -> bool) {
        let is_gone = |peer: &PeerId| matches!(peer, PeerId::Node(node) if has_ended(bus.members(), *node));
        let asked = self.queries.iter().flat_map(|(ticket, query)| query.missing.keys().map(|peer| (*ticket, *peer)));
        for (ticket, peer) in asked.filter(|(_, peer)| is_gone(peer)).collect::<Vec<_>>() {
            let Some(query) = self.queries.get(&ticket) else { continue };
            let channel_count = query.missing.get(&peer).map_or(0, Vec::len);
            // The node was asked because it had subscribers, so its departure counts as a use.
            let counts = vec![Activity { clients: 0, active: bus.now }; channel_count];
            self.on_response(bus, readers, peer, ticket, &counts);
        }
    }

    /// Reports the descriptions that adapters wait for with what is known so far. Checks for unused channels keep waiting.
    pub(in crate::broker) fn on_lease_lost(&mut self, bus: &mut Bus) {
        let is_awaited = |purpose: &Purpose| matches!(purpose, Purpose::Describe(_));
        for (_, query) in self.queries.extract_if(.., |_, query| is_awaited(&query.purpose)) {
            let Query { purpose, channels, counts, .. } = query;
            report(bus, purpose, Description { channels, counts, ..Description::default() });
        }
        for (_, incomplete) in self.incomplete.extract_if(.., |_, incomplete| is_awaited(&incomplete.purpose)) {
            report(bus, incomplete.purpose, incomplete.description);
        }
    }

    fn complete(&mut self, bus: &mut Bus, readers: &mut Readers, query: Query) {
        let Query { purpose, account, channels, counts, .. } = query;
        match purpose {
            Purpose::Describe(_) => self.add_history_ends(bus, readers, account, purpose, channels, counts),
            Purpose::Inspect(_) => report(bus, purpose, Description { channels, counts, ..Description::default() }),
            Purpose::Peer { peer, ticket } => bus.send_to(peer, LinkMessage::Activities { ticket, activities: counts }),
            Purpose::Expire(asked) => {
                let last_uses = counts.into_iter().map(|count| count.active);
                bus.defer(Deferred::Expire(asked, channels.into_iter().zip(last_uses).collect()));
            }
        }
    }

    /// Reports a description once the primaries of its histories have said where they end.
    pub(in crate::broker) fn add_history_ends(
        &mut self,
        bus: &mut Bus,
        readers: &mut Readers,
        account: Option<Account>,
        purpose: Purpose,
        channels: Vec<ChannelId>,
        counts: Vec<Activity>,
    ) {
        // If deleting the channel keeps its messages in the store, it does not matter whether its history is empty.
        let is_skipped = |channel| matches!(purpose, Purpose::Inspect(_)) && !store::deletes_messages(bus, channel);
        let histories: Vec<ChannelId> = channels
            .iter()
            .copied()
            .filter(|channel| bus.retention(*channel).is_some() && !is_skipped(*channel))
            .collect();
        let description = Description { channels, counts, ..Description::default() };
        if histories.is_empty() {
            return report(bus, purpose, description);
        }
        let ticket = bus.next_ticket();
        self.incomplete.insert(ticket, Incomplete { purpose, description, missing: histories.len() });
        for channel in store::describe(bus, account, ticket, histories) {
            readers.query(bus, channel, Reader::Statistics(ticket), position_of(Since::Now));
        }
    }

    pub(in crate::broker) fn on_sizes(&mut self, ticket: Ticket, sizes: impl IntoIterator<Item = (ChannelId, Size)>) {
        if let Some(incomplete) = self.incomplete.get_mut(&ticket) {
            incomplete.description.sizes.extend(sizes);
        }
    }

    /// `page` is `None` if the primary will not respond. Only a work queue has `queue_counts`.
    pub(in crate::broker) fn on_history_end(
        &mut self,
        bus: &mut Bus,
        ticket: Ticket,
        channel: ChannelId,
        page: Option<&Page>,
        queue_counts: Option<QueueStats>,
    ) {
        let Some(incomplete) = self.incomplete.get_mut(&ticket) else { return };
        incomplete.description.queues.extend(queue_counts.map(|counts| (channel, counts)));
        incomplete.description.ends.extend(page.map(|page| (channel, page.end)));
        if page.is_some_and(|page| has_end(&page.frames)) {
            incomplete.description.closed.insert(channel);
        }
        self.count_response(bus, ticket);
    }

    /// The store has described a channel without a read.
    pub(in crate::broker) fn on_opened(
        &mut self,
        bus: &mut Bus,
        ticket: Ticket,
        channel: ChannelId,
        is_absent: bool,
        history: Option<HistorySummary>,
    ) {
        let Some(Incomplete { description, .. }) = self.incomplete.get_mut(&ticket) else { return };
        description.absent.extend(is_absent.then_some(channel));
        if let Some(HistorySummary { end, is_closed, size }) = history {
            description.ends.insert(channel, end);
            description.sizes.insert(channel, size);
            description.closed.extend(is_closed.then_some(channel));
        }
        self.count_response(bus, ticket);
    }

    fn count_response(&mut self, bus: &mut Bus, ticket: Ticket) {
        let Some(incomplete) = self.incomplete.get_mut(&ticket) else { return };
        incomplete.missing -= 1;
        if incomplete.missing == 0
            && let Some(Incomplete { purpose, description, .. }) = self.incomplete.remove(&ticket)
        {
            report(bus, purpose, description);
        }
    }
}
