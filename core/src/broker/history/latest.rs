//! Reads the latest message of a history for a snapshot, from a primary or from the partition.

use super::page::batches;
use super::stream_end::take_end;
use crate::base::cursor::{Cursor, Since};
use crate::base::id::ChannelId;
use crate::codec::frame;
use crate::peer_message::wildcards::Value;
use crate::peer_message::{Page, Wanted};

/// A step of a snapshot, and each response to it, takes no further message once it has this many bytes.
pub(in crate::broker) const STEP_BYTES: usize = 64 << 10;

/// Two messages, because the last one may be the end of a closed stream.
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
