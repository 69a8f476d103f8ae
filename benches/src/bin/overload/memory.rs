//! The loads that measure the resident memory of users and their channels.

use std::io;

use serde_json::{Value, json};

use crate::app::{API_TOKEN, AUTH, App, jwt, metric, send_all, wait_until};
use crate::client::{Client, request};
use crate::probe::{Measurement, measure_with_token};
use crate::setup::{Outcome, Setup};
use crate::transport::Transport;

const USERS: usize = 9_000;
const DEVICES: usize = 1_000_000;

/// Memory costs, in bytes.
struct Costs {
    /// The cost of a channel without subscribers.
    channel: usize,
    /// The cost of a user with a JWT and one subscription.
    user: usize,
    /// What such a user counts towards `WRS_CLIENT_MEMORY`.
    counted: usize,
}

/// Creates rooms with these options, and connects 9,000 users to them.
fn costs(setup: &Setup, transport: Transport, options: &str, room_size: usize) -> io::Result<(Measurement, Costs)> {
    let (app, rooms) = (App::start(setup, options, &[])?, USERS / room_size);
    let resident = || app.server.process().memory().map(|memory| memory.anonymous as usize);
    let create = |room| request("PUT", &format!("/channels/room:{room}?auth={API_TOKEN}"), b"");
    let subscription = |user| {
        transport.subscription(
            &jwt(&format!("user-{user:06}"), Value::Null),
            &format!("room:{}", user / room_size),
            None,
        )
    };
    let requests: Vec<_> = (0..USERS).map(subscription).collect();
    measure_with_token(&app.server, setup.shards, API_TOKEN, || {
        let (empty, others) = (resident()?, metric(&app.server, "wrs_clients")?);
        Client::connect(app.server.address)?.call_all(&(0..rooms).map(create).collect::<Vec<_>>())?;
        let (with_channels, mut users) = (resident()?, Vec::new());
        // Connect in groups, so that the result excludes the memory that a burst of handshakes would take.
        for group in requests.chunks(300) {
            let streams = app.connect(transport, group.len())?;
            send_all(&streams, group)?;
            users.extend(streams);
            wait_until("all users are connected", || Ok(metric(&app.server, "wrs_clients")? == others + users.len()))?;
        }
        wait_until("the last room is full", || Ok(app.subscribers(&format!("room:{}", rooms - 1))? == room_size))?;
        app.wait_until_idle()?;
        Ok(Costs {
            channel: with_channels.saturating_sub(empty) / rooms,
            user: resident()?.saturating_sub(with_channels) / USERS,
            counted: metric(&app.server, "wrs_client_memory_bytes")? / USERS,
        })
    })
}

/// Each user has a channel of their own with these options, and a connection on `/connect`.
pub(crate) fn own_channels(setup: &Setup, options: &str) -> Outcome {
    let (measurement, Costs { channel, user, .. }) = costs(setup, Transport::Connect, options, 1)?;
    Ok((measurement, format!("{channel} B for a channel, and {user} B more for its user")))
}

/// Users are in rooms of two, without presence and then with it. Presence must count at least a third of what it takes.
pub(crate) fn small_rooms(setup: &Setup, transport: Transport) -> Outcome {
    let (_, without) = costs(setup, transport, "", 2)?;
    let (measurement, with) = costs(setup, transport, r#""presence":true,"#, 2)?;
    let (used, counted) = (with.user.saturating_sub(without.user), with.counted.saturating_sub(without.counted));
    let outcome =
        format!("a user takes {} B, and presence {used} B more, for which it counts {counted} B", without.user);
    if used <= 3 * counted { Ok((measurement, outcome)) } else { Err(io::Error::other(outcome)) }
}

/// A million channels each keep their latest message of 64 bytes. Each is published to twice, from different connections.
pub(crate) fn latest_values(setup: &Setup) -> Outcome {
    let namespace = r#"{"device":{"pattern":"pub-sub","history":{"size":1,"ttl":"1d"},"maxChannels":1000000}}"#;
    let limits = [("WRS_NAMESPACES", namespace), ("WRS_MAX_CHANNELS", "1100000"), ("WRS_HISTORY_MEMORY", "1GiB")];
    let server = setup.start_one(&[&AUTH[..], &limits].concat())?;
    let resident = || server.process().memory().map(|memory| memory.anonymous as usize);
    let publish = |devices: std::ops::Range<usize>| {
        let messages =
            devices.map(|device| json!({"channels": [format!("device:acme:{device}")], "data": "x".repeat(64)}));
        let body = json!({"messages": messages.collect::<Vec<_>>()}).to_string();
        Client::connect(server.address)?.call("POST", &format!("/messages?auth={API_TOKEN}"), body.as_bytes())
    };
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let empty = resident()?;
        for first in [0..DEVICES, 0..DEVICES].into_iter().flat_map(|round| round.step_by(500)) {
            publish(first..first + 500)?;
        }
        let (channels, evicted) = (metric(&server, "wrs_channels")?, metric(&server, "wrs_history_evicted_total")?);
        if channels < DEVICES || evicted > 0 {
            return Err(io::Error::other(format!("{channels} channels exist, and {evicted} messages were evicted")));
        }
        let (each, counted) =
            (resident()?.saturating_sub(empty) / DEVICES, metric(&server, "wrs_history_bytes")? / DEVICES);
        Ok(format!("{each} B for a channel, of which {counted} B count as history memory"))
    })
}
