//! Shares the revocations of users' tokens (bans) between relays. They are stored in one Redis hash, with an entry per user.
//!
//! This module keeps the node's list equal to that hash, and writes the changes that the shards request. It subscribes to changes, scans
//! the hash, and writes back the entries that Redis has lost. After a *stall*, a pause of the process or the network, the list is not
//! trusted until a *fence* has returned: a marker on the subscription connection that arrives after all earlier notifications.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::revocation_list::{RevocationList, decode_change, decode_entry, encode_entry};
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::model::revocations::SharedRevocation;
use crate::peer_message::engine::EngineMessage;
use crate::redis::connections::primary::Pipeline;
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::scheduling::queue::{Queued, REDIRECT_DELAY, REDIRECT_WAIT};
use crate::redis::shard_request::Revoke;
use crate::redis::state::context::Context;
use crate::redis::wire::hash_copy::{self, HashCopy, Step};
use crate::redis::wire::scripts::{REVOCATIONS_TAG as TAG, Reply};

/// The most entries in one call, and the most changes in one pipeline.
const STEP_ENTRIES: usize = 512;
const PIPELINE_CHANGES: usize = 64;
/// The pause after the engine has refused a call.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::redis) enum SentRevocation {
    /// One step of a scan of the hash. Here and in the next two variants, the `u64` is the `Session::serial` of the call.
    Scan(u64),
    /// Writes back entries that Redis has lost.
    Restore(u64),
    /// Counts the hash's entries. The `usize` is the length of this node's list when the call was sent.
    Count(u64, usize),
    Change(Queued<Revoke>),
}

/// The synchronization with one primary, for the duration of one subscription.
#[derive(Debug)]
struct Session {
    address: Address,
    serial: u64,
    key: String,
    /// The progress of the scan and the write-back. `None` until the subscription is confirmed or refused.
    copy: Option<HashCopy<Arc<str>>>,
    /// Whether a scan has been completed.
    has_scanned: bool,
    /// The number of the fence that was requested at the last stall. The list is not current until it has returned.
    awaited_fence: u64,
    /// Whether the subscription was refused and a call has failed. The session is then replaced after the pause.
    must_resubscribe: bool,
}

#[derive(Debug)]
pub(in crate::redis) struct Revocations {
    list: RevocationList,
    session: Option<Session>,
    /// No call is sent before this time.
    paused_until: Time,
    /// The revocations and lifts that have not been sent yet. The shards limit how many they request.
    changes: VecDeque<Queued<Revoke>>,
}

/// The primary that has the revocations.
pub(in crate::redis) fn owner(cx: &Context) -> Option<&Address> {
    cx.topology.owner(slot_of(TAG))
}

fn refuse(cx: &mut Context, change: &Queued<Revoke>) {
    cx.outgoing.send(change.shard, EngineMessage::Revoked { ticket: change.request.ticket, outcome: Outcome::Unknown });
}

impl Revocations {
    pub(in crate::redis) fn new(shards: u16) -> Self {
        let list = RevocationList::new(shards);
        Revocations { list, session: None, paused_until: Time::ZERO, changes: VecDeque::new() }
    }

    pub(in crate::redis) fn list(&mut self) -> &mut RevocationList {
        &mut self.list
    }

    pub(in crate::redis) fn is_loaded(&self) -> bool {
        self.list.is_loaded()
    }

    /// See [`RevocationList::versions`].
    pub(in crate::redis) fn versions(&self) -> (u64, u64) {
        self.list.versions()
    }

    /// Whether the list has every change that the engine has confirmed, as far as this node can tell.
    pub(in crate::redis) fn is_current(&self, cx: &mut Context) -> bool {
        let Some(Session { address, copy: Some(copy), has_scanned: true, awaited_fence, .. }) = &self.session else {
            return false;
        };
        // A Redis 8 that is out of memory refuses every subscription. Periodic scans must then suffice, or no client could read.
        let is_notified = copy.is_subscribed() || cx.topology.memory(address).is_some_and(|memory| memory.is_short());
        let now = cx.now;
        is_notified
            && owner(cx) == Some(address)
            && cx
                .topology
                .topics(address)
                .is_some_and(|topics| topics.fences() >= *awaited_fence && !topics.is_late(now))
    }

    /// Marks the list as not current until all notifications published so far have arrived. Returns false without a session.
    pub(in crate::redis) fn await_fence(&mut self, cx: &mut Context) -> bool {
        let Some(session) = &mut self.session else { return false };
        let Some(topics) = cx.topology.topics(&session.address) else { return false };
        session.awaited_fence = topics.request_fence();
        true
    }

