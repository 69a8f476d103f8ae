//! The loads that use the Pusher protocol.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_benches::load::pusher::{APP, PATH};
use wrs_benches::load::server::Server;
use wrs_core::config::PusherApp;
use wrs_core::unstable::pusher::sign;

use crate::app::send_all;
use crate::client::{Client, discard, frame};
use crate::probe::measure;
use crate::setup::{FAILOVER, Outcome, SECOND, Setup};
use crate::storms::{JOINING_USERS, all_of};

const PRIVATE: &str = "private-room";

fn app() -> io::Result<PusherApp> {
    PusherApp::parse(APP).ok_or_else(|| io::Error::other("the Pusher app is invalid"))
}

fn socket_id(greeting: &str) -> io::Result<String> {
    let field = |json: &str, name: &str| {
        let value: Value = serde_json::from_str(json).ok()?;
        value.get(name)?.as_str().map(str::to_owned)
    };
    let id = field(greeting, "data").and_then(|data| field(&data, "socket_id"));
    id.ok_or_else(|| io::Error::other(format!("no socket id in {greeting}")))
}

/// Returns a signed subscription, to a presence channel if there is a `user`.
fn subscription(socket_id: &str, channel: &str, user: Option<usize>) -> io::Result<String> {
    let app = app()?;
    let user = user.map(|user| json!({ "user_id": user.to_string(), "user_info": { "name": format!("user {user}") } }));
    let user = user.map(|user| user.to_string());
    let signed = [socket_id, channel].into_iter().chain(user.as_deref()).collect::<Vec<_>>().join(":");
    let auth = format!("{}:{}", app.key, sign(&app, &[&signed]));
    let data = match user {
        Some(user) => json!({ "channel": channel, "auth": auth, "channel_data": user }),
        None => json!({ "channel": channel, "auth": auth }),
    };
    Ok(json!({ "event": "pusher:subscribe", "data": data }).to_string())
}

fn subscribe(server: &Server, channel: &str, user: Option<usize>) -> io::Result<Client> {
    let mut client = Client::websocket(server.address, PATH)?;
    let id = socket_id(&client.message()?)?;
    client.write(&frame(&subscription(&id, channel, user)?))?;
    Ok(client)
}

/// Sends client events with this many bytes of data, and waits until the server has handled them.
fn send_events(server: &Server, count: usize, bytes: usize) -> io::Result<()> {
    let mut client = subscribe(server, PRIVATE, None)?;
    let event = frame(&json!({ "event": "client-x", "channel": PRIVATE, "data": "x".repeat(bytes) }).to_string());
    (0..count).try_for_each(|_| client.write(&event))?;
    client.write(&frame(r#"{"event":"pusher:ping"}"#))?;
    while !client.message()?.contains("pusher:pong") {}
    Ok(())
}

/// 400 sessions of the HTTP fallback subscribe to a channel and stop polling. The channel then gets 3 MB of events.
pub(crate) fn abandoned_sessions(setup: &Setup) -> Outcome {
    let server = setup.start_one(&[])?;
    let mut client = Client::connect(server.address)?;
    for session in 0..400 {
        let path =
            |resource: &str| app().map(|app| format!("/pusher/app/{}/1/s{session}/{resource}?protocol=7", app.key));
        let mut received = String::new();
        while !received.contains("socket_id") {
            received += &String::from_utf8_lossy(&client.call("POST", &path("xhr")?, b"")?);
        }
        let messages = received.lines().find_map(|line| line.strip_prefix('a')).unwrap_or_default();
        let messages: Vec<String> = serde_json::from_str(messages)?;
        let id = socket_id(messages.first().map_or("", String::as_str))?;
        client.call("POST", &path("xhr_send")?, json!([subscription(&id, PRIVATE, None)?]).to_string().as_bytes())?;
    }
    measure(&server, setup.shards, || {
        send_events(&server, 300, 10_000)?;
        sleep(2 * SECOND);
        Ok("all events were accepted".to_owned())
    })
}

/// 7,500 users of one presence channel are spread over three nodes. A follower is killed.
pub(crate) fn presence(setup: &Setup) -> Outcome {
    let nodes = setup.start_three()?;
    let mut users = Vec::new();
    while users.len() < 7_500 {
        // Subscribe in groups. One at a time, each user would cost a write to every existing member.
        let mut group = Vec::new();
        for (user, node) in (users.len()..).zip(nodes.iter().cycle().take(150)) {
            let mut client = Client::websocket(node.address, PATH)?;
            let id = socket_id(&client.message()?)?;
            group.push((client, frame(&subscription(&id, "presence-all", Some(user))?)));
        }
        for (mut client, request) in group {
            client.write(&request)?;
            users.push(client.into_stream());
        }
        discard(&users, Duration::from_millis(20))?;
    }
    discard(&users, SECOND)?;
    let [leader, _survivor, victim] = nodes;
    measure(&leader, setup.shards, || {
        drop(victim);
        let (start, mut bytes) = (Instant::now(), 0);
        while start.elapsed() < FAILOVER {
            bytes += discard(&users, 2 * SECOND)?.into_iter().sum::<usize>();
        }
        Ok(format!("the remaining users received {} MB", bytes / 1_000_000))
    })
}

/// 4,000 users join one presence channel at once, and read as fast as they can.
pub(crate) fn join(setup: &Setup) -> Outcome {
    // A lower bound on the bytes per user in a member list or an event.
    const USER_BYTES: usize = 30;
    let (server, mut users, mut requests) = (setup.start_one(&[])?, Vec::new(), Vec::new());
    for user in 0..JOINING_USERS {
        let mut client = Client::websocket(server.address, PATH)?;
        requests.push(frame(&subscription(&socket_id(&client.message()?)?, "presence-all", Some(user))?));
        users.push(client.into_stream());
    }
    measure(&server, setup.shards, || {
        send_all(&users, &requests)?;
        let complete = discard(&users, 2 * SECOND)?.into_iter().filter(|bytes| *bytes >= JOINING_USERS * USER_BYTES);
        all_of(JOINING_USERS, complete.count(), "received all users")
    })
}

/// 150 sockets on one node of three subscribe to 4,000 channels each. Then all of them close.
pub(crate) fn subscriptions(setup: &Setup) -> Outcome {
    const CHANNELS: usize = 4_000;
    let [node, _second, _third] = setup.start_three()?;
    let (mut clients, mut accepted) = (Vec::new(), 0);
    for socket in 0..150 {
        let mut client = Client::websocket(node.address, PATH)?;
        client.message()?;
        let subscribe =
            |index| frame(&format!(r#"{{"event":"pusher:subscribe","data":{{"channel":"c{socket}-{index}"}}}}"#));
        client.write(&(0..CHANNELS).flat_map(subscribe).collect::<Vec<u8>>())?;
        for _ in 0..CHANNELS {
            accepted += usize::from(client.message()?.contains("succeeded"));
        }
        clients.push(client);
    }
    measure(&node, setup.shards, || {
        drop(clients);
        sleep(FAILOVER);
        Ok(format!("{accepted} of {} subscriptions were accepted", 150 * CHANNELS))
    })
}

/// The webhook backend never responds, while a client sends 300 events of 1 MB.
pub(crate) fn webhook(setup: &Setup) -> Outcome {
    let backend = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let url = format!("http://{}/", backend.local_addr()?);
    let server = setup.start_one(&[("WRS_PUSHER_HOOK", &url), ("WRS_HOOKS_ALLOW", "127.0.0.1")])?;
    measure(&server, setup.shards, || {
        send_events(&server, 300, 1_000_000)?;
        Ok("all events were accepted".to_owned())
    })
}
