//! Reliable delivery between two node sessions. Messages are numbered from 1, retained until the peer acknowledges
//! them, and retransmitted after a reconnect.
//!
//! Sequence numbers are implicit: each connection announces its first number, and both ends count from there. The
//! receiver skips duplicates, so each message is delivered once and in order across any number of reconnects. For
//! example, if the connection breaks after messages 1 to 5 were sent and 1 to 3 were received, the next connection
//! starts at 4 or earlier, and the receiver skips everything up to 3.
//!
//! The send queue has no size limit. Callers bound it with their own flow control, and can query the unacknowledged bytes.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::fault::LinkFault;
use super::frame::{self, LARGE, PART, RELIABLE};
use crate::base::time::Time;
use crate::peer_message::{LinkMessage, Payload};

/// The size at which a segment of small messages is closed. Acknowledged messages are freed one segment at a time.
const SEGMENT_BYTES: usize = 32 << 10;
/// Segments up to this size are not worth splitting into parts. A segment of small messages never exceeds it.
const UNSPLIT_BYTES_MAX: usize = SEGMENT_BYTES + 2 * LARGE;
/// The receiver acknowledges immediately once this many bytes are unacknowledged.
const ACK_BYTES: usize = 32 << 10;

/// Consecutive, complete `RELIABLE` frames.
#[derive(Clone, Debug)]
struct Segment {
    /// The sequence number of the first message.
    first: u64,
    /// The sequence number of the last message.
    last: u64,
    frames: Bytes,
    /// The payload of the last frame if it is large, kept separately to avoid a copy.
    payload: Bytes,
}

impl Segment {
    fn len(&self) -> usize {
        self.frames.len() + self.payload.len()
    }
}

/// Reliable messages to one node session.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// The sequence number of the last queued message.
    last: u64,
    segments: VecDeque<Segment>,
    /// How many of the retained segments have been sent on this connection.
    sent: usize,
    /// How many bytes of the next segment have been sent in parts.
    sent_in_parts: usize,
    /// Frames that are not in a segment yet. There are `open_count` of them, and the last has the number `last`.
    open: BytesMut,
    open_count: u64,
    /// The total size of the retained segments.
    segment_bytes: usize,
    scratch: BytesMut,
}

impl SendQueue {
    /// Queues a message. Returns false if it cannot be encoded, or if it does not fit a frame of `limit` bytes.
    pub(super) fn put(&mut self, now: Time, message: &LinkMessage, limit: usize) -> bool {
        self.scratch.clear();
        let Some(payload) = message.encode(now, &mut self.scratch) else { return false };
        let body = self.scratch.len() + payload.bytes();
        if body >= limit {
            return false;
        }
        self.last += 1;
        self.open_count += 1;
        match payload {
            Payload::Whole(payload) if payload.len() >= LARGE => {
                frame::put_head(&mut self.open, RELIABLE, &[&self.scratch, &payload]);
                self.open.put_slice(&self.scratch);
                self.close_segment(payload);
            }
            payload => {
                let pieces = std::iter::once(&self.scratch[..]).chain(payload.pieces());
                frame::put_pieces(&mut self.open, RELIABLE, body, pieces);
                if self.open.len() >= SEGMENT_BYTES {
                    self.close_segment(Bytes::new());
                }
            }
        }
        true
    }

    fn close_segment(&mut self, payload: Bytes) {
        let frames = self.open.split().freeze();
        self.push_segment(frames, payload);
    }

    /// Retains the open frames as a segment.
    fn push_segment(&mut self, frames: Bytes, payload: Bytes) {
        let first = self.last - self.open_count + 1;
        self.open_count = 0;
        self.segment_bytes += frames.len() + payload.len();
        self.segments.push_back(Segment { first, last: self.last, frames, payload });
    }

    /// Returns whether any message has not been sent on this connection yet.
    pub(super) fn is_waiting(&self) -> bool {
        self.sent < self.segments.len() || self.open_count > 0
    }

