//! Pusher's webhooks, cache channels, channel list and health checks.

use std::time::Duration;

use md5::{Digest, Md5};
use serde_json::{Value, json};
use wrs_core::config::{Config, PusherApp};
use wrs_core::unstable::pusher::sign;

use super::app::{App, Socket, body};
use super::webhook_options::{header, status};

const SECOND: Duration = Duration::from_secs(1);
const APPS: [&str; 3] = ["one:key-one:secret-one", "two:key-two:secret-two", "three:key-three:secret-three"];
const HOOK: &str = "WRS_PUSHER_HOOK=http://backend.example/all";

struct Client {
    socket: Socket,
    id: String,
    keys: PusherApp,
}

fn start(settings: &[&str]) -> App {
    let apps = format!("WRS_PUSHER_APP={}", APPS.join(" "));
    App::start(&json!({}), &[&[&*apps, "WRS_PING_INTERVAL=1d"], settings].concat())
}

impl Client {
    /// Consecutive clients are on different shards.
    fn connect(app: &mut App, index: usize) -> Client {
        let keys = PusherApp::parse(APPS[index]).unwrap();
        let mut socket = app.socket(&format!("/app/{}", keys.key), "");
        let data: Value = serde_json::from_str(app.frames(&mut socket)[0]["data"].as_str().unwrap()).unwrap();
        Client { socket, id: data["socket_id"].as_str().unwrap().to_owned(), keys }
    }

    /// Returns the events after the confirmation. `user` is for a presence channel.
    fn subscribe(&mut self, app: &mut App, channel: &str, user: Option<&str>) -> Vec<Value> {
        let channel_data = user.map(|user| json!({"user_id": user}).to_string());
        let signed = [&*self.id, channel].into_iter().chain(channel_data.as_deref()).collect::<Vec<_>>().join(":");
        let auth = format!("{}:{}", self.keys.key, sign(&self.keys, &[&signed]));
        let data = json!({"channel": channel, "auth": auth, "channel_data": channel_data});
        let mut events = app.call(&mut self.socket, &json!({"event": "pusher:subscribe", "data": data}));
        assert_eq!(events.remove(0)["event"], "pusher_internal:subscription_succeeded");
        events
    }

    /// Signs in with a signature for `socket_id`, and returns the replies.
    fn sign_in(&mut self, app: &mut App, socket_id: &str, user: &str) -> Vec<Value> {
        let user_data = json!({"id": user}).to_string();
        let auth = format!("{}:{}", self.keys.key, sign(&self.keys, &[socket_id, "::user::", &user_data]));
        app.call(&mut self.socket, &json!({"event": "pusher:signin", "data": {"auth": auth, "user_data": user_data}}))
    }

    fn join(app: &mut App, channel: &str, user: Option<&str>) -> Client {
        let mut client = Client::connect(app, 0);
        client.subscribe(app, channel, user);
        client
    }

    fn leave(self, app: &mut App) {
        app.node.disconnect(self.socket.conn);
    }
}

/// A signed request of the first app. `info` is empty or the value of that parameter.
fn backend(app: &mut App, method: &str, path: &str, info: &str, text: &str) -> (u16, Value) {
    let md5: String = Md5::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    let query = format!("auth_key=key-one&auth_timestamp={}&body_md5={md5}&{info}", app.node.seconds());
    let (path, query) = (format!("/apps/one{path}"), query.trim_end_matches('&'));
    let signature = sign(&PusherApp::parse(APPS[0]).unwrap(), &[method, "\n", &path, "\n", query]);
    let response = app.request(method, &format!("{path}?{query}&auth_signature={signature}"), "", "", text);
    (response.status, body(&response))
}

fn trigger(app: &mut App, channel: &str) {
    let event = json!({"name": "state", "channel": channel, "data": "last"});
    assert_eq!(backend(app, "POST", "/events", "", &event.to_string()).0, 200);
}

