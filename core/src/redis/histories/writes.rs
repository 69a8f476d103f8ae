//! Appends published messages to shared channels' histories in Redis. The shards limit the number and size of the pending appends.
//!
//! A channel has at most one call in flight, on whichever primary, so a redirect cannot change the order of its messages.

use std::collections::{BTreeMap, VecDeque};

use wrs_storage::protocol::Cursor;

use super::memory_shares::{self, MemoryShares};
use super::subscriptions::Subscriptions;
use crate::base::name::ChannelName;
use crate::codec::batch_keys::BatchKeys;
use crate::codec::frame;
use crate::model::storage::StorageError;
use crate::peer_message::engine::HistoryMessage;
use crate::redis::connections::primary::{Pipeline, Primary};
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::feeds::marks;
use crate::redis::scheduling::queue::{Queue, Queued, Route, refusal};
use crate::redis::shard_request::Append;
use crate::redis::state::cleanup_queue::Task;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Reply, decode_results};

/// A pipeline takes no further append once it has this many bytes or appends.
const PIPELINE_BYTES: usize = 1 << 20;
const PIPELINE_APPENDS: usize = 1_024;

/// The appends to one history that a call in flight contains.
#[derive(Debug)]
pub(in crate::redis) struct SentAppends {
    name: ChannelName,
    route: Route,
    appends: Vec<Queued<Append>>,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Writes {
    /// The appends that are not in flight. Each of these channels has either a call in flight or one place in `queue`.
    waiting: BTreeMap<ChannelName, VecDeque<Queued<Append>>>,
    queue: Queue<ChannelName>,
    shares: MemoryShares,
}

fn respond(cx: &mut Context, Queued { shard, request, .. }: Queued<Append>, result: Result<Cursor, StorageError>) {
    cx.outgoing.send(shard, HistoryMessage::Written { number: request.number, result });
}

impl Writes {
    pub(in crate::redis) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(in crate::redis) fn has(&self, name: &ChannelName) -> bool {
        self.waiting.contains_key(name)
    }

    pub(in crate::redis) fn queue(&mut self) -> &mut Queue<ChannelName> {
        &mut self.queue
    }

    /// Counts an append towards its account's share of the engine's memory. Returns false if it does not fit.
    fn take_share(&mut self, cx: &Context, Append { history, frames, account, .. }: &Append) -> bool {
        let Some(account) = account else { return true };
        let primary = cx.topology.owner(slot_of(cx.scripts.history_tag(&history.name)));
        // An append that is refused for an outage costs nothing.
        let primary = primary.filter(|address| !cx.topology.is_down(cx.now, Some(address)));
        let Some(memory) = primary.and_then(|address| cx.topology.memory(address)) else { return true };
        let cost = memory_shares::cost(frames.len(), frame::count(BatchKeys::split(frames).1));
        self.shares.take(cx.now, account, cost, memory, cx.leases.nodes().len())
    }

    pub(in crate::redis) fn push(&mut self, cx: &mut Context, append: Queued<Append>) {
        if !self.take_share(cx, &append.request) {
            return respond(cx, append, Err(StorageError::EngineShareUsed));
        }
        let name = &append.request.history.name;
        if let Some(waiting) = self.waiting.get_mut(name) {
            waiting.push_back(append);
        } else if cx.topology.is_down(cx.now, cx.topology.owner(slot_of(cx.scripts.history_tag(name)))) {
            respond(cx, append, Err(StorageError::EngineUnavailable));
        } else {
            self.queue.push(cx, Route::to(cx.scripts.history_tag(name)), name.clone());
            self.waiting.insert(name.clone(), [append].into());
        }
    }

