//! Delivers webhooks from the primary of their channel's history.
//!
//! [`Delivery`] decides what to send and when. Only a primary that serves the history and has a lease delivers, and it stores each
//! offset at the replica before it sends the messages after it. For durable channels, see [`Sources`]. The webhooks of a work
//! queue are workers, so they are left to an adapter on its owner.

pub(in crate::broker) mod log;
pub(in crate::broker) mod source;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;

use super::readers::position_of;
use crate::base::allowance::is_overdue;
use crate::base::cursor::{Cursor, Since};
use crate::base::id::ChannelId;
use crate::broker::bus::calls::{Caller, Calls};
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::interface::{
    BrokerEvent, Notification, QueueEvent, ShardAddr, SourceId, SourceQuery, SourceResponse, Tag,
};
use crate::broker::bus::{Bus, Timer};
use crate::broker::history::page::{after, batches};
use crate::broker::history::stream_end::isolate_end;
use crate::broker::store::memory::{Replication, RetryAfter};
use crate::codec::end::is_end;
use crate::codec::frame;
use crate::effect::Effect;
use crate::model::catalogue::Command;
use crate::peer_message::{HookState, Mail, MarkAt, Page, REASON_BYTES_MAX, Ticket, Wanted};
use crate::telemetry::metrics::{Counter, Gauge};
use crate::webhook::{
    Ahead, Answered, BodyFormat, CALL_TIMEOUT, CallId, Contents, Delivery, Hook, HookChange, HookId, Mark, Parcel,
    Step, UrlAnswer, UrlRequest, put_closed, put_gap, put_messages, retry_after,
};
use log::{DeliveryEvent, WebhookLog};
use source::Sources;

/// The pause before a webhook is checked again that found no free request or no lease, or that the cluster failed to end.
pub(crate) const RECHECK_AFTER: Duration = Duration::from_secs(1);

type WebhookId = (ChannelId, HookId);

/// The webhooks that this shard delivers, and all of its outgoing requests.
#[derive(Debug, Default)]
pub(in crate::broker) struct Webhooks {
    deliveries: BTreeMap<WebhookId, Delivery>,
    /// Deliveries of an earlier epoch, whose timers and requests are still to be cancelled.
    stopping: VecDeque<BTreeMap<WebhookId, Delivery>>,
    /// While the histories with webhooks are being started: the last channel that was visited.
    resuming: Option<Option<ChannelId>>,
    calls: Calls,
    log: WebhookLog,
    sources: Sources,
    /// The work queues whose webhooks an adapter of this shard was told to deliver.
    queues: BTreeSet<ChannelId>,
    /// Adapters' queries for the state of a channel's webhooks.
    queries: BTreeMap<Ticket, (Tag, ChannelId)>,
}

fn of_channel(channel: ChannelId) -> std::ops::RangeInclusive<WebhookId> {
    (channel, HookId(0))..=(channel, HookId(u64::MAX))
}

fn is_queue(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.is(channel, |it| it.queue_features().is_some())
}

fn send_query(bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
    if bus.is_epoch_open() {
        bus.send(Mail::AskHooks { channel, epoch: bus.epoch(), from: bus.addr(), ticket });
    }
}

