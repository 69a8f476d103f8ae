//! Checks of the disk space for durable channels. They write nothing.

use std::path::Path;

use wrs_storage::partition::{Disk, MigrationRoom, Partition};

use super::files::PartitionDirectory;

/// A warning if the disk of the data directory cannot hold `bytes_max` of durable channels.
pub(crate) fn capacity_warning(data_directory: &Path, bytes_max: u64) -> Option<String> {
    let capacity = PartitionDirectory::new(&std::path::absolute(data_directory).ok()?).capacity().ok()?;
    (capacity < bytes_max.saturating_add(Partition::DISK_RESERVE)).then(|| {
        format!(
            "WRS_MAX_STORAGE is {} MiB, but the disk of WRS_DATA_DIR has only {} MiB for durable channels; lower the \
             limit, or provide three times as much space, or five times in a cluster",
            bytes_max >> 20,
            capacity >> 20
        )
    })
}

/// The warning for an old store that cannot be read. That need not be damage, because version 0.4 may be writing to it.
fn unmeasured_warning(data_directory: &Path) -> String {
    let directory = PartitionDirectory::read_only(data_directory);
    match directory.capacity().and_then(|capacity| Ok((capacity, directory.free_bytes()?))) {
        Ok((capacity, free)) => {
            let files = capacity.saturating_sub(free);
            format!(
                "WRS_DATA_DIR: the store of version 0.4 is in use or unreadable; by the size of its files, converting it needs up \
                 to {} MiB of free space, and the disk has {} MiB",
                (files + files / 8 + Partition::DISK_RESERVE).div_ceil(1 << 20),
                free >> 20
            )
        }
        Err(why) => format!("WRS_DATA_DIR: cannot check the disk space for an upgrade: {why}"),
    }
}

/// Checks the room for converting a store of version 0.4. Returns a warning, or as an error why the node must not start.
pub(crate) fn check_migration(data_directory: &Path) -> Result<Option<String>, String> {
    let room = match MigrationRoom::measure(PartitionDirectory::read_only(data_directory)) {
        Ok(Some(room)) => room,
        Ok(None) => return Ok(None),
        // A node with a damaged store must start, so that its cluster can rebuild the replica.
        Err(_) => return Ok(Some(unmeasured_warning(data_directory))),
    };
    let [required, recommended] =
        [room.required, room.recommended].map(|bytes| bytes.saturating_sub(room.free).div_ceil(1 << 20));
    if required > 0 {
        return Err(format!(
            "WRS_DATA_DIR: this version cannot start until the disk has {required} MiB more free space to convert the store of \
             version 0.4, or {recommended} MiB more to accept publishes meanwhile; the directory is unchanged, so the earlier \
             version can still use it"
        ));
    }
    Ok((recommended > 0).then(|| {
        format!(
            "WRS_DATA_DIR: durable channels may refuse publishes while the store of version 0.4 is converted, unless the disk has \
             {recommended} MiB more free space"
        )
    }))
}
