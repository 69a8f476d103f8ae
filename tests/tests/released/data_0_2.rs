//! The data directories of `81942de`: histories keep their limits, scoped tokens their permissions and expiry, and webhooks
//! their secrets.
//!
//! The stored webhooks and cluster members have fixed loopback ports. No node starts until this process has bound them all.

use std::net::TcpListener;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use serde_json::{Value, json};
use wrs_tests::real::{Call, Channel, Kind, Receiver, Server, until, view};

use crate::duplicates::Duplicates;
use crate::{channel_exists, folder_opens, released, text};

pub(crate) const FOLDER: &str = "81942de";

pub(crate) const SETTINGS: [&str; 2] = ["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1/32"];
const WEBHOOK_PORT: u16 = 27301;
const NODE_PORTS: [u16; 3] = [27201, 27202, 27203];
/// The largest accepted difference between this test's clock and a node's, in milliseconds.
const CLOCK_TOLERANCE: i64 = 30_000;

/// The webhook requests received since the check of the current channel began.
static CALLS: Mutex<Vec<Call>> = Mutex::new(Vec::new());
/// Whether [`CALLS`] may have the same request twice.
static DUPLICATE_CALLS: Mutex<Duplicates> = Mutex::new(Duplicates::Forbidden);

/// Binds the stored ports for the lifetime of the process. The mutex serializes the tests, because they share [`CALLS`].
pub(crate) static PORTS: LazyLock<Mutex<Receiver>> = LazyLock::new(|| {
    let bind = |port| until(&format!("port {port} is free"), || TcpListener::bind(("127.0.0.1", port)).ok());
    for listener in NODE_PORTS.map(bind) {
        thread::spawn(move || {
            for connection in listener.incoming() {
                drop(connection);
            }
        });
    }
    Mutex::new(Receiver::start_on(bind(WEBHOOK_PORT), |call| {
        CALLS.lock().unwrap().push(call);
        Some("204 No Content")
    }))
});

#[test]
#[ignore = "long: scripts/test-long"]
fn opens_with_smol() {
    opens(Kind::Smol);
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn opens_with_glommio() {
    opens(Kind::Glommio);
}

fn opens(kind: Kind) {
    let _receiver = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let stores = folder_opens(kind, &released().join(FOLDER), &SETTINGS, |server, wanted| {
        let channel = channel_exists(server, wanted);
        let has_history = !wanted["history"].is_null();
        if has_history {
            reset_calls(Duplicates::of(&view(server)));
            check_history(server, &channel, wanted);
            check_webhooks(server, &channel, items(&wanted["hooks"]));
        }
        check_tokens(server, &channel, items(&wanted["tokens"]), has_history);
    });
    assert_eq!(stores, 3);
}

/// Messages are not stored, so the old cursor gets a gap. New messages are retained up to the stored size.
pub(crate) fn check_history(server: &Server, channel: &Channel, wanted: &Value) {
    let page = server.get(&channel.below("messages", &format!("&since={}", text(&wanted["cursor"])))).json();
    assert_eq!(page["resume"], "gap", "{page}");
    let published = ["one", "two", "three", "four"];
    for message in published {
        assert_eq!(server.publish(channel, message).status, 200);
    }
    let page = server.get(&channel.below("messages", "")).json();
    let retained: Vec<_> = items(&page["data"]).iter().map(|message| text(&message["data"])).collect();
    let size = wanted["history"]["size"].as_u64().unwrap() as usize;
    assert_eq!(retained, published[published.len().saturating_sub(size)..], "{wanted}");
}

/// Each webhook delivers the last message of [`check_history`], signed with its stored secrets.
pub(crate) fn check_webhooks(server: &Server, channel: &Channel, webhooks: &[Value]) {
    let (deleted, active): (Vec<_>, Vec<_>) = webhooks.iter().partition(|webhook| webhook["deleted"] == true);
    let listed = server.get(&channel.below("hooks", "")).json();
    assert_eq!(items(&listed["data"]).len(), active.len(), "{listed}");
    for webhook in active {
        let found = find(&listed, webhook).unwrap_or_else(|| panic!("{webhook} is missing from {listed}"));
        assert_eq!((&found["url"], &found["batch"]), (&webhook["url"], &webhook["batch"]));
        let is_last = |call: &&Call| is_for(call, webhook) && call.body.to_string().contains(r#""four""#);
        let call = until(&format!("{webhook} delivers"), || CALLS.lock().unwrap().iter().find(is_last).cloned());
        assert_eq!(call.body["type"], if webhook["batch"].is_null() { "message" } else { "messages" });
        assert!(is_signed(&call, &webhook["secret"]), "{webhook}: {call:?}");
        if let Some(left) = millis_until(&webhook["old"]["until"]).filter(|left| left.abs() > CLOCK_TOLERANCE) {
            assert_eq!(is_signed(&call, &webhook["old"]["secret"]), left > 0, "{webhook}: {call:?}");
        }
    }
    for webhook in deleted {
        assert!(!CALLS.lock().unwrap().iter().any(|call| is_for(call, webhook)), "{webhook}");
    }
}

/// Forgets the requests that have been received.
pub(crate) fn reset_calls(duplicates: Duplicates) {
    CALLS.lock().unwrap().clear();
    *DUPLICATE_CALLS.lock().unwrap() = duplicates;
}

/// Waits for at least `count` different requests to a webhook, and returns all of them. A duplicate has the same `webhook-id`.
pub(crate) fn calls_to(webhook: &Value, count: usize) -> Vec<Call> {
    let duplicates = *DUPLICATE_CALLS.lock().unwrap();
    let contents = |call: &Call| match call.body.get("data").filter(|_| webhook["format"] != "raw") {
        Some(data) => data.to_string().into_bytes(),
        None => call.raw_body.clone(),
    };
    until(&format!("{webhook} is called {count} times"), || {
        let received = CALLS.lock().unwrap().clone();
        let mut calls: Vec<Call> = Vec::new();
        for call in received.into_iter().filter(|call| is_for(call, webhook)) {
            match calls.iter().find(|first| first.id == call.id) {
                Some(first) => {
                    duplicates.found(&call);
                    assert!(contents(first) == contents(&call), "{first:?} was repeated as {call:?}");
                }
                None => calls.push(call),
            }
        }
        (calls.len() >= count).then_some(calls)
    })
}

fn is_for(call: &Call, webhook: &Value) -> bool {
    webhook["url"] == format!("http://127.0.0.1:{WEBHOOK_PORT}{}", call.path)
}

pub(crate) fn is_signed(call: &Call, secret: &Value) -> bool {
    let header = |name: &str| call.head.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let key = BASE64_STANDARD.decode(text(secret).strip_prefix("whsec_").unwrap()).unwrap();
    let signed = [format!("{}.{}.", call.id, header("webhook-timestamp: ")).as_bytes(), &call.raw_body].concat();
    let signature = BASE64_STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), &signed));
    header("webhook-signature: ").split(' ').any(|one| one.strip_prefix("v1,") == Some(&signature))
}