/// The signed request for some messages or a gap. Returns `None` if the webhook's format has no request for it.
fn build_request(hook: &Hook, name: String, parcel: &Parcel, page: &Page, millis: u64) -> Option<UrlRequest> {
    let raw = match (hook.options.format, parcel.what) {
        (BodyFormat::Json, _) => None,
        (BodyFormat::Raw, Contents::Messages) if !is_end(&page.frames) => Some(frame::annotated(&page.frames).next()?),
        (BodyFormat::Raw, _) => return None,
    };
    let body = match (raw, parcel.what) {
        (Some((_, _, payload)), _) => BytesMut::from(payload),
        (None, Contents::Messages) if is_end(&page.frames) => {
            put_closed(parcel.end, page.runs.first().map_or(0, |end| end.time))
        }
        (None, Contents::Messages) => {
            let batches: Vec<_> = batches(page).map(|batch| (batch.time, batch.frames)).collect();
            put_messages(page.before, &batches, hook.batch.is_some())
        }
        (None, Contents::Gap(lost)) => put_gap(parcel.end, lost, millis),
    };
    let mut request = hook.signed_request(name, body, millis);
    if let Some((annotations, opcode, payload)) = raw {
        request.describe_raw_body(annotations, opcode, payload);
        request.set_header("WRS-Cursor", &parcel.end.to_string());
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

    pub(in crate::broker) fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Starts to serve a history if necessary. Returns whether it is served.
    fn open(&mut self, bus: &mut Bus, replication: &mut Replication, channel: ChannelId) -> bool {
        if is_queue(bus, channel) {
            if bus.config.hooks {
                self.queues.insert(channel);
                bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks));
            }
            return false;
        }
        if bus.router.is_durable(channel) {
            return bus.config.hooks && self.sources.open(bus, channel);
        }
        let is_served = replication.committed(channel).is_some();
        replication.request_queue(bus, channel);
        is_served
    }

    /// An epoch is open: histories with webhooks are started even if no client asks for them, and queries are repeated.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus, replication: &mut Replication) {
        self.resuming = Some(None);
        self.continue_resuming(bus, replication);
        for (ticket, (_, channel)) in &self.queries {
            send_query(bus, *channel, *ticket);
        }
    }

    pub(in crate::broker) fn is_resuming(&self) -> bool {
        self.resuming.is_some()
    }

    pub(in crate::broker) fn continue_resuming(&mut self, bus: &mut Bus, replication: &mut Replication) {
        let Some(mut last) = self.resuming else { return };
        let mut channels = bus.catalogue.hooks().channels(last);
        for channel in channels.by_ref().take(bus.step_size()) {
            if bus.membership().is_owner(channel) {
                self.open(bus, replication, channel);
            }
            last = Some(channel);
        }
        self.resuming = channels.next().map(|_| last);
    }

    /// This shard now serves the channel's history, and its webhooks continue from their offsets.
    pub(in crate::broker) fn on_history_opened(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        channel: ChannelId,
    ) {
        if bus.config.hooks && replication.committed(channel).is_some() {
            for (id, hook) in bus.catalogue.hooks().of(channel) {
                let mut delivery = Delivery::resume(hook, replication.offset(channel, id));
                if let Some(wait) = replication.retry_afters().get(channel, id)
                    && wait.version == hook.version
                    && wait.until > bus.now
                {
                    delivery.resume_wait(wait.until, wait.status);
                }
                self.start(bus, replication, (channel, id), delivery);
            }
        }
    }

    /// A webhook was created, replaced or deleted.
    pub(in crate::broker) fn on_changed(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        channel: ChannelId,
        id: HookId,
    ) {
        if is_queue(bus, channel) {
            if self.queues.contains(&channel) || bus.membership().is_owner(channel) {
                self.open(bus, replication, channel);
            }
            return;
        }
        let Some(hook) = bus.catalogue.hooks().get(channel, id) else {
            self.stop(bus, (channel, id));
            self.sources.remove_position(bus, channel, id);
            if bus.catalogue.hooks().of(channel).next().is_none() {
                self.sources.close(channel);
            }
            return replication.remove_offset(channel, id);
        };
        // After a change, the webhook may fail for another day. The primary and the replica both apply this.
        let forget_failures = |offset| Mark { failing_since: 0, ..offset };
        if let Some(offset) = replication.offset(channel, id) {
            replication.set_offset(channel, id, forget_failures(offset));
        }
        // In the other cases it starts when its history opens.
        if bus.config.hooks && bus.membership().is_owner(channel) && replication.is_current(bus, bus.epoch()) {
            if !self.open(bus, replication, channel) {
                return;
            }
            let old = self.deliveries.get(&(channel, id));
            let offset = old.map(|old| forget_failures(old.mark)).or(replication.offset(channel, id));
            let mut delivery = Delivery::resume(hook, offset);
            // A disabled webhook still shows why its requests failed.
            delivery.last = old.filter(|_| hook.is_disabled).map(|old| old.last.clone()).unwrap_or_default();
            self.start(bus, replication, (channel, id), delivery);
        }
    }

    fn start(&mut self, bus: &mut Bus, replication: &mut Replication, webhook: WebhookId, delivery: Delivery) {
        self.stop(bus, webhook);
        self.deliveries.insert(webhook, delivery);
        bus.metrics().set_gauge(Gauge::Hooks, self.deliveries.len() as u64);
        self.advance(bus, replication, webhook);
    }

    /// Cancels a request in progress. Whoever continues sends it again.
    fn stop(&mut self, bus: &mut Bus, webhook: WebhookId) {
        let Some(delivery) = self.deliveries.remove(&webhook) else { return };
        bus.metrics().set_gauge(Gauge::Hooks, self.deliveries.len() as u64);
        self.cancel(bus, webhook, delivery);
    }

    fn cancel(&mut self, bus: &mut Bus, webhook: WebhookId, mut delivery: Delivery) {
        self.sources.forget(webhook.0, webhook.1);
        bus.set_timer(&mut delivery.timer, Timer::Webhook(webhook.0, webhook.1), None);
        if let Some(call) = delivery.call {
            self.calls.cancel(bus.out, call);
        }
    }

    /// No webhook is called any more. None may start again while [`Webhooks::is_stopping`].
    pub(in crate::broker) fn stop_all(&mut self, bus: &mut Bus) {
        for channel in std::mem::take(&mut self.queues) {
            match bus.membership().is_owner(channel) {
                true => _ = self.queues.insert(channel),
                false => bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks)),
            }
        }
        self.sources.close_all();
        self.resuming = None;
        self.stopping.extend(Some(std::mem::take(&mut self.deliveries)).filter(|all| !all.is_empty()));
        bus.metrics().set_gauge(Gauge::Hooks, 0);
        self.continue_stopping(bus);
    }

    pub(in crate::broker) fn is_stopping(&self) -> bool {
        !self.stopping.is_empty()
    }

    pub(in crate::broker) fn continue_stopping(&mut self, bus: &mut Bus) {
        for _ in 0..bus.step_size() {
            let Some((webhook, delivery)) = self.stopping.front_mut().and_then(BTreeMap::pop_first) else { return };
            self.stopping.pop_front_if(|rest| rest.is_empty());
            self.cancel(bus, webhook, delivery);
        }
    }

    pub(in crate::broker) fn remove_channel(&mut self, bus: &mut Bus, channel: ChannelId) {
        if self.queues.remove(&channel) {
            bus.emit(BrokerEvent::Queue(channel, QueueEvent::Webhooks));
        }
        self.sources.close(channel);
        while let Some(webhook) = self.deliveries.range(of_channel(channel)).next().map(|(webhook, _)| *webhook) {
            self.stop(bus, webhook);
        }
    }

    pub(in crate::broker) fn on_committed(&mut self, bus: &mut Bus, replication: &mut Replication, channel: ChannelId) {
        let committed = replication.committed(channel).unwrap_or(0);
        self.on_new_messages(bus, replication, channel, committed);
    }

    /// The history may have messages up to the offset `committed`.
    pub(in crate::broker) fn on_new_messages(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        channel: ChannelId,
        committed: u64,
    ) {
        let due =
            self.deliveries.range(of_channel(channel)).filter(|(_, delivery)| delivery.is_curious(bus.now, committed));
        for webhook in due.map(|(webhook, _)| *webhook).collect::<Vec<_>>() {
            self.advance(bus, replication, webhook);
        }
    }

    /// Does what comes next for a webhook, until it has to wait.
    fn advance(&mut self, bus: &mut Bus, replication: &mut Replication, webhook: WebhookId) {
        let ((channel, id), now) = (webhook, bus.now);
        let Some(delivery) = self.deliveries.get_mut(&webhook).filter(|delivery| !delivery.is_calling()) else {
            return;
        };
        let Some(hook) = bus.catalogue.hooks().get(channel, id) else { return };
        let until = loop {
            if !bus.router.may_decide(now) && !mutant!(CallsWithoutLease) {
                // Another node may be the primary by now.
                break Some(now + RECHECK_AFTER);
            }
            let wanted = Wanted { limit: delivery.lookahead(hook), ..position_of(Since::Cursor(delivery.mark.at)) };
            let (page, replica) = match (replication.committed(channel), replication.log(channel)) {
                (Some(committed), Some(log)) => {
                    (Some(log.page(Ticket(0), &wanted, committed, now)), replication.replica(bus, channel))
                }
                _ => (self.sources.page(bus, channel, id, wanted), None),
            };
            let Some(mut page) = page else { return };
            isolate_end(&mut page);
            let ahead = Ahead {
                resume: page.resume,
                before: page.before,
                end: after(page.before, &page.frames),
                more: page.more,
            };
            match delivery.next_step(now, hook, &ahead) {
                Step::Rest(until) => break until,
                Step::Mark if self.sources.has(channel) => {
                    return self.sources.store(bus, channel, id, delivery, false);
                }
                Step::Mark => {
                    replication.set_offset(channel, id, delivery.mark);
                    if let Some(to) = replica.filter(|_| !mutant!(CallsUnmarked)) {
                        let mark = MarkAt { hook: id, mark: delivery.mark };
                        return bus.send(Mail::Mark { to, home: bus.addr(), channel, epoch: bus.epoch(), mark });
                    }
                    delivery.marked();
                }
                Step::Call(_) if !self.calls.has_room(delivery.is_failing()) => {
                    delivery.postpone(now + RECHECK_AFTER);
                    break Some(now + RECHECK_AFTER);
                }
                Step::Call(parcel) => {
                    let name = delivery.mark.name(id, &parcel);
                    let Some(request) = build_request(hook, name, &parcel, &page, bus.millis()) else {
                        if let Contents::Gap(lost) = parcel.what {
                            self.log.record(bus, channel, id, DeliveryEvent::Gap(lost));
                        }
                        delivery.skip();
                        continue;
                    };
                    delivery.call = Some(self.calls.start(bus.out, Caller::Webhook(channel, id), request));
                    bus.metrics().increase(Counter::HookCalls, 1);
                    break Some(now + CALL_TIMEOUT + RECHECK_AFTER);
                }
                Step::Delete | Step::Disable => return,
            }
        };
        bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), until);
    }

    /// Handles `Mail::Marked`: the replica has the webhook's offset.
    pub(in crate::broker) fn on_offset_stored(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        webhook: WebhookId,
    ) {
        if let Some(delivery) = self.deliveries.get_mut(&webhook) {
            delivery.marked();
            self.advance(bus, replication, webhook);
        }
    }

    /// The partition has responded to a request about a durable channel.
    pub(in crate::broker) fn on_source_response(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        source: SourceId,
        response: SourceResponse,
    ) {
        let channel = source.channel;
        match response {
            SourceResponse::Extent { to, ticket, first, end } => {
                bus.send(Mail::HookStates { to, ticket, states: self.states(bus, channel, first, end) })
            }
            _ if !self.sources.is_current(source) => {}
            SourceResponse::Positions(positions) => {
                self.sources.on_opened(bus, channel, positions.keys().copied());
                for (id, hook) in bus.catalogue.hooks().of(channel) {
                    let delivery = source::resume(bus, hook, positions.get(&id));
                    self.start(bus, replication, (channel, id), delivery);
                }
            }
            SourceResponse::Page { hook, number, page } => {
                if self.sources.on_response(channel, hook, number, Some(page)) {
                    self.advance(bus, replication, (channel, hook));
                    // A page that was not used would be outdated later.
                    self.sources.drop_page(channel, hook);
                }
            }
            SourceResponse::Stored { hook, number } => {
                if self.sources.on_response(channel, hook, number, None) {
                    self.on_offset_stored(bus, replication, (channel, hook));
                }
            }
        }
    }

    /// An outgoing request has ended.
    pub(in crate::broker) fn on_response(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        control: &mut ControlRequests,
        call: CallId,
        response: Result<UrlAnswer, String>,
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
            Ok(response) => {
                Answered::Status(response.status, response.retry_after.and_then(|text| retry_after(&text, millis)))
            }
            Err(why) => Answered::Nothing(why),
        };
        let Some(delivery) = self.deliveries.get_mut(&(channel, id)) else { return };
        delivery.call = None;
        let (has_retry_after, previous_error) =
            (matches!(result, Answered::Status(_, Some(_))), delivery.last.error.clone());
        let step = delivery.answered(bus.now, millis, result, jitter);
        if delivery.last.error != previous_error {
            let event = delivery.last.error.clone().map_or(DeliveryEvent::Recovered, DeliveryEvent::Failed);
            self.log.record(bus, channel, id, event);
        }
        bus.metrics().increase(Counter::HookFailures, u64::from(delivery.last.error.is_some()));
        let version = bus.catalogue.hooks().get(channel, id).map_or(0, |hook| hook.version);
        if has_retry_after && self.sources.has(channel) {
            self.sources.store(bus, channel, id, delivery, true);
        } else if let (true, Some(until), Some(status)) = (has_retry_after, delivery.next_try(), delivery.last.status) {
            let replica = replication.replica(bus, channel);
            replication.retry_afters().set(bus, replica, channel, id, RetryAfter { version, until, status });
        }
        let change = match step {
            Step::Delete => HookChange::Gone(version),
            Step::Disable => HookChange::Disable(version),
            Step::Rest(_) | Step::Mark | Step::Call(_) => return self.advance(bus, replication, (channel, id)),
        };
        bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), None);
        control.propose(bus, Proposer::Webhook(channel, id), Command::Hook { channel, id, change }, None);
    }

    /// The cluster has failed to delete or disable a webhook, so it continues.
    pub(in crate::broker) fn retry(&mut self, bus: &mut Bus, channel: ChannelId, id: HookId) {
        if let Some(delivery) = self.deliveries.get_mut(&(channel, id)) {
            delivery.goes_on(bus.now + RECHECK_AFTER);
            bus.set_timer(&mut delivery.timer, Timer::Webhook(channel, id), Some(bus.now + RECHECK_AFTER));
        }
    }

    pub(in crate::broker) fn on_timer(
        &mut self,
        bus: &mut Bus,
        replication: &mut Replication,
        control: &mut ControlRequests,
        webhook: WebhookId,
    ) {
        let Some(delivery) = self.deliveries.get_mut(&webhook) else { return };
        let has_stalled = delivery.timer.take().is_some_and(|due| is_overdue(bus.now, due));
        match delivery.call {
            None => self.advance(bus, replication, webhook),
            // The response may be waiting to be read.
            Some(_) if has_stalled => {
                bus.set_timer(&mut delivery.timer, Timer::Webhook(webhook.0, webhook.1), Some(bus.now + RECHECK_AFTER));
            }
            Some(call) => {
                bus.out.emit(Effect::HangUp { call });
                self.on_response(
                    bus,
                    replication,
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

    /// Handles `Mail::HookStates`.
    pub(in crate::broker) fn on_states(&mut self, bus: &mut Bus, ticket: Ticket, states: Vec<HookState>) {
        if let Some((tag, _)) = self.queries.remove(&ticket) {
            bus.notify(tag, Notification::Webhooks(states));
        }
    }

    /// At the primary: responds to `Mail::AskHooks`.
    pub(in crate::broker) fn report_states(
        &self,
        bus: &mut Bus,
        replication: &Replication,
        channel: ChannelId,
        to: ShardAddr,
        ticket: Ticket,
    ) {
        if is_queue(bus, channel) {
            return bus.emit(BrokerEvent::Queue(channel, QueueEvent::WebhookQuery(to, ticket)));
        }
        if self.sources.query_extent(bus, channel, SourceQuery::Extent { to, ticket }) {
            return;
        }
        let committed = replication.committed(channel).unwrap_or(0);
        let states = replication.log(channel).map(|log| self.states(bus, channel, log.first(), log.at(committed)));
        bus.send(Mail::HookStates { to, ticket, states: states.unwrap_or_default() });
    }

    /// The state of the webhooks of a history that has the messages from the offset `first` to `end`.
    fn states(&self, bus: &Bus, channel: ChannelId, first: u64, end: Cursor) -> Vec<HookState> {
        let stored = (end.offset + 1).saturating_sub(first);
        let state = |(id, hook): (HookId, &Hook)| {
            let delivery = self.deliveries.get(&(channel, id));
            let at = delivery.map_or(hook.start, |delivery| delivery.mark.at);
            let lag = if at.edition == end.edition { end.offset.saturating_sub(at.offset).min(stored) } else { stored };
            let last = delivery.map(|delivery| delivery.last.clone()).unwrap_or_default();
            let mut reason = last.error.unwrap_or_default();
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            let next = delivery.and_then(Delivery::next_try);
            let next_ms = next.map(|at| u64::try_from(at.since(bus.now).as_millis()).unwrap_or(u64::MAX));
            HookState { hook: id, at, lag, status: last.status.map(u64::from), reason, next_ms }
        };
        bus.catalogue.hooks().of(channel).map(state).collect()
    }
}
