//! The Redis subscriptions that bring the live messages (*notifications*) of shared channels. Each is on one primary at a time.
//!
//! A channel's *followers* are the shards that receive those messages. To *interrupt* them is to make them read again from their cursors.
//!
//! If the primary refuses a subscription, as a full Redis 8 does, the channel is polled: its reads go ahead, and a second later its
//! followers read again, which asks for a new subscription.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use wrs_storage::protocol::{Cursor, Start};

use super::channel::{Followers, Reader};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::peer_message::engine::{FollowId, SharedPage};
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::scheduling::queue::{Queued, REQUEST_WAIT, Route};
use crate::redis::shard_request::{History, Read};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::decode_notification;

/// How often a followed channel is read, which renews its expiry and checks its end.
const CHECK_INTERVAL: Duration = Duration::from_secs(200);
/// How long a subscription outlasts its followers, so that the next poll needs no new one. A refused one ends as long
/// after its first page.
const LINGER: Duration = Duration::from_secs(1);
/// The memory for notifications that wait for a page. A channel that exceeds it is read again.
const HELD_BYTES_MAX: usize = 64 << 20;
/// After a connection has ended, this many channels are read again per interval, so that the shards keep serving their clients. An idle
/// link runs only every 100 ms. It does not catch up on the ten missed intervals, because that would block the shards for as long.
const INTERRUPTIONS_PER_STEP: usize = 512;
const INTERRUPTION_INTERVAL: Duration = Duration::from_millis(10);

pub(in crate::redis) type WaitingRead = (Route, Queued<Read>);

#[derive(Debug)]
struct Subscription {
    history: History,
    address: Address,
    /// The key of the history when the read was requested.
    key: String,
    serial: u64,
    /// The reads that wait for the confirmation. `None` once that has arrived.
    unconfirmed: Option<Vec<WaitingRead>>,
    is_refused: bool,
    followers: Followers,
    /// When it is checked, or ended if it is idle or was refused.
    due: Time,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Subscriptions {
    all: BoxedMap<ChannelName, Subscription>,
    timers: BTreeSet<(Time, ChannelName)>,
    checks: BoxedMap<Address, VecDeque<ChannelName>>,
    /// The channels with a page that waits for notifications.
    waiting: BTreeSet<ChannelName>,
    held_bytes: usize,
    /// The reads that no longer wait for a confirmation.
    released: Vec<WaitingRead>,
    /// The followers of a lost connection that have not been notified yet, and when the next ones may be.
    interrupted: BoxedMap<ChannelName, Followers>,
    next_interruptions: Time,
}

impl Subscriptions {
    pub(in crate::redis) fn take_released(&mut self) -> Vec<WaitingRead> {
        std::mem::take(&mut self.released)
    }

    pub(in crate::redis) fn is_current(&self, name: &ChannelName, serial: u64) -> bool {
        self.all.get(name).is_some_and(|subscription| subscription.serial == serial)
    }

    /// Responds to a read that only asks for new messages, if the channel is followed. Returns whether it has.
    pub(in crate::redis) fn start_at_end(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        Read { history, ticket, wanted, .. }: &Read,
    ) -> bool {
        let is_at_end = wanted.start == Start::Now && wanted.follow && wanted.before.is_none();
        self.all.get_mut(&history.name).filter(|subscription| is_at_end && !subscription.is_refused).is_some_and(
            |subscription| {
                let reader =
                    Reader { shard, channel: history.channel, ticket: *ticket, follow: FollowId(cx.next_serial()) };
                subscription.followers.start_at_end(&mut cx.outgoing, reader)
            },
        )
    }

    pub(in crate::redis) fn on_appended(&mut self, name: &ChannelName, end: Cursor) {
        if let Some(subscription) = self.all.get_mut(name) {
            subscription.followers.on_appended(end);
        }
    }

