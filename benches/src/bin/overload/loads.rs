//! The list of loads, and those that use the native API.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{Channel, Client, connect_narrow, discard, request, upgrade};
use crate::probe::measure;
use crate::setup::{Outcome, SECOND, Setup};
use crate::transport::{self, Transport};
use crate::wildcard_fanout::{KEYED, KEYED_LATEST, PLAIN, fanout};
use crate::{memory, pusher, storms, users};

type Load = fn(&Setup) -> Outcome;
type TransportLoad = fn(&Setup, Transport) -> Outcome;
type NamedLoad = (String, Box<dyn Fn(&Setup) -> Outcome>);

const SINGLE: &[(&str, Load)] = &[
    ("long-polls", long_polls),
    ("uploads", uploads),
    ("stalled-sse", |setup| stalled(setup, |channel| get(channel, "events"))),
    ("stalled-stream", |setup| stalled(setup, |channel| get(channel, "stream"))),
    ("stalled-websocket", |setup| stalled(setup, |channel| upgrade(&channel.path("connect", "&since=all")))),
    ("stalled-pages", |setup| stalled(setup, |channel| get(channel, "messages"))),
    ("pusher-sessions", pusher::abandoned_sessions),
    ("pusher-presence", pusher::presence),
    ("pusher-subscriptions", pusher::subscriptions),
    ("pusher-webhook", pusher::webhook),
    ("users-ban", users::ban),
    ("users-states", crate::states::update_all),
    ("memory-named", |setup| memory::own_channels(setup, "")),
    ("memory-history", |setup| memory::own_channels(setup, r#""history":true,"#)),
    ("memory-history-presence", |setup| memory::own_channels(setup, r#""history":true,"presence":true,"#)),
    ("memory-latest-values", memory::latest_values),
    ("join-pusher", pusher::join),
    ("wildcard-fanout-plain", |setup| fanout(setup, PLAIN, PLAIN)),
    ("wildcard-fanout-keyed", |setup| fanout(setup, KEYED, PLAIN)),
    ("wildcard-fanout-history", |setup| fanout(setup, KEYED_LATEST, PLAIN)),
    ("wildcard-fanout-jetstream", |setup| fanout(setup, KEYED_LATEST, KEYED_LATEST)),
    ("wildcard-snapshot", crate::wildcards::snapshot),
    ("wildcard-slow", crate::wildcards::slow),
    ("wildcard-reset", crate::wildcard_storms::reset),
    ("wildcard-expiry", crate::wildcard_storms::expiry),
    ("wildcard-burst", crate::wildcard_storms::burst),
    ("engine-restart", crate::engine::restart),
    ("slow-link", crate::slow_link::saturate),
    ("es256-tls", crate::tls::reconnect_es256),
];

/// Returns every load with its name.
pub(crate) fn all() -> Vec<NamedLoad> {
    let mut loads: Vec<NamedLoad> =
        SINGLE.iter().map(|(name, load)| ((*name).to_owned(), Box::new(*load) as _)).collect();
    let mut add = |name: &str, applies: fn(Transport) -> bool, load: TransportLoad| {
        for transport in transport::ALL.iter().copied().filter(|transport| applies(*transport)) {
            loads.push((format!("{name}-{}", transport.name()), Box::new(move |setup| load(setup, transport))));
        }
    };
    add("join", Transport::has_presence_list, storms::join);
    add("catch-up", Transport::resumes, |setup, transport| storms::catch_up(setup, transport, false));
    add("scattered", Transport::resumes, |setup, transport| storms::catch_up(setup, transport, true));
    add("small-rooms", |_| true, memory::small_rooms);
    add("es256", |_| true, storms::reconnect_es256);
    loads
}

const HISTORY: &str = r#"{"pattern":"pub-sub","history":true}"#;

fn get(channel: &Channel, resource: &str) -> Vec<u8> {
    request("GET", &channel.path(resource, "&since=all&limit=1000"), b"")
}

/// 1,500 long polls wait on one channel. One message of 1 MB arrives, and all read it.
fn long_polls(setup: &Setup) -> Outcome {
    const SIZE: usize = 1_000_000;
    let server = setup.start_one(&[])?;
    let mut publisher = Client::connect(server.address)?;
    let channel = publisher.create(HISTORY)?;
    let poll = |_| {
        let mut client = Client::connect(server.address)?;
        client.write(&request("GET", &channel.path("messages", "&since=all&wait=60s"), b""))?;
        Ok(client.into_stream())
    };
    let polls: Vec<TcpStream> = (0..1_500).map(poll).collect::<io::Result<_>>()?;
    sleep(SECOND);
    measure(&server, setup.shards, || {
        publisher.write(&request("POST", &channel.path("messages", ""), &vec![b'x'; SIZE]))?;
        let complete = discard(&polls, 3 * SECOND)?.into_iter().filter(|bytes| *bytes > SIZE).count();
        Ok(format!("{complete} of {} received the message", polls.len()))
    })
}

/// 1,200 clients upload 1 MiB each, a part at a time. They pause before their last bytes, so that the uploads overlap.
fn uploads(setup: &Setup) -> Outcome {
    let server = setup.start_one(&[])?;
    let channel = Client::connect(server.address)?.create(HISTORY)?;
    let upload = request("POST", &channel.path("messages", ""), &vec![b'x'; 1 << 20]);
    measure(&server, setup.shards, || {
        let mut clients = Vec::new();
        for _ in 0..1_200 {
            let stream = connect_narrow(server.address, b"")?;
            stream.set_nonblocking(true)?;
            clients.push((stream, 0));
        }
        send_in_parts(&mut clients, upload.get(..upload.len() - 1_000).unwrap_or_default(), 4 * SECOND);
        sleep(SECOND);
        send_in_parts(&mut clients, &upload, 30 * SECOND);
        let mut accepted = 0;
        for (stream, _) in &mut clients {
            let mut status = [0; 12];
            stream.set_nonblocking(false)?;
            accepted += usize::from(stream.read_exact(&mut status).is_ok() && status == *b"HTTP/1.1 200");
        }
        Ok(format!("{accepted} of {} were accepted", clients.len()))
    })
}

/// Writes `bytes` to each stream in turn, from the position that is stored with it, for at most `patience`.
fn send_in_parts(clients: &mut [(TcpStream, usize)], bytes: &[u8], patience: Duration) {
    let start = Instant::now();
    while start.elapsed() < patience && clients.iter().any(|(_, sent)| *sent < bytes.len()) {
        for (stream, sent) in clients.iter_mut().filter(|(_, sent)| *sent < bytes.len()) {
            match stream.write(bytes.get(*sent..bytes.len().min(*sent + (256 << 10))).unwrap_or_default()) {
                Ok(count) => *sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The upload was refused.
                Err(_) => *sent = usize::MAX,
            }
        }
        sleep(Duration::from_millis(10));
    }
}

/// 5,000 clients request a history of 1 MB at the same time, and read nothing.
fn stalled(setup: &Setup, request_of: fn(&Channel) -> Vec<u8>) -> Outcome {
    let server = setup.start_one(&[])?;
    let mut publisher = Client::connect(server.address)?;
    let channel = publisher.create(HISTORY)?;
    publisher.call_all(&vec![request("POST", &channel.path("messages", ""), &[b'x'; 10_000]); 100])?;
    let mut readers: Vec<TcpStream> =
        (0..5_000).map(|_| connect_narrow(server.address, b"")).collect::<io::Result<_>>()?;
    measure(&server, setup.shards, || {
        let bytes = request_of(&channel);
        readers.iter_mut().try_for_each(|reader| reader.write_all(&bytes))?;
        sleep(4 * SECOND);
        let metrics = String::from_utf8_lossy(&publisher.call("GET", "/metrics", b"")?).into_owned();
        let closed =
            metrics.lines().find_map(|line| line.strip_prefix("wrs_limits_reached_total{limit=\"WRS_MAX_UNSENT\"} "));
        Ok(format!("{} disconnects for WRS_MAX_UNSENT", closed.unwrap_or("0")))
    })
}
