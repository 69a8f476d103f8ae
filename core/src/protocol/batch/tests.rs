//! The work for a long field must not grow with the number of channels or of known names. It is counted in bytes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::id::{ConnId, ShardId};
use crate::base::scanned;
use crate::base::time::Time;
use crate::boot::Boot;
use crate::config::Config;
use crate::effect::{Actions, Effect};
use crate::input::Input;
use crate::shard::Shard;

const FIELD_BYTES: usize = 100_000;

/// Returns the status of the response, and how many times [`FIELD_BYTES`] were scanned for it.
fn post(message: &Value) -> (u16, usize) {
    let config = Arc::new(Config { shards: 1, ..Config::default() });
    let mut shard = Shard::new(ShardId(0), Boot::new(config, [7; 32], 8080, None));
    let (conn, mut actions) = (ConnId { index: 1, generation: 0 }, Actions::new());
    shard.handle(Time::ZERO, Input::Clock { since_epoch: Duration::from_secs(1_700_000_000) }, &mut actions);
    shard.handle(Time::ZERO, Input::Timeout, &mut actions);
    shard.handle(Time::ZERO, Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) }, &mut actions);
    let body = json!({"messages": [message]}).to_string();
    let request = format!("POST /messages HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let bytes = scanned::during(|| {
        shard.handle(Time::ZERO, Input::Received { conn, bytes: &mut request.into_bytes() }, &mut actions);
    });
    let head = actions.drain_effects().find_map(|effect| match effect {
        Effect::Send { bytes, .. } => Some(bytes),
        _ => None,
    });
    (String::from_utf8_lossy(&head.unwrap()[9..12]).parse().unwrap(), bytes / FIELD_BYTES)
}

#[test]
fn a_token_is_hashed_once_for_all_channels() {
    let message = json!({"channels": vec!["room:1"; 200], "data": "x", "token": "x".repeat(FIELD_BYTES)});
    assert_eq!(post(&message), (200, 1));
}

/// The body is read twice, and its unknown names once more for the warnings.
#[test]
fn the_name_of_a_field_is_not_scanned_for_each_known_name() {
    for start in ["", "t", "channels"] {
        let name = format!("{start}{}unknown", "-".repeat(FIELD_BYTES));
        assert_eq!(post(&json!({"channels": ["room:1"], "data": "x", name: 1})), (200, 3), "{start}");
    }
}
