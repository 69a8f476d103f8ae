//! The store's blocks, tables and manifest. The checks are in `wrs-storage`, because they need its private types.

use wrs_storage::partition::fuzzing::{Change, check_block, check_manifest, check_table};
use wrs_tests::memory_disk::MemoryDisk;

use crate::input::Input;

/// The input is a key to search for, and a block.
pub(crate) fn block(data: &[u8]) {
    let mut input = Input::new(data);
    let key = input.short();
    check_block(input.take(usize::MAX), key);
}

/// The input is the contents of a table, and edits of its file.
pub(crate) fn table(data: &[u8]) {
    let mut input = Input::new(data);
    check_table(MemoryDisk::default(), &changes(&mut input), |file| input.edit(file));
}

/// The input is the contents of up to three runs, edits of the checkpoint, and edits of the manifest.
pub(crate) fn manifest(data: &[u8]) {
    let mut input = Input::new(data);
    let runs: Vec<_> = (0..input.byte() % 4).map(|_| changes(&mut input)).collect();
    check_manifest(MemoryDisk::default(), &runs, |file| input.edit(file));
}

fn changes<'a>(input: &mut Input<'a>) -> Vec<Change<'a>> {
    (0..input.byte() % 16).map(|_| (input.short(), (input.byte() & 1 == 1).then(|| input.short()))).collect()
}
