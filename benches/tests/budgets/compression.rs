//! The size of compressed messages, as subscribers receive them.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use wrs_benches::compressed::{SIZES, Sizes};
use wrs_benches::micro::node::Node;
use wrs_benches::{backend, payload};

const MESSAGES: usize = 8;

fn openapi() -> String {
    let mut node = Node::new(1, false);
    let conn = node.open(0);
    let response = node.ask(conn, &backend::request("GET", "/openapi.json", None, ""));
    let document: serde_json::Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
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
