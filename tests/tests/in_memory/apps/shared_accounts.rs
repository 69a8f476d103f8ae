//! Missed bans, and each account's share of the engine. `sim/shared/accounts` has the random cases.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, Socket, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const MESSAGES: &str = "/channels/room:1/messages";

/// One relay with one shard. Everyone may use `room:1`, even without a JWT.
fn start(kind: Kind) -> Relays {
    let allow = json!({"channels": "room:1", "may": ["receive", "send"], "anonymous": true});
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true, "allow": allow}});
    let mut relays = Relays::start_with_shards(kind, &[1], &namespaces, &["WRS_HOOKS=true"]);
    relays.manage(0, "POST", MESSAGES, "first");
    relays
}

fn times_reached(relays: &mut Relays, limit: &str) -> u64 {
    let metrics = String::from_utf8(relays.request(0, "GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    metrics.lines().find_map(|line| line.split_once(&format!("\"{limit}\"}} "))).unwrap().1.parse().unwrap()
}

/// How many messages a channel has ever stored, according to the cursor of one more.
fn stored_count(relays: &mut Relays, target: &str) -> u64 {
    relays.faults(0).latency = 0;
    let receipt = relays.manage(0, "POST", target, "last");
    receipt["cursor"].as_str().unwrap().rsplit('-').next().unwrap().parse::<u64>().unwrap() - 1
}

fn status(relays: &Relays, request: &Socket) -> Option<u16> {
    relays.response(request).map(|response| response.status)
}

#[test]
fn publishes_and_webhooks_continue_while_subscribers_wait_for_the_revocations() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let fields = json!({"url": "https://receiver.example/", "verify": false}).to_string();
        relays.manage(0, "POST", "/channels/room:1/hooks", &fields);
        let token = relays.jwt("ada", &json!({}));
        let mut early = relays.socket(0, "/channels/room:1/connect", &token);
        relays.engine().denied.insert("hscan".to_owned());
        relays.cut_off(0);
        relays.reconnect(0);
        relays.wait(3 * SECOND);

        // The webhook follows the channel, so a subscription from now on would need no read.
        let late = relays.socket(0, "/channels/room:1/connect", &token);
        relays.manage(0, "POST", MESSAGES, "second");
        relays.wait(SECOND);
        assert_eq!(relays.take_calls().len(), 1);
        assert_eq!((relays.texts(&mut early), status(&relays, &late)), (vec![], None));

        relays.engine().denied.clear();
        relays.wait(2 * SECOND);
        assert_eq!((relays.texts(&mut early), status(&relays, &late)), (vec!["second".to_owned()], Some(101)));
    });
}

#[test]
fn reads_wait_while_only_the_notifications_are_late() {
    let mut relays = start(Kind::Single);
    relays.faults(0).push_delay = 4_000;
    relays.wait(2 * SECOND + SECOND / 5);
    relays.faults(0).push_delay = 0;
    let read = relays.send(0, "GET", MESSAGES, "", "", "");
    assert_eq!(status(&relays, &read), None);
    relays.wait_until(4 * SECOND, |relays| status(relays, &read) == Some(200));
}

