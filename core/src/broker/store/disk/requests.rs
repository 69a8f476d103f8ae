//! Turns what the router, the readers, the webhooks and the adapters ask for into requests to the leader.

use wrs_storage::protocol::{APPEND_BYTES_MAX, ChannelKey, Input, Kind, Operation, Refusal, Request, Written};

use super::{CHECK_INTERVAL, Completion, Durable, QueryFor, WriteFor, convert, coordinator, messages};
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{SourceId, SourceQuery, SourceRequest, Tag};
use crate::broker::consumers::readers::position_of;
use crate::model::channel::TASKS_SINCE;
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};
use crate::peer_message::{Put, Question, Ticket};

/// A channel that has been deleted gets the key 0, which has no data.
fn sizes_request(bus: &Bus, ticket: u64, channels: &[ChannelId]) -> Request {
    let key = |id| ChannelKey(bus.catalogue.storage_keys().get(id).copied().unwrap_or(0));
    Request::Sizes { ticket, channels: channels.iter().map(key).collect() }
}

impl Durable {
    /// Only the writes of clients can be refused for their number. The others are few, and nobody would repeat them.
    pub(super) fn write(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: WriteFor) {
        if matches!(purpose, WriteFor::Batch(..) | WriteFor::Adapter(_)) && !self.session.has_room_for_write() {
            return self.finish_write(bus, purpose, Err(StorageError::Unavailable));
        }
        self.session.write(bus, channel, operation, purpose);
        if self.session.is_waiting() {
            self.wake_at(bus, bus.now + CHECK_INTERVAL);
        }
    }

    /// For an operation of protocol version 7. The record of the lease key keeps out the older nodes that cannot apply it.
    pub(super) fn write_newer(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: WriteFor) {
        self.session.offer_lease_key(bus);
        self.wake_at(bus, bus.now + CHECK_INTERVAL);
        self.write(bus, channel, operation, purpose);
    }

    /// [`Completion::Sizes`] follows, unless the partition is unavailable.
    pub(in crate::broker) fn query_sizes(&mut self, bus: &mut Bus, description: Ticket, channels: Vec<ChannelId>) {
        let ticket = bus.next_ticket().0;
        let request = sizes_request(bus, ticket, &channels);
        self.try_query(bus, ticket, request, QueryFor::Sizes(description, channels));
    }

