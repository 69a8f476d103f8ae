//! Presence and occupancy in Redis: who is subscribed to a shared channel, or to the sources of a shared feed, across all nodes. Each
//! such list is a *row set*, whose entries are *rows*. A node has *ended* once its lease in Redis has expired or was removed.
//!
//! A set is one sorted set in the engine, and each row names the node that has written it. A node keeps its own rows, and writes them
//! all again after a reset of the set, a new subscription or its own eviction. Any node removes the rows of nodes whose leases have
//! ended. An idle row therefore costs no call.
//!
//! | Module | Contents |
//! |---|---|
//! | `set` | one set, which passes each input to its parts below |
//! | `writes` | when the set is written, and what each write contains |
//! | `mirror_sync` | keeps the mirror equal to the set in the engine |
//! | `feed` | the set of a feed's occupancy, which its owner sweeps |
//! | `listing_queue` | the listings that wait for a write or for the leases |
//! | `subscription` | the subscription to the set's notifications |
//! | `round` | the reading of all rows, page by page |
//! | `io` | the jobs that a set queues, and its access to the link |
//! | `mirror` | a copy of all rows, for the shards that follow the set |
//! | `listing` | a request for one page |
//! | `own` | this node's rows, and which of them wait to be written |
//! | `suspects` | rows whose nodes have no lease |
//! | `calls` | the scripts and their replies |
//!
//! A module imports only those below it in the table.

mod calls;
mod feed;
mod io;
mod listing;
mod listing_queue;
mod mirror;
mod mirror_sync;
mod own;
mod round;
mod set;
mod subscription;
mod suspects;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use super::scheduling::listeners::TopicEvent;
use super::scheduling::part::Part;
use super::scheduling::port::{Failure, Port};
use super::shard_request::RowsRequest;
use super::state::context::Context;
use super::wire::scripts::{Call, Reply};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::leases::Leases;
use crate::model::row_set::RowSet;
use crate::peer_message::engine::EngineMessage;
use io::{Io, Job, report_malformed};
use listing::{Listing, REPEAT_DELAY};
use own::Writer;
use set::Set;

/// The rows that the timers visit in one tick. The last set may exceed this.
const TICK_ROWS: usize = 1 << 16;
/// The fixed cost of visiting a set, in rows. It counts towards `TICK_ROWS`.
const SET_ROWS: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Rows {
    port: Port<Job>,
    /// Each set has the time of its entry in `timers`.
    sets: BTreeMap<RowSet, (Box<Set>, Option<Time>)>,
    topics: BoxedMap<String, RowSet>,
    timers: BTreeSet<(Time, RowSet)>,
    /// The sets that have a message for each shard.
    undelivered: BoxedMap<ShardId, VecDeque<RowSet>>,

    /// The leases before the latest.
    leases: Leases,
    writer: Option<Writer>,
    /// The nodes that may have rows, each with a time at which it was alive, and how many have ended.
    nodes: BoxedMap<NodeSession, Time>,
    ended_nodes: u64,
    /// During a pass over all sets: the last one that it has visited.
    pass: Option<Option<RowSet>>,
    needs_pass: bool,
}

impl Rows {
    /// Runs `run` on a set, which is created for that if necessary and removed once it is unused.
    fn with_set<T>(&mut self, cx: &mut Context, id: &RowSet, run: impl FnOnce(&mut Set, &mut Io) -> T) -> T {
        let Rows { port, topics, nodes, writer, ended_nodes, .. } = self;
        let io = &mut Io { cx, port, topics, nodes, writer: *writer, ended_nodes: *ended_nodes };
        let (set, timer) = self.sets.entry(id.clone()).or_insert_with(|| (Box::new(Set::new(id.clone(), io)), None));
        let result = run(set, io);
        let (next, is_unused) = (set.advance(io), set.is_unused());
        for shard in set.ready_mirror().into_iter().flat_map(|mirror| mirror.schedule()) {
            self.undelivered.entry(shard).or_default().push_back(id.clone());
        }
        if is_unused || next.is_some_and(|next| timer.is_none_or(|at| next < at)) {
            if let Some(at) = std::mem::replace(timer, next) {
                self.timers.remove(&(at, id.clone()));
            }
            match next.filter(|_| !is_unused) {
                Some(at) => _ = self.timers.insert((at, id.clone())),
                None => _ = self.sets.remove(id),
            }
        }
        result
    }

    pub(super) fn push(&mut self, cx: &mut Context, shard: ShardId, request: RowsRequest) {
        match request {
            RowsRequest::Follow { set, channel, sync_id } => {
                self.with_set(cx, &set, |set, _| set.follow(shard, channel, sync_id))
            }
            RowsRequest::OpenFeed(set, feed) => self.with_set(cx, &set, |set, _| set.open_feed(shard, feed)),
            RowsRequest::Write(set, changes) => self.with_set(cx, &set, |set, _| set.change(shard, changes)),
            RowsRequest::Close(set) => self.with_set(cx, &set, |set, io| set.close(io.cx.now, shard)),
            RowsRequest::CloseAll => {
                for set in self.sets.keys().cloned().collect::<Vec<_>>() {
                    self.with_set(cx, &set, |set, io| set.close(io.cx.now, shard));
                }
            }
            RowsRequest::List { set: id, ticket, after, limit, account } => {
                let (set, after) = (id.clone(), after.unwrap_or(calls::START));
                let listing = Listing { set, shard, ticket, after, limit, account, since: cx.now, is_repeated: false };
                self.with_set(cx, &id, |set, _| set.list(listing));
            }
        }
    }

