//! NATS JetStream with `sync_interval: always`: one stream in files with a subject per channel, and a pull consumer as the queue.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use wrs_benches::load::server::Server;

use crate::driver::{self, Client, Connection, Messages, line, number, unexpected};
use crate::setup::{Format, Layout, Retention, Scratch, Setup, System, cyclic, retry};

pub(crate) struct JetStream {
    servers: Vec<Server>,
    channels: usize,
}

fn publish(subject: &str, reply: &str, payload: &str, out: &mut Vec<u8>) {
    let _ = write!(out, "PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len());
}

/// Publishes with the header by which JetStream drops duplicates.
fn publish_with_key(subject: &str, reply: &str, key: &str, payload: &str, out: &mut Vec<u8>) {
    let head = format!("NATS/1.0\r\nNats-Msg-Id: {key}\r\n\r\n");
    let _ = write!(out, "HPUB {subject} {reply} {} {}\r\n{head}{payload}\r\n", head.len(), head.len() + payload.len());
}

/// Connects and subscribes to `inbox`.
fn connect(address: SocketAddr, inbox: &str) -> io::Result<TcpStream> {
    let mut stream = driver::connect(address)?;
    stream.write_all(format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {inbox} 1\r\n").as_bytes())?;
    Ok(stream)
}

/// A cluster ignores or refuses requests until it has a leader, so this retries.
fn call_api(address: SocketAddr, subject: &str, body: &str) -> io::Result<()> {
    retry(|| {
        let (mut stream, mut request) = (connect(address, "api")?, Vec::new());
        publish(&format!("$JS.API.{subject}"), "api", body, &mut request);
        stream.write_all(&request)?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut lines = BufReader::new(stream).lines();
        let response = lines.find(|line| line.as_ref().map_or(true, |line| line.starts_with('{')));
        let response = response.ok_or(io::ErrorKind::UnexpectedEof)??;
        if response.contains(r#""error""#) { Err(unexpected(response.as_bytes())) } else { Ok(()) }
    })
}

impl JetStream {
    pub(crate) fn start(program: &str, setup: &Setup, scratch: &Scratch, layout: Layout) -> io::Result<JetStream> {
        let listeners: io::Result<Vec<_>> = (0..layout.nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
        let links = listeners?.iter().map(TcpListener::local_addr).collect::<io::Result<Vec<_>>>()?;
        let routes: Vec<String> = links.iter().map(|link| format!("nats://{link}")).collect();
        let mut servers = Vec::new();
        for (node, link) in links.iter().enumerate() {
            let (store, file) = (scratch.path(&node.to_string()), scratch.path(&format!("{node}.conf")));
            let mut config =
                format!("server_name: n{node}\njetstream {{ store_dir: {store:?}, sync_interval: always }}\n");
            if layout.nodes > 1 {
                config += &format!("cluster {{ name: bench, listen: \"{link}\", routes: {routes:?} }}\n");
            }
            std::fs::write(&file, config)?;
            let command = format!("{program} -c '{file}' -a 127.0.0.1 -p {{port}} -l '{file}.log'");
            servers.push(Server::start(&command, setup.server_core, false, &[])?);
        }
        let address = cyclic(&servers, 0)?.address;
        let (retention, replicas) =
            (if layout.retention == Retention::Queue { "workqueue" } else { "limits" }, layout.nodes);
        let stream = format!(
            r#"{{"name":"s","subjects":["s.*"],"storage":"file","retention":"{retention}","num_replicas":{replicas}}}"#
        );
        call_api(address, "STREAM.CREATE.s", &stream)?;
        if layout.retention == Retention::Queue {
            let consumer = r#"{"stream_name":"s","config":{"durable_name":"workers","ack_policy":"explicit","max_ack_pending":-1}}"#;
            call_api(address, "CONSUMER.DURABLE.CREATE.s.workers", consumer)?;
        }
        // A node drops publishes until it has learned of the stream's subject.
        servers.iter().try_for_each(|server| call_api(server.address, "STREAM.INFO.s", ""))?;
        Ok(JetStream { servers, channels: layout.channels })
    }

    fn client(&self, inbox: String, index: usize, batch: usize, role: Role) -> io::Result<Connection> {
        let stream = connect(cyclic(&self.servers, index)?.address, &inbox)?;
        Ok(Connection::new(stream, NatsClient { inbox, batch, role }))
    }
}

impl System for JetStream {
    fn servers(&self) -> &[Server] {
        &self.servers
    }

    fn publisher(&self, index: usize, format: Format) -> io::Result<Connection> {
        let role = Role::Publisher { messages: Box::new(Messages::new(index)), format, channels: self.channels };
        self.client(format!("p{index}"), index, format.batch(), role)
    }

    fn worker(&self, index: usize, batch: usize) -> io::Result<Connection> {
        self.client(format!("w{index}"), index, batch, Role::Worker { received: 0 })
    }
}

enum Role {
    Publisher { messages: Box<Messages>, format: Format, channels: usize },
    Worker { received: usize },
}

struct NatsClient {
    inbox: String,
    batch: usize,
    role: Role,
}

impl Client for NatsClient {
    fn request(&mut self, out: &mut Vec<u8>) {
        match &mut self.role {
            Role::Publisher { messages, format, channels } => {
                for _ in 0..self.batch {
                    let subject = format!("s.{}", messages.channel(*channels));
                    match format.new_key() {
                        Some(key) => publish_with_key(&subject, &self.inbox, &key, messages.payload(), out),
                        None => publish(&subject, &self.inbox, messages.payload(), out),
                    }
                }
            }
            Role::Worker { .. } => {
                publish("$JS.API.CONSUMER.MSG.NEXT.s.workers", &self.inbox, &self.batch.to_string(), out)
            }
        }
    }

    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let Some((head, start)) = line(input) else { return Ok((0, 0)) };
        let mut words = head.split(|byte| *byte == b' ');
        match words.next().unwrap_or_default() {
            b"MSG" => {}
            b"INFO" => return Ok((start, 0)),
            b"PING" => return out.write_all(b"PONG\r\n").map(|()| (start, 0)),
            _ => return Err(unexpected(input)),
        }
        let end = start + words.next_back().and_then(number).ok_or_else(|| unexpected(input))? + 2;
        let Some(payload) = input.get(start..end) else { return Ok((0, 0)) };
        match (&mut self.role, words.nth(2).filter(|reply| !reply.is_empty())) {
            (Role::Publisher { .. }, _) if payload.starts_with(br#"{"stream""#) => Ok((end, 1)),
            (Role::Worker { .. }, None) if payload == b"\r\n" => Ok((end, 1)),
            (Role::Worker { received }, Some(ack)) => {
                publish(&String::from_utf8_lossy(ack), &self.inbox, "", out);
                *received += 1;
                if *received % self.batch == 0 {
                    self.request(out);
                }
                Ok((end, 0))
            }
            _ => Err(unexpected(input)),
        }
    }
}
