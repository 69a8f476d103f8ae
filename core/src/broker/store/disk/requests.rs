//! Turns appends, reads and work queue calls on durable channels into requests to the storage leader. A *write* changes stored data, and a
//! *query* is any other request. Each has a `purpose`, which says what to do with its response.

use wrs_storage::protocol::{
    APPEND_BYTES_MAX, AppendOptions, CancelKey, Cancelled, ChannelKey, Import, Input, Kind, Nack, Operation, Refusal,
    Request, Wait, Written,
};

use super::{CHECK_INTERVAL, Disk, Query, Write, coordinator, key_of, messages, operations, records, task_options};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Tag;
use crate::broker::history::request::{BatchTasks, Read};
use crate::broker::history::{Batch, NumberedBatch};
use crate::broker::store::convert;
use crate::codec::batch_keys::BatchKeys;
use crate::model::storage::{ScheduleRequest, StorageError, StorageRequest, StorageResponse};
use crate::peer_message::Ticket;

fn sizes_request(bus: &Bus, ticket: u64, channels: &[ChannelId]) -> Request {
    Request::Sizes { ticket, channels: channels.iter().map(|channel| key_of(bus, *channel)).collect() }
}

impl Disk {
    /// Queues a write. If too many are pending, a client's write is refused. Internal writes never are: they are few, and nothing would
    /// retry them.
    pub(super) fn write(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: Write) {
        if matches!(purpose, Write::Append(_) | Write::Client(_)) && !self.session.has_room_for_write() {
            return self.finish_write(bus, purpose, Err(StorageError::Unavailable));
        }
        self.session.write(bus, channel, operation, purpose);
        if self.session.is_waiting() {
            self.wake_at(bus, bus.now + CHECK_INTERVAL);
        }
    }

    /// `StoreEvent::Sizes` follows, unless the partition is unavailable.
    pub(in crate::broker::store) fn query_sizes(
        &mut self,
        bus: &mut Bus,
        description: Ticket,
        channels: Vec<ChannelId>,
    ) {
        let ticket = bus.next_ticket().0;
        let request = sizes_request(bus, ticket, &channels);
        self.try_query(bus, ticket, request, Query::Sizes(description, channels));
    }

