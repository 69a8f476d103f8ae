//! Assembles WebSocket frames into messages (RFC 6455 sections 5.4 to 5.6 and 7). It handles fragments, interleaved control
//! frames, UTF-8 validation and close frames.
//!
//! Each connection has one [`Reader`], which only parses and leaves responses to the caller. An idle connection holds no buffer,
//! and memory grows with the bytes received rather than with a declared length. A fault is reported as soon as it can be
//! detected, even within a frame.

use std::borrow::Cow;
use std::mem;

use super::Progress;
use super::deflate::{self, Inflate};
use super::frame::{self, CloseCode, Fault, HEADER_BYTES_MAX, Header, OpCode};
use super::payload::{Gathered, Payload};

/// The kind of data in a message, which the relay does not change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Kind {
    /// UTF-8.
    Text,
    /// Any bytes.
    Binary,
}

/// The size limit of a JSON document that contains messages. Escapes and Base64 make a payload longer.
pub fn document_bytes_max(message_bytes_max: usize) -> usize {
    /// The room for the fields around a payload.
    const ENVELOPE_BYTES_MAX: usize = 16 << 10;
    message_bytes_max.saturating_mul(2).saturating_add(ENVELOPE_BYTES_MAX)
}

impl Kind {
    /// The opcode of a frame that holds a whole message of this kind.
    pub const fn opcode(self) -> OpCode {
        match self {
            Kind::Text => OpCode::Text,
            Kind::Binary => OpCode::Binary,
        }
    }
}

/// The limits on what a connection may send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum size of a message in bytes, after decompression (`WRS_MAX_MESSAGE_SIZE`).
    pub message_bytes_max: u64,
}

/// A message or control frame from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item<'a> {
    /// A whole message. A text's payload is valid UTF-8.
    Message {
        /// Text or binary.
        kind: Kind,
        /// The data. It is borrowed if the message arrived in one piece or was decompressed.
        payload: Cow<'a, [u8]>,
    },
    /// A ping, whose payload must be returned in a pong.
    Ping(Cow<'a, [u8]>),
    /// A pong, which may be unsolicited.
    Pong(Cow<'a, [u8]>),
    /// A close frame, after which the client sends nothing. Respond with a close frame that has the same code, if there is one.
    Close {
        /// The close code, which has been validated, if there is one.
        code: Option<CloseCode>,
        /// The reason that the client gives. Empty without a code.
        reason: Cow<'a, str>,
    },
}

/// An [`Item`] that keeps a reassembled payload in its own buffer, so that the router can take that over without copying.
#[derive(Debug)]
pub(crate) enum Found<'a> {
    Message(Kind, Payload<'a>),
    Ping(Payload<'a>),
    Pong(Payload<'a>),
    Close(Option<CloseCode>, String),
}

impl<'a> From<Found<'a>> for Item<'a> {
    #[inline]
    fn from(found: Found<'a>) -> Self {
        match found {
            Found::Message(kind, payload) => Item::Message { kind, payload: payload.into() },
            Found::Ping(payload) => Item::Ping(payload.into()),
            Found::Pong(payload) => Item::Pong(payload.into()),
            Found::Close(code, reason) => Item::Close { code, reason: reason.into() },
        }
    }
}

/// The result of a read: an item, `None` at the end of the input, or a fault.
type Outcome<'a> = Result<Option<Found<'a>>, Fault>;

/// The unconsumed bytes of one socket read. They are modified, because payloads are unmasked in place.
#[derive(Debug)]
pub struct Input<'a> {
    rest: &'a mut [u8],
}

impl<'a> Input<'a> {
    /// Wraps the bytes of a read.
    pub fn new(bytes: &'a mut [u8]) -> Self {
        Input { rest: bytes }
    }

    /// Whether all bytes have been consumed.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// How many bytes are left.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    /// Consumes `count` bytes, or all that remain if there are fewer.
    #[inline]
    fn take(&mut self, count: usize) -> &'a mut [u8] {
        let rest = mem::take(&mut self.rest);
        let (taken, rest) = rest.split_at_mut(count.min(rest.len()));
        self.rest = rest;
        taken
    }
}

