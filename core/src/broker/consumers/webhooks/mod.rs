//! Delivers webhooks on the owner of their channel.
//!
//! [`Delivery`] decides what to send and when. A webhook is a consumer of its history: it needs the node's lease to deliver, and it
//! stores each offset before it sends the messages after it. The webhooks of a work queue are workers, so they are left to an
//! adapter on its owner.

pub(in crate::broker) mod log;
mod read_ahead;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::allowance::is_overdue;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::broker::bus::calls::{Caller, Calls};
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::interface::{BrokerEvent, Notification, QueueEvent, ShardAddr, Tag};
use crate::broker::bus::{Bus, Timer};
use crate::broker::history::event::{ConsumerEvent, Extent, Offset, Progress, Status};
use crate::broker::history::page::{after, batches};
use crate::broker::history::request::position_of;
use crate::broker::history::stream_end::isolate_end;
use crate::broker::store::{self, HistoryStore};
use crate::codec::end::is_end;
use crate::codec::frame;
use crate::effect::Effect;
use crate::model::catalogue::Command;
use crate::peer_message::{HookState, LinkMessage, Page, REASON_BYTES_MAX, Ticket, Wanted};
use crate::telemetry::metrics::{Counter, Gauge};
use crate::webhook::{
    Ahead, BodyFormat, CALL_TIMEOUT, CallId, ConsumerOffset, Contents, Delivery, DeliveryRange, Hook, HookChange,
    HookId, RequestOutcome, Step, UrlRequest, UrlResponse, put_closed, put_gap, put_messages, raw_body, retry_after,
};
use log::{DeliveryEvent, WebhookLog};
use read_ahead::{Next, ReadAhead};

/// The delay before a webhook is retried if the request limit was reached, the node had no lease, or the cluster failed to delete or
/// disable it.
pub(crate) const RECHECK_AFTER: Duration = Duration::from_secs(1);

type WebhookId = (ChannelId, HookId);

/// The webhooks that this shard delivers, and all of its outgoing requests.
#[derive(Debug, Default)]
pub(in crate::broker) struct Webhooks {
    deliveries: BoxedMap<WebhookId, Delivery>,
    /// Deliveries of an earlier epoch, whose timers and requests are still to be cancelled.
    stopping: VecDeque<BoxedMap<WebhookId, Delivery>>,
    /// While the histories with webhooks are being started: the last channel that was visited.
    resuming: Option<Option<ChannelId>>,
    read_ahead: ReadAhead,
    /// The sum of the deliveries' lags.
    lag: u64,
    calls: Calls,
    log: WebhookLog,

    /// The work queues whose webhooks an adapter of this shard delivers.
    queues: BTreeSet<ChannelId>,
    /// Adapters' queries for the state of a channel's webhooks.
    queries: BoxedMap<Ticket, (Tag, ChannelId)>,
}

fn of_channel(channel: ChannelId) -> std::ops::RangeInclusive<WebhookId> {
    (channel, HookId(0))..=(channel, HookId(u64::MAX))
}

fn is_queue(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.is(channel, |channel| channel.queue_features().is_some())
}

fn has_webhooks(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.hooks().of(channel).next().is_some()
}

fn status_of(delivery: &Delivery) -> Status {
    let mut last = delivery.last.clone();
    if let Some(reason) = &mut last.error {
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    }
    Status { last, next_try: delivery.next_try() }
}

/// Updates a webhook's lag, and with it the `total` of the shard.
fn set_lag(bus: &mut Bus, total: &mut u64, delivery: &mut Delivery, lag: u64) {
    *total = total.saturating_sub(std::mem::replace(&mut delivery.lag, lag)).saturating_add(lag);
    bus.metrics().set_gauge(Gauge::HookLag, *total);
}

fn send_query(bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
    if bus.is_epoch_open() {
        bus.send(LinkMessage::QueryHooks { channel, epoch: bus.epoch(), from: bus.addr(), ticket });
    }
}