#[test]
fn a_refused_call_does_not_end_the_subscription_to_bans() {
    let mut relays = start(Kind::Single);
    relays.manage(0, "POST", "/revocations", r#"{"user":"bob"}"#);
    let socket = relays.socket(0, "/channels/room:1/connect", &relays.jwt("eve", &json!({})));
    relays.engine().denied.extend(["hlen", "hscan"].map(str::to_owned));
    relays.wait(2 * SECOND);
    relays.command(&["SPUBLISH", "wrs:{revocations}", "1 253402300799 253402300799 eve"]);
    assert_eq!(relays.close_code(&socket), Some(4401));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_address_gets_its_share_of_a_nearly_full_engine_again_after_ten_minutes() {
    let mut relays = start(Kind::Single);
    let publish = |relays: &mut Relays| relays.request(0, "POST", MESSAGES, "", "", &"x".repeat(1_000));
    relays.engine().max_memory = 160_000;
    relays.engine().used_memory = 120_000;
    relays.wait(2 * SECOND);
    assert_eq!([(); 3].map(|()| publish(&mut relays).status), [200; 3]);

    // One more byte makes the share 2,499 bytes.
    relays.engine().used_memory += 1;
    relays.wait(2 * SECOND);
    let refusal = publish(&mut relays);
    assert_eq!((refusal.status, &body(&refusal)["code"]), (503, &json!("storage-full")));
    assert_eq!(times_reached(&mut relays, "maxmemory"), 1);
    relays.wait(595 * SECOND);
    assert_eq!(publish(&mut relays).status, 503);
    relays.wait(5 * SECOND);
    assert_eq!([(); 2].map(|()| publish(&mut relays).status), [200, 503]);

    relays.engine().max_memory = 0;
    relays.wait(2 * SECOND);
    assert_eq!(publish(&mut relays).status, 200);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn abandoned_reads_of_one_user_leave_room_for_others() {
    let mut relays = start(Kind::Single);
    let [eve, ada] = ["eve", "ada"].map(|user| relays.jwt(user, &json!({})));
    relays.hold_packets(0, true);
    for _ in 0..8_192 {
        let read = relays.send(0, "GET", MESSAGES, &eve, "", "");
        relays.disconnect(&read);
    }
    let [refused, other] = [&eve, &ada].map(|token| relays.send(0, "GET", MESSAGES, token, "", ""));
    relays.hold_packets(0, false);
    assert_eq!([status(&relays, &refused), status(&relays, &other)], [Some(503), Some(200)]);
    assert_eq!(times_reached(&mut relays, "engine-reads-per-user"), 1);
    assert_eq!(relays.request(0, "GET", MESSAGES, &eve, "", "").status, 200);
}

#[test]
fn a_refusal_tells_an_overloaded_relay_from_an_unavailable_engine() {
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true}});
    for (is_silent, cause) in [(false, "Too many requests"), (true, "unavailable (WRS_ENGINE)")] {
        let mut relays = Relays::start_with_small_limits(Kind::Single, &[1], &namespaces, &[]);
        relays.wait(SECOND);
        let mut page = relays.socket(0, "/connect", API_TOKEN);
        // At three opens in a round trip, the queue takes longer than a request may wait.
        relays.faults(0).latency = 300;
        relays.hold_packets(0, is_silent);
        for room in 0..70 {
            relays.write_text(&page, &json!({"op": "subscribe", "channel": format!("room:{room}")}).to_string());
        }
        // Unlike a subscription, these only open their channels.
        let requests: Vec<_> = (0..120)
            .map(|room| relays.send(0, "GET", &format!("/channels/room:absent{room}"), API_TOKEN, "", ""))
            .collect();
        relays.wait(12 * SECOND);
        let mut refusals = relays.frames(&mut page);
        refusals.retain(|frame| frame["status"] == 503);
        let subscriptions = refusals.len();
        let responses = requests.iter().map(|request| relays.response(request).unwrap());
        refusals.extend(responses.filter(|response| response.status == 503).map(|response| body(&response)));
        assert!(refusals.len() > subscriptions && (subscriptions == 70 || !is_silent), "{subscriptions}");
        for refusal in &refusals {
            assert!(refusal["code"] == "storage-unavailable" && refusal.to_string().contains(cause), "{refusal}");
        }
        assert_eq!(times_reached(&mut relays, "engine-queue"), if is_silent { 0 } else { refusals.len() as u64 });
    }
}

