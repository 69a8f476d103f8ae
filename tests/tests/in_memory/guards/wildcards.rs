//! The rows of the table for wildcards: no pattern reveals a name or a message beyond its subscriber's rights.
//!
//! Everything about the connection itself, such as origins and client limits, is in the columns of the same transports.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::backend::AUTHORIZE_SECRET;
use wrs_tests::kit::node::START;

use super::gateway::{Gateway, Via};
use super::transport::Transport;
use super::world::{API_TOKEN, Client, Identity, JWT_SECRET, World};

const STEP: Duration = Duration::from_millis(300);

fn columns() -> impl Iterator<Item = Via> {
    use Gateway::{GrpcJoin, GrpcSubscribe, GrpcWeb, Json, SockJsSocket, SockJsStreaming};
    let gateways = [GrpcSubscribe, GrpcJoin, GrpcWeb, Json, SockJsSocket, SockJsStreaming].map(Via::from);
    [Transport::Connect, Transport::ManySse, Transport::ManyStream].map(Via::from).into_iter().chain(gateways)
}

/// Without `resources`, the node has no API token.
fn start(via: Via, resources: Option<&str>) -> World {
    let allow = json!([
        {"channels": "room:{org}:*", "may": "receive"},
        {"channels": "room:{sub}:*", "may": "receive"},
        {"channels": ["room:{team}:*", "room:{team}:*:*"], "may": "receive"},
        {"channels": "room:*", "may": "send"},
        {"channels": "room:public:*", "may": "receive", "anonymous": true},
    ]);
    let mut room = json!({"pattern": "pub-sub", "history": true, "wildcards": true, "allow": allow});
    let mut settings = vec![format!("WRS_JWT_SECRET={JWT_SECRET}")];
    if let Some(resources) = resources {
        room["authorize"] = json!({"url": "http://backend/authorize"});
        settings.extend([
            "WRS_AUTH=true".to_owned(),
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            format!("WRS_AUTH_RESOURCES={resources}"),
            format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}"),
        ]);
    }
    settings.push(format!("WRS_NAMESPACES={}", json!({"room": room})));
    World::new(via, &settings.iter().map(String::as_str).collect::<Vec<_>>())
}

fn user(world: &World, claims: &Value) -> Identity {
    let mut all = json!({"sub": "ada", "iat": START, "exp": START + 3_600});
    all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
    Identity { token: wrs_tests::kit::jwt::sign(JWT_SECRET, &all), api_token: "", ..world.identity() }
}

fn subscribe(world: &mut World, identity: &Identity, pattern: &'static str) -> Client {
    world.wildcard = Some(pattern);
    let client = world.connect(identity);
    world.wait(STEP);
    client
}

/// Publishes to three channels and deletes them. Returns the ones about which the client has heard anything.
fn seen(world: &mut World, client: Client) -> Vec<&'static str> {
    seen_of(world, client, &["room:acme:7", "room:acme:secret", "room:other:7"])
}

fn seen_of(world: &mut World, client: Client, names: &[&'static str]) -> Vec<&'static str> {
    let (before, writer) = (world.received(client).len(), user(world, &json!({"sub": "writer"})));
    for name in names {
        let target = format!("/channels/{name}/messages?token={}&auth={API_TOKEN}", writer.token);
        let target = if world.has_api_token { &target } else { target.split("&auth").next().unwrap() };
        world.send_beside(super::world::OWNER, &super::world::request("POST", target, "", &format!("from {name}")));
        world.wait(STEP);
        world.manage("DELETE", &format!("/channels/{name}"), "");
    }
    world.wait(STEP);
    let received = world.received(client).split_off(before);
    let seen: Vec<_> = names.iter().copied().filter(|name| received.contains(name)).collect();
    assert!(
        seen.iter().all(|name| received.contains(&format!("from {name}")) && received.contains("removed")),
        "{received}"
    );
    seen
}

const ACME: [&str; 2] = ["room:acme:7", "room:acme:secret"];

#[test]
#[ignore = "long: scripts/test-long"]
fn a_right_must_cover_the_whole_pattern() {
    for (via, resources) in columns().flat_map(|via| [(via, Some("manage")), (via, None)]) {
        let world = &mut start(via, resources);
        for (claims, pattern, expected) in [
            (json!({"org": "acme"}), "room:acme:*", &ACME[..]),
            (json!({"org": "acme"}), "room:*", &[]),
            (json!({"org": "acme"}), "room:*:7", &[]),
            (json!({"org": "*"}), "room:*:7", &[]),
            (json!({"wrs": {"receive": ["room:*:7"]}}), "room:*:7", &["room:acme:7", "room:other:7"]),
            (json!({"wrs": {"receive": ["room:*:7"]}}), "room:acme:*", &[]),
        ] {
            let client = subscribe(world, &user(world, &claims), pattern);
            assert_eq!(seen(world, client), expected, "{pattern} with {claims} on {via:?}");
            let is_refused = world.received(client).contains("may-not-receive");
            assert_eq!(is_refused, expected.is_empty(), "{via:?}: {}", world.received(client));
            world.disconnect(client);
        }
    }
}

#[test]
fn a_wildcard_reveals_nothing_of_a_user_or_tenant_whose_id_begins_with_the_subscribers() {
    const NAMES: [&str; 2] = ["room:acme:7", "room:acme:ada:8"];
    for via in columns() {
        let world = &mut start(via, None);
        for (claims, expected) in [
            (json!({"sub": "acme"}), &NAMES[..1]),
            (json!({"org": "acme"}), &NAMES[..1]),
            (json!({"team": "acme"}), &NAMES[..]),
        ] {
            let client = subscribe(world, &user(world, &claims), "room:acme:*");
            assert_eq!(seen_of(world, client, &NAMES), expected, "{claims} on {via:?}");
            world.disconnect(client);
        }
    }
}

#[test]
fn a_channel_token_covers_nothing() {
    for via in columns() {
        let world = &mut start(via, None);
        let identity = Identity { api_token: "", ..world.identity() };
        let client = subscribe(world, &identity, "room:*");
        assert_eq!(seen(world, client), [""; 0], "{via:?}");
        assert!(world.received(client).contains("may-not-receive"), "{via:?}: {}", world.received(client));
    }
}

#[test]
fn a_rule_for_one_channel_hides_it_unless_the_subscriber_has_the_api_token() {
    for (via, resource) in columns().zip(["connect", "events", "stream"].into_iter().cycle()) {
        let world = &mut start(via, Some(&format!("manage GET:/channels/room:acme:secret/{resource}")));
        let client = subscribe(world, &user(world, &json!({"org": "acme"})), "room:acme:*");
        assert_eq!(seen(world, client), ["room:acme:7"], "{via:?}");
        let operator = subscribe(world, &world.identity(), "room:acme:*");
        assert_eq!(seen(world, operator), ACME, "{via:?}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_revocation_and_a_recheck_end_a_wildcard() {
    for (via, path) in columns().flat_map(|via| [(via, "/rechecks"), (via, "/revocations")]) {
        let world = &mut start(via, Some("manage"));
        world.wildcard = Some("room:acme:*");
        let identity = world.user("ada", &["receive"]);
        let client = subscribe(world, &identity, "room:acme:*");
        assert_eq!(seen(world, client), ACME, "{via:?}");
        world.user("ada", &[]);
        world.manage("POST", path, r#"{"user":"ada"}"#);
        world.wait(STEP);
        assert_eq!(seen(world, client), [""; 0], "{path} on {via:?}");
    }
}
