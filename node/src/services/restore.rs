//! `wrs restore`: creates the data directory of a new cluster of one node, from a backup or from a copied data directory.

use std::path::Path;

use wrs_client::RestoreRequest;
use wrs_core::unstable::backup::Contents;
use wrs_core::unstable::id::NodeId;
use wrs_core::unstable::random::Random;
use wrs_storage::partition::{Restore, Restored};

use super::disk::{NewDirectory, StoppedDirectory};
use super::storage::PartitionDirectory;

/// Returns a description of what was restored. After an error, the target is as it was before.
pub(crate) fn restore(request: &RestoreRequest) -> Result<String, String> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| format!("cannot get random bytes from the operating system: {error}"))?;
    let mut random = Random::from_key(key);
    let node = NodeId(random.bits().max(1));
    let target = NewDirectory::create(request.target())?;
    let mut store = Restore::new(PartitionDirectory::new(request.target()), random.bits());
    if request.disables_hooks() {
        store.disable_schedules();
    }
    let (mut contents, partition, mut description) = match request.source_directory() {
        Some(path) => from_directory(path, store, node).map_err(|why| format!("{}: {why}", path.display()))?,
        None => from_backup(request, store, node)?,
    };
    if request.disables_hooks() {
        contents.disable_hooks();
    }
    if let Some(count @ 1..) = partition.as_ref().map(|partition| contents.delete_unlisted(&partition.channels)) {
        description += &format!("\norphans       {count} (data without a channel, which is deleted)");
    }
    target.finish(contents.into_files(node, partition.map(|partition| partition.founding), &mut random))?;
    Ok(description)
}

/// The catalogue, the new partition, and a description.
type Parts = (Contents, Option<Restored>, String);

fn from_backup(request: &RestoreRequest, mut store: Restore, node: NodeId) -> Result<Parts, String> {
    let mut has_rows = false;
    let (contents, description) = request.read_backup(|rows| {
        has_rows = true;
        store.add_rows(rows)
    })?;
    let partition = (has_rows || contents.has_storage()).then(|| store.finish(node.0)).transpose()?;
    Ok((contents, partition, description))
}

fn from_directory(path: &Path, store: Restore, node: NodeId) -> Result<Parts, String> {
    let (_source, files) = StoppedDirectory::open(path)?;
    let contents = Contents::of_directory(files)?;
    let partition = match contents.founding() {
        Some(recorded) => Some(store.copy_from(PartitionDirectory::read_only(path), recorded, node.0)?),
        None => contents.has_storage().then(|| store.finish(node.0)).transpose()?,
    };
    let description = contents.to_string();
    Ok((contents, partition, description))
}