    pub(super) fn query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: Query) {
        self.session.query(bus, ticket, request, purpose);
        self.wake_at(bus, bus.now + CHECK_INTERVAL);
    }

    /// Like [`Disk::query`], but fails the query if too many are pending.
    pub(super) fn try_query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: Query) {
        match self.session.has_room_for_query() {
            true => self.query(bus, ticket, request, purpose),
            false => self.fail_query(bus, ticket, purpose),
        }
    }

    pub(in crate::broker::store) fn append(&mut self, bus: &mut Bus, pending: NumberedBatch, tasks: BatchTasks) {
        let NumberedBatch { channel, ref batch, .. } = pending;
        let Some((key, settings)) = operations::channel(bus, channel) else {
            return self.finish_write(bus, Write::Append(pending), Err(StorageError::Refused(Refusal::Deleted)));
        };
        let (keys, frames) = BatchKeys::split(&batch.frames);
        let delay_ms = match tasks.each().next().map_or(Wait::NONE, |first| first.wait) {
            Wait::For(delay_ms) => delay_ms,
            // It only tells the leader whether to expect a ready task.
            Wait::Until(time) => time.saturating_sub(bus.millis()),
        };
        let mut append = operations::append(batch, frames, settings, bus.millis(), delay_ms);
        append.quota = operations::append_quota(bus, channel, frames);
        let has_waits = tasks.options.iter().flatten().any(|task| task.wait != Wait::NONE);
        let with_keys = |options| AppendOptions { keys: keys.digests().collect(), strict: keys.strict(), ..options };
        if settings.is_queue() {
            let options = task_options::convert(bus, channel, &append, frames, &tasks);
            append.set_options(with_keys(options));
            operations::attach_traces(&mut append, &tasks);
            if task_options::depends_on_format_8(&append) {
                self.session.use_format(bus, 8);
            }
        } else if let Some(feeds) = operations::feeds(bus.catalogue, channel) {
            let records = records::prepare(bus, &append, &feeds);
            append.set_options(with_keys(AppendOptions { feeds: Some(feeds), records, ..AppendOptions::NONE }));
        } else if !keys.is_empty() {
            append.set_options(with_keys(AppendOptions::NONE));
        }
        if append.messages.iter().map(|message| u64::from(message.size)).sum::<u64>() > APPEND_BYTES_MAX {
            return self.finish_write(bus, Write::Append(pending), Err(StorageError::TooLargeToReplicate));
        }

        let mut feeds = append.options().records.iter().flat_map(|records| &records.targets);
        if settings.is_queue() || feeds.any(|feed| feed.settings.keeps_records()) {
            self.session.report_clock(bus);
        }
        if settings.is_queue() && has_waits {
            self.session.use_format(bus, 7);
        }
        self.write(bus, key, Operation::Append(append), Write::Append(pending));
    }

    pub(in crate::broker::store) fn import(&mut self, bus: &mut Bus, id: ChannelId, key: ChannelKey, import: Import) {
        self.write(bus, key, Operation::Import(Box::new(import)), Write::Import(id, key));
    }

    pub(in crate::broker::store) fn query_must_not_expire(&mut self, bus: &mut Bus, queue: ChannelId) {
        let ticket = bus.next_ticket().0;
        let request = Request::DescribeQueues { ticket, channels: vec![key_of(bus, queue)] };
        self.query(bus, ticket, request, Query::Awaited(queue, bus.now));
    }

    /// Makes a channel refuse messages if it has never had one.
    pub(in crate::broker::store) fn close_if_empty(&mut self, bus: &mut Bus, ticket: Ticket, channel: ChannelId) {
        self.write(bus, key_of(bus, channel), Operation::CloseIfEmpty, Write::Close(ticket, channel));
    }

    /// A read with `persists` is never refused, because nothing would repeat it.
    pub(in crate::broker::store) fn read(&mut self, bus: &mut Bus, read: Read) {
        let Some((channel, settings)) = operations::channel(bus, read.channel) else {
            return debug_assert!(false, "a channel is read from the disk, but is not durable");
        };
        let (ticket, purpose) = (read.ticket.0, Query::Page(read, channel, false));
        if settings.is_queue() {
            self.session.report_clock(bus);
        }
        let request = match settings.kind {
            Kind::History { .. } => Request::Read { ticket, channel, wanted: convert::wanted(read.wanted) },
            _ => Request::DescribeQueues { ticket, channels: vec![channel] },
        };
        match read.persists {
            true => self.query(bus, ticket, request, purpose),
            false => self.try_query(bus, ticket, request, purpose),
        }
    }

    /// Stops the channel's live messages, unless a read after `ticket` has asked for them.
    pub(in crate::broker::store) fn unfollow(&mut self, bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
        self.stop_following(bus, key_of(bus, channel), ticket.0);
    }

    pub(super) fn stop_following(&mut self, bus: &mut Bus, channel: ChannelKey, ticket: u64) {
        if let Some((_, ticket)) = self.following.remove(channel, ticket) {
            self.session.notify(bus, Request::Unfollow { ticket, channel });
        }
    }

    pub(in crate::broker) fn request(&mut self, bus: &mut Bus, tag: Tag, id: ChannelId, request: StorageRequest) {
        *self.requests.entry(tag).or_default() += 1;
        let Some((channel, settings)) = operations::channel(bus, id) else {
            return self.respond(bus, tag, StorageResponse::Failed(StorageError::Refused(Refusal::Deleted)));
        };
        let ticket = bus.next_ticket().0;
        if settings.is_queue() {
            self.session.report_clock(bus);
        }
        let request = match request {
            StorageRequest::Write(operation) => {
                match operation {
                    Operation::Release { wait, .. } if wait != Wait::NONE => self.session.use_format(bus, 7),
                    Operation::Nack(Nack { wait: Some(Wait::For(1..)), .. }) => self.session.use_format(bus, 7),
                    // The census finds a group's tasks without reading the others.
                    Operation::CancelAll { .. } | Operation::Retry { .. } if operation.group().is_some() => {
                        self.session.use_format(bus, 8)
                    }
                    _ => {}
                }
                return self.write(bus, channel, operations::complete(bus, id, operation), Write::Client(tag));
            }
            StorageRequest::CancelOnce { group, key, progress } => {
                let key = Some(Box::new(CancelKey { digest: key, settings }));
                let operation = Operation::CancelAll { tasks: Cancelled::Waiting(group, key), as_of: None, progress };
                return self.write(bus, channel, operation, Write::Client(tag));
            }
            StorageRequest::Pause { group, duration_ms } => {
                if duration_ms.is_some() {
                    self.session.use_format(bus, 7);
                }
                let operation = Operation::Pause { settings, group, duration_ms, time: bus.millis() };
                return self.write(bus, channel, operation, Write::Client(tag));
            }
            StorageRequest::Offer { offer, time, revision, group, frame } => {
                let batch = Batch { from: bus.client(tag.key), key: None, frames: frame };
                let operation = operations::offer(bus, id, settings, (offer, time, revision), group, &batch);
                return self.write(bus, channel, operation, Write::Client(tag));
            }
            StorageRequest::Configure => {
                return match operations::configuration(bus, id) {
                    Some(operation) => self.write(bus, channel, operation, Write::Client(tag)),
                    None => self.respond(bus, tag, StorageResponse::Written(Written::Done)),
                };
            }
            StorageRequest::Sizes(channels) => sizes_request(bus, ticket, &channels),
            StorageRequest::Take { limit, lease_ms, waits, acks, details } => {
                if acks.is_none() {
                    self.takes.insert((tag, ticket));
                }
                Request::Take { ticket, channel, limit, lease_ms, waits, acks, details }
            }
            StorageRequest::ListTasks { list, group, after, limit } => {
                Request::ListTasks { ticket, channel, list, group, after, limit }
            }
            StorageRequest::Groups(query) => {
                self.session.use_format(bus, 8);
                Request::Groups { ticket, channel, query }
            }
            StorageRequest::DescribeQueue => Request::DescribeQueues { ticket, channels: vec![channel] },
            StorageRequest::GetTask { task, finds_record } => Request::GetTask { ticket, channel, task, finds_record },
        };
        self.try_query(bus, ticket, request, Query::Client(tag, channel));
    }

    pub(in crate::broker) fn schedule_request(&mut self, bus: &mut Bus, tag: Tag, request: ScheduleRequest) {
        *self.requests.entry(tag).or_default() += 1;
        let ticket = bus.next_ticket().0;
        let request = match request {
            ScheduleRequest::LastRuns(schedules) => {
                let schedules = schedules.into_iter().map(|(queue, group)| (key_of(bus, queue), group)).collect();
                Request::LastRuns { ticket, schedules }
            }
            ScheduleRequest::Query(query) => Request::Schedules { ticket, query },
            ScheduleRequest::Put(queue, definition) => {
                // The schedule starts at the time of the wall clock, which must be current.
                self.session.use_format(bus, 7);
                self.session.report_clock(bus);
                let operation = operations::put_schedule(bus, queue, definition);
                return self.write(bus, ChannelKey(0), operation, Write::Client(tag));
            }
            ScheduleRequest::Change(change) => {
                return self.write(bus, ChannelKey(0), Operation::Schedule(Box::new(change)), Write::Client(tag));
            }
        };
        self.try_query(bus, ticket, request, Query::Client(tag, ChannelKey(0)));
    }

    pub(in crate::broker) fn cancel_takes(&mut self, bus: &mut Bus, tag: Tag) {
        for (_, ticket) in self.takes.range((tag, 0)..=(tag, u64::MAX)) {
            self.session.cancel_take(bus, *ticket);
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
        messages::send_input(bus, bus.node_session(), Input::Recover { ticket, discards_data });
    }

    pub(in crate::broker) fn remove_replica(&self, bus: &mut Bus, node: u64) {
        coordinator::announce_removal(bus, node);
    }
}
