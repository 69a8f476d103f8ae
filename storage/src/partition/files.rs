//! Opens, creates, recovers and removes a replica's files as a whole: its store, and its write-ahead log.
//!
//! A *recovery* starts a new Raft group from one node's files after the majority was lost. A `Founding` identifies a group by its creation.

use wrs_raft::{Boot, Entry, EntryKind, HardState, NodeId, RecordId};

use super::aside;
use super::background::catch_panic;
use super::checkpoint::{Checkpoint, LogState};
use super::context::Context;
use super::disk::{Directory, File, classify};
use super::erasure_marker::Marker;
use super::peer::Inventory;
use super::segment::{SegmentId, entries_after};
use super::store::{self, Check, MANIFEST_FILE, Store};
use super::wal::Wal;
use crate::machine::{Machine, StoreError};
use crate::protocol::Founding;

/// The manifest's name while the files are being deleted, so that an interrupted deletion does not look like damage.
const REMOVED_STORE_FILE: &str = "store.redb.removed";

/// Returns `None` if the node has neither a store nor a log.
pub(super) fn open_store(cx: &mut Context<'_>, check: Check) -> Result<Option<(Store, Checkpoint)>, StoreError> {
    aside::finish_interrupted_move(cx)?;
    aside::move_superseded_store(cx)?;
    let names = cx.directory.list()?;
    if store::root_file(&names).is_some() {
        // A killed process may have left a rename that is not durable yet.
        cx.directory.sync()?;
        Store::open(cx, check).map(Some)
    } else if names.iter().any(|name| name == REMOVED_STORE_FILE) {
        finish_removal(cx.directory).map(|()| None)
    } else if SegmentId::list(cx.directory)?.is_empty() && store::data_files(&names).is_empty() {
        Ok(None)
    } else {
        Err(StoreError::Damaged(format!("{MANIFEST_FILE} is missing")))
    }
}

/// Creates the files of an empty group.
pub(super) fn create(cx: &Context<'_>, founding: Founding) -> Result<(), StoreError> {
    Store::create(cx)?.install(&Checkpoint::founded(founding, 1, 1))
}

/// Deletes the store and the log, which must be closed.
pub(super) fn remove(directory: &Directory) -> Result<(), StoreError> {
    directory.rename(store::root_file(&directory.list()?).unwrap_or(MANIFEST_FILE), REMOVED_STORE_FILE)?;
    finish_removal(directory)
}

fn finish_removal(directory: &Directory) -> Result<(), StoreError> {
    store::remove_unlisted(directory)?;
    Marker::remove(directory)?;
    Wal::remove_files(directory, 0)?;
    directory.remove(REMOVED_STORE_FILE)
}

/// Deletes what a restart does not need. The files must be closed.
pub(super) fn free_space(directory: &Directory) -> Result<(), StoreError> {
    store::remove_incoming(directory)?;
    Wal::remove_files(directory, 1)?;
    if store::root_file(&directory.list()?).is_some() { store::remove_unlisted(directory) } else { Ok(()) }
}

/// Reads what Raft starts with: the checkpoint, and the log after it.
pub(super) fn read_log(cx: &mut Context<'_>, checkpoint: &Checkpoint) -> Result<Boot, StoreError> {
    let snapshot = checkpoint.position.snapshot_meta();
    let newest = SegmentId::list(cx.directory)?.pop();
    let (hard, entries, record) = match checkpoint.log {
        LogState::Pending { term, vote } => {
            Wal::remove_files(cx.directory, 0)?;
            (HardState { term, vote: vote.map(NodeId), commit: snapshot.index }, Vec::new(), RecordId(1))
        }
        LogState::Started { record } => {
            let newest = newest.ok_or_else(|| StoreError::Damaged("the log is missing".to_owned()))?;
            // A killed process may have left records in the page cache.
            cx.directory.open(&newest.name())?.sync().map_err(|error| classify(&newest.name(), &error))?;

            let (boot, is_torn) = newest.read(cx.directory, checkpoint, record)?;
            if is_torn {
                let last = boot.entries.last().map_or(boot.snapshot.index, |entry| entry.index);
                cx.warn(format!("the log is truncated after entry {last}, because its last write is incomplete"));
            }

            let entries = match entries_after(&boot, snapshot.index) {
                Some((term, entries)) if term == snapshot.term => entries.to_vec(),
                _ => return Err(StoreError::Damaged(format!("{} does not continue the store", newest.name()))),
            };
            (boot.hard, entries, boot.record)
        }
    };
    Ok(Boot { hard, applied: snapshot.index, snapshot, entries, record })
}

