//! Clients of wrs: management requests, publishers of plain batches over HTTP, and workers on a WebSocket.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value;
use wrs_benches::load::cluster::{Cluster, has_voters};
use wrs_benches::load::service::{Room, call};
use wrs_benches::load::wire::Wire;
use wrs_benches::load::{frame, http};

use crate::driver::{self, Client, Connection, MESSAGE_SIZE, Messages, unexpected};
use crate::setup::{Scratch, Setup, retry};

pub(crate) const HISTORY: &str = r#"{"pattern":"pub-sub","durable":true}"#;
pub(crate) const QUEUE: &str = r#"{"pattern":"work-queue","queue":{"size":2000000,"bytes":"1GiB"}}"#;

#[derive(Clone)]
pub(crate) struct Channel {
    id: String,
    token: String,
}

pub(crate) fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<Value> {
    Ok(serde_json::from_str(&call(&mut driver::connect(address)?, address, method, path, body)?)?)
}

impl Channel {
    pub(crate) fn create(address: SocketAddr, settings: &str) -> io::Result<Channel> {
        let response = retry(|| request(address, "POST", "/channels", settings))?;
        let text = |pointer| response.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        Ok(Channel { id: text("/data/id"), token: text("/token") })
    }

    pub(crate) fn path(&self, resource: &str, query: &str) -> String {
        format!("/channels/{}{resource}?token={}{query}", self.id, self.token)
    }

    pub(crate) fn room(&self, address: SocketAddr, query: &str) -> Room {
        Room { address, path: self.path("/connect", query), wire: Wire::Plain }
    }
}

pub(crate) fn environment(setup: &Setup, scratch: &Scratch, node: usize) -> Vec<(String, String)> {
    let mut environment = setup.environment();
    environment.push(("WRS_DATA_DIR".to_owned(), scratch.path(&node.to_string())));
    environment.push(("WRS_PING_INTERVAL".to_owned(), "0".to_owned()));
    environment
}

pub(crate) fn start_cluster(setup: &Setup, scratch: &Scratch, nodes: usize) -> io::Result<Cluster> {
    Cluster::start(&setup.wrs, setup.server_core, nodes, true, |node| environment(setup, scratch, node))
}

pub(crate) fn wait_for_voters(address: SocketAddr, count: usize) -> io::Result<()> {
    retry(|| has_voters(address, count)?.then_some(()).ok_or_else(|| io::Error::other("the storage is not ready")))
}

/// A client that posts to random ones of `paths`.
pub(crate) fn publisher(
    address: SocketAddr,
    paths: Arc<[String]>,
    index: usize,
    batch: usize,
) -> io::Result<Connection> {
    Ok(Connection::new(driver::connect(address)?, Publisher { paths, batch, messages: Messages::new(index) }))
}

struct Publisher {
    paths: Arc<[String]>,
    batch: usize,
    messages: Messages,
}

impl Client for Publisher {
    fn request(&mut self, out: &mut Vec<u8>) {
        let path = self.paths.get(self.messages.channel(self.paths.len())).map_or("", String::as_str);
        let kind = if self.batch > 1 { "Content-Type: application/x-ndjson\r\n" } else { "" };
        let length = self.batch * (MESSAGE_SIZE + 1) - 1;
        let _ = write!(out, "POST {path} HTTP/1.1\r\nHost: localhost\r\n{kind}Content-Length: {length}\r\n\r\n");
        for _ in 0..self.batch {
            let _ = writeln!(out, "{}", self.messages.payload());
        }
        out.pop();
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        Ok(http::response(input)?.map_or((0, 0), |(length, _)| (length, self.batch as u64)))
    }
}

/// Acknowledges each task as it arrives.
pub(crate) struct Worker;

impl Client for Worker {
    fn request(&mut self, _: &mut Vec<u8>) {}

    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let (mut confirmed, mut error) = (0, None);
        let used = frame::scan(input, |_, message| {
            match message.strip_prefix(br#"{"lease":""#).and_then(|rest| rest.split(|byte| *byte == b'"').next()) {
                Some(lease) => frame::text(&[br#"{"ack":""#, lease, br#""}"#].concat(), out),
                None if message == br#"{"type":"ok"}"# => confirmed += 1,
                None => error = Some(unexpected(message)),
            }
        })?;
        error.map_or(Ok((used, confirmed)), Err)
    }
}