/// The signed request for some messages or a gap. Returns `None` if the webhook's format has no request for it.
fn build_request(hook: &Hook, name: String, range: &DeliveryRange, page: &Page, millis: u64) -> Option<UrlRequest> {
    let raw = match (hook.options.format, range.what) {
        (BodyFormat::Json, _) => None,
        (BodyFormat::Raw, Contents::Messages) if !is_end(&page.frames) => Some(frame::annotated(&page.frames).next()?),
        (BodyFormat::Raw, _) => return None,
    };
    let body = match (raw, range.what) {
        (Some((annotations, _, payload)), _) => raw_body(annotations, payload),
        (None, Contents::Messages) if is_end(&page.frames) => {
            put_closed(range.end, page.batches.first().map_or(0, |end| end.time))
        }
        (None, Contents::Messages) => {
            let batches: Vec<_> = batches(page).map(|batch| (batch.time, batch.frames)).collect();
            put_messages(page.before, &batches, hook.batch.is_some())
        }
        (None, Contents::Gap(lost)) => put_gap(range.end, lost, millis),
    };
    let mut request = hook.signed_request(name, body, millis);
    if let Some((annotations, opcode, payload)) = raw {
        request.describe_raw_body(annotations, opcode, payload);
        request.set_header("WRS-Cursor", &range.end.to_string());
    }
    Some(hook.options.apply_to(request))
}

impl Webhooks {
    pub(in crate::broker) fn calls(&mut self) -> &mut Calls {
        &mut self.calls
    }

    pub(in crate::broker) fn log(&mut self) -> &mut WebhookLog {
        &mut self.log
    }

