//! Turns the storage leader's responses about durable channels into `StoreEvent`s, and into notifications for the clients of work queues.
//! Each pending request has a `purpose` (a `Write` or a `Query`), which says who gets its result.

use wrs_storage::protocol::{
    ChannelKey, Leadership, Operation, Page as StoredPage, QueueStats, Refusal, Request, Response, Resume, Task,
    Written,
};

use super::wildcards::FollowsAll;
use super::{Disk, Query, Write, key_of, markers};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::history::event::{ConsumerEvent, Extent, MarkerResult, StoreEvent, WatchEvent};
use crate::broker::history::latest;
use crate::broker::store::{convert, finish_append_or_repeat};
use crate::model::feed::FeedKey;
use crate::model::storage::{StorageError, StorageResponse};
use crate::model::task_options::Repeat;
use crate::peer_message::{Page, Ticket};
use crate::telemetry::metrics::{Counter, Limit};

/// Whether a queue must not expire although no client uses it. Unlike other workers, a webhook makes no requests while it waits.
fn must_not_expire(bus: &Bus, queue: ChannelId, stats: &QueueStats) -> bool {
    let has_backlog = stats.counts.ready + stats.counts.delayed + stats.counts.leased > 0;
    stats.activity.is_some_and(|activity| activity.is_paused || activity.paused_groups > 0)
        || has_backlog && bus.catalogue.hooks().of(queue).any(|(_, webhook)| !webhook.is_disabled)
}

impl Disk {
    pub(super) fn respond(&mut self, bus: &mut Bus, tag: Tag, response: StorageResponse) {
        let Some(pending) = self.requests.get_mut(&tag) else { return };
        *pending -= 1;
        if *pending == 0 {
            self.requests.remove(&tag);
        }
        bus.notify(tag, Notification::Storage(response));
    }

