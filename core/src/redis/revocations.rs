//! Keeps the node's revocations equal to the engine's hash, and writes the changes that its shards ask for.
//!
//! After each connect, it subscribes to the changes, scans the hash, and writes back the entries that the engine has lost.
//! `FLUSHALL` and evictions end no connection, so it also compares the size of the hash with its own list every second. If the
//! subscription is refused, as by a full Redis 8, it scans all the same, and starts over at intervals.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use super::primary::Pipeline;
use super::queue::{Queued, REDIRECT_DELAY, REDIRECT_WAIT};
use super::request::Revoke;
use super::revocation_list::{RevocationList, decode_change, decode_entry, encode_entry};
use super::scripts::{Call, REVOCATIONS_TAG as TAG, Reply};
use super::slots::{Address, slot_of};
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::model::revocations::SharedRevocation;
use crate::peer_message::engine::EngineMessage;

/// The most entries in one call, and the most changes in one pipeline.
const STEP_ENTRIES: usize = 512;
const PIPELINE_CHANGES: usize = 64;
/// The pause after the engine has refused a call.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Without a subscription, each entry adds this to the pause between two scans, which limits the engine's load.
const PAUSE_PER_ENTRY: Duration = Duration::from_micros(100);

#[derive(Debug)]
pub(super) enum SentRevocation {
    /// Each with the serial of its session.
    Scan(u64),
    Restore(u64),
    /// Also with the size of the list when it was sent.
    Count(u64, usize),
    Change(Queued<Revoke>),
}

#[derive(Debug)]
enum Stage {
    Subscribing,
    /// With the cursor of `HSCAN`.
    Scanning(String),
    /// With the time of the next check.
    Loaded(Time),
}

/// The work with one connection.
#[derive(Debug)]
struct Session {
    address: Address,
    serial: u64,
    stage: Stage,
    is_subscribed: bool,
    /// The users whose known entry has not been seen in the engine.
    missing: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Revocations {
    list: RevocationList,
    session: Option<Session>,
    next_session: Time,
    /// The shards limit their number.
    changes: VecDeque<Queued<Revoke>>,
}

fn refuse(cx: &mut Context, change: &Queued<Revoke>) {
    cx.outbox.send(change.shard, EngineMessage::Revoked { ticket: change.request.ticket, outcome: Outcome::Unknown });
}

impl Revocations {
    pub(super) fn new(shards: u16) -> Self {
        let list = RevocationList::new(shards);
        Revocations { list, session: None, next_session: Time::ZERO, changes: VecDeque::new() }
    }

    pub(super) fn list(&mut self) -> &mut RevocationList {
        &mut self.list
    }

    pub(super) fn push(&mut self, change: Queued<Revoke>) {
        self.changes.push_back(change);
    }

    /// Refuses the changes that have waited for too long, and follows the key to another primary.
    pub(super) fn run_timers(&mut self, cx: &mut Context) {
        let (now, owner) = (cx.now, cx.topology.owner(slot_of(TAG)).cloned());
        let is_down = cx.topology.is_down(now, owner.as_ref());
        while let Some(change) = self.changes.pop_front_if(|it| is_down || now.since(it.since) >= REDIRECT_WAIT) {
            refuse(cx, &change);
        }
        if self.session.as_ref().is_some_and(|session| Some(&session.address) != owner.as_ref()) {
            self.restart(cx, Duration::ZERO);
        }
    }

    fn restart(&mut self, cx: &mut Context, delay: Duration) {
        self.session.take().into_iter().for_each(|session| cx.unsubscribe(&session.address, TAG));
        self.next_session = cx.now + delay;
    }

    /// The connections to a primary have ended.
    pub(super) fn end_on(&mut self, address: &Address) {
        self.session.take_if(|session| session.address == *address);
    }

    pub(super) fn on_settled(&mut self, serial: u64, is_confirmed: bool) {
        let Some(session) = self.session.as_mut().filter(|session| session.serial == serial) else { return };
        session.is_subscribed = is_confirmed;
        if self.list.is_loaded() && mutant!(LoadsRevocationsOnce) {
            session.stage = Stage::Loaded(Time::MAX);
        } else {
            self.start_scan();
        }
    }

    fn start_scan(&mut self) {
        let Some(session) = &mut self.session else { return };
        session.stage = Stage::Scanning("0".to_owned());
        let known = self.list.entries().iter().filter(|_| !mutant!(RestoresNoRevocations));
        session.missing = known.map(|(user, _)| user.clone()).collect();
    }

    pub(super) fn on_unsubscribed(&mut self, from: &Address) {
        self.session.take_if(|session| session.address == *from && !matches!(session.stage, Stage::Subscribing));
    }

    pub(super) fn on_notification(&mut self, cx: &mut Context, payload: &[u8]) {
        self.merge(cx, str::from_utf8(payload).ok().and_then(decode_change));
    }

