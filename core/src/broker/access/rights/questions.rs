//! One shard's pending *questions* to the authorization backend. Each asks for the rights of one JWT on some channels.
//! Shard 0 makes the HTTP requests, so a question is sent to it as one `Query` per channel.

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
use crate::peer_message::rights::{Query, RightsMessage};
use crate::telemetry::metrics::Limit;

/// How long a client's question waits for its request to start.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// The divisor of `WRS_CLIENT_MEMORY` that gives the memory for the questions of a node's clients.
const MEMORY_SHARE: usize = 64;
/// A namespace may use this many times the memory that is still free, so one whose backend hangs leaves room for the others.
const NAMESPACE_FACTOR: usize = 4;
/// The memory of one channel of a question, here and on shard 0.
const CHANNEL_BYTES: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(super) enum Asker {
    Adapter(Tag),
    /// The recheck with this number, about a connection.
    Recheck(u64, ConnId),
}

/// A question about the rights of one token.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) asker: Asker,
    pub(super) identity: Arc<Identity>,
    pub(super) responses: BoxedMap<ChannelName, BackendResponse>,
    /// The number of channels without a response.
    missing: usize,
    deadline: Option<Time>,
    /// The question's memory, which counts towards the namespace of this channel.
    charge: Option<(ChannelName, Charge)>,
}

/// The memory of the questions of clients.
#[derive(Debug, Default)]
struct Budget {
    total: usize,
    by_namespace: BoxedMap<String, usize>,
}

impl Budget {
    /// The first question of a namespace always fits, however many shards share the limit.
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

#[derive(Debug, Default)]
pub(super) struct Questions {
    pending: BoxedMap<u64, Question>,
    last: u64,
    budget: Budget,
    /// The queries of the current input. They are sent together, so that they can share a request.
    unsent: Vec<Query>,
}

impl Questions {
    /// Asks about the `missing` channels. Returns the question if it is complete at once.
    pub(super) fn add(
        &mut self,
        bus: &mut Bus,
        asker: Asker,
        identity: Arc<Identity>,
        responses: BoxedMap<ChannelName, BackendResponse>,
        missing: Vec<ChannelName>,
    ) -> Option<Question> {
        let mut question =
            Question { asker, identity, responses, missing: missing.len(), deadline: None, charge: None };
        let Some(first) = missing.first() else { return Some(question) };
        // A recheck limits the number of its questions itself.
        if let Asker::Adapter(_) = asker {
            let bytes = question.identity.bytes() + (question.responses.len() + missing.len()) * CHANNEL_BYTES;
            let Some(charge) = self.budget.try_charge(bus, first, bytes) else {
                bus.limit_reached(Limit::ClientMemory);
                let error = unavailable(bus, &"too many clients wait for it (WRS_CLIENT_MEMORY)".into());
                question.responses.extend(missing.into_iter().map(|channel| (channel, Err(error.clone()))));
                return Some(question);
            };
            question.deadline = Some(bus.now + WAIT_MAX);
            question.charge = Some((first.clone(), charge));
        }
        self.last += 1;
        for channel in missing {
            push(&mut self.unsent, bus, (self.last, &question), channel);
        }
        self.pending.insert(self.last, question);
        None
    }

    pub(super) fn flush(&mut self, bus: &mut Bus) {
        send(bus, FIRST_SHARD, RightsMessage::Ask(std::mem::take(&mut self.unsent)));
    }

    pub(super) fn identity(&self, question: u64) -> Option<&Arc<Identity>> {
        self.pending.get(&question).map(|question| &question.identity)
    }

    /// Returns the question if this was its last response.
    pub(super) fn on_backend_response(
        &mut self,
        number: u64,
        channel: ChannelName,
        response: BackendResponse,
    ) -> Option<Question> {
        let question = self.pending.get_mut(&number)?;
        question.responses.insert(channel, response);
        question.missing -= 1;
        if question.missing > 0 {
            return None;
        }
        let question = self.pending.remove(&number)?;
        if let Some((channel, charge)) = &question.charge {
            self.budget.release(channel, charge);
        }
        Some(question)
    }

    /// Asks again for the responses in a scope that incomplete questions already have.
    pub(super) fn forget(&mut self, bus: &mut Bus, scope: &Scope) {
        for (number, question) in
            self.pending.iter_mut().filter(|(_, question)| scope.has_user(question.identity.user()))
        {
            let withdrawn: Vec<_> =
                question.responses.extract_if(.., |channel, _| scope.has_channel(channel)).collect();
            question.missing += withdrawn.len();
            for (channel, _) in withdrawn {
                push(&mut self.unsent, bus, (*number, question), channel);
            }
        }
    }
}

fn push(unsent: &mut Vec<Query>, bus: &mut Bus, (number, question): (u64, &Question), channel: ChannelName) {
    if unsent.is_empty() {
        bus.defer(Deferred::AskBackend);
    }
    unsent.push(Query { question: number, identity: question.identity.clone(), channel, deadline: question.deadline });
}