/// Revoked and expired tokens stay invalid. The others keep their permissions and their expiry time.
pub(crate) fn check_tokens(server: &Server, channel: &Channel, tokens: &[Value], has_history: bool) {
    // A channel from first use is opened with a JWT, which may not list them.
    let as_operator = format!("{}/tokens?auth={}", channel.resource(), wrs_tests::real::API_TOKEN);
    let listed =
        server.get(&if channel.token.contains('.') { as_operator } else { channel.below("tokens", "") }).json();
    let mut valid = 0;
    for token in tokens {
        let scoped = Channel { id: channel.id.clone(), token: text(&token["token"]) };
        let left = millis_until(&token["until"]);
        let is_valid = token["revoked"] == false && left.is_none_or(|left| left > 0);
        assert_eq!(server.ask(&scoped.path(""), &[]).status, if is_valid { 101 } else { 401 }, "{token}");
        assert_eq!(find(&listed, token).is_some(), is_valid, "{token} in {listed}");
        let Some(found) = find(&listed, token) else { continue };
        valid += 1;
        assert_eq!(found["may"], token["may"]);
        let countdown = found["countdown"].as_i64().unwrap();
        assert!(left.map_or(countdown == -1, |left| (countdown - left).abs() <= CLOCK_TOLERANCE), "{found}");
        if has_history {
            let status = |permission| if items(&token["may"]).contains(&json!(permission)) { 200 } else { 403 };
            assert_eq!(server.get(&scoped.below("messages", "")).status, status("receive"), "{token}");
            assert_eq!(server.publish(&scoped, "more").status, status("send"), "{token}");
        }
    }
    assert_eq!(items(&listed["data"]).len(), valid, "{listed}");
}

/// The elements of an array that may be absent.
pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// The entry of a list response that has the same id as `wanted`.
fn find<'a>(listed: &'a Value, wanted: &Value) -> Option<&'a Value> {
    items(&listed["data"]).iter().find(|found| found["id"] == wanted["id"])
}

/// The time left until a Unix timestamp in milliseconds, if there is one.
fn millis_until(timestamp: &Value) -> Option<i64> {
    Some(timestamp.as_i64()? - SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64)
}