    /// Returns the next two buffers to send on this connection. They hold a whole segment, or one [`PART`] of a segment
    /// that is longer than `part_bytes`.
    pub(super) fn next(&mut self, part_bytes: usize) -> Option<(Bytes, Bytes)> {
        if self.sent == self.segments.len() && self.open_count > 0 {
            self.close_segment(Bytes::new());
        }
        let segment = self.segments.get(self.sent)?;
        if self.sent_in_parts == 0 && segment.len() <= part_bytes.max(UNSPLIT_BYTES_MAX) {
            self.sent += 1;
            return Some((segment.frames.clone(), segment.payload.clone()));
        }
        let (source, start) = match self.sent_in_parts.checked_sub(segment.frames.len()) {
            Some(start) => (&segment.payload, start),
            None => (&segment.frames, self.sent_in_parts),
        };
        let part = source.slice(start..source.len().min(start.saturating_add(part_bytes)));
        self.sent_in_parts += part.len();
        if self.sent_in_parts == segment.len() {
            self.sent += 1;
            self.sent_in_parts = 0;
        }
        let mut head = BytesMut::new();
        frame::put_head(&mut head, PART, &[&part]);
        Some((head.freeze(), part))
    }

    /// If only small, new messages are waiting, returns them in one buffer with `suffix` appended. That suffix is not
    /// retained.
    pub(super) fn next_with(&mut self, suffix: &[u8]) -> Option<Bytes> {
        if self.sent < self.segments.len() || self.open_count == 0 {
            return None;
        }
        let message = self.open.len();
        self.open.put_slice(suffix);
        let whole = self.open.split().freeze();
        self.push_segment(whole.slice(..message), Bytes::new());
        self.sent = self.segments.len();
        Some(whole)
    }

    /// Starts a new connection to a peer that has received all messages up to `delivered`. Returns the first sequence
    /// number that this connection will carry.
    ///
    /// # Errors
    /// The peer claims a message that was never sent.
    pub(super) fn resume(&mut self, delivered: u64) -> Result<u64, LinkFault> {
        // Messages that the peer has received can be freed now, whichever connection carried them.
        self.sent = self.segments.len();
        self.acknowledged(delivered)?;

        // The remaining messages may have been lost with the previous connection, so they are sent again.
        self.sent = 0;
        self.sent_in_parts = 0;
        let first = self.segments.front().map(|segment| segment.first);
        Ok(first.unwrap_or(self.last - self.open_count + 1))
    }

    /// Handles an acknowledgement of all messages up to `number`.
    ///
    /// # Errors
    /// No message with that number has been sent.
    pub(super) fn acknowledged(&mut self, number: u64) -> Result<(), LinkFault> {
        if number > self.last - self.open_count {
            return Err(LinkFault::Miscounted);
        }
        // Free only segments that were sent on this connection. The previous connection may have delivered messages
        // beyond this one's start, and the peer's count relies on receiving them again.
        while let Some(segment) = self.segments.pop_front_if(|segment| self.sent > 0 && segment.last <= number) {
            self.segment_bytes -= segment.len();
            self.sent -= 1;
        }
        Ok(())
    }

    /// Returns the bytes that the peer has not acknowledged.
    pub(super) fn unacknowledged(&self) -> usize {
        self.segment_bytes + self.open.len()
    }
}

/// Reliable messages from one node session.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The sequence number of the last delivered message.
    delivered: u64,
    /// The sequence number of the next message on this connection. `None` before its `START` frame.
    next: Option<u64>,
    /// Bytes received since the last acknowledgement.
    unacked_bytes: usize,
    /// The deadline for acknowledging them.
    pub(super) ack_at: Option<Time>,
}

impl Inbox {
    /// Returns the sequence number of the last delivered message.
    pub(super) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Starts a new connection, on which the peer was sent [`Inbox::delivered`].
    pub(super) fn reconnected(&mut self) {
        *self = Inbox { delivered: self.delivered, ..Inbox::default() };
    }

