//! What a shard does as a member of a cluster: it hands over ownership between epochs, and knows the state of the nodes.

pub(super) mod barrier;
pub(super) mod epochs;
pub(super) mod rebalance;
pub(super) mod status;
pub(super) mod summaries;