    /// Sends each shard the changes that fit into its flow control window. The sets are served round-robin.
    pub(super) fn flush(&mut self, cx: &mut Context) {
        for (shard, queue) in &mut self.undelivered {
            while let Some(id) = queue.pop_front_if(|_| cx.outgoing.has_room_for_pages(*shard)) {
                let Some(mirror) = self.sets.get_mut(&id).and_then(|(set, _)| set.ready_mirror()) else { continue };
                let Some(message) = mirror.take_message(*shard, &cx.leases, calls::batch_rows(cx)) else { continue };
                cx.outgoing.send(*shard, EngineMessage::Rows(message));
                // The other followers were scheduled when they got work.
                queue.extend(mirror.schedule().map(|_| id.clone()));
            }
        }
    }

    fn on_listed(&mut self, cx: &mut Context, mut listing: Listing, page: Option<calls::Page>) {
        let id = listing.set.clone();
        match page {
            Some(page) if !listing.needs_repeat(&page) => {
                self.with_set(cx, &id, |set, io| set.on_listed(io.cx, listing, page))
            }
            Some(_) if !listing.has_expired(cx.now) => {
                listing.is_repeated = true;
                self.port.call_after(cx, REPEAT_DELAY, calls::tag(cx, &id), Job::List(listing));
            }
            _ => listing.respond(cx, None),
        }
    }

    fn visit(&mut self, cx: &mut Context, id: &RowSet) -> usize {
        SET_ROWS + self.with_set(cx, id, Set::on_timer)
    }

    /// Runs the timers that are due, and continues the pass over all sets. Each of the two may visit half of `TICK_ROWS`.
    fn run_steps(&mut self, cx: &mut Context) {
        let budget = if cx.has_small_limits { 16 } else { TICK_ROWS / 2 };
        let mut work = 0;
        let mut due = self.timers.iter().take(budget).take_while(|(at, _)| *at <= cx.now).count();
        while work < budget
            && due > 0
            && let Some((_, id)) = self.timers.pop_first()
        {
            self.sets.entry(id.clone()).and_modify(|(_, timer)| *timer = None);
            work += self.visit(cx, &id);
            due -= 1;
        }
        if self.pass.is_none() && std::mem::take(&mut self.needs_pass) {
            self.pass = Some(None);
        }
        work = 0;
        while let Some(last) = self.pass.take_if(|_| work < budget)
            && let Some((id, _)) = self.sets.range((last.map_or(Unbounded, Excluded), Unbounded)).next()
        {
            let id = id.clone();
            work += self.visit(cx, &id);
            self.pass = Some(Some(id));
        }
    }
}

fn decode_page(cx: &mut Context, set: &RowSet, reply: Result<&Reply, Failure>) -> Option<calls::Page> {
    let page = calls::decode_page(reply.ok()?);
    if page.is_none() {
        report_malformed(cx, set);
    }
    page
}

impl Part for Rows {
    type Job = Job;

    const IS_FOR_CLIENTS: bool = true;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        match job {
            Job::Write(id) => self.with_set(cx, id, Set::build_write),
            Job::Page(id, serial) => self.sets.get_mut(id)?.0.build_page(cx, *serial),
            Job::List(listing) => Some(calls::read(cx, &listing.set, &listing.after, listing.limit)),
        }
    }

    fn on_reply(&mut self, cx: &mut Context, job: Job, reply: Result<&Reply, Failure>) {
        match job {
            Job::Write(id) => self.with_set(cx, &id, |set, io| set.on_written(io, reply)),
            Job::Page(id, serial) => {
                let page = decode_page(cx, &id, reply);
                self.with_set(cx, &id, |set, io| set.on_page(io, serial, page))
            }
            Job::List(listing) => {
                let page = decode_page(cx, &listing.set, reply);
                self.on_listed(cx, listing, page)
            }
        }
    }

    fn on_topic(&mut self, cx: &mut Context, key: &str, event: TopicEvent<'_>) {
        if let Some(id) = self.topics.get(key).cloned() {
            self.with_set(cx, &id, |set, io| set.on_topic(io, event));
        }
    }

    fn tick(&mut self, cx: &mut Context) {
        self.run_steps(cx);
    }

    fn on_leases(&mut self, cx: &mut Context) {
        let old = std::mem::replace(&mut self.leases, cx.leases.clone());
        let new = &cx.leases;
        // The reply that reported an eviction may have been lost, so a lease that has run out counts as one.
        if old.own() != new.own() || old.evictions() != new.evictions() || !old.is_held(cx.now) {
            // Other nodes may still be removing this node's rows. They remove exact values, so a new generation's rows stay.
            let generation = self.writer.map_or(0, |writer| writer.generation.wrapping_add(1));
            self.writer = new.own().map(|node| Writer { node, generation });
            self.needs_pass = true;
        }

        let ended = self.nodes.extract_if(.., |node, seen| new.has_ended(*node, *seen)).count();
        self.nodes.extend(new.nodes().iter().map(|node| (*node, new.read_at())));
        self.ended_nodes += ended as u64;
        self.needs_pass |= ended > 0;

        // The feeds sort last, and may have another owner now.
        for id in self.sets.keys().rev().take_while(|id| id.is_occupancy()).cloned().collect::<Vec<_>>() {
            self.visit(cx, &id);
        }
        if self.needs_pass {
            self.run_steps(cx);
        }
    }

    fn has_writes(&self) -> bool {
        self.sets.values().any(|(set, _)| set.is_writing())
    }
}
