//! `POST /rechecks` on one node. `guards` has every transport, and the simulator has clusters.

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_tests::backend::BOTH;
use wrs_tests::kit::node::{Conn, Node};

use super::app::{API_TOKEN, App, body};
use super::authorize::{Rig, SECOND, channels_of, namespaces};

impl Rig {
    pub(crate) fn begin_recheck(&mut self, scope: &Value) -> Conn {
        self.app.send("POST", "/rechecks", API_TOKEN, "", &scope.to_string())
    }

    /// Returns how many subscriptions were checked and ended.
    fn recheck(&mut self, scope: &Value) -> [u64; 2] {
        let conn = self.begin_recheck(scope);
        self.respond();
        ["checked", "ended"].map(|count| body(&self.response(conn))["data"][count].as_u64().unwrap())
    }
}

#[test]
fn a_recheck_ends_only_what_it_names_and_the_backend_refuses() {
    for (scope, counts, ended) in [
        (json!({"user": "ada", "channel": "room:1"}), [1, 1], [&["room:1"][..], &[]]),
        (json!({"user": "ada"}), [3, 2], [&["room:1", "room:2"], &[]]),
        (json!({"channel": "room:1"}), [2, 2], [&["room:1"], &["room:1"]]),
        (json!({"user": "eve"}), [0, 0], [&[], &[]]),
    ] {
        let mut rig = Rig::start(&[], &[]);
        let (users, rooms) = (["ada", "bob"], ["room:1", "room:2", "room:3"]);
        for user in &users {
            for room in &rooms {
                rig.backend.set(user, room, BOTH);
            }
        }
        let mut sockets = users.map(|user| rig.subscribed(&rig.jwt(user), &[&rooms[..], &["open:1"]].concat()));
        for user in &users {
            for room in &rooms[..2] {
                rig.backend.set(user, room, &[]);
            }
        }
        assert_eq!(rig.recheck(&scope), counts, "{scope}");
        for (socket, ended) in sockets.iter_mut().zip(ended) {
            let mut events = rig.events(socket);
            events.sort();
            assert_eq!(events, ended.iter().map(|room| format!("unsubscribed {room} 4403")).collect::<Vec<_>>());
            assert_eq!(rig.app.close_code(socket), None);
        }
    }
}

/// Reloads the namespaces, with a rule that lets every user do this in `fresh`, which asks the backend, and in `open`, which does not.
fn allow(rig: &mut Rig, permissions: &[&str]) {
    let mut all = namespaces();
    for name in ["fresh", "open"] {
        all[name]["wildcards"] = true.into();
        all[name]["allow"] = if permissions.is_empty() {
            json!([])
        } else {
            json!({"channels": format!("{name}:*"), "may": permissions})
        };
    }
    let reload = Reload::namespaces(Ok(all.to_string().as_bytes()), &Config::default()).for_authorize(true);
    assert!(reload.is_ok());
    rig.app.node.reload(&reload);
}

#[test]
fn a_recheck_includes_what_a_removed_rule_has_admitted() {
    let mut rig = Rig::start(&["fresh:kept"], &[]);
    allow(&mut rig, BOTH);
    let (ada, channels) = (rig.jwt("ada"), ["fresh:1", "fresh:kept", "fresh:*", "open:1", "news:1"]);
    let target = format!("/connect?channels={}", channels.join(","));
    let [mut many, mut of_bob] = [&ada, &rig.jwt("bob")].map(|token| rig.app.socket(&target, token));
    rig.app.wait(SECOND);
    assert_eq!([&mut many, &mut of_bob].map(|socket| rig.events(socket).len()), [1 + channels.len(); 2]);
    let single = rig.app.socket("/channels/fresh:1/connect", &ada);
    let stream = rig.app.send("GET", "/channels/open:1/events", &ada, "", "");
    let poll = rig.app.send("GET", "/channels/fresh:1/messages?since=now&wait=20s", &ada, "", "");
    assert_eq!(rig.recheck(&json!({"user": "ada"})), [0, 0]);

    allow(&mut rig, &[]);
    rig.app.wait(SECOND);
    assert_eq!((rig.events(&mut many).len(), rig.app.close_code(&single), rig.app.node.calls.len()), (0, None, 0));
    assert_eq!(rig.recheck(&json!({"user": "ada"})), [7, 6]);
    let mut events = rig.events(&mut many);
    events.sort();
    assert_eq!(events, ["fresh:*", "fresh:1", "open:1"].map(|channel| format!("unsubscribed {channel} 4403")));
    assert_eq!((rig.app.close_code(&single), rig.response(poll).status), (Some(4403), 403));
    assert!(rig.app.node.text(stream).contains("4403"));
    assert_eq!(rig.events(&mut of_bob), [""; 0]);
    assert_eq!(rig.recheck(&json!({"channel": "open:1"})), [1, 1]);
}

