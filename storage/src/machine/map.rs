//! The ordered key-value interface through which the state machine reads and writes its rows. The on-disk store implements it.

use std::fmt;

/// After any of these errors, the state machine's memory may not match the map. Both must be opened again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StoreError {
    Damaged(String),
    /// A later release has written it. This is not damage, so the files must not be replaced.
    Newer(String),
    OutOfSpace,
    Io(String),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Damaged(reason) => write!(f, "the store is damaged: {reason}"),
            StoreError::Newer(reason) => write!(f, "the store needs a newer version of wrs: {reason}"),
            StoreError::OutOfSpace => f.write_str("the disk is full"),
            StoreError::Io(reason) => write!(f, "the store cannot be accessed: {reason}"),
        }
    }
}

pub(super) type Result<T> = std::result::Result<T, StoreError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

/// Rows in the lexicographic order of their keys. Reads see all earlier writes.
pub(crate) trait Map {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Like [`Map::get`], for a row that is known not to be removed. The store then need not search for a removal.
    fn get_existing(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.get(key)
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Like [`Map::insert`], for a map that can keep the value without copying it.
    fn insert_owned(&mut self, key: &[u8], value: Box<[u8]>) -> Result<()> {
        self.insert(key, &value)
    }

    /// Removes a row, if it exists.
    fn remove(&mut self, key: &[u8]) -> Result<()>;

    /// Visits the rows in `start..end` until `visit` returns `false`. `start` is not after `end`.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()>;

    /// Removes the rows in `start..end`. The store does that without reading them.
    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        let mut keys = Vec::new();
        self.scan(start, end, Direction::Forward, &mut |key, _| {
            keys.push(key.to_vec());
            true
        })?;
        keys.iter().try_for_each(|key| self.remove(key))
    }
}

#[cfg(any(test, feature = "instrumented"))]
impl Map for std::collections::BTreeMap<Vec<u8>, Vec<u8>> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(Self::get(self, key).cloned())
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        Self::insert(self, key.to_vec(), value.to_vec());
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<()> {
        Self::remove(self, key);
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        use std::ops::Bound::{Excluded, Included};
        let mut rows = self.range::<[u8], _>((Included(start), Excluded(end)));
        match direction {
            Direction::Forward => rows.all(|(key, value)| visit(key, value)),
            Direction::Backward => rows.rev().all(|(key, value)| visit(key, value)),
        };
        Ok(())
    }
}
