//! What the shards of a node start from, and the checks and messages at startup.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::api::routes::Routes;
use crate::base::text::shorten;
use crate::config::{Config, Options};
use crate::control_plane::Founders;
use crate::effect::FileName;
use crate::settings::{Listener, Rule, VERSION};
use crate::telemetry::event::{Event, LogEvent};
use crate::users::namespaces::Namespaces;
use crate::web::{Pages, base_urls};
use crate::webhook::pusher_urls;

/// The user in the suggestion of the greeting.
const EXAMPLE_USER: &str = "ada";

/// The initial state that all shards of a node share.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The node's configuration.
    pub config: Arc<Config>,
    /// The web pages. Without them, a request for a page gets 404.
    pub pages: Option<Arc<dyn Pages>>,
    /// Random bytes from the operating system, or from a test's seed. They are the only source of randomness.
    pub key: [u8; 32],
    /// The port that clients use. A channel's `port` shows it.
    pub public_port: u16,
    /// The port that other nodes dial: `WRS_NODE_PORT`, or the port that the system has chosen for 0.
    pub node_port: u16,
    /// For shard 0: the files of the data directory in the order of their names, or `None` without a directory.
    pub stored: Option<Vec<(FileName, Bytes)>>,
    /// For simulations: a preconfigured cluster.
    pub founders: Option<Founders>,
}

impl Boot {
    /// Describes a node that listens on `port` and has no stored data. To serve the web pages, pass `wrs_pages::new` as `pages`.
    pub fn new(config: Arc<Config>, key: [u8; 32], port: u16, pages: Option<Arc<dyn Pages>>) -> Self {
        let public_port = config.public_api_port.unwrap_or(port);
        let node_port = config.node_port;
        Boot { config, pages, key, public_port, node_port, stored: None, founders: None }
    }

    /// Returns a copy without the stored data, for a shard other than 0.
    pub fn for_sibling(&self) -> Self {
        let (config, pages, founders) = (self.config.clone(), self.pages.clone(), self.founders.clone());
        Boot { config, pages, stored: None, founders, ..*self }
    }

    /// The address of the cluster port, or `None` if the node must open none because it has an API token and no cluster secret.
    pub fn node_address(&self) -> Option<SocketAddr> {
        let config = self.config.to_internal();
        config.has_cluster_port().then(|| SocketAddr::new(config.node_bind(), self.node_port))
    }

    /// The text for a user who starts the node in a terminal. `port` is the one that it listens on.
    pub fn greeting(&self, runtime: &str, port: u16) -> String {
        let base = self.client_url(port);
        let header = if self.config.auth.is_some() { "-H 'Authorization: Bearer API-TOKEN' " } else { "" };
        let suggestion = format!(
            "open {base}/client in a browser, or create a channel:\n  \
             curl {header}-d '{{\"pattern\":\"pub-sub\"}}' {base}/channels"
        );
        self.greeting_around(runtime, port, &suggestion)
    }

    /// Like [`Boot::greeting`], but suggests a named channel if the options let a user join one. `command` is the start of a
    /// command line that runs this program with the same configuration.
    pub fn greeting_with_options(&self, runtime: &str, port: u16, options: &Options, command: &str) -> String {
        let config = options.to_internal(&self.config);
        let channel = config.jwt.secret.as_ref().and_then(|_| Namespaces::of(&config).example_channel(EXAMPLE_USER));
        let Some(channel) = channel else { return self.greeting(runtime, port) };
        let base = self.client_url(port);
        let suggestion = format!(
            "to join {channel} as {EXAMPLE_USER}, sign a token and paste it into the test client:\n  \
             {command} jwt {EXAMPLE_USER}\n  \
             {base}/client#id={}",
            channel.replace('+', "%2B")
        );
        self.greeting_around(runtime, port, &suggestion)
    }