#[test]
fn a_recheck_right_after_a_reload_withdraws_send_that_a_rule_has_granted() {
    let mut rig = Rig::start(&[], &[]);
    allow(&mut rig, BOTH);
    let mut socket = rig.app.socket("/channels/open:1/connect", &rig.jwt("ada"));
    allow(&mut rig, &["receive"]);
    let recheck = rig.begin_recheck(&json!({"channel": "open:1"}));
    rig.app.wait(SECOND);
    assert_eq!(body(&rig.response(recheck))["data"], json!({"checked": 1, "ended": 0}));
    rig.app.node.write_text(socket.conn, "mine");
    rig.app.manage("POST", "/channels/open:1/messages", "other");
    let texts = rig.app.texts(&mut socket);
    assert!(texts.contains(&"other".to_owned()) && !texts.contains(&"mine".to_owned()), "{texts:?}");
}

#[test]
fn send_is_lost_and_gained_at_once() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    let mut many = rig.subscribed(&ada, &["room:1"]);
    let mut single = rig.app.socket("/channels/room:1/connect", &ada);
    for (rights, may_send) in [(&["receive"][..], false), (BOTH, true)] {
        rig.backend.set("ada", "room:1", rights);
        assert_eq!(rig.recheck(&json!({"user": "ada"})), [2, 0]);
        rig.app.node.write_text(single.conn, "a");
        rig.app.node.write_text(many.conn, &json!({"op": "publish", "channel": "room:1", "data": "b"}).to_string());
        assert_eq!(rig.app.texts(&mut single) == ["a", "b"], may_send);
        assert_eq!(rig.events(&mut many).contains(&"error room:1 may-not-send".to_owned()), !may_send);
    }
}

#[test]
fn a_client_that_only_publishes_ends_with_that_right() {
    let mut rig = Rig::start(&[], &[]);
    rig.backend.set("ada", "room:1", &["send"]);
    let socket = rig.app.socket("/channels/room:1/connect", &rig.jwt("ada"));
    rig.respond();
    assert_eq!(rig.recheck(&json!({"user": "ada"})), [1, 0]);
    rig.backend.set("ada", "room:1", &["receive"]);
    assert_eq!((rig.recheck(&json!({"user": "ada"})), rig.app.close_code(&socket)), ([1, 1], Some(4403)));
}

#[test]
fn a_recheck_forgets_refusals_and_clients_that_have_left() {
    let mut rig = Rig::start(&["room:2"], &[]);
    let ada = rig.jwt("ada");
    let sockets = [rig.subscribed(&ada, &["room:2"]), rig.app.socket("/channels/room:2/connect", &ada)];
    for socket in &sockets {
        rig.app.node.disconnect(socket.conn);
    }
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(403, 1), (403, 0)]);
    rig.backend.set("ada", "room:1", BOTH);
    assert_eq!(
        [json!({"channel": "room:1"}), json!({"channel": "room:2"})].map(|scope| rig.recheck(&scope)),
        [[0, 0]; 2]
    );
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(200, 1), (200, 0)]);
}

#[test]
fn a_positive_response_that_is_delayed_past_a_recheck_grants_nothing() {
    let mut rig = Rig::start(&["room:1", "room:2"], &[]);
    let ada = rig.jwt("ada");
    let mut many = rig.app.socket("/connect?channels=room:1,room:2", &ada);
    let single = rig.app.socket("/channels/room:1/connect", &ada);
    let delayed = rig.app.node.calls.pop_front().unwrap();
    let positive = rig.backend.respond(&delayed.request);

    rig.backend.set("ada", "room:1", &[]);
    let recheck = rig.begin_recheck(&json!({"user": "ada", "channel": "room:1"}));
    assert_eq!(rig.response(recheck).status, 200);
    rig.app.node.respond(&delayed, Ok(positive));
    assert_eq!(rig.events(&mut many), ["hello", "open room:2"]);
    assert_eq!(rig.respond(), [json!(["room:1"])]);
    assert_eq!(rig.events(&mut many), ["error room:1 may-not-receive"]);
    assert_eq!((rig.response(single.conn).status, rig.publish(&ada, "room:1")), (403, (403, 0)));
}

#[test]
fn a_batch_that_waits_for_another_backend_loses_its_earlier_grant() {
    let mut rig = Rig::start(&["room:1", "other:1"], &[]);
    let messages = json!({"messages": [{"channels": ["room:1", "other:1"], "data": "a"}]});
    let batch = rig.app.send("POST", "/messages", &rig.jwt("ada"), "", &messages.to_string());
    let call = rig.app.node.calls.pop_front().filter(|call| channels_of(call) == json!(["room:1"])).unwrap();
    rig.app.node.respond(&call, Ok(rig.backend.respond(&call.request)));
    rig.backend.set("ada", "room:1", &[]);
    rig.recheck(&json!({"channel": "room:1"}));
    assert_eq!(body(&rig.response(batch)).to_string().matches("may-not-send").count(), 1);
}