    pub(super) fn query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: QueryFor) {
        self.session.query(bus, ticket, request, purpose);
        self.wake_at(bus, bus.now + CHECK_INTERVAL);
    }

    /// Like [`Durable::query`], for a client that can be refused.
    fn try_query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: QueryFor) {
        match self.session.has_room_for_query() {
            true => self.query(bus, ticket, request, purpose),
            false => self.fail_query(bus, ticket, purpose),
        }
    }

    /// Handles `Mail::Put`.
    pub(in crate::broker) fn append(&mut self, bus: &mut Bus, channel: ChannelId, put: &Put) {
        if bus.router.is_shared(channel) {
            return self.append_shared(bus, channel, put);
        }
        let delay_ms = bus.router.outgoing.delay_ms(channel, put.number);
        let is_pending = bus.router.outgoing.get(channel, put.number).is_some();
        if let Some((key, settings)) = convert::channel(bus.catalogue, channel)
            && is_pending
            && self.batches.insert(put.number)
        {
            let append = convert::append(put, settings, bus.millis(), delay_ms);
            let purpose = WriteFor::Batch(channel, put.number);
            if append.messages.iter().map(|message| u64::from(message.size)).sum::<u64>() > APPEND_BYTES_MAX {
                return self.finish_write(bus, purpose, Err(StorageError::TooLargeToReplicate));
            }
            let (groups, quota) = (convert::groups(bus, channel, put), convert::quota(bus, channel));
            if let Some(feeds) = convert::feeds(bus.catalogue, channel) {
                return self.write_newer(bus, key, Operation::AppendForFeeds(append, quota, feeds), purpose);
            }
            match (groups, quota, settings.kind) {
                (Some(groups), ..) => {
                    self.write_newer(bus, key, Operation::AppendGrouped(append, quota, groups), purpose)
                }
                (None, Some(quota), _) => self.write_newer(bus, key, Operation::AppendWithin(append, quota), purpose),
                (None, None, Kind::History { .. }) => self.write(bus, key, Operation::Append(append), purpose),
                // With a lease key, the partition stores tasks so that it finds them by their cursors.
                (None, None, _) => self.write_newer(bus, key, Operation::Append(append), purpose),
            }
        }
    }

    /// Makes a channel refuse messages if it has never had one. [`Completion::Inspected`] follows.
    pub(in crate::broker) fn close_if_empty(&mut self, bus: &mut Bus, inspection: Ticket, channel: ChannelId) {
        let Some((key, _)) = convert::channel(bus.catalogue, channel) else {
            return self.completions.push_back(Completion::Inspected { inspection, channel, is_closed: false });
        };
        self.write_newer(bus, key, Operation::CloseIfEmpty, WriteFor::Inspection(inspection, channel));
    }

    /// Handles `Mail::Read`. An established subscriber is never refused, because nothing would repeat its request.
    pub(in crate::broker) fn read(
        &mut self,
        bus: &mut Bus,
        id: ChannelId,
        question: &Question,
        is_for_subscribers: bool,
    ) {
        if bus.router.is_shared(id) {
            return self.read_shared(bus, id, question, is_for_subscribers);
        }
        let Some((channel, settings)) = convert::channel(bus.catalogue, id) else { return };
        let (ticket, purpose) = (question.ticket.0, QueryFor::Reader(id, channel, Some(question.wanted)));
        let request = match settings.kind {
            Kind::History { .. } => Request::Read { ticket, channel, wanted: convert::wanted(question.wanted) },
            _ if bus.all_support(TASKS_SINCE) => Request::DescribeQueues { ticket, channels: vec![channel] },
            Kind::Queue { .. } | Kind::QueueWithOptions { .. } => Request::Describe { ticket, channel },
        };
        match is_for_subscribers {
            true => self.query(bus, ticket, request, purpose),
            false => self.try_query(bus, ticket, request, purpose),
        }
    }

    /// Stops the channel's live messages, unless a read after `ticket` has asked for them.
    pub(in crate::broker) fn unfollow(&mut self, bus: &mut Bus, id: ChannelId, ticket: u64) {
        match bus.router.durable.get(&id) {
            Some(&key) => self.stop_following(bus, ChannelKey(key), ticket),
            None => self.unfollow_shared(bus, id, ticket),
        }
    }

    fn stop_following(&mut self, bus: &mut Bus, channel: ChannelKey, ticket: u64) {
        if let Some((_, ticket)) = self.following.remove(channel, ticket) {
            self.session.notify(bus, Request::Unfollow { ticket, channel });
        }
    }

    pub(in crate::broker) fn remove_channel(&mut self, bus: &mut Bus, key: u64) {
        self.stop_following(bus, ChannelKey(key), u64::MAX);
        self.on_control_change(bus);
    }

    pub(in crate::broker) fn webhook_request(&mut self, bus: &mut Bus, source: SourceId, request: SourceRequest) {
        let Some((channel, _)) = convert::channel(bus.catalogue, source.channel) else { return };
        let query = match &request {
            SourceRequest::Query(query) => *query,
            SourceRequest::Store { hook, position, .. } => {
                let operation = Operation::SetOffset { consumer: hook.0, offset: position.clone() };
                return self.write(bus, channel, operation, WriteFor::Webhooks(source, request));
            }
        };
        let (ticket, purpose) = (bus.next_ticket().0, QueryFor::Webhooks(source, channel, query));
        let read = |wanted| Request::Read { ticket, channel, wanted: convert::wanted(wanted) };
        match query {
            SourceQuery::Positions => self.query(bus, ticket, Request::ListOffsets { ticket, channel }, purpose),
            SourceQuery::Page { wanted, .. } => self.query(bus, ticket, read(wanted), purpose),
            SourceQuery::Extent { .. } => self.try_query(bus, ticket, read(position_of(Since::Now)), purpose),
        }
    }

    pub(in crate::broker) fn request(&mut self, bus: &mut Bus, tag: Tag, id: ChannelId, request: StorageRequest) {
        *self.requests.entry(tag).or_default() += 1;
        let Some((channel, _)) = convert::channel(bus.catalogue, id) else {
            return self.respond(bus, tag, StorageResponse::Failed(StorageError::Refused(Refusal::Deleted)));
        };
        let ticket = bus.next_ticket().0;
        let request = match request {
            StorageRequest::Write(operation) if operation.needs_lease_key() => {
                if operation.selects_group() {
                    self.session.key_offers().on_group_selected();
                    self.wake_at(bus, bus.now);
                }
                return self.write_newer(bus, channel, operation, WriteFor::Adapter(tag));
            }
            StorageRequest::Write(operation) => return self.write(bus, channel, operation, WriteFor::Adapter(tag)),
            StorageRequest::Configure => {
                return match convert::configuration(bus.catalogue, id) {
                    Some(operation) => self.write_newer(bus, channel, operation, WriteFor::Adapter(tag)),
                    None => self.respond(bus, tag, StorageResponse::Written(Written::Done)),
                };
            }
            StorageRequest::Sizes(channels) => sizes_request(bus, ticket, &channels),
            StorageRequest::Take { limit, lease_ms, waits } => {
                self.takes.insert((tag, ticket));
                self.session.offer_lease_key(bus);
                Request::Take { ticket, channel, limit, lease_ms, waits }
            }
            StorageRequest::ListTasks { list, group: Some(group), after, limit } => {
                Request::ListGroup { ticket, channel, list, group, after, limit }
            }
            StorageRequest::ListTasks { list, group: None, after, limit } => {
                Request::ListTasks { ticket, channel, list, after, limit }
            }
            StorageRequest::DescribeQueue => Request::DescribeQueues { ticket, channels: vec![channel] },
            StorageRequest::GetTask(task) => Request::GetTask { ticket, channel, task },
            StorageRequest::ListDead { after, limit } => Request::ListDead { ticket, channel, after, limit },
        };
        self.try_query(bus, ticket, request, QueryFor::Adapter(tag, channel));
    }

    pub(in crate::broker) fn cancel_takes(&mut self, bus: &mut Bus, tag: Tag) {
        for (_, ticket) in self.takes.range((tag, 0)..=(tag, u64::MAX)).copied().collect::<Vec<_>>() {
            if let Some(purpose) = self.session.cancel_take(bus, ticket) {
                self.fail_query(bus, ticket, purpose);
            }
        }
    }

    pub(in crate::broker) fn end_requests(&mut self, bus: &mut Bus, tag: Tag) {
        if self.requests.remove(&tag).is_some() {
            self.cancel_takes(bus, tag);
        }
    }

    pub(in crate::broker) fn recover(&mut self, bus: &mut Bus, tag: Tag, discards_data: bool) {
        let ticket = messages::shard_ticket(bus.shard(), bus.next_ticket().0);
        self.recoveries.insert(ticket, tag);
        messages::send_input(bus, bus.life(), &Input::Recover { ticket, discards_data });
    }

    pub(in crate::broker) fn remove_replica(bus: &mut Bus, node: u64) {
        coordinator::announce_removal(bus, node);
    }
}
