//! The compressed variant of an [`Asset`].

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Asset;

/// Larger bodies are only served uncompressed. A shard compresses a page on its first request, and this bounds that step.
const GZIP_BYTES_MAX: usize = 1 << 20;

/// Returns the asset with a gzip body and an `ETag` of its own. `None` if the body is too large or does not shrink.
pub(super) fn compress(asset: &Asset) -> Option<Asset> {
    if asset.body.len() > GZIP_BYTES_MAX {
        return None;
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&asset.body).ok()?;
    let body = encoder.finish().ok().filter(|body| body.len() < asset.body.len())?;
    Some(Asset::new(asset.content_type, Bytes::from(body), asset.cache_control, asset.csp.clone()))
}
