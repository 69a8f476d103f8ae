//! Removes message metadata from peer messages for nodes that cannot read it.
//!
//! Metadata is only accepted while all members support it. An older node can still join later, and then receives logs and batches
//! that already have some.

use bytes::{Bytes, BytesMut};

use super::{AssignedBatch, LinkMessage, PageRun};
use crate::codec::{frame, meta};

impl LinkMessage {
    /// Returns whether any client message in it has metadata.
    #[inline]
    pub(crate) fn has_meta(&self) -> bool {
        match self {
            LinkMessage::Publish { frames, .. } => frame::is_annotated(frames),
            LinkMessage::Deliver { parcel: assigned, .. } => frame::is_annotated(&assigned.frames),
            LinkMessage::Put { put, .. } => frame::is_annotated(&put.frames),
            LinkMessage::Live { live, .. } => frame::is_annotated(&live.frames),
            LinkMessage::Copy { run, .. } => frame::is_annotated(&run.put.frames),
            LinkMessage::Page { page, .. } => meta::any_in(&page.frames),
            LinkMessage::Piece { piece, .. } => meta::any_in(&piece.frames),
            _ => false,
        }
    }

    /// Removes all metadata. Call this before the message is charged to a flow control window, because its size changes.
    #[cold]
    pub(crate) fn strip_meta(&mut self) {
        match self {
            LinkMessage::Publish { frames, .. } => *frames = meta::strip(frames),
            LinkMessage::Deliver { parcel: assigned, .. } => strip_assigned_batch(assigned),
            LinkMessage::Put { put, .. } => put.frames = meta::strip(&put.frames),
            LinkMessage::Live { live, .. } => live.frames = meta::strip(&live.frames),
            LinkMessage::Copy { run, .. } => run.put.frames = meta::strip(&run.put.frames),
            LinkMessage::Page { page, .. } => strip_batches(&mut page.runs, &mut page.frames),
            LinkMessage::Piece { piece, .. } => strip_batches(&mut piece.runs, &mut piece.frames),
            _ => {}
        }
    }
}

fn strip_assigned_batch(AssignedBatch { handed: recipients, frames, .. }: &mut AssignedBatch) {
    let mut plain = BytesMut::new();
    for part in recipients {
        let start = plain.len();
        plain.extend_from_slice(frame::without_annotation(&part.frame(frames)));
        part.start = start;
        part.end = plain.len();
    }
    *frames = plain.freeze();
}

fn strip_batches(batches: &mut [PageRun], frames: &mut Bytes) {
    let mut plain = BytesMut::with_capacity(frames.len());
    for batch in batches {
        let stripped = meta::strip(&frames.split_to(batch.bytes.min(frames.len())));
        batch.bytes = stripped.len();
        plain.extend_from_slice(&stripped);
    }
    *frames = plain.freeze();
}
