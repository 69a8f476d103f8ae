//! Where the webhooks of durable channels get their messages and keep their positions.
//!
//! The channel's owner delivers them, like those of a history in memory. It has no log, so it asks the partition for each page, and
//! stores each position there before it sends the messages after it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{Blob, decode, encode};

use crate::base::cursor::{Cursor, LogId};
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{SourceId, SourceQuery, SourceRequest};
use crate::broker::bus::{Bus, Deferred};
use crate::peer_message::{Page, Wanted};
use crate::webhook::{Contents, Delivery, Hook, HookId, Mark, Parcel, RETRY_AFTER_MAX};

/// A cursor's log id and offset.
type StoredCursor = (u64, u64);

#[derive(Serialize, Deserialize)]
enum StoredContents {
    Messages,
    Gap(Option<u64>),
}

/// A webhook's position in the partition. This is a stored format.
#[derive(Serialize, Deserialize)]
struct Position {
    /// That of the webhook. Failures and waits of another version no longer count.
    version: u64,
    turn: u64,
    at: StoredCursor,
    next: Option<(StoredCursor, StoredContents)>,
    failing_since: u64,
    /// The status of a response with `Retry-After`, and the end of the wait in milliseconds since 1970.
    wait: Option<(u16, u64)>,
}

fn store_cursor(cursor: Cursor) -> StoredCursor {
    (cursor.edition.bits(), cursor.offset)
}

fn load_cursor((log, offset): StoredCursor) -> Cursor {
    Cursor { edition: LogId::of_bits(log), offset }
}

fn encode_position(bus: &Bus, hook: &Hook, delivery: &Delivery, has_retry_after: bool) -> Blob {
    let Mark { turn, at, next, failing_since } = delivery.mark;
    let next = next.map(|Parcel { end, what }| match what {
        Contents::Messages => (store_cursor(end), StoredContents::Messages),
        Contents::Gap(lost) => (store_cursor(end), StoredContents::Gap(lost)),
    });
    let until = delivery.next_try().filter(|_| has_retry_after);
    let until = until.map(|until| bus.millis() + until.since(bus.now).as_millis() as u64);
    let wait = delivery.last.status.zip(until);
    Blob(encode(&Position { version: hook.version, turn, at: store_cursor(at), next, failing_since, wait }))
}

/// Continues a webhook from its stored position, if it has one.
pub(in crate::broker) fn resume(bus: &Bus, hook: &Hook, stored: Option<&Blob>) -> Delivery {
    let Some(position) = stored.and_then(|stored| decode::<Position>(&stored.0)) else {
        return Delivery::resume(hook, None);
    };
    let is_current = position.version == hook.version;
    let next = position.next.map(|(end, what)| match what {
        StoredContents::Messages => Parcel { end: load_cursor(end), what: Contents::Messages },
        StoredContents::Gap(lost) => Parcel { end: load_cursor(end), what: Contents::Gap(lost) },
    });
    let failing_since = if is_current { position.failing_since } else { 0 };
    let mut delivery =
        Delivery::resume(hook, Some(Mark { turn: position.turn, at: load_cursor(position.at), next, failing_since }));
    if let Some((status, until)) = position.wait.filter(|_| is_current)
        && let Some(left) = until.checked_sub(bus.millis())
    {
        delivery.resume_wait(bus.now + Duration::from_millis(left).min(RETRY_AFTER_MAX), status);
    }
    delivery
}

/// What a webhook waits for, or has received.
#[derive(Debug)]
enum Step {
    /// The response to the request with this number.
    Awaiting(u64),
    Page(Box<Page>),
}

#[derive(Debug)]
struct Source {
    id: SourceId,
    /// Whether the positions have arrived.
    is_open: bool,
    steps: BTreeMap<HookId, Step>,
}

/// The durable channels whose webhooks this shard delivers.
#[derive(Debug, Default)]
pub(in crate::broker) struct Sources {
    channels: BTreeMap<ChannelId, Source>,
    last_number: u64,
}

fn send(bus: &mut Bus, source: SourceId, request: SourceRequest) {
    bus.defer(Deferred::WebhookSource(source, Box::new(request)));
}

impl Sources {
    /// Asks for a channel's positions if necessary. Returns whether they have arrived.
    pub(in crate::broker) fn open(&mut self, bus: &mut Bus, channel: ChannelId) -> bool {
        let source = self.channels.entry(channel).or_insert_with(|| {
            self.last_number += 1;
            let id = SourceId { channel, number: self.last_number };
            send(bus, id, SourceRequest::Query(SourceQuery::Positions));
            Source { id, is_open: false, steps: BTreeMap::new() }
        });
        source.is_open
    }