    pub(in crate::redis) fn push(&mut self, change: Queued<Revoke>) {
        self.changes.push_back(change);
    }

    /// Refuses the changes that have waited for too long, and follows the key to another primary.
    pub(in crate::redis) fn run_timers(&mut self, cx: &mut Context) {
        let now = cx.now;
        let owner = owner(cx).cloned();
        let is_down = cx.topology.is_down(now, owner.as_ref());
        while let Some(change) = self.changes.pop_front_if(|change| is_down || now.since(change.since) >= REDIRECT_WAIT)
        {
            refuse(cx, &change);
        }
        if self.session.as_ref().is_some_and(|session| Some(&session.address) != owner.as_ref()) {
            self.restart(cx, Duration::ZERO);
        }
    }

    fn restart(&mut self, cx: &mut Context, delay: Duration) {
        if let Some(session) = self.session.take() {
            cx.unsubscribe(&session.address, TAG);
        }
        self.paused_until = cx.now + delay;
    }

    /// Scans again after a call has failed. The subscription stays, so that no ban is missed meanwhile.
    fn rescan(&mut self, cx: &mut Context, delay: Duration) {
        if self.session.as_ref().is_none_or(|session| Some(&session.address) != owner(cx)) {
            return self.restart(cx, delay);
        }
        // All calls of a pipeline can fail together. Only the first failure restarts the scan, because that copies the list of users.
        if cx.now >= self.paused_until
            && let Some(is_subscribed) = self.copy_mut().map(|copy| copy.is_subscribed())
        {
            self.start_scan(is_subscribed);
        }
        // The periodic check repeats a refused subscription, but it is never reached while lost entries cannot be written back.
        if let Some(Session { copy: Some(copy), must_resubscribe, .. }) = &mut self.session {
            *must_resubscribe = !copy.is_subscribed();
        }
        self.paused_until = cx.now + delay;
    }

    /// Ends the session if it was with this primary.
    pub(in crate::redis) fn on_connections_ended(&mut self, address: &Address) {
        self.session.take_if(|session| session.address == *address);
    }

    /// The subscription is confirmed or refused. Changes may have been missed before it, so the hash is scanned each time.
    pub(in crate::redis) fn on_settled(&mut self, serial: u64, is_confirmed: bool) {
        if self.session.as_ref().is_some_and(|session| session.serial == serial) {
            self.start_scan(is_confirmed);
        }
    }

    fn copy_mut(&mut self) -> Option<&mut HashCopy<Arc<str>>> {
        self.session.as_mut()?.copy.as_mut()
    }

    fn start_scan(&mut self, is_subscribed: bool) {
        let Some(session) = &mut self.session else { return };
        let known = self.list.entries().iter().map(|(user, _)| user.clone());
        session.copy = Some(HashCopy::new(is_subscribed, known));
    }

    pub(in crate::redis) fn on_unsubscribed(&mut self, from: &Address) {
        self.session.take_if(|session| session.address == *from && session.copy.is_some());
    }

    pub(in crate::redis) fn on_notification(&mut self, cx: &mut Context, payload: &[u8]) {
        self.merge(cx, str::from_utf8(payload).ok().and_then(decode_change));
    }

    fn merge(&mut self, cx: &mut Context, entry: Option<(Arc<str>, SharedRevocation)>) {
        let Some((user, entry)) = entry else { return cx.reports.add_error("a revocation is malformed") };
        let is_current = self.list.merge(&user, entry);
        if let Some(copy) = self.copy_mut() {
            copy.on_seen(user, is_current);
        }
    }

