//! Requests between relays, such as the deletion of a shared channel. They travel through Redis pub/sub, on one topic for all nodes and
//! one per node. The recipients are the relays in the current *list* of leases, which names those that are running.
//!
//! Notifications can be lost, so the sender repeats a request until each recipient has responded or is no longer listed. A recipient
//! performs it once, and repeats its response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::deletion_fences::DeletionFences;
use super::leases::topic_for_all;
use crate::auth::account_counts::AccountCounts;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::Time;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse, RequestId};
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::shard_request::{ASKS_PER_ACCOUNT, Ask};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, REVOCATIONS_TAG as TAG, Reply};

const TIMEOUT: Duration = Duration::from_secs(10);
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request is remembered after its last repeat. The sender has given up by then.
const MEMORY: Duration = Duration::from_secs(30);
/// The most requests of all nodes that this one remembers. It drops further ones, which are then repeated.
const RECEIVED_MAX: usize = 1 << 16;

#[derive(Debug, Serialize, Deserialize)]
enum Envelope {
    Request {
        from: u64,
        number: u64,
        /// The sender no longer waits for its requests with lower numbers.
        oldest: u64,
        /// The nodes that must ignore it.
        except: Vec<u64>,
        request: RelayRequest,
    },
    Response {
        from: u64,
        number: u64,
        response: RelayResponse,
    },
}

#[derive(Debug)]
pub(in crate::redis) enum Job {
    Request(u64),
    Response(RequestId),
}

/// A request of this node.
#[derive(Debug)]
struct Pending {
    shard: ShardId,
    ask: Ask,
    deadline: Time,
    /// When the request is sent again. `None` while a call for it is queued or in flight.
    repeat_at: Option<Time>,
    /// The recipients that have not responded. `None` until a list that is newer than the request has named them.
    missing: Option<BTreeSet<NodeSession>>,
    responses: BoxedMap<NodeSession, RelayResponse>,
}

impl Pending {
    fn is_for(&self, node: NodeSession) -> bool {
        match &self.ask.to {
            Recipients::AllExcept(others) => !others.contains(&node),
            Recipients::One(recipient) => *recipient == node,
        }
    }

    fn is_complete(&mut self, cx: &Context, number: u64) -> bool {
        let nodes = cx.leases.nodes();
        if let Recipients::One(node) = self.ask.to
            && (self.responses.contains_key(&node) || cx.leases.has_ended(node, Time::MAX))
        {
            return true;
        }

        // An older list could lack a relay that has joined just before the request.
        if self.missing.is_none() && cx.leases.is_read_after(number) {
            self.missing = Some(nodes.iter().copied().filter(|node| self.is_for(*node)).collect());
        }
        let Some(missing) = &mut self.missing else { return false };
        missing.retain(|node| !self.responses.contains_key(node) && nodes.binary_search(node).is_ok());
        missing.is_empty()
    }
}

/// A request that this node performs, or has performed.
#[derive(Debug)]
struct Received {
    response: Option<RelayResponse>,
    has_job: bool,
    seen_at: Time,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Requests {
    port: Port<Job>,
    /// The session whose topic the port listens on.
    own: Option<NodeSession>,
    /// By number, which is a serial of the link. The shards limit how many there are.
    pending: BoxedMap<u64, Pending>,
    pending_by_account: AccountCounts,
    received: BTreeMap<RequestId, Received>,
    deletions: DeletionFences,
}

fn pass_to_shard(cx: &mut Context, id: RequestId, request: RelayRequest) {
    let shard = Some(request.shard()).filter(|shard| shard.0 < cx.shards).unwrap_or(FIRST_SHARD);
    cx.outgoing.send(shard, EngineMessage::RelayRequest(id, request));
}

fn topic_of(cx: &Context, node: NodeSession) -> String {
    format!("{}:node:{node}", cx.scripts.key(TAG))
}

impl Requests {
    /// Sends a shard's request. It completes only after the leases have been read again, unless its one recipient responds.
    pub(in crate::redis) fn ask(&mut self, cx: &mut Context, shard: ShardId, ask: Ask) {
        // Each shard checks this limit too, but an account can have connections on all shards.
        if self.pending_by_account.of(ask.account.as_ref()) >= ASKS_PER_ACCOUNT {
            let responses = Some(vec![RelayResponse::TooMany]);
            return cx.outgoing.send(shard, EngineMessage::RelayResponses { ticket: ask.ticket, responses });
        }

        self.pending_by_account.add(ask.account.as_ref());
        let number = cx.next_serial();
        let pending = Pending {
            shard,
            ask,
            deadline: cx.now + TIMEOUT,
            repeat_at: Some(cx.now),
            missing: None,
            responses: BoxedMap::new(),
        };
        self.pending.insert(number, pending);
        self.send(cx, number);
        self.complete(cx, number);
    }

