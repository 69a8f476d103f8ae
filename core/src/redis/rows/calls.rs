//! The calls on row sets, and the decoding of their replies and notifications.

use std::time::Duration;

use bytes::{Buf, Bytes};

use crate::base::id::NodeSession;
use crate::model::row_set::{RowSet, StoredRow};
use crate::redis::context::Context;
use crate::redis::scripts::{Call, Reply, Script};

macro_rules! members {
    ($first_line:literal) => {
        Script::new(concat!(
            $first_line,
            include_str!("../replication.lua"),
            include_str!("stamp.lua"),
            include_str!("change.lua"),
            include_str!("members.lua")
        ))
    };
}

static ADD_MEMBERS: Script = members!("#!lua\n");
static REMOVE_MEMBERS: Script = members!("#!lua flags=allow-oom\n");
/// It declares no flags, so that it also runs on a primary that refuses writes.
static PAGE: Script =
    Script::new(concat!(include_str!("../replication.lua"), include_str!("stamp.lua"), include_str!("page.lua")));

/// The position before all rows, and after the stamp.
pub(super) const START: Bytes = Bytes::from_static(&[1]);

/// The most rows in a page, in a message to a shard, and of each kind of change in a call.
pub(super) fn batch_rows(cx: &Context) -> usize {
    if cx.has_small_limits { 3 } else { 256 }
}

pub(super) fn tag<'a>(_cx: &'a Context, set: &'a RowSet) -> &'a str {
    match set {
        RowSet::Presence(name) => name.as_str(),
    }
}

/// The key of a set, which is also its topic.
pub(super) fn key(cx: &Context, set: &RowSet) -> String {
    match set {
        RowSet::Presence(name) => cx.scripts.key(name.as_str()) + ":rows",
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

    fn add_to(&self, call: &mut Call) {
        let own = self.own.iter().map(|row| (if row.value().is_some() { b"+" } else { b"-" }, row));
        for (kind, row) in own.chain(self.ended.iter().map(|row| (b"!", row))) {
            call.add_bytes([kind, &row.bytes()[..]].concat());
        }
    }
}

/// A full engine accepts the call if it adds no row.
pub(super) fn write_members(cx: &Context, set: &RowSet, node: NodeSession, changes: &Changes) -> Call {
    let is_removal = changes.additions() == 0 && !mutant!(RemovesNoRowsWhenFull);
    let mut call = if is_removal { &REMOVE_MEMBERS } else { &ADD_MEMBERS }.call(&[&key(cx, set)]);
    call.add_bytes(node.0.to_be_bytes());
    changes.add_to(&mut call);
    call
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
    /// Whether it is missing although nodes are subscribed to it, which may have rows.
    pub(super) may_return: bool,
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
        return Some(Page { may_return: subscribers > 0, ..Page::default() });
    }
    let [age, more, rows] = reply.items()? else { return None };
    let row = |row: &Reply| StoredRow::decode(Bytes::copy_from_slice(row.bytes()?)).filter(|it| it.value().is_some());
    let rows = rows.items()?.iter().map(row).collect::<Option<_>>()?;
    Some(Page { age: Some(Duration::from_millis(age.number()?)), may_return: false, rows, more: more.number()? == 1 })
}

#[derive(Debug)]
pub(super) enum Notification {
    Changes(Vec<StoredRow>),
    /// A call of this node has emptied the set.
    Reset(NodeSession),
    /// A read has found no valid set.
    Missing,
}

pub(super) fn decode_notification(mut payload: &[u8]) -> Option<Notification> {
    match payload.try_get_u8().ok()? {
        b'R' => Some(Notification::Reset(NodeSession(payload.try_get_u64().ok()?))),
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
