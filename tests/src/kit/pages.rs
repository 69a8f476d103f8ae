//! Web pages with fixed contents, so that an edit of the manual changes no seed and does not rebuild the simulators.

use std::sync::{Arc, LazyLock};

use wrs_core::unstable::web::{Asset, Page, Pages};

/// About the size of the real manual, which exceeds the buffers of a client that does not read.
const MANUAL_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Fixed {
    manual: Asset,
    other: Asset,
}

/// Returns pages that have no files and no gzip variants. Only `/readme` is large.
pub fn fixed() -> Arc<dyn Pages> {
    static PAGES: LazyLock<Arc<dyn Pages>> = LazyLock::new(|| {
        let asset = |bytes| Asset::new("text/plain", vec![b'x'; bytes].into(), "no-cache", None);
        Arc::new(Fixed { manual: asset(MANUAL_BYTES), other: asset(100) })
    });
    PAGES.clone()
}

impl Pages for Fixed {
    fn get(&self, page: Page) -> &Asset {
        if page == Page::Readme { &self.manual } else { &self.other }
    }

    fn docs_asset(&self, _: &str) -> Option<&Asset> {
        None
    }

    fn gzip_of(&self, _: &Asset) -> Option<&Asset> {
        None
    }
}
