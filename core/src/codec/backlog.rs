//! Buffers output for slow sockets. Each message is stored once per shard, however many clients are waiting for it.
//!
//! A batch of frames is a slice of a buffer that many batches share, so keeping 70 bytes of it would pin 64 KiB. Waiting bytes
//! are therefore copied into blocks. Clients of one channel wait for the same bytes, so their output queues (`Line`) start a new
//! block at the same batch, and equal blocks are stored once. Only the block that is still growing belongs to a single queue. A
//! thousand stalled clients thus cost as much as one, plus about 10 KiB each.
//!
//! This module sets no limit. It counts the memory ([`Held`]), which the host reports to the shard.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;

/// The target size of a block. The buffered bytes become a block when the next run of frames would exceed it.
const BLOCK: usize = 8 << 10;
/// A run of this many bytes has its buffer nearly to itself (see `Router::send`), so it is kept without copying.
const WHOLE: usize = 64 << 10;
/// How many of the newest blocks are searched for an equal one.
const RECENT: usize = 8;

/// Counts the memory of one shard's unsent output. Clones share the counter, also across threads.
#[derive(Clone, Default, Debug)]
pub struct Held(Arc<AtomicUsize>);

impl Held {
    /// The current number of bytes.
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Bytes that are counted as held until this is dropped.
#[derive(Debug)]
pub(super) struct Claim {
    held: Held,
    bytes: usize,
}

impl Claim {
    /// Changes the number of bytes.
    pub(super) fn set(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.held.0.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else {
            self.held.0.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Immutable bytes, shared by all output queues that wait for them.
#[derive(Debug)]
struct Block {
    bytes: Bytes,
    _claim: Claim,
}

impl Block {
    /// Whether the block holds exactly these bytes.
    fn holds(&self, bytes: &[u8]) -> bool {
        self.bytes == bytes
    }
}

/// The blocks that the stalled output queues of one shard share.
#[derive(Default, Debug)]
pub struct Backlog {
    held: Held,
    recent: VecDeque<Weak<Block>>,
    /// The blocks of [`BLOCK`] bytes or more, by the address and length of their source. Readers of a history wait for many
    /// different pages at once, more than `recent` holds.
    large: BTreeMap<(usize, usize), Weak<Block>>,
    /// How many entries `large` had when those of freed blocks were last removed.
    large_pruned: usize,
    /// The newest run that had to wait, and whether a block begins with it.
    newest: Option<(Bytes, bool)>,
}

impl Backlog {
    /// A backlog whose memory is counted in `held`.
    pub fn new(held: Held) -> Self {
        Backlog { held, ..Self::default() }
    }

    pub(super) fn claim(&self, bytes: usize) -> Claim {
        let mut claim = Claim { held: self.held.clone(), bytes: 0 };
        claim.set(bytes);
        claim
    }

    /// Whether this run starts a new block. The first queue to get the run decides, based on the bytes that it has `gathered`.
    /// The others follow that decision, so that their blocks are equal.
    fn begins_block(&mut self, run: &Bytes, gathered: usize) -> bool {
        let same = |last: &Bytes| last.as_ptr() == run.as_ptr() && last.len() == run.len();
        if let Some((_, begins)) = self.newest.as_ref().filter(|(last, _)| same(last)) {
            return *begins || gathered + run.len() > 2 * BLOCK;
        }
        let begins = gathered + run.len() > BLOCK;
        self.newest = Some((run.clone(), begins));
        begins
    }

    /// Returns an existing block with these bytes, or creates one with `make`.
    fn block(&mut self, bytes: &[u8], make: impl FnOnce() -> Bytes) -> Arc<Block> {
        let (is_whole, is_large) = (bytes.len() >= WHOLE, bytes.len() >= BLOCK);
        let place = (bytes.as_ptr().addr(), bytes.len());
        let from_same_place = self.large.get(&place).and_then(Weak::upgrade);
        let there = match is_whole {
            true => from_same_place,
            // The source of a copy may have been freed, and its address reused.
            false => from_same_place
                .into_iter()
                .chain(self.recent.iter().filter_map(Weak::upgrade))
                .find(|block| block.holds(bytes)),
        };
        there.unwrap_or_else(|| {
            let bytes = make();
            let claim = self.claim(bytes.len() + size_of::<Block>());
            let block = Arc::new(Block { bytes, _claim: claim });
            if is_large {
                if self.large.len() >= 2 * self.large_pruned + RECENT {
                    self.large.retain(|_, block| block.strong_count() > 0);
                    self.large_pruned = self.large.len();
                }
                self.large.insert(place, Arc::downgrade(&block));
            }
            if !is_whole {
                self.recent.truncate(RECENT - 1);
                self.recent.push_front(Arc::downgrade(&block));
            }
            block
        })
    }
}

/// The backlog of one stalled connection: shared blocks, followed by a private tail.
#[derive(Debug)]
pub(super) struct Waiting {
    blocks: VecDeque<Arc<Block>>,
    /// The bytes after the last block.
    tail: Vec<u8>,
    tail_claim: Claim,
    /// The end of the first block, if this queue was truncated within it.
    end: Option<usize>,
}

impl Waiting {
    pub(super) fn new(backlog: &Backlog) -> Self {
        Waiting { blocks: VecDeque::new(), tail: Vec::new(), tail_claim: backlog.claim(0), end: None }
    }

    /// Appends a run of frames.
    pub(super) fn push(&mut self, run: &Bytes, backlog: &mut Backlog) {
        if run.len() >= BLOCK {
            self.close_tail(backlog);
            let copy = || if run.len() < WHOLE { Bytes::copy_from_slice(run) } else { run.clone() };
            return self.blocks.push_back(backlog.block(run, copy));
        }
        if backlog.begins_block(run, self.tail.len()) {
            self.close_tail(backlog);
        }
        let length = self.tail.len() + run.len();
        if length > self.tail.capacity() {
            // Double the capacity, up to the size of a block.
            let room = (2 * self.tail.capacity()).min(BLOCK).max(length);
            self.tail.reserve_exact(room - self.tail.len());
            self.tail_claim.set(self.tail.capacity());
        }
        self.tail.extend_from_slice(run);
    }

    /// Turns the gathered bytes into a block.
    fn close_tail(&mut self, backlog: &mut Backlog) {
        if !self.tail.is_empty() {
            self.blocks.push_back(backlog.block(&self.tail, || Bytes::copy_from_slice(&self.tail)));
            self.tail.clear();
        }
    }

    fn drop_tail(&mut self) {
        self.tail = Vec::new();
        self.tail_claim.set(0);
    }

    /// The first piece, which is empty when nothing waits.
    pub(super) fn first(&self) -> &[u8] {
        let Some(block) = self.blocks.front() else { return &self.tail };
        block.bytes.get(..self.end.unwrap_or(usize::MAX)).unwrap_or(&block.bytes)
    }

    /// The pieces after the first.
    pub(super) fn rest(&self) -> impl Iterator<Item = &[u8]> {
        let tail = (!self.blocks.is_empty()).then_some(&self.tail[..]);
        self.blocks.iter().skip(1).map(|block| &block.bytes[..]).chain(tail)
    }

    /// Removes the first piece, once it has been written.
    pub(super) fn pop(&mut self) {
        self.end = None;
        if self.blocks.pop_front().is_none() {
            self.drop_tail();
        }
    }

    /// Drops everything after the first `end` bytes of the first piece.
    pub(super) fn truncate(&mut self, end: usize) {
        if self.blocks.is_empty() {
            self.tail.truncate(end);
            self.tail.shrink_to_fit();
            self.tail_claim.set(self.tail.capacity());
        } else {
            self.drop_tail();
            self.blocks.truncate(usize::from(end > 0));
            // Without a block, the limit would apply to the next one that is pushed.
            self.end = (end > 0).then_some(end);
        }
    }
}
