//! A server that is set up for an application with users.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
pub(crate) use wrs_benches::load::scratch::Scratch;
use wrs_benches::load::server::Server;
pub(crate) use wrs_benches::load::tokens::{API_TOKEN, AUTH, jwt, without_quotas};

use crate::client::Client;
use crate::setup::Setup;
use crate::transport::Transport;

/// How long [`wait_until`] waits.
const PATIENCE: Duration = Duration::from_secs(60);

/// The value of a metric without labels.
pub(crate) fn metric(server: &Server, name: &str) -> io::Result<usize> {
    let text = Client::connect(server.address)?.call("GET", &format!("/metrics?auth={API_TOKEN}"), b"")?;
    let value = String::from_utf8_lossy(&text).lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| io::Error::other(format!("the server has no metric {name}")))
}

pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let start = Instant::now();
    while !holds()? {
        if start.elapsed() > PATIENCE {
            return Err(io::Error::other(format!("timed out waiting until {what}")));
        }
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Sends each stream its request.
pub(crate) fn send_all(streams: &[TcpStream], requests: &[Vec<u8>]) -> io::Result<()> {
    streams.iter().zip(requests).try_for_each(|(mut stream, request)| stream.write_all(request))
}

/// One node that serves all transports. Every user may subscribe to the channels of its namespace `room`.
pub(crate) struct App {
    pub server: Server,
    json_lines: SocketAddr,
}

impl App {
    /// `options` are further fields of the namespace, each with a comma after it.
    pub(crate) fn start(setup: &Setup, options: &str, settings: &[(&str, &str)]) -> io::Result<Self> {
        let allow = r#""allow":[{"channels":"room:*","may":["receive"]}]"#;
        let namespaces = format!(r#"{{"room":{{"pattern":"pub-sub",{options}"maxChannels":100000,{allow}}}}}"#);
        let json_lines = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let listen = format!("json://{json_lines}");
        let own = [
            ("WRS_NAMESPACES", namespaces.as_str()),
            ("WRS_LISTEN", &listen),
            ("WRS_GRPC", "true"),
            ("WRS_SOCKJS", "true"),
            ("WRS_SOCKETCLUSTER", "room,rpc"),
        ];
        Ok(App { server: setup.start_one(&[&AUTH[..], &own, settings].concat())?, json_lines })
    }

    pub(crate) fn address(&self, transport: Transport) -> SocketAddr {
        if transport == Transport::JsonLines { self.json_lines } else { self.server.address }
    }

    /// Opens connections that have sent nothing yet.
    pub(crate) fn connect(&self, transport: Transport, count: usize) -> io::Result<Vec<TcpStream>> {
        (0..count).map(|_| TcpStream::connect(self.address(transport))).collect()
    }

    /// Sends a request with the API token.
    pub(crate) fn manage(&self, method: &str, path: &str) -> io::Result<Value> {
        let body = Client::connect(self.server.address)?.call(method, &format!("{path}?auth={API_TOKEN}"), b"")?;
        Ok(serde_json::from_slice(&body)?)
    }

    pub(crate) fn subscribers(&self, channel: &str) -> io::Result<usize> {
        let count =
            self.manage("GET", &format!("/channels/{channel}"))?.pointer("/data/clients").and_then(Value::as_u64);
        count.map(|count| count as usize).ok_or_else(|| io::Error::other("the channel has no client count"))
    }

    /// Waits until the server has used almost no CPU time for a second.
    pub(crate) fn wait_until_idle(&self) -> io::Result<()> {
        wait_until("the server is idle", || {
            let before = self.server.process().cpu()?;
            sleep(Duration::from_secs(1));
            Ok(self.server.process().cpu()? - before < Duration::from_millis(100))
        })
    }
}
