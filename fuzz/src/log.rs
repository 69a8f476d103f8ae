//! A segment of the store's log. Its records get valid checksums, so that a mutated byte reaches their decoder.

use bytes::BufMut;
use wrs_raft::record::Segment;
use wrs_storage::partition::fuzzing::check_log;
use wrs_tests::memory_disk::MemoryDisk;

use crate::input::Input;

/// The first two bytes are the index before the segment, and the last record that is known to be durable. Each record then has
/// one byte, whose highest bit spoils its checksum, and its body.
pub(crate) fn run(data: &[u8]) {
    let (mut input, header) = (Input::new(data), Segment::default());
    let (base, durable, mut file) = (input.byte(), input.byte(), header.encode().to_vec());
    while !input.is_empty() {
        let (damage, body) = (input.byte() >> 7, input.long());
        let (offset, length) = ((file.len() as u64).to_le_bytes(), (body.len() as u32).to_le_bytes());
        let checksum = crc32c::crc32c(&[&header.salt.to_le_bytes()[..], &offset, &length, body].concat());
        file.put_slice(b"wrsR");
        file.put_slice(&length);
        file.put_u32_le(checksum ^ u32::from(damage));
        file.put_slice(body);
    }
    check_log(MemoryDisk::default(), &file, base.into(), durable.into());
}
