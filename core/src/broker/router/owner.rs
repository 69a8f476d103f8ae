//! The state of a channel's owner: the client limit, the round-robin queue and the idle timeout.
//!
//! Each channel is owned by one shard of one live node. `Members::owner_node` selects the node, and the
//! channel id alone selects the shard, so every shard can compute the owner locally. This module sends no messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::{ChannelId, ClientId, ShardId};
use crate::base::time::Time;
use crate::model::channel::Channel;
use crate::model::pattern::queue::Queue;

/// Returns which of `shards` shards owns a channel. The id is mixed with SplitMix64's finalizer so that ids with equal
/// low digits are spread evenly.
pub fn owner_shard(id: ChannelId, shards: u16) -> ShardId {
    let bits = id.bits();
    let mut x = (bits as u64) ^ ((bits >> 64) as u64).rotate_left(32);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^= x >> 31;
    ShardId((x % u64::from(shards.max(1))) as u16)
}

/// Returns whether a subscription needs the owner's approval: the channel has a client limit, or the client joins its
/// round-robin queue.
pub(crate) fn needs_approval(channel: &Channel, pull: bool) -> bool {
    channel.client_limit.is_some() || (pull && channel.pattern.has_queue())
}

/// The channel has reached its client limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Full;

/// The owner's state for one channel.
#[derive(Debug, Default)]
pub(crate) struct OwnerState {
    /// The clients that the owner has admitted.
    clients: BTreeSet<ClientId>,
    /// The round-robin queue.
    pub queue: Queue,
    /// The deadline of the armed idle timer, needed to find it in the timer list.
    pub timer: Option<Time>,
}

impl OwnerState {
    /// Admits a client and, if it pulls, appends it to the queue and returns its position. A client that is already
    /// admitted stays admitted. Fails with [`Full`] at the client limit.
    pub(crate) fn admit(&mut self, channel: &Channel, client: ClientId, pull: bool) -> Result<Option<u64>, Full> {
        let is_full = channel.client_limit.is_some_and(|limit| self.clients.len() as u64 >= limit);
        if is_full && !self.clients.contains(&client) {
            return Err(Full);
        }
        self.clients.insert(client);
        Ok((pull && channel.pattern.has_queue()).then(|| self.queue.move_to_tail(client)))
    }

    /// Removes a client, if present.
    pub(crate) fn leave(&mut self, client: ClientId) {
        self.clients.remove(&client);
        self.queue.remove(client);
    }

    /// Removes all clients, because the shards report them again in a new epoch.
    pub(crate) fn remove_clients(&mut self) {
        *self = OwnerState { timer: self.timer, ..OwnerState::default() };
    }

    /// Adds a subscription that a shard has reported. Call this in the order of the queue positions.
    pub(crate) fn restore_next(&mut self, client: ClientId, position: Option<u64>) {
        self.clients.insert(client);
        if let Some(position) = position {
            self.queue.restore_next(client, position);
        }
    }
}

/// The channels that this shard owns.
pub(crate) type Owners = BTreeMap<ChannelId, OwnerState>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::base::id::NodeSession;
    use crate::model::channel::Properties;
    use crate::model::pattern::Pattern;

    #[test]
    fn sequential_ids_are_spread_evenly_over_shards() {
        let mut count = [0u32; 8];
        for n in 0..8_000u128 {
            count[usize::from(owner_shard(ChannelId::from_bits(n << 8, 4), 8).0)] += 1;
        }
        assert!(count.iter().all(|n| (850..1_150).contains(n)), "{count:?}");
    }

    #[test]
    fn full_channel_admits_no_client_until_one_leaves() {
        let channel = Channel::from(Properties {
            client_limit: Some(1),
            token: TokenHash::of("t"),
            ..Properties::new(Pattern::PushPull)
        });
        let client = |serial| ClientId { session: NodeSession(0), shard: ShardId(0), serial };
        let mut owner = OwnerState::default();
        assert_eq!(owner.admit(&channel, client(1), true), Ok(Some(0)));
        assert_eq!(owner.admit(&channel, client(1), true), Ok(Some(1)), "an admitted client stays admitted");
        assert_eq!(owner.admit(&channel, client(2), true), Err(Full));
        owner.leave(client(1));
        owner.leave(client(1));
        assert_eq!(owner.admit(&channel, client(2), false), Ok(None));
        assert!(owner.queue.len() == 0, "a client that does not pull is not queued");
        assert_eq!(owner.clients.len(), 1);
    }
}