/// Reads one connection's messages. Between messages, it takes two words and no heap memory.
#[derive(Debug, Default)]
pub struct Reader {
    state: State,
}

#[derive(Debug, Default)]
enum State {
    /// Between two messages, at a frame's first byte.
    #[default]
    Idle,
    /// Within a frame or between a message's fragments.
    Within(Box<Partial>),
    /// After a close frame or a fault. Further input is discarded (RFC 6455 sections 5.5.1 and 7.1.7).
    Ended,
}

impl Reader {
    /// Creates a reader for a new connection.
    pub fn new() -> Self {
        Self::default()
    }

    /// Consumes `input` up to the end of the next item. Call it repeatedly until it returns `None`, which means that the input is
    /// exhausted. The reader buffers any incomplete frame.
    ///
    /// If compression was negotiated, pass the shard's decompressor as `inflate` in every call. Otherwise always pass `None`.
    ///
    /// # Errors
    /// A fault with the close code to send: 1002, 1007 or 1009. After a fault or an [`Item::Close`], all further input is discarded.
    #[inline(always)]
    pub fn next<'s, 'a: 's>(
        &mut self,
        input: &mut Input<'a>,
        limits: &Limits,
        inflate: Option<&'s mut Inflate>,
    ) -> Result<Option<Item<'s>>, Fault> {
        Ok(self.read(input, limits, inflate)?.map(Item::from))
    }

    /// Like [`Reader::next`], but a reassembled payload stays in its buffer.
    #[inline(always)]
    pub(crate) fn read<'s, 'a: 's>(
        &mut self,
        input: &mut Input<'a>,
        limits: &Limits,
        inflate: Option<&'s mut Inflate>,
    ) -> Outcome<'s> {
        if input.is_empty() {
            return Ok(None);
        }
        if let Some((kind, payload)) = self.next_plain(input, limits) {
            return Ok(Some(Found::Message(kind, Payload::Borrowed(payload))));
        }
        self.next_of_any_kind(input, limits, inflate)
    }

    /// Returns how many payload bytes of the current frame are still missing, if its payload is longer than `length`. Otherwise
    /// returns 0.
    pub fn missing_beyond(&self, length: usize) -> usize {
        let State::Within(partial) = &self.state else { return 0 };
        let frame = partial.frame.as_ref().filter(|frame| frame.header.length > length as u64);
        frame.map_or(0, |frame| usize::try_from(frame.header.length - frame.arrived).unwrap_or(usize::MAX))
    }

    /// Whether a frame or a fragmented message is incomplete.
    #[inline]
    pub(crate) fn is_within(&self) -> bool {
        matches!(self.state, State::Within(_))
    }

    /// Returns the memory that an incomplete message takes.
    pub(crate) fn progress(&self, limits: &Limits) -> Option<Progress> {
        let State::Within(partial) = &self.state else { return None };
        let Message { first, payload, .. } = partial.message.as_ref()?;
        let total = match &partial.frame {
            Some(Frame { header, arrived }) if header.fin && !header.opcode.is_control() => {
                (header.length - arrived).saturating_add(payload.len() as u64)
            }
            _ => wire_bytes_max(limits, first.rsv1),
        };
        let total = usize::try_from(total).unwrap_or(usize::MAX);
        Some(Progress { arrived: payload.len(), capacity: payload.capacity(), total })
    }

    fn message_mut(&mut self) -> Option<&mut Message> {
        let State::Within(partial) = &mut self.state else { return None };
        partial.message.as_mut()
    }

    /// Frees the memory for the parts of a message that have not arrived.
    pub(crate) fn shrink_to_fit(&mut self) {
        if let Some(message) = self.message_mut() {
            message.payload.shrink_to_fit();
        }
    }

    /// Drops what has arrived of an incomplete message. The rest is read as a binary message, to find the frames after it.
    pub(crate) fn discard_payload(&mut self) {
        if let Some(message) = self.message_mut() {
            message.first.opcode = OpCode::Binary;
            message.first.rsv1 = false;
            message.payload = Gathered::default();
            message.checked = 0;
        }
    }

    /// The fast path: consumes a valid, unfragmented and uncompressed message that has arrived whole. Anything else is left for
    /// [`Reader::next`].
    #[inline(always)]
    pub fn next_plain<'a>(&self, input: &mut Input<'a>, limits: &Limits) -> Option<(Kind, &'a [u8])> {
        match (&self.state, *input.rest.first()?) {
            (State::Idle, frame::WHOLE_TEXT) => Some((Kind::Text, plain_payload(Kind::Text, input, limits)?)),
            (State::Idle, frame::WHOLE_BINARY) => Some((Kind::Binary, plain_payload(Kind::Binary, input, limits)?)),
            _ => None,
        }
    }

    /// The general path, which handles every kind of frame. Only this path reports faults.
    #[inline(never)]
    fn next_of_any_kind<'s, 'a: 's>(
        &mut self,
        input: &mut Input<'a>,
        limits: &Limits,
        inflate: Option<&'s mut Inflate>,
    ) -> Outcome<'s> {
        let read = match self.state {
            State::Idle => match whole_frame(input, limits, inflate.is_some()) {
                Ok(Some((header, payload))) => item(&header, Payload::Borrowed(payload), limits, inflate).map(Some),
                Ok(None) => self.next_in_parts(input, limits, inflate),
                Err(fault) => Err(fault),
            },
            State::Within(_) => self.next_in_parts(input, limits, inflate),
            State::Ended => Ok(None),
        };
        match read {
            Ok(Some(Found::Close(..))) | Err(_) => self.state = State::Ended,
            Ok(_) => {}
        }
        if matches!(self.state, State::Ended) {
            input.take(usize::MAX);
        }
        read
    }

    /// Handles fragmented messages, and frames that span several reads.
    fn next_in_parts<'s>(
        &mut self,
        input: &mut Input<'_>,
        limits: &Limits,
        inflate: Option<&'s mut Inflate>,
    ) -> Outcome<'s> {
        let mut partial = match mem::take(&mut self.state) {
            State::Within(partial) => partial,
            State::Idle | State::Ended => Box::default(),
        };
        let Some((header, payload)) = partial.next(input, limits, inflate.is_some())? else {
            self.state = State::Within(partial);
            return Ok(None);
        };
        if partial.message.is_some() {
            self.state = State::Within(partial);
        }
        item(&header, Payload::Gathered(payload), limits, inflate).map(Some)
    }
}