    pub(super) fn finish_write(&mut self, bus: &mut Bus, purpose: Write, result: Result<Written, StorageError>) {
        match purpose {
            Write::Append(batch) => {
                if result == Err(StorageError::Refused(Refusal::GroupFull)) {
                    bus.limit_reached(Limit::NamespaceStorage);
                }
                // The store has closed an empty channel, whose deletion is still to come. A retry will get the next channel of its name.
                let is_replaced = |error| {
                    error == StorageError::Refused(Refusal::Deleted)
                        && bus.catalogue.is(batch.channel, |channel| channel.is_created_on_use())
                };
                let result = result.map_err(|error| if is_replaced(error) { StorageError::Unavailable } else { error });
                let repeat = if let Ok(Written::Repeated(_, stored)) = result { Some(Repeat { stored }) } else { None };
                let result = result.and_then(|written| match written {
                    Written::Appended(end) | Written::Recorded(end, _) | Written::Repeated(end, _) => {
                        Ok(convert::cursor(end))
                    }
                    Written::Count(_)
                    | Written::Cancelled(..)
                    | Written::Offered(_)
                    | Written::Overdue(_)
                    | Written::OfferAgain
                    | Written::Outdated
                    | Written::TakenOver
                    | Written::Done => Err(StorageError::Unavailable),
                });
                finish_append_or_repeat(bus, batch, result, repeat);
            }
            Write::Client(tag) => {
                self.respond(bus, tag, result.map_or_else(StorageResponse::Failed, StorageResponse::Written))
            }
            Write::Delete(key) => {
                self.coordinator.tombstones().on_deleted(key, result != Err(StorageError::Unavailable));
                self.on_control_change(bus);
            }
            Write::Configure(channel) => {
                self.settings_sync.on_written(channel, result != Err(StorageError::Unavailable))
            }
            Write::Close(ticket, channel) => bus.report_store(StoreEvent::Closed(ticket, channel, result.is_ok())),
            Write::Import(channel, key) => bus.report_store(StoreEvent::Copied(channel, key.0, result.err())),
            Write::Marker(feed) => bus
                .report_store(StoreEvent::Marker(feed, result.map_or(MarkerResult::Failed, |_| MarkerResult::Written))),
            Write::Confirm(feed) => self.on_confirmed(bus, feed, result != Err(StorageError::Unavailable)),
            Write::Offset(channel, consumer, ticket, _) if result.is_ok() => {
                bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::OffsetStored(consumer, ticket)))
            }
            // An offset is refused only if its channel is deleted.
            Write::Offset(..) | Write::Release | Write::Erasure => {}
        }
    }

    pub(super) fn fail_query(&mut self, bus: &mut Bus, ticket: u64, purpose: Query) {
        match purpose {
            // Its reader repeats it, or has ended with the channel.
            Query::Page(read, ..) if read.persists => {}
            Query::Page(read, ..) => bus.report_store(StoreEvent::ReadFailed(read.ticket, StorageError::Unavailable)),
            Query::Client(tag, _) => {
                self.takes.remove(&(tag, ticket));
                self.respond(bus, tag, StorageResponse::Failed(StorageError::Unavailable));
            }
            Query::Awaited(channel, asked) => bus.report_store(StoreEvent::Awaited(channel, asked, true)),
            // Nobody is notified: the channel's webhooks have stopped here, or the client's request times out. `Backlog` and `Watch` never
            // fail.
            Query::Offsets(_)
            | Query::NextPage(..)
            | Query::Extent(..)
            | Query::Sizes(..)
            | Query::Backlog(_)
            | Query::Watch => {}
            Query::Latest(step, channel) => {
                bus.report_store(StoreEvent::Watch(WatchEvent::latest(step, Vec::new(), vec![channel])))
            }
            Query::Markers(feed) => bus.report_store(StoreEvent::Marker(feed, MarkerResult::Failed)),
            Query::QueueScan(_) => self.queue_scan.on_failed(),
            Query::Tombstone(key) => self.on_tombstone_checked(bus, key, true),
        }
    }

    pub(super) fn on_response(&mut self, bus: &mut Bus, leadership: Leadership, response: Response) {
        if self.session.leader() != Some(leadership) {
            return;
        }
        self.session.give_credit(bus, &response);
        let response = response.normalize();
        match response {
            Response::Written { number, result } => {
                if let Ok(Written::Recorded(_, feeds)) = result {
                    self.report_records(bus, number, feeds);
                }
                if let Ok(Written::Count(tasks) | Written::Cancelled(tasks, _)) = result {
                    self.count_deleted_tasks(bus, number, tasks);
                }
                if let Some(purpose) = self.session.finish_write(bus, number) {
                    self.finish_write(bus, purpose, result.map_err(StorageError::Refused));
                }
            }
            Response::Live { channel: key, before, batch } => {
                if let Some((channel, _)) = self.following.get(key) {
                    bus.report_store(StoreEvent::Live(channel, convert::batch(before, batch)));
                }
            }
            Response::Behind { channel } => {
                if let Some((channel, _)) = self.following.remove(channel, u64::MAX) {
                    bus.report_store(StoreEvent::Interrupted(channel));
                }
            }
            Response::Appended { channel: key, before, batch } => {
                if let Some(channel) = bus.catalogue.durable_names().find(key.0) {
                    let event = WatchEvent::Appended(latest::HistoryRef::Id(channel), convert::batch(before, batch));
                    bus.report_store(StoreEvent::Watch(event));
                }
            }
            Response::BehindAll => self.interrupt_following_all(bus),
            Response::FollowsAll { ticket }
            | Response::Page { ticket, .. }
            | Response::Described { ticket, .. }
            | Response::Tasks { ticket, .. }
            | Response::GroupedTasks { ticket, .. }
            | Response::DetailedTasks { ticket, .. }
            | Response::Acked { ticket, .. }
            | Response::ListedWithFailures { ticket, .. }
            | Response::QueuesWithActivity { ticket, .. }
            | Response::ListedWithExecutions { ticket, .. }
            | Response::QueuesWithStalls { ticket, .. }
            | Response::QueuesWithFailures { ticket, .. }
            | Response::QueuesWithPauses { ticket, .. }
            | Response::QueuesAsOf { ticket, .. }
            | Response::TasksWithPriorities { ticket, .. }
            | Response::ListedWithPlacements { ticket, .. }
            | Response::Groups { ticket, .. }
            | Response::Schedules { ticket, .. }
            | Response::LastRuns { ticket, .. }
            | Response::LastRunStates { ticket, .. }
            | Response::Listed { ticket, .. }
            | Response::QueuesDescribed { ticket, .. }
            | Response::Unreported { ticket, .. }
            | Response::Sizes { ticket, .. }
            | Response::Waiting { ticket, .. }
            | Response::IsAwaited { ticket, .. }
            | Response::Offsets { ticket, .. } => {
                if let Some(purpose) = self.session.finish_query(ticket) {
                    self.finish_query(bus, ticket, purpose, response);
                }
            }
            Response::Retired => {}
        }
    }

    /// Counts the tasks that a write has affected, if it deletes them.
    fn count_deleted_tasks(&self, bus: &mut Bus, number: u64, tasks: u64) {
        let counter = match self.session.operation(number) {
            Some(operation) if operation.discards() => Counter::TasksDiscarded,
            Some(Operation::Cancel(_) | Operation::CancelAll { .. }) => Counter::TasksCancelled,
            _ => return,
        };
        bus.metrics().increase(counter, tasks);
    }

    /// Reports the copies that feeds have stored together with a write. `feeds` has a bit for each target feed that has done so.
    fn report_records(&self, bus: &mut Bus, number: u64, feeds: u64) {
        // The response may be a duplicate.
        let Some(append) = self.session.operation(number).and_then(Operation::append) else { return };
        for (target, bit) in append.options().records.iter().flat_map(|records| &records.targets).zip(0..u64::BITS) {
            if feeds >> bit & 1 == 1 {
                bus.report_store(StoreEvent::Recorded(FeedKey(target.feed.0), append.messages.len() as u64));
            }
        }
    }

    fn accept_page(
        &mut self,
        bus: &Bus,
        channel: ChannelId,
        key: ChannelKey,
        ticket: u64,
        page: StoredPage,
    ) -> Box<Page> {
        if page.follows && key_of(bus, channel) == key {
            self.following.add(key, channel, ticket);
        }
        Box::new(convert::page(Ticket(ticket), page, bus.now))
    }

    /// Ends the leases of tasks whose worker has gone while it waited for them.
    fn release_if_gone(&mut self, bus: &mut Bus, tag: Tag, key: ChannelKey, tasks: &[Task]) {
        if !self.requests.contains_key(&tag) && !tasks.is_empty() {
            let leases = tasks.iter().map(|task| task.lease).collect();
            self.write(bus, key, Operation::Disconnect(leases), Write::Release);
        }
    }

    fn finish_query(&mut self, bus: &mut Bus, ticket: u64, purpose: Query, response: Response) {
        let event = match (purpose, response) {
            (Query::Page(read, key, is_adapted), Response::Page { page, .. }) => {
                let adapted = convert::adapt_to_end(read.wanted, &page).filter(|_| !is_adapted);
                let page = self.accept_page(bus, read.channel, key, ticket, page);
                if let Some(wanted) = adapted.map(convert::wanted) {
                    let request = Request::Read { ticket, channel: key, wanted };
                    return self.query(bus, ticket, request, Query::Page(read, key, true));
                }
                StoreEvent::Page(read.channel, page, None)
            }
            (Query::Page(read, ..), Response::QueuesDescribed { queues, .. }) => match queues.first() {
                Some(&(end, stats)) => {
                    StoreEvent::Page(read.channel, Box::new(convert::empty_page(read.ticket, end)), Some(stats))
                }
                None => StoreEvent::ReadFailed(read.ticket, StorageError::Unavailable),
            },
            (Query::QueueScan(channels), response) => return self.queue_scan.on_response(bus, channels, response),
            (Query::Client(tag, _), Response::QueuesDescribed { queues, .. }) => {
                let response = queues.first().map(|(_, stats)| StorageResponse::Queue(*stats));
                return self.respond(bus, tag, response.unwrap_or(StorageResponse::Failed(StorageError::Unavailable)));
            }
            (Query::Client(tag, _), Response::Listed { tasks, next, .. }) => {
                return self.respond(bus, tag, StorageResponse::Listed { tasks, next });
            }
            (Query::Client(tag, _), Response::Groups { list, .. }) => {
                return self.respond(bus, tag, StorageResponse::Groups(list));
            }
            (Query::Offsets(channel), Response::Offsets { offsets, .. }) => {
                return self.on_offsets(bus, channel, Ticket(ticket), offsets);
            }
            (Query::NextPage(channel, key, consumer, Some(wanted)), Response::Page { page, .. })
                if page.resume == Resume::Gap(None) =>
            {
                let request = Request::ReadEarlierLog { ticket, channel: key, wanted };
                return self.query(bus, ticket, request, Query::NextPage(channel, key, consumer, None));
            }
            (Query::NextPage(channel, key, consumer, _), Response::Page { page, .. }) => {
                let page = self.accept_page(bus, channel, key, ticket, page);
                StoreEvent::Consumer(channel, ConsumerEvent::Page(consumer, page))
            }
            (Query::Extent(channel, to, ticket), Response::Page { page, .. }) => {
                let extent = Extent { keeps_offsets: true, ..Extent::new((page.first, convert::cursor(page.end))) };
                StoreEvent::Consumer(channel, ConsumerEvent::Extent(to, ticket, Some(extent)))
            }
            (Query::Client(tag, key), Response::Tasks { tasks, .. }) => {
                self.takes.remove(&(tag, ticket));
                self.release_if_gone(bus, tag, key, &tasks);
                return self.respond(bus, tag, StorageResponse::Tasks(tasks));
            }
            (Query::Client(tag, key), Response::Acked { acks, tasks, .. }) => {
                let tasks = Task::with_groups(tasks);
                self.release_if_gone(bus, tag, key, &tasks);
                return self.respond(bus, tag, StorageResponse::Acked { acks, tasks });
            }
            (Query::Client(tag, _), Response::LastRunStates { runs, .. }) => {
                return self.respond(bus, tag, StorageResponse::LastRuns(runs));
            }
            (Query::Client(tag, _), Response::Schedules { schedules, next, .. }) => {
                return self.respond(bus, tag, StorageResponse::Schedules { schedules, next });
            }
            (Query::Client(tag, _), Response::Sizes { sizes, .. }) => {
                return self.respond(bus, tag, StorageResponse::Sizes(sizes));
            }
            (Query::Sizes(description, channels), Response::Sizes { sizes, .. }) => {
                StoreEvent::Sizes(description, channels.into_iter().zip(sizes).collect())
            }
            (Query::Markers(feed), Response::Offsets { offsets, .. }) => {
                StoreEvent::Marker(feed, markers::listed(offsets))
            }
            (Query::Backlog(feed), Response::Waiting { sources, lag, .. }) => {
                return self.on_backlog(bus, feed, sources, lag);
            }
            (Query::Awaited(channel, asked), Response::IsAwaited { is_awaited, .. }) => {
                StoreEvent::Awaited(channel, asked, is_awaited)
            }
            (Query::Awaited(queue, asked), Response::QueuesDescribed { queues, .. }) => StoreEvent::Awaited(
                queue,
                asked,
                queues.first().is_none_or(|(_, stats)| must_not_expire(bus, queue, stats)),
            ),
            (Query::Tombstone(key), Response::IsAwaited { is_awaited, .. }) => {
                return self.on_tombstone_checked(bus, key, is_awaited);
            }
            (Query::Watch, Response::FollowsAll { .. }) => {
                self.follows_all = FollowsAll::Yes;
                StoreEvent::Watch(WatchEvent::Watching)
            }
            (Query::Latest(step, channel), Response::Page { page, .. }) => {
                let value = latest::of_page(channel, convert::page(Ticket(ticket), page, bus.now));
                StoreEvent::Watch(WatchEvent::latest(step, Vec::from_iter(value), Vec::new()))
            }
            (purpose, response) => return debug_assert!(false, "{response:?} is not a response to {purpose:?}"),
        };
        bus.report_store(event);
    }
}
