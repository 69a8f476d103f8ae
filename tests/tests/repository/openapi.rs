//! Checks that the OpenAPI document lists the errors of each route, and avoids valid constructs that client generators, such
//! as oapi-codegen, refuse.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::unstable::web::Page;
use wrs_tests::kit::client::{Response, UPGRADE};
use wrs_tests::kit::jwt;
use wrs_tests::kit::node::{Node, START};

use crate::manual::served;

pub(super) fn document() -> String {
    served(Page::OpenApi)
}

fn components() -> Value {
    serde_json::from_str::<Value>(&served(Page::OpenApi)).unwrap()["components"].take()
}

#[test]
fn a_reference_names_a_whole_component() {
    let document = served(Page::OpenApi);
    let references = document.split("\"#/components/").skip(1).map(|rest| rest.split('"').next().unwrap());
    let deep: Vec<&str> = references.filter(|reference| reference.matches('/').count() > 1).collect();
    assert!(deep.is_empty(), "{deep:?}");
}

/// These fields are written twice, because a reference cannot point into `NewChannel`.
#[test]
fn a_named_channel_has_the_settings_of_any_new_channel() {
    let schemas = &components()["schemas"];
    let fields = schemas["NewChannel"]["properties"].as_object().unwrap();
    for (name, field) in fields.iter().filter(|(name, _)| *name != "auth") {
        assert_eq!(&schemas["NamedChannel"]["properties"][name], field, "{name}");
    }
}

/// Generators turn the components of all sections into types of one package.
#[test]
fn no_two_components_share_a_name() {
    let (components, mut names) = (components(), BTreeSet::new());
    for section in components.as_object().unwrap().values() {
        for name in section.as_object().unwrap().keys() {
            assert!(names.insert(name), "{name}");
        }
    }
}

#[test]
fn every_error_has_its_own_example_and_links_that_the_manual_has() {
    let (document, manual) = (served(Page::OpenApi), served(Page::Readme));
    for link in document.split("](readme#").skip(1).map(|rest| rest.split(')').next().unwrap()) {
        assert!(manual.contains(&format!(" id=\"{link}\"")), "{link}");
    }
    for (method, path, operation) in operations() {
        for (status, response) in operation["responses"].as_object().unwrap() {
            if status.starts_with(['4', '5']) {
                let example = &response["content"]["application/problem+json"]["example"];
                assert_eq!(example["status"].to_string(), *status, "{method} {path}");
            }
        }
    }
}

fn operations() -> Vec<(String, String, Value)> {
    let document: Value = serde_json::from_str(&served(Page::OpenApi)).unwrap();
    let mut operations = Vec::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let listed = item.as_object().unwrap().iter().filter(|(_, operation)| operation.get("responses").is_some());
        operations.extend(listed.map(|(method, operation)| (method.to_uppercase(), path.clone(), operation.clone())));
    }
    operations
}

