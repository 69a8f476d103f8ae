//! The format of a backup file, which every later release must read.
//!
//! A file starts with [`MAGIC`] and the format version, a 32-bit number. Records follow. Each has a kind (one byte), a length
//! (32 bits), a payload, and the CRC-32 of the whole file up to there, without the earlier checksums. So a record cannot be changed,
//! moved or removed unnoticed. All numbers are little-endian.
//!
//! | Kind | Count | Payload |
//! |---|---|---|
//! | 1 | One | The [`Header`] as JSON |
//! | 2 | One or more | A part of the control plane's snapshot, which may be empty |
//! | 3 | Any | Rows of the store, as a list of keys and values in postcard |
//! | 4 | One | None. The backup is complete. |
//! | 5 | | Why the node has abandoned the backup, as text. It ends an incomplete file. |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use serde::{Deserialize, Serialize};

use super::Contents;
use crate::control_plane::{label, offline};

/// The first bytes of a backup. A transfer that converts line breaks changes them.
pub const MAGIC: &[u8] = b"wrs backup\0\r\n\x1a\n\0";
const FORMAT: u32 = 1;

const HEADER: u8 = 1;
const CATALOGUE: u8 = 2;
const ROWS: u8 = 3;
const END: u8 = 4;
const FAILURE: u8 = 5;

/// The kind and the length.
const PREFIX_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;
/// The longest payload. One row can have almost 64 MiB.
const PAYLOAD_BYTES_MAX: usize = 80 << 20;
const CATALOGUE_PART_BYTES: usize = 1 << 20;
/// The largest snapshot, which is also the most that a node reads from its data directory.
const CATALOGUE_BYTES_MAX: u64 = 4 << 30;

/// Where a backup comes from.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Header {
    /// When the backup began, in milliseconds since 1970.
    pub time: u64,
    /// The version of wrs that wrote it.
    pub release: String,
    /// An estimate of the size of the rows.
    pub storage_bytes: u64,
}

/// Encodes a backup.
#[derive(Debug)]
pub(crate) struct Writer {
    checksum: Hasher,
    output: BytesMut,
}

impl Writer {
    pub(crate) fn new(header: &Header) -> Writer {
        let mut writer = Writer { checksum: Hasher::new(), output: BytesMut::new() };
        writer.put(MAGIC);
        writer.put(&FORMAT.to_le_bytes());
        writer.record(HEADER, &serde_json::to_vec(header).unwrap_or_default());
        writer
    }

    /// Writes at least one record, because the next part is made when the output of this one has been sent.
    pub(crate) fn catalogue(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            self.record(CATALOGUE, bytes);
        }
        for part in bytes.chunks(CATALOGUE_PART_BYTES) {
            self.record(CATALOGUE, part);
        }
    }

    pub(crate) fn rows(&mut self, rows: &[u8]) {
        self.record(ROWS, rows);
    }

    pub(crate) fn end(&mut self) {
        self.record(END, &[]);
    }

    pub(crate) fn fail(&mut self, reason: &str) {
        self.record(FAILURE, reason.as_bytes());
    }

    /// Returns what was encoded since the last call.
    pub(crate) fn take(&mut self) -> BytesMut {
        std::mem::take(&mut self.output)
    }

    fn record(&mut self, kind: u8, payload: &[u8]) {
        debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX);
        self.output.reserve(PREFIX_BYTES + payload.len() + CHECKSUM_BYTES);
        self.put(&[kind]);
        self.put(&(payload.len() as u32).to_le_bytes());
        self.put(payload);
        self.output.put_u32_le(self.checksum.clone().finalize());
    }

    fn put(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.output.put_slice(bytes);
    }
}

/// Verifies and decodes a backup as it arrives. It holds the catalogue and one record. Its errors are messages for the operator.
#[derive(Debug, Default)]
pub struct Reader {
    input: BytesMut,
    /// The position of `input` in the file.
    offset: u64,
    checksum: Hasher,
    /// The kind of the last record, or 0 before the first.
    last_kind: u8,
    header: Option<Header>,
    catalogue: BytesMut,
    row_bytes: u64,
}