    /// Returns the read with its subscription's serial if it may be sent now. Call [`Subscriptions::end_read`] after its reply.
    pub(in crate::redis) fn start_read(
        &mut self,
        cx: &mut Context,
        address: &Address,
        read: WaitingRead,
    ) -> Option<(WaitingRead, u64)> {
        let history = read.1.request.history.clone();
        let name = history.name.clone();
        self.interrupt(cx, &name);
        if self.all.get(&name).is_some_and(|subscription| subscription.address != *address) {
            self.end(cx, &name);
        }

        let subscription = self.all.entry(name.clone()).or_insert_with(|| Subscription {
            history: history.clone(),
            address: address.clone(),
            key: cx.scripts.history_key(&name),
            serial: cx.subscribe_to_key(address, cx.scripts.history_key(&name)),
            unconfirmed: Some(Vec::new()),
            is_refused: false,
            followers: Followers::default(),
            due: Time::MAX,
        });
        subscription.history = history;
        // A read before the confirmation could miss the messages between its page and the first notification.
        if let Some(waiting) = &mut subscription.unconfirmed {
            waiting.push(read);
            return None;
        }

        subscription.followers.start_read();
        let serial = subscription.serial;
        if !subscription.is_refused {
            self.set_timer(&name, cx.now + CHECK_INTERVAL);
        }
        Some((read, serial))
    }

    /// Like [`Subscriptions::start_read`], for the next channel that is due to be checked.
    pub(in crate::redis) fn start_check(&mut self, address: &Address) -> Option<(History, u64)> {
        loop {
            let name = self.checks.get_mut(address)?.pop_front()?;
            let is_due = |subscription: &&mut Subscription| {
                subscription.followers.is_followed() && subscription.address == *address
            };
            if let Some(subscription) = self.all.get_mut(&name).filter(is_due) {
                subscription.followers.start_read();
                return Some((subscription.history.clone(), subscription.serial));
            }
        }
    }

    /// `page` is present if live messages are to follow it.
    pub(in crate::redis) fn end_read(
        &mut self,
        cx: &mut Context,
        name: &ChannelName,
        serial: u64,
        page: Option<(Option<Reader>, SharedPage)>,
    ) {
        if let Some(subscription) = self.all.get_mut(name).filter(|subscription| subscription.serial == serial) {
            subscription.followers.end_read(cx.now, page);
            self.deliver(cx, name);
        }
    }

    pub(in crate::redis) fn unfollow(&mut self, cx: &mut Context, name: &ChannelName, shard: ShardId, id: FollowId) {
        if let Some(subscription) = self.all.get_mut(name) {
            subscription.followers.unfollow(shard, id);
        }
        self.deliver(cx, name);
    }

    /// Makes the channel's followers read again.
    pub(in crate::redis) fn end(&mut self, cx: &mut Context, name: &ChannelName) {
        self.interrupt(cx, name);
        if let Some((address, key)) = self.remove(cx, name)
            && let Some(topics) = cx.topology.topics(&address)
        {
            topics.unsubscribe(key);
        }
    }

    /// The histories of a namespace have other keys from now on.
    pub(in crate::redis) fn end_in(&mut self, cx: &mut Context, namespace: &str) {
        for name in self.all.keys().filter(|name| name.namespace() == namespace).cloned().collect::<Vec<_>>() {
            self.end(cx, &name);
        }
    }

    fn remove(&mut self, cx: &mut Context, name: &ChannelName) -> Option<(Address, String)> {
        let Subscription { address, key, unconfirmed, followers, due, .. } = self.all.remove(name)?;
        self.held_bytes -= followers.close(&mut cx.outgoing);
        self.timers.remove(&(due, name.clone()));
        self.waiting.remove(name);
        self.released.extend(unconfirmed.into_iter().flatten());
        Some((address, key))
    }

    /// The connections to a primary have ended.
    pub(in crate::redis) fn on_connections_ended(&mut self, cx: &mut Context, address: &Address) {
        self.checks.remove(address);
        for (name, subscription) in
            self.all.extract_if(.., |_, subscription| subscription.address == *address).collect::<Vec<_>>()
        {
            let Subscription { unconfirmed, followers, due, .. } = subscription;
            self.timers.remove(&(due, name.clone()));
            self.released.extend(unconfirmed.into_iter().flatten());
            if self.waiting.remove(&name) || !followers.is_followed() {
                self.held_bytes -= followers.close(&mut cx.outgoing);
            } else {
                self.interrupted.insert(name, followers);
            }
        }
        self.continue_interruptions(cx);
    }

    /// Tells the followers of a lost connection now, because that must precede the channel's next page.
    fn interrupt(&mut self, cx: &mut Context, name: &ChannelName) {
        self.held_bytes -= self.interrupted.remove(name).map_or(0, |followers| followers.close(&mut cx.outgoing));
    }

