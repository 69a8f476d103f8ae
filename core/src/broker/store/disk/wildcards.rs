//! The requests of wildcards to the partition.
//!
//! A shard whose wildcards can match durable channels follows all durable histories. Their new messages and the responses to its
//! reads arrive in one sequence, so a snapshot cannot overtake a live message.

use wrs_storage::protocol::{self as stored, ChannelKey, Request};

use super::{Completion, Durable, QueryFor, convert};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::latest;
use crate::broker::history::page::StoredBatch;
use crate::peer_message::wildcards::Value;

/// Whether the leader sends this shard the new messages of all histories.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum FollowsAll {
    #[default]
    No,
    Requested(u64),
    Yes,
}

/// What the partition has for the wildcards of this shard.
#[derive(Debug)]
pub(in crate::broker) enum ForWildcards {
    /// The result of [`Durable::follow_all`].
    Following,
    /// The leader has changed, or this shard was too slow. Messages are missing until it follows again.
    Interrupted,
    Appended(ChannelId, StoredBatch),
    /// The result of [`Durable::read_latest`] for this step.
    Value(u64, Option<Value>),
    Unavailable(u64, ChannelId),
}

impl Durable {
    pub(in crate::broker) fn follows_all(&self) -> bool {
        self.follows_all == FollowsAll::Yes
    }

    pub(in crate::broker) fn follow_all(&mut self, bus: &mut Bus) {
        if self.follows_all == FollowsAll::No {
            let ticket = bus.next_ticket().0;
            self.follows_all = FollowsAll::Requested(ticket);
            self.query(bus, ticket, Request::FollowAll { ticket }, QueryFor::FollowAll);
        }
    }

    pub(in crate::broker) fn unfollow_all(&mut self, bus: &mut Bus) {
        match std::mem::take(&mut self.follows_all) {
            FollowsAll::No => return,
            FollowsAll::Requested(ticket) => _ = self.session.finish_query(ticket),
            FollowsAll::Yes => {}
        }
        self.session.notify(bus, Request::UnfollowAll);
    }

    pub(in crate::broker) fn read_latest(&mut self, bus: &mut Bus, step: u64, id: ChannelId) {
        let (ticket, channel) = (bus.next_ticket().0, ChannelKey(bus.router.durable.get(&id).copied().unwrap_or(0)));
        let request = Request::Read { ticket, channel, wanted: convert::wanted(latest::WANTED) };
        self.query(bus, ticket, request, QueryFor::Latest(step, id));
    }

    /// A pending request is repeated by the session.
    pub(super) fn interrupt_following_all(&mut self) {
        if self.follows_all() && !mutant!(IgnoresNewStorageLeader) {
            self.follows_all = FollowsAll::No;
            self.completions.push_back(Completion::Wildcards(ForWildcards::Interrupted));
        }
    }

    pub(super) fn on_appended(&mut self, bus: &Bus, key: ChannelKey, before: stored::Cursor, batch: stored::Batch) {
        if let Some(channel) = bus.catalogue.durable_names().find(key.0) {
            let (before, from) = (convert::cursor(before), convert::client(batch.publisher));
            let batch = StoredBatch { before, time: batch.time, from, frames: batch.frames.0 };
            self.completions.push_back(Completion::Wildcards(ForWildcards::Appended(channel, batch)));
        }
    }
}