    fn send(&mut self, cx: &mut Context, number: u64) {
        let Some((pending, own)) = self.pending.get_mut(&number).zip(self.own) else { return };
        if pending.repeat_at.take().is_some() {
            self.port.call(cx, TAG, Job::Request(number));
        }
        if pending.is_for(own) && !pending.responses.contains_key(&own) {
            let request = pending.ask.request.clone();
            self.perform(cx, RequestId { from: own, number }, request);
        }
    }

    fn complete(&mut self, cx: &mut Context, number: u64) {
        if self.pending.get_mut(&number).is_some_and(|pending| pending.is_complete(cx, number)) {
            self.finish(cx, number, true);
        }
    }

    fn finish(&mut self, cx: &mut Context, number: u64, is_complete: bool) {
        let Some(Pending { shard, ask, responses, .. }) = self.pending.remove(&number) else { return };
        self.pending_by_account.remove(ask.account.as_ref());
        if let Some(from) = self.own {
            self.received.remove(&RequestId { from, number });
        }
        let responses = is_complete.then(|| responses.into_values().collect());
        cx.outgoing.send(shard, EngineMessage::RelayResponses { ticket: ask.ticket, responses });
    }

    fn on_response(&mut self, cx: &mut Context, from: NodeSession, number: u64, response: RelayResponse) {
        if let Some(pending) = self.pending.get_mut(&number).filter(|pending| pending.is_for(from)) {
            pending.responses.entry(from).or_insert(response);
            self.complete(cx, number);
        }
    }

    /// Passes a request to its shard, unless it is a repeat.
    fn perform(&mut self, cx: &mut Context, id: RequestId, request: RelayRequest) {
        if let Some(received) = self.received.get_mut(&id) {
            received.seen_at = cx.now;
            return self.send_response(cx, id);
        }
        if self.received.len() >= RECEIVED_MAX {
            return cx.reports.add_error("too many requests of other relays are waiting");
        }
        // A node whose shards have ended is about to remove its lease.
        if !cx.is_stopping {
            self.received.insert(id, Received { response: None, has_job: false, seen_at: cx.now });
            if let Some(request) = self.deletions.admit(cx, id, request) {
                pass_to_shard(cx, id, request);
            }
        }
    }

    /// Passes on the deletions whose channels' last messages have arrived.
    pub(in crate::redis) fn release_deletions(&mut self, cx: &mut Context) {
        for (id, request) in self.deletions.take_ready(cx) {
            pass_to_shard(cx, id, request);
        }
    }

    /// A shard has performed a request.
    pub(in crate::redis) fn respond(&mut self, cx: &mut Context, id: RequestId, response: RelayResponse) {
        if Some(id.from) == self.own {
            self.on_response(cx, id.from, id.number, response);
        } else if let Some(received) = self.received.get_mut(&id) {
            received.response = Some(response);
            self.send_response(cx, id);
        }
    }

    fn send_response(&mut self, cx: &Context, id: RequestId) {
        if let Some(received) =
            self.received.get_mut(&id).filter(|received| received.response.is_some() && !received.has_job)
        {
            received.has_job = true;
            self.port.call(cx, TAG, Job::Response(id));
        }
    }