    fn merge(&mut self, cx: &mut Context, entry: Option<(Arc<str>, SharedRevocation)>) {
        let Some((user, entry)) = entry else { return cx.reports.add_error("a revocation is malformed") };
        let is_current = self.list.merge(&user, entry);
        match &mut self.session {
            Some(session) if is_current => _ = session.missing.remove(&user),
            // Another node may have written back an entry that is older than this node's.
            Some(session) if !mutant!(RestoresNoRevocations) => _ = session.missing.insert(user),
            _ => {}
        }
    }

    /// Changes come after the lost entries, because the engine merges them with those.
    pub(super) fn add_calls(
        &mut self,
        cx: &mut Context,
        address: &Address,
        pipeline: &mut Pipeline,
    ) -> Vec<SentRevocation> {
        if self.session.is_none() && cx.now >= self.next_session && cx.topology.owner(slot_of(TAG)) == Some(address) {
            let (serial, stage, missing) = (cx.subscribe(address, TAG), Stage::Subscribing, BTreeSet::new());
            self.session = Some(Session { address: address.clone(), serial, stage, is_subscribed: false, missing });
        }
        let Some(session) = self.session.as_mut().filter(|session| session.address == *address) else {
            return Vec::new();
        };
        let mut sent = Vec::new();
        let mut add = |call, purpose| {
            pipeline.add(call, false);
            sent.push(purpose);
        };
        match &session.stage {
            Stage::Subscribing => {}
            Stage::Scanning(cursor) => {
                let call = Call::of(&["HSCAN", &cx.scripts.key(TAG), cursor, "COUNT", &STEP_ENTRIES.to_string()]);
                add(call, SentRevocation::Scan(session.serial));
            }
            Stage::Loaded(_) if !session.missing.is_empty() => {
                let users = std::iter::from_fn(|| session.missing.pop_first()).take(STEP_ENTRIES);
                let fields =
                    users.filter_map(|user| Some([user.to_string(), encode_entry(self.list.entries().get(&user)?)]));
                add(cx.scripts.revocations("restore", fields.flatten()), SentRevocation::Restore(session.serial));
            }
            &Stage::Loaded(next_check) => {
                let entries = self.list.entries();
                for change in self.changes.drain(..self.changes.len().min(PIPELINE_CHANGES)) {
                    let known = entries.get(&change.request.user).map(encode_entry).unwrap_or_default();
                    add(cx.scripts.revoke(&change.request, known), SentRevocation::Change(change));
                }
                if cx.now >= next_check && !session.is_subscribed {
                    self.session = None;
                } else if cx.now >= next_check && !entries.is_empty() {
                    session.stage = Stage::Loaded(cx.now + CHECK_INTERVAL);
                    add(cx.scripts.count_revocations(), SentRevocation::Count(session.serial, entries.len()));
                }
            }
        }
        sent
    }

    /// `reply` is `None` if the connection has ended, and with it the session.
    pub(super) fn on_reply(&mut self, cx: &mut Context, from: &Address, sent: SentRevocation, reply: Option<&Reply>) {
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
            return self.restart(cx, REDIRECT_DELAY);
        }
        match (sent, reply, reply.items()) {
            (SentRevocation::Scan(_), _, Some([cursor, Reply::Array(fields)])) => self.on_scanned(cx, cursor, fields),
            (SentRevocation::Restore(_), Reply::Integer(_), _) => {}
            (SentRevocation::Count(_, known), _, Some(&[Reply::Integer(stored), Reply::Integer(seconds)])) => {
                self.list.remove_expired(seconds.try_into().unwrap_or(0));
                if usize::try_from(stored).is_ok_and(|stored| stored < known.min(self.list.entries().len())) {
                    cx.reports.add_error("the engine has lost revocations, which this node writes back");
                    self.start_scan();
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
                    _ => self.restart(cx, RETRY_DELAY),
                }
            }
        }
    }

    fn on_scanned(&mut self, cx: &mut Context, cursor: &Reply, fields: &[Reply]) {
        for [user, value] in fields.as_chunks().0 {
            self.merge(cx, user.text().zip(value.text()).and_then(|(user, value)| decode_entry(user, value)));
        }
        let Some(session) = &mut self.session else { return };
        let polled = if session.is_subscribed { 0 } else { self.list.entries().len() };
        let pause = CHECK_INTERVAL + PAUSE_PER_ENTRY * u32::try_from(polled).unwrap_or(u32::MAX);
        session.stage = match cursor.text() {
            Some("0") => Stage::Loaded(cx.now + pause),
            Some(cursor) => Stage::Scanning(cursor.to_owned()),
            None => return self.restart(cx, RETRY_DELAY),
        };
        if matches!(session.stage, Stage::Loaded(_)) {
            self.list.set_loaded();
        }
    }
}
