//! Webhooks for real receivers: the waived challenge, headers, the raw format, 413, and log events.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wrs_core::host::UrlResponse;
use wrs_core::unstable::webhook::signature;
use wrs_tests::kit::node::Call;

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, choose_storage, on_stores};

const URL: &str = "https://receiver.example/secret-path";

/// A channel with a history.
struct Rig {
    app: App,
    channel: String,
    token: String,
}

pub(crate) fn header(call: &Call, name: &str) -> Option<String> {
    let head = std::str::from_utf8(&call.request.bytes[0]).unwrap();
    let mut values =
        head.lines().filter_map(|line| line.split_once(": ")).filter(|(key, _)| key.eq_ignore_ascii_case(name));
    let value = values.next().map(|(_, value)| value.to_owned());
    assert!(values.next().is_none() && head.find("\r\n\r\n") == Some(head.len() - 4), "{head}");
    value
}

pub(crate) fn status(status: u16) -> Result<UrlResponse, String> {
    Ok(UrlResponse { status, ..UrlResponse::default() })
}

fn message_count(call: &Call) -> usize {
    serde_json::from_slice::<Value>(&call.request.bytes[1]).unwrap()["data"].as_array().map_or(1, Vec::len)
}

impl Rig {
    fn new(history_size: u64) -> Rig {
        let mut wanted = json!({"pattern": "pub-sub", "timeout": -1, "history": {"size": history_size, "ttl": "7d"}});
        choose_storage(&mut wanted);
        // A shared channel has its settings from its namespace, and no token.
        if wanted["shared"] == true {
            let app = App::start(&json!({"room": wanted}), &["WRS_HOOKS=true"]);
            return Rig { app, channel: "/channels/room:1".to_owned(), token: API_TOKEN.to_owned() };
        }
        let mut app = App::start(&json!({}), &["WRS_HOOKS=true"]);
        let created = body(&app.request("POST", "/channels", API_TOKEN, "", &wanted.to_string()));
        let channel = format!("/channels/{}", created["data"]["id"].as_str().unwrap());
        Rig { app, channel, token: created["token"].as_str().unwrap().to_owned() }
    }

    /// A request below the channel, with the channel token.
    fn request(&mut self, method: &str, path: &str, fields: &Value) -> (u16, Value) {
        let response =
            self.app.request(method, &format!("{}{path}", self.channel), &self.token, "", &fields.to_string());
        (response.status, body(&response))
    }

    /// Creates a webhook without a challenge. Returns its path and the response.
    fn create(&mut self, mut fields: Value) -> (String, Value) {
        fields["url"] = URL.into();
        fields["verify"] = false.into();
        let (status, created) = self.request("POST", &format!("/hooks?auth={API_TOKEN}"), &fields);
        assert_eq!((status, created.get("warnings")), (201, None), "{created}");
        (format!("/hooks/{}", created["id"].as_str().unwrap()), created)
    }

    fn state(&mut self, hook: &str) -> Value {
        self.request("GET", hook, &json!({})).1["data"].take()
    }

    fn publish(&mut self, content_type: &str, text: &str) {
        let (path, headers) = (format!("{}/messages", self.channel), format!("Content-Type: {content_type}\r\n"));
        assert_eq!(self.app.request("POST", &path, &self.token, &headers, text).status, 200);
    }

    fn publish_lines(&mut self, count: usize) {
        self.publish("application/x-ndjson", &"x\n".repeat(count));
    }

    /// Responds to the only pending request.
    fn respond(&mut self, code: u16) -> Call {
        assert_eq!(self.app.node.calls.len(), 1, "{:?}", self.app.node.calls);
        let call = self.app.node.calls.pop_front().unwrap();
        self.app.node.respond(&call, status(code));
        call
    }

    /// Fails every request for this many hours, with an hour between them.
    fn fail_for(&mut self, hours: u64) {
        for _ in 0..hours {
            self.respond(500);
            self.app.node.advance(Duration::from_secs(3_600));
        }
    }

    fn logged(&self, event: &str) -> Vec<&String> {
        self.app.node.lines.iter().filter(|line| line.contains(event)).collect()
    }
}

#[test]
fn only_the_api_token_waives_the_challenge() {
    let mut rig = Rig::new(10);
    for path in ["/hooks", "/hooks?auth=wrong"] {
        let (status, problem) = rig.request("POST", path, &json!({"url": URL, "verify": false}));
        assert!(status == 403 && problem.to_string().contains("API token"), "{problem}");
    }
    let (hook, _) = rig.create(json!({}));
    assert!(rig.app.node.calls.is_empty());
    assert_eq!(rig.request("PUT", &hook, &json!({"url": "https://other.example", "verify": false})).0, 403);
    rig.publish_lines(1);
    assert!(!rig.respond(200).id.is_configured(), "the address filter applies");
}

