//! Stores a shared feed's *occupancy* in Redis (the *engine*): which of its source channels have subscribers, and which users those are. It
//! is a *row set*, a sorted set that all relays write to. The engine also appends a record to the feed for each change.
//!
//! A shard has one row for each source and user that it has subscribers of. `redis/rows/occupancy.lua` describes its key and value.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::history;
use crate::auth::account::Account;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::model::channel::Retention;
use crate::model::occupancy::{OccupancyPage, Occupant, Row};
use crate::model::row_set::{RowPage, RowSet, StoredRow, after_key};
use crate::redis::{Content, FeedHistory, RowChange, RowsRequest};
use crate::telemetry::event::Event;

const SEPARATOR: char = '\u{1}';
/// The fewest rows to read at once, because many shards can have the same source or user.
const PAGE_ROWS_MIN: usize = 64;

fn key(Row { source, user }: &Row) -> Bytes {
    format!("{source}{SEPARATOR}{}", user.as_deref().unwrap_or_default()).into()
}

fn value(row: &Row, Occupant { issued, info }: &Occupant) -> Bytes {
    let info = info.as_deref().unwrap_or("null");
    match row.user {
        Some(_) => [&(*issued as f64).to_be_bytes(), info.as_bytes()].concat().into(),
        None => Bytes::new(),
    }
}

fn decode(stored: &StoredRow) -> Option<(Row, Occupant)> {
    let (source, user) = str::from_utf8(stored.key()).ok()?.split_once(SEPARATOR)?;
    let (source, mut value) = (ChannelName::parse(source).ok()?, stored.value()?);
    if user.is_empty() {
        return Some((Row { source, user: None }, Occupant::default()));
    }
    let issued = value.try_get_f64().ok()? as u64;
    let info = Some(str::from_utf8(&value).ok()?).filter(|info| *info != "null").map(Arc::from);
    Some((Row { source, user: Some(user.into()) }, Occupant { issued, info }))
}

/// One shard's access to the occupancy of a feed whose store keeps it.
#[derive(Debug)]
pub(in crate::broker) struct StoredOccupancy {
    feed: ChannelId,
    set: RowSet,
    shows_sources: bool,
    /// The feed's retention as the link knows it. `None` until the set is open.
    limits: Option<Retention>,
}

impl StoredOccupancy {
    pub(in crate::broker::store) fn new(bus: &Bus, id: ChannelId) -> Option<Self> {
        let (name, feed) = (bus.catalogue.name_of(id)?, bus.catalogue.channel(id)?.feed.as_ref()?);
        let set = RowSet::Occupancy(name.clone(), feed.key);
        Some(StoredOccupancy { feed: id, set, shows_sources: feed.events.occupancy, limits: None })
    }

    /// Sets or removes rows of this shard. Call it also without changes, after the feed was created or changed.
    pub(in crate::broker) fn report(&mut self, bus: &mut Bus, changes: &[(Row, Option<Occupant>)]) {
        let Some(history) = history(bus, self.feed) else { return };
        if self.limits.replace(history.limits) != Some(history.limits) {
            let feed = FeedHistory { history, shows_sources: self.shows_sources };
            bus.send_to_engine(Content::Rows(RowsRequest::OpenFeed(self.set.clone(), feed)));
        }
        if !changes.is_empty() {
            let change = |(row, occupant): &(Row, Option<Occupant>)| RowChange {
                key: key(row),
                serial: 0,
                value: occupant.as_ref().map(|occupant| value(row, occupant)),
            };
            let request = RowsRequest::Write(self.set.clone(), changes.iter().map(change).collect());
            bus.send_to_engine(Content::Rows(request));
        }
    }

    pub(in crate::broker) fn close(&self, bus: &mut Bus) {
        bus.send_to_engine(Content::Rows(RowsRequest::Close(self.set.clone())));
    }

    /// Asks for the rows after one. Pass the response to [`StoredOccupancy::read_page`].
    pub(in crate::broker) fn list(
        &self,
        bus: &mut Bus,
        account: Option<Account>,
        ticket: u64,
        after: Option<&Row>,
        limit: usize,
    ) {
        let (after, limit) = (after.map(|row| after_key(&key(row))), limit.max(PAGE_ROWS_MIN) + 1);
        bus.send_to_engine(Content::Rows(RowsRequest::List { set: self.set.clone(), ticket, after, limit, account }));
    }

    /// Adds up the shards' rows. Each occupied source gets a row of its own, and each user the info of the newest token.
    pub(in crate::broker) fn read_page(
        bus: &mut Bus,
        page: &RowPage,
        after: Option<&Row>,
        limit: usize,
    ) -> OccupancyPage {
        let mut groups: Vec<_> = page.rows.chunk_by(|one, other| one.key() == other.key()).collect();
        // The next page starts with the last key again, because it may have further rows.
        if page.last.is_some() && groups.len() > 1 {
            groups.pop();
        }

        let mut rows: Vec<(Row, Occupant)> = Vec::new();
        for group in groups {
            let Some((row, occupant)) = group.iter().filter_map(decode).max_by_key(|(_, occupant)| occupant.issued)
            else {
                bus.report(Event::EngineError { reason: "a row of a feed's occupancy is malformed".into(), times: 1 });
                continue;
            };
            if rows.last().map(|(last, _)| last).or(after).is_none_or(|last| last.source != row.source) {
                rows.push((Row::of_source(&row.source), Occupant::default()));
            }
            rows.extend(row.user.is_some().then_some((row, occupant)));
        }

        // Without a row, the next page would be the same.
        let more = rows.len() > limit || (page.last.is_some() && !rows.is_empty());
        rows.truncate(limit);
        OccupancyPage { rows, more }
    }
}
