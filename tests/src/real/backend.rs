//! A mock backend on the loopback interface that responds to authorization requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::json;

use super::{API_TOKEN, Server};
use crate::backend::{AUTHORIZE_SECRET, BOTH, Memberships};
use crate::kit::jwt;

const JWT_SECRET: &str = "a secret of at least thirty-two bytes";

/// A running backend, which lives until the test process ends.
pub struct Backend {
    url: String,
    memberships: Arc<Mutex<Memberships>>,
}

impl Backend {
    /// Starts a backend that grants no rights yet.
    pub fn start() -> Backend {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let url = format!("http://{}/authorize", listener.local_addr().unwrap());
        let memberships = Arc::<Mutex<Memberships>>::default();
        let shared = memberships.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (mut reader, shared) = (BufReader::new(stream.unwrap()), shared.clone());
                thread::spawn(move || while serve(&mut reader, &shared).is_some() {});
            }
        });
        Backend { url, memberships }
    }

    /// The settings of a node whose namespace `room` asks this backend.
    pub fn settings(&self) -> Vec<String> {
        let authorize = json!({"url": self.url, "cache": "1h", "timeout": "5s"});
        vec![
            "WRS_AUTH=true".to_owned(),
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            "WRS_AUTH_RESOURCES=manage".to_owned(),
            format!("WRS_JWT_SECRET={JWT_SECRET}"),
            format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}"),
            format!("WRS_NAMESPACES={}", json!({"room": {"pattern": "pub-sub", "authorize": authorize}})),
        ]
    }

    fn set(&self, user: &str, rights: &'static [&'static str]) {
        self.memberships.lock().unwrap().set(user, "room:1", rights);
    }

    /// Checks that each node allows and refuses users, and that a recheck at the first removes one from all of them.
    pub fn check_nodes(&self, nodes: &[&Server]) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let token = |user| jwt::sign(JWT_SECRET, &json!({"sub": user, "iat": now, "exp": now + 3_600}));
        let [ada, bob, eve] =
            ["ada", "bob", "eve"].map(|user| format!("/channels/room:1/connect?token={}", token(user)));
        let post = |node: &Server, path: &str, body: &str| node.post(&format!("{path}?auth={API_TOKEN}"), body);
        self.set("ada", BOTH);
        self.set("bob", &["receive"]);
        let mut clients = Vec::new();
        for node in nodes {
            assert!(node.ask(&eve, &[]).problem(403).contains("backend"));
            let mut many = node.connect(&format!("/connect?channels=room:1&token={}", token("ada")), &[]);
            assert_eq!([many.json()["event"].take(), many.json()["event"].take()], ["hello", "open"]);
            clients.push((node.connect(&ada, &[]), many, node.connect(&bob, &[])));
        }
        clients[0].0.send("before");
        for (single, many, other) in &mut clients {
            assert_eq!([single.text(), other.text()], ["before"; 2]);
            assert_eq!(many.json()["data"], "before");
        }

        self.set("ada", &[]);
        let counts = post(nodes[0], "/rechecks", r#"{"channel":"room:1"}"#).json()["data"].take();
        assert_eq!(counts, json!({"checked": 3 * nodes.len(), "ended": 2 * nodes.len()}));
        assert_eq!(post(nodes[0], "/channels/room:1/messages", "after").status, 200);
        for (node, (single, many, other)) in nodes.iter().zip(&mut clients) {
            assert_eq!((single.closed(), other.text()), (4403, "after".to_owned()));
            assert_eq!(many.json(), json!({"event": "unsubscribed", "channel": "room:1", "code": 4403}));
            node.ask(&ada, &[]).problem(403);
        }
    }
}

fn serve(reader: &mut BufReader<TcpStream>, memberships: &Mutex<Memberships>) -> Option<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        (reader.read_line(&mut head).ok()? > 0).then_some(())?;
    }
    let mut request = vec![0; head.lines().find_map(|line| line.strip_prefix("Content-Length: "))?.parse().ok()?];
    reader.read_exact(&mut request).ok()?;
    let body = memberships.lock().unwrap().decide(&request);
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    reader.get_mut().write_all(response.as_bytes()).ok()
}