#[test]
fn headers_and_basic_auth_are_sent_but_never_shown() {
    let mut rig = Rig::new(10);
    let headers = json!({"X-Api-Key": "hush-1", "user-agent": "mine"});
    let fields = json!({"url": URL, "headers": headers, "basicAuth": {"username": "ada", "password": "hush-2"}});
    let basic = STANDARD.encode("ada:hush-2");
    let wanted = [Some("hush-1".to_owned()), Some("mine".to_owned()), Some(format!("Basic {basic}"))];
    let sent = |call: &Call| ["X-Api-Key", "User-Agent", "Authorization"].map(|name| header(call, name));

    let conn = rig.app.send("POST", &format!("{}/hooks", rig.channel), &rig.token.clone(), "", &fields.to_string());
    let challenge = rig.app.node.calls.pop_front().unwrap();
    assert_eq!(sent(&challenge), wanted);
    let head = String::from_utf8(challenge.request.bytes[0].to_vec()).unwrap();
    let text = head.split_once("challenge=").unwrap().1.split(' ').next().unwrap();
    rig.app.node.respond(&challenge, Ok(UrlResponse { status: 200, retry_after: None, body: text.into() }));
    let created = body(&rig.app.node.response(conn).unwrap());
    let hook = format!("/hooks/{}", created["id"].as_str().unwrap());

    // An update of another field keeps them.
    let (_, updated) = rig.request("PUT", &hook, &json!({"rotate": true}));
    rig.publish_lines(1);
    assert_eq!(sent(&rig.respond(500)), wanted);
    let shown = rig.state(&hook);
    assert_eq!((&shown["headers"], &shown["basicAuth"]), (&json!(["X-Api-Key", "user-agent"]), &json!(true)));
    let listed = rig.request("GET", "/hooks", &json!({}));
    let all = format!("{created}{updated}{shown}{listed:?}{:?}", rig.app.node.lines);
    assert!(!all.contains("hush") && !all.contains(&basic), "{all}");

    assert_eq!(rig.request("PUT", &hook, &json!({"headers": {}, "basicAuth": false})).0, 200);
    let [key, _, authorization] = sent(&rig.respond(200));
    assert_eq!((key, authorization), (None, None));
}

#[test]
fn stored_credentials_do_not_follow_a_webhook_to_another_url() {
    let mut rig = Rig::new(10);
    let (hook, _) = rig.create(json!({"headers": {"X-Api-Key": "hush"}, "basicAuth": {"username": "ada"}}));
    let url = "https://receiver.example/other";
    for (fields, missing) in [(json!({"url": url}), "headers"), (json!({"url": url, "headers": false}), "basicAuth")] {
        let (status, problem) = rig.request("PUT", &hook, &fields);
        assert!(status == 400 && problem.to_string().contains(missing), "{problem}");
    }
    assert!(rig.app.node.calls.is_empty());
}

#[test]
fn invalid_options_are_rejected_without_quoting_secrets() {
    let mut rig = Rig::new(10);
    let many: serde_json::Map<_, _> = (0..17).map(|number| (format!("X-{number}"), json!("hush"))).collect();
    for (mut fields, cause) in [
        (json!({"headers": {"X-A": "hush\r\nX-B: b"}}), "printable ASCII"),
        (json!({"headers": {"X-A: hush": ""}}), "invalid header name"),
        (json!({"headers": {"Content-Length": "hush"}}), "reserved"),
        (json!({"headers": {"HOST": "hush"}}), "reserved"),
        (json!({"headers": {"Webhook-Signature": "hush"}}), "reserved"),
        (json!({"headers": {"x-a": "hush", "X-A": "hush"}}), "more than once"),
        (json!({"headers": {"X-A": "hush".repeat(1_024)}}), "4096 bytes"),
        (json!({"headers": many}), "16 headers"),
        (json!({"headers": ["X-A: hush"]}), "object of strings"),
        (json!({"basicAuth": "ada:hush"}), "username"),
        (json!({"basicAuth": {"username": "a:b", "password": "hush"}}), "colon"),
        (json!({"basicAuth": {"username": "a"}, "headers": {"authorization": "hush"}}), "combined"),
        (json!({"url": "https://ada:hush@receiver.example"}), "basicAuth"),
        (json!({"format": "xml"}), "raw"),
        (json!({"format": "raw", "batch": {}}), "combined"),
        (json!({"verify": "perhaps"}), "true or false"),
    ] {
        fields.as_object_mut().unwrap().entry("url").or_insert(URL.into());
        let (status, problem) = rig.request("POST", "/hooks", &fields);
        let text = problem.to_string();
        assert!(status == 400 && text.contains(cause) && !text.contains("hush"), "{fields}: {text}");
    }
}

