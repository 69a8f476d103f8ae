//! Rights that the application's HTTP backend grants (`authorize` in a namespace), and *rechecks*, which ask it again about connected
//! clients.
//!
//! Shard 0 makes the node's requests (`requests`) and has its cache, so the limits are exact and concurrent lookups share one
//! request. The other shards ask it (`lookups`) and keep copies of its responses. A subscription *holds* its response (`holds`), so
//! delivery has no further check.
//!
//! A recheck starts on shard 0 of each node, which forgets the matching responses and discards those in flight. Shard 0 then passes the
//! recheck to every shard, in order with its responses. So the recheck invalidates the matching responses that a shard has received before
//! it, and every later response was decided after the recheck began.

mod holds;
mod limits;
mod lookups;
mod places;
mod rechecks;
mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::users::UserConnections;
use crate::auth::backend_response::{BackendError, BackendResponse, BackendResponses, Scope};
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::bus::{Bus, Timer};
use crate::model::name::ChannelName;
use crate::peer_message::NodeCommand;
use crate::peer_message::rights::RightsMessage;
use crate::users::namespaces::Namespaces;
use crate::users::rights_cache::RightsCache;
use crate::webhook::UrlResponse;
use holds::Holds;
pub(crate) use holds::{Hold, Holder};
use lookups::{Lookup, Lookups, Purpose};
pub(in crate::broker) use rechecks::Requester;
use rechecks::{Reports, Runs};
use requests::Requests;

/// The divisors of `WRS_CLIENT_MEMORY` that give the size of the cache on shard 0, and of the copies on all other shards together.
const CACHE_SHARE: usize = 32;
const COPIES_SHARE: usize = 64;
/// How long after its expiry a response is freed, so that one timer frees many.
const SWEEP_DELAY: Duration = Duration::from_secs(1);
/// The most responses that one timer frees.
const SWEEP_MAX: usize = 4_096;
/// The longest `Retry-After` after a failure, in seconds.
const RETRY_AFTER_MAX: u64 = 5;

fn send(bus: &mut Bus, shard: ShardId, message: RightsMessage) {
    bus.send_to_shard(shard, NodeCommand::Rights(Box::new(message)));
}

/// Each client gets another delay, so that they do not all return at once.
fn unavailable(bus: &mut Bus, reason: &Arc<str>) -> BackendError {
    BackendError::Unavailable { reason: reason.clone(), retry_after: 1 + bus.env.random.below(RETRY_AFTER_MAX) as u8 }
}

fn cache_response(
    bus: &Bus,
    cache: &mut RightsCache,
    identity: &Identity,
    channel: &ChannelName,
    response: (Permissions, Time),
) {
    let (memory, siblings) = (&bus.env.memory, usize::from(bus.shards() - 1).max(1));
    let bytes_max = memory.limit() / if bus.is_first_shard() { CACHE_SHARE } else { COPIES_SHARE * siblings };
    if response.1 > bus.now {
        cache.insert((memory, bytes_max), identity, channel, response);
    }
}

/// The state of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct BackendRights {
    cache: RightsCache,
    holds: Holds,
    lookups: Lookups,
    runs: Runs,
    requests: Requests,
    reports: Reports,
    timer: Option<Time>,
}

impl BackendRights {
    #[inline]
    pub(in crate::broker) fn cache(&self) -> &RightsCache {
        &self.cache
    }

    pub(in crate::broker) fn use_responses(&mut self, responses: Option<Arc<BackendResponses>>) {
        self.cache.set_current(responses);
    }

    #[inline]
    pub(in crate::broker) fn holds(&self) -> &Holds {
        &self.holds
    }

    #[inline]
    pub(in crate::broker) fn holds_mut(&mut self) -> &mut Holds {
        &mut self.holds
    }

    pub(in crate::broker) fn ask(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        identity: &Arc<Identity>,
        channels: BTreeSet<ChannelName>,
    ) {
        let (mut known, mut missing) = (BoxedMap::new(), Vec::new());
        for channel in channels {
            match self.cache.get(bus.now, identity, &channel) {
                Some(response) => _ = known.insert(channel, response),
                None => missing.push(channel),
            }
        }
        if let Some(lookup) = self.lookups.start(bus, Purpose::Client(tag), identity.clone(), known, missing) {
            self.notify(bus, tag, lookup);
        }
    }

    fn notify(&self, bus: &mut Bus, tag: Tag, Lookup { identity, responses, .. }: Lookup) {
        let responses =
            BackendResponses { token: identity.token(), generation: self.cache.generation(), by_channel: responses };
        bus.notify(tag, Notification::BackendResponded(Arc::new(responses)));
    }

    /// Sends the lookups of the current input to shard 0.
    pub(in crate::broker) fn flush(&mut self, bus: &mut Bus) {
        self.lookups.flush(bus);
    }

