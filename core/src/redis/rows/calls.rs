//! The Redis calls for presence and occupancy, and the decoding of their replies and notifications.
//!
//! Each channel's member list and each feed's occupancy is a *set*, whose entries are *rows*. The set's *stamp* is a first entry that
//! records its creation. An *ended* node is one that has lost its lease.

use std::time::Duration;

use bytes::{Buf, Bytes};

use crate::base::id::NodeSession;
use crate::model::row_set::{RowSet, StoredRow};
use crate::redis::shard_request::FeedHistory;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, Script, append_source, lua_module};

macro_rules! members {
    ($first_line:literal) => {
        Script::new(concat!(
            $first_line,
            include_str!("../lua/replication.lua"),
            include_str!("stamp.lua"),
            include_str!("change.lua"),
            include_str!("members.lua")
        ))
    };
}

macro_rules! occupancy {
    ($first_line:literal) => {
        Script::new(concat!(
            $first_line,
            append_source!(),
            include_str!("stamp.lua"),
            include_str!("change.lua"),
            include_str!("occupancy.lua")
        ))
    };
}

static ADD_OCCUPANTS: Script = occupancy!("#!lua\n");
static REMOVE_OCCUPANTS: Script = occupancy!("#!lua flags=allow-oom\n");
static ADD_MEMBERS: Script = members!("#!lua\n");
static REMOVE_MEMBERS: Script = members!("#!lua flags=allow-oom\n");
/// The script that reads a page of rows. It declares no flags, so that it also runs on a primary that refuses writes.
static PAGE: Script =
    Script::new(concat!(include_str!("../lua/replication.lua"), include_str!("stamp.lua"), include_str!("page.lua")));

/// The position before all rows, and after the stamp.
pub(super) const START: Bytes = Bytes::from_static(&[1]);

/// The most rows in a page, in a message to a shard, and of each kind of change in a call.
pub(super) fn batch_rows(cx: &Context) -> usize {
    if cx.has_small_limits { 3 } else { 256 }
}

pub(super) fn tag<'a>(cx: &'a Context, set: &'a RowSet) -> &'a str {
    match set {
        RowSet::Presence(name) => name.as_str(),
        RowSet::Occupancy(name, _) => cx.scripts.history_tag(name),
    }
}

/// The key of a set, which is also its topic.
pub(super) fn key(cx: &Context, set: &RowSet) -> String {
    match set {
        RowSet::Presence(name) => cx.scripts.key(name.as_str()) + ":rows",
        RowSet::Occupancy(name, feed) => format!("{}:rows:{:016x}", cx.scripts.history_key(name), feed.0),
    }
}

/// The changes in one call.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Rows of this node, and then its removals.
    pub(super) own: Vec<StoredRow>,
    /// Rows of ended nodes.
    pub(super) ended: Vec<StoredRow>,
}

impl Changes {
    pub(super) fn additions(&self) -> usize {
        self.own.iter().filter(|row| row.value().is_some()).count()
    }

    /// A full engine accepts a call that adds no row.
    fn script(&self, add: &'static Script, remove: &'static Script) -> &'static Script {
        if self.additions() > 0 { add } else { remove }
    }

    fn add_to(&self, call: &mut Call) {
        debug_assert!(self.own.is_sorted_by_key(|row| row.value().is_none()), "the script expects additions first");
        let own = self.own.iter().map(|row| (if row.value().is_some() { b"+" } else { b"-" }, row));
        for (kind, row) in own.chain(self.ended.iter().map(|row| (b"!", row))) {
            call.add_bytes([kind, &row.bytes()[..]].concat());
        }
    }
}

pub(super) fn write_members(cx: &Context, set: &RowSet, node: NodeSession, changes: &Changes) -> Call {
    let mut call = changes.script(&ADD_MEMBERS, &REMOVE_MEMBERS).call(&[&key(cx, set)]);
    call.add_bytes(node.0.to_be_bytes());
    changes.add_to(&mut call);
    call
}

