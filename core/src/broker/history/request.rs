//! What a shard asks of its history store, if no primary on another shard has to respond.

use wrs_storage::protocol::GroupRun;

use super::NumberedBatch;
use crate::auth::account::Account;
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::codec::trace::TraceContext;
use crate::peer_message::{Ticket, Wanted};

/// The options of a batch in a work queue.
#[derive(Debug, Default)]
pub(in crate::broker) struct TaskOptions {
    pub(in crate::broker) delay_ms: u64,
    pub(in crate::broker) groups: Vec<GroupRun>,
    pub(in crate::broker) replaces: bool,
    /// `delay_ms` and `replaces` of each task after the first. It is empty unless separate publishes were joined.
    pub(in crate::broker) later: Vec<(u64, bool)>,
    /// Empty, or one for all tasks, or one for each.
    pub(in crate::broker) traces: Vec<Option<TraceContext>>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct Read {
    pub(in crate::broker) channel: ChannelId,
    /// The page has this ticket.
    pub(in crate::broker) ticket: Ticket,
    pub(in crate::broker) wanted: Wanted,
    /// Whether it waits through an outage of the store instead of failing.
    pub(in crate::broker) persists: bool,
}

/// The requests of a shard run in order, while an epoch is open and the node has a lease.
#[derive(Debug)]
pub(in crate::broker) enum StoreRequest {
    Append(NumberedBatch, TaskOptions),
    /// With the account in whose turn it runs.
    Read(Read, Option<Account>),
    /// Stops a channel's live messages, unless a read after this ticket has asked for them.
    Unfollow(ChannelId, Ticket),
    Sizes(Ticket, Vec<ChannelId>),
}

/// Asks only for the cursor that `since` stands for.
pub(crate) fn position_of(since: Since) -> Wanted {
    Wanted { since, before: None, limit: 0, newest: false, follow: false }
}