impl Reader {
    /// Adds the next bytes of the file, and calls `on_rows` with each complete record of rows.
    ///
    /// # Errors
    /// The file is invalid, or `on_rows` has failed.
    pub fn push(&mut self, bytes: &[u8], mut on_rows: impl FnMut(&[u8]) -> Result<(), String>) -> Result<(), String> {
        self.input.put_slice(bytes);
        if self.offset == 0 && !self.read_start()? {
            return Ok(());
        }
        while let Some((kind, payload)) = self.next_record()? {
            match (std::mem::replace(&mut self.last_kind, kind), kind) {
                (0, HEADER) => self.header = Some(serde_json::from_slice(&payload).map_err(|_| self.damaged())?),
                (HEADER | CATALOGUE, CATALOGUE) if (self.catalogue.len() as u64) < CATALOGUE_BYTES_MAX => {
                    self.catalogue.put_slice(&payload);
                    // What follows may be of unknown kinds, which would look like damage.
                    if let (Some(_), Some(header)) = (label::if_newer(&self.catalogue), &self.header) {
                        return Err(format!("the backup needs a newer version of wrs: {} or later", header.release));
                    }
                }
                (CATALOGUE | ROWS, ROWS) => {
                    self.row_bytes += payload.len() as u64;
                    on_rows(&payload)?;
                }
                (CATALOGUE | ROWS, END) => {}
                (_, FAILURE) => {
                    let reason = String::from_utf8_lossy(&payload);
                    return Err(format!("the backup is incomplete, because {reason}"));
                }
                _ => return Err(self.damaged()),
            }
        }
        Ok(())
    }

    /// The header, once it has arrived.
    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// The size of the rows so far.
    pub fn row_bytes(&self) -> u64 {
        self.row_bytes
    }

    /// Ends the file.
    ///
    /// # Errors
    /// It is incomplete, or its catalogue cannot be read.
    pub fn finish(self) -> Result<(Header, Contents), String> {
        let size = self.offset + self.input.len() as u64;
        let header = match self.header {
            Some(header) if self.last_kind == END => header,
            _ if size == 0 => return Err("the file is empty".to_owned()),
            _ => return Err(format!("the backup is incomplete: it ends after {size} bytes")),
        };
        let catalogue = offline::read_snapshot(&self.catalogue.freeze());
        Ok((header, Contents(catalogue.ok_or("the backup is damaged: its list of channels cannot be read")?)))
    }

    /// Returns whether the magic bytes and the version have arrived.
    fn read_start(&mut self) -> Result<bool, String> {
        if self.input.iter().zip(MAGIC).any(|(found, expected)| found != expected) {
            return Err(self.describe_foreign().to_owned());
        }
        let Some(mut version) = self.input.get(MAGIC.len()..MAGIC.len() + 4) else { return Ok(false) };
        match version.get_u32_le() {
            FORMAT => drop(self.consume(MAGIC.len() + 4)),
            0 => return Err(self.damaged()),
            other => {
                return Err(format!(
                    "the backup needs a newer version of wrs: it has format {other}, and this version reads format {FORMAT}"
                ));
            }
        }
        Ok(true)
    }

    fn describe_foreign(&self) -> &'static str {
        match &self.input[..] {
            [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [0xfd, b'7', b'z', ..] | [b'P', b'K', 3, 4, ..] => {
                "the file is compressed; decompress it first"
            }
            start if start.starts_with(b"wrs backup") || start.starts_with(b"\xff\xfew\0r\0s\0") => {
                "the backup is damaged: a terminal or a transfer has converted it as text"
            }
            _ => "the file is not a wrs backup",
        }
    }

    fn next_record(&mut self) -> Result<Option<(u8, Bytes)>, String> {
        if self.last_kind == END && !self.input.is_empty() {
            return Err(format!("the backup is damaged: other data follows its end at byte {}", self.offset));
        }
        let Some(mut prefix) = self.input.get(..PREFIX_BYTES) else { return Ok(None) };
        let (kind, length) = (prefix.get_u8(), prefix.get_u32_le() as usize);
        if length > PAYLOAD_BYTES_MAX {
            return Err(self.damaged());
        }
        if self.input.len() < PREFIX_BYTES + length + CHECKSUM_BYTES {
            return Ok(None);
        }
        let payload = self.consume(PREFIX_BYTES + length).slice(PREFIX_BYTES..);
        self.offset += CHECKSUM_BYTES as u64;
        if self.input.get_u32_le() != self.checksum.clone().finalize() {
            return Err(format!("the backup is damaged: the checksum before byte {} is wrong", self.offset));
        }
        Ok(Some((kind, payload)))
    }