    /// Returns the scope of the responses that have become void, if any.
    pub(in crate::broker) fn on_message(
        &mut self,
        bus: &mut Bus,
        (namespaces, users): (&Namespaces, &UserConnections),
        from: ShardId,
        message: RightsMessage,
    ) -> Option<Scope> {
        let mut withdrawn = None;
        match message {
            RightsMessage::Ask(channels) => {
                for channel in channels {
                    self.requests.ask(bus, namespaces, &self.cache, from, channel);
                }
                self.requests.start_queued(bus);
            }
            RightsMessage::Response { lookup, channel, response, until } => {
                self.on_backend_response(bus, namespaces, lookup, channel, (response, until));
            }
            RightsMessage::Forget => self.forget(bus, &Scope::default()),
            RightsMessage::Recheck(number, scope) => {
                self.forget(bus, &scope);
                self.runs.start(number, scope.clone(), scope.user.as_ref().map(|user| users.of(user).collect()));
                self.runs.advance(bus, &self.holds, &mut self.lookups);
                withdrawn = Some(scope);
            }
            RightsMessage::Rechecked(number, counts) => self.reports.on_shard_finished(bus, number, counts),
        }
        self.schedule(bus);
        withdrawn
    }

    fn on_backend_response(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        lookup: u64,
        channel: ChannelName,
        (response, until): (BackendResponse, Time),
    ) {
        // On shard 0, a recheck may have removed the response from the cache since it was sent.
        if let (Ok(permissions), Some(identity), false) =
            (&response, self.lookups.identity(lookup), bus.is_first_shard())
        {
            cache_response(bus, &mut self.cache, identity, &channel, (*permissions, until));
        }
        let Some(lookup) = self.lookups.on_backend_response(lookup, channel, response) else { return };
        match lookup.purpose {
            Purpose::Client(tag) => self.notify(bus, tag, lookup),
            Purpose::Recheck(number, conn) => {
                self.runs.on_lookup_complete(bus, namespaces, &mut self.holds, (number, conn), &lookup);
                self.runs.advance(bus, &self.holds, &mut self.lookups);
            }
        }
    }

    fn forget(&mut self, bus: &mut Bus, scope: &Scope) {
        self.cache.forget(scope);
        self.lookups.repeat(bus, scope);
    }

    /// On shard 0: a node asks for a recheck.
    pub(in crate::broker) fn on_recheck(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        requester: Requester,
        scope: Scope,
    ) {
        let Some(number) = self.reports.begin(bus, requester) else { return };
        self.cache.forget(&scope);
        bus.send_to_all_shards(|| NodeCommand::Rights(Box::new(RightsMessage::Recheck(number, scope.clone()))));
        self.requests.discard_in_flight(bus, namespaces, &scope);
        self.requests.start_queued(bus);
        self.schedule(bus);
    }

    /// Forgets all responses, after a reset, a change of the namespaces, or if the node may have missed rechecks.
    pub(in crate::broker) fn clear(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        self.forget(bus, &Scope::default());
        // Answers may be on their way to the siblings.
        if bus.is_first_shard() && self.requests.was_used() {
            bus.send_to_all_shards(|| NodeCommand::Rights(Box::new(RightsMessage::Forget)));
            self.requests.restart(bus, namespaces);
            self.requests.start_queued(bus);
            self.schedule(bus);
        }
    }

    /// The namespaces have changed, so rules that have admitted subscriptions may be gone.
    pub(in crate::broker) fn review(&mut self, bus: &mut Bus, users: &UserConnections) {
        self.runs.start_review(users.all().collect());
        self.schedule(bus);
    }

    pub(in crate::broker) fn on_response(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        number: u64,
        response: Result<UrlResponse, String>,
    ) {
        self.requests.on_response(bus, namespaces, &mut self.cache, number, response);
        self.requests.start_queued(bus);
        self.schedule(bus);
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        self.requests.on_timer(bus);
        self.requests.start_queued(bus);
        self.runs.continue_review(bus);
        self.runs.advance(bus, &self.holds, &mut self.lookups);
        self.cache.remove_expired(bus.now, bus.scaled(SWEEP_MAX));
        self.schedule(bus);
    }

    /// A timer that is due must stay due, or a steady arrival of messages would postpone it forever.
    fn schedule(&mut self, bus: &mut Bus) {
        let sweep = self.cache.next_expiry().map(|at| at + SWEEP_DELAY);
        let at = earlier(earlier(self.requests.deadline(), sweep), self.runs.has_work().then_some(bus.now));
        let at = earlier(at.map(|at| at.max(next_iteration(bus.now))), self.timer);
        bus.set_timer(&mut self.timer, Timer::Rights, at);
    }
}
