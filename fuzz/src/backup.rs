//! Backup files. The result does not depend on how a file is split into reads, and whatever is restored can be read again.

use bytes::BufMut;
use wrs_core::unstable::backup::{Contents, MAGIC, Reader};
use wrs_core::unstable::id::NodeId;
use wrs_core::unstable::random::Random;
use wrs_storage::partition::Restore;
use wrs_storage::protocol::{self, Blob};
use wrs_tests::memory_disk::MemoryDisk;

use crate::input::Input;

/// The kind of a record with rows.
const ROWS: u8 = 3;

/// The first byte selects the read size. If it is odd, the rest is the file. Otherwise the rest is the kind and the payload of
/// each record, which get valid checksums.
pub(crate) fn run(data: &[u8]) {
    let [how, rest @ ..] = data else { return };
    let file = if how & 1 == 1 { rest.to_vec() } else { sealed(Input::new(rest)) };
    let results = [usize::MAX, usize::from(how >> 1) + 1].map(|step| read(&file, step));
    let [whole, cut] =
        results.each_ref().map(|read| read.as_ref().map(|(contents, rows)| (contents.to_string(), rows)));
    assert_eq!(whole, cut, "the result depends on the read size");
    if let [Some((contents, rows)), _] = results
        && let Err(error) = restore(contents, &rows)
    {
        // The store reports a panic as damage.
        assert!(!error.contains("panic: "), "{error}");
    }
}

fn sealed(mut input: Input<'_>) -> Vec<u8> {
    let (mut file, mut checksum) = ([MAGIC, &1u32.to_le_bytes()].concat(), crc32fast::Hasher::new());
    checksum.update(&file);
    while !input.is_empty() {
        let (kind, payload) = (input.byte(), input.long());
        let rows = (kind == ROWS).then(|| protocol::decode::<Vec<(Blob, Blob)>>(payload)).flatten();
        let rows = rows.map(|rows| protocol::encode(&rows.into_iter().map(sealed_row).collect::<Vec<_>>()));
        let payload = rows.as_deref().unwrap_or(payload);
        let record = [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat();
        checksum.update(&record);
        file.put_slice(&record);
        file.put_u32_le(checksum.clone().finalize());
    }
    file
}

fn sealed_row((key, value): (Blob, Blob)) -> (Blob, Blob) {
    let mut value = value.0.to_vec();
    if let Some((content, checksum)) = value.split_last_chunk_mut() {
        *checksum = crc32fast::hash(&[&key.0[..], &*content].concat()).to_le_bytes();
    }
    (key, Blob(value.into()))
}

/// Returns the catalogue and the records with rows, unless the file is refused.
fn read(file: &[u8], step: usize) -> Option<(Contents, Vec<Vec<u8>>)> {
    let (mut reader, mut records) = (Reader::default(), Vec::new());
    for part in file.chunks(step) {
        let on_rows = |rows: &[u8]| {
            records.push(rows.to_vec());
            Ok(())
        };
        reader.push(part, on_rows).ok()?;
    }
    Some((reader.finish().ok()?.1, records))
}

fn restore(mut contents: Contents, records: &[Vec<u8>]) -> Result<(), String> {
    let disk = MemoryDisk::default();
    let mut restore = Restore::new(disk.clone(), 1);
    records.iter().try_for_each(|rows| restore.add_rows(rows))?;
    let restored = restore.finish(1)?;
    let copy = Restore::new(MemoryDisk::default(), 2).copy_from(disk, restored.founding, 1);
    assert_eq!(copy.expect("the restored store is readable").channels, restored.channels);

    contents.delete_unlisted(&restored.channels);
    let summary = contents.to_string();
    let files = contents.into_files(NodeId(1), Some(restored.founding), &mut Random::from_key([1; 32]));
    assert_eq!(Contents::of_directory(files).expect("the restored catalogue is readable").to_string(), summary);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_restored() {
        let file = sealed(Input::new(&include_bytes!("../corpus/backup/released")[1..]));
        let (contents, rows) = read(&file, 7).unwrap();
        assert!(!rows.is_empty());
        restore(contents, &rows).unwrap();
    }
}
