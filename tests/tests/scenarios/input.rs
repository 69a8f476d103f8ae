//! Common variations in user input. Each either works, or is refused with one line that names the input and the valid form.

use wrs_tests::real::{Certificate, Received, Server, exit_of, scenario, upgrade_request};

#[test]
fn a_channel_is_created_from_every_body_encoding() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let (json, text) = ("application/json", "text/plain;charset=UTF-8");
        let form = "application/x-www-form-urlencoded";
        for (content_type, body) in [
            (json, "\u{feff}{\"pattern\":\"pub-sub\",\"clientLimit\":3,\"timeout\":3600000}\r\n"),
            (json, r#"{"Pattern":"PUB_SUB","clientlimit":3.0,"timeout":3600000.0}"#),
            (json, r#"{"pattern":"pubsub","client_limit":"3","timeout":"1h"}"#),
            (text, r#"{"pattern":"pub-sub","clientLimit":3,"timeout":"60m"}"#),
            (form, r#"{"pattern":"pub-sub","clientLimit":3,"timeout":"3600s"}"#),
            (form, "pattern=pub-sub&clientLimit=3&timeout=1h"),
        ] {
            let response = server.send("POST", "/channels", &[("Content-Type", content_type)], body);
            assert_eq!(response.status, 201, "{body}: {}", response.text());
            let data = &response.json()["data"];
            let made = (&data["pattern"], &data["clientLimit"], &data["timeout"]);
            assert_eq!(made, (&"pub-sub".into(), &3.into(), &3_600_000.into()), "{body}");
        }
        let detail = server.post("/channels", r#"{"pattern":"publish"}"#).problem(400);
        for part in ["\"publish\"", "\"echo\"", "\"pub-sub\"", "\"push-pull\"", "\"req-repl\"", "\"fan-in-out\""] {
            assert!(detail.contains(part), "{detail}");
        }
        assert!(server.post("/channels", "{pattern:echo}").problem(400).contains("quotes"));
    });
}

#[test]
fn pull_false_in_any_spelling_gets_no_work() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut worker = server.join(&channel);
        let mut others: Vec<_> = ["false", "False", "no", "OFF", "0"]
            .iter()
            .map(|no| server.join_as(&channel, &format!("&pull={no}")))
            .collect();
        for task in 0..10 {
            others[0].send(&format!("task {task}"));
            assert_eq!(worker.text(), format!("task {task}"), "the worker gets all messages");
        }
        let refused = server.ask(&channel.path("&pull=never"), &[]).problem(400);
        assert!(refused.contains("\"pull\" is \"never\""), "{refused}");
        let channel = server.channel("pub-sub");
        let mut quiet = server.join_as(&channel, "&Echo=False");
        quiet.send("not to me");
        server.join(&channel).send("to all");
        assert_eq!(quiet.recv(), Received::Text("to all".into()));
    });
}

#[test]
fn ids_are_case_insensitive_and_case_bypasses_no_rule() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_ID_LENGTH=4"]);
        let channel = server.channel("echo");
        for spelt in
            [channel.id.to_lowercase(), channel.id.replace('-', ""), channel.id.to_lowercase().replace('-', "_")]
        {
            assert_eq!(server.get(&format!("/channels/{spelt}")).json()["data"]["id"], channel.id, "{spelt}");
            let path = format!("/channels/{spelt}/connect?token={}", channel.token);
            assert_eq!(server.ask(&path, &[]).status, 101, "{spelt}");
        }
        let rules = ["WRS_AUTH=on", "WRS_AUTH_TOKEN=x", "WRS_AUTH_RESOURCES=GET:/channels/[A-F0-9]{4}-[A-F0-9]{4}$"];
        let server = runtime.start(&rules);
        for spelt in ["ABCD-0123", "abcd-0123", "abcd0123", "ABCD_0123"] {
            server.get(&format!("/channels/{spelt}")).problem(401);
        }
    });
}

