//! Recently used blocks, within a fixed amount of memory.

use std::cell::RefCell;
use std::collections::HashMap;

use foldhash::fast::FixedState;

use super::block::Block;
use crate::machine::StoreError;

/// The approximate memory of a cached block, apart from its bytes.
const ENTRY_BYTES: usize = 128;

/// The number of a table, and the offset of a block in it.
pub(super) type BlockId = (u64, u64);

/// Approximates "least recently used". When the young generation is full, it replaces the old one. A hit in the old one
/// makes a block young again. The maps are never iterated, so their order affects nothing.
struct Generations {
    young: HashMap<BlockId, Block, FixedState>,
    old: HashMap<BlockId, Block, FixedState>,
    young_bytes: usize,
    generation_bytes: usize,
}

pub(super) struct BlockCache(RefCell<Generations>);

impl BlockCache {
    fn new(bytes: usize) -> BlockCache {
        let (young, old) = Default::default();
        BlockCache(RefCell::new(Generations { young, old, young_bytes: 0, generation_bytes: bytes / 2 }))
    }

    pub(super) fn get_or_read(
        &self,
        id: BlockId,
        read: impl FnOnce() -> Result<Block, StoreError>,
    ) -> Result<Block, StoreError> {
        let cache = &mut *self.0.borrow_mut();
        if let Some(block) = cache.young.get(&id) {
            return Ok(block.clone());
        }
        let block = cache.old.remove(&id).map_or_else(read, Ok)?;
        let bytes = ENTRY_BYTES + block.bytes().len();
        // One large message must not displace everything else.
        if bytes <= cache.generation_bytes / 4 {
            if cache.young_bytes + bytes > cache.generation_bytes {
                cache.old = std::mem::take(&mut cache.young);
                cache.young_bytes = 0;
            }
            cache.young_bytes += bytes;
            cache.young.insert(id, block.clone());
        }
        Ok(block)
    }
}

/// One thread's cache. Data has a part of its own, so that a long scan does not evict the indexes and filters.
pub(super) struct Cache {
    pub(super) metadata: BlockCache,
    pub(super) data: BlockCache,
}

impl Cache {
    pub(super) fn new(bytes: usize) -> Cache {
        // The operating system caches data too, and a hit there costs little more than one here.
        Cache { metadata: BlockCache::new(bytes / 4 * 3), data: BlockCache::new(bytes / 4) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_the_blocks_in_use_within_its_limit() {
        let cache = BlockCache::new(16 << 10);
        let is_read = |offset, bytes| {
            let mut is_read = false;
            let read = || {
                is_read = true;
                Ok(Block::new(vec![0; bytes]))
            };
            cache.get_or_read((1, offset), read).unwrap();
            is_read
        };
        for offset in 1..100 {
            assert!(is_read(offset, 1_000));
            assert_eq!(is_read(0, 1_000), offset == 1);
        }
        assert!(is_read(99 - 16, 1_000));
        assert!(is_read(100, 4_000) && is_read(100, 4_000));
    }
}
