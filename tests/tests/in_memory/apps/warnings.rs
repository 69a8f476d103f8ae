//! Recognized mistakes, the `warnings` of a response, and the count of evicted messages.

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::connect::{namespaces, post};
use super::events::received;

fn start() -> App {
    App::start(&namespaces(), &["WRS_BROWSER_ONLY=true", "WRS_PING_INTERVAL=0"])
}

/// The warnings of a request that must succeed.
fn warnings(app: &mut App, request: &str, text: &str) -> Vec<String> {
    let (method, target) = request.split_once(' ').unwrap();
    let response = app.request(method, target, API_TOKEN, "Content-Type: application/x-www-form-urlencoded\r\n", text);
    assert!(response.status < 300, "{request} {text}: {}", body(&response));
    let Some(list) = body(&response).get("warnings").cloned() else { return Vec::new() };
    assert_ne!(list, json!([]), "an empty list is left out");
    serde_json::from_value(list).unwrap()
}

/// The detail of a request that must get 400.
fn refusal(app: &mut App, request: &str, headers: &str, text: &str) -> String {
    let (method, target) = request.split_once(' ').unwrap();
    let problem = body(&app.request(method, target, API_TOKEN, headers, text));
    assert_eq!(problem["status"], 400, "{request} {text}: {problem}");
    problem["detail"].as_str().unwrap().to_owned()
}