/// Accepts all webhook requests. Returns the name of each event, with its user if it has one.
fn accept(app: &mut App) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(call) = app.node.calls.pop_front() {
        let sent: Value = serde_json::from_slice(&call.request.bytes[1]).unwrap();
        for event in sent["events"].as_array().unwrap() {
            names.push(
                [&event["name"], &event["user_id"]]
                    .iter()
                    .filter_map(|field| field.as_str())
                    .collect::<Vec<_>>()
                    .join(" "),
            );
        }
        app.node.respond(&call, status(200));
    }
    names
}

#[test]
fn an_app_can_have_its_own_webhook_url() {
    for (setting, wanted) in [
        (
            "http://all.example/ two:http://two.example/",
            vec!["key-one all.example", "key-two two.example", "key-three all.example"],
        ),
        ("two:https://two.example/a,b", vec!["key-two two.example"]),
    ] {
        let mut app = start(&[&format!("WRS_PUSHER_HOOK={setting}")]);
        for index in 0..3 {
            Client::connect(&mut app, index).subscribe(&mut app, "news", None);
        }
        let calls = app.node.calls.iter().inspect(|call| assert!(call.id.is_configured()));
        let sent = calls.map(|call| format!("{} {}", header(call, "X-Pusher-Key").unwrap(), call.request.host));
        assert_eq!(sent.collect::<Vec<_>>(), wanted);
    }
}

#[test]
fn a_mistake_in_the_webhook_urls_stops_the_start() {
    for (setting, cause) in [
        ("four:http://a.example", "\"four\", which is not in WRS_PUSHER_APP"),
        ("http://a.example http://b.example", "more than one URL"),
        ("one:http://a.example one:http://b.example", "more than one URL"),
        ("one:http://a.example:0", "port"),
    ] {
        let pusher = APPS.iter().filter_map(|app| PusherApp::parse(app)).collect();
        let config = Config { pusher, pusher_hook: Some(setting.to_owned()), ..Config::default() };
        let error = wrs_core::boot::check_urls(&config).unwrap_err();
        assert!(error.starts_with("WRS_PUSHER_HOOK") && error.contains(cause), "{error}");
    }
}

#[test]
fn a_failing_backend_is_logged_and_delays_no_other_app() {
    let mut app = start(&[HOOK]);
    let mut failing = Client::connect(&mut app, 1);
    for number in 0..20 {
        failing.subscribe(&mut app, &format!("c{number}"), None);
    }
    let refused = std::mem::take(&mut app.node.calls);
    assert_eq!(refused.len(), 2, "one request from each shard");
    for call in &refused {
        app.node.respond(call, status(401));
    }
    let line = r#"pusher-webhook-failed app="two" reason="the endpoint responded with 401""#;
    assert!(app.node.lines.iter().any(|logged| logged.ends_with(line)), "{:?}", app.node.lines);

    Client::join(&mut app, "news", None);
    assert_eq!(accept(&mut app), ["channel_occupied"]);
    app.wait(2 * SECOND);
    assert_eq!(accept(&mut app).len(), 20);
}

#[test]
fn a_reload_causes_no_webhook_and_a_departure_is_reported_after_three_seconds() {
    let mut app = start(&[HOOK]);
    let mut client = Client::join(&mut app, "presence-room", Some("ada"));
    assert_eq!(accept(&mut app), ["channel_occupied", "member_added ada"]);
    for _ in 0..3 {
        client.leave(&mut app);
        app.wait(Duration::from_millis(2_900));
        client = Client::join(&mut app, "presence-room", Some("ada"));
    }
    app.wait(4 * SECOND);
    assert_eq!(accept(&mut app), [""; 0]);

    // Another user keeps the channel occupied.
    client.leave(&mut app);
    let other = Client::join(&mut app, "presence-room", Some("ben"));
    assert_eq!(accept(&mut app), ["member_added ben"]);
    app.wait(SECOND);
    other.leave(&mut app);
    app.wait(2 * SECOND);
    assert_eq!(accept(&mut app), ["member_removed ada"]);
    app.wait(SECOND);
    assert_eq!(accept(&mut app), ["member_removed ben", "channel_vacated"]);
}

