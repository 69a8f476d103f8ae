//! Live delivery for durable histories. A *follower* here is a shard that has subscribed to a channel's new messages, not a Raft follower.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::responses::Responses;
use crate::protocol::{Batch, Blob, ChannelKey, Cursor, Message, Response, ShardAddr};

/// The most pairs of a channel and a shard that follows it.
const FOLLOWERS_MAX: usize = 1 << 22;

#[derive(Default)]
pub(super) struct Followers {
    /// For each subscription, the ticket (request id) of the newest read that asked for it. An older unfollow is ignored.
    tickets: BTreeMap<(ChannelKey, ShardAddr), u64>,
    /// The shards that follow all histories.
    of_all: BTreeSet<ShardAddr>,
}

fn all_shards(channel: ChannelKey) -> RangeInclusive<(ChannelKey, ShardAddr)> {
    (channel, ShardAddr::default())..=(channel, ShardAddr { session: u64::MAX, shard: u16::MAX })
}

/// Returns the frames of a batch, concatenated.
pub(super) fn join_frames(messages: &[Message]) -> Blob {
    match messages {
        [message] => message.frame.clone(),
        _ => Blob(messages.iter().map(|message| &*message.frame.0).collect::<Vec<_>>().concat().into()),
    }
}

impl Followers {
    pub(super) fn follow(&mut self, shard: ShardAddr, channel: ChannelKey, ticket: u64) {
        let newest = self.tickets.entry((channel, shard)).or_default();
        *newest = ticket.max(*newest);
    }

    pub(super) fn unfollow(&mut self, shard: ShardAddr, channel: ChannelKey, ticket: u64) {
        if self.tickets.get(&(channel, shard)).is_some_and(|newest| *newest <= ticket) {
            self.tickets.remove(&(channel, shard));
        }
    }

    pub(super) fn set_follows_all(&mut self, shard: ShardAddr, follows: bool) {
        _ = if follows { self.of_all.insert(shard) } else { self.of_all.remove(&shard) };
    }

    /// Sends a batch to the channel's followers, and drops those that are too slow.
    pub(super) fn publish(
        &mut self,
        responses: &mut Responses,
        channel: ChannelKey,
        before: Cursor,
        batch: impl Fn() -> Batch,
    ) {
        let (mut built, mut slow) = (None, Vec::new());
        for (&(_, shard), _) in self.tickets.range(all_shards(channel)) {
            if responses.is_behind(shard) {
                slow.push(shard);
            } else {
                responses
                    .send(shard, Response::Live { channel, before, batch: built.get_or_insert_with(&batch).clone() });
            }
        }
        self.of_all.retain(|&shard| {
            let keeps_up = !responses.is_behind(shard);
            let mut appended =
                || Response::Appended { channel, before, batch: built.get_or_insert_with(&batch).clone() };
            responses.send(shard, if keeps_up { appended() } else { Response::BehindAll });
            keeps_up
        });
        for shard in slow {
            self.tickets.remove(&(channel, shard));
            responses.send(shard, Response::Behind { channel });
        }
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.tickets.len() > FOLLOWERS_MAX
    }

    pub(super) fn forget(&mut self, session: u64) {
        self.tickets.retain(|(_, shard), _| shard.session != session);
        self.of_all.retain(|shard| shard.session != session);
    }
}
