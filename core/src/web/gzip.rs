//! Gzip for the static pages: the compressed variant of an [`Asset`], and whether a request accepts it.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Asset;
use crate::codec::http::{FieldBlock, ascii};

/// Larger bodies are only served uncompressed. A shard compresses a page on its first request, and this bounds that step.
const GZIP_BYTES_MAX: usize = 1_280 << 10;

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

/// Whether the request's `Accept-Encoding` allows gzip and does not prefer an uncompressed body (RFC 9110 section 12.5.3).
pub(super) fn is_accepted(headers: &FieldBlock) -> bool {
    let Some(headers) = headers.to_map() else { return false };
    let lists = headers.get_all(http::header::ACCEPT_ENCODING);
    prefers_gzip(lists.iter().filter_map(|list| ascii(list.as_bytes())))
}

fn prefers_gzip<'a>(lists: impl Iterator<Item = &'a str>) -> bool {
    let (mut gzip, mut identity, mut any) = (None, None, None);
    for entry in lists.flat_map(|list| list.split(',')) {
        let (coding, weight) = entry.split_once(';').map_or((entry, 1.0), |(coding, rest)| (coding, weight(rest)));
        match coding.trim().to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" => gzip = Some(weight),
            "identity" => identity = Some(weight),
            "*" => any = Some(weight),
            _ => {}
        }
    }
    let gzip = gzip.or(any).unwrap_or(0.0);
    gzip > 0.0 && gzip >= identity.or(any).unwrap_or(0.0)
}

/// The value of `q=0.5`. A malformed weight counts as 0, because an uncompressed response is always safe.
fn weight(parameter: &str) -> f32 {
    let value = parameter.trim().strip_prefix(['q', 'Q']).and_then(|rest| rest.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).filter(|weight| (0.0..=1.0).contains(weight)).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_encoding_is_read_with_its_weights() {
        for list in ["gzip", "br, GZIP", "x-gzip", "gzip ; Q=0.001", "*", "*;q=0, gzip", "identity;q=0.5, gzip;q=0.5"] {
            assert!(prefers_gzip([list].into_iter()), "{list}");
        }
        let refusals =
            ["", "br", "gzipped", "identity", "gzip;q=0", "gzip;q=0.000, *", "*;q=0", "gzip;q=0.5, identity"];
        for list in refusals.into_iter().chain(["gzip;q=", "gzip;q=NaN", "gzip;q=2", "gzip;level=1"]) {
            assert!(!prefers_gzip([list].into_iter()), "{list}");
        }
    }
}
