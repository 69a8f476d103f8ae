//! The versions of the *catalogue*, the cluster's list of channels, that shard 0 sends to the other shards of its node.

use crate::model::catalogue::{Catalogue, Command, Outcome, Removed};

/// A change that shard 0 has made.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The change's number in the log. A difference to a snapshot has 0, unless it creates a channel that needs confirmation.
    pub(crate) number: u64,
    pub(crate) command: Command,
    pub(crate) outcome: Outcome,
    pub(crate) removed: Removed,
}

/// A version of the catalogue, and the changes since the previous one.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) catalogue: Catalogue,
    pub(crate) changes: Vec<Applied>,
}
