//! The data directory of a node.

use std::collections::BTreeMap;

use bytes::Bytes;
use wrs_core::action::{FileName, Store};
use wrs_core::input::Input;

use crate::million::time::{MILLISECOND, Nanos};

const SYNC_TIME: Nanos = MILLISECOND;
/// The disk writes 500 MB per second.
const TIME_PER_BYTE: Nanos = 2;

#[derive(Default)]
pub(crate) struct Disk {
    files: BTreeMap<FileName, Vec<u8>>,
    busy_until: Nanos,
}

impl Disk {
    /// Applies a change. Returns its confirmation with the time at which it is due, if the shard wants one.
    pub(crate) fn apply(&mut self, now: Nanos, change: Store) -> Option<(Nanos, Input<'static>)> {
        let (written, record) = match change {
            Store::Append { file, bytes, record } => {
                self.files.entry(file).or_default().extend_from_slice(&bytes);
                (bytes.len(), record)
            }
            Store::Replace { file, bytes, record } => {
                self.files.insert(file, bytes.to_vec());
                (bytes.len(), record)
            }
            Store::Truncate { file, length } => {
                self.files.entry(file).or_default().truncate(length as usize);
                (0, None)
            }
            Store::Remove { file } => {
                self.files.remove(&file);
                (0, None)
            }
        };
        self.busy_until = self.busy_until.max(now) + written as u64 * TIME_PER_BYTE;
        record.map(|record| (self.busy_until + SYNC_TIME, Input::Persisted { record }))
    }

    /// A copy of all files, as a node reads them when it starts.
    pub(crate) fn read(&self) -> impl Iterator<Item = (FileName, Bytes)> {
        self.files.iter().map(|(name, bytes)| (*name, Bytes::copy_from_slice(bytes)))
    }

    pub(crate) fn size(&self) -> u64 {
        self.files.values().map(|file| file.len() as u64).sum()
    }
}
