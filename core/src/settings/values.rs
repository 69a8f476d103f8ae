//! The value of every setting. To add a setting, add a field with its default here, and a row in `table`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use super::authorize::AuthorizeSecrets;
use super::{
    AddressBlock, Auth, BridgeSettings, Gateways, HostFacts, JwtSettings, KIB, Listener, LogFormat, MIB,
    NamespaceSource, NodeAddress, Origins, PROTOCOL, Proxy, PusherApp, ScheduleSource, Secret, TlsPaths,
    clients_max_by_open_files,
};

/// The default of `WRS_CLIENT_MEMORY` in bytes, unless the largest message needs more.
const CLIENT_MEMORY_DEFAULT: usize = 256 * MIB;
/// `WRS_CLIENT_MEMORY` must be at least this many times `WRS_MAX_MESSAGE_SIZE`.
pub(super) const MESSAGES_MIN: usize = 8;
/// The end of each error that results from [`Config::has_cluster_port`].
pub(crate) const NEEDS_CLUSTER_SECRET: &str = "a node with an API token needs a secret to be in a cluster: set \
    WRS_CLUSTER_SECRET to the same value on all nodes, such as one from \"openssl rand -hex 32\"";

/// A node's configuration. After parsing, every field is valid and consistent with the others.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// `WRS_API_PORT`.
    pub(crate) api_port: u16,
    /// `WRS_BIND`.
    pub(crate) bind: IpAddr,
    /// `WRS_PUBLIC_API_PORT`. `None` means the port that the node listens on.
    pub(crate) public_api_port: Option<u16>,
    /// `WRS_DOMAIN`. An IPv6 address is in brackets.
    pub(crate) domain: String,
    /// `WRS_TOKEN_LENGTH`. In hexadecimal digits.
    pub(crate) token_length: usize,
    /// `WRS_ID_LENGTH`. The hexadecimal digits in each of the two groups of a channel id.
    pub(crate) id_length: usize,
    /// `WRS_ESCAPES`.
    pub(crate) escapes: bool,
    /// `WRS_AUTH`. `None` protects nothing.
    pub(crate) auth: Option<Auth>,
    /// Whether `WRS_AUTH` is explicitly false, which opens the node to other machines and to other sites' pages.
    pub(crate) is_auth_declined: bool,
    /// `WRS_AUTH_TOKEN`. Client commands send it even if `auth` is `None`.
    pub(crate) api_token: Option<Secret>,
    /// `WRS_SSL`. `None` serves plain HTTP.
    pub(crate) tls: Option<TlsPaths>,
    /// `WRS_PUBLIC_SSL`.
    pub(crate) public_ssl: bool,
    /// `WRS_BROWSER_ONLY`.
    pub(crate) browser_only: bool,
    /// `WRS_README_PATH`. `None` means the built-in manual.
    pub(crate) readme_path: Option<PathBuf>,
    /// `WRS_NODE_PORT`.
    pub(crate) node_port: u16,
    /// `WRS_NODE_HEARTBEAT`. It is less than `election_timeout_min`.
    pub(crate) heartbeat: Duration,
    /// `WRS_NODE_MIN_ELECTION_TIMEOUT`.
    pub(crate) election_timeout_min: Duration,
    /// `WRS_NODE_MAX_ELECTION_TIMEOUT`.
    pub(crate) election_timeout_max: Duration,
    /// `WRS_NODE_SNAPSHOT_LENGTH`.
    pub(crate) snapshot_length: u64,
    /// `WRS_NODE_ADDRESS`. `None` means the address that the first peer sees.
    pub(crate) node_address: Option<NodeAddress>,
    /// `WRS_NODE_SSL_CERT_PATH`, `WRS_NODE_SSL_KEY_PATH`. Every certificate in the file is trusted, and the one that matches the key is presented.
    pub(crate) node_tls: Option<TlsPaths>,
    /// `WRS_MAX_STARTUP_DELAY`.
    pub(crate) startup_delay_max: Duration,
    /// `WRS_DEBUG`.
    pub(crate) debug: bool,
    /// `WRS_LOG_FORMAT`.
    pub(crate) log_format: LogFormat,
    /// `WRS_MAX_MESSAGE_SIZE`. It applies after fragments are joined and decompressed.
    pub(crate) message_bytes_max: usize,
    /// Whether `WRS_MAX_MESSAGE_SIZE` is set. It then replaces the default of `maxMessageSize`.
    pub(crate) is_message_size_set: bool,
    /// `WRS_MAX_BODY_SIZE`.
    pub(crate) body_bytes_max: usize,
    /// `WRS_SEND_BUFFER`. It is at least twice `message_bytes_max`.
    pub(crate) send_buffer_bytes_max: usize,
    /// `WRS_MAX_UNSENT`. It is at least twice `message_bytes_max`.
    pub(crate) unsent_bytes_max: usize,
    /// `WRS_HISTORY_MEMORY`.
    pub(crate) history_bytes_max: usize,
    /// `WRS_HOOKS`.
    pub(crate) hooks: bool,
    /// `WRS_PUSHER_APP`.
    pub(crate) pusher: Vec<PusherApp>,
    /// `WRS_PUSHER_HOOK`. The URL for all apps, and `ID:URL` for each app with its own, separated by spaces.
    pub(crate) pusher_hook: Option<String>,
    /// `WRS_HOOKS_ALLOW`.
    pub(crate) hooks_allow: Vec<AddressBlock>,
    /// `WRS_MAX_HEADER_SIZE`.
    pub(crate) header_bytes_max: usize,
    /// `WRS_MAX_CHANNELS`.
    pub(crate) channels_max: u64,
    /// `WRS_MAX_CLIENTS`.
    pub(crate) clients_max: u64,
    /// `WRS_MAX_MESSAGE_RATE`. 0 means unlimited.
    pub(crate) message_rate_max: u64,
    /// `WRS_MAX_CREATE_RATE`. 0 means unlimited.
    pub(crate) create_rate_max: u64,
    /// `WRS_MAX_CLIENTS_PER_ADDRESS`. 0 means unlimited.
    pub(crate) clients_per_address_max: u64,
    /// `WRS_MAX_CLIENTS_PER_USER`, or 0 for no limit.
    pub(crate) clients_per_user_max: u64,
    /// `WRS_TRUSTED_PROXIES`.
    pub(crate) trusted_proxies: Vec<AddressBlock>,
    /// `WRS_PING_INTERVAL`. `None` sends no pings.
    pub(crate) ping_interval: Option<Duration>,
    /// `WRS_HANDSHAKE_TIMEOUT`.
    pub(crate) handshake_timeout: Duration,
    /// `WRS_KEEPALIVE_TIMEOUT`.
    pub(crate) keepalive_timeout: Duration,
    /// `WRS_DRAIN_DELAY`.
    pub(crate) drain_delay: Duration,
    /// `WRS_DRAIN_TIMEOUT`.
    pub(crate) drain_timeout: Duration,
    /// `WRS_DRAIN_CLOSE_CODE`.
    pub(crate) drain_close_code: u16,
    /// `WRS_ALLOWED_ORIGINS`.
    pub(crate) allowed_origins: Origins,
    /// `WRS_CORS_ORIGINS`.
    pub(crate) cors_origins: Origins,
    /// `WRS_DEFLATE`.
    pub(crate) deflate: bool,
    /// `WRS_SHARDS`.
    pub(crate) shards: u16,
    /// `WRS_PIN`.
    pub(crate) pin: bool,
    /// `WRS_SEEDS`.
    pub(crate) seeds: Vec<NodeAddress>,
    /// `WRS_CLUSTER_SIZE`.
    pub(crate) cluster_size: Option<u16>,
    /// `WRS_CLUSTER_SECRET`. See [`Config::has_cluster_port`] and [`Config::node_bind`].
    pub(crate) cluster_secret: Option<Secret>,
    /// `WRS_CLUSTER_SECRET_OLD`.
    pub(crate) cluster_secret_old: Option<Secret>,
    /// `WRS_DATA_DIR`. `None` keeps all state in memory.
    pub(crate) data_dir: Option<PathBuf>,
    /// `WRS_CLIENT_MEMORY`. See [`Config::client_memory`].
    pub(crate) client_memory: Option<usize>,
    /// `WRS_MAX_SUBSCRIPTIONS`.
    pub(crate) subscriptions_max: usize,
    /// `WRS_MAX_STORAGE` in bytes.
    pub(crate) storage_max: u64,
    /// `WRS_ERASE_WITHIN`.
    pub(crate) erase_within: Option<Duration>,
    /// `WRS_LISTEN`, in the order in which they were written.
    pub(crate) listeners: Vec<Listener>,
    /// `WRS_HTTP2`, `WRS_GRPC` and the other protocols.
    pub(crate) gateways: Gateways,
    /// `WRS_JWT_*`.
    pub(crate) jwt: JwtSettings,
    /// `WRS_AUTHORIZE_SECRET` and `WRS_AUTHORIZE_SECRET_OLD`.
    pub(crate) authorize: AuthorizeSecrets,
    /// `WRS_NAMESPACES`.
    pub(crate) namespaces: NamespaceSource,
    pub(crate) schedules: ScheduleSource,
    /// `WRS_BRIDGE`.
    pub(crate) bridge: Option<BridgeSettings>,
    /// `WRS_ENGINE`, whose URLs are those of a bridge to Redis.
    pub(crate) engine: Option<BridgeSettings>,
    /// `WRS_OUTBOX`. The host checks it.
    pub(crate) outbox: Option<Secret>,
    /// `WRS_OUTBOX_TABLE`. The host checks it.
    pub(crate) outbox_table: String,
    /// `WRS_HOOKS_PROXY`.
    pub(crate) hooks_proxy: Option<Proxy>,
    /// `WRS_HOOKS_NO_PROXY`.
    pub(crate) hooks_no_proxy: Vec<AddressBlock>,
    /// `WRS_PUSHER_CLIENT_EVENTS`.
    pub(crate) pusher_client_events: bool,
    /// Whether this is `wrs test-server`, which keeps every namespace in this node, and whose `/reset` also lifts revocations.
    pub(crate) is_test_server: bool,

    // No variable sets the rest. They are fields so that tests can make them small.
    /// The most bytes of one read from a socket.
    pub(crate) read_buffer_bytes: usize,
    /// How long a client may wait for its subscription before it gets 503.
    pub(crate) admission_timeout: Duration,
    /// How long connecting to another node may take, including the name lookup.
    pub(crate) dial_timeout: Duration,
    /// The newest cluster protocol version of this node. Tests lower it to get a cluster of mixed versions.
    pub(crate) protocol: u8,
    /// Unauthenticated connections on the cluster port. Beyond it, the oldest is closed.
    pub(crate) unproven_links_max: usize,
    /// Unacknowledged bytes between two shards. Beyond it, their publishers are paused.
    pub(crate) peer_window_bytes: usize,
    /// Messages of one shard that wait for a recipient to be assigned. Beyond it, their publishers are paused.
    pub(crate) pending_assignments_max: usize,
    /// The time between heartbeats on a stream. Proxies close connections that are silent for 30 seconds or more.
    pub(crate) beat_interval: Duration,
    /// How long a socket stays open after our close frame, or after its client was found too slow.
    pub(crate) close_timeout: Duration,
    /// How long input is read and discarded after a response that ends its connection.
    pub(crate) discard_timeout: Duration,
    /// The least rate at which a client must read a response, in bytes per second over each `keepalive_timeout`.
    pub(crate) response_rate_min: u64,
    /// Channels in one chunk of a streamed `GET /channels`.
    pub(crate) list_chunk: usize,
    /// Addresses that one shard remembers for the limits per address.
    pub(crate) addresses_max: usize,
}