/// With `announces`, the other nodes get a [`Notification::Writer`].
pub(super) fn write_occupants(
    cx: &mut Context,
    (set, feed): (&RowSet, &FeedHistory),
    node: NodeSession,
    announces: bool,
    changes: &Changes,
) -> Call {
    let keys = [vec![cx.scripts.history_key(set.name()), key(cx, set)], cx.scripts.wildcard_keys(set.name())].concat();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let mut call = changes.script(&ADD_OCCUPANTS, &REMOVE_OCCUPANTS).call(&keys);
    cx.scripts.add_limits(&mut call, set.name(), feed.history.limits);
    call.add_bytes(node.0.to_be_bytes());
    call.add([announces, feed.shows_sources].map(u8::from));
    changes.add_to(&mut call);
    call
}

/// Returns whether a write has reset the set, and how many records it has added to a feed.
pub(super) fn decode_written(reply: &Reply) -> Option<(bool, u64)> {
    let [was_reset, records] = reply.items()? else { return None };
    Some((was_reset.number()? == 1, records.number()?))
}

pub(super) fn read(cx: &Context, set: &RowSet, after: &[u8], limit: usize) -> Call {
    let mut call = PAGE.call(&[&key(cx, set)]);
    call.add_bytes(after);
    call.add([limit.clamp(1, batch_rows(cx))]);
    call
}

#[derive(Debug, Default)]
pub(super) struct Page {
    /// `None` if the set is missing or invalid.
    pub(super) age: Option<Duration>,
    /// Whether the set is missing although nodes are subscribed to it. They may have rows, and will then write them again.
    pub(super) may_be_restored: bool,
    /// Whether the set has replaced an invalid one, whose rows the nodes write again.
    pub(super) is_replacement: bool,
    pub(super) rows: Vec<StoredRow>,
    pub(super) more: bool,
}

impl Page {
    /// The row after which to continue.
    pub(super) fn last(&self) -> Option<&StoredRow> {
        self.rows.last().filter(|_| self.more)
    }
}

pub(super) fn decode_page(reply: &Reply) -> Option<Page> {
    if let Some(subscribers) = reply.number() {
        return Some(Page { may_be_restored: subscribers > 0, ..Page::default() });
    }
    let [age, more, rows, is_replacement] = reply.items()? else { return None };
    let row = |row: &Reply| StoredRow::decode(Bytes::copy_from_slice(row.bytes()?)).filter(|row| row.value().is_some());
    let rows = rows.items()?.iter().map(row).collect::<Option<_>>()?;
    Some(Page {
        age: Some(Duration::from_millis(age.number()?)),
        may_be_restored: false,
        is_replacement: is_replacement.number()? == 1,
        rows,
        more: more.number()? == 1,
    })
}

#[derive(Debug)]
pub(super) enum Notification {
    Changes(Vec<StoredRow>),
    /// A call of this node has emptied the set.
    Reset(NodeSession),
    /// A read has found no valid set.
    Missing,
    /// This node may have rows from now on.
    Writer(NodeSession),
}

pub(super) fn decode_notification(mut payload: &[u8]) -> Option<Notification> {
    match payload.try_get_u8().ok()? {
        b'R' => Some(Notification::Reset(NodeSession(payload.try_get_u64().ok()?))),
        b'N' => Some(Notification::Writer(NodeSession(payload.try_get_u64().ok()?))),
        b'M' => Some(Notification::Missing),
        b'C' => {
            let mut rows = Vec::new();
            while !payload.is_empty() {
                let length = payload.try_get_u32().ok()? as usize;
                let (row, rest) = payload.split_at_checked(length)?;
                rows.push(StoredRow::decode(Bytes::copy_from_slice(row))?);
                payload = rest;
            }
            Some(Notification::Changes(rows))
        }
        _ => None,
    }
}
