//! The fuzz targets' entry to the readers of the partition's files. Each function panics if an invariant is violated.
#![allow(clippy::unwrap_used)]

use wrs_raft::{Config, NodeId, Raft, Time};

use super::checkpoint::Checkpoint;
use super::disk::{Directory, Disk, File};
use super::segment::{SegmentId, entries_after};
pub use super::store::fuzzing::{Change, check_block, check_manifest, check_table};
use crate::machine::Entry;
use crate::protocol::{self, Founding};

/// Reads a segment that follows the index `base`, as a restart and as a recovery would. The numbers in its header must be 0.
pub fn check_log(disk: impl Disk + 'static, segment: &[u8], base: u64, durable: u64) {
    let (directory, id) = (Directory::new(Box::new(disk)), SegmentId { number: 0, base, term: 1 });
    directory.create(&id.name()).unwrap().write(0, segment).unwrap();
    let owner = Checkpoint::founded(Founding { generation: 1, group: 0, node: 1, incarnation: 0 }, base, 1);
    let salvaged = id.salvage(&directory, &owner).unwrap();
    if let Ok((boot, _)) = id.read(&directory, &owner, durable) {
        assert!(boot.record.0 >= durable, "a durable record is missing");
        assert_eq!(Some(boot), salvaged, "a recovery finds another log than a restart");
    }
    let Some(boot) = salvaged else { return };
    for (index, entry) in (base + 1..).zip(entries_after(&boot, base).unwrap().1) {
        assert_eq!(entry.index, index, "the log has a gap");
        if let Some(decoded) = protocol::decode::<Entry>(&entry.payload) {
            assert_eq!(protocol::decode(&protocol::encode(&decoded)), Some(decoded));
        }
    }
    _ = Raft::new(Config::new(NodeId(1)), boot, Time::ZERO);
}
