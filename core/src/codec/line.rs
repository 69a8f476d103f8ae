//! The output queue of one connection, with optional TLS.
//!
//! A host owns one `Line` per socket. It pushes what the shard sends, writes the next piece, and reports how much was written. A
//! piece is one chunk, or several small chunks that are copied together. All subscribers of a message share its chunks. While a
//! socket is blocked, its queue keeps them in a [`Backlog`] that all connections of the shard share. A slow client therefore
//! holds only its own bytes, and shares even those with others that wait for them.
//!
//! The queue knows where the current frame ends, so that everything after it can be dropped (close code 1013). It has no limit of
//! its own. The host reports the unsent bytes, and the shard enforces the limits.

use std::sync::Arc;

use bytes::Bytes;
use rustls::{ClientConfig, ServerConfig};

use crate::codec::backlog::{Backlog, Claim};
use crate::codec::chunks::{Chunks, PIECE};
use crate::codec::http;
use crate::codec::tls::{Tls, TlsError};

/// The most bytes that are encrypted ahead of a write with [`Line::set_small_pieces`].
const SMALL_PIECE: usize = 8 << 10;

#[derive(Debug)]
struct Encrypted {
    tls: Tls,
    /// Ciphertext that waits for the socket.
    cipher: Vec<u8>,
    /// How much of it has been written.
    written: usize,
    /// Counts the ciphertext's memory while the socket is stalled.
    claim: Option<Claim>,
    has_small_pieces: bool,
}

impl Encrypted {
    fn waiting(&self) -> &[u8] {
        self.cipher.get(self.written..).unwrap_or_default()
    }

    /// Returns the ciphertext to write next. If none is pending, encrypts the next piece of `plain`.
    fn piece(&mut self, plain: &mut Chunks, finish: bool, scratch: &mut Vec<u8>) -> &[u8] {
        // Only as much is encrypted as can soon be written, since encrypted bytes can no longer be dropped.
        if self.waiting().is_empty() && plain.len() > 0 && !self.tls.is_handshaking() {
            let piece = plain.piece(scratch);
            let taken = piece.len().min(if self.has_small_pieces { SMALL_PIECE } else { PIECE });
            self.tls.encrypt(piece.get(..taken).unwrap_or_default());
            plain.consume(taken);
        }
        if finish && plain.len() == 0 {
            self.tls.close();
        }
        self.tls.take(&mut self.cipher);
        self.count();
        self.waiting()
    }

    fn wrote(&mut self, count: usize) {
        self.written += count;
        if self.written >= self.cipher.len() {
            self.cipher = Vec::new();
            self.written = 0;
            self.count();
        }
    }

    /// Updates the memory count after the ciphertext buffer has changed.
    fn count(&mut self) {
        if let Some(claim) = &mut self.claim {
            claim.set(self.cipher.capacity());
        }
    }
}

/// The result of receiving ciphertext.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Incoming {
    /// The connection continues. There may be new plaintext.
    Open,
    /// The peer has shut down its sending side.
    Ended,
    /// TLS has failed for this reason. Write the queued alert, and close the socket.
    Broken(String),
}

/// A connection's output queue, and its TLS state for both directions.
#[derive(Debug, Default)]
pub struct Line {
    plain: Chunks,
    finish: bool,
    encrypted: Option<Box<Encrypted>>,
}

impl Line {
    /// Creates a queue without TLS.
    pub fn plain() -> Self {
        Self::default()
    }

    /// Creates a queue for the server side of a TLS connection.
    pub fn encrypted(config: Arc<ServerConfig>) -> Result<Self, TlsError> {
        Ok(Line::over(Tls::server(config)?))
    }

    /// Like [`Line::encrypted`], for a port that does not speak HTTP. Plaintext breaks the connection instead of getting a response.
    pub fn encrypted_only(config: Arc<ServerConfig>) -> Result<Self, TlsError> {
        let mut tls = Tls::server(config)?;
        tls.refuse_plain();
        Ok(Line::over(tls))
    }

    /// Whether the connection uses TLS and its handshake is incomplete.
    pub fn is_handshaking(&self) -> bool {
        self.encrypted.as_ref().is_some_and(|encrypted| encrypted.tls.is_handshaking())
    }

