//! A load of presence state updates. Its size scales with `--percent`.

use std::collections::BTreeSet;
use std::io;
use std::net::TcpStream;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::app::{API_TOKEN, AUTH, jwt, send_all};
use crate::client::{Client, discard, frame};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};
use crate::storms::all_of;

const MEMBERS: usize = 1_000;
const UPDATES: usize = 100;
const INTERVAL: Duration = Duration::from_millis(100);
const NAMESPACES: &str = r#"{"room": {"pattern":"pub-sub", "presence":true, "presenceState":true,
    "allow":[{"channels":"room:*", "may":["receive", "send"]}]}}"#;

/// Reads until the last state of `count` users has arrived. Returns the number of state events, and when the last one came.
fn observe(mut observer: Client, count: usize) -> io::Result<(usize, Instant)> {
    let (mut finished, mut events) = (BTreeSet::new(), 0);
    while finished.len() < count {
        let event: Value = serde_json::from_str(&observer.message()?)?;
        events += usize::from(event.get("state").is_some());
        if event.pointer("/state/x") == Some(&json!(UPDATES)) {
            finished.extend(event.get("user").map(Value::to_string));
        }
    }
    Ok((events, Instant::now()))
}

/// A room has 1,000 members. One of them checks what arrives, and the others update their state ten times a second for ten seconds.
pub(crate) fn update_all(setup: &Setup) -> Outcome {
    let server = setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", NAMESPACES)]].concat())?;
    let join = |index: usize| {
        let path = format!("/connect?channels=room:1&token={}", jwt(&format!("user-{index:04}"), Value::Null));
        let mut client = Client::websocket(server.address, &path)?;
        client.wait_for_subscriptions(1).map(|()| client)
    };
    let observer = join(0)?;
    let members: Vec<TcpStream> =
        (1..setup.scaled(MEMBERS)).map(|index| join(index).map(Client::into_stream)).collect::<io::Result<_>>()?;
    let members = &members;
    discard(members, 3 * SECOND)?;
    let panicked = |_| io::Error::other("a client panicked");
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        thread::scope(|scope| {
            let observing = scope.spawn(|| observe(observer, members.len()));
            let reading = scope.spawn(move || {
                let mut bytes = 0;
                // A stalled server is silent for a while, and the members must still read afterwards.
                while !observing.is_finished() {
                    bytes += discard(members, SECOND)?.iter().sum::<usize>();
                }
                io::Result::Ok((bytes, observing.join().map_err(panicked)??))
            });
            for x in 1..=UPDATES {
                sleep(INTERVAL);
                let update = frame(&json!({"op": "state", "channel": "room:1", "state": {"x": x, "y": 0}}).to_string());
                send_all(members, &vec![update; members.len()])?;
            }
            let last_update = Instant::now();
            let (bytes, (events, last_event)) = reading.join().map_err(panicked)??;
            let path = format!("/channels/room:1/presence?limit={MEMBERS}&auth={API_TOKEN}");
            let users: Value = serde_json::from_slice(&Client::connect(server.address)?.call("GET", &path, b"")?)?;
            let has_state =
                |user: &&Value| user.get("states").and_then(Value::as_object).is_some_and(|all| !all.is_empty());
            let present = users.get("data").and_then(Value::as_array).into_iter().flatten().filter(has_state).count();
            Ok(format!(
                "{}. {} updates became {events} events per member and {} MB in total, and the last came after {:.1?}",
                all_of(members.len(), present, "still have a state")?,
                members.len() * UPDATES,
                bytes / 1_000_000,
                last_event.saturating_duration_since(last_update)
            ))
        })
    })
}
