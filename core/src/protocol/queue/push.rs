//! Push delivery for work queues: on the shard that owns a queue, each of its webhooks leases tasks and sends them to its URL.
//!
//! A webhook has at most one *take* (a request to the store for tasks), and makes it only while it could send the tasks. A take may wait
//! for days, so it reserves no capacity. A task that cannot be sent after all is returned to the queue without using an attempt.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use wrs_storage::protocol::{Lease, Operation, Task, Wait};

use super::push_request::{self, Endpoint, PushResult};
use super::{ID, add_time, tag};
use crate::api::queue::nack;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification, ShardAddr};
use crate::client_memory::{Charge, PushSlot};
use crate::model::catalogue::Command;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::peer_message::{HookState, REASON_BYTES_MAX, Ticket};
use crate::protocol::adapter::NodeEvent;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::request::SHUTTING_DOWN;
use crate::telemetry::metrics::{Counter, Limit};
use crate::webhook::{Attempt, CallId, Hook, HookChange, HookId, PushRate};

/// The most requests in flight on a node, and for one queue.
const NODE_REQUESTS_MAX: usize = 1_024;
const QUEUE_REQUESTS_MAX: u32 = 256;
/// Beyond this many on a node, only webhooks without a request in flight may send, so that slow endpoints cannot stop the others.
const NODE_REQUESTS_SHARED: usize = 768;
/// How much longer a task's lease is than the timeout of its request.
const LEASE_MARGIN_MS: u64 = 10_000;
/// How long a webhook pauses when the node has no capacity, is not serving, or the store has failed.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

type WebhookId = (ChannelId, HookId);

fn of_queue(queue: ChannelId) -> RangeInclusive<WebhookId> {
    (queue, HookId(0))..=(queue, HookId(u64::MAX))
}

#[derive(Debug)]
struct Webhook {
    /// The key of its timer.
    key: Key,
    timer: Option<Time>,
    /// The version of the webhook's settings for which `push_rate` was created.
    version: u64,
    push_rate: PushRate,
    not_before: Time,
    /// The webhook's request for tasks.
    take: Option<Key>,
    in_flight: u32,
    /// Whether the cluster is being asked to delete or disable it.
    is_ending: bool,
    last_status: Option<u16>,
    last_error: Option<String>,
}

/// A task on its way to an endpoint.
#[derive(Debug)]
struct Delivery {
    webhook: WebhookId,
    version: u64,
    attempt: Attempt,
    lease: Lease,
    call: CallId,
    timeout: Duration,
    timer: Option<Time>,
    _reserved: (Charge, PushSlot),
}

/// The timer or request that a broker `Key` identifies.
#[derive(Debug)]
enum Pending {
    Timer(WebhookId),
    /// A request for tasks, with the timeout that their leases allow for.
    Take(WebhookId, Duration),
    Delivery(Delivery),
    /// An ack, a nack or a release.
    Write,
    /// A proposal to the cluster to delete or disable the webhook.
    Ending(WebhookId),
    /// A request for the queue's statistics, to report the state of its webhooks to a shard.
    Query(ChannelId, ShardAddr, Ticket),
}

#[derive(Debug, Default)]
pub(super) struct Pushes {
    webhooks: BoxedMap<WebhookId, Webhook>,
    pending: BTreeMap<Key, Pending>,
}

/// The record of a webhook that exists and is enabled.
fn enabled<'a>(io: &'a Io, (queue, id): WebhookId) -> Option<&'a Hook> {
    io.broker.catalogue().hooks().get(queue, id).filter(|hook| !hook.is_disabled)
}

