//! Passes the leader's responses on to whoever has asked.

use std::time::Duration;

use wrs_storage::protocol::{
    ChannelKey, Leadership, Operation, Page as StoredPage, QueueStats, Refusal, Request, Response, Written,
};

use super::wildcards::{FollowsAll, ForWildcards};
use super::{Completion, Durable, QueryFor, WriteFor, convert};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, SourceQuery, SourceRequest, SourceResponse, Tag};
use crate::broker::history::latest;
use crate::broker::history::stream_end::wanted_when_closed;
use crate::model::storage::{StorageError, StorageResponse};
use crate::peer_message::{Live, Page, Ticket, Wanted};
use crate::telemetry::metrics::Limit;
use crate::webhook::HookId;

/// What a reader needs instead of this page, if its stream is closed and the page does not show that properly.
pub(super) fn adapt_to_end(wanted: Wanted, page: &StoredPage) -> Option<Wanted> {
    // A reader that asks by age starts after the end if that is older.
    let age = if page.before == page.end { Duration::MAX } else { Duration::ZERO };
    page.is_closed
        .then(|| wanted_when_closed(wanted, convert::cursor(page.end), age))
        .filter(|adapted| *adapted != wanted)
}

impl Durable {
    pub(super) fn respond(&mut self, bus: &mut Bus, tag: Tag, response: StorageResponse) {
        let Some(pending) = self.requests.get_mut(&tag) else { return };
        *pending -= 1;
        if *pending == 0 {
            self.requests.remove(&tag);
        }
        bus.notify(tag, Notification::Storage(response));
    }

    pub(super) fn finish_write(&mut self, bus: &mut Bus, purpose: WriteFor, result: Result<Written, StorageError>) {
        match purpose {
            WriteFor::Batch(channel, number) => {
                self.batches.remove(&number);
                if result == Err(StorageError::Refused(Refusal::GroupFull)) {
                    bus.limit_reached(Limit::NamespaceStorage);
                }
                let result = result.and_then(|written| match written {
                    Written::Appended(end) => Ok(convert::cursor(end)),
                    Written::Count(_) | Written::Cancelled(..) | Written::Done => Err(StorageError::Unavailable),
                });
                self.completions.push_back(Completion::Stored { channel, number, result });
            }
            WriteFor::Adapter(tag) => {
                self.respond(bus, tag, result.map_or_else(StorageResponse::Failed, StorageResponse::Written))
            }
            WriteFor::Tombstone(key) => {
                self.coordinator.tombstones().on_deleted(key, result != Err(StorageError::Unavailable));
                self.on_control_change(bus);
            }
            WriteFor::Settings(channel) => {
                self.settings_sync.on_written(channel, result != Err(StorageError::Unavailable))
            }
            WriteFor::Inspection(inspection, channel) => {
                self.completions.push_back(Completion::Inspected { inspection, channel, is_closed: result.is_ok() })
            }
            WriteFor::Feed(feed) => self
                .completions
                .push_back(Completion::Copied { feed, is_written: result != Err(StorageError::Unavailable) }),
            // A position is refused only if its channel is deleted.
            WriteFor::Webhooks(source, SourceRequest::Store { hook, number, .. }) if result.is_ok() => {
                self.completions.push_back(Completion::Webhooks(source, SourceResponse::Stored { hook, number }))
            }
            WriteFor::Webhooks(..) | WriteFor::Nobody => {}
        }
    }