/// Starts the drain of a node with 20 channels, all with their subscriber on one shard. The client responds to the close frame.
fn drain_twenty_channels() -> App {
    let mut app = start(&[HOOK]);
    let mut client = Client::connect(&mut app, 0);
    for number in 0..20 {
        client.subscribe(&mut app, &format!("c{number}"), None);
    }
    assert_eq!(accept(&mut app).len(), 20);
    app.node.drain();
    client.leave(&mut app);
    app.wait(SECOND / 10);
    app
}

#[test]
fn a_drain_waits_until_the_backend_has_all_events() {
    let mut app = drain_twenty_channels();
    assert_eq!(app.node.stopped, 0);
    assert_eq!(accept(&mut app), ["channel_vacated"; 20]);
    assert_eq!(app.node.stopped, 2);
}

#[test]
fn a_drain_gives_up_on_a_failing_or_silent_backend() {
    for (fails, seconds) in [(true, 1), (false, 10)] {
        let mut app = drain_twenty_channels();
        for _ in 0..seconds * 10 {
            while let Some(call) = app.node.calls.pop_front_if(|_| fails) {
                app.node.respond(&call, Err("cannot connect".to_owned()));
            }
            app.wait(SECOND / 10);
        }
        let dropped =
            app.node.lines.iter().filter_map(|line| line.split_once("events-dropped count=")?.1.split(' ').next());
        assert_eq!((app.node.stopped, dropped.map(|count| count.parse::<u64>().unwrap()).sum()), (2, 20u64));
    }
}

#[test]
fn cache_misses_on_all_shards_share_one_webhook() {
    let mut app = start(&[HOOK]);
    for wanted in [vec!["cache_miss", "channel_occupied"], vec!["cache_miss"]] {
        for _ in 0..4 {
            let events = Client::connect(&mut app, 0).subscribe(&mut app, "cache-a", None);
            assert_eq!(events[0]["event"], "pusher:cache_miss");
        }
        let mut sent = accept(&mut app);
        sent.sort();
        assert_eq!(sent, wanted);
        app.wait(3 * SECOND);
    }
}

#[test]
fn a_cached_event_expires_while_the_channel_has_subscribers() {
    let mut app = start(&[]);
    trigger(&mut app, "cache-a");
    for (minutes, wanted) in [(29, "state"), (2, "pusher:cache_miss")] {
        app.node.advance(minutes * 60 * SECOND);
        for _ in 0..2 {
            assert_eq!(Client::connect(&mut app, 0).subscribe(&mut app, "cache-a", None)[0]["event"], wanted);
        }
    }
}

#[test]
fn the_channel_query_returns_the_backends_cached_event() {
    let mut app = start(&[]);
    let query = |app: &mut App| backend(app, "GET", "/channels/private-cache-a", "info=cache", "").1;
    assert_eq!(query(&mut app), json!({"occupied": false, "cache": null}));
    let mut client = Client::join(&mut app, "private-cache-a", None);
    trigger(&mut app, "private-cache-a");
    app.call(&mut client.socket, &json!({"event": "client-a", "channel": "private-cache-a", "data": "other"}));
    app.node.advance(60 * SECOND);
    // Once on each shard.
    for _ in 0..2 {
        assert_eq!(query(&mut app), json!({"occupied": true, "cache": {"data": "last", "ttl": 1_740}}));
    }
    app.node.advance(1_740 * SECOND);
    assert_eq!(query(&mut app)["cache"], Value::Null);
    assert_eq!(backend(&mut app, "GET", "/channels/news", "info=cache", "").0, 400);
}

#[test]
fn client_events_can_be_disabled() {
    for (setting, is_allowed) in [("WRS_PUSHER_CLIENT_EVENTS=false", false), ("WRS_PUSHER_CLIENT_EVENTS=", true)] {
        let mut app = start(&[HOOK, setting]);
        let [mut sender, mut other] = [(); 2].map(|()| Client::join(&mut app, "private-a", None));
        let errors = app.call(&mut sender.socket, &json!({"event": "client-a", "channel": "private-a", "data": {}}));
        assert_eq!(errors.first().map(|error| &error["data"]["code"]), (!is_allowed).then_some(&json!(4301)));
        assert_eq!(app.frames(&mut other.socket).len(), usize::from(is_allowed));
        assert_eq!(accept(&mut app).contains(&"client_event".to_owned()), is_allowed);
    }
}