    /// Starts a channel's webhooks if necessary. Returns whether they run already.
    pub(in crate::broker) fn open(&mut self, bus: &mut Bus, store: &mut HistoryStore, channel: ChannelId) -> bool {
        if bus.config.hooks && is_queue(bus, channel) {
            self.queues.insert(channel);
            bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks));
            return false;
        }
        bus.config.hooks && has_webhooks(bus, channel) && store.consume(bus, channel)
    }

    /// An epoch is open: histories with webhooks are started even if no client asks for them, and queries are repeated.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        self.resuming = Some(None);
        self.continue_resuming(bus, store);
        for (ticket, (_, channel)) in &self.queries {
            send_query(bus, *channel, *ticket);
        }
    }

    pub(in crate::broker) fn is_resuming(&self) -> bool {
        self.resuming.is_some()
    }

    pub(in crate::broker) fn continue_resuming(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        let Some(mut last) = self.resuming else { return };
        let mut channels = bus.catalogue.hooks().channels(last);
        for channel in channels.by_ref().take(bus.step_size()) {
            if store.may_deliver(bus, channel) {
                self.open(bus, store, channel);
            }
            last = Some(channel);
        }
        self.resuming = channels.next().map(|_| last);
    }

    pub(in crate::broker) fn on_event(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        channel: ChannelId,
        event: ConsumerEvent,
    ) {
        match event {
            ConsumerEvent::Offsets(_, offsets) => {
                for (id, hook) in bus.catalogue.hooks().of(channel) {
                    let Offset { consumer_offset, wait } = offsets.get(&id).copied().unwrap_or_default();
                    let mut delivery = Delivery::resume(hook, consumer_offset);
                    if let Some((until, status)) = wait {
                        delivery.resume_wait(until, status);
                    }
                    self.start(bus, store, (channel, id), delivery);
                }
            }
            ConsumerEvent::Revoked(_) => self.stop_channel(bus, store, channel),
            ConsumerEvent::Page(id, page) => self.advance(bus, store, (channel, id), Some(page)),
            ConsumerEvent::OffsetStored(id, _) => {
                if let Some(delivery) = self.deliveries.get_mut(&(channel, id)) {
                    delivery.on_offset_replicated();
                    self.advance(bus, store, (channel, id), None);
                }
            }
            ConsumerEvent::Advanced(offset) => {
                let mut due = Vec::new();
                for (webhook, delivery) in self.deliveries.range_mut(of_channel(channel)) {
                    if delivery.needs_history_read(bus.now, offset) {
                        due.push(*webhook);
                    } else if offset != u64::MAX {
                        set_lag(
                            bus,
                            &mut self.lag,
                            delivery,
                            offset.saturating_sub(delivery.consumer_offset.at.offset),
                        );
                    }
                }
                for webhook in due {
                    self.advance(bus, store, webhook, None);
                }
            }
            ConsumerEvent::Extent(to, ticket, extent) => {
                let states = extent.map(|extent| self.states(bus, channel, extent)).unwrap_or_default();
                bus.send(LinkMessage::HookStates { to, ticket, states });
            }
        }
    }

    /// A webhook was created, replaced or deleted.
    pub(in crate::broker) fn on_changed(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        channel: ChannelId,
        id: HookId,
    ) {
        if is_queue(bus, channel) {
            if self.queues.contains(&channel) || bus.membership().is_owner(channel) {
                self.open(bus, store, channel);
            }
            return;
        }
        store.on_consumer_changed(bus, channel, id);
        let Some(hook) = bus.catalogue.hooks().get(channel, id) else {
            self.stop(bus, store, (channel, id));
            if !has_webhooks(bus, channel) {
                store.release(channel);
            }
            return;
        };
        // In the other cases it starts when the offsets arrive.
        if store.may_deliver(bus, channel) && self.open(bus, store, channel) {
            let old = self.deliveries.get(&(channel, id));
            // After a change, the webhook may fail for another day.
            let offset = old.map(|old| ConsumerOffset { failing_since: 0, ..old.consumer_offset });
            let mut delivery = Delivery::resume(hook, offset);
            // A disabled webhook still shows why its requests failed.
            delivery.last = old.filter(|_| hook.is_disabled).map(|old| old.last.clone()).unwrap_or_default();
            self.start(bus, store, (channel, id), delivery);
        }
    }

    fn start(&mut self, bus: &mut Bus, store: &mut HistoryStore, webhook: WebhookId, delivery: Delivery) {
        self.stop(bus, store, webhook);
        self.deliveries.insert(webhook, delivery);
        bus.metrics().set_gauge(Gauge::Hooks, self.deliveries.len() as u64);
        self.advance(bus, store, webhook, None);
    }

    /// Cancels a request in progress. The shard that resumes delivery sends it again.
    fn stop(&mut self, bus: &mut Bus, store: &mut HistoryStore, webhook: WebhookId) {
        let (channel, id) = webhook;
        store.cancel_request(channel, id);
        let Some(delivery) = self.deliveries.remove(&webhook) else { return };
        bus.metrics().set_gauge(Gauge::Hooks, self.deliveries.len() as u64);
        self.cancel(bus, webhook, delivery);
    }

    fn cancel(&mut self, bus: &mut Bus, webhook: WebhookId, mut delivery: Delivery) {
        self.read_ahead.remove(webhook);
        set_lag(bus, &mut self.lag, &mut delivery, 0);
        let (channel, id) = webhook;
        bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), None);
        if let Some(call) = delivery.call {
            self.calls.cancel(bus.out, call);
        }
    }

    /// Stops all deliveries. None may start again while [`Webhooks::is_stopping`].
    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        for channel in std::mem::take(&mut self.queues) {
            match bus.membership().is_owner(channel) {
                true => _ = self.queues.insert(channel),
                false => bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks)),
            }
        }
        store.release_all();
        self.resuming = None;
        self.stopping.extend(Some(std::mem::take(&mut self.deliveries)).filter(|all| !all.is_empty()));
        bus.metrics().set_gauge(Gauge::Hooks, 0);
        self.continue_stopping(bus);
    }

    /// Sends the incomplete batches of histories in memory, because their last node stops. Returns whether a webhook has yet to
    /// deliver such messages. One that is failing or silent does not count, because the node serves nobody meanwhile.
    pub(in crate::broker) fn flush(&mut self, bus: &mut Bus, store: &mut HistoryStore) -> bool {
        const SILENCE_MAX: Duration = Duration::from_secs(2);
        let (mut is_behind, mut gathering) = (false, Vec::new());
        for (webhook @ (channel, _), delivery) in self.deliveries.iter_mut() {
            let has_messages = delivery.lag > 0 || delivery.is_calling();
            let responds = !delivery.is_failing() && delivery.silence(bus.now) < SILENCE_MAX;
            if has_messages && responds && store::ends_with_nodes(bus, *channel) {
                is_behind = true;
                gathering.extend(delivery.stop_gathering(bus.now).then_some(*webhook));
            }
        }
        for webhook in gathering {
            self.advance(bus, store, webhook, None);
        }
        is_behind
    }

    pub(in crate::broker) fn is_stopping(&self) -> bool {
        !self.stopping.is_empty()
    }

    pub(in crate::broker) fn continue_stopping(&mut self, bus: &mut Bus) {
        for _ in 0..bus.step_size() {
            let Some((webhook, delivery)) = self.stopping.front_mut().and_then(BoxedMap::pop_first) else { return };
            self.stopping.pop_front_if(|rest| rest.is_empty());
            self.cancel(bus, webhook, delivery);
        }
    }

    pub(in crate::broker) fn on_channel_removed(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        channel: ChannelId,
    ) {
        self.stop_channel(bus, store, channel);
    }

    fn stop_channel(&mut self, bus: &mut Bus, store: &mut HistoryStore, channel: ChannelId) {
        if self.queues.remove(&channel) {
            bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks));
        }
        store.release(channel);
        while let Some(webhook) = self.deliveries.range(of_channel(channel)).next().map(|(webhook, _)| *webhook) {
            self.stop(bus, store, webhook);
        }
    }

    /// Runs a webhook's next delivery step. `page` holds the messages after its offset, which are read first if it is `None`.
    fn advance(&mut self, bus: &mut Bus, store: &mut HistoryStore, webhook: WebhookId, page: Option<Box<Page>>) {
        let (channel, id) = webhook;
        let now = bus.now;
        let Some(delivery) = self.deliveries.get_mut(&webhook).filter(|delivery| !delivery.is_calling()) else {
            return;
        };
        let Some(hook) = bus.catalogue.hooks().get(channel, id) else { return };
        if !store.has_lease(bus, channel) {
            // Another node may be the owner by now.
            return bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), Some(now + RECHECK_AFTER));
        }

        let ConsumerOffset { at, next: planned, .. } = delivery.consumer_offset;
        let limit = delivery.lookahead(hook);
        if let Some(page) = &page {
            let done = if at.log_id == page.end.log_id { at } else { page.before };
            let lag = if hook.is_disabled { 0 } else { page.end.offset.saturating_sub(done.offset) };
            set_lag(bus, &mut self.lag, delivery, lag);
        }

        let next = match page {
            Some(page) if hook.is_disabled || delivery.next_try().is_some_and(|time| now < time) => Next::Deliver(page),
            Some(page) => self.read_ahead.on_page(now, webhook, delivery, limit, page),
            None if store.is_pending(channel, id) => return,
            None => self.read_ahead.page(now, webhook, at, limit).map_or(Next::Read(limit), Next::Deliver),
        };
        let mut page = match next {
            Next::Deliver(page) => page,
            Next::Read(limit) => {
                return store.read_next(bus, channel, id, Wanted { limit, ..position_of(Since::Cursor(at)) });
            }
        };
        isolate_end(&mut page);

        let ahead =
            Ahead { resume: page.resume, before: page.before, end: after(page.before, &page.frames), more: page.more };
        let until = match delivery.next_step(now, hook, &ahead) {
            Step::Rest(until) => until,
            Step::ReplicateOffset => {
                if let Some(DeliveryRange { what: Contents::Gap(lost), .. }) =
                    delivery.consumer_offset.next.filter(|next| Some(*next) != planned)
                {
                    bus.metrics().increase(Counter::HookGaps, 1);
                    self.log.record(bus, channel, id, DeliveryEvent::Gap(lost));
                }
                return store.set_offset(
                    bus,
                    channel,
                    id,
                    Offset { consumer_offset: Some(delivery.consumer_offset), wait: None },
                );
            }
            Step::Call(_) if !self.calls.has_room(delivery.is_failing()) => {
                delivery.postpone(now + RECHECK_AFTER);
                Some(now + RECHECK_AFTER)
            }
            Step::Call(range) => {
                let name = delivery.consumer_offset.name(id, &range);
                let Some(request) = build_request(hook, name, &range, &page, bus.millis()) else {
                    delivery.skip();
                    return self.advance(bus, store, webhook, None);
                };
                // The host notices a silent receiver. This timer only covers a host that never reports.
                let until = now + request.duration_max() + RECHECK_AFTER;
                delivery.call = Some(self.calls.start(bus.out, Caller::Webhook(channel, id), request));
                bus.metrics().increase(Counter::HookCalls, 1);
                Some(until)
            }
            Step::Delete | Step::Disable => return,
        };
        bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), until);
    }

    /// An outgoing request has ended.
    pub(in crate::broker) fn on_response(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        control: &mut ControlRequests,
        call: CallId,
        response: Result<UrlResponse, String>,
    ) {
        let (channel, id) = match self.calls.finish(call) {
            Some(Caller::Webhook(channel, id)) => (channel, id),
            Some(Caller::Adapter(tag) | Caller::Configured(tag) | Caller::Task(tag)) => {
                return bus.notify(tag, Notification::UrlResponse(response));
            }
            None => return,
        };
        let (millis, jitter) = (bus.millis(), bus.env.random.bits());
        let result = match response {
            Ok(response) => RequestOutcome::Status(
                response.status,
                response.retry_after.and_then(|text| retry_after(&text, millis)),
            ),
            Err(why) => RequestOutcome::Nothing(why),
        };
        let Some(delivery) = self.deliveries.get_mut(&(channel, id)) else { return };
        delivery.call = None;
        let (has_retry_after, previous) = (matches!(result, RequestOutcome::Status(_, Some(_))), delivery.last.clone());
        let step = delivery.on_response(bus.now, millis, result, jitter);
        if delivery.is_failing() {
            // The retry may be a day later, and reads what the history has then.
            self.read_ahead.remove((channel, id));
        }
        if delivery.last != previous || delivery.is_failing() {
            store.set_status(bus, channel, id, status_of(delivery));
        }
        if delivery.last.error != previous.error {
            let event = delivery.last.error.clone().map_or(DeliveryEvent::Recovered, DeliveryEvent::Failed);
            self.log.record(bus, channel, id, event);
        }
        bus.metrics().increase(Counter::HookFailures, u64::from(delivery.last.error.is_some()));
        let version = bus.catalogue.hooks().get(channel, id).map_or(0, |hook| hook.version);
        if has_retry_after {
            let wait = delivery.next_try().zip(delivery.last.status);
            store.set_offset(bus, channel, id, Offset { consumer_offset: Some(delivery.consumer_offset), wait });
        }
        let change = match step {
            Step::Delete => HookChange::Gone(version),
            Step::Disable => HookChange::Disable(version),
            Step::Rest(_) | Step::ReplicateOffset | Step::Call(_) => {
                return self.advance(bus, store, (channel, id), None);
            }
        };
        bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), None);
        store::propose(bus, control, Proposer::Webhook(channel, id), Command::Hook { channel, id, change }, None);
    }

    /// The cluster has failed to delete or disable a webhook, so it continues.
    pub(in crate::broker) fn retry(&mut self, bus: &mut Bus, channel: ChannelId, id: HookId) {
        if let Some(delivery) = self.deliveries.get_mut(&(channel, id)) {
            delivery.retry_after_failed_removal(bus.now + RECHECK_AFTER);
            bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), Some(bus.now + RECHECK_AFTER));
        }
    }

    pub(in crate::broker) fn on_timer(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        control: &mut ControlRequests,
        webhook: WebhookId,
    ) {
        let Some(delivery) = self.deliveries.get_mut(&webhook) else { return };
        let has_stalled = delivery.timer.take().is_some_and(|due| is_overdue(bus.now, due));
        match delivery.call {
            None => self.advance(bus, store, webhook, None),
            // The timer fired late, so the response may be waiting to be read.
            Some(_) if has_stalled => {
                let (channel, id) = webhook;
                bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), Some(bus.now + RECHECK_AFTER));
            }
            Some(call) => {
                bus.out.emit(Effect::HangUp { call });
                self.on_response(
                    bus,
                    store,
                    control,
                    call,
                    Err(format!("no response within {} s", CALL_TIMEOUT.as_secs())),
                );
            }
        }
    }

    pub(in crate::broker) fn query(&mut self, bus: &mut Bus, tag: Tag, channel: ChannelId) {
        let ticket = bus.next_ticket();
        self.queries.insert(ticket, (tag, channel));
        send_query(bus, channel, ticket);
    }

    pub(in crate::broker) fn cancel_query(&mut self, tag: Tag) {
        self.queries.retain(|_, (asker, _)| *asker != tag);
    }

    /// Handles `LinkMessage::HookStates`.
    pub(in crate::broker) fn on_states(&mut self, bus: &mut Bus, ticket: Ticket, states: Vec<HookState>) {
        if let Some((tag, _)) = self.queries.remove(&ticket) {
            bus.notify(tag, Notification::Webhooks(states));
        }
    }

    /// On the owner: responds to `LinkMessage::QueryHooks`.
    pub(in crate::broker) fn report_states(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        channel: ChannelId,
        to: ShardAddr,
        ticket: Ticket,
    ) {
        if is_queue(bus, channel) {
            bus.emit(BrokerEvent::Queue(channel, QueueEvent::WebhookQuery(to, ticket)));
        } else if has_webhooks(bus, channel) {
            // The offsets then arrive before the extent.
            self.open(bus, store, channel);
            store.query_extent(bus, channel, to, ticket);
        } else {
            bus.send(LinkMessage::HookStates { to, ticket, states: Vec::new() });
        }
    }

    /// The state of the webhooks of a history.
    fn states(&self, bus: &Bus, channel: ChannelId, extent: Extent) -> Vec<HookState> {
        let Extent { first, end, keeps_offsets, mut consumers } = extent;
        let stored = (end.offset + 1).saturating_sub(first);
        let state = |(id, hook): (HookId, &Hook)| {
            let own = self.deliveries.get(&(channel, id));
            let Progress { at, translated, status: Status { last, next_try } } =
                consumers.remove(&id).unwrap_or_else(|| Progress {
                    at: own.map_or(hook.start, |delivery| delivery.consumer_offset.at),
                    translated: None,
                    status: own.map(status_of).unwrap_or_default(),
                });
            let offset = if keeps_offsets || at.log_id == end.log_id { Some(at.offset) } else { translated };
            let lag = offset.map_or(stored, |offset| end.offset.saturating_sub(offset).min(stored));
            let next_ms = next_try.map(|at| u64::try_from(at.since(bus.now).as_millis()).unwrap_or(u64::MAX));
            let reason = last.error.unwrap_or_default();
            HookState { hook: id, at, lag, status: last.status.map(u64::from), reason, next_ms }
        };
        bus.catalogue.hooks().of(channel).map(state).collect()
    }
}
