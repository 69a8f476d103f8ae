//! Work queues: whatever workers send, each holds at most `prefetch` tasks, no lease is issued twice, and a task is only deleted by an
//! ack or a discard. It then has one record, which a strict JSON parser can read.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_tests::kit::client::{Piece, Stream, UPGRADE};
use wrs_tests::kit::node::{Conn, Node};

const TASKS: u64 = 6;
const PREFETCH: usize = 2;

/// A connection that may receive tasks.
struct Client {
    conn: Conn,
    stream: Stream,
    leases: Vec<String>,
    /// The body of its last response.
    body: Option<Value>,
}

struct World {
    node: Node,
    path: String,
    token: String,
    clients: Vec<Client>,
    inflate: Inflate,
}

impl World {
    /// Returns the index of the new client.
    fn send(&mut self, method: &str, rest: &str, headers: &str, body: &str) -> usize {
        let (conn, World { path, token, .. }) = (self.node.open([192, 0, 2, 1].into(), false), &self);
        let head = format!("Host: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {}\r\n{headers}", body.len());
        self.node.write(conn, format!("{method} {path}{rest} HTTP/1.1\r\n{head}\r\n{body}").as_bytes());
        self.clients.push(Client { conn, stream: Stream::default(), leases: Vec::new(), body: None });
        self.clients.len() - 1
    }

    fn request(&mut self, method: &str, rest: &str, headers: &str, body: &str) -> Value {
        let client = self.send(method, rest, headers, body);
        for _ in 0..100 {
            match self.receive(client).body.take() {
                Some(body) => return body,
                None => self.node.advance(Duration::from_millis(100)),
            }
        }
        panic!("{method} {rest} got no response")
    }

    fn connect(&mut self, confirm: bool) -> usize {
        self.send("GET", &format!("/connect?prefetch={PREFETCH}&confirm={confirm}"), UPGRADE, "")
    }

    /// Parses what a client has received since the last call.
    fn receive(&mut self, client: usize) -> &mut Client {
        let client = &mut self.clients[client];
        client.stream.feed(&self.node.take_received(client.conn));
        let lease = |task: &Value| Some(task["lease"].as_str()?.to_owned());
        while let Some(piece) = client.stream.next(&mut self.inflate).unwrap() {
            match piece {
                Piece::Frame(0x81, payload) => client.leases.extend(lease(&serde_json::from_slice(&payload).unwrap())),
                Piece::Response(response) => {
                    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                    client.leases.extend(body["data"].as_array().into_iter().flatten().filter_map(lease));
                    client.body = Some(body);
                }
                Piece::Frame(..) => {}
            }
        }
        client
    }

    fn all_leases(&mut self) -> Vec<String> {
        (0..self.clients.len()).flat_map(|client| self.receive(client).leases.clone()).collect()
    }
}

/// Each line is one step. Its first byte chooses one of two workers by its lowest bit, and its second what happens.
///
/// | Byte | Step |
/// |---|---|
/// | `-` | the worker stops reading |
/// | `+` | it reads again |
/// | `!` | it disconnects and reconnects |
/// | `~` | a second passes |
/// | `/` | the line is the path of a POST below `/leases` or `/dead` |
/// | other | the line is sent as a frame, from that byte on |
///
/// `$0` to `$9` stand for leases that any client has received.
pub(crate) fn run(data: &[u8]) {
    let node = Node::start(&["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h"]);
    let mut world = World {
        node,
        path: "/channels".to_owned(),
        token: "none".to_owned(),
        clients: Vec::new(),
        inflate: Inflate::new(),
    };
    let created =
        world.request("POST", "", "", r#"{"pattern":"work-queue","queue":{"lease":"2s","attempts":2,"keep":"1h"}}"#);
    world.path = format!("/channels/{}", created["data"]["id"].as_str().unwrap());
    world.token = created["token"].as_str().unwrap().to_owned();
    let tasks: String = (0..TASKS).map(|task| task.to_string() + "\n").collect();
    world.request("POST", "/messages", "Content-Type: application/x-ndjson\r\n", &tasks);
    // Each worker's client, and the number of messages that it has sent.
    let mut workers = [false, true].map(|confirm| (world.connect(confirm), 0));
    let mut may_delete = 0;
    for line in data.split(|byte| *byte == b'\n').take(64) {
        let [worker, line @ ..] = &line[..line.len().min(512)] else { continue };
        let (client, sent) = &mut workers[usize::from(worker & 1)];
        let conn = world.clients[*client].conn;
        let fill = |text: String, (n, lease): (usize, &String)| text.replace(&format!("${n}"), lease);
        let leases = if line.contains(&b'$') { world.all_leases() } else { Vec::new() };
        let line = leases.iter().take(10).enumerate().fold(String::from_utf8_lossy(line).into_owned(), fill);
        match line.as_bytes() {
            [b'-', ..] => world.node.stall(conn),
            [b'+', ..] => world.node.resume_reading(conn),
            [b'!', ..] => {
                world.node.disconnect(conn);
                *client = world.connect(worker & 1 == 1);
                *sent = 0;
            }
            [b'~', ..] => world.node.advance(Duration::from_secs(1)),
            // Other paths could add tasks or delete the queue.
            [b'/', ..]
                if !(line.starts_with("/leases") || line.starts_with("/dead")) || line.contains(['.', '%', '\r']) => {}
            [b'/', ..] => {
                may_delete += if line.contains("discard") { TASKS } else { u64::from(line.contains("/ack")) };
                world.send("POST", &line, "", "");
            }
            _ => {
                // A field's name ignores case, `-` and `_`, and JSON can escape any of its letters.
                let letters = line.to_ascii_lowercase().replace(['-', '_'], "");
                may_delete += u64::from(letters.contains("\"ack\"") || line.contains('\\'));
                world.node.write_text(conn, &line);
                *sent += 1;
            }
        }
        assert!(world.receive(*client).leases.len() <= PREFETCH + *sent);
    }
    let leases = world.all_leases();
    assert_eq!(leases.iter().collect::<BTreeSet<_>>().len(), leases.len(), "{leases:?}");
    for client in &world.clients {
        world.node.disconnect(client.conn);
    }
    let channel = world.request("GET", "", "", "")["data"].take();
    let left: u64 = ["ready", "delayed", "leased", "dead"].iter().map(|state| channel[state].as_u64().unwrap()).sum();
    assert!((TASKS.saturating_sub(may_delete)..=TASKS).contains(&left) && channel["clients"] == 0, "{channel}");
    let records = world.request("GET", "/tasks?state=finished", "", "");
    assert_eq!(records["data"].as_array().map(|records| records.len() as u64), Some(TASKS - left), "{records}");
}
