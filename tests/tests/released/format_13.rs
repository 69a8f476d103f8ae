//! Data format 13, whose log can convert a channel to a durable one.

use serde_json::{Value, json};
use wrs_tests::real::{Kind, Runtime, Scratch, Server, until};

use crate::{folder_opens, released, text};

pub(crate) const FOLDER: &str = "format-13";

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SETTINGS: [&str; 3] =
    ["WRS_AUTH=true", "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef", "WRS_AUTH_RESOURCES=DELETE:/reset"];

fn post(server: &Server, route: &str, body: &str) -> Value {
    let authorization = format!("Bearer {API_TOKEN}");
    let response =
        server.send("POST", &format!("/channels/room:1/{route}"), &[("Authorization", &authorization)], body);
    assert!(response.status < 300, "{route}: {}", response.text());
    response.json()
}

#[test]
fn the_recorded_directory_opens() {
    assert_eq!(folder_opens(Kind::Smol, &released().join(FOLDER), &SETTINGS, holds), 1);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_conversion_by_the_current_build_opens() {
    let scratch = Scratch::new();
    let recorded = std::env::var("WRS_WRITE_RELEASED").ok().map(|name| released().join(name));
    let folder = recorded.unwrap_or_else(|| scratch.path().to_owned());
    let directory = folder.join("data").join("log");
    std::fs::create_dir_all(&directory).unwrap();
    let start = |is_durable: bool| {
        let namespaces = json!({"room": {"pattern": "pub-sub", "history": {"ttl": -1}, "durable": is_durable}});
        let own = [format!("WRS_DATA_DIR={}", directory.display()), format!("WRS_NAMESPACES={namespaces}")];
        let server = Runtime { kind: Kind::Smol, shards: 2 }
            .start(&[&SETTINGS[..2], &["WRS_AUTH_RESOURCES=manage", &own[0], &own[1]]].concat());
        until("the node is ready", || (server.get("/readyz").status == 200).then_some(()));
        server
    };
    let server = start(false);
    post(&server, "messages", "in memory");
    let token = post(&server, "tokens", r#"{"may":["receive"]}"#)["token"].take();
    drop(server);
    let cursor = post(&start(true), "messages", "on disk")["data"]["cursor"].take();
    for reserve in ["reserve", "partition-0/reserve"] {
        let _ = std::fs::remove_file(directory.join(reserve));
    }
    let stores = json!({"log": {"nodes": ["log"], "channels": [{"token": token, "cursor": cursor}]}});
    std::fs::write(folder.join("channels.json"), format!("{stores:#}\n")).unwrap();
    assert_eq!(folder_opens(Kind::Smol, &folder, &SETTINGS, holds), 1);
}

/// The server has no namespace, so only its log can have converted the channel.
fn holds(server: &Server, wanted: &Value) {
    let page = server.get(&format!("/channels/room:1/messages?since=all&token={}", text(&wanted["token"]))).json();
    assert_eq!((&page["data"][0]["data"], &page["cursor"]), (&json!("on disk"), &wanted["cursor"]), "{page}");
}