    fn consume(&mut self, length: usize) -> Bytes {
        let bytes = self.input.split_to(length).freeze();
        self.checksum.update(&bytes);
        self.offset += length as u64;
        bytes
    }

    fn damaged(&self) -> String {
        format!("the backup is damaged: it has an invalid record near byte {}", self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control_plane::offline::Export;
    use crate::model::catalogue::Catalogue;

    /// The start with the header, the catalogue, two records of rows, and the end.
    fn parts() -> [BytesMut; 5] {
        let mut writer = Writer::new(&Header { time: 1, release: "9.9.9".to_owned(), storage_bytes: 6 });
        let snapshot: Vec<u8> = Export::new(Catalogue::new()).flatten().collect();
        let mut part = |write: &dyn Fn(&mut Writer)| {
            write(&mut writer);
            writer.take()
        };
        [
            part(&|_| ()),
            part(&|writer| writer.catalogue(&snapshot)),
            part(&|writer| writer.rows(b"one")),
            part(&|writer| writer.rows(b"two")),
            part(&Writer::end),
        ]
    }

    fn read(file: &[u8], step: usize) -> Result<Vec<u8>, String> {
        let (mut reader, mut found) = (Reader::default(), Vec::new());
        for bytes in file.chunks(step) {
            reader.push(bytes, |rows| {
                found.extend_from_slice(rows);
                Ok(())
            })?;
        }
        reader.finish().map(|_| found)
    }

    #[test]
    fn a_backup_is_read_in_pieces_of_any_size() {
        let file = parts().concat();
        for step in 1..=file.len() {
            assert_eq!(read(&file, step).unwrap(), b"onetwo");
        }
    }

    #[test]
    fn every_cut_and_every_changed_bit_is_refused() {
        let file = parts().concat();
        for at in 0..file.len() {
            let error = read(&file[..at], 7).unwrap_err();
            assert!(error.contains(if at == 0 { "empty" } else { "incomplete" }), "{error}");
            for bit in 0..8 {
                let mut changed = file.clone();
                changed[at] ^= 1 << bit;
                assert!(read(&changed, 7).is_err(), "byte {at}, bit {bit}");
            }
        }
    }

    #[test]
    fn missing_repeated_and_swapped_records_are_refused() {
        let parts = parts();
        for order in [&[0, 1, 2, 4][..], &[0, 1, 4], &[0, 1, 3, 2, 4], &[0, 1, 2, 2, 3, 4], &[0, 1, 2, 3, 4, 4]] {
            let file: Vec<u8> = order.iter().flat_map(|index| parts[*index].to_vec()).collect();
            assert!(read(&file, 7).unwrap_err().contains("damaged"), "{order:?}");
        }
    }

    #[test]
    fn a_newer_backup_is_not_called_damaged_whatever_follows_its_label() {
        let mut writer = Writer::new(&Header { time: 1, release: "9.9.9".to_owned(), storage_bytes: 0 });
        writer.catalogue(&[]);
        writer.catalogue(&[crate::settings::PROTOCOL + 1]);
        writer.record(FAILURE + 1, b"a new kind of record");
        assert_eq!(read(&writer.take(), 64).unwrap_err(), "the backup needs a newer version of wrs: 9.9.9 or later");
    }

    #[test]
    fn a_refusal_names_its_cause() {
        let refusal = |file: &[u8]| read(file, 64).unwrap_err();
        assert!(refusal(&[MAGIC, &[2, 0, 0, 0]].concat()).contains("newer version of wrs: it has format 2"));
        assert!(refusal(b"\x1f\x8b\x08").contains("compressed"));
        assert!(refusal(b"wrs backup\0\r\r\n").contains("as text"));
        let mut writer = Writer::new(&Header { time: 1, release: String::new(), storage_bytes: 0 });
        writer.fail("the node is stopping");
        assert_eq!(refusal(&writer.take()), "the backup is incomplete, because the node is stopping");
    }
}
