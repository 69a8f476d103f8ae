//! wrs in the throughput cells: named channels on one node or three, and clients with JWTs.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use wrs_benches::load::cluster::Cluster;
use wrs_benches::load::server::Server;
use wrs_benches::load::service::{Room, call};
use wrs_benches::load::shipped::{self, Backend};
use wrs_benches::load::tokens::{API_TOKEN, jwt};
use wrs_benches::load::{conn, http};

use crate::app::{self, JOBS, LOG, TRIMMED};
use crate::driver::{self, Client, Connection};
use crate::js_client::JsClient;
use crate::setup::{Format, Layout, Retention, Scratch, Setup, System, cyclic, retry};
use crate::wrs::{self, Worker};

/// The channels that one request creates.
const CREATE_BATCH: usize = 500;

pub(crate) struct Relay {
    cluster: Cluster,
    channels: Arc<[String]>,
}

impl Relay {
    pub(crate) fn start(program: &str, setup: &Setup, scratch: &Scratch, layout: Layout) -> io::Result<Relay> {
        let environment = |node| app::environment(setup, scratch, node, &[]);
        let cluster = Cluster::start(program, setup.server_core, layout.nodes, true, environment)?;
        let address = cyclic(&cluster.nodes, 0)?.address;
        let namespace = match layout.retention {
            Retention::Keep => LOG,
            Retention::Trim => TRIMMED,
            Retention::Queue => JOBS,
        };
        let channels = shipped::channel_names(namespace, layout.channels);
        if layout.retention == Retention::Queue {
            let path = format!("/channels/{JOBS}:0?auth={API_TOKEN}");
            retry(|| wrs::request(address, "PUT", &path, "{}"))?;
        } else {
            channels.chunks(CREATE_BATCH).try_for_each(|names| retry(|| publish_first(address, names)))?;
        }
        // The storage starts with the first durable channel.
        cluster.nodes.iter().try_for_each(|node| wrs::wait_for_voters(node.address, layout.nodes))?;
        Ok(Relay { cluster, channels })
    }

    fn address(&self, index: usize) -> io::Result<SocketAddr> {
        cyclic(&self.cluster.nodes, index).map(|node| node.address)
    }
}

fn publish_first(address: SocketAddr, channels: &[String]) -> io::Result<()> {
    let (path, body) =
        (format!("/messages?auth={API_TOKEN}"), json!({"messages": [{"channels": channels, "data": "first"}]}));
    shipped::check_receipts(call(&mut driver::connect(address)?, address, "POST", &path, &body.to_string())?.as_bytes())
}

fn token(index: usize) -> String {
    jwt(&format!("user{index}"), Value::Null)
}

impl System for Relay {
    fn servers(&self) -> &[Server] {
        &self.cluster.nodes
    }

    fn publisher(&self, index: usize, format: Format) -> io::Result<Connection> {
        let (address, token) = (self.address(index)?, token(index));
        match format {
            Format::Js => app::user(address, index, None, JsClient::new(self.channels.clone(), index)),
            Format::Package => {
                Ok(Connection::new(driver::connect(address)?, Backend::new(&token, self.channels.clone(), index)))
            }
            Format::Plain { batch } => {
                let paths = self.channels.iter().map(|channel| format!("/channels/{channel}/messages?token={token}"));
                wrs::publisher(address, paths.collect(), index, batch)
            }
        }
    }

    fn worker(&self, index: usize, batch: usize) -> io::Result<Connection> {
        let path = format!("/channels/{JOBS}:0/connect?token={}&prefetch={batch}&confirm=true", token(index));
        let room = Room::plain(self.address(index)?, path);
        let mut stream = driver::connect(room.address)?;
        let input = conn::upgrade(&mut stream, &room)?;
        Ok(Connection::new(stream, Worker).with_input(input))
    }

    fn reader(&self) -> io::Result<Connection> {
        let path = format!("/channels/{}/messages?since=-1&token={}", cyclic(&self.channels, 0)?, token(0));
        Ok(Connection::new(driver::connect(self.address(0)?)?, NewestReader { path }))
    }

    fn stream(&self, index: usize) -> io::Result<[Connection; 2]> {
        let (address, channel, token) = (self.address(index)?, cyclic(&self.channels, index)?, token(index));
        let mut reader = driver::connect(address)?;
        write!(reader, "GET /channels/{channel}/events?token={token} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        driver::read_until(&mut reader, Vec::new(), "wrs.open")?;
        let writer = Backend::new(&token, [channel.clone()].into(), index);
        Ok([Connection::new(driver::connect(address)?, writer), Connection::new(reader, driver::PayloadCounter)])
    }
}

struct NewestReader {
    path: String,
}

impl Client for NewestReader {
    fn request(&mut self, out: &mut Vec<u8>) {
        let _ = write!(out, "GET {} HTTP/1.1\r\nHost: localhost\r\n\r\n", self.path);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        Ok(http::response(input)?.map_or((0, 0), |(length, _)| (length, 1)))
    }
}
