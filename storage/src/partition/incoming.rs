//! Receives a copy of the leader's store in chunks, on a replica that is new or too far behind to catch up from the log.

use super::context::Context;
use super::peer::Chunk;
use super::store::Store;
use crate::machine::{self, Map, StoreError};

/// A copy is abandoned when no chunk arrives for this long.
const STALL_MS: u64 = 30_000;

pub(super) struct IncomingCopy {
    transfer: u64,
    next_sequence: u64,
    store: Store,
    last_chunk_at: u64,
}

impl IncomingCopy {
    pub(super) fn start(cx: &Context<'_>, transfer: u64) -> Result<IncomingCopy, StoreError> {
        let store = Store::create(cx)?;
        Ok(IncomingCopy { transfer, next_sequence: 0, store, last_chunk_at: cx.now })
    }

    pub(super) fn expects(&self, chunk: &Chunk) -> bool {
        chunk.transfer == self.transfer && chunk.sequence == self.next_sequence
    }

    pub(super) fn write(&mut self, cx: &Context<'_>, chunk: &Chunk) -> Result<(), StoreError> {
        let mut rows = self.store.rows();
        for (key, value) in &chunk.rows {
            if !machine::is_intact(&key.0, &value.0) {
                return Err(StoreError::Damaged("a copied row has a wrong checksum".to_owned()));
            }
            rows.insert(&key.0, &value.0)?;
        }
        self.next_sequence += 1;
        self.last_chunk_at = cx.now;
        self.store.spill()
    }

    pub(super) fn has_stalled(&self, now: u64) -> bool {
        now >= self.last_chunk_at + STALL_MS
    }

    pub(super) fn into_store(self) -> Store {
        self.store
    }
}
