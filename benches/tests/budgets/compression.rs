//! The size of compressed messages, as subscribers receive them.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use wrs_benches::compressed::{SIZES, Sizes};
use wrs_benches::payload;
use wrs_core::config::Config;
use wrs_core::unstable::web::Page;

const MESSAGES: usize = 8;

fn openapi() -> String {
    let pages = wrs_pages::new(&Config::default(), 8080, None);
    let document: serde_json::Value = serde_json::from_slice(&pages.get(Page::OpenApi).body).unwrap();
    document.to_string().replace(|character: char| !character.is_ascii(), "")
}

#[test]
#[ignore = "long: scripts/test-long"]
fn json_for_many_subscribers_is_as_small_as_with_zlib_level_6() {
    let openapi = openapi();
    for size in SIZES {
        let starts = (0..MESSAGES).map(|index| index * (openapi.len() - size) / MESSAGES);
        let excerpts = starts.map(|start| openapi[start..start + size].to_owned()).collect();
        for messages in [payload::pool(size).into_iter().take(MESSAGES).collect::<Vec<_>>(), excerpts] {
            let sizes = Sizes::of(&messages).unwrap();
            assert!(sizes.many <= 1.05 * sizes.zlib, "{sizes:?}");
            assert!(size < 256 || sizes.few > sizes.many, "one subscriber gets the fast level: {sizes:?}");
        }
    }
}
