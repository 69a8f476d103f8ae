//! The storage requests for wildcard subscriptions that match durable channels. To *watch* a namespace is to receive the new messages of
//! all its channels. A *snapshot* is the latest message of each matching channel.
//!
//! A shard that watches a namespace with durable channels gets the new messages of all durable histories. These and the responses to
//! its reads arrive in one sequence, so a snapshot cannot overtake a live message.

use std::collections::BTreeSet;

use wrs_storage::protocol::Request;

use super::{Disk, Query, key_of};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::{StoreEvent, WatchEvent};
use crate::broker::history::latest;
use crate::broker::store::convert;

/// Whether the leader sends this shard the new messages of all histories.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum FollowsAll {
    #[default]
    No,
    Requested(u64),
    Yes,
}

impl Disk {
    /// The first messages of a new channel may be committed before this shard follows the partition.
    pub(in crate::broker::store) fn watch(&mut self, bus: &mut Bus, namespace: &str) {
        if bus.catalogue.durable_names().has_namespace(namespace) && !self.watched.contains(namespace) {
            self.watched.insert(namespace.to_owned());
            if self.follows_all != FollowsAll::Yes {
                bus.report_store(StoreEvent::Watch(WatchEvent::Interrupted(BTreeSet::from([namespace.to_owned()]))));
                self.follow_all(bus);
            }
        }
    }

    pub(in crate::broker::store) fn unwatch(&mut self, bus: &mut Bus, namespace: &str) {
        if self.watched.remove(namespace) && self.watched.is_empty() {
            if let FollowsAll::Requested(ticket) = std::mem::take(&mut self.follows_all) {
                self.session.finish_query(ticket);
            }
            self.session.notify(bus, Request::UnfollowAll);
        }
    }

    pub(in crate::broker::store) fn is_watching(&self, namespace: &str) -> bool {
        self.follows_all == FollowsAll::Yes || !self.watched.contains(namespace)
    }

    pub(super) fn follow_all(&mut self, bus: &mut Bus) {
        if self.follows_all == FollowsAll::No && !self.watched.is_empty() {
            let ticket = bus.next_ticket().0;
            self.follows_all = FollowsAll::Requested(ticket);
            self.query(bus, ticket, Request::FollowAll { ticket }, Query::Watch);
        }
    }

    /// The leader has changed, or this shard was too slow. A pending request is repeated by the session.
    pub(super) fn interrupt_following_all(&mut self, bus: &mut Bus) {
        if self.follows_all == FollowsAll::Yes {
            self.follows_all = FollowsAll::No;
            bus.report_store(StoreEvent::Watch(WatchEvent::Interrupted(self.watched.clone())));
            self.follow_all(bus);
        }
    }

    pub(in crate::broker::store) fn read_latest(&mut self, bus: &mut Bus, step: u64, id: ChannelId) {
        let (ticket, channel) = (bus.next_ticket().0, key_of(bus, id));
        let request = Request::Read { ticket, channel, wanted: convert::wanted(latest::WANTED) };
        self.query(bus, ticket, request, Query::Latest(step, id));
    }
}
