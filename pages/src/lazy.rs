//! An asset that is built when it is first requested, and then shared by all shards.
//!
//! Building is a pure function, so a response does not depend on which shard asked first.

use std::sync::OnceLock;

use super::{Asset, gzip};

#[derive(Debug, Default)]
pub(super) struct LazyAsset {
    plain: OnceLock<Asset>,
    /// Holds `None` if the asset has no gzip variant.
    gzip: OnceLock<Option<Asset>>,
}

impl LazyAsset {
    pub(super) fn get(&self, build: impl FnOnce() -> Asset) -> &Asset {
        get_or_build(&self.plain, build)
    }

    #[cfg(test)]
    pub(super) fn is_built(&self) -> bool {
        self.plain.get().is_some()
    }

    /// The gzip variant of `asset`. Returns `None` if it has none, or if this is another asset.
    pub(super) fn gzip_of(&self, asset: &Asset) -> Option<&Asset> {
        let plain = self.plain.get().filter(|plain| plain.etag == asset.etag)?;
        get_or_build(&self.gzip, || gzip::compress(plain)).as_ref()
    }
}

/// Builds outside the lock, so that no shard waits for one that is still building. The first result is kept.
fn get_or_build<T>(cell: &OnceLock<T>, build: impl FnOnce() -> T) -> &T {
    cell.get().unwrap_or_else(|| {
        let built = build();
        cell.get_or_init(|| built)
    })
}
