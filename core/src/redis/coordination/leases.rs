//! Tracks which relays are running. Each holds a *lease*, an entry in Redis that expires unless it is renewed.
//!
//! This module renews this node's lease every second. The reply lists all leases, and is passed to the rest of the link and to the
//! shards. The list decides which relay owns each feed and webhook, and whose presence entries are removed.

use std::time::Duration;

use bytes::Bytes;

use super::relay_limits::RelayLimits;
use super::shard_watch::ShardWatch;
use crate::base::id::{NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::leases::{LEASE, Reading};
use crate::peer_message::engine::EngineMessage;
use crate::redis::connections::slots::slot_of;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::state::context::Context;
use crate::redis::wire::retentions::NamespaceLimits;
use crate::redis::wire::scripts::{Call, REVOCATIONS_TAG as TAG, Reply, Script};
use crate::settings::PROTOCOL;
use crate::settings::PROTOCOL_MIN;
use crate::telemetry::event::Event;

static LEASES: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/leases.lua")
));

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The hexadecimal digits of a session.
const SESSION_DIGITS: usize = 16;

/// The topic to which every node with a lease subscribes.
pub(in crate::redis) fn topic_for_all(cx: &Context) -> String {
    cx.scripts.key(TAG) + ":all"
}

/// When a renewal was sent.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::redis) struct Sent {
    at: Time,
    serial: u64,
    /// The digest of the retention limits at that time.
    digest: u64,
}

#[derive(Debug)]
pub(in crate::redis) enum Job {
    Renew(NodeSession, Sent),
    Remove(NodeSession),
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Renewal {
    port: Port<Job>,
    /// The node session that holds the lease. `None` until shard 0 has reported it, and after the node has stopped.
    session: Option<NodeSession>,
    /// Whether the lease is left to run out, because the node cannot serve.
    is_suspended: bool,
    /// One job at a time, so that no renewal follows a removal.
    has_job: bool,
    ended: Vec<NodeSession>,
    due: Time,
    /// When the lease was created, and under which replication id it was last renewed.
    joined: u64,
    replication_id: Bytes,
    is_new: bool,
    delivers_webhooks: bool,
    /// Whether the last renewal has listed a relay that is too old to run beside this one.
    has_old_relay: bool,
    limits: RelayLimits,
    shards: ShardWatch,
}

fn decode_sessions(reply: &Reply) -> Option<Vec<NodeSession>> {
    let session = |digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().map(NodeSession);
    reply.bytes()?.chunks(SESSION_DIGITS).map(session).collect()
}

impl Renewal {
    /// Replaces the session that holds the lease, or resumes its renewals. `None` only removes the lease.
    pub(in crate::redis) fn set_session(&mut self, cx: &mut Context, session: Option<NodeSession>) {
        let session = session.filter(|_| !cx.is_stopping);
        self.is_suspended = false;
        if self.session != session {
            self.ended.extend(std::mem::replace(&mut self.session, session));
            self.renew_now(cx);
        }
    }

    /// Lets the lease run out, so that the other relays take over this node's feeds and webhooks. It is not removed, because
    /// other shards may still be closing their clients, and a node that returns in time then needs no recheck.
    pub(in crate::redis) fn suspend(&mut self, cx: &mut Context) {
        self.is_suspended = true;
        self.on_not_renewed(cx);
    }

    fn on_not_renewed(&self, cx: &mut Context) {
        let may_extend = !self.is_suspended && cx.topology.has_usable_beside(slot_of(TAG));
        if cx.leases.on_renewal_failed(cx.now, may_extend) {
            announce(cx);
        }
    }

    /// Call it before the first session, because the other nodes choose the owners of webhooks by it.
    pub(in crate::redis) fn set_delivers_webhooks(&mut self, delivers_webhooks: bool) {
        self.delivers_webhooks = delivers_webhooks;
    }

    /// Reads the list again, with a call that has not been sent yet.
    pub(in crate::redis) fn renew_now(&mut self, cx: &mut Context) {
        self.due = cx.now;
        self.tick(cx);
    }

    /// Sets this relay's limits, and tells the other relays if they have changed. Lower ones become final only with the reply, even
    /// on a single relay, because another one may have started since the last renewal.
    pub(in crate::redis) fn set_limits(&mut self, cx: &mut Context, limits: NamespaceLimits) {
        if cx.scripts.retentions_mut().set_own(limits) {
            self.renew_now(cx);
        }
    }

    /// Whether the node has no lease, or its removal has ended.
    pub(in crate::redis) fn is_released(&self) -> bool {
        self.session.is_none() && !self.has_job
    }

    /// Returns whether the list has been read since the last call.
    pub(in crate::redis) fn take_is_new(&mut self) -> bool {
        std::mem::take(&mut self.is_new)
    }

    /// The shards have rechecked all subscriptions since this term of the lease began.
    pub(in crate::redis) fn on_rechecked(&mut self, cx: &mut Context, term: u64) {
        if cx.leases.set_rechecked(term) {
            announce(cx);
        }
    }

    /// A shard has handled a list of leases.
    pub(in crate::redis) fn on_applied(&mut self, cx: &mut Context, shard: ShardId) {
        self.shards.on_applied(shard);
        self.tick(cx);
    }

