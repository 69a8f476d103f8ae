//! The requests that a shard queues for the disk and Redis stores of histories. Requests for in-memory histories go to their primary
//! instead.

use wrs_storage::protocol::{GroupRun, Wait};

use super::NumberedBatch;
use crate::auth::account::Account;
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::codec::trace::TraceContext;
use crate::peer_message::{Ticket, Wanted};

/// Who has published a batch. The default stands for a client whose messages have no options, and only its own user.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Author {
    /// Whether it has a token of the channel or the API token, rather than the rights of a user.
    pub(in crate::broker) is_backend: bool,
    /// Whether it may not manage the channel.
    pub(in crate::broker) is_restricted: bool,
}

/// The options of a batch in a work queue.
#[derive(Debug, Default)]
pub(in crate::broker) struct TaskOptions {
    pub(in crate::broker) author: Author,
    pub(in crate::broker) wait: Wait,
    pub(in crate::broker) groups: Vec<GroupRun>,
    pub(in crate::broker) replaces: bool,
    /// `wait` and `replaces` of each task after the first. It is empty unless separate publishes were joined.
    pub(in crate::broker) later: Vec<(Wait, bool)>,
    /// The trace contexts: none, one for all tasks, or one for each task.
    pub(in crate::broker) traces: Vec<Option<TraceContext>>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct Read {
    pub(in crate::broker) channel: ChannelId,
    /// The request id, which the resulting page repeats.
    pub(in crate::broker) ticket: Ticket,
    pub(in crate::broker) wanted: Wanted,
    /// Whether it waits through an outage of the store instead of failing.
    pub(in crate::broker) persists: bool,
}

/// The requests of a shard run in order, while an epoch is open and the node has a lease.
#[derive(Debug)]
pub(in crate::broker) enum StoreRequest {
    Append(NumberedBatch, TaskOptions),
    /// The account is the user or address whose share of the Redis link the read uses.
    Read(Read, Option<Account>),
    /// Stops a channel's live messages, unless a read after this ticket has asked for them.
    Unfollow(ChannelId, Ticket),
    Sizes(Ticket, Vec<ChannelId>),
}

/// Asks only for the cursor that `since` stands for.
pub(crate) fn position_of(since: Since) -> Wanted {
    Wanted { since, before: None, limit: 0, newest: false, follow: false }
}
