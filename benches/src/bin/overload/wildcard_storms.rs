//! Loads in which 4,000 channels notify 1,000 wildcard subscribers at once. The number of subscribers scales with
//! `--percent`.

use std::io;
use std::thread;
use std::time::Duration;

use serde_json::json;
use wrs_benches::load::server::Server;

use crate::app::{API_TOKEN, AUTH, metric, wait_until};
use crate::client::{Client, discard};
use crate::probe::measure_with_pings;
use crate::setup::{Outcome, Setup};
use crate::wildcards::{publish_to_all, wildcard_path};

const CHANNELS: usize = 4_000;
const SUBSCRIBERS: usize = 1_000;
/// The subscribers stop reading once nothing has arrived for this long.
const QUIET: Duration = Duration::from_secs(3);

/// Runs `act` while the subscribers read. One of them checks that it gets a line with `marker` for every channel.
fn storm(setup: &Setup, timeout: &str, marker: &str, act: impl FnOnce(&Server) -> io::Result<()>) -> Outcome {
    let allow = json!([{"channels": "device:*", "may": ["receive"]}]);
    let device =
        json!({"pattern": "pub-sub", "history": {"size": 1}, "wildcards": true, "timeout": timeout, "allow": allow});
    let namespaces = json!({"device": device}).to_string();
    let server = setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", &namespaces)]].concat())?;
    publish_to_all(&server, CHANNELS, "first")?;
    let subscribe = || {
        let mut client = Client::websocket(server.address, &wildcard_path("now"))?;
        client.wait_for_subscriptions(1).map(|()| client)
    };
    let streams = (1..setup.scaled(SUBSCRIBERS)).map(|_| subscribe().map(Client::into_stream));
    let (streams, mut checker) = (streams.collect::<io::Result<Vec<_>>>()?, subscribe()?);
    if metric(&server, "wrs_channels ")? < CHANNELS {
        return Err(io::Error::other("channels have expired before all clients had subscribed"));
    }
    measure_with_pings(&server, setup.shards, API_TOKEN, || {
        thread::scope(|scope| {
            let reader = scope.spawn(|| {
                // An expiry takes a while to begin.
                streams.iter().take(1).try_for_each(|stream| stream.peek(&mut [0]).map(drop))?;
                discard(&streams, QUIET)
            });
            act(&server)?;
            for _ in 0..CHANNELS {
                let line = checker.message()?;
                if !line.contains(marker) {
                    return Err(io::Error::other(format!("a subscriber got {line}")));
                }
            }
            let bytes: usize = reader.join().map_err(|_| io::Error::other("the reader panicked"))??.iter().sum();
            let open = metric(&server, "wrs_wildcard_subscriptions")?;
            Ok(format!("{open} of {} subscribers stayed, and got {} MB", streams.len() + 1, bytes / 1_000_000))
        })
    })
}

/// `DELETE /reset` removes all channels.
pub(crate) fn reset(setup: &Setup) -> Outcome {
    storm(setup, "1h", r#""event":"removed""#, |server| {
        Client::connect(server.address)?.call("DELETE", &format!("/reset?auth={API_TOKEN}"), b"").map(drop)
    })
}

/// All channels expire at about the same time.
pub(crate) fn expiry(setup: &Setup) -> Outcome {
    storm(setup, "20s", r#""event":"removed""#, |server| {
        wait_until("the channels have expired", || Ok(metric(server, "wrs_channels ")? == 0))
    })
}

/// Every channel gets a message.
pub(crate) fn burst(setup: &Setup) -> Outcome {
    storm(setup, "1h", r#""data":"second""#, |server| publish_to_all(server, CHANNELS, "second"))
}
