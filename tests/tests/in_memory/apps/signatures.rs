//! A shard checks a limited number of signatures per iteration of its event loop.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair};
use serde_json::json;
use wrs_core::access::Reload;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App};

/// The node has two shards.
const SHARDS: usize = 2;

/// Starts a node with one key, and returns tokens for so many users, and the key set.
fn start(name: &str, algorithm: &'static EcdsaSigningAlgorithm, users: usize) -> (App, Vec<String>, String) {
    let namespaces = json!({"room": {"pattern": "pub-sub", "allow": [{"channels": "room:*", "may": "receive"}]}});
    let mut app = App::start(&namespaces, &["WRS_JWT_KEYS=keys.json", "WRS_MAX_CLIENTS=10000"]);
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
    let point = &key.public_key().as_ref()[1..];
    let [x, y] =
        <[&[u8]; 2]>::from(point.split_at(point.len() / 2)).map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    let set = json!({"keys": [{"kty": "EC", "crv": name.replace("ES", "P-"), "x": x, "y": y}]});
    app.node.reload(&Reload::keys(Ok(set.to_string().as_bytes()), false));
    let sign = |user: usize| {
        let claims = json!({"sub": user, "iat": app.node.seconds(), "exp": app.node.seconds() + 60});
        let signed = [json!({"alg": name}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key.sign(&random, signed.as_bytes()).unwrap()))
    };
    let tokens = (0..users).map(sign).collect();
    (app, tokens, set.to_string())
}

/// Runs iterations until all connections have received `text`. Returns the most that got it in one iteration on one shard.
fn most_per_iteration(app: &mut App, conns: &[Conn], text: &str) -> usize {
    let (mut served, mut most) = (0, 0);
    for _ in 0..50 {
        let count = conns.iter().filter(|conn| app.node.text(**conn).contains(text)).count();
        most = most.max(count - std::mem::replace(&mut served, count));
        if served == conns.len() {
            return most.div_ceil(SHARDS);
        }
        app.node.advance(Duration::from_micros(1));
    }
    panic!("only {served} of {} connections got {text}", conns.len())
}

#[test]
fn handshakes_take_turns_and_other_requests_do_not_wait() {
    let (mut app, tokens, _) = start("ES256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING, 800);
    let conns: Vec<_> = tokens.iter().map(|token| app.socket("/connect", token).conn).collect();
    for token in [API_TOKEN, &app.jwt("ada", &json!({}))] {
        let other = app.socket("/connect", token).conn;
        assert!(app.node.text(other).contains("hello"));
    }
    assert_eq!(most_per_iteration(&mut app, &conns, "hello"), 128);
}

#[test]
fn token_operations_take_turns_and_keep_their_order() {
    let (mut app, tokens, _) = start("ES384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING, 60);
    app.manage("PUT", "/channels/room:1", "{}");
    let conns: Vec<_> = tokens.iter().map(|_| app.socket("/connect", "").conn).collect();
    for (conn, token) in conns.iter().zip(&tokens) {
        app.node.write_text(*conn, &json!({"op": "token", "token": token, "id": "login"}).to_string());
        app.node.write_text(*conn, &json!({"op": "subscribe", "channel": "room:1"}).to_string());
    }
    assert_eq!(most_per_iteration(&mut app, &conns, "login"), 9, "this curve is slower");
    app.wait(Duration::from_millis(100));
    assert!(conns.iter().all(|conn| app.node.text(*conn).contains(r#""event":"open""#)));
}

#[test]
fn requests_that_have_waited_for_their_channel_take_turns_again_with_a_new_key_set() {
    let (mut app, tokens, keys) = start("ES384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING, 60);
    app.node.holds_messages = true;
    let conns: Vec<_> = tokens.iter().map(|token| app.socket("/channels/room:1/connect", token).conn).collect();
    app.wait(Duration::from_secs(1));
    app.node.reload(&Reload::keys(Ok(keys.as_bytes()), false));
    app.node.holds_messages = false;
    assert!(most_per_iteration(&mut app, &conns, "HTTP/1.1 101") <= 18);
}