    /// Handles the peer's `START` frame, which announces the first sequence number on this connection.
    ///
    /// # Errors
    /// The peer has skipped messages, or has already sent `START`.
    pub(super) fn start(&mut self, number: u64) -> Result<(), LinkFault> {
        if self.next.is_some() {
            return Err(LinkFault::OutOfTurn);
        }
        if number == 0 || number > self.delivered.saturating_add(1) {
            return Err(LinkFault::Miscounted);
        }
        self.next = Some(number);
        Ok(())
    }

    /// Handles a `RELIABLE` frame. Returns the message unless it is a duplicate.
    ///
    /// # Errors
    /// The bytes are not a valid message, or the peer has not sent `START`.
    pub(super) fn take(&mut self, now: Time, body: Bytes) -> Result<Option<LinkMessage>, LinkFault> {
        let number = self.next.ok_or(LinkFault::OutOfTurn)?;
        self.unacked_bytes = self.unacked_bytes.saturating_add(body.len());
        let message = if number > self.delivered {
            let message = LinkMessage::decode(body, now).ok_or(LinkFault::Malformed)?;
            self.delivered = number;
            Some(message)
        } else {
            None
        };
        self.next = Some(number.saturating_add(1));
        Ok(message)
    }

    /// Returns whether any received message is unacknowledged.
    pub(super) fn has_unacked(&self) -> bool {
        self.unacked_bytes > 0
    }

    /// Returns whether an acknowledgement is due now, even if there is nothing else to send.
    pub(super) fn is_ack_due(&self, now: Time) -> bool {
        self.unacked_bytes >= ACK_BYTES || self.ack_at.is_some_and(|at| at <= now)
    }