#[test]
fn a_token_matches_however_its_plus_was_encoded() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_AUTH=true", "WRS_AUTH_TOKEN=a+b/c+"]);
        for spelt in ["a+b/c+", "a%2Bb%2Fc%2B", "a%20b/c%20"] {
            assert_eq!(server.get(&format!("/channels?auth={spelt}")).status, 200, "{spelt}");
        }
        assert_eq!(server.get("/channels?auth=a-b/c-").problem(401), "The API token is invalid.");
        assert_eq!(
            server.get("/channels").problem(401),
            "This endpoint requires the API token. Pass it as \"Authorization: Bearer TOKEN\" or as ?auth=TOKEN."
        );
        let open = runtime.start(&[]);
        let channel = open.channel("echo");
        let path = format!("{}/connect", channel.resource());
        assert!(open.ask(&format!("{path}?token=x"), &[]).problem(401).contains("not valid"));
        assert!(open.ask(&path, &[]).problem(401).contains("token is required"));
    });
}

#[test]
fn padding_around_a_value_from_an_env_file_is_ignored() {
    scenario(|runtime| {
        let scratch = Certificate::new();
        let data = scratch.directory().join("data");
        let setting = format!("WRS_DATA_DIR=\"{}\"\r", data.display());
        let server =
            runtime.start(&[&setting, "WRS_AUTH='true'\r", "WRS_AUTH_TOKEN=\"s3cret\"\n", "WRS_MAX_BODY_SIZE=1 KB"]);
        assert!(data.is_dir());
        assert_eq!(server.get("/metrics?auth=s3cret").status, 200);
        server.get("/metrics").problem(401);
        // An empty flag does not override the variable, so authentication stays on.
        let server = runtime.start(&["WRS_AUTH=true", "WRS_AUTH_TOKEN=s3cret", "--auth=", "--token", ""]);
        server.get("/channels").problem(401);
    });
}