impl Pushes {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.pending.contains_key(&key)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.pending.values().any(|pending| matches!(pending, Pending::Delivery(_) | Pending::Write))
    }

    fn add(&mut self, io: &mut Io, pending: Pending) -> Key {
        let key = io.broker.next_key(&mut io.cx);
        self.pending.insert(key, pending);
        key
    }

    fn write(&mut self, io: &mut Io, queue: ChannelId, operation: Operation) {
        let key = self.add(io, Pending::Write);
        let operation = add_time(io.broker, operation);
        io.broker.storage_request(&mut io.cx, tag(key), queue, StorageRequest::Write(operation));
    }

    /// A queue's webhooks or its owner may have changed.
    pub(super) fn on_changed(&mut self, io: &mut Io, queue: ChannelId) {
        let describe = |(id, hook): (HookId, &Hook)| {
            ((queue, id), hook.version, PushRate::new(hook.options.push.map_or(1, |push| push.concurrency)))
        };
        let current: Vec<_> = io.broker.catalogue().hooks().of(queue).map(describe).collect();
        for (id, version, push_rate) in current {
            if let Some(webhook) = self.webhooks.get_mut(&id) {
                if std::mem::replace(&mut webhook.version, version) != version {
                    webhook.push_rate = push_rate;
                    // A pending take still has the previous concurrency and timeout.
                    if let Some(take) = webhook.take {
                        io.broker.cancel_take(&mut io.cx, tag(take));
                    }
                }
                continue;
            }
            let key = self.add(io, Pending::Timer(id));
            let not_before = Time::ZERO;
            let (timer, take, in_flight, is_ending, last_status, last_error) = Default::default();
            self.webhooks.insert(
                id,
                Webhook {
                    key,
                    timer,
                    version,
                    push_rate,
                    not_before,
                    take,
                    in_flight,
                    is_ending,
                    last_status,
                    last_error,
                },
            );
        }
        for id in self.webhooks.range(of_queue(queue)).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.advance(io, id);
        }
    }

    /// How many more requests a webhook's own state allows. `None` if it is not to send any.
    fn free_slots(&self, io: &Io, id: WebhookId) -> Option<u32> {
        let webhook =
            self.webhooks.get(&id).filter(|_| enabled(io, id).is_some_and(|hook| hook.options.push.is_some()))?;
        let may_send = !webhook.is_ending && !io.cx.has_drain_deadline() && io.cx.now >= webhook.not_before;
        webhook.push_rate.free_slots(io.cx.now, webhook.in_flight).filter(|_| may_send)
    }

    /// How many requests the node may have in flight when a webhook sends another, and how many more the queue may have.
    fn shared_limits(&self, id: WebhookId) -> (usize, u32) {
        let is_idle = self.webhooks.get(&id).is_some_and(|webhook| webhook.in_flight == 0);
        let of_queue: u32 = self.webhooks.range(of_queue(id.0)).map(|(_, webhook)| webhook.in_flight).sum();
        (if is_idle { NODE_REQUESTS_MAX } else { NODE_REQUESTS_SHARED }, QUEUE_REQUESTS_MAX.saturating_sub(of_queue))
    }

    /// Asks for tasks or stops asking, and sets the webhook's timer. Call this after every change.
    fn advance(&mut self, io: &mut Io, id: WebhookId) {
        let (now, queue) = (io.cx.now, id.0);
        let is_served_here =
            io.broker.is_owner(&mut io.cx, queue) && io.broker.catalogue().hooks().get(queue, id.1).is_some();
        let free = self.free_slots(io, id).filter(|_| is_served_here);
        let ((node_max, queue_room), used) = (self.shared_limits(id), io.cx.env.memory.push_slots());
        let node_room = NODE_REQUESTS_SHARED.saturating_sub(used).max(usize::from(used < node_max));
        let room = if io.broker.is_serving(now) { queue_room.min(node_room as u32) } else { 0 };
        let timeout_ms = enabled(io, id).and_then(|hook| hook.options.push).map_or(0, |push| push.timeout_ms);
        let Some(webhook) = self.webhooks.get_mut(&id) else { return };
        let mut wake_at = webhook.push_rate.paused_until(now).max(Some(webhook.not_before).filter(|time| now < *time));
        match (webhook.take, free) {
            (Some(take), None) => io.broker.cancel_take(&mut io.cx, tag(take)),
            (None, Some(1..)) if room == 0 => wake_at = Some(now + RECHECK_AFTER),
            (None, Some(free @ 1..)) => {
                let key = io.broker.next_key(&mut io.cx);
                webhook.take = Some(key);
                self.pending.insert(key, Pending::Take(id, Duration::from_millis(timeout_ms)));
                let (lease_ms, worker) = (timeout_ms + LEASE_MARGIN_MS, format!("webhook:{}", id.1));
                let take = StorageRequest::take(free.min(room), Some(lease_ms), true, Some(worker));
                io.broker.storage_request(&mut io.cx, tag(key), queue, take);
            }
            _ => {}
        }
        io.set_timer(&mut webhook.timer, ID, AdapterTimer::Client(webhook.key), wake_at.filter(|_| is_served_here));
        if !is_served_here && webhook.take.is_none() && webhook.in_flight == 0 {
            self.pending.remove(&webhook.key);
            self.webhooks.remove(&id);
        }
    }

    fn send_or_release(&mut self, io: &mut Io, id: WebhookId, task: &Task, timeout: Duration) {
        let attempts = io.broker.catalogue().channel(id.0).and_then(|channel| channel.queue()?.attempts);
        let (is_retry, is_last) = (task.attempt > 1, attempts.is_some_and(|attempts| task.attempt >= attempts));
        // A paused webhook delays no task, because another worker could take it and `Retry-After` can last a day.
        let webhook = self.webhooks.get_mut(&id).filter(|webhook| webhook.push_rate.paused_until(io.cx.now).is_none());
        let delay = webhook.and_then(|webhook| webhook.push_rate.defer(io.cx.now, is_retry, is_last));
        if delay.is_some() || self.send(io, id, task, timeout, is_last).is_none() {
            let delay_ms = delay.unwrap_or_default().as_micros().div_ceil(1_000) as u64;
            self.write(io, id.0, Operation::release(task.lease, delay_ms));
        }
    }

    /// Returns `None` if the task cannot be sent now.
    fn send(&mut self, io: &mut Io, id: WebhookId, task: &Task, timeout: Duration, is_last: bool) -> Option<()> {
        let (node_max, queue_room) = self.shared_limits(id);
        self.free_slots(io, id).filter(|free| *free > 0 && queue_room > 0)?;
        let slot = io.cx.env.memory.try_push_slot(node_max)?;
        let (request, webhook) =
            (push_request::build(enabled(io, id)?, task, io.broker.millis()), self.webhooks.get_mut(&id)?);
        let Ok(charge) = io.cx.env.memory.try_charge(request.weight()) else {
            io.limit_reached(Limit::ClientMemory);
            webhook.not_before = io.cx.now + RECHECK_AFTER;
            return None;
        };
        webhook.in_flight += 1;
        let (key, mut timer) = (io.broker.next_key(&mut io.cx), None);
        let call = io.broker.push_task(&mut io.cx, tag(key), request);
        io.set_timer(&mut timer, ID, AdapterTimer::Client(key), Some(io.cx.now + timeout));
        io.count(Counter::HookCalls);
        let (version, attempt, lease) = (webhook.version, webhook.push_rate.on_send(io.cx.now, is_last), task.lease);
        let delivery =
            Delivery { webhook: id, version, attempt, lease, call, timeout, timer, _reserved: (charge, slot) };
        self.pending.insert(key, Pending::Delivery(delivery));
        Some(())
    }

    fn on_tasks(&mut self, io: &mut Io, id: WebhookId, timeout: Duration, response: StorageResponse) {
        let Some(webhook) = self.webhooks.get_mut(&id) else { return };
        webhook.take = None;
        match response {
            StorageResponse::Tasks(tasks) => {
                for task in &tasks {
                    self.send_or_release(io, id, task, timeout);
                }
                if !tasks.is_empty() {
                    io.broker.record_use(&mut io.cx, id.0);
                }
            }
            _ => webhook.not_before = io.cx.now + RECHECK_AFTER,
        }
        self.advance(io, id);
    }

    fn on_result(&mut self, io: &mut Io, key: Key, mut delivery: Delivery, result: PushResult) {
        let Delivery { webhook: id @ (channel, hook), version, attempt, lease, .. } = delivery;
        io.set_timer(&mut delivery.timer, ID, AdapterTimer::Client(key), None);
        drop(delivery);
        self.write(io, channel, result.operation(lease));
        io.broker.metrics_mut().increase(Counter::HookFailures, u64::from(result.error.is_some()));
        let Some(webhook) = self.webhooks.get_mut(&id) else { return };
        webhook.in_flight -= 1;
        // The response of an earlier URL says nothing about the current one.
        if version == webhook.version {
            if webhook.last_error != result.error {
                io.broker.log_webhook(&mut io.cx, channel, hook, result.error.clone());
            }
            webhook.last_status = result.status;
            webhook.last_error = result.error;
            let change = match result.endpoint {
                Endpoint::Gone => Some(HookChange::Gone(version)),
                Endpoint::Unavailable => webhook
                    .push_rate
                    .on_unavailable(io.cx.now, attempt, webhook.in_flight, result.retry_after)
                    .then_some(HookChange::Disable(version)),
                Endpoint::Available => {
                    webhook.push_rate.on_available(io.cx.now, attempt);
                    None
                }
            };
            if let Some(change) = change
                && !webhook.is_ending
            {
                webhook.is_ending = true;
                let key = self.add(io, Pending::Ending(id));
                io.broker.propose(&mut io.cx, tag(key), Command::Hook { channel, id: hook, change }, None);
            }
        }
        self.advance(io, id);
    }

    pub(super) fn on_query(&mut self, io: &mut Io, queue: ChannelId, to: ShardAddr, ticket: Ticket) {
        let key = self.add(io, Pending::Query(queue, to, ticket));
        io.broker.storage_request(&mut io.cx, tag(key), queue, StorageRequest::DescribeQueue);
    }

    fn states(&self, io: &Io, queue: ChannelId, ready: u64) -> Vec<HookState> {
        let state = |(hook, record): (HookId, &Hook)| {
            let webhook = self.webhooks.get(&(queue, hook));
            let mut reason = webhook.and_then(|webhook| webhook.last_error.clone()).unwrap_or_default();
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            let at = Cursor { offset: webhook.map_or(0, |webhook| webhook.in_flight.into()), ..record.start };
            let next_ms = webhook
                .and_then(|webhook| webhook.push_rate.paused_until(io.cx.now))
                .map(|until| until.since(io.cx.now).as_millis() as u64);
            HookState {
                hook,
                at,
                lag: ready,
                status: webhook.and_then(|webhook| webhook.last_status).map(u64::from),
                reason,
                next_ms,
            }
        };
        io.broker.catalogue().hooks().of(queue).map(state).collect()
    }

    pub(super) fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match (self.pending.remove(&key), notification) {
            (Some(Pending::Take(id, timeout)), Notification::Storage(response)) => {
                self.on_tasks(io, id, timeout, response)
            }
            (Some(Pending::Delivery(delivery)), Notification::UrlResponse(response)) => {
                self.on_result(io, key, delivery, PushResult::of(response, io.broker.millis()))
            }
            // If the write has failed, the lease expires and the task is sent again.
            (Some(Pending::Write), _) => {}
            (Some(Pending::Ending(id)), _) => {
                if let Some(webhook) = self.webhooks.get_mut(&id) {
                    webhook.is_ending = false;
                    webhook.push_rate.end_probe();
                    webhook.not_before = io.cx.now + RECHECK_AFTER;
                }
                self.advance(io, id);
            }
            (Some(Pending::Query(queue, to, ticket)), response) => {
                let states = match response {
                    Notification::Storage(StorageResponse::Queue(stats)) => self.states(io, queue, stats.counts.ready),
                    _ => Vec::new(),
                };
                io.broker.report_webhooks(&mut io.cx, to, ticket, states);
            }
            (pending, other) => debug_assert!(false, "{other:?} is not a response to {pending:?}"),
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Io, key: Key) {
        if let Some(&Pending::Timer(id)) = self.pending.get(&key) {
            if let Some(webhook) = self.webhooks.get_mut(&id) {
                webhook.timer = None;
            }
            self.advance(io, id);
        } else if let Some(Pending::Delivery(mut delivery)) = self.pending.remove(&key) {
            delivery.timer = None;
            io.broker.cancel_call(&mut io.cx, delivery.call);
            let error = format!("no response within {} s", delivery.timeout.as_secs_f64());
            self.on_result(io, key, delivery, PushResult::of(Err(error), 0));
        }
    }

    pub(super) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        match event {
            NodeEvent::Draining => {}
            NodeEvent::LastCall => {
                let deliveries: Vec<_> =
                    self.pending.extract_if(.., |_, pending| matches!(pending, Pending::Delivery(_))).collect();
                for (key, pending) in deliveries {
                    let Pending::Delivery(mut delivery) = pending else { continue };
                    io.set_timer(&mut delivery.timer, ID, AdapterTimer::Client(key), None);
                    io.broker.cancel_call(&mut io.cx, delivery.call);
                    if let Some(webhook) = self.webhooks.get_mut(&delivery.webhook) {
                        webhook.in_flight -= 1;
                    }
                    self.write(
                        io,
                        delivery.webhook.0,
                        nack(delivery.lease, Some(Wait::NONE), false, Some(SHUTTING_DOWN.to_owned()), None),
                    );
                }
            }
            // The broker has dropped the requests to the store. Deliveries continue.
            NodeEvent::Evicted => {
                self.pending.retain(|_, pending| {
                    matches!(pending, Pending::Timer(_) | Pending::Delivery(_) | Pending::Ending(_))
                });
                for webhook in self.webhooks.values_mut() {
                    webhook.take = None;
                }
            }
            NodeEvent::Stopped | NodeEvent::Unavailable | NodeEvent::NodeEnded(_) => return,
        }
        for id in self.webhooks.keys().copied().collect::<Vec<_>>() {
            self.advance(io, id);
        }
    }
}