/// The readable entries after the checkpoint, and the index up to which they are known to be committed.
fn salvage_log(cx: &Context<'_>, checkpoint: &Checkpoint) -> Result<(Vec<Entry>, u64), StoreError> {
    let segments = SegmentId::list(cx.directory)?;
    if matches!(checkpoint.log, LogState::Pending { .. }) {
        return Ok((Vec::new(), 0));
    }

    // A segment supersedes the end of the one before it, so the newest one that continues the store is used.
    for segment in segments.into_iter().rev() {
        let Some(boot) = segment.salvage(cx.directory, checkpoint)? else { continue };
        if let Some((term, entries)) = entries_after(&boot, checkpoint.position.index)
            && term == checkpoint.position.term
        {
            return Ok((entries.to_vec(), boot.hard.commit));
        }
    }
    Ok((Vec::new(), 0))
}

/// The term and index of the last of these entries, or else of the checkpoint before them.
fn last_entry(checkpoint: &Checkpoint, entries: &[Entry]) -> (u64, u64) {
    entries.last().map_or((checkpoint.position.term, checkpoint.position.index), |entry| (entry.term, entry.index))
}

/// Reports what data the files could contribute to a recovery. They must be closed. This reads the whole store.
pub(super) fn take_inventory(cx: &mut Context<'_>) -> Inventory {
    let mut inventory = Inventory::Empty;
    let result = catch_panic(|| {
        inventory =
            match open_store(cx, Check::First)?.map(|(_, checkpoint)| checkpoint).filter(|found| !found.is_unused()) {
                Some(own) if Some(own.founding) == cx.view.founding => {
                    Inventory::Data { last: last_entry(&own, &salvage_log(cx, &own)?.0), open: None }
                }
                Some(_) => Inventory::Unusable,
                None => Inventory::Empty,
            };
        Ok(())
    });
    match result {
        Ok(()) => inventory,
        Err(StoreError::Damaged(_)) => Inventory::Unusable,
        Err(_) => Inventory::Unknown,
    }
}

/// Applies every readable entry after the checkpoint, for a new group. Returns the machine, and the term and index of the last entry.
pub(super) fn replay(
    cx: &Context<'_>,
    store: &mut Store,
    checkpoint: &Checkpoint,
) -> Result<(Machine, (u64, u64)), StoreError> {
    let mut rows = store.rows();
    let (entries, commit) = salvage_log(cx, checkpoint)?;
    let mut machine = Machine::open(&rows)?;
    // Another leader may have replaced the entries that are not known to be committed, and given their offsets to other tasks.
    let is_alone =
        checkpoint.position.members.len() == 1 && entries.iter().all(|entry| entry.kind == EntryKind::Normal);
    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Normal && !entry.payload.is_empty());
    let mut commands = commands.peekable();
    while let Some(entry) = commands.next_if(|entry| entry.index <= commit || is_alone) {
        machine.apply(&mut rows, &entry.payload)?;
    }
    machine.preserve_cursors(&mut rows)?;
    for entry in commands {
        machine.apply(&mut rows, &entry.payload)?;
    }
    Ok((machine, last_entry(checkpoint, &entries)))
}

/// Turns the files into the start of a new group.
pub(super) fn recover(
    cx: &Context<'_>,
    store: &mut Store,
    old: &Checkpoint,
    founding: Founding,
) -> Result<Checkpoint, StoreError> {
    let (mut machine, (term, index)) = replay(cx, store, old)?;
    machine.flush(&mut store.rows())?;
    let checkpoint = Checkpoint::founded(founding, index, term);
    store.commit_checkpoint(&checkpoint)?;
    Ok(checkpoint)
}
