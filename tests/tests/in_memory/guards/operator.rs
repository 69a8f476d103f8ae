//! `GET /connections` and `DELETE /connections/{client}` on every transport that has clients.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::START;

use super::transport::Transport::{self, *};
use super::world::{API_TOKEN, World};

fn rows(world: &mut World, target: &str) -> Vec<Value> {
    // A shard scans once per iteration of its event loop.
    world.wait(Duration::from_millis(100));
    let list: Value = serde_json::from_slice(&world.manage("GET", target, "").body).unwrap();
    assert_eq!(list["missing"], json!([]));
    list["data"].as_array().unwrap().clone()
}

#[test]
fn every_client_is_listed_and_can_be_disconnected() {
    let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
    // A request for a lease is not a client.
    for &transport in Transport::ALL.iter().filter(|transport| transport.receives() && **transport != Lease) {
        for (query, code, status) in [("", 1001, 503), ("?reconnect=false", 4403, 403)] {
            let mut world = World::new(transport, &["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=manage"]);
            let identity = world.identity();
            let client = world.connect(&identity);
            let channel =
                if transport.is_pusher() { "private-room".into() } else { world.channel.replace("/channels/", "") };
            let own = format!("/connections?address={}&channel={channel}", identity.from);
            let [row] = &rows(&mut world, &own)[..] else { panic!("{transport:?} is not listed once") };
            let name = match transport {
                Sse => "sse",
                Stream => "ndjson",
                HistoryPoll | QueuePoll => "poll",
                PusherSocket => "pusher",
                PusherStreaming | PusherPolling => "pusher-http",
                Lines => "lines",
                _ => row["transport"].as_str().filter(|name| ["websocket", "sse", "ndjson"].contains(name)).unwrap(),
            };
            assert_eq!((&row["transport"], &row["channels"]), (&json!(name), &json!([channel])), "{transport:?}");
            assert!((START..=world.node.seconds()).contains(&row["connected"].as_u64().unwrap()), "{row}");

            world.wait(Duration::from_millis(100));
            world.manage("DELETE", &format!("/connections/{}{query}", row["client"].as_str().unwrap()), "");
            assert!(
                rows(&mut world, "/connections").iter().all(|other| other["client"] != row["client"]),
                "{transport:?}"
            );
            let is_notified = match transport {
                Lines => world.node.has_ended(world.conn(client)),
                HistoryPoll | QueuePoll => world.codes(client).contains(&status),
                _ => world.codes(client).contains(&code),
            };
            assert!(is_notified, "{transport:?}: {}", world.received(client));
            let [closed] = &rows(&mut world, "/refusals?reason=disconnected")[..] else { panic!("{transport:?}") };
            let found = [&closed["client"], &closed["channel"], &closed["closeCode"], &closed["times"]];
            assert_eq!(found, [&row["client"], &json!(channel), &json!(code), &json!(1)], "{transport:?}");
        }
    }
}