    pub(in crate::redis) fn on_shard_stopped(&mut self, shard: ShardId) {
        self.shards.on_stopped(shard);
    }

    /// Tells the running shards when one has stalled, and when it continues. That shard keeps its clients, and what they have sent.
    fn check_shards(&mut self, cx: &mut Context) {
        let stall = self.shards.check(cx.now);
        if cx.leases.set_has_stalled_shard(stall.is_some()) {
            if let Some(stall) = stall {
                cx.reports.add(Event::node_stalled(stall));
            }
            for shard in (0..cx.shards).map(ShardId).filter(|shard| !self.shards.awaits(*shard)) {
                cx.outgoing.send(shard, EngineMessage::Leases(cx.leases.clone()));
            }
        }
    }

    fn on_renewed(&mut self, cx: &mut Context, own: NodeSession, sent: Sent, reply: &Reply) -> Option<()> {
        let [joined, counts_absence, replication_id, live, stopped, version, without_webhooks, limits, millis] =
            reply.items()?
        else {
            return None;
        };
        let joined = joined.number()?;
        let replication_id = replication_id.bytes()?;

        // A failover can undo an eviction, which is possible only after the lease has run out.
        let may_be_undone = *replication_id != self.replication_id && !cx.leases.is_held(cx.now);
        let has_rejoined = joined != self.joined || may_be_undone;
        let has_old_relay = version.number()? < u64::from(PROTOCOL_MIN);
        let reading = Reading {
            own,
            sent: sent.at,
            serial: sent.serial,
            live: decode_sessions(live)?,
            stopped: decode_sessions(stopped)?,
            without_webhooks: decode_sessions(without_webhooks)?,
            was_evicted: cx.leases.own() == Some(own) && has_rejoined,
            counts_absence: counts_absence.number()? == 1,
        };
        if reading.was_evicted {
            cx.reports.add(Event::EngineLeaseLost);
        }

        let limits = limits.items()?;
        let millis = millis.number()?;
        let listed = reading.live.len();
        cx.leases = cx.leases.next(reading);
        let are_all_listed = cx.leases.nodes().len() == listed;
        self.limits.on_renewed(cx, limits, sent.digest, are_all_listed, millis);
        cx.late_feeds.on_joined(joined);
        if !std::mem::replace(&mut self.has_old_relay, has_old_relay) && has_old_relay {
            cx.reports.add(Event::EngineOldRelay);
        }

        self.joined = joined;
        self.replication_id = replication_id.clone();
        self.is_new = true;
        // The only relay keeps its lease during a stall, because no other could take over.
        if cx.leases.nodes().len() > 1 {
            self.shards.on_list_sent(cx.now, cx.shards);
        }
        announce(cx);
        Some(())
    }
}

fn announce(cx: &mut Context) {
    for shard in (0..cx.shards).map(ShardId) {
        cx.outgoing.send(shard, EngineMessage::Leases(cx.leases.clone()));
    }
}

impl Part for Renewal {
    type Job = Job;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        let digest = cx.scripts.retentions().digest();
        let (session, operation) = match job {
            Job::Renew(session, sent) => {
                *sent = Sent { at: cx.now, serial: cx.next_serial(), digest };
                self.due = cx.now + RENEWAL_INTERVAL;
                (session, "renew")
            }
            Job::Remove(session) => (session, "stop"),
        };
        let mut call = LEASES.call(&[&format!("{}:nodes", cx.scripts.key(TAG))]);
        call.add([session.to_string(), LEASE.as_millis().to_string(), operation.to_owned(), PROTOCOL.to_string()]);
        call.add([u8::from(self.delivers_webhooks)]);
        call.add([format!("{digest:x}"), self.limits.for_lease(cx)]);
        Some(call)
    }

    /// A lease whose removal fails runs out.
    fn on_reply(&mut self, cx: &mut Context, job: Job, reply: Result<&Reply, Failure>) {
        self.has_job = false;
        if matches!(job, Job::Renew(..)) && reply.is_err() {
            self.on_not_renewed(cx);
        }
        match (job, &reply) {
            (Job::Renew(session, sent), Ok(reply)) if self.session == Some(session) => {
                let renewed = self.on_renewed(cx, session, sent, reply);
                if renewed.is_none() {
                    cx.reports.add_error("the list of leases is malformed");
                }
            }
            (Job::Renew(..), Err(Failure::Refused(_))) => {
                let has_changed = cx.leases.set_refused();
                if has_changed {
                    announce(cx);
                }
            }
            (Job::Renew(..), Err(Failure::Unavailable | Failure::Unconfirmed)) => self.due = cx.now,
            _ => {}
        }
        self.tick(cx);
    }

    fn tick(&mut self, cx: &mut Context) {
        self.check_shards(cx);
        if self.has_job {
            return;
        }
        let is_due = cx.now >= self.due && !self.is_suspended && !self.shards.is_waiting();
        let renewal = self.session.filter(|_| is_due).map(|session| Job::Renew(session, Sent::default()));
        if let Some(job) = self.ended.pop().map(Job::Remove).or(renewal) {
            self.has_job = true;
            self.port.call(cx, TAG, job);
        }
    }
}
