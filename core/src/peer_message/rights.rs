//! The messages with which shards ask the application's authorization backend, through shard 0, what a user may do on a channel.
//!
//! A *lookup* finds the rights of one JWT on one or more channels. A *recheck* asks again for existing subscriptions.

use std::sync::Arc;

use crate::auth::backend_response::{BackendResponse, Scope};
use crate::auth::identity::Identity;
use crate::base::name::ChannelName;
use crate::base::time::Time;

/// One channel of a lookup.
#[derive(Clone, Debug)]
pub(crate) struct ChannelLookup {
    /// The number of the lookup on its shard.
    pub(crate) lookup: u64,
    pub(crate) identity: Arc<Identity>,
    pub(crate) channel: ChannelName,
    /// When its request must have started. A recheck has no deadline.
    pub(crate) deadline: Option<Time>,
}

/// The subscriptions that a recheck has asked about, and those of them that it has ended.
#[derive(Clone, Copy, Default, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct RecheckCounts {
    pub(crate) checked: u64,
    pub(crate) ended: u64,
}

impl std::ops::AddAssign for RecheckCounts {
    fn add_assign(&mut self, other: Self) {
        self.checked = self.checked.saturating_add(other.checked);
        self.ended = self.ended.saturating_add(other.ended);
    }
}

/// A message within a node.
#[derive(Clone, Debug)]
pub(crate) enum RightsMessage {
    /// To shard 0. Each channel gets exactly one `Response`.
    Ask(Vec<ChannelLookup>),
    /// The response may be reused before `until`.
    Response {
        lookup: u64,
        channel: ChannelName,
        response: BackendResponse,
        until: Time,
    },
    /// From shard 0: the responses that it has sent before this message are void.
    Forget,
    /// The earlier responses for one scope are void. The shard asks again for its subscriptions, and then sends `Rechecked`
    /// with this number.
    Recheck(u64, Scope),
    Rechecked(u64, RecheckCounts),
}