/// Consumes the first frame if it is complete and valid. Otherwise leaves the input unchanged.
#[inline(always)]
fn plain_payload<'a>(kind: Kind, input: &mut Input<'a>, limits: &Limits) -> Option<&'a [u8]> {
    let header = frame::parse(input.rest, false).ok()?.filter(|header| header.length <= limits.message_bytes_max)?;
    let length = usize::try_from(header.length).ok()?;
    let payload = input.rest.get_mut(header.size..)?.get_mut(..length)?;
    if kind == Kind::Binary {
        frame::unmask(payload, header.mask, 0);
    } else if !frame::unmask_and_check_ascii(payload, header.mask) && std::str::from_utf8(payload).is_err() {
        // Restore the mask, so that the general path can parse the frame and report the fault.
        frame::unmask(payload, header.mask, 0);
        return None;
    }
    input.take(header.size + length).get(header.size..)
}

/// Consumes and unmasks the first frame, if it has arrived completely and is not a fragment.
#[inline]
fn whole_frame<'a>(
    input: &mut Input<'a>,
    limits: &Limits,
    compression: bool,
) -> Result<Option<(Header, &'a [u8])>, Fault> {
    let Some(header) = frame::parse(input.rest, compression)? else { return Ok(None) };
    let there = (input.rest.len() - header.size) as u64;
    if !header.fin || header.opcode == OpCode::Continuation || header.length > there {
        return Ok(None);
    }
    if !header.opcode.is_control() && header.length > wire_bytes_max(limits, header.rsv1) {
        return Err(Fault::TOO_BIG);
    }
    input.take(header.size);
    let payload = input.take(header.length as usize);
    frame::unmask(payload, header.mask, 0);
    Ok(Some((header, payload)))
}