    pub(in crate::broker) fn close(&mut self, channel: ChannelId) {
        self.channels.remove(&channel);
    }

    pub(in crate::broker) fn close_all(&mut self) {
        self.channels.clear();
    }

    pub(in crate::broker) fn has(&self, channel: ChannelId) -> bool {
        self.channels.contains_key(&channel)
    }

    /// Whether a source has not been closed since its request.
    pub(in crate::broker) fn is_current(&self, id: SourceId) -> bool {
        self.channels.get(&id.channel).is_some_and(|source| source.id == id)
    }

    /// The positions have arrived. Those of deleted webhooks are removed.
    pub(in crate::broker) fn on_opened(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        stored: impl Iterator<Item = HookId>,
    ) {
        self.channels.get_mut(&channel).into_iter().for_each(|source| source.is_open = true);
        for hook in stored.filter(|hook| bus.catalogue.hooks().get(channel, *hook).is_none()) {
            self.remove_position(bus, channel, hook);
        }
    }

    /// A webhook starts again, so pending responses are not for it.
    pub(in crate::broker) fn forget(&mut self, channel: ChannelId, hook: HookId) {
        self.channels.get_mut(&channel).into_iter().for_each(|source| _ = source.steps.remove(&hook));
    }

    fn request(&mut self, bus: &mut Bus, channel: ChannelId, hook: HookId, request: impl FnOnce(u64) -> SourceRequest) {
        if let Some(source) = self.channels.get_mut(&channel) {
            self.last_number += 1;
            source.steps.insert(hook, Step::Awaiting(self.last_number));
            send(bus, source.id, request(self.last_number));
        }
    }

    /// Returns the page that has arrived for a webhook. Otherwise it asks for one, unless the webhook awaits a response already.
    pub(in crate::broker) fn page(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        hook: HookId,
        wanted: Wanted,
    ) -> Option<Page> {
        let steps = &mut self.channels.get_mut(&channel)?.steps;
        match steps.remove(&hook) {
            Some(Step::Page(page)) => return Some(*page),
            Some(awaiting) => _ = steps.insert(hook, awaiting),
            None => {
                let wanted = Wanted { follow: true, ..wanted };
                self.request(bus, channel, hook, |number| {
                    SourceRequest::Query(SourceQuery::Page { hook, number, wanted })
                });
            }
        }
        None
    }

    /// Stores a webhook's position. It continues once that is committed.
    pub(in crate::broker) fn store(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        hook: HookId,
        delivery: &Delivery,
        has_retry_after: bool,
    ) {
        let position =
            bus.catalogue.hooks().get(channel, hook).map(|it| encode_position(bus, it, delivery, has_retry_after));
        self.request(bus, channel, hook, |number| SourceRequest::Store { hook, number, position });
    }

    pub(in crate::broker) fn remove_position(&self, bus: &mut Bus, channel: ChannelId, hook: HookId) {
        if let Some(source) = self.channels.get(&channel) {
            send(bus, source.id, SourceRequest::Store { hook, number: 0, position: None });
        }
    }

    /// A response has arrived, with its page if it has one. Returns whether the webhook was waiting for it.
    pub(in crate::broker) fn on_response(
        &mut self,
        channel: ChannelId,
        hook: HookId,
        number: u64,
        page: Option<Box<Page>>,
    ) -> bool {
        let Some(steps) = self.channels.get_mut(&channel).map(|source| &mut source.steps) else { return false };
        let is_awaited = matches!(steps.get(&hook), Some(Step::Awaiting(awaited)) if *awaited == number);
        if is_awaited {
            steps.remove(&hook);
            steps.extend(page.map(|page| (hook, Step::Page(page))));
        }
        is_awaited
    }

    pub(in crate::broker) fn drop_page(&mut self, channel: ChannelId, hook: HookId) {
        if let Some(source) = self.channels.get_mut(&channel)
            && matches!(source.steps.get(&hook), Some(Step::Page(_)))
        {
            source.steps.remove(&hook);
        }
    }

    /// Asks where the history starts and ends, for a query about its webhooks. Returns false if it has none here.
    pub(in crate::broker) fn query_extent(&self, bus: &mut Bus, channel: ChannelId, query: SourceQuery) -> bool {
        self.channels.get(&channel).map(|source| send(bus, source.id, SourceRequest::Query(query))).is_some()
    }
}