    fn on_envelope(&mut self, cx: &mut Context, own: NodeSession, envelope: Envelope) {
        match envelope {
            Envelope::Request { from, except, .. } if from == own.0 || except.contains(&own.0) => {}
            Envelope::Request { from, number, oldest, request, .. } => {
                let id = |number| RequestId { from: NodeSession(from), number };
                self.received.extract_if(id(0)..id(oldest), |_, _| true).for_each(drop);
                self.perform(cx, id(number), request);
            }
            Envelope::Response { from, number, response } => self.on_response(cx, NodeSession(from), number, response),
        }
    }

    /// Returns a job's topic and message, unless it is no longer needed.
    fn address(&mut self, cx: &Context, job: &Job) -> Option<(String, Envelope)> {
        let from = self.own?.0;
        let number = match *job {
            Job::Request(number) => number,
            Job::Response(id) => {
                let response = self.received.get(&id)?.response.clone()?;
                return Some((topic_of(cx, id.from), Envelope::Response { from, number: id.number, response }));
            }
        };
        let (oldest, pending) = (*self.pending.keys().next()?, self.pending.get(&number)?);
        let last = pending.missing.as_ref().filter(|missing| missing.len() == 1).and_then(BTreeSet::first);
        let (topic, except) = match (&pending.ask.to, last) {
            (Recipients::One(node), _) | (_, Some(node)) => (topic_of(cx, *node), Vec::new()),
            (Recipients::AllExcept(others), None) => {
                (topic_for_all(cx), others.iter().chain(pending.responses.keys()).map(|node| node.0).collect())
            }
        };
        Some((topic, Envelope::Request { from, number, oldest, except, request: pending.ask.request.clone() }))
    }
}

impl Part for Requests {
    type Job = Job;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        let (topic, envelope) = self.address(cx, job)?;
        let mut call = Call::of(&["SPUBLISH", &topic]);
        call.add_bytes(serde_json::to_vec(&envelope).ok()?);
        Some(call)
    }

    /// A failure needs no handling, because the request is repeated.
    fn on_reply(&mut self, cx: &mut Context, job: Job, _reply: Result<&Reply, Failure>) {
        match job {
            Job::Request(number) => {
                if let Some(pending) = self.pending.get_mut(&number) {
                    pending.repeat_at = Some(cx.now + REPEAT_INTERVAL);
                }
            }
            Job::Response(id) => {
                if let Some(received) = self.received.get_mut(&id) {
                    received.has_job = false;
                }
            }
        }
    }

    fn on_topic(&mut self, cx: &mut Context, _key: &str, event: TopicEvent<'_>) {
        let (TopicEvent::Message(payload), Some(own)) = (event, self.own) else { return };
        match serde_json::from_slice(payload) {
            Ok(envelope) => self.on_envelope(cx, own, envelope),
            Err(_) => cx.reports.add_error("a message of another relay is malformed, or is from a newer version"),
        }
    }

    fn tick(&mut self, cx: &mut Context) {
        self.port.listen(cx, &topic_for_all(cx));
        self.release_deletions(cx);
        let now = cx.now;
        while let Some((&number, _)) = self.pending.first_key_value().filter(|(_, pending)| now >= pending.deadline) {
            self.finish(cx, number, false);
        }
        let due = self.pending.iter().filter(|(_, pending)| pending.repeat_at.is_some_and(|at| now >= at));
        for number in due.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.send(cx, number);
        }
        self.received.retain(|_, received| now.since(received.seen_at) < MEMORY);
    }

    fn on_leases(&mut self, cx: &mut Context) {
        if let Some(own) = cx.leases.own().filter(|own| Some(*own) != self.own) {
            if let Some(old) = self.own.replace(own) {
                self.port.unlisten(cx, &topic_of(cx, old));
            }
            self.port.listen(cx, &topic_of(cx, own));
        }
        for number in self.pending.keys().copied().collect::<Vec<_>>() {
            self.complete(cx, number);
        }
    }
}