/// How many bytes a message may take on the wire.
#[inline]
const fn wire_bytes_max(limits: &Limits, compressed: bool) -> u64 {
    if compressed { deflate::deflated_bytes_max(limits.message_bytes_max) } else { limits.message_bytes_max }
}

/// Converts a complete message or control frame into an item. `header` is the header of its first frame. Reassembled,
/// uncompressed text is not validated here, because that was done as it arrived.
#[inline]
fn item<'s>(
    header: &Header,
    payload: Payload<'s>,
    limits: &Limits,
    inflate: Option<&'s mut Inflate>,
) -> Result<Found<'s>, Fault> {
    let kind = match header.opcode {
        OpCode::Text => Kind::Text,
        OpCode::Binary => Kind::Binary,
        OpCode::Ping => return Ok(Found::Ping(payload)),
        OpCode::Pong => return Ok(Found::Pong(payload)),
        OpCode::Close => return close(&payload),
        OpCode::Continuation => return Err(STRAY_CONTINUATION),
    };
    let payload = match (header.rsv1, inflate) {
        (false, _) => payload,
        (true, Some(inflate)) => Payload::Borrowed(inflate.inflate(&payload, limits.message_bytes_max)?),
        (true, None) => return Err(Fault::protocol("reserved bit set")),
    };
    if kind == Kind::Text && matches!(payload, Payload::Borrowed(_)) && std::str::from_utf8(&payload).is_err() {
        return Err(Fault::NOT_UTF8);
    }
    Ok(Found::Message(kind, payload))
}

/// Parses a close frame's payload (RFC 6455 section 5.5.1).
fn close(payload: &[u8]) -> Result<Found<'static>, Fault> {
    let Some((code, reason)) = payload.split_first_chunk() else {
        return match payload {
            [] => Ok(Found::Close(None, String::new())),
            _ => Err(Fault::protocol("close frame has a truncated code")),
        };
    };
    let code = CloseCode(u16::from_be_bytes(*code));
    if !code.may_be_received() {
        return Err(Fault::protocol("invalid close code"));
    }
    let reason = std::str::from_utf8(reason).map_err(|_| Fault::invalid_data("close reason is not valid UTF-8"))?;
    Ok(Found::Close(Some(code), reason.to_owned()))
}

const STRAY_CONTINUATION: Fault = Fault::protocol("unexpected continuation frame");

/// The state of an incomplete frame or message.
#[derive(Debug, Default)]
struct Partial {
    /// The first bytes of a header whose rest has not arrived.
    head: [u8; HEADER_BYTES_MAX],
    head_bytes: u8,
    /// The frame whose payload is arriving.
    frame: Option<Frame>,
    /// The data message whose fragments are arriving.
    message: Option<Message>,
    /// The payload of the control frame that is arriving.
    control: Gathered,
}

#[derive(Debug)]
struct Frame {
    header: Header,
    /// How much of the payload has arrived, in bytes.
    arrived: u64,
}

#[derive(Debug)]
struct Message {
    /// The header of the first frame, which has the message's opcode and compression bit.
    first: Header,
    /// What has arrived of the payload, unmasked.
    payload: Gathered,
    /// The length of the prefix of `payload` that has been validated as UTF-8.
    checked: usize,
}