impl Default for Config {
    /// The defaults on a machine with [`HostFacts::default`].
    fn default() -> Self {
        let host = HostFacts::default();
        let shards = 1;
        Config {
            api_port: 8080,
            bind: IpAddr::V4(Ipv4Addr::LOCALHOST),
            public_api_port: None,
            domain: "127.0.0.1".to_owned(),
            token_length: 16,
            id_length: 4,
            escapes: false,
            auth: None,
            is_auth_declined: false,
            api_token: None,
            tls: None,
            public_ssl: false,
            browser_only: false,
            readme_path: None,
            node_port: 4000,
            heartbeat: Duration::from_millis(300),
            election_timeout_min: Duration::from_millis(2_000),
            election_timeout_max: Duration::from_millis(3_000),
            snapshot_length: 10_000,
            node_address: None,
            node_tls: None,
            startup_delay_max: Duration::from_millis(6_000),
            debug: false,
            log_format: LogFormat::Text,
            message_bytes_max: MIB,
            is_message_size_set: false,
            body_bytes_max: 64 * KIB,
            send_buffer_bytes_max: 4 * MIB,
            unsent_bytes_max: 256 * MIB,
            history_bytes_max: 64 * MIB,
            hooks: false,
            pusher: Vec::new(),
            pusher_hook: None,
            hooks_allow: Vec::new(),
            header_bytes_max: 16 * KIB,
            channels_max: 1_000_000,
            clients_max: clients_max_by_open_files(host.open_files_limit, shards),
            message_rate_max: 0,
            create_rate_max: 0,
            clients_per_address_max: 0,
            clients_per_user_max: 0,
            trusted_proxies: Vec::new(),
            ping_interval: Some(Duration::from_millis(30_000)),
            handshake_timeout: Duration::from_millis(10_000),
            keepalive_timeout: Duration::from_millis(75_000),
            drain_delay: Duration::ZERO,
            drain_timeout: Duration::from_millis(10_000),
            drain_close_code: 1001,
            allowed_origins: Origins::Any,
            cors_origins: Origins::Any,
            deflate: false,
            shards,
            pin: false,
            seeds: Vec::new(),
            cluster_size: None,
            cluster_secret: None,
            cluster_secret_old: None,
            data_dir: None,
            client_memory: None,
            subscriptions_max: 256,
            storage_max: 4 << 30,
            erase_within: Some(Duration::from_hours(24)),
            listeners: Vec::new(),
            gateways: Gateways::default(),
            jwt: JwtSettings::default(),
            authorize: AuthorizeSecrets::default(),
            namespaces: NamespaceSource::default(),
            schedules: ScheduleSource::default(),
            bridge: None,
            engine: None,
            outbox: None,
            outbox_table: "wrs_outbox".to_owned(),
            hooks_proxy: None,
            hooks_no_proxy: Vec::new(),
            pusher_client_events: true,
            is_test_server: false,
            read_buffer_bytes: 64 * KIB,
            admission_timeout: Duration::from_secs(10),
            dial_timeout: Duration::from_secs(3),
            protocol: PROTOCOL,
            unproven_links_max: 64,
            peer_window_bytes: 4 * MIB,
            pending_assignments_max: 65_536,
            beat_interval: Duration::from_secs(25),
            close_timeout: Duration::from_secs(5),
            discard_timeout: Duration::from_secs(1),
            response_rate_min: 256,
            list_chunk: 256,
            addresses_max: 65_536,
        }
    }
}

