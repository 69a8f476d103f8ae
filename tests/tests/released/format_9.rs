//! The checks for what 0.5 was the first to record: numbered keys, histories that span tables, and generations in Redis.

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Server};

use crate::data_0_2::items;
use crate::data_0_3::offset;
use crate::text;

/// The cursor with another offset in the same log.
fn with_offset(cursor: &Value, offset: u64) -> Value {
    json!(format!("{}-{offset}", text(cursor).rsplit_once('-').unwrap().0))
}

/// A retry gets its cursor again, or may be refused if a later floor has passed it. The later checks find a second copy.
pub(crate) fn check_numbered_keys(server: &Server, channel: &Channel, wanted: &Value) {
    let target = channel.below("messages", "&keys=strict&resent=1000");
    for retry in items(&wanted["numbered"]) {
        let response =
            server.send("POST", &target, &[("Idempotency-Key", &text(&retry["key"]))], &text(&retry["data"]));
        match &retry["cursor"] {
            Value::Null => assert!([200, 409].contains(&response.status), "{retry}: {}", response.text()),
            cursor => assert_eq!(response.json()["data"]["cursor"], *cursor, "{retry}"),
        }
    }
}

/// The recording only counts these large messages. Each consists of its number from 0, a space, and dots.
pub(crate) fn check_bulk(server: &Server, channel: &Channel, bulk: &Value) {
    let end = offset(&bulk["cursor"]);
    let size = bulk["bytes"].as_u64().unwrap() as usize;
    let mut number = end - bulk["count"].as_u64().unwrap();
    let mut page = json!({"cursor": "all", "more": true});
    while page["more"] == true {
        page = server.get(&channel.below("messages", &format!("&since={}", text(&page["cursor"])))).json();
        for message in items(&page["data"]) {
            let prefix = format!("{number} ");
            number += 1;
            assert_eq!(message["cursor"], with_offset(&bulk["cursor"], number));
            assert!(message["data"] == prefix.clone() + &".".repeat(size - prefix.len()), "message {prefix}differs");
        }
    }
    assert_eq!(number, end);
}

/// A cursor of an earlier generation gets a gap, and is translated to the same offset in the current one.
pub(crate) fn check_generations(server: &Server, channel: &Channel, wanted: &Value) {
    for cursor in items(&wanted["earlier"]) {
        let page = server.get(&channel.below("messages", &format!("&since={}", text(cursor)))).json();
        assert_eq!(page["resume"], "gap", "{page}");
        assert_eq!(page["translated"], with_offset(&page["cursor"], offset(cursor)), "{page}");
    }
}