pub(super) const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SECRET: &str = "a secret of at least thirty-two bytes";
const CHANNELS: [(&str, &str); 5] = [
    ("room:plain", r#"{"pattern":"pub-sub","clientLimit":0}"#),
    ("room:stream", r#"{"pattern":"pub-sub","history":true,"closable":true,"presence":true}"#),
    ("room:echo", r#"{"pattern":"echo"}"#),
    ("room:rpc", r#"{"pattern":"fan-in-out"}"#),
    ("room:queue", r#"{"pattern":"work-queue","queue":{"size":1}}"#),
];

/// A node with [`CHANNELS`] and low limits.
pub(super) fn start_node() -> Node {
    let allow = json!([{"channels": "room:*", "may": ["receive", "send"], "if": {"sub": "ada"}}]);
    let mut node = Node::start(&[
        &format!("WRS_AUTH_TOKEN={API_TOKEN}"),
        &format!("WRS_JWT_SECRET={SECRET}"),
        &format!("WRS_NAMESPACES={}", json!({"room": {"allow": allow, "maxMessageRate": 1, "maxMessageSize": 100}})),
        "WRS_AUTH_RESOURCES=manage",
        "WRS_DATA_DIR=data",
        "WRS_HOOKS=true",
        "WRS_BROWSER_ONLY=true",
        "WRS_MAX_MESSAGE_SIZE=1KiB",
        "WRS_MAX_BODY_SIZE=1KiB",
        "WRS_ALLOWED_ORIGINS=https://app.example",
        "WRS_CORS_ORIGINS=https://app.example",
    ]);
    for (name, settings) in CHANNELS {
        let created = send(&mut node, &format!("PUT /channels/{name}"), &bearer(API_TOKEN), settings);
        assert_eq!(created.unwrap().status, 201, "{name}");
    }
    node
}

pub(super) fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// Returns `None` if the request still waits after a second, as a stream does.
pub(super) fn send(node: &mut Node, request: &str, headers: &str, body: &str) -> Option<Response> {
    let conn = node.open([192, 0, 2, 1].into(), false);
    let length = body.len();
    node.write(
        conn,
        format!("{request} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n{headers}\r\n{body}").as_bytes(),
    );
    for _ in 0..10 {
        if node.response(conn).is_none() {
            node.advance(Duration::from_millis(100));
        }
    }
    let response = node.response(conn);
    node.disconnect(conn);
    node.take_received(conn);
    response
}

/// Query, headers and body of requests with each kind of credential, and with the usual mistakes.
fn attempts(has_body: bool) -> Vec<(&'static str, String, String)> {
    let user = |sub, exp| bearer(&jwt::sign(SECRET, &json!({"sub": sub, "iat": START - 600, "exp": exp})));
    let (operator, ada) = (bearer(API_TOKEN), user("ada", START + 3_600));
    let callers = [String::new(), bearer("wrong"), user("ada", START - 500), user("eve", START + 3_600), ada.clone()];
    let mut attempts: Vec<_> = callers.into_iter().map(|headers| ("", headers, String::new())).collect();
    for header in [UPGRADE, "Origin: https://other.example\r\n", "Content-Type: image/png\r\n", ""] {
        attempts.push(("?wait=100ms", format!("{operator}{header}"), if has_body { "{}" } else { "" }.to_owned()));
    }
    attempts.push(("?since=x&limit=x&wait=x&may=x&pull=x", operator.clone(), String::new()));
    attempts.push(("?channels=room:plain,room:stream&since=all", ada.clone(), String::new()));
    if has_body {
        attempts.push(("", format!("{ada}WRS-User: bob\r\n"), "{}".to_owned()));
        attempts.extend([1, 1, 1, 1, 200].map(|size| ("", ada.clone(), "x".repeat(size))));
        attempts.extend(["{".to_owned(), "x".repeat(20_000)].map(|body| ("", operator.clone(), body)));
    }
    attempts
}

#[test]
fn every_status_and_code_that_a_route_returns_is_listed() {
    let (mut missing, mut seen) = (BTreeSet::new(), BTreeSet::new());
    for (method, path, operation) in operations() {
        let mut node = start_node();
        let names = CHANNELS.map(|(name, _)| name).into_iter().chain(["room:absent", "nonsense", "0000-0000"]);
        let count = if path.starts_with("/channels/{id}") { usize::MAX } else { 1 };
        // The last round finds the node stopping.
        for (name, drains) in names.take(count).map(|name| (name, false)).chain([("room:stream", true)]) {
            if drains {
                node.drain();
            }
            let example = |segment| match segment {
                "{id}" => name,
                "{client}" => API_TOKEN,
                // An invalid address, so that the node does not dial.
                "{peer}" => "-",
                other if other.starts_with('{') => "0123456789abcdef",
                other => other,
            };
            let target = path.split('/').map(example).collect::<Vec<_>>().join("/");
            for (query, headers, body) in attempts(!["GET", "DELETE"].contains(&method.as_str())) {
                let Some(response) = send(&mut node, &format!("{method} {target}{query}"), &headers, &body) else {
                    continue;
                };
                let (status, listed) = (response.status, &operation["responses"][response.status.to_string()]);
                let problem =
                    serde_json::from_slice::<Value>(&response.body).ok().filter(|_| status >= 400).unwrap_or_default();
                let code = problem["code"].as_str().map(|code| format!("`{code}`")).unwrap_or_default();
                let mut headers = listed["headers"].as_object().into_iter().flatten();
                let has_headers =
                    headers.all(|(name, header)| header["required"] != true || response.field(name).is_some());
                let has_code = listed["description"].as_str().unwrap_or_default().contains(&code);
                // `default` stands for 405, which says that the path belongs to another operation.
                if status != 405 && (listed.is_null() || !has_code || !has_headers) {
                    missing.insert(format!("{method} {path}: {status} {code} {}", problem["detail"]));
                }
                seen.insert(status);
            }
        }
    }
    assert!(missing.is_empty(), "add these to openapi.json: {missing:#?}");
    assert!(seen.is_superset(&[400, 401, 403, 404, 409, 413, 415, 426, 429, 503].into()), "{seen:?}");
}