impl Config {
    /// The bytes of a response that a client must read within `keepalive_timeout`, unless less is left. It is at least 1.
    pub(crate) fn response_bytes_min(&self) -> usize {
        let millis = u64::try_from(self.keepalive_timeout.as_millis()).unwrap_or(u64::MAX);
        let bytes = self.response_rate_min.saturating_mul(millis) / 1_000;
        usize::try_from(bytes).unwrap_or(usize::MAX).max(1)
    }

    /// How long after its lease has ended a node considers itself evicted and closes its clients. This covers two elections.
    pub(crate) fn self_eviction_delay(&self) -> Duration {
        (self.election_timeout_max + Duration::from_millis(500)) * 2
    }

    /// Whether anyone who can reach this machine, or its proxy, may use the API.
    pub(crate) fn is_open(&self) -> bool {
        self.auth.is_none() && !(self.bind.to_canonical().is_loopback() && self.trusted_proxies.is_empty())
    }

    /// Whether other nodes may link with this one. Without a secret, any local process could join, and so bypass the API token.
    pub(crate) fn has_cluster_port(&self) -> bool {
        self.auth.is_none() || self.cluster_secret.is_some()
    }

    /// The address of the cluster port. Without a secret, peers cannot be authenticated, so it is loopback.
    pub(crate) fn node_bind(&self) -> IpAddr {
        if self.cluster_secret.is_some() { self.bind } else { IpAddr::V4(Ipv4Addr::LOCALHOST) }
    }