    pub(super) fn fail_query(&mut self, bus: &mut Bus, ticket: u64, purpose: QueryFor) {
        match purpose {
            QueryFor::Reader(..) => self.completions.push_back(Completion::ReadFailed(Ticket(ticket))),
            QueryFor::Adapter(tag, _) => {
                self.takes.remove(&(tag, ticket));
                self.respond(bus, tag, StorageResponse::Failed(StorageError::Unavailable));
            }
            QueryFor::Expiry(channel, asked) => {
                self.completions.push_back(Completion::Awaited { channel, asked, is_awaited: true })
            }
            // The source is closed, or a client's request times out. A feed's read never fails.
            QueryFor::Webhooks(..) | QueryFor::Sizes(..) | QueryFor::Feed(_) | QueryFor::FollowAll => {}
            QueryFor::Latest(step, channel) => {
                self.completions.push_back(Completion::Wildcards(ForWildcards::Unavailable(step, channel)))
            }
            QueryFor::Survey(_) => self.survey.on_failed(),
            QueryFor::Tombstone(key) => self.on_tombstone_checked(bus, key, true),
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
                if let Some(purpose) = self.session.finish_write(bus, number) {
                    self.finish_write(bus, purpose, result.map_err(StorageError::Refused));
                }
            }
            Response::Live { channel: key, before, batch } => {
                let Some((channel, _)) = self.following.get(key) else { return };
                let (to, shards, before) = (bus.life(), vec![bus.shard()], convert::cursor(before));
                let (time, from, frames) = (batch.time, convert::client(batch.publisher), batch.frames.0);
                let live = Live { to, shards, before, time, from, frames };
                self.completions.push_back(Completion::Live { channel, live });
            }
            Response::Behind { channel } => {
                let channel = self.following.remove(channel, u64::MAX);
                self.completions.extend(channel.map(|(id, _)| Completion::Unfollowed(id)))
            }
            Response::Appended { channel, before, batch } => self.on_appended(bus, channel, before, batch),
            Response::BehindAll => self.interrupt_following_all(),
            Response::FollowsAll { ticket }
            | Response::Page { ticket, .. }
            | Response::Described { ticket, .. }
            | Response::Tasks { ticket, .. }
            | Response::GroupedTasks { ticket, .. }
            | Response::Listed { ticket, .. }
            | Response::QueuesDescribed { ticket, .. }
            | Response::Unreported { ticket, .. }
            | Response::DeadLetters { ticket, .. }
            | Response::Sizes { ticket, .. }
            | Response::Waiting { ticket, .. }
            | Response::IsAwaited { ticket, .. }
            | Response::Offsets { ticket, .. } => {
                if let Some(purpose) = self.session.finish_query(ticket) {
                    self.finish_query(bus, ticket, purpose, response);
                }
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
        if page.follows && bus.router.is_durable(channel) {
            self.following.add(key, channel, ticket);
        }
        Box::new(convert::page(Ticket(ticket), page, bus.now))
    }

    fn finish_query(&mut self, bus: &mut Bus, ticket: u64, purpose: QueryFor, response: Response) {
        let completion = match (purpose, response) {
            (QueryFor::Reader(channel, key, wanted), Response::Page { page, .. }) => {
                let adapted = wanted.and_then(|wanted| adapt_to_end(wanted, &page));
                let page = self.accept_page(bus, channel, key, ticket, page);
                if let Some(wanted) = adapted.map(convert::wanted) {
                    let request = Request::Read { ticket, channel: key, wanted };
                    return self.query(bus, ticket, request, QueryFor::Reader(channel, key, None));
                }
                Completion::Page { channel, page, counts: None }
            }
            (QueryFor::Reader(channel, ..), Response::Described { description, .. }) => {
                let page = Box::new(convert::empty_page(Ticket(ticket), description.end));
                Completion::Page {
                    channel,
                    page,
                    counts: Some(QueueStats { counts: description.counts, ..QueueStats::default() }),
                }
            }
            (QueryFor::Reader(channel, ..), Response::QueuesDescribed { queues, .. }) => match queues.first() {
                Some(&(end, stats)) => Completion::Page {
                    channel,
                    page: Box::new(convert::empty_page(Ticket(ticket), end)),
                    counts: Some(stats),
                },
                None => Completion::ReadFailed(Ticket(ticket)),
            },
            (QueryFor::Survey(channels), response) => return self.survey.on_response(bus, channels, response),
            (QueryFor::Adapter(tag, _), Response::QueuesDescribed { queues, .. }) => {
                let response = queues.first().map(|(_, stats)| StorageResponse::Queue(*stats));
                return self.respond(bus, tag, response.unwrap_or(StorageResponse::Failed(StorageError::Unavailable)));
            }
            (QueryFor::Adapter(tag, _), Response::Listed { tasks, next, .. }) => {
                return self.respond(bus, tag, StorageResponse::Listed { tasks, next });
            }
            (QueryFor::Webhooks(source, _, SourceQuery::Positions), Response::Offsets { offsets, .. }) => {
                let positions = offsets.into_iter().map(|(hook, position)| (HookId(hook), position)).collect();
                Completion::Webhooks(source, SourceResponse::Positions(positions))
            }
            (QueryFor::Webhooks(source, key, SourceQuery::Page { hook, number, .. }), Response::Page { page, .. }) => {
                let page = self.accept_page(bus, source.channel, key, ticket, page);
                Completion::Webhooks(source, SourceResponse::Page { hook, number, page })
            }
            (QueryFor::Webhooks(source, _, SourceQuery::Extent { to, ticket }), Response::Page { page, .. }) => {
                let (first, end) = (page.first, convert::cursor(page.end));
                Completion::Webhooks(source, SourceResponse::Extent { to, ticket, first, end })
            }
            (QueryFor::Adapter(tag, key), Response::Tasks { tasks, .. }) => {
                self.takes.remove(&(tag, ticket));
                if !self.requests.contains_key(&tag) && !tasks.is_empty() {
                    let leases = tasks.iter().map(|task| task.lease).collect();
                    return self.write(bus, key, Operation::Release(leases), WriteFor::Nobody);
                }
                return self.respond(bus, tag, StorageResponse::Tasks(tasks));
            }
            (QueryFor::Adapter(tag, _), Response::DeadLetters { letters, more, .. }) => {
                return self.respond(bus, tag, StorageResponse::DeadLetters { letters, more });
            }
            (QueryFor::Adapter(tag, _), Response::Sizes { sizes, .. }) => {
                return self.respond(bus, tag, StorageResponse::Sizes(sizes));
            }
            (QueryFor::Sizes(description, channels), Response::Sizes { sizes, .. }) => {
                Completion::Sizes(description, channels.into_iter().zip(sizes).collect())
            }
            (QueryFor::Feed(feed), Response::Waiting { sources, lag, .. }) => {
                Completion::Waiting { feed, sources, lag }
            }
            (QueryFor::Expiry(channel, asked), Response::IsAwaited { is_awaited, .. }) => {
                Completion::Awaited { channel, asked, is_awaited }
            }
            (QueryFor::Tombstone(key), Response::IsAwaited { is_awaited, .. }) => {
                return self.on_tombstone_checked(bus, key, is_awaited);
            }
            (QueryFor::FollowAll, Response::FollowsAll { .. }) => {
                self.follows_all = FollowsAll::Yes;
                Completion::Wildcards(ForWildcards::Following)
            }
            (QueryFor::Latest(step, channel), Response::Page { page, .. }) => {
                let value = latest::of_page(channel, convert::page(Ticket(ticket), page, bus.now));
                Completion::Wildcards(ForWildcards::Value(step, value))
            }
            (purpose, response) => return debug_assert!(false, "{response:?} is no response for {purpose:?}"),
        };
        self.completions.push_back(completion);
    }
}