#[test]
fn subscriptions_keep_receiving_until_the_backend_fails_and_then_close_with_1013() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    let mut sockets = [rig.subscribed(&ada, &["room:1"]), rig.app.socket("/channels/room:1/connect", &ada)];
    let recheck = rig.begin_recheck(&json!({"user": "ada"}));
    rig.app.manage("POST", "/channels/room:1/messages", "meanwhile");
    assert!(sockets.iter_mut().all(|socket| rig.app.texts(socket).concat().contains("meanwhile")));
    assert!(rig.app.node.response(recheck).is_none());
    rig.app.wait(2 * SECOND);
    assert_eq!(sockets.each_ref().map(|socket| rig.app.close_code(socket)), [Some(1013); 2]);
    assert_eq!(body(&rig.response(recheck))["data"], json!({"checked": 2, "ended": 2}));
    assert_eq!(rig.app.manage("GET", "/refusals?reason=authorize-unavailable", "")[0]["closeCode"], 1013);
}

#[test]
fn a_long_recheck_leaves_requests_for_clients_and_continues_after_its_504() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let sockets: Vec<_> = (0..100)
        .map(|user| {
            rig.backend.set(&format!("user{user}"), "slow:1", BOTH);
            rig.subscribed(&rig.jwt(&format!("user{user}")), &["slow:1"])
        })
        .collect();
    let recheck = rig.begin_recheck(&json!({"channel": "slow:1"}));
    assert_eq!(rig.app.node.calls.len(), 32);
    rig.post(&rig.jwt("ada"), "room:1");
    assert_eq!(rig.app.node.calls.len(), 33);
    rig.app.wait(11 * SECOND);
    let closed = |rig: &Rig| sockets.iter().filter(|socket| rig.app.close_code(socket) == Some(1013)).count();
    assert_eq!((rig.response(recheck).status, closed(&rig)), (504, 64));
    rig.app.wait(10 * SECOND);
    assert_eq!(closed(&rig), 100);
}

#[test]
fn a_tunnel_is_allowed_refused_and_ended() {
    let mut rig = Rig::start(&["tunnel:cache"], &["WRS_TUNNELS=cache=cache.example:6379"]);
    rig.backend.set("bob", "tunnel:cache", &["receive"]);
    let [allowed, refused] = ["ada", "bob"].map(|user| rig.app.socket("/tunnels/cache", &rig.jwt(user)));
    rig.respond();
    let dial = rig.app.node.dials.pop_front().unwrap();
    let target = rig.app.node.accept_dial(&dial);
    assert_eq!([allowed.conn, refused.conn].map(|conn| rig.response(conn).status), [101, 403]);
    assert_eq!(rig.recheck(&json!({"user": "ada"})), [1, 0]);
    rig.backend.set("ada", "tunnel:cache", &["receive"]);
    assert_eq!(rig.recheck(&json!({"channel": "tunnel:cache"})), [1, 1]);
    assert_eq!((rig.app.close_code(&allowed), rig.app.node.has_ended(target)), (Some(4403), true));
}

#[test]
fn a_recheck_always_needs_the_api_token() {
    let scope = r#"{"user":"ada","channel":"room:1"}"#;
    let mut rig = Rig::start(&[], &[]);
    let own = rig.app.request("PUT", "/channels/room:1", API_TOKEN, "", "{}").text("token").unwrap();
    let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
    let custom = App { node: Node::start(&["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=*:/channels/room:1"]) };
    let tokens = [String::new(), "wrong".to_owned(), rig.jwt("ada"), own];
    for mut app in [rig.app, custom] {
        for token in &tokens {
            assert_eq!(app.request("POST", "/rechecks", token, "", scope).status, 401);
        }
        assert_eq!(app.manage("POST", "/rechecks", scope), json!({"checked": 0, "ended": 0}));
    }
    let refused = App { node: Node::start(&[]) }.request("POST", "/rechecks", "", "", scope);
    assert!(refused.status == 403 && body(&refused)["detail"].as_str().unwrap().contains("WRS_AUTH=true"));
}

#[test]
fn a_scope_that_is_empty_or_invalid_is_refused() {
    let mut app = Rig::start(&[], &[]).app;
    for scope in [
        "",
        "{}",
        "[",
        r#"{"user":""}"#,
        r#"{"user":"ada","channel":"lobby"}"#,
        r#"{"channel":"room:*"}"#,
        r#"{"users":"ada"}"#,
    ] {
        assert_eq!(app.request("POST", "/rechecks", API_TOKEN, "", scope).status, 400, "{scope}");
    }
    let misspelled = app.request("POST", "/rechecks", API_TOKEN, "", r#"{"user":7,"chanel":"room:1"}"#);
    assert!(misspelled.status == 400 && format!("{}{}", misspelled.head, body(&misspelled)).contains("chanel"));
    assert_eq!(app.request("GET", "/rechecks", API_TOKEN, "", "").status, 405);
}
