//! wrs as an application uses it: named channels, users with JWTs on `/connect`, and a backend that posts.

use std::io;
use std::net::SocketAddr;

use serde_json::{Value, json};
use wrs_benches::load::conn;
use wrs_benches::load::server::Server;
use wrs_benches::load::service::Room;
use wrs_benches::load::shipped::{Backend, channel_names};
use wrs_benches::load::tokens::{API_TOKEN, AUTH, jwt, without_quotas};

use crate::driver::{self, Client, Connection};
use crate::setup::{Scratch, Setup, TRIMMED_SIZE, retry};
use crate::wrs;

/// The namespace of channels without a history.
pub(crate) const PLAIN: &str = "plain";
/// The namespace of channels with presence and a history in memory.
pub(crate) const CHAT: &str = "chat";
/// The namespace of durable histories.
pub(crate) const LOG: &str = "log";
/// The namespace of short durable histories.
pub(crate) const TRIMMED: &str = "trimmed";
/// The namespace of work queues.
pub(crate) const JOBS: &str = "jobs";

/// The environment variables of one node.
pub(crate) fn environment(
    setup: &Setup,
    scratch: &Scratch,
    node: usize,
    settings: &[(&str, &str)],
) -> Vec<(String, String)> {
    let allow = |name| json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
    let namespaces = without_quotas(json!({
        PLAIN: {"pattern": "pub-sub", "allow": allow(PLAIN)},
        CHAT: {"pattern": "pub-sub", "history": true, "presence": true, "allow": allow(CHAT)},
        LOG: {"pattern": "pub-sub", "durable": true, "maxChannels": 20_000, "allow": allow(LOG)},
        TRIMMED: {
            "pattern": "pub-sub", "durable": true, "history": {"size": TRIMMED_SIZE}, "maxChannels": 200_000,
            "allow": allow(TRIMMED),
        },
        JOBS: {"pattern": "work-queue", "queue": {"size": 2_000_000, "bytes": "1GiB"}, "allow": allow(JOBS)},
    }));
    let own = [("WRS_NAMESPACES", namespaces.as_str()), ("WRS_MAX_STARTUP_DELAY", "0")];
    let mut environment = wrs::environment(setup, scratch, node);
    environment
        .extend([&AUTH, &own[..], settings].concat().iter().map(|(name, value)| ((*name).into(), (*value).into())));
    environment
}

/// Opens `/connect` for a user, and waits until its subscription is open if it has one.
pub(crate) fn user(
    address: SocketAddr,
    index: usize,
    channel: Option<&str>,
    client: impl Client + 'static,
) -> io::Result<Connection> {
    let channels = channel.map(|channel| format!("&channels={channel}")).unwrap_or_default();
    let path = format!("/connect?keys=strict&token={}{channels}", jwt(&format!("user{index}"), Value::Null));
    let mut stream = driver::connect(address)?;
    let input = conn::upgrade(&mut stream, &Room::plain(address, path))?;
    let greeting = if channel.is_some() { r#""event":"open""# } else { r#""event":"hello""# };
    let input = driver::read_until(&mut stream, input, greeting)?;
    Ok(Connection::new(stream, client).with_input(input))
}

/// Connects `count` backends that publish like the client packages, at random to the first `channels` channels of a
/// namespace.
pub(crate) fn publishers(
    address: SocketAddr,
    token: &str,
    count: usize,
    namespace: &str,
    channels: usize,
) -> io::Result<Vec<Connection>> {
    let channels = channel_names(namespace, channels);
    let connect = |index| Ok(Connection::new(driver::connect(address)?, Backend::new(token, channels.clone(), index)));
    (0..count).map(connect).collect()
}

pub(crate) struct App {
    pub server: Server,
}

impl App {
    /// Starts a server, without waiting for its storage to open.
    pub(crate) fn start(setup: &Setup, scratch: &Scratch, settings: &[(&str, &str)]) -> io::Result<App> {
        App::start_build(&setup.wrs, setup, scratch, settings)
    }

    /// Like [`App::start`], with a given build of wrs.
    pub(crate) fn start_build(
        program: &str,
        setup: &Setup,
        scratch: &Scratch,
        settings: &[(&str, &str)],
    ) -> io::Result<App> {
        let environment = environment(setup, scratch, 0, settings);
        Ok(App { server: Server::start(program, setup.server_core, true, &environment)? })
    }

    /// Starts a server with `channels` durable histories.
    pub(crate) fn with_logs(setup: &Setup, scratch: &Scratch, channels: usize) -> io::Result<App> {
        let app = App::start(setup, scratch, &[])?;
        for number in 0..channels {
            retry(|| app.manage("POST", &format!("/channels/{LOG}:{number}/messages"), "first"))?;
        }
        Ok(app)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.server.address
    }

    pub(crate) fn manage(&self, method: &str, path: &str, body: &str) -> io::Result<Value> {
        let separator = if path.contains('?') { '&' } else { '?' };
        wrs::request(self.address(), method, &format!("{path}{separator}auth={API_TOKEN}"), body)
    }

    /// Connects a backend that posts batches at random to the first `channels` channels of a namespace.
    pub(crate) fn backend(
        &self,
        namespace: &str,
        channels: usize,
        index: usize,
        batch: usize,
    ) -> io::Result<Connection> {
        let paths = (0..channels).map(|number| format!("/channels/{namespace}:{number}/messages?auth={API_TOKEN}"));
        wrs::publisher(self.address(), paths.collect(), index, batch)
    }
}