#[test]
fn the_channel_list_counts_subscriptions_and_omits_user_channels() {
    let mut app = start(&[]);
    let [mut client, _] = [(); 2].map(|()| Client::join(&mut app, "presence-a", Some("ada")));
    client.sign_in(&mut app, &client.id.clone(), "ada");
    client.subscribe(&mut app, "#server-to-user-ada", None);
    for (query, wanted) in [
        ("", json!({})),
        ("info=subscription_count", json!({"subscription_count": 2})),
        (
            "filter_by_prefix=presence-&info=user_count,subscription_count",
            json!({"user_count": 1, "subscription_count": 2}),
        ),
    ] {
        assert_eq!(backend(&mut app, "GET", "/channels", query, "").1, json!({"channels": {"presence-a": wanted}}));
    }
}

#[test]
fn a_failed_authorization_gets_an_error_without_a_code_and_the_connection_stays_usable() {
    let mut app = start(&[]);
    let [previous, mut client] = [(); 2].map(|()| Client::connect(&mut app, 0));
    let id = client.id.clone();
    let subscribe = |channel| json!({"event": "pusher:subscribe", "data": {"channel": channel, "auth": "key-one:00"}});
    let replies = [
        client.sign_in(&mut app, &previous.id, "ada"),
        app.call(&mut client.socket, &subscribe("#server-to-user-ada")),
        app.call(&mut client.socket, &subscribe("private-a")),
        client.sign_in(&mut app, &id, "ada"),
        client.sign_in(&mut app, &id, "ben"),
    ]
    .concat();
    let (error, refused) = ("pusher:error", "pusher:subscription_error");
    let events: Vec<_> = replies.iter().map(|reply| &reply["event"]).collect();
    assert_eq!(events, [error, refused, error, refused, error, "pusher:signin_success", error]);
    assert!(replies.iter().all(|reply| reply["data"]["code"].is_null()), "{replies:?}");
    client.subscribe(&mut app, "#server-to-user-ada", None);
    for logged in [r#"refusal reason="token-invalid" status=401"#, r#"refusal reason="other-user" status=403"#] {
        assert!(app.node.lines.iter().any(|line| line.contains(logged)), "{:?}", app.node.lines);
    }

    assert_eq!(backend(&mut app, "POST", "/users/ada/terminate_connections", "", "{}").0, 200);
    assert_eq!(app.close_code(&client.socket), Some(4009));
}

#[test]
fn an_event_that_is_too_large_names_the_setting_that_limits_it() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=4096", "WRS_MAX_BODY_SIZE=1024"]);
    let event = |bytes| json!({"name": "state", "channel": "news", "data": "x".repeat(bytes)}).to_string();
    assert_eq!(backend(&mut app, "POST", "/events", "", &event(4_000)).0, 200);
    let (status, problem) = backend(&mut app, "POST", "/events", "", &event(4_097));
    assert_eq!(status, 413);
    assert!(problem.to_string().contains("4096 bytes (WRS_MAX_MESSAGE_SIZE)"), "{problem}");
}

#[test]
fn up_and_ready_need_no_token_and_follow_the_drain() {
    let mut app = start(&["WRS_AUTH_RESOURCES=*:*", "WRS_DRAIN_DELAY=5s"]);
    let statuses = |app: &mut App| {
        let requests = [("GET", "/up"), ("GET", "/ready"), ("OPTIONS", "/ready")];
        requests.map(|(method, path)| app.request(method, path, "", "", "").status)
    };
    assert_eq!(statuses(&mut app), [200; 3]);
    app.node.drain();
    assert_eq!(statuses(&mut app), [200, 503, 503]);
    assert!(!app.node.lines.iter().any(|line| line.contains("refusal")), "{:?}", app.node.lines);
    assert_eq!(statuses(&mut App::start(&json!({}), &[])), [404; 3], "without a Pusher app");
}
