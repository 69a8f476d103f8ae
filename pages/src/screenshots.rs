//! The manual's screenshots, which are files below `/docs/`.
//!
//! They are not inline, because the manual would then be too large to be compressed, and every reader would load all of them.

use bytes::Bytes;
use wrs_manual::SCREENSHOTS;

use super::lazy::LazyAsset;
use super::{Asset, CACHE_FILE};

/// Where a PNG file has its width, which the height follows (PNG, third edition, section 11.2.1).
const PNG_WIDTH_OFFSET: usize = 16;

/// In the order of [`SCREENSHOTS`].
#[derive(Debug, Default)]
pub(super) struct Screenshots([LazyAsset; SCREENSHOTS.len()]);

impl Screenshots {
    pub(super) fn get(&self, name: &str) -> Option<&Asset> {
        let (screenshot, asset) = SCREENSHOTS.iter().zip(&self.0).find(|(screenshot, _)| screenshot.name == name)?;
        Some(asset.get(|| Asset::new("image/png", Bytes::from_static(screenshot.png), CACHE_FILE, None)))
    }
}

/// Returns the address of a screenshot relative to the manual, or `None` if there is none of this name.
pub(super) fn path(name: &str) -> Option<String> {
    SCREENSHOTS.iter().any(|screenshot| screenshot.name == name).then(|| format!("docs/{name}"))
}

/// Returns the attributes of the `<img>` for a screenshot, or `None` if there is none of this name. The size reserves its space, so that
/// the headings below it do not move when it loads.
pub(super) fn attributes(name: &str) -> Option<String> {
    let png = SCREENSHOTS.iter().find(|screenshot| screenshot.name == name)?.png;
    let (width, rest) = png.get(PNG_WIDTH_OFFSET..)?.split_first_chunk()?;
    let (width, height) = (u32::from_be_bytes(*width), u32::from_be_bytes(*rest.first_chunk()?));
    Some(format!("loading=\"lazy\" src=\"{}\" width=\"{width}\" height=\"{height}\"", path(name)?))
}
