//! The requests that a shard queues for the disk and Redis stores of histories. Requests for in-memory histories go to their primary
//! instead.

use std::sync::Arc;

use smallvec::SmallVec;

use super::NumberedBatch;
use crate::auth::account::Account;
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::model::task_options::TaskOptions;
use crate::peer_message::{Ticket, Wanted};

/// Who has published a batch. The default stands for a client whose messages have no options, and only its own user.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Author {
    /// Whether it has a token of the channel or the API token, rather than the rights of a user.
    pub(in crate::broker) is_backend: bool,
    /// Whether it may not manage the channel.
    pub(in crate::broker) is_restricted: bool,
}

/// What a store needs to know about a batch, apart from its frames.
#[derive(Debug, Default)]
pub(in crate::broker) struct BatchTasks {
    pub(in crate::broker) author: Author,
    /// Empty if no task has options. Otherwise it has one entry for all tasks, or one for each.
    pub(in crate::broker) options: SmallVec<Option<Arc<TaskOptions>>, 1>,
    /// From this time on, an engine refuses the batch.
    pub(in crate::broker) deadline: Option<Time>,
}

impl BatchTasks {
    /// Iterates over the options of each task, without end. It is empty if no task has any.
    #[inline]
    pub(in crate::broker) fn each(&self) -> impl Iterator<Item = &TaskOptions> + Clone {
        self.options.iter().map(|task| task.as_deref().unwrap_or(const { &TaskOptions::NONE })).cycle()
    }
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
    Append(NumberedBatch, BatchTasks),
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
