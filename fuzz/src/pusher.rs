//! Pusher's client protocol. Clients receive only events in JSON, and a client without signatures gets into no protected channel.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde_json::Value;
use serde_json::value::RawValue;
use wrs_core::boot::Boot;
use wrs_core::config::{Config, Options, PusherApp};
use wrs_core::id::ConnId;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::pusher::sign;
use wrs_tests::kit::client::{Piece, Stream};

use crate::node::{Node, text_frame, upgrade};

const CONN: ConnId = ConnId { index: 0, generation: 0 };
/// Each client has a shard of its own. The backend signs whatever the clients before this one ask for.
const STRANGER: usize = 2;

static BOOT: LazyLock<Boot> = LazyLock::new(|| {
    let config = Config { shards: 3, pusher: vec![PusherApp::parse("1:key:secret").unwrap()], ..Config::default() };
    Boot::new(Arc::new(config), [3; 32], 8080, None)
});

/// The fields of an event. Client events can have data that `Value` refuses, such as numbers out of its range.
type Event = BTreeMap<String, Box<RawValue>>;

/// The first byte selects the read size. In each following line, the first byte selects the client, and the rest is sent as a frame.
/// `$` stands for the signature that the line needs.
pub(crate) fn run(data: &[u8]) {
    let [read_size, input @ ..] = data else { return };
    for event in &exchange(input, 1 + usize::from(*read_size))[STRANGER] {
        let (name, channel) = (text(event, "event").unwrap(), text(event, "channel").unwrap_or_default());
        let is_protected = ["private-", "presence-", "#"].iter().any(|prefix| channel.starts_with(prefix));
        assert!(!is_protected || name == "pusher:subscription_error", "{event:?}");
        assert!(name != "pusher:signin_success" && !name.starts_with("client-"), "{event:?}");
    }
}

/// Returns the events that each client has received.
fn exchange(input: &[u8], step: usize) -> [Vec<Event>; 3] {
    let mut node = Node::with_boot(&BOOT, &Options::default());
    let sockets = [0, 1, STRANGER].map(|client| {
        node.open(client, CONN);
        node.receive(client, CONN, &upgrade("/app/key?protocol=7", ""));
        node.rest(4_096);
        let greeting = text(&events(&node, client)[0], "data").unwrap();
        text(&serde_json::from_str(&greeting).unwrap(), "socket_id").unwrap()
    });
    for line in input.split(|byte| *byte == b'\n').take(64) {
        let [client, line @ ..] = line else { continue };
        let here = usize::from(client % 3);
        // The stranger presents the signatures of the first client.
        let signed = signed(line, &sockets[here % STRANGER]);
        node.receive(here, CONN, &text_frame(signed.as_ref().map_or(line, String::as_bytes)));
        // Other steps overlap with the next.
        if client.is_ascii_digit() {
            node.rest(step);
        }
    }
    node.wait(Duration::from_millis(300), step);
    node.stop(step);
    [0, 1, STRANGER].map(|client| events(&node, client))
}

fn signed(line: &[u8], socket: &str) -> Option<String> {
    let message: Value = serde_json::from_slice(line).ok()?;
    let parts = match ["user_data", "channel", "channel_data"].map(|field| message["data"][field].as_str()) {
        [Some(user), ..] => format!("{socket}::user::{user}"),
        [_, channel, Some(member)] => format!("{socket}:{}:{member}", channel?),
        [_, channel, None] => format!("{socket}:{}", channel?),
    };
    Some(str::from_utf8(line).ok()?.replacen('$', &format!("key:{}", sign(&BOOT.config.pusher[0], &[&parts])), 1))
}

fn events(node: &Node, client: usize) -> Vec<Event> {
    let (mut stream, mut inflate, mut events) = (Stream::default(), Inflate::new(), Vec::new());
    stream.feed(&node.sent[&(client, CONN)]);
    while let Some(piece) = stream.next(&mut inflate).unwrap() {
        if let Piece::Frame(0x81, payload) = piece {
            let event: Event = serde_json::from_slice(&payload).unwrap();
            if text(&event, "event").unwrap().starts_with("pusher_internal:") {
                serde_json::from_str::<Event>(&text(&event, "data").unwrap()).expect("the data is an encoded object");
            }
            events.push(event);
        }
    }
    events
}

fn text(event: &Event, field: &str) -> Option<String> {
    serde_json::from_str(event.get(field)?.get()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_clients_of_the_seed_reach_each_other() {
        let received = format!("{:?}", exchange(&include_bytes!("../corpus/pusher/presence")[1..], 100)[0]);
        assert!(received.contains("member_added") && received.contains("client-typing"), "{received}");
    }
}
