//! The frame that marks the end of a closed stream.
//!
//! It is stored and replicated like a message, and has an offset of its own. It is an annotated frame with a reserved name, so no
//! client can publish it. It must never be written to a client.

use super::frame;

/// An annotated frame without a user, with the name `wrs.end`, and with an empty text.
pub(crate) const END_FRAME: &[u8] = b"\x83\x0b\x00\x07wrs.end\x81\x00";
/// The name in its annotation.
pub(crate) const END_NAME: &[u8] = b"wrs.end";
/// What the frame would count towards a history's `bytes`, if it were a message.
pub(crate) const END_BYTES: u64 = END_NAME.len() as u64;

/// Returns whether `frame` is the end and nothing else.
#[inline]
pub(crate) fn is_end(frame: &[u8]) -> bool {
    frame == END_FRAME
}

/// Returns whether the last frame of a batch or a page is the end.
#[inline]
pub(crate) fn has_end(frames: &[u8]) -> bool {
    frames.ends_with(END_FRAME) && is_last_frame_the_end(frames)
}

/// The payload of a binary message may end with the same bytes.
#[cold]
fn is_last_frame_the_end(frames: &[u8]) -> bool {
    frame::ranges(frames).last().and_then(|range| frames.get(range)).is_some_and(is_end)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::frame::OpCode;

    #[test]
    fn the_end_is_an_annotated_frame_that_no_message_can_imitate() {
        let mut frames = BytesMut::new();
        frame::encode_annotated(&mut frames, [b"", b"wrs.end", b""], OpCode::Text, b"");
        assert!(is_end(&frames) && has_end(&frames));
        frames.clear();
        frame::encode(&mut frames, OpCode::Binary, END_FRAME);
        assert!(!has_end(&frames));
        frames.extend_from_slice(END_FRAME);
        assert!(has_end(&frames) && !is_end(&frames));
    }
}