    /// Marks everything as acknowledged, and returns the sequence number to send in the `ACK` frame.
    pub(super) fn acknowledge(&mut self) -> u64 {
        self.unacked_bytes = 0;
        self.ack_at = None;
        self.delivered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
    use crate::link::frame::{Decoder, PREFACE};

    fn message(number: u64, bytes: usize) -> LinkMessage {
        LinkMessage::Publish {
            channel: ChannelId::from_bits(1, 4),
            frames: Bytes::from(vec![0; bytes]),
            from: ClientId { session: NodeSession(1), shard: ShardId(1), serial: number },
            back: false,
        }
    }

    fn queue(sizes: &[usize]) -> SendQueue {
        let mut queue = SendQueue::default();
        for (number, bytes) in (1..).zip(sizes) {
            assert!(queue.put(Time::ZERO, &message(number, *bytes), 1 << 20));
        }
        queue
    }

    /// Delivers all waiting messages to `inbox`, and returns the serials of those that are not duplicates.
    fn arrive(queue: &mut SendQueue, from: u64, inbox: &mut Inbox) -> Vec<u64> {
        let mut frames = Decoder::default();
        frames.push(&PREFACE);
        while let Some((small, large)) = queue.next(usize::MAX) {
            frames.push(&small);
            frames.push(&large);
        }
        inbox.reconnected();
        inbox.start(from).unwrap();
        let mut got = Vec::new();
        while let Some((kind, body)) = frames.next(1 << 20).unwrap() {
            assert_eq!(kind, RELIABLE);
            if let Some(LinkMessage::Publish { from, .. }) = inbox.take(Time::ZERO, body).unwrap() {
                got.push(from.serial);
            }
        }
        got
    }

    #[test]
    fn a_new_connection_resumes_after_the_delivered_messages() {
        let mut queue = queue(&[10, 10, LARGE, 10, 10]);
        let mut inbox = Inbox::default();
        assert_eq!(queue.resume(0), Ok(1));
        assert_eq!(arrive(&mut queue, 1, &mut inbox), [1, 2, 3, 4, 5]);
        // If the peer had received two frames of the first segment, the whole segment is resent and those two are
        // skipped.
        let mut inbox = Inbox { delivered: 2, ..Inbox::default() };
        let from = queue.resume(2).unwrap();
        assert_eq!(from, 1);
        assert_eq!(arrive(&mut queue, from, &mut inbox), [3, 4, 5]);
        assert_eq!(queue.resume(3), Ok(4));
        assert_eq!(queue.resume(5), Ok(6));
        assert_eq!(queue.unacknowledged(), 0);
        assert!(arrive(&mut queue, 6, &mut inbox).is_empty());
    }

    #[test]
    fn an_acknowledgement_ahead_of_the_new_connection_skips_no_number() {
        let mut queue = queue(&[LARGE; 3]);
        let mut inbox = Inbox { delivered: 2, ..Inbox::default() };
        let from = queue.resume(0).unwrap();
        queue.acknowledged(2).unwrap();
        assert_eq!(arrive(&mut queue, from, &mut inbox), [3]);
    }

    #[test]
    fn invalid_sequence_numbers_are_faults() {
        let mut queue = queue(&[10]);
        assert_eq!(queue.acknowledged(1), Err(LinkFault::Miscounted), "it has not been sent yet");
        assert!(queue.next(usize::MAX).is_some());
        assert_eq!(queue.acknowledged(2), Err(LinkFault::Miscounted));
        assert_eq!(queue.acknowledged(1), Ok(()));
        assert_eq!(queue.acknowledged(0), Ok(()), "a stale acknowledgement is harmless");
        let mut inbox = Inbox::default();
        assert_eq!(inbox.start(0), Err(LinkFault::Miscounted));
        assert_eq!(inbox.start(2), Err(LinkFault::Miscounted), "message 1 is skipped");
        assert_eq!(inbox.take(Time::ZERO, Bytes::new()).err(), Some(LinkFault::OutOfTurn));
        assert_eq!(inbox.start(1), Ok(()));
        assert_eq!(inbox.start(1), Err(LinkFault::OutOfTurn));
        assert_eq!(inbox.take(Time::ZERO, Bytes::new()).err(), Some(LinkFault::Malformed));
    }

    #[test]
    fn acknowledged_segments_are_freed() {
        let mut queue = queue(&[1_000; 200]);
        while queue.next(usize::MAX).is_some() {}
        let all = queue.unacknowledged();
        queue.acknowledged(100).unwrap();
        assert!(queue.unacknowledged() < all / 2 + SEGMENT_BYTES + 2_000);
        assert!(queue.segments.iter().all(|segment| segment.len() < SEGMENT_BYTES + 2_000));
    }

    #[test]
    fn an_oversized_message_is_not_queued() {
        let mut queue = SendQueue::default();
        assert!(!queue.put(Time::ZERO, &message(1, 1_000), 1_000));
        assert!(!queue.is_waiting() && queue.unacknowledged() == 0);
        assert_eq!(queue.resume(0), Ok(1));
    }

    #[test]
    fn control_frames_are_appended_to_small_messages_but_not_retained() {
        let mut queue = queue(&[10]);
        let whole = queue.next_with(b"word").unwrap();
        assert_eq!(queue.unacknowledged(), whole.len() - 4);
        assert!(queue.next_with(b"word").is_none() && queue.next(usize::MAX).is_none());
        assert_eq!(queue.resume(0), Ok(1));
        assert!(queue.next_with(b"word").is_none(), "a retransmission has no suffix");
        assert_eq!(queue.next(usize::MAX).unwrap().0, whole.slice(..whole.len() - 4));
    }

    #[test]
    fn an_ack_is_due_at_the_byte_threshold_or_the_deadline() {
        let (mut inbox, now) = (Inbox::default(), Time::from_millis(5));
        inbox.start(1).unwrap();
        assert!(!inbox.has_unacked() && !inbox.is_ack_due(now));
        let mut body = BytesMut::new();
        message(1, 0).encode(now, &mut body).unwrap();
        body.put_bytes(0, ACK_BYTES / 2);
        let body = body.freeze();
        inbox.take(now, body.clone()).unwrap();
        assert!(inbox.has_unacked() && !inbox.is_ack_due(now));
        inbox.ack_at = Some(now);
        assert!(inbox.is_ack_due(now));
        inbox.take(now, body).unwrap();
        inbox.ack_at = None;
        assert!(inbox.is_ack_due(now));
        assert_eq!(inbox.acknowledge(), 2);
        assert!(!inbox.has_unacked() && !inbox.is_ack_due(now));
    }
}
