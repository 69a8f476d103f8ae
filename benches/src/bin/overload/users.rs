//! The load in which a user with thousands of multiplexed connections is banned.

use std::io;
use std::net::TcpStream;

use serde_json::Value;
use wrs_benches::load::server::Server;

use crate::app::{API_TOKEN, AUTH, jwt};
use crate::client::{Client, discard, upgrade};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};

const CONNECTIONS: usize = 9_000;
/// A connection is in 19 of these rooms, and has a feed of its own.
const ROOMS: usize = 1_900;
const ROOMS_PER_CONNECTION: usize = 19;
const NAMESPACES: &str = r#"{
    "room": {"pattern":"pub-sub", "history":true, "presence":true, "allow":[{"channels":"room:*", "may":["receive"]}]},
    "feed": {"pattern":"pub-sub", "allow":[{"channels":"feed:*", "may":["receive"]}]}}"#;

fn start(setup: &Setup) -> io::Result<Server> {
    setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", NAMESPACES)]].concat())
}

/// Opens all connections of a user as fast as possible, and waits for their subscriptions.
fn connect_all(server: &Server, user: &str) -> io::Result<Vec<TcpStream>> {
    let request = |index: usize| {
        let rooms =
            (0..ROOMS_PER_CONNECTION).map(|n| format!(",room:{}", (index + n * ROOMS / ROOMS_PER_CONNECTION) % ROOMS));
        upgrade(&format!(
            "/connect?token={}&channels=feed:{index}{}",
            jwt(user, Value::Null),
            rooms.collect::<String>()
        ))
    };
    let requests: Vec<Vec<u8>> = (0..CONNECTIONS).map(request).collect();
    let mut clients = Vec::new();
    for request in &requests {
        let mut client = Client::connect(server.address)?;
        client.write(request)?;
        clients.push(client);
    }
    for client in &mut clients {
        client.response()?;
        client.wait_for_subscriptions(ROOMS_PER_CONNECTION + 1)?;
    }
    let streams: Vec<TcpStream> = clients.into_iter().map(Client::into_stream).collect();
    discard(&streams, SECOND)?;
    Ok(streams)
}

/// One user has 9,000 connections with 20 channels each, and is banned.
pub(crate) fn ban(setup: &Setup) -> Outcome {
    let server = start(setup)?;
    let streams = connect_all(&server, "mallory")?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let path = format!("/revocations?auth={API_TOKEN}");
        Client::connect(server.address)?.call("POST", &path, br#"{"user":"mallory","ban":"1h"}"#)?;
        let closed = discard(&streams, SECOND)?.into_iter().filter(|bytes| *bytes > 0).count();
        Ok(format!("{closed} of {CONNECTIONS} connections were closed"))
    })
}
