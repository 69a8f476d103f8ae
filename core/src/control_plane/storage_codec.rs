//! The encoding of [`StorageCommand`]s in the log, and of the [`StorageState`] in snapshots.
//!
//! Both concern durable channels. A `Founding` identifies the Raft group that stores them, and *tombstones* are the keys of deleted
//! channels whose data that group has not purged yet. `LeaseKeyOffered` and the `Version…Used` commands change no state, and exist
//! because the logs of earlier releases contain them.

use bytes::{BufMut, BytesMut};
use wrs_storage::protocol::Founding;

use crate::model::storage::{StorageCommand, StorageState};
use crate::record::fields::{Reader, put_count};

pub(super) const FOUND: u8 = 0x70;
const PURGED: u8 = 0x71;
pub(super) const REPLACE: u8 = 0x72;
const LEASE_KEY_OFFERED: u8 = 0x73;
const VERSION_8_USED: u8 = 0x74;
const VERSION_9_USED: u8 = 0x75;
const VERSION_10_USED: u8 = 0x76;
const VERSION_11_USED: u8 = 0x77;
const VERSION_12_USED: u8 = 0x78;
const FORMAT_7_USED: u8 = 0x79;
const FORMAT_8_USED: u8 = 0x7A;
pub(super) const FORMAT_9_USED: u8 = 0x7B;

// The bits of a state's first byte.
const HAS_FOUNDING: u8 = 1;
const HAS_FORMAT_7: u8 = 2;
const HAS_FORMAT_8: u8 = 4;
const HAS_FORMAT_9: u8 = 8;

pub(super) fn put_command(out: &mut BytesMut, command: &StorageCommand) {
    match command {
        StorageCommand::Found(founding) => {
            out.put_u8(FOUND);
            put_founding(out, founding);
        }
        StorageCommand::Purged(keys) => {
            out.put_u8(PURGED);
            put_keys(out, keys.len(), keys.iter());
        }
        StorageCommand::LeaseKeyOffered => out.put_u8(LEASE_KEY_OFFERED),
        StorageCommand::Version8Used => out.put_u8(VERSION_8_USED),
        StorageCommand::Version9Used => out.put_u8(VERSION_9_USED),
        StorageCommand::Version10Used => out.put_u8(VERSION_10_USED),
        StorageCommand::Version11Used => out.put_u8(VERSION_11_USED),
        StorageCommand::Version12Used => out.put_u8(VERSION_12_USED),
        StorageCommand::Format7Used => out.put_u8(FORMAT_7_USED),
        StorageCommand::Format8Used => out.put_u8(FORMAT_8_USED),
        StorageCommand::Format9Used => out.put_u8(FORMAT_9_USED),
        StorageCommand::Replace(state) => {
            out.put_u8(REPLACE);
            put_state(out, state);
        }
    }
}

pub(super) fn read_command(kind: u8, reader: &mut Reader) -> Option<StorageCommand> {
    Some(match kind {
        FOUND => StorageCommand::Found(read_founding(reader)?),
        PURGED => StorageCommand::Purged(reader.list(8, Reader::u64)?),
        LEASE_KEY_OFFERED => StorageCommand::LeaseKeyOffered,
        VERSION_8_USED => StorageCommand::Version8Used,
        VERSION_9_USED => StorageCommand::Version9Used,
        VERSION_10_USED => StorageCommand::Version10Used,
        VERSION_11_USED => StorageCommand::Version11Used,
        VERSION_12_USED => StorageCommand::Version12Used,
        FORMAT_7_USED => StorageCommand::Format7Used,
        FORMAT_8_USED => StorageCommand::Format8Used,
        FORMAT_9_USED => StorageCommand::Format9Used,
        REPLACE => StorageCommand::Replace(read_state(reader)?),
        _ => return None,
    })
}

pub(super) fn put_state(out: &mut BytesMut, state: &StorageState) {
    let formats = u8::from(state.has_format_7) * HAS_FORMAT_7
        + u8::from(state.has_format_8) * HAS_FORMAT_8
        + u8::from(state.has_format_9) * HAS_FORMAT_9;
    out.put_u8(u8::from(state.founding.is_some()) * HAS_FOUNDING + formats);
    if let Some(founding) = &state.founding {
        put_founding(out, founding);
    }
    put_keys(out, state.tombstones.len(), state.tombstones.iter());
}

pub(super) fn read_state(reader: &mut Reader) -> Option<StorageState> {
    let parts =
        reader.u8().filter(|parts| parts & !(HAS_FOUNDING | HAS_FORMAT_7 | HAS_FORMAT_8 | HAS_FORMAT_9) == 0)?;
    let founding = if parts & HAS_FOUNDING != 0 { Some(read_founding(reader)?) } else { None };
    let tombstones = reader.list(8, Reader::u64)?.into_iter().collect();
    Some(StorageState {
        founding,
        tombstones,
        has_format_7: parts & HAS_FORMAT_7 != 0,
        has_format_8: parts & HAS_FORMAT_8 != 0,
        has_format_9: parts & HAS_FORMAT_9 != 0,
    })
}

fn put_founding(out: &mut BytesMut, founding: &Founding) {
    for number in [founding.generation, founding.group, founding.node, founding.incarnation] {
        out.put_u64_le(number);
    }
}

fn read_founding(reader: &mut Reader) -> Option<Founding> {
    Some(Founding { generation: reader.u64()?, group: reader.u64()?, node: reader.u64()?, incarnation: reader.u64()? })
}

fn put_keys<'k>(out: &mut BytesMut, count: usize, keys: impl Iterator<Item = &'k u64>) {
    put_count(out, count);
    for key in keys {
        out.put_u64_le(*key);
    }
}