#[test]
fn each_mistake_is_refused_with_its_likely_meaning() {
    let mut app = start();
    post(&mut app, "room:1", "stored");
    let tokens = "POST /channels/room:1/tokens";
    for (request, text, subject, advice) in [
        ("POST /channels", r#"{"pattern":"pub-sub","histroy":true}"#, "\"histroy\"", "Did you mean \"history\"?"),
        ("POST /channels", "pattern=echo&Client_Limt=3", "\"Client_Limt\"", "Did you mean \"clientLimit\"?"),
        ("POST /channels", r#"{"pattern":"echo","ttl":"1h"}"#, "\"ttl\"", "Did you mean \"timeout\"?"),
        ("POST /channels", r#"{"pattern":"echo","presence":true}"#, "\"presence\"", "PUT /channels/{name}"),
        ("POST /channels", r#"{"pattern":"pub-sub","history":{"max":5}}"#, "\"history.max\"", "\"size\"?"),
        ("POST /channels", r#"{"pattern":"pub-sub","history":{"ttl":300}}"#, "\"ttl\" of \"history\"", "\"300s\""),
        ("PUT /channels/room:2", r#"{"presense":true}"#, "\"presense\"", "Did you mean \"presence\"?"),
        ("GET /channels/create?pattern=pub-sub&histroy=1", "", "\"histroy\"", "Did you mean \"history\"?"),
        (tokens, r#"{"may":"send","expires":"1h"}"#, "\"expires\"", "Did you mean \"ttl\"?"),
        (tokens, r#"{"may":"send","ttl":3600}"#, "\"ttl\"", "\"3600s\""),
        ("POST /channels/room:1/tokens?ttl=1h", r#"{"may":"send"}"#, "\"ttl\"", "Send it in the body."),
        ("POST /revocations", r#"{"user":"eve","ban":600}"#, "\"ban\"", "\"600s\""),
        ("GET /channels/room:1/messages?since=30", "", "\"since\"", "\"30s\""),
        ("GET /channels/room:1/messages?cursor=x", "", "\"cursor\"", "Did you mean \"since\"?"),
        ("POST /channels/room:1/messages?delay=10m", "a", "\"delay\"", "only to work queues."),
        ("POST /channels/room:3/messages?group=a", "a", "\"group\"", "only to work queues."),
        ("POST /channels/live:absent/messages?replace=true", "a", "\"replace\"", "only to work queues."),
        ("POST /channels/echo:1/messages?delay=1m", "a", "\"delay\"", "only to work queues."),
        ("POST /channels/room:1/messages?dealy=1m", "a", "\"dealy\"", "Did you mean \"delay\"?"),
        (
            "POST /channels",
            r#"{"pattern":"pub-sub","history":true,"timeout":600}"#,
            "\"timeout\"",
            "\"600s\" or \"600ms\"",
        ),
        ("PUT /channels/room:2", r#"{"timeout":600}"#, "\"timeout\"", "\"600s\""),
        ("PATCH /channels/room:1", r#"{"timeout":600}"#, "\"timeout\"", "\"600s\""),
        ("PATCH /channels/room:1", r#"{"timeout":"1M"}"#, "\"timeout\"", "\"M\" is ambiguous"),
        ("POST /revocations?ban=1h", r#"{"user":"eve"}"#, "\"ban\"", "Send it in the body."),
        ("POST /revocations", r#"{"user":["eve"]}"#, "\"user\"", "or an integer"),
        ("POST /rechecks", r#"{"user":42.0}"#, "\"user\"", "or an integer"),
        (
            "POST /messages",
            r#"{"messages":[{"channels":["room:1"],"data":"a","user":{}}]}"#,
            "\"user\"",
            "or an integer",
        ),
        ("POST /revocations", "user=eve+1@example.com", "\"user\"", "%2B"),
        ("DELETE /revocations?user=eve+1", "", "\"user\"", "%2B"),
        ("POST /revocations", "user=M%FCller", "\"user\"", "UTF-8"),
        ("GET /connections?usr=eve", "", "\"usr\"", "Did you mean \"user\"?"),
        (tokens, r#"{"may":"send","ttl_ms":5}"#, "\"ttl_ms\"", "Did you mean \"ttl\"?"),
        (tokens, r#"{"may":"send","expiresInSeconds":5}"#, "\"expiresInSeconds\"", "Did you mean \"ttl\"?"),
        ("POST /channels/room:1/messages?delayMs=5", "a", "\"delayMs\"", "Did you mean \"delay\"?"),
        ("GET /connections?user=eve+1", "", "\"user\"", "%2B"),
        ("GET /connect?channels=room:1&sinse=all", "", "\"sinse\"", "Did you mean \"since\"?"),
        ("GET /channels/room:1/connect?cursor=x", "", "\"cursor\"", "Did you mean \"since\"?"),
        ("GET /channels/room:1/events?sinse=all", "", "\"sinse\"", "Did you mean \"since\"?"),
        ("GET /channels/room:new/messages?offset=1", "", "\"offset\"", "Did you mean \"since\"?"),
        ("GET /events?channels=room:1&lastEventI=x", "", "\"lastEventI\"", "Did you mean \"lastEventId\"?"),
        ("GET /connect?delay=1h", "", "\"delay\"", "in each publish operation"),
        ("GET /refusals?reasn=x", "", "\"reasn\"", "Did you mean \"reason\"?"),
        (
            "POST /messages",
            r#"{"messages":[{"channels":["room:1"],"data":"a","event":"x"},{"channels":["room:1"],"data":"b","event":"y"}]}"#,
            "\"messages[].event\"",
            "Did you mean \"name\"?",
        ),
    ] {
        let detail = refusal(&mut app, request, "Content-Type: application/x-www-form-urlencoded\r\n", text);
        assert!(detail.contains(subject) && detail.contains(advice), "{request} {text}: {detail}");
    }
    assert_eq!(app.manage("GET", "/channels/room:1/messages", "").as_array().unwrap().len(), 1);
}

#[test]
fn a_program_may_add_parameters_of_its_own() {
    let mut app = start();
    let own = "evs_last_event_id=1&config=1&work=1&beta=1&full=1&form=1&relay=1&replay=1&reset=1&_=1";
    app.manage("POST", &format!("/channels/room:1/messages?{own}"), "a");
    app.manage("GET", &format!("/channels/room:1/messages?{own}"), "");
    let socket = app.socket(&format!("/channels/room:1/connect?{own}&key=1&order=1&poll=1"), API_TOKEN);
    assert_eq!(app.node.response(socket.conn).unwrap().status, 101);
}

#[test]
fn a_near_spelling_in_the_url_of_a_subscription_only_warns() {
    let mut app = start();
    post(&mut app, "room:1", "stored");
    let own = "seat=12&from=newsletter&channel=web&workers=2";
    let header = "WRS-Warning: The parameter \"from\" is unknown and was ignored. Did you mean \"since\"?\r\n";
    for target in ["/channels/room:1/events?", "/channels/room:1/stream?", "/events?channels=room:1&"] {
        let conn = app.send("GET", &format!("{target}{own}"), API_TOKEN, "", "");
        let text = app.node.text(conn);
        assert!(text.starts_with("HTTP/1.1 200 ") && text.contains(header), "{text}");
    }
    for target in ["/connect", "/channels/room:1/connect"] {
        let socket = app.socket(&format!("{target}?{own}"), API_TOKEN);
        let response = app.node.response(socket.conn).unwrap();
        assert!(response.status == 101 && response.field("WRS-Warning").is_some(), "{target}");
    }
}

#[test]
fn a_mistake_is_found_after_any_number_of_unknown_names() {
    let mut app = super::queues::start(&[]);
    let own: String = (0..500).map(|index| format!(r#""own{index}":1,"#)).collect();
    let entry = |fields: &str| format!(r#"{{"channels":["jobs:a"],"data":"x",{fields}}}"#);
    let entries = [vec![entry(r#""order":1"#); 99], vec![entry(r#""delayMs":5"#)]].concat().join(",");
    for (request, text, subject) in [
        ("POST /messages", format!(r#"{{"messages":[{entries}]}}"#), "delayMs"),
        ("POST /messages", format!(r#"{{"messages":[{}]}}"#, entry(&format!(r#"{own}"dealy":"1h""#))), "dealy"),
        ("POST /channels", format!(r#"{{{own}"histroy":true}}"#), "histroy"),
    ] {
        assert!(refusal(&mut app, request, "", &text).contains(subject), "{subject}");
    }
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    for rest in [r#""dealy":"1h","op":"publish""#, r#""cursor":"x","op":"subscribe""#] {
        app.node.write_text(socket.conn, &format!(r#"{{"channel":"jobs:a","data":"x",{own}{rest}}}"#));
        let frames = app.frames(&mut socket);
        assert!(matches!(&frames[..], [error] if error["code"] == "malformed"), "{rest}: {frames:?}");
    }
}

#[test]
fn an_unclear_due_time_is_refused_at_every_entrance() {
    let mut app = super::queues::start(&[]);
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    let past = "2020-01-01T00:00:00Z";
    for (name, value, cause) in [
        ("at", past, None),
        ("at", "", Some("RFC 3339")),
        ("at", "1970-01-21T20:00:00Z", Some("year 2000")),
        ("at", "2020-01-01T09:00:00-02:00[!Asia/Tokyo]", Some("its time zone")),
        ("run_after", past, Some("Did you mean \"at\"?")),
        ("scheduled_at", past, Some("Did you mean \"at\"?")),
        ("delay", "1.5d", Some("whole days")),
        ("delay", "0.12345678901s", Some("nine decimals")),
    ] {
        let batch = |entry: Value| json!({"messages": [entry]}).to_string();
        let replies = [
            (format!("/channels/jobs:a/messages?{name}={value}"), "x".to_owned()),
            (format!("/messages?{name}={value}"), batch(json!({"channels": ["jobs:a"], "data": "x"}))),
            ("/messages".to_owned(), batch(json!({"channels": ["jobs:a"], "data": "x", name: value}))),
        ]
        .map(|(target, text)| body(&app.request("POST", &target, API_TOKEN, "", &text))["detail"].take());
        let frame = json!({"op": "publish", "id": 1, "channel": "jobs:a", "data": "x", name: value});
        let error = app.call(&mut socket, &frame).into_iter().find(|frame| frame["event"] == "error");
        for detail in replies.into_iter().chain([error.map_or(Value::Null, |mut error| error["message"].take())]) {
            let is_right =
                cause.map_or(detail.is_null(), |cause| detail.as_str().is_some_and(|text| text.contains(cause)));
            assert!(is_right, "{name}={value}: {detail}");
        }
    }
}

#[test]
fn only_a_query_or_a_form_can_lose_a_plus_sign() {
    let mut app = super::queues::start(&[]);
    let added = app.manage("POST", "/channels/jobs:a/messages?at=2020-01-01T01:00:00+01:00&group=a%2Bb", "x");
    assert_eq!((&added["at"], &added["group"]), (&json!(1_577_836_800_000_u64), &json!("a+b")));
    let batch = r#"{"messages":[{"channels":["jobs:a"],"data":"x","at":"2020-01-01 01:00:00 01:00"}]}"#;
    assert!(refusal(&mut app, "POST /messages", "", batch).contains("RFC 3339"));
    for (request, text) in [
        ("POST /channels/jobs:a/messages?group=a+b", "x"),
        ("GET /channels/jobs:a/tasks?group=a+b", ""),
        ("POST /channels/jobs:a/tasks/all/cancel", "state=ready&group=a+b"),
    ] {
        assert!(refusal(&mut app, request, "", text).contains("%2B"), "{request}");
    }

    let mut app = start();
    post(&mut app, "room:1", "stored");
    assert_eq!(app.manage("GET", "/channels/room:1/messages?since=2020-01-01T01:00:00+01:00", "")[0]["data"], "stored");
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    let frames =
        app.call(&mut socket, &json!({"op": "subscribe", "channel": "room:1", "since": "2020-01-01T01:00:00 01:00"}));
    assert_eq!(frames[0]["code"], "malformed", "{frames:?}");
}

#[test]
fn a_duration_without_its_name_or_value_is_refused() {
    let mut app = super::queues::start(&[]);
    app.manage("POST", "/channels/jobs:a/messages", "x");
    let lease = app.manage("POST", "/channels/jobs:a/leases", "")[0]["lease"].as_str().unwrap().to_owned();
    for (path, text) in [
        ("pause", "30s"),
        ("pause", "30"),
        ("pause", "for 30 seconds"),
        ("pause?for=", ""),
        ("pause", "for="),
        ("pause", r#"{"for":""}"#),
        ("pause", "2030-01-01T00:00:00Z"),
        (&format!("leases/{lease}/nack"), r#"{"at":""}"#),
        (&format!("leases/{lease}/release?run_after=2020-01-01T00:00:00Z"), ""),
        ("pause", "\"PT10M\""),
    ] {
        refusal(&mut app, &format!("POST /channels/jobs:a/{path}"), "", text);
    }
    assert_ne!(app.manage("GET", "/channels/jobs:a", "")["paused"], true);
    let nack = format!("POST /channels/jobs:a/leases/{lease}/nack");
    assert!(warnings(&mut app, &nack, "500")[0].contains("The body was ignored"));
}

#[test]
fn a_batch_may_have_its_own_fields_up_to_a_limit() {
    let mut app = super::queues::start(&[]);
    let batch = |names: &dyn Fn(usize) -> [String; 3]| {
        let entry =
            |[one, two, three]: [String; 3]| json!({"channels": ["jobs:a"], "data": "x", one: 1, two: 1, three: 1});
        json!({"messages": Vec::from_iter((0..700).map(names).map(entry))}).to_string()
    };
    let same = warnings(&mut app, "POST /messages", &batch(&|_| ["due", "countdown", "own"].map(String::from)));
    assert!(same.len() == 3 && same.concat().contains("Did you mean \"at\"?"), "{same:?}");
    let different = batch(&|index| ["x", "y", "z"].map(|start| format!("{start}{index}")));
    assert!(refusal(&mut app, "POST /messages", "", &different).contains("more than 2000 different unknown fields"));
}

#[test]
fn a_client_can_send_back_what_it_has_read() {
    let mut app = super::queues::start(&[]);
    for (name, settings) in
        [("room:1", r#"{"history":{"ttl":"1h"}}"#), ("jobs:a", r#"{"timeout":"1d","queue":{"keep":"1h"}}"#)]
    {
        let path = format!("/channels/{name}");
        app.manage("PUT", &path, settings);
        let shown = app.manage("GET", &path, "");
        for method in ["PUT", "PATCH"] {
            assert_eq!(app.manage(method, &path, &shown.to_string())["timeout"], shown["timeout"]);
        }
    }
}

#[test]
fn a_refused_name_or_group_is_listed_with_its_cause() {
    let mut app = super::queues::start(&[]);
    for (target, cause) in [("room:a!b/messages", "name contains"), ("jobs:a/messages?group=a!b", "group contains")] {
        refusal(&mut app, &format!("POST /channels/{target}"), "", "x");
        let listed = app.manage("GET", "/refusals", "").to_string();
        assert!(listed.contains(cause) && !listed.contains("a!b"), "{listed}");
    }
}

#[test]
fn what_is_harmless_gets_a_warning() {
    let mut app = start();
    post(&mut app, "room:1", "stored");
    for (request, text, subject, advice) in [
        ("POST /channels", r#"{"pattern":"echo","colour":1}"#, "\"colour\"", "The known fields are pattern, "),
        ("PUT /log-level", r#"{"level":"info","node":"1"}"#, "\"node\"", "The known fields are level."),
        ("GET /channels/room:1/messages?limt=1", "", "\"limt\"", "Did you mean \"limit\"?"),
        ("GET /channels/room:1/messages?from=newsletter", "", "\"from\"", "Did you mean \"since\"?"),
        ("GET /channels/room:1?mai=true", "", "\"mai\"", "Did you mean \"may\"?"),
        ("GET /connections?limit=5000", "", "\"limit\"", "maximum, 1000."),
        ("GET /channels/room:1/messages?wait=5m", "", "\"wait\"", "maximum, 60s."),
        ("GET /channels/room:1/messages?limit=5000", "", "\"limit\"", "maximum, 1000."),
        ("GET /channels/room:1/messages?limit=0", "", "\"limit\"", "minimum, 1."),
    ] {
        let found = warnings(&mut app, request, text);
        assert!(
            found.len() == 1 && found[0].contains(subject) && found[0].contains(advice),
            "{request} {text}: {found:?}"
        );
    }
}

#[test]
fn a_correct_request_has_no_warnings() {
    let mut app = start();
    post(&mut app, "room:1", "stored");
    let full = json!({"pattern": "pub-sub", "client_limit": 30, "TIMEOUT": "1 min", "history": {"size": 5, "ttl": "30ms"}, "auth": API_TOKEN});
    for (request, text) in [
        ("POST /channels", &*full.to_string()),
        ("POST /channels", r#"{"pattern":"echo","timeout":-1}"#),
        ("POST /channels", r#"{"pattern":"echo","timeout":600,"persistent":null}"#),
        ("POST /revocations", "user=eve%2B1%20x&ban=PT1H"),
        ("POST /channels/room:1/messages?delay=0&group=&replace=false&_=17", "a"),
        ("PUT /channels/room:2", r#"{"presence":true}"#),
        ("POST /channels/room:1/tokens", r#"{"may":"send","ttl":"1h"}"#),
        ("POST /channels/room:1/messages", r#"{"histroy":true,"timeout":5}"#),
        ("GET /channels/room:1/messages?wait=60s&limit=1000&since=-5&_=17&t=1&utm_source=a", ""),
        ("GET /channels/room:1/messages?wait=500&since=all", ""),
    ] {
        assert_eq!(warnings(&mut app, request, text), [""; 0], "{request} {text}");
    }
}

#[test]
fn warnings_are_bounded_and_belong_to_one_response() {
    let mut app = start();
    let fields: String = (0..40).map(|index| format!(r#","{index}\r\n{}":0"#, "é".repeat(70))).collect();
    let found = warnings(&mut app, "POST /channels", &format!(r#"{{"pattern":"echo"{fields}}}"#));
    assert!(
        found.len() == 8 && found.iter().all(|warning| warning.len() < 400 && !warning.contains('\n')),
        "{found:?}"
    );

    let conn = app.send("POST", "/channels", API_TOKEN, "", r#"{"patern":"echo"}"#);
    app.node.write(conn, b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n");
    let text = app.node.text(conn);
    assert!(text.starts_with("HTTP/1.1 400 ") && text.contains("HTTP/1.1 200 ") && !text.contains("warning"), "{text}");
}

#[test]
fn a_shared_page_is_the_same_with_and_without_a_warning() {
    let mut app = start();
    post(&mut app, "room:1", &"x".repeat(40_000));
    let mut get =
        |query: &str| app.request("GET", &format!("/channels/room:1/messages{query}"), API_TOKEN, "", "").body;
    let (before, warned, after) = (get(""), get("?wait=5m"), get(""));
    let end = br#","warnings":["The parameter \"wait\" was reduced to its maximum, 60s."]}"#;
    assert!(before == after && warned == [&before[..before.len() - 1], end].concat());
    let head = app.send("HEAD", "/channels/room:1/messages?wait=5m", API_TOKEN, "", "");
    let head = app.node.text(head);
    assert!(head.ends_with("\r\n\r\n") && head.contains(&format!("Content-Length: {}\r\n", warned.len())), "{head}");
}

#[test]
fn streams_and_replies_carry_warnings_in_a_header() {
    let mut app = start();
    post(&mut app, "room:1", "stored");
    for target in ["/channels/room:1/events?", "/channels/room:1/stream?", "/events?channels=room:1&"] {
        let conn = app.send("GET", &format!("{target}retry=5"), API_TOKEN, "", "");
        let header = "WRS-Warning: The parameter \"retry\" was raised to its minimum, 100ms.\r\n";
        assert!(app.node.text(conn).contains(header), "{}", app.node.text(conn));
        let conn = app.send("GET", &format!("{target}since=all&heartbeat=5s&retry=500"), API_TOKEN, "", "");
        assert!(!app.node.text(conn).contains("WRS-Warning"), "{}", app.node.text(conn));
    }
    for target in ["/channels?serch=room", "/channels?serch=room&sort=name"] {
        let response = app.request("GET", target, API_TOKEN, "", "");
        assert!(response.field("WRS-Warning").is_some_and(|warning| warning.contains("\"search\"")), "{target}");
    }
    let mut worker = app.socket("/channels/rpc:1/connect", API_TOKEN);
    let conn = app.send("POST", "/channels/rpc:1/requests?wait=5m", API_TOKEN, "", "1");
    let origin = app.frames(&mut worker)[0]["origin"].take();
    app.node.write_text(worker.conn, &json!({"message": "mine", "type": "reply", "origin": origin}).to_string());
    let reply = body(&app.node.response(conn).unwrap());
    assert_eq!((&reply["message"], reply.get("warnings")), (&json!("mine"), None));
    assert!(app.node.text(conn).contains("WRS-Warning: The parameter \"wait\" was reduced to its maximum, 60s.\r\n"));
}

#[test]
fn a_reader_of_the_whole_history_learns_how_many_messages_were_evicted() {
    let mut app = start();
    app.manage("PUT", "/channels/room:1", r#"{"history":{"size":3,"ttl":"10s"}}"#);
    let read = |app: &mut App, query: &str| -> Value {
        body(&app.request("GET", &format!("/channels/room:1/messages?{query}"), API_TOKEN, "", ""))
    };
    let large = "x".repeat(9_000);
    let first = post(&mut app, "room:1", &large)["cursor"].take();
    assert_eq!(read(&mut app, "since=all").get("evicted"), None);
    for _ in 0..9 {
        post(&mut app, "room:1", &large);
    }
    for (query, evicted) in [
        ("since=all", json!(7)),
        ("since=-3", Value::Null),
        ("limit=1", json!(7)),
        ("order=newest", json!(7)),
        ("order=newest&limit=1", Value::Null),
    ] {
        let page = read(&mut app, query);
        assert_eq!((&page["evicted"], &page["lost"]), (&evicted, &json!(0)), "{query}");
    }
    let resumed = read(&mut app, &format!("since={}", first.as_str().unwrap()));
    assert_eq!((resumed.get("evicted"), &resumed["lost"]), (None, &json!(6)));

    for target in
        ["/channels/room:1/events?", "/channels/room:1/stream?", "/events?channels=room:1&", "/stream?channels=room:1&"]
    {
        for (since, is_reported) in [("all", true), ("now", false)] {
            let conn = app.send("GET", &format!("{target}since={since}"), API_TOKEN, "", "");
            assert_eq!(received(&app, conn).contains(r#""lost":0,"evicted":7}"#), is_reported, "{target} {since}");
        }
    }
    let mut socket = app.socket("/connect?channels=room:1&since=all", API_TOKEN);
    assert_eq!(app.frames(&mut socket)[1]["evicted"], 7);

    app.wait(std::time::Duration::from_secs(11));
    assert_eq!(read(&mut app, "since=all&wait=1s")["evicted"], 10, "a long poll that times out");
    let waiting = app.send("GET", "/channels/room:1/messages?wait=5s", API_TOKEN, "", "");
    post(&mut app, "room:1", "new");
    let page = body(&app.node.response(waiting).unwrap());
    assert_eq!((&page["evicted"], &page["data"][0]["data"]), (&json!(10), &json!("new")));
}

#[test]
fn the_next_link_keeps_the_page_size() {
    let mut app = start();
    for _ in 0..5 {
        post(&mut app, "room:1", "a");
    }
    for (first, wanted) in [("limit=2", &[2, 2, 1, 0][..]), ("order=newest&limit=2", &[2, 2, 1])] {
        let mut next = Some(format!("messages?{first}"));
        for count in wanted {
            let response = app.request("GET", &format!("/channels/room:1/{}", next.unwrap()), API_TOKEN, "", "");
            assert_eq!(body(&response)["data"].as_array().unwrap().len(), *count, "{first}");
            next = response.field("Link").map(|link| link[1..link.find('>').unwrap()].to_owned());
            assert!(next.as_ref().is_none_or(|next| next.ends_with("&limit=2")), "{next:?}");
        }
    }
}

#[test]
fn a_404_names_its_cause() {
    let mut app = App::start(&namespaces(), &[]);
    for (request, cause) in [
        ("POST /channels/room:1/hooks", "WRS_HOOKS"),
        ("DELETE /channels/D679-05F5/hooks/0123456789abcdef", "WRS_HOOKS"),
        ("GET /channels/create", "WRS_BROWSER_ONLY"),
        ("GET /app/key", "WRS_PUSHER_APP"),
        ("GET /channels/room:1/nothing", "Endpoint not found"),
        ("GET /channels/D679-05F5/nothing", "Endpoint not found"),
    ] {
        let (method, target) = request.split_once(' ').unwrap();
        let problem = body(&app.request(method, target, API_TOKEN, "", ""));
        assert!(
            problem["status"] == 404 && problem["detail"].as_str().unwrap().contains(cause),
            "{request}: {problem}"
        );
    }
}

#[test]
fn an_operation_with_an_unknown_field_runs_and_gets_a_limited_number_of_warnings() {
    let mut app = start();
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    let frames = app.call(&mut socket, &json!({"op": "subscribe", "channel": "room:1", "colour": "red", "id": 1}));
    let warning = frames.iter().find(|frame| frame["event"] == "warning").unwrap();
    assert!(warning["message"].as_str().unwrap().starts_with(r#"The field "colour" is unknown and was ignored."#));
    assert!(frames.iter().any(|frame| frame["event"] == "open" && frame["id"] == 1), "{frames:?}");
    let frames: Vec<_> =
        (0..20).flat_map(|id| app.call(&mut socket, &json!({"op": "ping", "id": id, "x": 1}))).collect();
    assert_eq!(["ok", "warning"].map(|event| frames.iter().filter(|frame| frame["event"] == event).count()), [20, 7]);
}

#[test]
fn an_operation_with_a_recognized_mistake_is_refused() {
    let mut app = start();
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    for (op, channel, field, code) in [
        ("subscribe", "room:1", "sinse", "malformed"),
        ("subscribe", "room:1", "cursor", "malformed"),
        ("publish", "room:1", "idempotencyKey", "malformed"),
        ("publish", "room:1", "group", "needs-queue"),
        ("publish", "live:absent", "delay", "needs-queue"),
    ] {
        let frames = app.call(&mut socket, &json!({"op": op, "channel": channel, "data": "a", field: "1h", "id": 1}));
        assert!(matches!(&frames[..], [error] if error["code"] == code && error["id"] == 1), "{field}: {frames:?}");
    }
}

#[test]
fn misplaced_and_ambiguous_options_of_queues_are_refused() {
    let mut app = super::queues::start(&[]);
    assert!(warnings(&mut app, "POST /channels/jobs:a/pause", "")[0].contains("this pause has created it"));
    let (add, batch) = ("POST /channels/jobs:a/messages", r#"{"messages":[{"channels":["jobs:a"],"data":"x"}]}"#);
    for (request, header, text, advice) in [
        (&*format!("{add}?name=resize"), "", "x", "Send the header WRS-Name."),
        (&format!("{add}?user=ada"), "", "x", "Send the header WRS-User."),
        (&format!("{add}?key=1"), "", "x", "Send the header Idempotency-Key."),
        (add, "WRS-Group: 7", "x", "\"WRS-Group\" is not supported here. Set it as a query parameter."),
        (add, "wrs-delay: 1h", "x", "Set it as a query parameter."),
        (add, "WRS-Replace: true", "x", "Set it as a query parameter."),
        ("POST /channels/jobs:new/messages", "WRS-Group: 7", "x", "Set it as a query parameter."),
        ("POST /messages", "WRS-Group: 7", batch, "Set it as a field of each message."),
        ("POST /channels/jobs:a/leases", "", r#"{"nacks":["x"]}"#, "/leases/{lease}/nack."),
        ("PATCH /channels/jobs:a", "", r#"{"queue":{"rate":"1000/M"}}"#, "for minutes"),
        ("PUT /channels/jobs:b", "", r#"{"queue":{"rate":"1.000/h"}}"#, "without separators"),
    ] {
        let headers = if header.is_empty() { String::new() } else { format!("{header}\r\n") };
        let detail = refusal(&mut app, request, &headers, text);
        assert!(detail.contains(advice), "{request} {header}: {detail}");
    }
    assert_eq!(warnings(&mut app, "POST /channels/jobs:a/pause", ""), [""; 0]);
    let added = app.request(
        "POST",
        "/channels/jobs:a/messages?group=7&delay=1h&replace=true",
        API_TOKEN,
        "WRS-Name: resize\r\n",
        "x",
    );
    assert_eq!((added.status, body(&added).get("warnings")), (200, None));
}
