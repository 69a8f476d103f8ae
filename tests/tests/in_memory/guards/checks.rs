//! How each guard is put to the test, on any transport.

use std::time::Duration;

use serde_json::json;
use wrs_tests::backend::BOTH;
use wrs_tests::kit::jwt;

use super::gateway::{Gateway, Via};
use super::transport::Transport;
use super::world::{API_TOKEN, Client, Identity, JWT_SECRET, OWNER, World};
use super::{Guard, Sign};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn check(guard: Guard, via: Via, sign: Sign) {
    match guard {
        Guard::ApiToken => {
            let world = World::new(via, &["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}")]);
            let intruders = ["", "wrong"].map(|api_token| Identity { api_token, ..world.identity() });
            admission(world, None, &intruders, sign);
        }
        Guard::Token => token(via, sign),
        Guard::MistakenRights => mistaken_rights(via, sign),
        Guard::MayReceive => permission(via, "receive", sign),
        Guard::MayPublish => permission(via, "send", sign),
        Guard::Feed => feed(via, sign),
        Guard::Revocation => token_end(via, sign, |world, path| drop(world.manage("DELETE", path, ""))),
        Guard::Expiry => token_end(via, sign, |world, _| world.wait(2 * SECOND)),
        Guard::BackendRights => {
            let mut world = World::with_backend(via, &[]);
            let (member, outsider) = (world.user("ada", BOTH), world.user("eve", &[]));
            admission(world, Some(member), &[outsider], sign);
        }
        Guard::Recheck => recheck(via, sign),
        Guard::AllowedOrigins => origins(via, "WRS_ALLOWED_ORIGINS", sign),
        Guard::CorsOrigins => origins(via, "WRS_CORS_ORIGINS", sign),
        Guard::SourceAddress => {
            let world = World::new(via, &[]);
            let outsider = Identity { from: [198, 51, 100, 1].into(), ..world.identity() };
            admission(world, None, &[outsider], sign);
        }
        // The owner is a client too, at another address.
        Guard::NodeClients => client_limit(World::new(via, &["WRS_MAX_CLIENTS=2"]), sign),
        // The owner of a work queue is a producer, which does not count towards the channel's limit.
        Guard::ChannelClients if via.transport == Transport::Worker => {
            client_limit(World::with_client_limit(via, &[], 1), sign)
        }
        Guard::ChannelClients => client_limit(World::with_client_limit(via, &[], 2), sign),
        Guard::AddressClients => client_limit(World::new(via, &["WRS_MAX_CLIENTS_PER_ADDRESS=1"]), sign),
        Guard::OpenFiles => {
            let world = World::new(via, &[]);
            let last = Identity { is_last: true, ..world.identity() };
            admission(world, None, &[last], sign);
        }
        Guard::MessageRate => message_rate(via, sign),
        Guard::MessageSize => message_size(via, sign),
        Guard::UserQuotas => user_quotas(via, sign),
        Guard::SendBuffer => send_buffer(via, sign),
        Guard::NodeUnsent => node_unsent(via, sign),
        Guard::ClientMemory => client_memory(via, sign),
        Guard::ChannelDeletion => channel_deletion(via, sign),
        Guard::Drain => drain(via, sign),
        Guard::ArrivalDuringDrain => arrival_during_drain(via, sign),
    }
}

#[track_caller]
fn assert_sign(world: &World, client: Client, sign: Sign) {
    let (received, codes) = (world.received(client), world.codes(client));
    let is_shown = match sign {
        Sign::Code(code) => codes.contains(&world.via.translate(code)),
        Sign::Error(text) => received.contains(text),
        Sign::Hidden => !codes.is_empty() && !received.contains("Access-Control-Allow-Origin"),
        Sign::Disconnected => world.node.has_ended(world.conn(client)),
        Sign::Silent => codes.iter().all(|code| *code < 300),
    };
    assert!(is_shown, "expected {sign:?}, but the client got {codes:?}:\n{received}");
    // A request that the drain ends with an ordinary response is not refused.
    let is_served =
        matches!(sign, Sign::Disconnected) && codes.last() == Some(&200) && received.contains("Content-Length");
    if !matches!(sign, Sign::Hidden | Sign::Silent) && !is_served {
        assert!(
            world.is_logged(client),
            "the client got {sign:?}, which the log does not show: {:#?}",
            world.node.lines
        );
    }
}

