//! The loads in which thousands of users do the same thing at once.

use std::io;
use std::net::TcpStream;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_benches::load::tokens::Es256;

use crate::app::{API_TOKEN, App, Scratch, jwt, metric, send_all, wait_until};
use crate::client::{Client, connect_narrow, discard, request};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};
use crate::transport::Transport;

pub(crate) const JOINING_USERS: usize = 4_000;
pub(crate) const ES256_USERS: usize = 9_000;
pub(crate) const ROOM: &str = "room:1";

/// Fails unless all of `count` clients have succeeded.
pub(crate) fn all_of(count: usize, succeeded: usize, what: &str) -> io::Result<String> {
    let outcome = format!("{succeeded} of {count} {what}");
    if succeeded == count { Ok(outcome) } else { Err(io::Error::other(outcome)) }
}

/// 4,000 users join one room with presence, and read as fast as they can.
pub(crate) fn join(setup: &Setup, transport: Transport) -> Outcome {
    // A lower bound on the bytes per user in a member list or an event.
    const USER_BYTES: usize = 75;
    let app = App::start(setup, r#""presence":true,"#, &[])?;
    let subscription = |user| {
        let info = json!({"name": format!("User {user:04}"), "picture": format!("avatars/{user:04}.png")});
        transport.subscription(&jwt(&format!("user-{user:06}"), info), ROOM, None)
    };
    let requests: Vec<_> = (0..JOINING_USERS).map(subscription).collect();
    let users = app.connect(transport, JOINING_USERS)?;
    measure_with_token(&app.server, setup.shards, API_TOKEN, || {
        send_all(&users, &requests)?;
        let received = discard(&users, 2 * SECOND)?;
        all_of(JOINING_USERS, app.subscribers(ROOM)?, "are still subscribed")?;
        let complete = received.iter().filter(|bytes| **bytes >= JOINING_USERS * USER_BYTES).count();
        all_of(JOINING_USERS, complete, "received all users")
    })
}

/// 5,000 clients request a history of 1 MB and read nothing. They start at its beginning, or scattered over its first half.
pub(crate) fn catch_up(setup: &Setup, transport: Transport, is_scattered: bool) -> Outcome {
    const READERS: usize = 5_000;
    const MESSAGES: usize = 1_000;
    let app = App::start(setup, &format!(r#""history":{{"size":{MESSAGES}}},"#), &[])?;
    let publish = request("POST", &format!("/channels/{ROOM}/messages?auth={API_TOKEN}"), &[b'x'; 1_000]);
    Client::connect(app.server.address)?.call_all(&vec![publish; MESSAGES])?;
    let subscription = |reader: usize| {
        let since = if is_scattered { format!("-{}", MESSAGES - reader % (MESSAGES / 2)) } else { "all".to_owned() };
        transport.subscription(&jwt(&format!("user{reader}"), Value::Null), ROOM, Some(&since))
    };
    let requests: Vec<_> = (0..READERS).map(subscription).collect();
    let readers: Vec<TcpStream> =
        (0..READERS).map(|_| connect_narrow(app.address(transport), b"")).collect::<io::Result<_>>()?;
    measure_with_token(&app.server, setup.shards, API_TOKEN, || {
        send_all(&readers, &requests)?;
        app.wait_until_idle()?;
        let outcome = all_of(READERS, app.subscribers(ROOM)?, "are still subscribed")?;
        Ok(format!("{outcome}, with {} MiB unsent", metric(&app.server, "wrs_unsent_bytes")? >> 20))
    })
}

/// 9,000 users connect at once with ES256 tokens that the node has not seen, as after the failure of another node.
pub(crate) fn reconnect_es256(setup: &Setup, transport: Transport) -> Outcome {
    let scratch = Scratch::new()?;
    let path = scratch.path("keys.json");
    let key = Es256::generate(&path)?;
    let subscription = |user| Ok(transport.subscription(&key.jwt(&format!("user{user}"))?, ROOM, None));
    let requests: Vec<_> = (0..ES256_USERS).map(subscription).collect::<io::Result<_>>()?;
    let app = App::start(setup, "", &[("WRS_JWT_KEYS", &path)])?;
    app.manage("PUT", &format!("/channels/{ROOM}"))?;
    let users = app.connect(transport, ES256_USERS)?;
    measure_with_token(&app.server, setup.shards, API_TOKEN, || {
        let start = Instant::now();
        send_all(&users, &requests)?;
        wait_until("all users are subscribed", || Ok(app.subscribers(ROOM)? == ES256_USERS))?;
        Ok(format!("all were subscribed after {:.1?}", start.elapsed()))
    })
}
