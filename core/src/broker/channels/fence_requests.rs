//! Sets and lifts the fences that [`fencing`](super::fencing) asks this node for, and reports when the channels were last used.
//! A *fence* holds back new uses of a channel while a node decides whether to delete it as unused.
//!
//! Shard 0 passes each request on to the node's other shards (its *siblings*) and merges their responses, so a link carries one message
//! per node. Only shard 0 knows which nodes have set a fence. A sibling keeps a channel fenced for as long as shard 0 has any fence on it.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::directory::usage;
use crate::peer_message::directory::LocalUse;
use crate::peer_message::{Ticket, Unicast};

/// The use of one channel according to the responses so far.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct KnownUse {
    pub(super) has_waiters: bool,
    pub(super) last: Option<Time>,
}

pub(super) fn merge(known: &mut [KnownUse], now: Time, uses: &[LocalUse]) {
    for (known, LocalUse { has_waiters, age }) in known.iter_mut().zip(uses) {
        known.has_waiters |= has_waiters;
        known.last = known.last.max(age.map(|age| Time::from_nanos(now.as_nanos().saturating_sub(age))));
    }
}

#[derive(Debug)]
struct Request {
    from: ShardAddr,
    ticket: u64,
    uses: Vec<KnownUse>,
    /// The siblings that have not responded.
    missing: usize,
}

impl Request {
    fn respond(self, bus: &mut Bus) {
        let age = |at: Time| bus.now.as_nanos().saturating_sub(at.as_nanos());
        let uses = self.uses.iter().map(|known| LocalUse { has_waiters: known.has_waiters, age: known.last.map(age) });
        bus.unicast(None, self.from, Unicast::Fenced(self.ticket, uses.collect()));
    }
}

/// On shard 0: the requests that wait for its siblings.
#[derive(Debug, Default)]
pub(in crate::broker) struct FenceRequests {
    pending: BoxedMap<Ticket, Request>,
}

/// On shard 0, sends a message to all siblings. Elsewhere it does nothing. Returns the number of shards that get the message.
fn pass_on(bus: &mut Bus, message: impl Fn() -> Unicast) -> usize {
    if !bus.is_first_shard() {
        return 0;
    }
    for shard in bus.membership().siblings() {
        bus.unicast(None, (bus.node_session(), shard), message());
    }
    usize::from(bus.shards()) - 1
}

/// On shard 0: lifts the siblings' fences on channels that have none here any more.
pub(in crate::broker) fn lift_on_siblings(bus: &mut Bus, channels: &[ChannelId]) {
    for channels in channels.chunks(bus.list_max()) {
        pass_on(bus, || Unicast::Unfence(channels.to_vec()));
    }
}

impl FenceRequests {
    /// Handles [`Unicast::Fence`].
    pub(in crate::broker) fn on_request(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        ticket: u64,
        channels: &[ChannelId],
    ) {
        let mut uses = Vec::with_capacity(channels.len());
        for &channel in channels {
            // Nothing would lift the fence of a channel that is deleted already.
            if bus.catalogue.get(channel).is_some() {
                bus.common.fences.set(channel, from.0);
            }
            uses.push(KnownUse { has_waiters: usage::has_waiters(bus, channel), last: usage::last_use(bus, channel) });
        }

        let own = bus.next_ticket();
        let missing = pass_on(bus, || Unicast::Fence(own.0, channels.to_vec()));
        match (Request { from, ticket, uses, missing }) {
            request @ Request { missing: 0, .. } => request.respond(bus),
            request => _ = self.pending.insert(own, request),
        }
    }

    /// Handles [`Unicast::Fenced`] from a sibling.
    pub(in crate::broker) fn on_response(&mut self, bus: &mut Bus, ticket: u64, uses: &[LocalUse]) {
        let Some(request) = self.pending.get_mut(&Ticket(ticket)) else { return };
        merge(&mut request.uses, bus.now, uses);
        request.missing -= 1;
        if request.missing == 0
            && let Some(request) = self.pending.remove(&Ticket(ticket))
        {
            request.respond(bus);
        }
    }
}
