//! One shard's pending *lookups*. A lookup finds the rights of one JWT on some channels.
//!
//! It sends each channel that is not cached to shard 0, which makes the HTTP requests to the authorization backend. Shard 0 responds once
//! for each channel, and the last response completes the lookup.

use std::sync::Arc;
use std::time::Duration;

use super::{send, unavailable};
use crate::auth::backend_response::{BackendResponse, Scope};
use crate::auth::identity::Identity;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ConnId, FIRST_SHARD};
use crate::base::time::Time;
use crate::broker::bus::interface::Tag;
use crate::broker::bus::{Bus, Deferred};
use crate::client_memory::Charge;
use crate::model::name::ChannelName;
use crate::peer_message::rights::{ChannelLookup, RightsMessage};
use crate::telemetry::metrics::Limit;

/// How long a client's lookup waits for its HTTP request to start.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// The divisor of `WRS_CLIENT_MEMORY` that gives the memory for the lookups of a node's clients.
const MEMORY_SHARE: usize = 64;
/// A namespace may use this many times the memory that is still free, so one whose backend hangs leaves room for the others.
const NAMESPACE_FACTOR: usize = 4;
/// The memory of one channel of a lookup, here and on shard 0.
const CHANNEL_BYTES: usize = 256;

/// Who gets the result of a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// A client's request, which waits in this adapter.
    Client(Tag),
    /// The recheck with this number, about a connection.
    Recheck(u64, ConnId),
}

#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) purpose: Purpose,
    pub(super) identity: Arc<Identity>,
    pub(super) responses: BoxedMap<ChannelName, BackendResponse>,
    /// The number of channels without a response.
    outstanding: usize,
    /// When the HTTP requests must have started. A recheck has no deadline.
    deadline: Option<Time>,
    /// The lookup's memory, which counts towards the namespace of this channel.
    charge: Option<(ChannelName, Charge)>,
}

/// The memory of the lookups of clients.
#[derive(Debug, Default)]
struct Budget {
    total: usize,
    by_namespace: BoxedMap<String, usize>,
}

impl Budget {
    /// The first lookup of a namespace always fits, however many shards share the limit.
    fn try_charge(&mut self, bus: &Bus, channel: &ChannelName, bytes: usize) -> Option<Charge> {
        let limit = bus.env.memory.limit() / MEMORY_SHARE / usize::from(bus.shards());
        let free = limit.saturating_sub(self.total + bytes);
        if self.by_namespace.get(channel.namespace()).is_some_and(|used| *used > free * NAMESPACE_FACTOR) {
            return None;
        }
        let charge = bus.env.memory.try_charge(bytes).ok()?;
        self.total += bytes;
        *self.by_namespace.entry(channel.namespace().to_owned()).or_default() += bytes;
        Some(charge)
    }

    fn release(&mut self, channel: &ChannelName, charge: &Charge) {
        self.total -= charge.bytes();
        match self.by_namespace.get_mut(channel.namespace()) {
            Some(used) if *used > charge.bytes() => *used -= charge.bytes(),
            _ => _ = self.by_namespace.remove(channel.namespace()),
        }
    }
}

/// The channels that the current input asks about. They are sent together, so that they can share an HTTP request.
#[derive(Debug, Default)]
struct Unsent(Vec<ChannelLookup>);

impl Unsent {
    fn push(&mut self, bus: &mut Bus, number: u64, lookup: &Lookup, channel: ChannelName) {
        if self.0.is_empty() {
            bus.defer(Deferred::AskBackend);
        }
        let (identity, deadline) = (lookup.identity.clone(), lookup.deadline);
        self.0.push(ChannelLookup { lookup: number, identity, channel, deadline });
    }
}

#[derive(Debug, Default)]
pub(super) struct Lookups {
    pending: BoxedMap<u64, Lookup>,
    last_number: u64,
    budget: Budget,
    unsent: Unsent,
}

impl Lookups {
    /// Starts a lookup. Returns it if it is complete at once, because all channels are cached or because it exceeds the budget.
    pub(super) fn start(
        &mut self,
        bus: &mut Bus,
        purpose: Purpose,
        identity: Arc<Identity>,
        cached: BoxedMap<ChannelName, BackendResponse>,
        uncached: Vec<ChannelName>,
    ) -> Option<Lookup> {
        let mut lookup =
            Lookup { purpose, identity, responses: cached, outstanding: uncached.len(), deadline: None, charge: None };
        let Some(first) = uncached.first() else { return Some(lookup) };
        // A recheck limits the number of its lookups itself.
        if let Purpose::Client(_) = purpose {
            let bytes = lookup.identity.bytes() + (lookup.responses.len() + uncached.len()) * CHANNEL_BYTES;
            let Some(charge) = self.budget.try_charge(bus, first, bytes) else {
                bus.limit_reached(Limit::ClientMemory);
                let error = unavailable(bus, &"too many clients wait for it (WRS_CLIENT_MEMORY)".into());
                lookup.responses.extend(uncached.into_iter().map(|channel| (channel, Err(error.clone()))));
                return Some(lookup);
            };
            lookup.deadline = Some(bus.now + WAIT_MAX);
            lookup.charge = Some((first.clone(), charge));
        }
        self.last_number += 1;
        for channel in uncached {
            self.unsent.push(bus, self.last_number, &lookup, channel);
        }
        self.pending.insert(self.last_number, lookup);
        None
    }

    /// Handles `Deferred::AskBackend`.
    pub(super) fn flush(&mut self, bus: &mut Bus) {
        send(bus, FIRST_SHARD, RightsMessage::Ask(std::mem::take(&mut self.unsent.0)));
    }

    pub(super) fn identity(&self, number: u64) -> Option<&Arc<Identity>> {
        self.pending.get(&number).map(|lookup| &lookup.identity)
    }

    /// Returns the lookup if this was its last response.
    pub(super) fn on_backend_response(
        &mut self,
        number: u64,
        channel: ChannelName,
        response: BackendResponse,
    ) -> Option<Lookup> {
        let lookup = self.pending.get_mut(&number)?;
        lookup.responses.insert(channel, response);
        lookup.outstanding -= 1;
        if lookup.outstanding > 0 {
            return None;
        }
        let lookup = self.pending.remove(&number)?;
        if let Some((channel, charge)) = &lookup.charge {
            self.budget.release(channel, charge);
        }
        Some(lookup)
    }

    /// The responses in `scope` have become void. Pending lookups discard those that they already have, and ask for them again.
    pub(super) fn repeat(&mut self, bus: &mut Bus, scope: &Scope) {
        for (number, lookup) in self.pending.iter_mut().filter(|(_, lookup)| scope.has_user(lookup.identity.user())) {
            let withdrawn: Vec<_> = lookup.responses.extract_if(.., |channel, _| scope.has_channel(channel)).collect();
            lookup.outstanding += withdrawn.len();
            for (channel, _) in withdrawn {
                self.unsent.push(bus, *number, lookup, channel);
            }
        }
    }
}