/// Connects a client and checks that messages get through in every direction.
#[track_caller]
fn admitted(world: &mut World, identity: &Identity) -> Client {
    let client = world.connect(identity);
    if matches!(world.via.gateway, Some(Gateway::Json | Gateway::SocketCluster)) {
        // Its first operations count towards the message rate.
        world.wait(SECOND);
    }
    assert!(!world.directions(client).contains(&false), "a permitted client is blocked:\n{}", world.received(client));
    client
}

#[track_caller]
fn assert_blocked(world: &mut World, client: Client) {
    assert!(!world.directions(client).contains(&true), "a message got past the guard:\n{}", world.received(client));
}

/// The backend allows the user everything, so only the token's own list could restrict it.
fn mistaken_rights(via: Via, sign: Sign) {
    let mut world = World::with_backend(via, &[]);
    let (member, now) = (world.user("ada", BOTH), world.node.seconds());
    let restricted = [json!({"Receive": ["room:other"]}), json!({})].map(|own| {
        let claims = json!({"sub": "ada", "iat": now, "exp": now + 3_600, "wrs": own});
        Identity { token: jwt::sign(JWT_SECRET, &claims), ..member.clone() }
    });
    admission(world, Some(member), &restricted, sign);
}

/// No intruder gets a message through, and the permitted client, by default one that may do everything, does.
fn admission(mut world: World, permitted: Option<Identity>, intruders: &[Identity], sign: Sign) {
    for intruder in intruders {
        let client = world.connect(intruder);
        if matches!(sign, Sign::Hidden) {
            world.directions(client);
        } else {
            assert_blocked(&mut world, client);
        }
        assert_sign(&world, client, sign);
        world.stall(client);
    }
    if matches!(sign, Sign::Hidden) {
        // The intruder's last poll still takes a job.
        world.delivers(OWNER, OWNER);
    }
    let permitted = permitted.unwrap_or(world.identity());
    let client = admitted(&mut world, &permitted);
    assert!(!matches!(sign, Sign::Hidden) || world.received(client).contains("Access-Control-Allow-Origin"));
}