    /// Creates a queue for the client side of a TLS connection to `host`. The first handshake message is ready to be written.
    pub fn encrypted_client(config: Arc<ClientConfig>, host: &str) -> Result<Self, TlsError> {
        Ok(Line::over(Tls::client(config, host)?))
    }

    fn over(tls: Tls) -> Self {
        Line {
            encrypted: Some(Box::new(Encrypted {
                tls,
                cipher: Vec::new(),
                written: 0,
                claim: None,
                has_small_pieces: false,
            })),
            ..Self::default()
        }
    }

    /// Whether bytes from the socket must go through [`Line::received`] first.
    pub fn is_encrypted(&self) -> bool {
        self.encrypted.is_some()
    }

    /// Decrypts received bytes, and appends the plaintext to `plain`. Without TLS, it copies them.
    ///
    /// If a client starts with plain HTTP, the queue stops encrypting and replaces the request with a malformed one. Report that
    /// change of [`Line::is_encrypted`] with [`Machine::unencrypted`](crate::host::Machine::unencrypted).
    pub fn received(&mut self, cipher: &[u8], plain: &mut Vec<u8>) -> Incoming {
        let Some(encrypted) = &mut self.encrypted else {
            plain.extend_from_slice(cipher);
            return Incoming::Open;
        };
        if encrypted.tls.is_plain(cipher) {
            // The peer speaks plain HTTP and would not understand a TLS alert, so let the shard respond in plain HTTP.
            self.encrypted = None;
            plain.extend_from_slice(http::PLAIN);
            return Incoming::Open;
        }
        let incoming = match encrypted.tls.received(cipher, plain) {
            Ok(false) => Incoming::Open,
            Ok(true) => Incoming::Ended,
            Err(fault) => Incoming::Broken(fault.to_string()),
        };
        encrypted.tls.take(&mut encrypted.cipher);
        incoming
    }

    /// Returns the number of received bytes that TLS holds until their record is complete.
    pub fn buffered_input(&self) -> usize {
        self.encrypted.as_ref().map_or(0, |encrypted| encrypted.tls.buffered_input())
    }

    /// Queues whole frames, or bytes that are not frames. If the socket is stalled, this queue keeps a private copy. Use
    /// [`Line::push_shared`] for bytes that go to many connections.
    #[inline]
    pub fn push(&mut self, bytes: Bytes) {
        self.plain.push(bytes, None);
    }

    /// Queues whole frames, or bytes that are not frames. If the socket is stalled, they are kept in the shared `backlog`.
    #[inline]
    pub fn push_shared(&mut self, bytes: Bytes, backlog: &mut Backlog) {
        self.plain.push(bytes, Some(backlog));
    }

    /// Encrypts less ahead of each write. That takes more writes, but less memory if the socket stalls.
    #[inline]
    pub fn set_small_pieces(&mut self, are_small: bool) {
        if let Some(encrypted) = &mut self.encrypted {
            encrypted.has_small_pieces = are_small;
        }
    }

    /// Drops everything after the frame that is being written.
    pub fn truncate(&mut self) {
        self.plain.truncate();
    }

    /// Ends the sending side once everything is written.
    pub fn finish(&mut self) {
        self.finish = true;
    }

    /// Whether the sending side ends directly after the queued bytes, without waiting for the peer.
    #[inline]
    pub fn is_finishing(&self) -> bool {
        self.finish && !self.encrypted.as_ref().is_some_and(|encrypted| encrypted.tls.is_handshaking())
    }

    /// Whether everything is written, and the sending side must be shut down now.
    pub fn is_finished(&self) -> bool {
        self.finish && self.unsent() == 0
    }

    /// Bytes that the socket has not taken yet.
    #[inline]
    pub fn unsent(&self) -> usize {
        self.plain.len() + self.encrypted.as_ref().map_or(0, |encrypted| encrypted.waiting().len())
    }

    /// An upper bound on the bytes that [`Line::piece`] has to copy or encrypt. It is 0 for a single chunk without TLS.
    #[inline]
    pub fn bytes_to_prepare(&self) -> usize {
        if self.encrypted.is_none() && self.plain.is_one() { 0 } else { self.unsent() }
    }

