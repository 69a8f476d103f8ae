//! Types and helpers for a wildcard subscription's *snapshot*: the latest message of each matching channel, which is sent at the start.

use bytes::Bytes;

use super::page::batches;
use super::stream_end::take_end;
use crate::base::cursor::{Cursor, Since};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::codec::frame;
use crate::model::catalogue::Catalogue;
use crate::peer_message::wildcards::Value;
use crate::peer_message::{Page, Wanted};

/// A snapshot is read in steps. A step, and each response to it, takes no further message once it has this many bytes.
pub(in crate::broker) const STEP_BYTES: usize = 64 << 10;

/// How a store refers to a history. A history in Redis goes by its name, because it may be missing from this node's catalogue.
#[derive(Clone, Debug)]
pub(in crate::broker) enum HistoryRef {
    Id(ChannelId),
    Name(ChannelName),
}

impl HistoryRef {
    /// `None` if the channel has been removed.
    pub(in crate::broker) fn name<'a>(&'a self, catalogue: &'a Catalogue) -> Option<&'a ChannelName> {
        match self {
            HistoryRef::Id(channel) => catalogue.name_of(*channel),
            HistoryRef::Name(name) => Some(name),
        }
    }

    /// The reference's approximate memory.
    pub(in crate::broker) fn bytes(&self) -> usize {
        size_of::<Self>() + if let HistoryRef::Name(name) = self { name.as_str().len() } else { 0 }
    }
}

/// A name that a snapshot examines, and its history if that can have a latest message.
#[derive(Debug)]
pub(in crate::broker) struct Listed {
    pub(in crate::broker) name: ChannelName,
    pub(in crate::broker) history: Option<HistoryRef>,
}

/// The latest message of a history, and the cursor before it.
#[derive(Debug)]
pub(in crate::broker) struct LatestValue {
    pub(in crate::broker) history: HistoryRef,
    pub(in crate::broker) before: Cursor,
    pub(in crate::broker) time: u64,
    pub(in crate::broker) frame: Bytes,
}

/// The read that finds the latest message. It asks for two, because the last may be the end marker of a closed stream.
pub(in crate::broker) const WANTED: Wanted =
    Wanted { since: Since::Last(2), before: None, limit: 2, newest: true, follow: false };

/// The last message in the response to [`WANTED`].
pub(in crate::broker) fn of_page(channel: ChannelId, mut page: Page) -> Option<Value> {
    take_end(&mut page);
    let batch = batches(&page).last()?;
    let (range, offset) = frame::ranges(&batch.frames).zip(batch.before.offset..).last()?;
    let before = Cursor { offset, ..batch.before };
    Some(Value { channel, before, time: batch.time, frame: batch.frames.slice(range) })
}