    /// `WRS_CLIENT_MEMORY` in bytes, or its default.
    pub(crate) fn client_memory(&self) -> usize {
        self.client_memory.unwrap_or_else(|| self.default_client_memory(1))
    }

    /// One of `parts` equal parts of the default `WRS_CLIENT_MEMORY`, or more if the largest message needs it.
    pub(crate) fn default_client_memory(&self, parts: usize) -> usize {
        (CLIENT_MEMORY_DEFAULT / parts.max(1)).max(self.message_bytes_max.saturating_mul(MESSAGES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_memory_mib(env: &[(&str, &str)]) -> Result<usize, String> {
        let env = env.iter().map(|(name, value)| (name.into(), value.into()));
        let parsed = crate::settings::parse([], env, &HostFacts::default()).map_err(|error| error.to_string())?;
        Ok(parsed.config.client_memory() >> 20)
    }

    #[test]
    fn client_memory_always_fits_eight_messages() {
        assert_eq!(client_memory_mib(&[]), Ok(256));
        assert_eq!(client_memory_mib(&[("WRS_MAX_MESSAGE_SIZE", "64MiB"), ("WRS_SHARDS", "64")]), Ok(512));
        assert_eq!(client_memory_mib(&[("WRS_CLIENT_MEMORY", "8MiB")]), Ok(8));
        let error = client_memory_mib(&[("WRS_CLIENT_MEMORY", "7MiB")]).unwrap_err();
        assert!(error.contains("WRS_CLIENT_MEMORY") && error.contains("WRS_MAX_MESSAGE_SIZE"), "{error}");
    }
}
