//! The baseline in `benches/peers/gateway`: Node.js in front of Valkey. It gets the same requests as wrs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value;
use wrs_benches::load::server::Server;
use wrs_benches::load::shipped::{self, Backend};
use wrs_benches::load::tokens::{JWT_SECRET, jwt};

use crate::app::{self, LOG};
use crate::driver::{self, Connection};
use crate::js_client::JsClient;
use crate::setup::{Format, Layout, Retention, Scratch, Setup, System, TRIMMED_SIZE};
use crate::valkey::Valkey;

pub struct Gateway {
    /// The gateway and its Valkey. They share a core, and the CPU time of both counts.
    servers: [Server; 2],
    address: SocketAddr,
    channels: Arc<[String]>,
}

impl Gateway {
    pub fn start(program: &str, valkey: &str, setup: &Setup, scratch: &Scratch, layout: Layout) -> io::Result<Gateway> {
        let valkey = Valkey::start(valkey, setup, scratch, layout)?.into_server();
        let history_size = if layout.retention == Retention::Trim { TRIMMED_SIZE.to_string() } else { String::new() };
        let command = format!("{program} {{port}} {} {history_size}", valkey.address.port());
        let environment = [("JWT_SECRET".to_owned(), JWT_SECRET.to_owned())];
        let gateway = Server::start(&command, setup.server_core, false, &environment)?;
        let channels = shipped::channel_names(LOG, layout.channels);
        Ok(Gateway { address: gateway.address, servers: [gateway, valkey], channels })
    }
}

impl System for Gateway {
    fn servers(&self) -> &[Server] {
        &self.servers
    }

    fn publisher(&self, index: usize, format: Format) -> io::Result<Connection> {
        let channels = self.channels.clone();
        match format {
            Format::Js => app::user(self.address, index, None, JsClient::new(channels, index)),
            Format::Package => {
                let token = jwt(&format!("user{index}"), Value::Null);
                Ok(Connection::new(driver::connect(self.address)?, Backend::new(&token, channels, index)))
            }
            Format::Plain { .. } => Err(io::Error::other("the gateway accepts only what the shipped clients send")),
        }
    }
}
