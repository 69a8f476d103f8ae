//! Constructs the shards of a simulated node.

use wrs_core::boot::Boot;
use wrs_core::id::ShardId;
use wrs_core::shard::Shard;
use wrs_core::time::Time;

/// Creates one shard of a starting node.
///
/// # Errors
/// Currently never fails.
pub fn shard(id: ShardId, boot: Boot, _now: Time) -> Result<Shard, String> {
    Ok(Shard::new(id, boot))
}
