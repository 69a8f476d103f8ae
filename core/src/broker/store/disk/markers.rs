//! The storage requests for a feed's *markers*, which show the nodes that can have messages for it in memory.
//!
//! A marker is stored like a webhook's offset, under the feed's own key and the node's session. It is deleted with the feed's positions,
//! and releases without markers never read it.

use wrs_storage::protocol::{Blob, ChannelKey, Operation, Request, decode, encode};

use super::{Disk, Query, Write};
use crate::base::id::NodeSession;
use crate::broker::bus::Bus;
use crate::broker::history::event::MarkerResult;
use crate::model::feed::FeedKey;
use crate::record::versions::FEED_MARKERS_SINCE;

/// The version of the format, and the marker's epoch. This is a stored format.
type Marker = (u8, u64);

/// A marker of an unknown format still counts, as that of the youngest node.
pub(super) fn listed(stored: Vec<(u64, Blob)>) -> MarkerResult {
    let epoch = |blob: Blob| decode::<Marker>(&blob.0).map_or(u64::MAX, |(_, epoch)| epoch);
    MarkerResult::Listed(stored.into_iter().map(|(node, blob)| (NodeSession(node), epoch(blob))).collect())
}

impl Disk {
    pub(in crate::broker::store) fn list_markers(&mut self, bus: &mut Bus, feed: FeedKey) {
        let ticket = bus.next_ticket().0;
        self.query(bus, ticket, Request::ListOffsets { ticket, channel: ChannelKey(feed.0) }, Query::Markers(feed));
    }

    pub(in crate::broker::store) fn set_marker(
        &mut self,
        bus: &mut Bus,
        feed: FeedKey,
        node: NodeSession,
        epoch: Option<u64>,
    ) {
        let offset = epoch.map(|epoch| Blob(encode(&(FEED_MARKERS_SINCE, epoch))));
        self.write(bus, ChannelKey(feed.0), Operation::SetOffset { consumer: node.0, offset }, Write::Marker(feed));
    }
}
