//! Access rules that are not a cell of the table.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use super::transport::Transport::*;
use super::world::{API_TOKEN, Client, OWNER, World, request};

const MOMENT: Duration = Duration::from_millis(100);

/// The origins of all requests that the owner has received.
fn origins(world: &World) -> Vec<u128> {
    let origin = |rest: &str| u128::from_str_radix(&rest[..32], 16).unwrap();
    world.received(OWNER).split("{\"origin\":\"").skip(1).map(origin).collect()
}

fn reply(origin: u128, text: &str) -> String {
    json!({"type": "reply", "origin": format!("{origin:032x}"), "text": text}).to_string()
}

/// Connects by WebSocket or by POST, and sends a request.
fn ask(world: &mut World, by_socket: bool) -> Client {
    let client = world.add(if by_socket { WebSocket } else { Request }, world.identity());
    world.subscribe(client);
    world.publish(client, r#"{"type":"request"}"#);
    client
}

#[test]
fn an_origin_cannot_be_derived_from_other_origins() {
    let mut world = World::new(Request, &[]);
    world.owner_replies = false;
    let clients: Vec<Client> = [true, true, false, false].repeat(4).into_iter().map(|s| ask(&mut world, s)).collect();
    let origins = origins(&world);
    assert_eq!(origins.iter().collect::<BTreeSet<_>>().len(), clients.len());

    // The intruder knows the first half of the origins, and tries their neighbours and the steps between them.
    let (identity, _) = world.scoped(&json!({"may": ["send"]}));
    let intruder = world.add(WebSocket, identity);
    world.subscribe(intruder);
    let known = &origins[..8];
    for (&a, &b) in known.iter().flat_map(|a| known.iter().map(move |b| (a, b))) {
        for guess in (1..=16).map(|step| a + step).chain([b + b - a]) {
            world.publish(intruder, &reply(guess, "forged"));
        }
    }
    assert!(clients[8..].iter().all(|client| !world.received(*client).contains("forged")));
    assert!(world.received(intruder).contains("origin-gone"));
}

#[test]
fn a_worker_can_receive_with_one_token_and_reply_with_another() {
    let mut world = World::new(Request, &[]);
    world.owner_replies = false;
    let (identity, _) = world.scoped(&json!({"may": ["send"]}));
    // Two of each kind, so that both shards take part.
    for transport in [WebSocket, Post] {
        let worker = world.add(transport, identity.clone());
        world.subscribe(worker);
        for by_socket in [true, true, false, false] {
            let (client, text) = (ask(&mut world, by_socket), world.fresh());
            world.publish(worker, &reply(*origins(&world).last().unwrap(), &text));
            assert!(world.received(client).contains(&text), "{transport:?} to {}", world.received(client));
        }
    }
}

#[test]
fn an_idempotency_key_belongs_to_its_token() {
    let mut world = World::new(HistoryPoll, &[]);
    let mut identities = vec![world.identity()];
    identities.extend([(); 2].map(|()| world.scoped(&json!({"may": ["send"]})).0));
    for attempt in ["first", "retry"] {
        for (number, identity) in identities.iter().enumerate() {
            let client = world.add(Post, identity.clone());
            let post = world.native(client, "POST", "messages?", "Idempotency-Key: order-1\r\n", attempt);
            world.node.write(world.conn(client), &post);
            let cursor = world.node.response(world.conn(client)).unwrap().text("cursor").unwrap();
            assert!(cursor.ends_with(&format!("-{}", number + 1)), "{attempt} of token {number}: {cursor}");
        }
    }
    assert_eq!(["first", "retry"].map(|text| world.received(OWNER).matches(text).count()), [3, 0]);
}

#[test]
fn a_token_that_ends_during_the_handshake_is_rejected() {
    for transport in [WebSocket, Sse, Stream] {
        let mut world = World::new(HistoryPoll, &[]);
        let (identity, _) = world.scoped(&json!({"may": ["receive"], "ttl": "1s"}));
        let client = world.add(transport, identity);
        world.node.holds_messages = true;
        world.subscribe(client);
        world.wait(15 * MOMENT);
        world.node.holds_messages = false;
        world.wait(MOMENT);
        assert_eq!(world.codes(client), [401], "{transport:?}");
        assert_eq!(world.manage("GET", &world.channel.clone(), "").number("clients"), Some(1));
    }
}

#[test]
fn a_published_message_gets_its_receipt_even_if_the_token_ends_meanwhile() {
    let mut world = World::new(Post, &["WRS_MAX_MESSAGE_RATE=1"]);
    let (identity, _) = world.scoped(&json!({"may": ["send"], "ttl": "2s"}));
    let client = world.connect(&identity);
    world.publish(client, "at once");
    world.node.holds_messages = true;
    world.publish(client, "after a second");
    world.wait(30 * MOMENT);
    world.node.holds_messages = false;
    world.wait(MOMENT);
    assert!(world.received(OWNER).contains("after a second"));
    assert_eq!(world.codes(client), [200, 200]);
}

#[test]
fn head_takes_no_job() {
    let mut world = World::new(QueuePoll, &[]);
    for resource in ["messages?wait=30s", "events?", "stream?"] {
        let probe = world.add(Post, world.identity());
        world.node.write(world.conn(probe), &world.native(probe, "HEAD", resource, "", ""));
        assert!(world.received(probe).starts_with("HTTP/1.1 200 "), "{resource}");
    }
    assert_eq!(world.manage("GET", &world.channel.clone(), "").number("clients"), Some(1));
}

#[test]
fn head_neither_creates_nor_deletes_a_channel() {
    let mut world = World::new(Post, &["WRS_BROWSER_ONLY=true"]);
    let before = world.manage("GET", "/channels", "").body;
    for target in ["/channels/create?pattern=echo".to_owned(), format!("{}/delete", world.channel)] {
        let probe = world.add(Post, world.identity());
        world.node.write(world.conn(probe), &request("HEAD", &target, "", ""));
        assert!(world.received(probe).starts_with("HTTP/1.1 405 "), "{target}");
    }
    assert_eq!(world.manage("GET", "/channels", "").body, before);
}

#[test]
fn manage_leaves_tokens_and_webhooks_to_the_channels_own_token() {
    let api_token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
    let settings =
        ["WRS_AUTH=true", &api_token, "WRS_AUTH_RESOURCES=manage", "WRS_HOOKS=true", "WRS_BROWSER_ONLY=true"];
    let mut world = World::new(HistoryPoll, &settings);
    let (scoped, token_path) = world.scoped(&json!({"may": ["receive", "send"]}));
    let (own, channel) = (world.identity().token, world.channel.clone());
    let missing_hook = format!("{channel}/hooks/0123456789abcdef");
    for (method, path, token, status) in [
        ("DELETE", &*token_path, "", 401),
        ("DELETE", &token_path, &scoped.token, 403),
        ("DELETE", &missing_hook, "", 401),
        ("DELETE", &missing_hook, &scoped.token, 403),
        ("DELETE", &missing_hook, &own, 404),
        ("DELETE", &token_path, &own, 200),
        ("DELETE", &channel, &own, 401),
        ("DELETE", &format!("{channel}/"), &own, 401),
        ("DELETE", &format!("{channel}/tokens/.."), &own, 400),
        ("DELETE", &channel.replace("channels", "channel").to_lowercase(), &own, 401),
        ("GET", &format!("{channel}/delete"), &own, 401),
    ] {
        let client = world.add(Post, world.identity());
        world.node.write(world.conn(client), &request(method, &format!("{path}?token={token}"), "", ""));
        assert_eq!(world.codes(client), [status], "{method} {path} with {token:?}");
    }
}
