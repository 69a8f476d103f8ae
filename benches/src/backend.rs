//! The requests of an application's backend, with the headers that HTTP libraries send.

use md5::{Digest, Md5};
use serde_json::json;
use wrs_core::config::{PusherApp, Secret};
use wrs_core::unstable::pusher::sign;

/// The size of the messages that a backend publishes, in bytes.
pub const MESSAGE_SIZE: usize = 200;
/// The id, the key and the secret of the Pusher app.
const APP: &str = "bench";

/// The Pusher app that measured servers have.
pub fn pusher_app() -> PusherApp {
    PusherApp { id: APP.to_owned(), key: APP.to_owned(), secret: Secret::new(APP) }
}

/// A request with an optional bearer token and a JSON body, which may be empty.
pub fn request(method: &str, target: &str, token: Option<&str>, body: &str) -> Vec<u8> {
    let mut head =
        format!("{method} {target} HTTP/1.1\r\nHost: 127.0.0.1\r\nUser-Agent: backend/1.0\r\nAccept: */*\r\n");
    if let Some(token) = token {
        head += &format!("Authorization: Bearer {token}\r\n");
    }
    if !body.is_empty() {
        head += &format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len());
    }
    format!("{head}\r\n{body}").into_bytes()
}

/// Publishes `message` to a channel.
pub fn post(id: &str, token: &str, message: &str) -> Vec<u8> {
    request("POST", &format!("/channels/{id}/messages"), Some(token), message)
}

/// Reads a page of up to 100 messages from the position `since`.
pub fn read(id: &str, token: &str, since: &str) -> Vec<u8> {
    request("GET", &format!("/channels/{id}/messages?since={since}"), Some(token), "")
}

/// Triggers a Pusher event on a channel. The signature is valid for ten minutes around the Unix time `seconds`.
pub fn trigger(channel: &str, message: &str, seconds: u64) -> Vec<u8> {
    let body = json!({ "name": "update", "channels": [channel], "data": message }).to_string();
    let (path, digest) = (format!("/apps/{APP}/events"), Md5::digest(&body));
    let digest = u128::from_be_bytes(digest.into());
    let query = format!("auth_key={APP}&auth_timestamp={seconds}&auth_version=1.0&body_md5={digest:032x}");
    let signature = sign(&pusher_app(), &["POST\n", &path, "\n", &query]);
    request("POST", &format!("{path}?{query}&auth_signature={signature}"), None, &body)
}

/// The message with which a Pusher client joins or leaves a public channel. `verb` is `subscribe` or `unsubscribe`.
pub fn pusher_command(verb: &str, channel: &str) -> String {
    json!({ "event": format!("pusher:{verb}"), "data": { "channel": channel } }).to_string()
}