    /// Returns the next piece to write, which is empty if there is none. `scratch` is a buffer that all connections of a shard share.
    #[inline]
    pub fn piece<'a>(&'a mut self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        match &mut self.encrypted {
            None => self.plain.piece(scratch),
            Some(encrypted) => encrypted.piece(&mut self.plain, self.finish, scratch),
        }
    }

    /// Records that the socket accepted `count` bytes of the last piece.
    #[inline(always)]
    pub fn wrote(&mut self, count: usize) {
        match &mut self.encrypted {
            None => self.plain.consume(count),
            Some(encrypted) => encrypted.wrote(count),
        }
        if self.plain.is_held_up() && self.unsent() == 0 {
            self.plain.release();
            if let Some(encrypted) = &mut self.encrypted {
                encrypted.claim = None;
            }
        }
    }

    /// Records a short write. Output is kept in a private backlog until all of it has been written.
    pub fn hold_up(&mut self) {
        self.hold_up_in(&mut Backlog::default());
    }

    /// Records a short write. Output is kept in the shared `backlog` until all of it has been written.
    pub fn hold_up_in(&mut self, backlog: &mut Backlog) {
        if self.plain.is_held_up() {
            return;
        }
        self.plain.hold_up_in(backlog);
        if let Some(encrypted) = &mut self.encrypted {
            encrypted.claim = Some(backlog.claim(encrypted.cipher.capacity()));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::codec::backlog::Held;
    use crate::codec::chunks::LARGE;
    use crate::codec::frame::{self, OpCode};

    fn frame(payload: &[u8]) -> Bytes {
        let mut out = BytesMut::new();
        frame::encode(&mut out, OpCode::Binary, payload);
        out.freeze()
    }

    fn write_in(line: &mut Line, most: usize, backlog: &mut Backlog) -> Vec<u8> {
        let mut scratch = Vec::new();
        let piece = line.piece(&mut scratch);
        let taken = piece[..most.min(piece.len())].to_vec();
        let short = taken.len() < piece.len();
        line.wrote(taken.len());
        if short {
            line.hold_up_in(backlog);
        }
        taken
    }

    fn write(line: &mut Line, most: usize) -> Vec<u8> {
        write_in(line, most, &mut Backlog::default())
    }

    #[test]
    fn small_chunks_of_an_iteration_are_coalesced_and_a_large_one_is_not() {
        let mut line = Line::plain();
        line.push(frame(b"a"));
        line.push(frame(b"b"));
        line.push(frame(&[7; LARGE]));
        assert_eq!(write(&mut line, usize::MAX), [frame(b"a"), frame(b"b")].concat());
        assert_eq!(write(&mut line, usize::MAX), frame(&[7; LARGE]));
        assert_eq!(line.unsent(), 0);
    }

    #[test]
    fn output_after_the_frame_in_flight_can_be_dropped() {
        let mut line = Line::plain();
        line.push([frame(b"first"), frame(b"second"), frame(b"third")].concat().into());
        line.push(frame(b"fourth"));
        assert_eq!(write(&mut line, 9), [&frame(b"first")[..], &frame(b"second")[..2]].concat());
        line.truncate();
        line.push(frame(b"bye"));
        assert_eq!(write(&mut line, usize::MAX), [&frame(b"second")[2..], &frame(b"bye")[..]].concat());
    }

    #[test]
    fn everything_is_dropped_if_no_frame_is_in_flight() {
        let mut line = Line::plain();
        line.push(frame(b"first"));
        line.truncate();
        assert_eq!(line.unsent(), 0);
        line.push(frame(b"bye"));
        assert_eq!(write(&mut line, usize::MAX), frame(b"bye"));
    }

    /// Creates queues that have each written part of a first message and then stalled.
    fn stalled(count: usize, first: &Bytes, backlog: &mut Backlog) -> Vec<Line> {
        let line = |number: usize| {
            let mut line = Line::plain();
            line.push_shared(first.clone(), backlog);
            assert_eq!(write_in(&mut line, 1 + number % 40, backlog).len(), 1 + number % 40);
            line
        };
        (0..count).map(line).collect()
    }

    #[test]
    fn many_stalled_lines_use_as_much_memory_as_one() {
        const LINES: usize = 50;
        for size in [64, 1 << 10, 20 << 10, 100 << 10] {
            let held = Held::default();
            let mut backlog = Backlog::new(held.clone());
            let message = frame(&vec![7; size]);
            let mut lines = stalled(LINES, &message, &mut backlog);
            let mut unsent: usize = 0;
            while unsent < 512 << 10 {
                // Each run is a slice of a larger buffer, as the router's runs are.
                let next = frame(&vec![(unsent / size) as u8; size]);
                let run = Bytes::from([&next[..], &[0; 100]].concat()).slice(..next.len());
                for line in &mut lines {
                    line.push_shared(run.clone(), &mut backlog);
                }
                unsent += run.len();
            }
            let own = 12 << 10;
            assert!(held.bytes() > unsent, "{size}: {} bytes for {unsent}", held.bytes());
            assert!(held.bytes() < unsent * 5 / 4 + LINES * own, "{size}: {} bytes for {unsent}", held.bytes());
            for line in &mut lines {
                line.truncate();
            }
            let in_flight = message.len() + LINES * own;
            assert!(held.bytes() < in_flight, "{size}: {} bytes for one message in flight", held.bytes());
            drop(lines);
            assert_eq!(held.bytes(), 0, "{size}");
        }
    }

    #[test]
    fn lines_share_a_large_chunk_however_many_others_wait() {
        for size in [20 << 10, 100 << 10] {
            let held = Held::default();
            let mut backlog = Backlog::new(held.clone());
            let pages: Vec<Bytes> = (0..50).map(|page| frame(&vec![page; size])).collect();
            let lines: Vec<_> = pages.iter().cycle().take(500).map(|page| stalled(1, page, &mut backlog)).collect();
            assert!(held.bytes() < 51 * size, "{} bytes for 50 pages of {size}", held.bytes());
            drop(lines);
            assert_eq!(held.bytes(), 0);
        }
    }

    #[test]
    fn a_stalled_line_retains_only_its_own_bytes() {
        let mut backlog = Backlog::default();
        let buffer = Bytes::from(vec![0x82; 64 << 10]);
        let mut line = Line::plain();
        line.push_shared(buffer.slice(..70), &mut backlog);
        write_in(&mut line, 1, &mut backlog);
        line.push_shared(buffer.slice(100..170), &mut backlog);
        // The newest run is remembered until the next one comes.
        line.push_shared(frame(b"next"), &mut backlog);
        assert!(buffer.is_unique());
    }

    proptest! {
        /// Whatever the socket takes, and whenever the rest is dropped, the receiver sees whole frames in order.
        #[test]
        fn the_receiver_sees_a_prefix_of_whole_frames(
            sizes in proptest::collection::vec(0usize..300, 1..30),
            takes in proptest::collection::vec(0usize..500, 0..30),
            grouped in 1usize..4,
            larger in prop_oneof![Just(1), Just(40), Just(400)],
        ) {
            let frames: Vec<Bytes> = sizes.iter().map(|n| frame(&vec![*n as u8; *n * larger])).collect();
            let (mut line, mut beside) = (Line::plain(), Line::plain());
            let mut backlog = Backlog::default();
            let mut seen = Vec::new();
            let mut takes = takes.into_iter().map(|most| most * larger);
            for group in frames.chunks(grouped) {
                let run = Bytes::from(group.concat());
                // Another subscriber to the same messages, which is always stalled.
                beside.push_shared(run.clone(), &mut backlog);
                write_in(&mut beside, 1, &mut backlog);
                line.push_shared(run, &mut backlog);
                if let Some(most) = takes.next() { seen.extend(write_in(&mut line, most, &mut backlog)); }
            }
            for most in takes { seen.extend(write_in(&mut line, most, &mut backlog)); }
            let sent = seen.len();
            line.truncate();
            loop {
                let more = write_in(&mut line, 1_000, &mut backlog);
                if more.is_empty() { break; }
                seen.extend(more);
            }
            let all = frames.concat();
            prop_assert_eq!(&seen[..], &all[..seen.len()]);
            let mut end = 0;
            let boundaries: Vec<usize> = std::iter::once(0).chain(frames.iter().map(|f| { end += f.len(); end })).collect();
            let expected = *boundaries.iter().find(|b| **b >= sent).unwrap();
            prop_assert_eq!(seen.len(), expected, "the frame in flight was finished and nothing more");
        }
    }
}
