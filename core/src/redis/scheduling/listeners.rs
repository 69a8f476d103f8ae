//! The Redis pub/sub subscriptions of one [`Part`](super::part::Part) of the link. Each is made on the primary of its slot, and renewed
//! after it was lost.
//!
//! A *topic* is a Redis pub/sub channel, named after a key. A *fence* is a marker command on the subscription connection. Its response
//! shows that everything published before it has arrived.

use std::collections::VecDeque;
use std::time::Duration;

use super::queue::{Queue, REDIRECT_DELAY, Route};
use crate::base::boxed_map::BoxedMap;
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::connections::topics::Topic;
use crate::redis::state::context::Context;

/// The pause before a refused subscription is repeated.
const REFUSED_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) enum TopicEvent<'a> {
    /// Every later notification arrives, until the subscription is lost.
    Confirmed,
    /// The primary has refused the subscription, as a full Redis 8 does. It is repeated after [`REFUSED_DELAY`].
    Refused,
    /// The connection has ended, or the slot has moved. Pending fences are dropped.
    Lost,
    Message(&'a [u8]),
    /// Everything that was published before the part asked for this fence has arrived.
    Fence(u64),
}

type Events = Vec<(String, TopicEvent<'static>)>;

#[derive(Debug)]
struct Subscription {
    address: Address,
    serial: u64,
    is_confirmed: bool,
}

#[derive(Debug)]
struct Fence {
    /// The number of the connection's pipeline that ends with it.
    pipeline: u64,
    key: String,
    serial: u64,
    token: u64,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Listeners {
    /// The subscription of each key. A key that has none yet is also in `waiting`.
    all: BoxedMap<String, Option<Subscription>>,
    waiting: Queue<String>,
    fences: BoxedMap<Address, VecDeque<Fence>>,
    /// The value of [`Topology::moves`](crate::redis::connections::topology::Topology::moves) when the subscriptions were last checked.
    moves: u64,
}

fn tag_of(key: &str) -> &str {
    key.split(['{', '}']).nth(1).unwrap_or(key)
}

fn has_moved(cx: &Context, key: &str, subscription: &Subscription) -> bool {
    cx.topology.owner(slot_of(tag_of(key))) != Some(&subscription.address)
}

impl Listeners {
    pub(in crate::redis) fn contains(&self, key: &str) -> bool {
        self.all.contains_key(key)
    }

    fn confirmed(&self, key: &str) -> Option<&Subscription> {
        self.all.get(key)?.as_ref().filter(|subscription| subscription.is_confirmed)
    }

    pub(in crate::redis) fn confirmed_on(&self, key: &str) -> Option<&Address> {
        self.confirmed(key).map(|subscription| &subscription.address)
    }

    pub(in crate::redis) fn is_confirmed_on(&self, key: &str, address: &Address) -> bool {
        self.confirmed_on(key) == Some(address)
    }

    pub(in crate::redis) fn add(&mut self, cx: &Context, key: &str) {
        debug_assert!(cx.scripts.tag_in(key).is_none(), "{key} belongs to a history");
        if !self.contains(key) {
            self.wait(cx, key, Duration::ZERO);
        }
    }

    pub(in crate::redis) fn remove(&mut self, cx: &mut Context, key: &str) {
        if let Some(Some(subscription)) = self.all.remove(key)
            && let Some(topics) = cx.topology.topics(&subscription.address)
        {
            topics.unsubscribe(key.to_owned());
        }
    }

    fn wait(&mut self, cx: &Context, key: &str, delay: Duration) {
        self.all.insert(key.to_owned(), None);
        self.waiting.push_after(cx, delay, Route::to(tag_of(key)), key.to_owned());
    }

    pub(in crate::redis) fn fence(&mut self, cx: &mut Context, key: &str, token: u64) -> Option<()> {
        let Subscription { address, serial, .. } = self.confirmed(key)?;
        let pipeline = cx.topology.topics(address)?.request_fence();
        let (address, fence) = (address.clone(), Fence { pipeline, key: key.to_owned(), serial: *serial, token });
        self.fences.entry(address).or_default().push_back(fence);
        Some(())
    }

    pub(in crate::redis) fn is_idle(&self) -> bool {
        self.waiting.is_idle()
    }

    /// Subscribes to the keys that wait for this primary, which is usable.
    pub(in crate::redis) fn subscribe_waiting(&mut self, cx: &mut Context, address: &Address) {
        self.waiting.release_due(cx);
        while let Some((_, key)) = self.waiting.pop(cx, address) {
            let serial = cx.next_serial();
            if let Some((entry @ None, topics)) = self.all.get_mut(&key).zip(cx.topology.topics(address)) {
                *entry = Some(Subscription { address: address.clone(), serial, is_confirmed: false });
                topics.subscribe(Topic { key, serial });
            }
        }
    }

    pub(in crate::redis) fn on_settled(
        &mut self,
        cx: &Context,
        key: &str,
        serial: u64,
        is_confirmed: bool,
    ) -> Option<TopicEvent<'static>> {
        let subscription = self.all.get_mut(key)?.as_mut().filter(|subscription| subscription.serial == serial)?;
        subscription.is_confirmed = is_confirmed;
        if is_confirmed {
            return Some(TopicEvent::Confirmed);
        }
        let has_moved = has_moved(cx, key, subscription);
        self.wait(cx, key, if has_moved { REDIRECT_DELAY } else { REFUSED_DELAY });
        (!has_moved).then_some(TopicEvent::Refused)
    }

    /// Handles an unsubscription by the server, which ends a confirmed subscription when its slot has moved.
    pub(in crate::redis) fn on_unsubscribed(&mut self, cx: &Context, from: &Address, key: &str) -> Events {
        if !self.is_confirmed_on(key, from) {
            return Vec::new();
        }
        self.wait(cx, key, Duration::ZERO);
        vec![(key.to_owned(), TopicEvent::Lost)]
    }

    pub(in crate::redis) fn on_fence(&mut self, cx: &mut Context, from: &Address) -> Events {
        let done = cx.topology.topics(from).map_or(0, |topics| topics.fences());
        let mut events = Vec::new();
        while let Some(fence) =
            self.fences.get_mut(from).and_then(|all| all.pop_front_if(|fence| fence.pipeline <= done))
        {
            if self.confirmed(&fence.key).is_some_and(|subscription| subscription.serial == fence.serial) {
                events.push((fence.key, TopicEvent::Fence(fence.token)));
            }
        }
        events
    }

    pub(in crate::redis) fn on_connections_ended(&mut self, cx: &mut Context, address: &Address) -> Events {
        self.fences.remove(address);
        self.renew(cx, |_, _, subscription| subscription.address == *address)
    }

    pub(in crate::redis) fn reroute(&mut self, cx: &mut Context) -> Events {
        self.moves = cx.topology.moves();
        self.waiting.reroute(cx);
        self.renew(cx, has_moved)
    }

    /// Follows the slots that a redirect has moved, and forgets the keys that were removed during an outage.
    pub(in crate::redis) fn run_timers(&mut self, cx: &mut Context) -> Events {
        self.waiting.release_due(cx);
        let mut seen = std::collections::BTreeSet::new();
        self.waiting.extract(cx, |key, _| !matches!(self.all.get(key), Some(None)) || !seen.insert(key.clone()));
        if self.moves == cx.topology.moves() { Vec::new() } else { self.reroute(cx) }
    }

    /// Replaces the subscriptions that match.
    fn renew(&mut self, cx: &mut Context, matches: impl Fn(&Context, &str, &Subscription) -> bool) -> Events {
        let subscribed = self.all.iter().filter_map(|(key, subscription)| Some((key, subscription.as_ref()?)));
        let ended = subscribed.filter(|(key, subscription)| matches(cx, key, subscription));
        let ended: Vec<_> = ended.map(|(key, subscription)| (key.clone(), subscription.is_confirmed)).collect();
        let mut events = Vec::new();
        for (key, was_confirmed) in ended {
            self.remove(cx, &key);
            self.wait(cx, &key, Duration::ZERO);
            events.extend(was_confirmed.then_some((key, TopicEvent::Lost)));
        }
        events
    }
}
