//! A request for one page of a shared channel's presence members, or of a shared feed's occupancy (the subscribers of its sources).
//!
//! Both are stored in Redis as a *set* whose entries are *rows*. Each node writes the rows of its own subscribers. If Redis loses a set,
//! the nodes write their rows again, and a listing waits for that. A node counts as live while it renews its *lease* in Redis.

use std::time::Duration;

use bytes::Bytes;

use super::calls::Page;
use super::suspects::has_ended;
use crate::auth::account::Account;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::model::row_set::{RowPage, RowSet};
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::rows::RowsMessage;
use crate::redis::scheduling::queue::REQUEST_WAIT;
use crate::redis::state::context::Context;

/// The pause before a missing set is read again, in which the nodes can write their rows.
pub(super) const REPEAT_DELAY: Duration = Duration::from_millis(250);
/// How long the nodes get to write their rows into a set that replaces a lost one. Until then, a list could lack members.
const RESTORE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::redis) struct Listing {
    pub(super) set: RowSet,
    pub(super) shard: ShardId,
    pub(super) ticket: u64,
    /// The position after which the page starts.
    pub(super) after: Bytes,
    pub(super) limit: usize,
    pub(super) account: Option<Account>,
    /// When the request arrived.
    pub(super) since: Time,
    pub(super) is_repeated: bool,
}

impl Listing {
    pub(super) fn has_expired(&self, now: Time) -> bool {
        now.since(self.since) >= REQUEST_WAIT
    }

    /// Whether to read again, because the nodes may still be restoring the set. A feed always has a set. A channel has one only if it has
    /// had members recently.
    pub(super) fn needs_repeat(&self, page: &Page) -> bool {
        match page.age {
            Some(age) => {
                // If an earlier attempt has found a presence set missing, the set that exists now is a replacement too.
                let is_replacement = page.is_replacement || (self.is_repeated && !self.set.is_occupancy());
                is_replacement && age < RESTORE_TIME
            }
            // The engine may have lost the set. An empty list would then be wrong, so the nodes get time to restore it.
            None => self.set.is_occupancy() || (page.may_be_restored && !self.is_repeated),
        }
    }

    pub(super) fn respond(&self, cx: &mut Context, page: Option<RowPage>) {
        // A node without a lease adds no rows and removes none of other nodes, so the set may be out of date.
        let page = if cx.leases.is_held(cx.now) { page } else { None };
        let message = RowsMessage::Page { set: self.set.clone(), ticket: self.ticket, page };
        cx.outgoing.send(self.shard, EngineMessage::Rows(message));
    }

    /// Responds with the page's rows, except those of nodes that have ended. `seen` is when the page arrived. Returns false, without
    /// responding, if the leases must be read again to tell which nodes have ended.
    pub(super) fn respond_with_members(&self, cx: &mut Context, page: &Page, seen: Time) -> bool {
        let mut rows = Vec::new();
        for row in &page.rows {
            match has_ended(&cx.leases, row, seen) {
                Some(true) => {}
                Some(false) => rows.push(row.clone()),
                None if self.has_expired(cx.now) => {
                    self.respond(cx, None);
                    return true;
                }
                None => return false,
            }
        }
        self.respond(cx, Some(RowPage { rows, last: page.last().cloned() }));
        true
    }
}