#[cfg(unix)]
#[test]
fn a_setting_that_is_not_utf_8_is_refused_by_name() {
    scenario(|runtime| {
        for (before, name) in [
            (r"sh:export WRS_AUTH=$(printf 'true\377')", "WRS_AUTH is not UTF-8"),
            (r"sh:export WRS_DATA_DIR=$(printf '/tmp/d\344ta')", "WRS_DATA_DIR is not UTF-8"),
            (r#"sh:set -- "$(printf 'gr\374n')""#, "argument 1 is not UTF-8"),
            (r#"sh:set -- pub ID TOKEN "$(printf 'gr\374n')""#, "argument 4 is not UTF-8"),
            (r#"sh:set -- --data-dir "$(printf 'gr\374n')""#, "the value of --data-dir is not UTF-8"),
        ] {
            let (code, out, err) = exit_of(*runtime, &[before]);
            assert!(
                code == Some(2) && out.is_empty() && err.lines().count() == 1 && err.contains(name),
                "{code:?} {err}"
            );
        }
    });
}

#[test]
fn rules_may_have_commas_and_must_cover_something() {
    scenario(|runtime| {
        let token = ["WRS_AUTH=true", "WRS_AUTH_TOKEN=s3cret"];
        let with = |rules: &str| runtime.start(&[&token[..], &[&format!("WRS_AUTH_RESOURCES={rules}")]].concat());
        let server = with("DELETE:/channels,POST:/channels,*:/reset");
        server.delete("/reset").problem(401);
        server.post("/channels", r#"{"pattern":"echo"}"#).problem(401);
        assert_eq!(server.get("/channels").status, 200);

        let server = with("manage");
        let created = server.send("POST", "/channels?auth=s3cret", &[], r#"{"pattern":"echo"}"#).json();
        let (id, key) = (created["data"]["id"].as_str().unwrap(), created["token"].as_str().unwrap());
        for (method, path) in [
            ("POST", "/channels"),
            ("GET", "/channels"),
            ("DELETE", "/reset"),
            ("GET", "/cluster"),
            ("GET", "/metrics"),
        ] {
            server.send(method, path, &[], "").problem(401);
        }
        server.delete(&format!("/channels/{id}")).problem(401);
        for path in ["/", "/client", "/readme", "/openapi.json", "/readyz", &format!("/channels/{id}")] {
            assert_eq!(server.get(path).status, 200, "{path}");
        }
        assert_eq!(server.ask(&format!("/channels/{id}/connect?token={key}"), &[]).status, 101);

        let idle = exit_of(*runtime, &[&token[..], &["WRS_AUTH_RESOURCES=GET:/chanels"]].concat());
        assert!(
            idle.0 == Some(2) && idle.2.contains("WRS_AUTH_RESOURCES") && idle.2.contains("GET:/chanels"),
            "{idle:?}"
        );
    });
}

#[test]
fn a_setting_without_effect_is_a_warning() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let (cert, key) = (certificate.cert_setting(), certificate.key_setting());
        let server = runtime.start(&[&cert, &key, "WRS_SSL=false", "WRS_AUTH_RESOURCES=manage", "WRS_AUTH=false"]);
        for name in ["WRS_SSL_CERT_PATH is ignored", "WRS_AUTH_RESOURCES protects nothing"] {
            assert!(server.logged(name).contains("warn"), "{name}");
        }
    });
}

#[test]
fn the_nodes_own_pages_work_when_origins_are_listed() {
    scenario(|runtime| {
        let listed = ["WRS_ALLOWED_ORIGINS=https://a.example,file://", "WRS_CORS_ORIGINS=https://a.example"];
        let server = runtime.start(&listed);
        let own = format!("http://127.0.0.1:{}", server.port);
        let host = own.trim_start_matches("http://").to_owned();
        let create = |origin: &str| {
            let headers = [("Host", host.as_str()), ("Origin", origin)];
            server.send("POST", "/channels", &headers, r#"{"pattern":"echo"}"#)
        };
        assert_eq!((create(&own).status, create("https://b.example").status), (201, 403));
        let channel = server.channel("echo");
        let join = |origin: &str| server.ask(&channel.path(""), &[("Host", &host), ("Origin", origin)]).status;
        assert_eq!(
            [&own, "https://a.example", "file://", "null", "http://127.0.0.1:1"].map(join),
            [101, 101, 101, 403, 403]
        );
    });
}

#[test]
fn a_refusal_names_the_limit_or_the_cause() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_HEADER_SIZE=2K", "WRS_MAX_BODY_SIZE=100"]);
        let long = "x".repeat(3000);
        let line = server.get(&format!("/channels?x={long}")).problem(414);
        let head = server.send("GET", "/channels", &[("X", &long)], "").problem(431);
        let body = server.post("/channels", &long).problem(413);
        assert!([&line, &head].iter().all(|text| text.contains("2048 bytes (WRS_MAX_HEADER_SIZE)")), "{line} {head}");
        assert!(body.contains("100 bytes (WRS_MAX_BODY_SIZE)"), "{body}");
        let channel = server.channel("echo");
        let old = upgrade_request(&channel.path(""), &[]).replace("HTTP/1.1", "HTTP/1.0");
        assert!(server.raw(old).problem(426).contains("proxy_http_version 1.1"));
        assert!(server.raw(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc").problem(400).contains("received TLS"));
    });
}

#[test]
fn a_guide_reads_the_same_however_it_was_saved() {
    scenario(|runtime| {
        let scratch = Certificate::new();
        let path = scratch.directory().join("guide.md");
        let setting = format!("WRS_README_PATH={}", path.display());
        let shown = |bytes: &[u8]| -> Server {
            std::fs::write(&path, bytes).unwrap();
            runtime.start(&[&setting])
        };
        let utf16: Vec<u8> = "\u{feff}# The API\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [&b"\xEF\xBB\xBF# The API\r\n"[..], b"---\ntitle: x\n---\n# The API\n", &utf16] {
            let page = shown(bytes).get("/readme").text();
            assert!(page.contains("<h1 id=\"the-api\">The API</h1>") && !page.contains("title: x"), "{bytes:?}");
        }
        let server = shown("* [a](b) **c**\n".repeat(100_000).as_bytes());
        assert!(server.logged("WRS_README_PATH is larger than 1048576 bytes").contains("warn"));
        assert!(server.get("/readme").text().contains("* [a](b) **c**\n* [a]"));
        std::fs::write(&path, b"# Gr\xFC\xDFe\n").unwrap();
        let (code, _, err) = exit_of(*runtime, &[&setting]);
        assert!(
            code == Some(2) && err.contains("WRS_README_PATH=") && err.contains("not UTF-8 text (byte 5)"),
            "{err}"
        );
    });
}