#[test]
fn the_raw_format_sends_each_message_as_a_signed_body() {
    let mut rig = Rig::new(10);
    let (hook, created) = rig.create(json!({"format": "raw"}));
    assert_eq!(created["data"]["format"], "raw");
    let key = STANDARD.decode(created["secret"].as_str().unwrap().strip_prefix("whsec_").unwrap()).unwrap();
    for (published_as, text, sent_as) in [
        ("text/plain", r#"{"text": "hi"}"#, "application/json"),
        ("text/plain", "{not JSON", "text/plain; charset=utf-8"),
        ("application/octet-stream", "\0\u{1}", "application/octet-stream"),
    ] {
        rig.publish(published_as, text);
        let call = rig.respond(200);
        let header = |name| header(&call, name).unwrap();
        assert_eq!((&call.request.bytes[1][..], &*header("Content-Type")), (text.as_bytes(), sent_as));
        let signed =
            signature(&key, &header("webhook-id"), header("webhook-timestamp").parse().unwrap(), text.as_bytes());
        assert_eq!(
            (header("webhook-signature"), header("WRS-Cursor").into()),
            (signed, rig.state(&hook)["cursor"].take())
        );
    }
    assert_eq!(rig.request("PUT", &hook, &json!({"headers": {"Content-Type": "text/csv"}})).0, 200);
    rig.publish_lines(1);
    assert_eq!(header(&rig.respond(200), "Content-Type").as_deref(), Some("text/csv"));
}

#[test]
fn the_raw_format_logs_a_gap_instead_of_sending_it() {
    let mut rig = Rig::new(1);
    rig.create(json!({"format": "raw"}));
    for text in ["1", "2", "3", "4"] {
        rig.publish("text/plain", text);
    }
    assert_eq!([rig.respond(200), rig.respond(200)].map(|call| call.request.bytes[1].clone()), ["1", "4"]);
    assert!(matches!(rig.logged("webhook-gap")[..], [line] if line.ends_with("lost=2")), "{:?}", rig.app.node.lines);
}

#[test]
fn after_a_gap_a_webhook_gets_the_messages_that_are_evicted_meanwhile() {
    on_stores(
        &[Store::Memory, Store::Disk, Store::Redis],
        &[|| {
            let mut rig = Rig::new(10);
            rig.create(json!({"batch": {"size": 4, "delay": 0}}));
            let metrics = |rig: &mut Rig| {
                let text = String::from_utf8(rig.app.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
                let value =
                    |name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse::<u64>().unwrap();
                ["wrs_hook_gaps_total ", "wrs_hook_lag_messages "].map(value)
            };
            rig.publish_lines(1);
            rig.publish_lines(20);
            rig.respond(200);
            assert_eq!(metrics(&mut rig), [1, 20]);
            // Three messages are evicted during each request, starting with that of the gap.
            let (mut offsets, mut lost) = (Vec::new(), Vec::new());
            for round in 0..100 {
                if round < 12 {
                    rig.publish_lines(3);
                } else if rig.app.node.calls.is_empty() {
                    break;
                }
                let data = serde_json::from_slice::<Value>(&rig.respond(200).request.bytes[1]).unwrap()["data"].take();
                let offset = |message: &Value| message["cursor"].as_str().unwrap()[9..].parse::<u64>().unwrap();
                offsets.extend(data.as_array().into_iter().flatten().map(offset));
                lost.extend(data["lost"].as_u64());
            }
            assert_eq!((&offsets[..10], offsets.last()), (&Vec::from_iter(12..22)[..], Some(&57)));
            assert!(offsets.is_sorted_by(|one, next| one < next), "{offsets:?}");
            assert_eq!(offsets.len() as u64 + lost.iter().sum::<u64>(), 56);
            assert_eq!(metrics(&mut rig), [lost.len() as u64, 0]);
            assert_eq!(rig.logged("webhook-gap").len(), lost.len());
        }],
    );
}

#[test]
fn a_batch_that_gets_413_is_halved_and_grows_again() {
    let mut rig = Rig::new(2_000);
    let (hook, _) = rig.create(json!({"batch": {"size": 40}}));
    rig.publish_lines(700);
    let calls = [rig.respond(413), rig.respond(413), rig.respond(200)];
    assert_eq!(calls.each_ref().map(message_count), [40, 20, 10]);
    assert_ne!(header(&calls[1], "webhook-id"), header(&calls[2], "webhook-id"));
    let sizes: Vec<_> = (0..66).map(|_| message_count(&rig.respond(200))).collect();
    assert_eq!(sizes, [vec![10; 63], vec![20; 3]].concat());
    assert_eq!(rig.state(&hook)["lag"], 0);

    rig.publish_lines(1);
    rig.respond(413);
    assert!(rig.app.node.calls.is_empty(), "a single message is retried after a delay");
    assert_eq!(rig.state(&hook)["state"], "failing");
}

#[test]
fn a_lowered_batch_size_applies_to_the_failing_request() {
    let mut rig = Rig::new(100);
    let (hook, _) = rig.create(json!({"batch": {"size": 40}}));
    rig.publish_lines(40);
    rig.respond(500);
    for (batch, count) in [(json!({"size": 7}), 7), (json!(false), 1)] {
        assert_eq!(rig.request("PUT", &hook, &json!({"batch": batch})).0, 200);
        assert_eq!(message_count(&rig.respond(500)), count);
    }
}

#[test]
fn a_re_enabled_webhook_may_fail_for_another_day() {
    let mut rig = Rig::new(10);
    let (hook, _) = rig.create(json!({}));
    rig.publish_lines(1);
    for round in 1..=2 {
        rig.fail_for(24);
        assert_ne!(rig.state(&hook)["state"], "disabled");
        rig.fail_for(1);
        let shown = rig.state(&hook);
        assert_eq!((&shown["state"], &shown["lastStatus"]), (&json!("disabled"), &json!(500)));
        assert_eq!(rig.logged("webhook-disabled").len(), round);
        assert_eq!(rig.request("PUT", &hook, &json!({})).1["data"]["state"], "active");
    }
}

#[test]
fn failures_recovery_and_deletion_are_logged_without_the_path() {
    let mut rig = Rig::new(10);
    let (hook, _) = rig.create(json!({}));
    rig.publish_lines(2);
    rig.fail_for(3);
    rig.respond(200);
    rig.respond(410);
    let subject = format!("channel={:?} hook={:?}", &rig.channel["/channels/".len()..], &hook["/hooks/".len()..]);
    let wanted = [
        format!(r#"webhook-failed {subject} host="receiver.example" reason="the endpoint responded with 500""#),
        format!(r#"webhook-recovered {subject} host="receiver.example""#),
        format!(r#"webhook-deleted {subject} reason="the endpoint responded with 410""#),
    ];
    let lines = rig.logged("webhook-");
    assert!(lines.len() == 3 && lines.iter().zip(&wanted).all(|(line, wanted)| line.ends_with(wanted)), "{lines:#?}");
}

#[test]
fn many_failing_webhooks_do_not_flood_the_log() {
    let mut rig = Rig::new(10);
    for _ in 0..120 {
        rig.create(json!({}));
    }
    rig.publish_lines(1);
    for call in std::mem::take(&mut rig.app.node.calls) {
        rig.app.node.respond(&call, status(500));
    }
    assert_eq!(rig.logged("webhook-failed").len(), 100);
    rig.app.node.advance(Duration::from_secs(10));
    let call = rig.app.node.calls.pop_front().unwrap();
    rig.app.node.respond(&call, status(200));
    assert_eq!(rig.logged("webhook-lines-suppressed times=20").len(), 1);
}

#[test]
fn webhooks_of_shared_channels_behave_in_the_same_way() {
    on_stores(
        &[Store::Redis],
        &[
            stored_credentials_do_not_follow_a_webhook_to_another_url,
            the_raw_format_sends_each_message_as_a_signed_body,
            the_raw_format_logs_a_gap_instead_of_sending_it,
            a_batch_that_gets_413_is_halved_and_grows_again,
            a_lowered_batch_size_applies_to_the_failing_request,
        ],
    );
}

#[test]
fn webhooks_of_durable_channels_behave_in_the_same_way() {
    on_stores(
        &[Store::Disk],
        &[
            the_raw_format_sends_each_message_as_a_signed_body,
            the_raw_format_logs_a_gap_instead_of_sending_it,
            a_batch_that_gets_413_is_halved_and_grows_again,
            a_lowered_batch_size_applies_to_the_failing_request,
            a_re_enabled_webhook_may_fail_for_another_day,
            failures_recovery_and_deletion_are_logged_without_the_path,
        ],
    );
}
