//! Scoped tokens: what receive-only and send-only tokens permit, and what happens when one expires or is revoked.

use serde_json::Value;
use wrs_tests::real::{Channel, Response, Server, scenario};

/// Sends a request to the channel's `/tokens` resource, authenticated with the channel's own token.
fn own(server: &Server, channel: &Channel, method: &str, more: &str, body: &str) -> Response {
    let path = format!("{}/tokens{more}", channel.resource());
    server.send(method, &path, &[("Authorization", &format!("Bearer {}", channel.token))], body)
}

/// Creates a scoped token. Returns its id, and a copy of `channel` that uses the new token.
fn scoped_token(server: &Server, channel: &Channel, body: &str) -> (String, Channel) {
    let created = own(server, channel, "POST", "", body);
    assert_eq!(created.status, 201, "{}", created.text());
    let created = created.json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    (text(&created["data"]["id"]), Channel { token: text(&created["token"]), ..channel.clone() })
}

/// Returns the path of one of the channel's subresources, with the token in the query.
fn at(channel: &Channel, what: &str) -> String {
    format!("{}/{what}?token={}", channel.resource(), channel.token)
}

fn listener(server: &Server, channel: &Channel) -> Channel {
    scoped_token(server, channel, r#"{"may":["receive"]}"#).1
}

fn sender(server: &Server, channel: &Channel) -> Channel {
    scoped_token(server, channel, r#"{"may":["send"]}"#).1
}

#[test]
fn a_receive_only_token_cannot_publish() {
    scenario(|runtime| {
        for settings in [&["WRS_SHARDS=1"][..], &["WRS_SHARDS=3"]] {
            let server = runtime.start(settings);
            let channel = server.channel("pub-sub");
            let listener = listener(&server, &channel);
            let (mut full, mut listens) = (server.join(&channel), server.join(&listener));
            listens.send("no");
            let refused = listens.json();
            assert_eq!((&refused["type"], &refused["code"]), (&"error".into(), &"may-not-send".into()));
            full.send("yes");
            assert_eq!((full.text(), listens.text()), ("yes".into(), "yes".into()), "and nothing before it");
            assert_eq!(server.clients(&channel), 2);
            for (path, body) in [("messages", "x"), ("requests", "{}")] {
                let response = server.post(&at(&listener, path), body);
                response.problem(403);
                assert_eq!(response.json()["code"], "may-not-send");
            }
        }
    });
}

#[test]
fn a_send_only_token_receives_nothing() {
    scenario(|runtime| {
        for settings in [&["WRS_SHARDS=1"][..], &["WRS_SHARDS=3"]] {
            let server = runtime.start(settings);
            for body in [r#"{"pattern":"pub-sub","clientLimit":1}"#, r#"{"pattern":"pub-sub","history":true}"#] {
                let channel = server.create(body);
                let sender = sender(&server, &channel);
                let mut full = server.join(&channel);
                let mut sends = server.join(&sender);
                assert_eq!(server.clients(&channel), 1, "a send-only connection does not count as a client");
                full.send("not for all");
                assert_eq!(full.text(), "not for all");
                sends.send("one");
                assert_eq!(full.text(), "one");
                assert_eq!(server.post(&at(&sender, "messages"), "two").status, 200);
                assert_eq!(full.text(), "two");
                for path in ["messages", "events", "stream"] {
                    let response = server.get(&at(&sender, path));
                    response.problem(403);
                    assert_eq!(response.json()["code"], "may-not-receive", "{path}");
                }
                assert_eq!(sends.leave(1000), 1000, "nothing arrived before the response to its close frame");
                full.send("three");
                assert_eq!(full.text(), "three");
            }
        }
    });
}

#[test]
fn a_send_only_token_receives_replies_to_its_own_requests() {
    scenario(|runtime| {
        for settings in [&["WRS_SHARDS=1"][..], &["WRS_SHARDS=3"]] {
            let server = runtime.start(settings);
            for pattern in ["req-repl", "fan-in-out"] {
                let channel = server.channel(pattern);
                let mut asks = server.join(&sender(&server, &channel));
                asks.send(r#"{"type":"request","n":0}"#);
                assert_eq!(asks.json()["code"], "no-recipient", "{pattern}: it does not serve itself");
                let mut worker = server.join(&channel);
                for n in 1..4 {
                    asks.send(&format!(r#"{{"type":"request","n":{n}}}"#));
                    let request = worker.json();
                    assert_eq!((&request["n"], &request["origin"]), (&n.into(), &asks.id().into()));
                    worker.send(&format!(r#"{{"type":"reply","origin":"{}","n":{n}}}"#, asks.id()));
                    assert_eq!(asks.json()["n"], n, "{pattern}");
                }
            }
            let channel = server.channel("push-pull");
            let mut sends = server.join(&sender(&server, &channel));
            let mut workers = [server.join(&channel), server.join(&channel)];
            for n in 0..6 {
                sends.send(&n.to_string());
            }
            let got: Vec<Vec<String>> =
                workers.iter_mut().map(|worker| (0..3).map(|_| worker.text()).collect()).collect();
            assert_eq!(got, [["0", "2", "4"], ["1", "3", "5"]], "the client is not assigned any work");
        }
    });
}

#[test]
fn revoking_a_token_disconnects_its_clients() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_SHARDS=3"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let (listener, listens) = scoped_token(&server, &channel, r#"{"may":["receive"]}"#);
        let (sender, sends) = scoped_token(&server, &channel, r#"{"may":["send"]}"#);
        let (mut full, other) = (server.join(&channel), self::listener(&server, &channel));
        let mut stays = server.join(&other);
        let mut holders = [server.join(&listens), server.join(&listens), server.join(&listens)];
        let mut poll = server.http();
        poll.start_poll(&at(&listens, "messages").replace('?', "?since=now&wait=30s&"));
        let mut senders = [server.join(&sends), server.join(&sends)];
        for id in [&listener, &sender] {
            assert_eq!(own(&server, &channel, "DELETE", &format!("/{id}"), "").status, 200);
            own(&server, &channel, "DELETE", &format!("/{id}"), "").problem(404);
        }
        for ws in holders.iter_mut().chain(&mut senders) {
            assert_eq!(ws.closed(), 4401);
        }
        poll.read().problem(401);
        assert_eq!(server.ask(&at(&listens, "connect"), &[]).status, 401);
        assert_eq!(server.post(&at(&sends, "messages"), "x").status, 401);
        full.send("on");
        assert_eq!((full.text(), stays.text()), ("on".into(), "on".into()));
        assert_eq!(server.clients(&channel), 2);
    });
}

#[test]
fn a_token_expires() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_SHARDS=2"]);
        let channel = server.channel("pub-sub");
        let (_, brief) = scoped_token(&server, &channel, r#"{"may":["receive","send"],"ttl":"1500ms"}"#);
        let mut holder = server.join(&brief);
        holder.send("hello");
        assert_eq!(holder.text(), "hello");
        let listed = own(&server, &channel, "GET", "", "").json();
        assert_eq!(listed["data"][0]["may"], serde_json::json!(["receive", "send"]));
        assert!((1..=1500).contains(&listed["data"][0]["countdown"].as_i64().unwrap()), "{listed}");
        assert_eq!(holder.closed(), 4401);
        assert_eq!(server.post(&at(&brief, "messages"), "x").status, 401);
        assert_eq!(own(&server, &channel, "GET", "", "").json()["data"], serde_json::json!([]));
    });
}

#[test]
fn only_an_owner_issues_tokens() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_AUTH=true", "WRS_AUTH_TOKEN=s3cret-api", "WRS_AUTH_RESOURCES=manage"]);
        let api = [("Authorization", "Bearer s3cret-api")];
        let created = server.send("POST", "/channels", &api, r#"{"pattern":"pub-sub"}"#).json();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let channel = Channel { id: text(&created["data"]["id"]), token: text(&created["token"]) };
        let tokens = format!("{}/tokens", channel.resource());
        let body = r#"{"may":["receive"]}"#;
        assert_eq!(server.send("POST", &tokens, &api, body).status, 201, "the API token");
        assert_eq!(server.post(&tokens, r#"{"may":["send"],"auth":"s3cret-api"}"#).status, 201);
        let listener = listener(&server, &channel);
        assert_eq!(server.post(&tokens, body).status, 401);
        let less = [("Authorization", &*format!("Bearer {}", listener.token))];
        for method in ["POST", "GET"] {
            server.send(method, &tokens, &less, body).problem(403);
        }
        let all = server.send("GET", &tokens, &api, "").text();
        assert_eq!(all.matches("countdown").count(), 3);
        assert!(!all.contains(&listener.token));
        server.send("POST", &tokens, &api, r#"{"may":["read"]}"#).problem(400);
        let deleted = server.send("DELETE", &channel.resource(), &api, "");
        assert_eq!(deleted.status, 200);
        server.send("GET", &tokens, &api, "").problem(404);
    });
}

#[test]
fn deleting_a_channel_also_closes_send_only_clients() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_SHARDS=3"]);
        let channel = server.channel("pub-sub");
        let mut sends: Vec<_> = (0..3).map(|_| server.join(&sender(&server, &channel))).collect();
        assert_eq!(server.delete(&channel.resource()).status, 200);
        for ws in &mut sends {
            assert_eq!(ws.closed(), 4404);
        }
    });
}