    fn greeting_around(&self, runtime: &str, port: u16, suggestion: &str) -> String {
        let (local, base) = (self.local_url(port), self.client_url(port));
        let joining = match self.node_address() {
            Some(address) => format!("other nodes join at {address}"),
            None => "other nodes cannot join without a cluster secret".to_owned(),
        };
        format!(
            "wrs {VERSION} ({runtime}, {} shards, up to {} clients) listening on {local}\n\
             {suggestion}\n\
             the manual is at {base}/readme; {joining}; stop with Ctrl-C",
            self.config.shards, self.config.clients_max
        )
    }

    /// The URL to suggest to a user. Behind a proxy or in a container, only the public port leads to the node.
    fn client_url(&self, port: u16) -> String {
        match self.config.public_api_port {
            Some(public_port) => base_urls(self.config.public_ssl, &self.config.domain, public_port).0,
            None => self.local_url(port),
        }
    }

    /// The URL at which this machine reaches the node.
    fn local_url(&self, port: u16) -> String {
        let scheme = if self.config.tls.is_some() { "https" } else { "http" };
        let host = match self.config.bind {
            address if address.is_unspecified() => "127.0.0.1".to_owned(),
            std::net::IpAddr::V6(address) => format!("[{address}]"),
            address => address.to_string(),
        };
        format!("{scheme}://{host}:{port}")
    }

    /// The log event that reports the node's client limit, for logs that do not get the [greeting](Self::greeting).
    pub fn client_limit_event(&self) -> LogEvent {
        LogEvent(Event::ClientLimit { clients: self.config.clients_max })
    }

    /// The event to log once a listener is bound to `port`.
    pub fn listener_event(&self, listener: &Listener, port: u16) -> LogEvent {
        let address = SocketAddr::new(listener.address().ip(), port);
        let channel = listener.channel.as_ref().map(|channel| channel.label(self.config.id_length)).unwrap_or_default();
        LogEvent(Event::ListenerStarted { url: format!("{}://{address}/{channel}", listener.protocol.scheme()) })
    }

    /// The warnings about `WRS_AUTH_RESOURCES`, one line each. Parsing returns all other warnings.
    pub fn warnings(&self) -> Vec<String> {
        check_rules(&self.config).unwrap_or_else(|why| vec![why])
    }
}

/// Checks the URLs in the configuration.
///
/// # Errors
/// The variable that has an invalid URL, and why.
pub fn check_urls(config: &Config) -> Result<(), String> {
    pusher_urls(&config.to_internal()).map(drop).map_err(|why| format!("WRS_PUSHER_HOOK {why}"))
}

/// Returns a warning for each rule of `WRS_AUTH_RESOURCES` that matches no route.
///
/// # Errors
/// No rule matches a route. The node must not start, because it would be unprotected.
pub fn check_rules(config: &Config) -> Result<Vec<String>, String> {
    let Some(auth) = &config.auth else { return Ok(Vec::new()) };
    let examples = Routes::of(&config.to_internal()).examples();
    let routes: Vec<(&str, &str)> = examples.iter().map(|(method, path)| (*method, path.as_str())).collect();
    let idle: Vec<&str> = auth.rules.idle(&routes).map(Rule::text).filter(|rule| !mentions_name(rule)).collect();
    if idle.len() == auth.rules.count() {
        let written = shorten(&idle.join(" "));
        let right = "valid examples are DELETE:/channels and manage";
        return Err(format!(
            "WRS_AUTH_RESOURCES={written:?}: no rule matches a route, so nothing is protected; {right}"
        ));
    }
    Ok(idle.iter().map(|rule| format!("WRS_AUTH_RESOURCES: the rule {rule} matches no route")).collect())
}

/// Whether a rule is about particular channel names, which no example can stand for.
fn mentions_name(rule: &str) -> bool {
    let namespace = rule.split_once("/channels/").and_then(|(_, rest)| rest.split_once(':'));
    namespace.is_some_and(|(namespace, _)| !namespace.is_empty() && !namespace.ends_with(['/', '?']))
}
