//! The settings. Use the defaults, or parse flags and variables with [`Options::parse_os`].
//!
//! [`Config`] has the basic settings as public fields. [`Options`] has those that need further work from the host, and they
//! apply only if the host passes them to its shards.

pub(crate) mod file;
pub(crate) mod users;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::bridge;
use crate::settings::{self as internal, Invocation, Sources};
pub use crate::settings::{
    AddressBlock, Auth, BridgeServer, BridgeSettings, BridgeSystem, Command, ConfigError, HostFacts, KeySource,
    Listener, LogFormat, NodeAddress, Origin, Origins, Proxy, PusherApp, Rules, Secret, Subcommand, TlsPaths,
};
use crate::telemetry::event::{Level, LogEvent};

/// Defines [`Config`] and both conversions.
macro_rules! config {
    ($($(#[$doc:meta])* pub $field:ident: $type:ty,)*) => {
        /// The settings that a host can read and change. The manual's page on settings describes them.
        ///
        /// After parsing, every field is valid and consistent with the others. If you change one, keep it so.
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl Config {
            pub(crate) fn from_internal(config: internal::Config) -> Self {
                Config { $($field: config.$field,)* }
            }

            /// Returns these settings, with all others from `rest`.
            fn merge(&self, rest: internal::Config) -> internal::Config {
                internal::Config { $($field: Clone::clone(&self.$field),)* ..rest }
            }
        }
    };
}

config! {
    /// `WRS_API_PORT`.
    pub api_port: u16,
    /// `WRS_BIND`.
    pub bind: IpAddr,
    /// `WRS_PUBLIC_API_PORT`. `None` means the port that the node listens on.
    pub public_api_port: Option<u16>,
    /// `WRS_DOMAIN`. An IPv6 address is in brackets.
    pub domain: String,
    /// `WRS_TOKEN_LENGTH`. In hexadecimal digits.
    pub token_length: usize,
    /// `WRS_ID_LENGTH`. The hexadecimal digits in each of the two groups of a channel id.
    pub id_length: usize,
    /// `WRS_AUTH`. `None` protects nothing.
    pub auth: Option<Auth>,
    /// `WRS_AUTH_TOKEN`. Client commands send it even if `auth` is `None`.
    pub api_token: Option<Secret>,
    /// `WRS_SSL`. `None` serves plain HTTP.
    pub tls: Option<TlsPaths>,
    /// `WRS_PUBLIC_SSL`.
    pub public_ssl: bool,
    /// `WRS_BROWSER_ONLY`.
    pub browser_only: bool,
    /// `WRS_README_PATH`. `None` means the built-in manual.
    pub readme_path: Option<PathBuf>,
    /// `WRS_NODE_PORT`.
    pub node_port: u16,
    /// `WRS_NODE_HEARTBEAT`. It is less than `election_timeout_min`.
    pub heartbeat: Duration,
    /// `WRS_NODE_MIN_ELECTION_TIMEOUT`.
    pub election_timeout_min: Duration,
    /// `WRS_NODE_MAX_ELECTION_TIMEOUT`.
    pub election_timeout_max: Duration,
    /// `WRS_NODE_SNAPSHOT_LENGTH`.
    pub snapshot_length: u64,
    /// `WRS_NODE_ADDRESS`. `None` means the address that the first peer sees.
    pub node_address: Option<NodeAddress>,
    /// `WRS_NODE_SSL_CERT_PATH`, `WRS_NODE_SSL_KEY_PATH`. Every certificate in the file is trusted, and the one that matches the key is presented.
    pub node_tls: Option<TlsPaths>,
    /// `WRS_MAX_STARTUP_DELAY`.
    pub startup_delay_max: Duration,
    /// `WRS_DEBUG`.
    pub debug: bool,
    /// `WRS_LOG_FORMAT`.
    pub log_format: LogFormat,
    /// `WRS_MAX_MESSAGE_SIZE`. It applies after fragments are joined and decompressed.
    pub message_bytes_max: usize,
    /// `WRS_MAX_BODY_SIZE`.
    pub body_bytes_max: usize,
    /// `WRS_SEND_BUFFER`. It is at least twice `message_bytes_max`.
    pub send_buffer_bytes_max: usize,
    /// `WRS_MAX_UNSENT`. It is at least twice `message_bytes_max`.
    pub unsent_bytes_max: usize,
    /// `WRS_HISTORY_MEMORY`.
    pub history_bytes_max: usize,
    /// `WRS_HOOKS`.
    pub hooks: bool,
    /// `WRS_PUSHER_APP`.
    pub pusher: Vec<PusherApp>,
    /// `WRS_PUSHER_HOOK`. The URL for all apps, and `ID:URL` for each app with its own, separated by spaces.
    pub pusher_hook: Option<String>,
    /// `WRS_HOOKS_ALLOW`.
    pub hooks_allow: Vec<AddressBlock>,
    /// `WRS_MAX_HEADER_SIZE`.
    pub header_bytes_max: usize,
    /// `WRS_MAX_CHANNELS`.
    pub channels_max: u64,
    /// `WRS_MAX_CLIENTS`.
    pub clients_max: u64,
    /// `WRS_MAX_MESSAGE_RATE`. 0 is no limit.
    pub message_rate_max: u64,
    /// `WRS_MAX_CREATE_RATE`. 0 is no limit.
    pub create_rate_max: u64,
    /// `WRS_MAX_CLIENTS_PER_ADDRESS`. 0 is no limit.
    pub clients_per_address_max: u64,
    /// `WRS_TRUSTED_PROXIES`.
    pub trusted_proxies: Vec<AddressBlock>,
    /// `WRS_PING_INTERVAL`. `None` sends no pings.
    pub ping_interval: Option<Duration>,
    /// `WRS_HANDSHAKE_TIMEOUT`.
    pub handshake_timeout: Duration,
    /// `WRS_KEEPALIVE_TIMEOUT`.
    pub keepalive_timeout: Duration,
    /// `WRS_DRAIN_DELAY`.
    pub drain_delay: Duration,
    /// `WRS_DRAIN_TIMEOUT`.
    pub drain_timeout: Duration,
    /// `WRS_ALLOWED_ORIGINS`.
    pub allowed_origins: Origins,
    /// `WRS_CORS_ORIGINS`.
    pub cors_origins: Origins,
    /// `WRS_DEFLATE`.
    pub deflate: bool,
    /// `WRS_SHARDS`.
    pub shards: u16,
    /// `WRS_PIN`.
    pub pin: bool,
    /// `WRS_SEEDS`.
    pub seeds: Vec<NodeAddress>,
    /// `WRS_CLUSTER_SIZE`.
    pub cluster_size: Option<u16>,
    /// `WRS_CLUSTER_SECRET`. `None` keeps the cluster port on loopback.
    pub cluster_secret: Option<Secret>,
    /// `WRS_CLUSTER_SECRET_OLD`.
    pub cluster_secret_old: Option<Secret>,
    /// `WRS_DATA_DIR`. `None` keeps all state in memory.
    pub data_dir: Option<PathBuf>,
    /// The most bytes of one read from a socket.
    pub read_buffer_bytes: usize,
    /// How long a client may wait for its subscription before it gets 503.
    pub admission_timeout: Duration,
    /// How long connecting to another node may take, including the name lookup.
    pub dial_timeout: Duration,
    /// The newest cluster protocol version of this node. Tests lower it to get a cluster of mixed versions.
    pub protocol: u8,
    /// Unauthenticated connections on the cluster port. Beyond it, the oldest is closed.
    pub unproven_links_max: usize,
    /// Unacknowledged bytes between two shards. Beyond it, their publishers are paused.
    pub peer_window_bytes: usize,
    /// Messages of one shard that wait for a recipient to be assigned. Beyond it, their publishers are paused.
    pub pending_assignments_max: usize,
    /// The time between heartbeats on a stream. Proxies close connections that are silent for 30 seconds or more.
    pub beat_interval: Duration,
    /// How long a socket stays open after our close frame, or after its client was found too slow.
    pub close_timeout: Duration,
    /// How long input is read and discarded after a response that ends its connection.
    pub discard_timeout: Duration,
    /// The least rate at which a client must read a response, in bytes per second over each `keepalive_timeout`.
    pub response_rate_min: u64,
    /// Channels in one chunk of a streamed `GET /channels`.
    pub list_chunk: usize,
    /// Addresses that one shard remembers for the limits per address.
    pub addresses_max: usize,
}

impl Default for Config {
    /// The defaults on a machine with [`HostFacts::default`].
    fn default() -> Self {
        Config::from_internal(internal::Config::default())
    }
}

impl Config {
    /// Returns these settings, with defaults for all others.
    pub(crate) fn to_internal(&self) -> internal::Config {
        self.merge(internal::Config::default())
    }

    /// The bytes of a response that a client must read within `keepalive_timeout`.
    pub fn response_bytes_min(&self) -> usize {
        self.to_internal().response_bytes_min()
    }

    /// How long after its lease has ended a node closes its clients.
    pub fn self_eviction_delay(&self) -> Duration {
        self.to_internal().self_eviction_delay()
    }

    /// Whether anyone who can reach this machine may use the API.
    pub fn is_open(&self) -> bool {
        self.to_internal().is_open()
    }
}

/// The result of parsing the command line and the environment.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// What to do.
    pub command: Command,
    /// The settings, or their defaults if the command only prints text.
    pub config: Config,
    /// Lines for the log. None of them shows a token.
    pub warnings: Vec<String>,
}

/// The settings that are not fields of [`Config`]. Pass them to [`Shard::with_options`](crate::shard::Shard::with_options).
#[derive(Clone, Default, Debug)]
pub struct Options {
    /// The host's [`Config`] overrides its fields.
    config: Box<internal::Config>,
    sources: Arc<Sources>,
}

impl Options {
    /// Parses the arguments, without the program's name, and the environment. It reads no files, so a setting that names a
    /// configuration file or a secret file is an error. [`Options::load`] supports them.
    ///
    /// # Errors
    /// The first invalid value, values that conflict, an unknown flag or command, or text that is not UTF-8. Print it and
    /// exit with status 2.
    pub fn parse_os(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
        host: &HostFacts,
    ) -> Result<(Parsed, Options), ConfigError> {
        internal::parse(args, env, host).map(Options::split)
    }

    /// Like [`Options::parse_os`], and also uses the configuration file and the secret files that the settings name.
    ///
    /// `read` returns a file's content. It may stop one byte after the limit that it is given.
    ///
    /// # Errors
    /// The same as [`Options::parse_os`], or a file that is unreadable or invalid.
    pub fn load(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
        host: &HostFacts,
        read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
    ) -> Result<(Parsed, Options), ConfigError> {
        internal::load(args, env, host, &read).map(Options::split)
    }

    fn split(Invocation { command, config, sources, warnings }: Invocation) -> (Parsed, Options) {
        let parsed = Parsed { command, config: Config::from_internal(config.clone()), warnings };
        (parsed, Options { config: Box::new(config), sources: Arc::new(sources) })
    }

    /// Returns the whole configuration.
    pub(crate) fn to_internal(&self, config: &Config) -> internal::Config {
        config.merge((*self.config).clone())
    }

    /// Returns `WRS_CLIENT_MEMORY` in bytes, or its default for this configuration.
    pub fn client_memory(&self, config: &Config) -> usize {
        self.to_internal(config).client_memory()
    }

    /// Returns `WRS_MAX_STORAGE` in bytes.
    pub fn storage_max(&self) -> u64 {
        self.config.storage_max
    }

    /// Returns the listeners of `WRS_LISTEN`, in the order in which they were written.
    pub fn listeners(&self) -> &[Listener] {
        &self.config.listeners
    }

    /// Returns `WRS_HOOKS_PROXY`, with the exceptions in `WRS_HOOKS_NO_PROXY`.
    pub fn hooks_proxy(&self) -> Option<Proxy> {
        self.config.hooks_proxy.clone().map(|proxy| proxy.except(&self.config.hooks_no_proxy))
    }

    /// Returns `WRS_BRIDGE`.
    pub fn bridge(&self) -> Option<&BridgeSettings> {
        self.config.bridge.as_ref()
    }

    /// Returns the servers of `WRS_ENGINE`. The host must then run a [`Link`](crate::redis::Link).
    pub fn engine(&self) -> Option<&BridgeSettings> {
        self.config.engine.as_ref()
    }

    /// Returns `WRS_OUTBOX`. The host checks the URL and forwards the rows.
    pub fn outbox(&self) -> Option<&Secret> {
        self.config.outbox.as_ref()
    }

    /// Returns whether a server with these options may own an outbox table. Its namespaces must have been loaded.
    pub fn may_own_outbox(&self, config: &Config) -> bool {
        let config = self.to_internal(config);
        crate::users::namespaces::Namespaces::of(&config).may_own_outbox(&config)
    }

    /// Returns `WRS_OUTBOX_TABLE`.
    pub fn outbox_table(&self) -> &str {
        &self.config.outbox_table
    }

    /// Returns whether `WRS_AUTHORIZE_SECRET` is set. The host must then perform the requests for which
    /// [`CallId::is_authorization`](crate::host::CallId::is_authorization) holds.
    pub fn has_authorize_secret(&self) -> bool {
        self.config.authorize.current.is_some()
    }

    /// Returns `WRS_JWT_KEYS`.
    pub fn jwt_keys(&self) -> Option<&KeySource> {
        self.config.jwt.keys.as_ref()
    }

    /// Returns `WRS_NAMESPACES` if it names a file.
    pub fn namespaces_path(&self) -> Option<&Path> {
        self.config.namespaces.path.as_deref()
    }
}

impl LogEvent {
    /// The event as one log line in the configured format, or `None` if its level is not logged.
    /// `since_epoch` is the wall-clock time.
    pub fn line(&self, config: &Config, since_epoch: Duration) -> Option<String> {
        let is_logged = config.debug || self.level() != Level::Debug;
        is_logged.then(|| self.format(config.log_format, config.id_length, since_epoch))
    }
}

impl bridge::Link {
    /// Creates the link of a node with this configuration.
    pub fn new(settings: &BridgeSettings, config: &Config) -> Self {
        bridge::Link::with_config(settings, &config.to_internal())
    }
}
