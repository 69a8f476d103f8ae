//! The loads of an application with users, each on one multiplexed connection.

use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;
use wrs_benches::load::server::Server;

use crate::app::{API_TOKEN, AUTH, jwt};
use crate::client::{Client, discard, upgrade};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};

const USERS: usize = 9_000;
/// A user is in 19 of these rooms, and has a feed of their own.
const ROOMS: usize = 1_900;
const ROOMS_PER_USER: usize = 19;
const NAMESPACES: &str = r#"{
    "room": {"pattern":"pub-sub", "history":true, "presence":true, "allow":[{"channels":"room:*", "may":["receive"]}]},
    "feed": {"pattern":"pub-sub", "allow":[{"channels":"feed:*", "may":["receive"]}]}}"#;

fn start(setup: &Setup) -> io::Result<Server> {
    setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", NAMESPACES)]].concat())
}

/// Connects everybody as fast as possible. Returns the connections, and the time until all their subscriptions were open.
fn connect_all(server: &Server, user: impl Fn(usize) -> String) -> io::Result<(Vec<TcpStream>, Duration)> {
    let request = |index: usize| {
        let rooms = (0..ROOMS_PER_USER).map(|n| format!(",room:{}", (index + n * ROOMS / ROOMS_PER_USER) % ROOMS));
        upgrade(&format!(
            "/connect?token={}&channels=feed:{index}{}",
            jwt(&user(index), Value::Null),
            rooms.collect::<String>()
        ))
    };
    let requests: Vec<Vec<u8>> = (0..USERS).map(request).collect();
    let (start, mut clients) = (Instant::now(), Vec::new());
    for request in &requests {
        let mut client = Client::connect(server.address)?;
        client.write(request)?;
        clients.push(client);
    }
    for client in &mut clients {
        client.response()?;
        client.wait_for_subscriptions(ROOMS_PER_USER + 1)?;
    }
    let took = start.elapsed();
    let streams: Vec<TcpStream> = clients.into_iter().map(Client::into_stream).collect();
    discard(&streams, SECOND)?;
    Ok((streams, took))
}

/// 9,000 users connect to 20 channels each, which do not exist yet. Then all connections break, and all users reconnect.
pub fn reconnect(setup: &Setup) -> Outcome {
    let server = start(setup)?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let (streams, first) = connect_all(&server, |index| format!("user{index}"))?;
        drop(streams);
        let (_streams, second) = connect_all(&server, |index| format!("user{index}"))?;
        Ok(format!("all subscriptions were open after {first:.1?}, and again after {second:.1?}"))
    })
}

/// One user has 9,000 connections with 20 channels each, and is banned.
pub fn ban(setup: &Setup) -> Outcome {
    let server = start(setup)?;
    let (streams, _) = connect_all(&server, |_| "mallory".to_owned())?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let path = format!("/revocations?auth={API_TOKEN}");
        Client::connect(server.address)?.call("POST", &path, br#"{"user":"mallory","ban":"1h"}"#)?;
        let closed = discard(&streams, SECOND)?.into_iter().filter(|bytes| *bytes > 0).count();
        Ok(format!("{closed} of {USERS} connections were closed"))
    })
}