#[test]
fn only_the_engines_replies_decide_whether_a_first_use_has_met_an_overload() {
    // The quota makes a first use open its channel twice.
    let allow = json!({"channels": "room:*", "may": "receive"});
    let room = json!({"pattern": "pub-sub", "shared": true, "maxChannelsPerUser": 100, "allow": allow});
    let namespaces = json!({"room": room, "local": {"pattern": "pub-sub", "history": {"size": 1}}});
    for (is_paused, cause) in [(false, "Too many requests"), (true, "unavailable (WRS_ENGINE)")] {
        let mut relays = Relays::start_with_small_limits(Kind::Single, &[1], &namespaces, &["WRS_MAX_CREATE_RATE=0"]);
        relays.wait(11 * SECOND);
        let tokens: Vec<_> = (0..80).map(|user| relays.jwt(&user.to_string(), &json!({}))).collect();
        let mut pages: Vec<_> = tokens.iter().map(|token| relays.socket(0, "/connect", token)).collect();
        (relays.faults(0).latency, relays.faults(0).paused_keys) = (300, is_paused.then_some(""));
        for (room, page) in pages.iter().enumerate() {
            relays.write_text(page, &json!({"op": "subscribe", "channel": format!("room:{room}")}).to_string());
        }
        let request = relays.send(0, "GET", "/channels/room:last/messages", &tokens[0], "", "");
        for second in 0..30 {
            if is_paused {
                relays.manage(0, "POST", &format!("/channels/local:{second}/messages"), "x");
            }
            relays.wait(SECOND);
        }
        let mut frames: Vec<_> = pages.iter_mut().flat_map(|page| relays.frames(page)).collect();
        frames.retain(|frame| frame["channel"].is_string());
        let (opened, mut refusals): (Vec<_>, Vec<_>) = frames.into_iter().partition(|frame| frame["event"] == "open");
        assert_eq!((opened.len() + refusals.len(), opened.len() > 20), (80, !is_paused), "{} opened", opened.len());
        refusals.push(body(&relays.response(&request).unwrap()));
        for refusal in &refusals {
            assert!(refusal.to_string().contains(cause), "{refusal}");
        }
        assert_eq!(times_reached(&mut relays, "engine-queue"), if is_paused { 0 } else { refusals.len() as u64 });
    }
}

#[test]
fn a_paused_primary_is_no_overload_while_the_others_open_channels() {
    const PAUSED: &str = "wrs:{room:paused}";
    let mut relays = start(Kind::Cluster);
    relays.faults(0).paused_keys = Some(PAUSED);
    let request = relays.send(0, "GET", "/channels/room:paused/messages", API_TOKEN, "", "");
    for room in 2..50 {
        if relays.engine().primary_of(&format!("wrs:{{room:{room}}}")) != relays.engine().primary_of(PAUSED) {
            relays.manage(0, "POST", &format!("/channels/room:{room}/messages"), "x");
        }
        relays.wait(SECOND / 4);
    }
    let refusal = body(&relays.response(&request).unwrap());
    assert!(refusal.to_string().contains("unavailable (WRS_ENGINE)"), "{refusal}");
    assert_eq!(times_reached(&mut relays, "engine-queue"), 0);
}

#[test]
fn every_refused_read_names_an_overload_but_a_paused_engine_is_none() {
    for is_paused in [false, true] {
        let mut relays = start(Kind::Single);
        let token = relays.jwt("eve", &json!({}));
        let mut page = relays.socket(0, "/connect", &token);
        relays.manage(0, "POST", MESSAGES, &"x".repeat(600_000));
        // Each of these reads takes a quarter of the user's turn.
        (relays.faults(0).latency, relays.faults(0).paused_keys) = (200, is_paused.then_some(""));
        let read = |limit| relays.send(0, "GET", &format!("{MESSAGES}?since=now&wait=0&limit={limit}"), &token, "", "");
        let mut requests: Vec<_> = (1..=200).map(read).collect();
        requests.push(relays.send(0, "GET", "/channels/room:1/stream", &token, "", ""));
        relays.write_text(&page, r#"{"op":"subscribe","channel":"room:1"}"#);
        relays.wait(12 * SECOND);

        let mut refusals = relays.frames(&mut page);
        refusals.retain(|frame| frame["status"] == 503);
        let responses = requests.iter().map(|request| relays.response(request).unwrap());
        refusals.extend(responses.filter(|response| response.status == 503).map(|response| body(&response)));
        assert!(refusals.len() > 100, "{}", refusals.len());
        for refusal in &refusals {
            assert_eq!(refusal.to_string().contains("Too many requests"), !is_paused, "{refusal}");
            assert_eq!(refusal["code"], "storage-unavailable", "{refusal}");
        }
        assert_eq!(times_reached(&mut relays, "engine-queue"), if is_paused { 0 } else { refusals.len() as u64 });
    }
}

#[test]
fn a_publish_that_an_overloaded_relay_refuses_is_not_stored() {
    let mut relays = start(Kind::Single);
    let targets: Vec<_> = (2..17).map(|room| format!("/channels/room:{room}/messages")).collect();
    for target in &targets {
        relays.manage(0, "POST", target, "first");
    }
    // Each message fills a pipeline, so the queue takes longer than a request may wait.
    let message = "x".repeat(1 << 20);
    relays.faults(0).latency = 400;
    let requests: Vec<_> =
        targets.iter().map(|target| relays.send(0, "POST", target, API_TOKEN, "", &message)).collect();
    relays.wait(14 * SECOND);

    let mut refused = 0;
    for (target, request) in targets.iter().zip(&requests) {
        let response = relays.response(request).unwrap();
        let is_stored = response.status == 200;
        assert!(is_stored || body(&response).to_string().contains("Too many requests"), "{}", body(&response));
        assert_eq!(stored_count(&mut relays, target), 1 + u64::from(is_stored));
        refused += u64::from(!is_stored);
    }
    assert!((1..5).contains(&refused), "{refused}");
    assert_eq!(times_reached(&mut relays, "engine-queue"), refused);
}

#[test]
fn publishers_without_receipts_lose_nothing_in_the_backlog_of_one_channel() {
    let allow = json!({"channels": "room:1", "may": "send"});
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true, "maxMessageSize": -1, "allow": allow}});
    let mut relays = Relays::start_with_shards(Kind::Single, &[1], &namespaces, &[]);
    relays.manage(0, "POST", MESSAGES, "first");
    let token = relays.jwt("ada", &json!({}));
    let sockets: Vec<_> = (0..8).map(|_| relays.socket(0, "/channels/room:1/connect", &token)).collect();
    // Each message fills a pipeline, so the last one waits for 14 seconds.
    relays.faults(0).latency = 1_000;
    for socket in &sockets {
        relays.write_text(socket, &"x".repeat(1 << 20));
    }
    relays.wait(20 * SECOND);
    assert_eq!(stored_count(&mut relays, MESSAGES), 1 + 8);
}