    pub(in crate::redis) fn add_calls(
        &mut self,
        cx: &mut Context,
        address: &Address,
        pipeline: &mut Pipeline,
    ) -> Vec<SentRevocation> {
        if cx.now < self.paused_until {
            return Vec::new();
        }
        self.session.take_if(|session| session.must_resubscribe);
        if self.session.is_none() && owner(cx) == Some(address) {
            let serial = cx.subscribe(address, TAG);
            let key = cx.scripts.key(TAG);
            self.session = Some(Session {
                address: address.clone(),
                serial,
                key,
                copy: None,
                has_scanned: false,
                awaited_fence: 0,
                must_resubscribe: false,
            });
        }
        let Some(Session { serial, key, copy: Some(copy), .. }) =
            self.session.as_mut().filter(|session| session.address == *address)
        else {
            return Vec::new();
        };
        let mut sent = Vec::new();
        let mut add = |call, purpose| {
            pipeline.add(call, false);
            sent.push(purpose);
        };
        let entries = self.list.entries();
        match copy.next_step(key, STEP_ENTRIES) {
            Step::Scan(call) => add(call, SentRevocation::Scan(*serial)),
            Step::Restore(users) => {
                let fields = users.iter().filter_map(|user| Some([user.to_string(), encode_entry(entries.get(user)?)]));
                add(cx.scripts.revocations("restore", fields.flatten()), SentRevocation::Restore(*serial));
            }
            Step::Loaded => {
                for change in self.changes.drain(..self.changes.len().min(PIPELINE_CHANGES)) {
                    let known = entries.get(&change.request.user).map(encode_entry).unwrap_or_default();
                    add(cx.scripts.revoke(&change.request, known), SentRevocation::Change(change));
                }
                let is_due = copy.take_check(cx.now);
                if is_due && !copy.is_subscribed() {
                    self.session = None;
                } else if is_due && !entries.is_empty() {
                    add(hash_copy::count(key), SentRevocation::Count(*serial, entries.len()));
                }
            }
        }
        sent
    }

    /// `reply` is `None` if the connection has ended, and with it the session.
    pub(in crate::redis) fn on_reply(
        &mut self,
        cx: &mut Context,
        from: &Address,
        sent: SentRevocation,
        reply: Option<&Reply>,
    ) {
        let is_current = |serial| self.session.as_ref().is_some_and(|session| session.serial == serial);
        let is_redirected = reply.is_some_and(|reply| cx.topology.follow_redirect(cx.now, from, reply).is_some());
        let (sent, reply) = match (sent, reply) {
            (SentRevocation::Scan(serial) | SentRevocation::Restore(serial) | SentRevocation::Count(serial, _), _)
                if !is_current(serial) =>
            {
                return;
            }
            (sent, Some(reply)) => (sent, reply),
            (SentRevocation::Change(change), None) => return refuse(cx, &change),
            (_, None) => return,
        };
        if is_redirected {
            if let SentRevocation::Change(change) = sent {
                self.changes.push_front(change);
            }
            return self.rescan(cx, REDIRECT_DELAY);
        }
        match (sent, reply, reply.items()) {
            (SentRevocation::Scan(_), _, Some([_, Reply::Array(_)])) => self.on_scanned(cx, reply),
            (SentRevocation::Restore(_), Reply::Integer(_), _) => {}
            (SentRevocation::Count(_, known), _, Some(&[Reply::Integer(stored), Reply::Integer(seconds)])) => {
                self.list.remove_expired(seconds.try_into().unwrap_or(0));
                if usize::try_from(stored).is_ok_and(|stored| stored < known.min(self.list.entries().len())) {
                    cx.reports.add_error("the engine has lost revocations, which this node writes back");
                    let is_subscribed = self.copy_mut().is_some_and(|copy| copy.is_subscribed());
                    self.start_scan(is_subscribed);
                }
            }
            (SentRevocation::Change(change), Reply::Bytes(entry), _) => {
                self.on_notification(cx, entry);
                self.list.respond(change.shard, change.request.ticket, Outcome::Noted);
            }
            (SentRevocation::Change(change), Reply::Integer(result), _) => {
                let outcome = if *result == 0 { Outcome::Absent } else { Outcome::Full };
                self.list.respond(change.shard, change.request.ticket, outcome);
            }
            (sent, ..) => {
                cx.reports.add_error(reply.complaint());
                match sent {
                    SentRevocation::Change(change) => refuse(cx, &change),
                    _ => self.rescan(cx, RETRY_DELAY),
                }
            }
        }
    }

    fn on_scanned(&mut self, cx: &mut Context, reply: &Reply) {
        let Some((fields, cursor)) = hash_copy::scanned_fields(reply) else { return self.rescan(cx, RETRY_DELAY) };
        for [user, value] in fields {
            self.merge(cx, user.text().zip(value.text()).and_then(|(user, value)| decode_entry(user, value)));
        }
        let known = self.list.entries().len();
        if let Some(Session { copy: Some(copy), has_scanned, .. }) = &mut self.session
            && copy.on_scanned(cx.now, cursor, known)
        {
            *has_scanned = true;
            self.list.set_loaded();
        }
    }
}