    /// Refuses the appends that have waited for too long while their channel awaits its turn. A channel with a call in flight keeps
    /// its appends, because backpressure limits them, and a publisher without receipts could not retry.
    pub(in crate::redis) fn expire(&mut self, cx: &mut Context) {
        self.shares.expire(cx.now);
        self.queue.retain(cx, |cx, name, is_down| {
            let Some(waiting) = self.waiting.get_mut(name) else { return false };
            while let Some(error) =
                waiting.front().and_then(|oldest| refusal(cx, oldest.since, is_down, !cx.definitions.is_loaded()))
                && let Some(append) = waiting.pop_front()
            {
                respond(cx, append, Err(error));
            }
            !waiting.is_empty() || self.waiting.remove(name).is_none()
        });
    }

    pub(in crate::redis) fn add_calls(
        &mut self,
        cx: &mut Context,
        address: &Address,
        pipeline: &mut Pipeline,
    ) -> Vec<SentAppends> {
        // Without the feeds' definitions, this node does not know which feeds must be told about the append (see `feeds::marks`).
        if !cx.definitions.is_loaded() {
            return Vec::new();
        }

        let mut bytes = 0;
        let mut count = 0;
        let mut sent = Vec::new();
        let has_room = |bytes, count| bytes < PIPELINE_BYTES && count < PIPELINE_APPENDS;
        while has_room(bytes, count)
            && let Some((route, name)) = self.queue.pop(cx, address)
            && let Some(waiting) = self.waiting.get_mut(&name)
        {
            let mut appends = Vec::new();
            while let Some(append) = waiting.pop_front_if(|_| has_room(bytes, count)) {
                bytes += append.request.frames.len();
                count += 1;
                appends.push(append);
            }
            let Some(newest) = appends.last() else { continue };

            cx.late_feeds.on_append(cx.now, &name, cx.has_small_limits);
            let mut keys = marks::hashes_of_source(cx, &name);
            // Wildcards do not match feeds.
            if !cx.definitions.is_feed(&name) {
                keys.extend(cx.scripts.wildcard_keys(&name));
            }
            let clock = cx.topology.get(address).map(Primary::clock).unwrap_or_default();
            let requests = appends.iter().map(|append| &append.request);
            let call = cx.scripts.append(&newest.request.history, keys, requests, clock);
            pipeline.add(call, route.needs_asking());
            sent.push(SentAppends { name, route, appends });
        }
        sent
    }

    /// `reply` is `None` if the connection has ended.
    pub(in crate::redis) fn on_reply(
        &mut self,
        cx: &mut Context,
        subscriptions: &mut Subscriptions,
        from: &Address,
        SentAppends { name, mut route, appends }: SentAppends,
        reply: Option<&Reply>,
    ) {
        // Only a redirect shows that the call has not run. Repeating it after a lost connection could duplicate its messages.
        let redirect = reply.and_then(|reply| cx.topology.follow_redirect(cx.now, from, reply));
        let Some(waiting) = self.waiting.get_mut(&name) else { return debug_assert!(false, "{name} has no call") };
        let was_redirected = redirect.is_some();
        if let Some(delay) = redirect.and_then(|redirect| route.redirect(cx.now, redirect)) {
            // The appends stay ahead of those that have arrived meanwhile.
            for append in appends.into_iter().rev() {
                waiting.push_front(append);
            }
            return self.queue.push_after(cx, delay, route, name);
        }

        let results = reply.and_then(|reply| decode_results(reply, appends.len())).unwrap_or_else(|| {
            if let Some(reply) = reply {
                cx.reports.add_error(reply.complaint());
            }
            let error = reply.map_or(StorageError::Unconfirmed, Reply::write_error);
            if error == StorageError::EngineFull {
                // The append would have trimmed the history.
                cx.cleanup.add(Task::Trim(name.clone()));
            }
            vec![Err(if was_redirected { StorageError::EngineUnavailable } else { error }); appends.len()]
        });
        if let Some(end) = results.iter().flatten().max() {
            subscriptions.on_appended(&name, *end);
        }
        for (append, result) in appends.into_iter().zip(results) {
            respond(cx, append, result);
        }

        if waiting.is_empty() {
            self.waiting.remove(&name);
        } else {
            self.queue.push(cx, Route::to(cx.scripts.history_tag(&name)), name);
        }
    }
}
