//! The outgoing side of the bridge to NATS or Redis: copies (*exports*) the messages of bridged channels to the node's *link*, which is its
//! connection to that server. Messages that are too large for the link are refused.
//!
//! Only the shard that accepts a message from a client exports it. A message from the bridge has the publisher [`BRIDGE`] and is
//! never exported.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{Router, Sender};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::bridge::{Export, PAYLOAD_MAX_DEFAULT};
use crate::broker::router::table::SlotIndex;
use crate::codec::frame;
use crate::effect::Actions;
use crate::model::catalogue::{Catalogue, Entry};
use crate::model::pattern::Pattern;
use crate::model::refusal::{PublishError, SizeLimit};
use crate::users::namespaces::Namespaces;

/// The serial number of the publisher of the messages that arrive through the bridge. No client has it.
pub(in crate::broker) const BRIDGE: u64 = 0;

/// What the router knows about the bridge, if the node has one.
#[derive(Debug)]
pub(crate) struct Exports {
    namespaces: Arc<Namespaces>,
    /// The channel in each slot of the subscription table, if it can be bridged. The router has no catalogue.
    names: Vec<Option<(ChannelId, ChannelName)>>,
    payload_max: usize,
}

/// The name of a pub-sub channel. A channel that was created with another pattern is not bridged, whatever its namespace says. Nor is a feed.
fn bridgeable_name(catalogue: &Catalogue, channel: ChannelId) -> Option<&ChannelName> {
    let is_pub_sub = catalogue.is(channel, |channel| channel.pattern == Pattern::PubSub && channel.feed.is_none());
    if is_pub_sub { catalogue.name_of(channel) } else { None }
}

impl Exports {
    pub(in crate::broker) fn new(namespaces: Arc<Namespaces>) -> Self {
        Exports { namespaces, names: Vec::new(), payload_max: PAYLOAD_MAX_DEFAULT }
    }

    /// Returns whether the namespaces differ from the previous ones, by pointer.
    pub(in crate::broker) fn set_namespaces(&mut self, namespaces: &Arc<Namespaces>) -> bool {
        !Arc::ptr_eq(&std::mem::replace(&mut self.namespaces, namespaces.clone()), namespaces)
    }

    pub(in crate::broker) fn set_payload_max(&mut self, bytes: usize) {
        self.payload_max = bytes;
    }

    pub(in crate::broker) fn fits(&self, payload: &[u8]) -> bool {
        payload.len() <= self.payload_max
    }

    /// The error for a payload that does not fit.
    pub(in crate::broker) fn too_large(&self) -> PublishError {
        PublishError::TooLargeForBridge(SizeLimit::new(self.payload_max as u64))
    }

    pub(in crate::broker) fn is_exported(&self, name: &ChannelName) -> bool {
        self.namespaces.bridge(name).is_out
    }

    /// The name of a channel whose messages go out.
    pub(in crate::broker) fn exported<'c>(&self, catalogue: &'c Catalogue, id: ChannelId) -> Option<&'c ChannelName> {
        bridgeable_name(catalogue, id).filter(|name| self.is_exported(name))
    }

    /// The name of a channel that receives messages from the bridge.
    pub(in crate::broker) fn imported<'c>(&self, catalogue: &'c Catalogue, id: ChannelId) -> Option<&'c ChannelName> {
        bridgeable_name(catalogue, id).filter(|name| self.namespaces.bridge(name).is_in)
    }

    /// The name under which a publisher's messages go out.
    fn name_for(&self, sender: &Sender) -> Option<&ChannelName> {
        let (channel, name) = self.names.get(sender.slot)?.as_ref()?;
        (*channel == sender.channel && sender.client.serial != BRIDGE && self.is_exported(name)).then_some(name)
    }

    fn set_slot(&mut self, slot: SlotIndex, catalogue: &Catalogue, channel: ChannelId) {
        if self.names.len() <= slot {
            self.names.resize(slot + 1, None);
        }
        if let Some(entry) = self.names.get_mut(slot) {
            *entry = bridgeable_name(catalogue, channel).map(|name| (channel, name.clone()));
        }
    }
}

/// Sends a batch to the link.
pub(in crate::broker) fn export(name: &ChannelName, key: Option<u128>, frames: &[u8], out: &mut Actions) {
    if !frames.is_empty() {
        // A copy, because a slice would keep the router's whole buffer alive while it is queued.
        out.send_to_bridge(Export { name: name.clone(), key, frames: Bytes::copy_from_slice(frames) });
    }
}

impl Router {
    /// The slot of a channel of the catalogue, which is allocated if necessary.
    #[inline]
    pub(in crate::broker) fn slot_for(
        &mut self,
        catalogue: &Catalogue,
        channel: ChannelId,
        entry: &Entry,
    ) -> SlotIndex {
        self.table.find(channel).unwrap_or_else(|| {
            let slot = self.table.find_or_insert(channel, &entry.channel, entry.since);
            if let Some(exports) = &mut self.exports {
                exports.set_slot(slot, catalogue, channel);
            }
            slot
        })
    }

    /// [`Router::publish`] on a node with a bridge.
    #[inline(never)]
    pub(super) fn publish_and_export(&mut self, sender: Sender, frames: &Bytes, back: bool, out: &mut Actions) {
        let Some(frames) = self.without_oversized(&sender, frames.clone()) else { return };
        if let Some(name) = self.exports.as_ref().and_then(|exports| exports.name_for(&sender)) {
            export(name, None, &frames, out);
        }
        self.publish_in_cluster(sender, &frames, frame::count(&frames), back, out);
    }

    /// Refuses the messages of a batch that should go out and are too large for that. Returns the others, if there are any.
    #[inline(never)]
    pub(super) fn without_oversized(&mut self, sender: &Sender, frames: Bytes) -> Option<Bytes> {
        let exports =
            self.exports.as_ref().filter(|exports| !exports.fits(&frames) && exports.name_for(sender).is_some());
        let Some(exports) = exports else { return Some(frames) };
        let mut accepted = BytesMut::new();
        for message in frame::ranges(&frames).filter_map(|range| frames.get(range)) {
            match frame::own(message).all(|(_, payload)| exports.fits(payload)) {
                true => accepted.extend_from_slice(message),
                false => self.refused.push((sender.client, exports.too_large())),
            }
        }
        (!accepted.is_empty()).then(|| accepted.freeze())
    }
}