impl Partial {
    /// Returns the next complete message or control frame with its first header, or `None` if the input runs out first.
    fn next(
        &mut self,
        input: &mut Input<'_>,
        limits: &Limits,
        compression: bool,
    ) -> Result<Option<(Header, Gathered)>, Fault> {
        loop {
            let mut frame = match self.frame.take() {
                Some(frame) => frame,
                None => match self.next_header(input, compression)? {
                    Some(header) => self.begin(header, limits)?,
                    None => return Ok(None),
                },
            };
            self.receive(&mut frame, input, limits)?;
            let Frame { header, arrived } = frame;
            if arrived < header.length {
                self.frame = Some(frame);
                return Ok(None);
            }
            if header.opcode.is_control() {
                return Ok(Some((header, mem::take(&mut self.control))));
            }
            if header.fin {
                return Ok(self.message.take().map(|message| (message.first, message.payload)));
            }
        }
    }

    /// Parses a header from the buffered bytes plus new input. It consumes nothing beyond the header.
    fn next_header(&mut self, input: &mut Input<'_>, compression: bool) -> Result<Option<Header>, Fault> {
        let kept = usize::from(self.head_bytes);
        let free = self.head.get_mut(kept..).unwrap_or_default();
        let count = free.len().min(input.len());
        for (to, from) in free.iter_mut().zip(input.rest.iter()) {
            *to = *from;
        }
        let known = self.head.get(..kept + count).unwrap_or_default();
        let header = frame::parse(known, compression)?;
        match header {
            Some(header) => {
                input.take(header.size.saturating_sub(kept));
                self.head_bytes = 0;
            }
            None => {
                input.take(count);
                self.head_bytes = known.len() as u8;
            }
        }
        Ok(header)
    }

    /// Validates a frame against the message in progress, and starts a new message if the frame is its first.
    fn begin(&mut self, header: Header, limits: &Limits) -> Result<Frame, Fault> {
        if !header.opcode.is_control() {
            let message = match (self.message.take(), header.opcode) {
                (Some(message), OpCode::Continuation) => message,
                (None, OpCode::Continuation) => return Err(STRAY_CONTINUATION),
                (Some(_), _) => return Err(Fault::protocol("expected a continuation frame")),
                (None, _) => Message { first: header, payload: Gathered::default(), checked: 0 },
            };
            let length = header.length.saturating_add(message.payload.len() as u64);
            if length > wire_bytes_max(limits, message.first.rsv1) {
                return Err(Fault::TOO_BIG);
            }
            self.message = Some(message);
        }
        Ok(Frame { header, arrived: 0 })
    }

    /// Takes the part of the frame's payload that has arrived.
    fn receive(&mut self, frame: &mut Frame, input: &mut Input<'_>, limits: &Limits) -> Result<(), Fault> {
        let missing = frame.header.length.saturating_sub(frame.arrived);
        let part = input.take(usize::try_from(missing).unwrap_or(usize::MAX));
        let mask = frame::mask_from(frame.header.mask, (frame.arrived % 4) as usize);
        frame.arrived = frame.arrived.saturating_add(part.len() as u64);
        match &mut self.message {
            Some(message) if !frame.header.opcode.is_control() => {
                // Only the final frame reveals the message's length. Until then, the limit is the only bound.
                let total = match frame.header.fin {
                    true => missing.saturating_add(message.payload.len() as u64),
                    false => wire_bytes_max(limits, message.first.rsv1),
                };
                message.payload.append(part, mask, usize::try_from(total).unwrap_or(usize::MAX));
                message.check(frame.header.fin && frame.arrived == frame.header.length)
            }
            _ => {
                self.control.append(part, mask, frame::CONTROL_BYTES_MAX);
                Ok(())
            }
        }
    }
}

impl Message {
    /// Validates newly arrived text as UTF-8. The last character may be incomplete, unless `whole` is set.
    fn check(&mut self, whole: bool) -> Result<(), Fault> {
        if self.first.opcode != OpCode::Text || self.first.rsv1 {
            return Ok(());
        }
        let new = self.payload.get(self.checked..).unwrap_or_default();
        match std::str::from_utf8(new) {
            Ok(_) => self.checked = self.payload.len(),
            Err(error) if error.error_len().is_none() && !whole => self.checked += error.valid_up_to(),
            Err(_) => return Err(Fault::NOT_UTF8),
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "message_tests.rs"]
mod tests;
