//! The checks of recorded data that need a connection to `/connect`. Each does nothing unless its field was recorded.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;
use wrs_tests::real::{Channel, Ws, until};

use crate::data_0_2::items;
use crate::data_0_3::{Node, check_retry, now};
use crate::text;

/// The first byte of a WebSocket frame with a whole text message.
const TEXT_FRAME: u8 = 0x81;

/// Connects as a user who may publish and subscribe to `name`. Also returns that channel with the user's token.
fn connect(node: &Node, user: &str, name: &Value) -> (Ws, Channel) {
    let token = node.jwt(&json!(user), name, now());
    (node.server.connect(&format!("/connect?token={token}"), &[]), Channel { id: text(name), token })
}

/// Sends the operations in one write, so that the server takes them as one batch.
fn send_together(client: &mut Ws, operations: impl IntoIterator<Item = Value>) {
    let mut bytes = Vec::new();
    for operation in operations {
        frame(&mut bytes, TEXT_FRAME, operation.to_string().as_bytes(), [0; 4]);
    }
    client.write(&bytes);
}

fn events(client: &mut Ws) -> impl Iterator<Item = Value> {
    std::iter::repeat_with(|| client.json())
}

/// Retrying a stored key returns its original cursor: in one batch with the others, in reverse order, and over HTTP.
pub(crate) fn check_batch_keys(node: &Node, wanted: &Value) {
    let Some(keyed) = wanted.get("keyed").map(items) else { return };
    let (mut client, channel) = connect(node, "reader", &wanted["name"]);
    let cursors: BTreeMap<String, Value> =
        keyed.iter().map(|message| (text(&message["key"]), message["cursor"].clone())).collect();
    let mut publishes: Vec<Value> = keyed
        .iter()
        .map(|message| {
            let (key, data) = (&message["key"], &message["data"]);
            json!({"op": "publish", "id": key, "channel": channel.id, "key": key, "data": data, "pipeline": 1})
        })
        .collect();
    for _ in 0..2 {
        send_together(&mut client, publishes.clone());
        let responses =
            events(&mut client).filter(|event| cursors.contains_key(event["id"].as_str().unwrap_or_default()));
        let found: BTreeMap<_, _> =
            responses.take(keyed.len()).map(|event| (text(&event["id"]), event["cursor"].clone())).collect();
        assert_eq!(found, cursors);
        publishes.reverse();
    }
    check_retry(node.server, &channel, &json!({"retry": keyed[keyed.len() / 2]}));
}

/// Checks that the presence settings are as last configured, and that no member from before the restart is listed.
pub(crate) fn check_presence(node: &Node, wanted: &Value) {
    let Some(members) = wanted.get("members") else { return };
    let (mut client, channel) = connect(node, "newcomer", &wanted["name"]);
    let subscribe = json!({"op": "subscribe", "id": 1, "channel": channel.id});
    let set_state = json!({"op": "state", "id": 2, "channel": channel.id, "state": {"a": 1}});
    send_together(&mut client, [subscribe, set_state]);
    let response = events(&mut client).find(|event| event["id"] == 2).unwrap();
    assert_eq!(response["event"], if members["state"] == true { "ok" } else { "error" }, "{response}");
    let listed: &[&str] = if members["listed"] == true { &["newcomer"] } else { &[] };
    until(&format!("the members are {listed:?}"), || {
        let page = node.server.get(&channel.below("presence", "")).json();
        items(&page["data"]).iter().map(|member| text(&member["user"])).eq(listed.iter().copied()).then_some(())
    });
}

/// The snapshot of a wildcard has the latest message of each stored channel.
pub(crate) fn check_wildcard(node: &Node, store: &Value) {
    let Some(wildcard) = store.get("wildcard") else { return };
    let (mut client, pattern) = connect(node, "reader", &wildcard["pattern"]);
    send_together(&mut client, [json!({"op": "subscribe", "channel": pattern.id, "since": -1})]);
    let snapshot = events(&mut client).take_while(|event| event["event"] != "synced" && event["event"] != "error");
    let messages = snapshot.filter(|event| event.get("event").is_none());
    let latest: Value = messages.map(|message| (text(&message["channel"]), message["data"].clone())).collect();
    assert_eq!(latest, wildcard["latest"]);
}