#[test]
fn first_uses_of_one_user_leave_room_for_others() {
    let allow = json!({"channels": "room:*", "may": "receive"});
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true, "allow": allow}});
    let mut relays = Relays::start_with_small_limits(Kind::Single, &[1], &namespaces, &["WRS_MAX_CREATE_RATE=0"]);
    relays.wait(SECOND);
    let [eve, ada] = ["eve", "ada"].map(|user| relays.jwt(user, &json!({})));
    relays.hold_packets(0, true);
    let mut get = |number, token| relays.send(0, "GET", &format!("/channels/room:{number}"), token, "", "");
    let requests: Vec<_> = (0..300).map(|number| get(number, &eve)).collect();
    let other = get(300, &ada);
    relays.hold_packets(0, false);
    relays.wait(SECOND);
    assert_eq!(requests.iter().filter(|request| status(&relays, request) == Some(503)).count(), 300 - 32);
    assert_eq!(status(&relays, &other), Some(404));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn users_cannot_take_the_places_of_local_requests_or_of_the_operator() {
    let mut relays = start(Kind::Single);
    let other = relays.add_relay();
    let token = relays.jwt("ada", &json!({}));
    let [local, remote] = [0, other].map(|relay| {
        let mut socket = relays.socket(relay, "/connect", &token);
        relays.frames(&mut socket)[0]["client"].as_str().unwrap().to_owned()
    });
    let unknown = format!("/connections/{:016x}{}/token", 1, &remote[16..]);
    relays.hold_packets(0, true);
    for user in 0..512 {
        let token = relays.jwt(&format!("user{user}"), &json!({}));
        for _ in 0..8 {
            relays.send(0, "PUT", &unknown, &token, "", "");
        }
    }
    for (user, expected) in [("user0", 429), ("bob", 503)] {
        assert_eq!(relays.request(0, "PUT", &unknown, &relays.jwt(user, &json!({})), "", "").status, expected);
    }
    assert_eq!(times_reached(&mut relays, "relay-requests-per-user"), 1);
    assert_eq!(relays.request(0, "PUT", &format!("/connections/{local}/token"), &token, "", "").status, 200);
    let disconnect = relays.send(0, "DELETE", &format!("/connections/{remote}"), API_TOKEN, "", "");
    relays.hold_packets(0, false);
    assert_eq!(status(&relays, &disconnect), Some(200));
}
