//! The response for a static page or file, with content negotiation.

use http::StatusCode;

use super::Response;
use super::problem::Problem;
use crate::codec::http::{FieldBlock, ascii};
use crate::web::{Asset, Pages};

impl Response {
    /// Like [`Response::asset`] for the asset that `select` finds in `pages`, with the gzip variant if the request accepts it.
    ///
    /// # Errors
    /// 404 if the host has passed no pages, or if there is no such asset.
    pub(crate) fn page<'a>(
        pages: Option<&'a dyn Pages>,
        headers: &FieldBlock,
        select: impl FnOnce(&'a dyn Pages) -> Option<&'a Asset>,
    ) -> Result<Response, Problem> {
        let pages = pages.ok_or_else(|| {
            Problem::not_found(
                "This server has no web pages. To serve them, its host must add the crate wrs-pages, and pass \
                 Some(wrs_pages::new(&config, port, None)) to Boot::new.",
            )
        })?;
        let asset = select(pages).ok_or_else(|| Problem::not_found("File not found."))?;
        let gzip = accepts_gzip(headers).then(|| pages.gzip_of(asset)).flatten();
        let mut response = Response::asset(gzip.unwrap_or(asset), headers);
        response.fields.push(("Vary", "Accept-Encoding".into()));
        if gzip.is_some() && response.status == StatusCode::OK {
            response.fields.push(("Content-Encoding", "gzip".into()));
        }
        Ok(response)
    }
}

/// Whether the request's `Accept-Encoding` allows gzip and does not prefer an uncompressed body (RFC 9110 section 12.5.3).
fn accepts_gzip(headers: &FieldBlock) -> bool {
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