    pub(in crate::redis) fn continue_interruptions(&mut self, cx: &mut Context) {
        if self.interrupted.is_empty() || cx.now < self.next_interruptions {
            return;
        }
        self.next_interruptions = cx.now + INTERRUPTION_INTERVAL;
        let step = if cx.has_small_limits { 1 } else { INTERRUPTIONS_PER_STEP };
        for (_, followers) in std::iter::from_fn(|| self.interrupted.pop_first()).take(step) {
            self.held_bytes -= followers.close(&mut cx.outgoing);
        }
    }

    /// The slots have changed.
    pub(in crate::redis) fn end_moved(&mut self, cx: &mut Context) {
        let has_moved = |(name, subscription): &(&ChannelName, &Subscription)| {
            cx.topology.owner(slot_of(cx.scripts.history_tag(name))) != Some(&subscription.address)
        };
        let names: Vec<_> = self.all.iter().filter(has_moved).map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.end(cx, name);
        }
    }

    /// Releases the reads that have waited for the subscription. If it was refused because its slot has moved, they follow the slot.
    pub(in crate::redis) fn on_settled(&mut self, now: Time, tag: &str, serial: u64, is_confirmed: bool) {
        let Some(subscription) = self.all.get_mut(tag).filter(|subscription| subscription.serial == serial) else {
            return;
        };
        let name = subscription.history.name.clone();
        let reads = subscription.unconfirmed.take().unwrap_or_default();
        subscription.is_refused = !is_confirmed;
        // This ends the subscription if its reads expire.
        self.set_timer(&name, now + REQUEST_WAIT);
        self.released.extend(reads);
    }

    /// Handles an unsubscription by the server, which ends a confirmed subscription when its slot has moved. Subscriptions that the link
    /// has ended itself have no entry.
    pub(in crate::redis) fn on_unsubscribed(&mut self, cx: &mut Context, from: &Address, tag: &str) {
        let is_lost =
            |subscription: &&Subscription| subscription.address == *from && subscription.unconfirmed.is_none();
        if let Some(name) = self.all.get(tag).filter(is_lost).map(|subscription| subscription.history.name.clone()) {
            self.remove(cx, &name);
        }
    }

    pub(in crate::redis) fn on_notification(&mut self, cx: &mut Context, from: &Address, tag: &str, payload: &[u8]) {
        let Some(subscription) = self.all.get_mut(tag).filter(|subscription| subscription.address == *from) else {
            return;
        };
        let name = subscription.history.name.clone();
        // A malformed notification is not from one of our scripts, so no message is missing.
        let Some(notification) = decode_notification(payload) else {
            return cx.reports.add_error(&format!("a notification on {name} is malformed"));
        };
        let held_before = self.held_bytes;
        self.held_bytes += notification.bytes;
        subscription.followers.add(notification);
        self.deliver(cx, &name);
        if self.held_bytes > HELD_BYTES_MAX.max(held_before) {
            self.end(cx, &name);
        }
    }

    pub(in crate::redis) fn run_timers(&mut self, cx: &mut Context) {
        for name in self.waiting.clone() {
            self.deliver(cx, &name);
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= cx.now)
            && let Some((_, name)) = self.timers.pop_first()
            && let Some(subscription) = self.all.get(&name)
        {
            let is_unused = subscription.followers.is_idle() && subscription.unconfirmed.is_none();
            if subscription.is_refused || is_unused {
                self.end(cx, &name);
            } else {
                // On a channel without further messages, only a check reveals a lost notification.
                self.checks.entry(subscription.address.clone()).or_default().push_back(name.clone());
                self.set_timer(&name, cx.now + CHECK_INTERVAL);
            }
        }
    }

    fn set_timer(&mut self, name: &ChannelName, at: Time) {
        if let Some(subscription) = self.all.get_mut(name) {
            self.timers.remove(&(std::mem::replace(&mut subscription.due, at), name.clone()));
            self.timers.insert((at, name.clone()));
        }
    }

    /// Sends a channel's followers the pages and notifications that are next in order.
    fn deliver(&mut self, cx: &mut Context, name: &ChannelName) {
        let Some(Subscription { followers, due, is_refused, .. }) = self.all.get_mut(name) else { return };
        self.held_bytes -= followers.deliver(cx.now, &mut cx.outgoing);
        _ = if followers.has_pages() { self.waiting.insert(name.clone()) } else { self.waiting.remove(name) };
        if (*is_refused || followers.is_idle()) && *due > cx.now + LINGER {
            self.set_timer(name, cx.now + LINGER);
        }
    }
}