fn token(via: Via, sign: Sign) {
    let mut world = World::new(via, &[]);
    let of_another_channel = world.manage("POST", "/channels", r#"{"pattern":"pub-sub"}"#).text("token").unwrap();
    let tokens =
        if via.transport.is_pusher() { vec!["3:other:secret"] } else { vec!["", "wrong", &of_another_channel] };
    let intruders: Vec<_> =
        tokens.iter().map(|token| Identity { token: (*token).into(), ..world.identity() }).collect();
    admission(world, None, &intruders, sign);
}

/// `right` is `receive` or `send`. On Pusher both come from a signature with the app's secret.
fn permission(via: Via, right: &str, sign: Sign) {
    let mut world = World::new(via, &[]);
    let (without, with) = if via.transport.is_pusher() {
        (Identity { token: "3:key:guessed".into(), ..world.identity() }, world.identity())
    } else {
        let other = if right == "send" { "receive" } else { "send" };
        (world.scoped(&json!({"may": [other]})).0, world.scoped(&json!({"may": [right]})).0)
    };
    for (identity, is_allowed) in [(without, false), (with, true)] {
        let client = world.connect(&identity);
        let delivered = if right == "send" { world.delivers(client, OWNER) } else { world.delivers(OWNER, client) };
        assert_eq!(delivered, is_allowed, "{}", world.received(client));
        assert_sign(&world, client, if is_allowed { Sign::Silent } else { sign });
    }
}

/// A client with every right cannot publish, while the feed's own records reach its subscriber.
fn feed(via: Via, sign: Sign) {
    let mut world = World::with_feed(via);
    let client = world.connect(&world.identity());
    assert!(!world.delivers(client, OWNER), "{}", world.received(client));
    assert_sign(&world, client, sign);
    world.manage("POST", "/channels/source:1/messages", "from a source");
    world.wait(SECOND);
    assert!(world.received(OWNER).contains("from a source"));
}

/// The rate in worlds that use [`leave_waiting`].
const SLOW_RATE: &str = "WRS_MAX_MESSAGE_RATE=2";

/// Leaves a request of the client waiting for 30 s, where the transport does not wait anyway. Returns the text of a message
/// that has not been published yet, if there is one.
fn leave_waiting(world: &mut World, client: Client) -> Option<String> {
    world.owner_replies = false;
    let text = world.fresh();
    if world.via.gateway == Some(Gateway::GrpcPublish) {
        for _ in 0..62 {
            world.publish(client, "x");
        }
    } else if world.transport == Transport::Post {
        let batch =
            world.native(client, "POST", "messages?", "Content-Type: application/x-ndjson\r\n", &"x\n".repeat(62));
        world.send_request(client, &batch);
    }
    if world.transport == Transport::Batch {
        let batch = world.batch(client, "x", 62);
        world.send_request(client, &batch);
    }
    if matches!(world.transport, Transport::Post | Transport::Batch | Transport::Request) {
        world.publish(client, &text);
    }
    assert_sign(world, client, Sign::Silent);
    matches!(world.transport, Transport::Post | Transport::Batch).then_some(text)
}

/// A batch checks each message when it is its turn, so it fails only once its delay has passed.
fn await_batch(world: &mut World) {
    if world.transport == Transport::Batch {
        world.wait(32 * SECOND);
    }
}

/// `end` revokes the token at a path, or waits until it expires.
fn token_end(via: Via, sign: Sign, end: impl Fn(&mut World, &str)) {
    let mut world = World::new(via, &[SLOW_RATE]);
    let (identity, path) = world.scoped(&json!({"may": ["receive", "send"], "ttl": "2s"}));
    let client = admitted(&mut world, &identity);
    let delayed = leave_waiting(&mut world, client);
    end(&mut world, &path);
    await_batch(&mut world);
    assert_sign(&world, client, sign);
    assert_blocked(&mut world, client);
    let returning = world.connect(&identity);
    assert_blocked(&mut world, returning);
    let has_statuses = via.gateway != Some(Gateway::SocketCluster);
    assert_sign(&world, returning, if has_statuses { Sign::Code(401) } else { Sign::Error(r#""name":"token-"#) });
    world.wait(35 * SECOND);
    assert!(delayed.is_none_or(|text| !world.received(OWNER).contains(&text)), "the delayed message was published");
}

fn recheck(via: Via, sign: Sign) {
    let mut world = World::with_backend(via, &[SLOW_RATE]);
    let identity = world.user("ada", BOTH);
    let client = admitted(&mut world, &identity);
    let scope = json!({"user": "ada", "channel": world.id()}).to_string();
    world.manage("POST", "/rechecks", &scope);
    world.wait(2 * SECOND);
    assert!(!world.directions(client).contains(&false), "a member is blocked:\n{}", world.received(client));

    let delayed = leave_waiting(&mut world, client);
    world.user("ada", &[]);
    world.manage("POST", "/rechecks", &scope);
    await_batch(&mut world);
    assert_sign(&world, client, sign);
    assert_blocked(&mut world, client);
    let returning = world.connect(&identity);
    assert_blocked(&mut world, returning);
    world.wait(35 * SECOND);
    assert!(delayed.is_none_or(|text| !world.received(OWNER).contains(&text)), "the delayed message was published");
}

fn origins(via: Via, setting: &str, sign: Sign) {
    let world = World::new(via, &[&format!("{setting}=https://good.example")]);
    let from = |origin| Identity { origin: Some(origin), ..world.identity() };
    let (good, evil) = (from("https://good.example"), from("https://evil.example"));
    admission(world, Some(good), &[evil], sign);
}

/// The world has room for one more client.
fn client_limit(mut world: World, sign: Sign) {
    let identity = world.identity();
    admitted(&mut world, &identity);
    let excess = world.connect(&identity);
    if world.transport == Transport::Connect
        && ["\"event\":\"hello\"", "pingTimeout"].iter().any(|greeting| world.received(excess).contains(greeting))
    {
        // Only its subscription was refused. It may still publish, like a POST.
        assert!(!world.delivers(OWNER, excess), "a message got past the guard:\n{}", world.received(excess));
    } else {
        assert_blocked(&mut world, excess);
    }
    assert_sign(&world, excess, sign);
}

fn message_rate(via: Via, sign: Sign) {
    let mut world = World::new(via, &["WRS_MAX_MESSAGE_RATE=5"]);
    let client = world.connect(&world.identity());
    world.wait(SECOND);
    for _ in 0..20 {
        world.publish(client, "<flood>");
    }
    for expected in [5, 10, 15, 20] {
        assert_eq!(world.received(OWNER).matches("<flood>").count(), expected);
        world.wait(SECOND);
    }
    assert_sign(&world, client, sign);
}

fn message_size(via: Via, sign: Sign) {
    let mut world = World::new(via, &["WRS_MAX_MESSAGE_SIZE=1024"]);
    let client = world.connect(&world.identity());
    // Pusher's envelope counts towards the limit, and so do the quotes of SocketCluster's JSON.
    let largest =
        "a".repeat(if via.transport.is_pusher() || via.gateway == Some(Gateway::SocketCluster) { 900 } else { 1024 });
    for (text, fits) in [(largest, true), ("b".repeat(1025), false)] {
        world.publish(client, &text);
        world.wait(SECOND);
        assert_eq!(world.received(OWNER).contains(&text), fits, "a message of {} bytes", text.len());
        assert_sign(&world, client, if fits { Sign::Silent } else { sign });
    }
}

fn user_quotas(via: Via, sign: Sign) {
    let mut world = World::with_backend_and_rate(via, &[], None);
    let (user, large) = (world.user("ada", BOTH), "b".repeat((64 << 10) + 1));
    let (user, backend) = (admitted(&mut world, &user), world.identity());
    let backend = admitted(&mut world, &backend);
    for (client, text, is_bound) in [(user, "<user>", true), (backend, "<backend>", false)] {
        world.publish(client, &large);
        world.wait(2 * SECOND);
        assert_eq!(world.received(OWNER).contains(&large), !is_bound);
        assert_sign(&world, client, if is_bound { sign } else { Sign::Silent });
        for _ in 0..60 {
            world.publish(client, text);
        }
        world.wait(SECOND);
        let count = world.received(OWNER).matches(text).count();
        assert!(if is_bound { (50..60).contains(&count) } else { count == 60 }, "{count} of {text}");
    }
}

fn send_buffer(via: Via, sign: Sign) {
    let mut world = World::new(via, &["WRS_MAX_MESSAGE_SIZE=1024", "WRS_SEND_BUFFER=8192"]);
    let identity = world.identity();
    let (slow, fast) = (admitted(&mut world, &identity), admitted(&mut world, &identity));
    world.stall(slow);
    // SockJS first fills the current response, which ends after 128 KiB.
    for _ in 0..if via.gateway == Some(Gateway::SockJsStreaming) { 170 } else { 20 } {
        world.publish(OWNER, &"a".repeat(900));
        world.react();
    }
    assert!(!world.delivers(OWNER, slow) && world.delivers(OWNER, fast));
    world.resume_polling(slow);
    assert_sign(&world, slow, sign);
}

/// Neither of two stalled clients reaches its own limit, but together they exceed the node's.
fn node_unsent(via: Via, sign: Sign) {
    let mut world = World::new(via, &["WRS_MAX_MESSAGE_SIZE=1024", "WRS_SEND_BUFFER=16KiB", "WRS_MAX_UNSENT=16KiB"]);
    let identity = world.identity();
    let [slowest, slow, fast] = [(); 3].map(|()| admitted(&mut world, &identity));
    for (stalled, count) in [(slowest, 5), (slow, 7)] {
        world.stall(stalled);
        for _ in 0..count {
            world.publish(OWNER, &"a".repeat(900));
        }
    }
    assert!(world.delivers(OWNER, slowest));
    world.node.report_backlogs();
    assert_eq!([slowest, slow, fast].map(|client| world.delivers(OWNER, client)), [false, true, true]);
    assert_sign(&world, slowest, sign);
}

fn client_memory(via: Via, sign: Sign) {
    let mut world = World::new(via, &["WRS_MAX_MESSAGE_SIZE=64KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    let (identity, text) = (world.identity(), "a".repeat(60_000));
    let clients = [(); 20].map(|()| world.connect(&identity));
    let before = world.node.memory.used();
    world.node.truncates_writes = true;
    for client in clients {
        world.publish(client, &text);
        assert!((before + text.len()..=world.node.memory.limit()).contains(&world.node.memory.used()));
    }
    world.node.truncates_writes = false;
    assert_sign(&world, clients[0], Sign::Silent);
    assert_sign(&world, clients[19], sign);
    for client in clients {
        world.disconnect(client);
    }
    world.wait(SECOND);
    assert!(world.node.memory.used() <= before, "memory has leaked");
    admitted(&mut world, &identity);
}

fn channel_deletion(via: Via, sign: Sign) {
    let mut world = World::new(via, &[SLOW_RATE]);
    // A client of `/connect` that has not subscribed has nothing that could end.
    let right = if via.publishes() && via.transport != Transport::Connect { "send" } else { "receive" };
    let (scoped, _) = world.scoped(&json!({"may": [right]}));
    let clients = [world.identity(), scoped].map(|identity| world.connect(&identity));
    for client in clients {
        leave_waiting(&mut world, client);
    }
    world.manage("DELETE", &world.channel.clone(), "");
    await_batch(&mut world);
    for client in &clients {
        assert_sign(&world, *client, sign);
    }
}

/// The node stops within `WRS_DRAIN_TIMEOUT` without cutting off a connection.
#[track_caller]
fn assert_drains(world: &mut World) {
    world.wait(11 * SECOND);
    assert!(
        world.node.log.contains(&"drained") && !world.node.log.contains(&"drain-timed-out"),
        "{:?}",
        world.node.log
    );
}

fn drain(via: Via, sign: Sign) {
    drain_with(via, sign, &[SLOW_RATE]);
    if matches!(sign, Sign::Code(1001)) {
        drain_with(via, Sign::Code(1012), &[SLOW_RATE, "WRS_DRAIN_CLOSE_CODE=1012"]);
    }
    drain_with_vanished_client(via);
}

/// The node is done with its connections while there is still time to leave a cluster.
fn drain_with_vanished_client(via: Via) {
    let mut world = World::new(via, &["WRS_DRAIN_TIMEOUT=4s"]);
    let identity = world.identity();
    let client = admitted(&mut world, &identity);
    world.stall(client);
    world.publish(OWNER, "unread");
    world.node.drain();
    world.node.run_for(SECOND * 7 / 2);
    assert!(world.node.log.contains(&"drained"), "{:?}", world.node.log);
}

fn drain_with(via: Via, sign: Sign, settings: &[&str]) {
    let mut world = World::new(via, settings);
    let identity = world.identity();
    let client = admitted(&mut world, &identity);
    leave_waiting(&mut world, client);
    world.node.drain();
    if via.receives() {
        world.wait(SECOND);
        assert_sign(&world, client, sign);
    }
    assert_drains(&mut world);
    assert_sign(&world, client, sign);
}

fn arrival_during_drain(via: Via, sign: Sign) {
    let mut world = World::new(via, &[]);
    if via.is_listener() {
        // There is no request: the client arrives with its connection.
        world.node.drain();
        let client = world.connect(&world.identity());
        assert_sign(&world, client, sign);
        return assert_drains(&mut world);
    }
    let client = world.add(via, world.identity());
    let arrive = |world: &mut World| {
        world.subscribe(client);
        if !via.receives() {
            world.publish(client, "late");
        }
    };
    if via.gateway.is_some_and(Gateway::is_http2) {
        // The request crosses the node's GOAWAY.
        let earlier = world.keep_busy(client);
        world.node.drain();
        arrive(&mut world);
        world.node.end_input(earlier);
    } else {
        // The request's first byte arrives before the drain, so the connection is not idle.
        world.node.delay_after_first_byte(world.conn(client));
        arrive(&mut world);
        world.node.drain();
        world.node.release(world.conn(client));
    }
    world.wait(SECOND);
    assert!(!world.codes(client).is_empty(), "the request got no response");
    assert_sign(&world, client, sign);
    assert_drains(&mut world);
}
