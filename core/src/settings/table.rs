//! Every variable once: its names, flags, default and meaning, and how its text enters the [`Draft`](super::draft::Draft).
//!
//! The command line, the environment, the configuration file and the help all use this table.

use super::jwt;
use super::rules::Rules;
use super::value::{self as v, Parsed};
use super::variable::{Shape, Variable, switch, value};
use crate::base::text;

/// The variable that selects the configuration file.
pub(super) const CONFIG: &str = "WRS_CONFIG";
/// The variable with the namespaces. A running node can change only this one and [`SCHEDULES`].
pub(super) const NAMESPACES: &str = "WRS_NAMESPACES";
pub(super) const SCHEDULES: &str = "WRS_SCHEDULES";

/// Whether a row decides which sizes, names and claims are valid. A test server takes these, to accept what production accepts.
pub(super) fn applies_to_tests(row: &Variable) -> bool {
    const OTHERS: [&str; 6] =
        ["WRS_MAX_SUBSCRIPTIONS", "WRS_ESCAPES", "WRS_JWT_USER", "WRS_JWT_INFO", "WRS_JWT_MAX_TTL", "WRS_OUTBOX_TABLE"];
    OTHERS.contains(&row.name) || (row.placeholder == "BYTES" && LIMITS.iter().any(|limit| limit.name == row.name))
}

/// Flags that are still accepted for the flag beside them, because names are compared without case and hyphens.
pub(super) const FLAG_ALIASES: [(&str, &str); 2] = [("--portAPI", "--port-api"), ("--portNode", "--port-node")];

const LIST: Shape = Shape::List { separator: " ", empty: "" };
/// An empty list must not fall back to the default, which allows every origin.
const ORIGINS: Shape = Shape::List { separator: " ", empty: "none" };

/// The row that names the file with the value of a secret. The file is read before any row is set.
macro_rules! secret_file {
    ($secret:literal) => {
        Variable {
            file_of: Some($secret),
            ..value(concat!($secret, "_FILE"), "PATH", "none", concat!("File that contains ", $secret, "."), |_, _| {
                Ok(())
            })
        }
    };
}

/// Keeps what was read.
fn put<T>(slot: &mut T, read: Parsed<T>) -> Parsed<()> {
    *slot = read?;
    Ok(())
}

/// The longest time that a variable can set: a day, in ms.
const DAY: u64 = 86_400_000;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The largest count: what JSON carries exactly.
const COUNT_MAX: u64 = 1 << 53;
/// The largest rate per second: a rate limit counts in nanoseconds.
const RATE_MAX: u64 = 1_000_000_000;

/// All variables under the headings of `--help`.
pub(super) const TABLE: &[(&str, &[Variable])] = &[
    ("Service", SERVICE),
    ("Authentication", AUTHENTICATION),
    ("Users and namespaces", USERS),
    ("TLS", TLS),
    ("Limits", LIMITS),
    ("Timeouts", TIMES),
    ("Web and protocols", WEB),
    ("Other protocols", GATEWAYS),
    ("Threads and logging", MACHINE),
    ("Cluster", CLUSTER),
];

const SERVICE: &[Variable] = &[
    value(
        CONFIG,
        "PATH",
        "none",
        "Configuration file in TOML format. Its keys are the long flags. Variables and flags override it.",
        |_, _| Ok(()),
    ),
    value(
        "WRS_API_PORT",
        "PORT",
        "8080, 8443 with TLS",
        "Port for HTTP and WebSocket clients. 0 picks a free port.",
        |d, t| put(&mut d.api_port, v::port(t).map(Some)),
    )
    .flags(&["-p", "--port", "--port-api"]),
    value(
        "WRS_BIND",
        "ADDRESS",
        "127.0.0.1",
        "IP address to listen on. Use :: for all interfaces, or 0.0.0.0 for all IPv4 interfaces. Beyond loopback, it \
         requires WRS_AUTH_TOKEN or WRS_AUTH=false.",
        |d, t| put(&mut d.config.bind, v::ip(t)),
    ),
    value(
        "WRS_PUBLIC_API_PORT",
        "PORT",
        "WRS_API_PORT",
        "Port that clients use to reach the service. Set it when a proxy or a container maps the port.",
        |d, t| put(&mut d.config.public_api_port, v::integer_u16(t, 1, u16::MAX).map(Some)),
    ),
    value(
        "WRS_DOMAIN",
        "HOST",
        "127.0.0.1",
        "Public host name or IP address of the service. Also used for cluster discovery: a node without WRS_SEEDS \
         polls GET /cluster at this host, on WRS_PUBLIC_API_PORT, every 5 to 30 seconds. If another cluster \
         responds, a node that has no channels may join it.",
        |d, t| put(&mut d.config.domain, v::domain(t)),
    ),
    // Fewer than 8 digits (32 bits) could be guessed. 128 digits (512 bits) are more than anyone needs, and still fit in a URL.
    value("WRS_TOKEN_LENGTH", "DIGITS", "16", "Length of a channel token in hex digits, 8 to 128.", |d, t| {
        put(&mut d.config.token_length, v::integer_usize(t, 8, 128))
    }),
    value(
        "WRS_ID_LENGTH",
        "DIGITS",
        "4",
        "Length of each half of a channel id in hex digits, 1 to 16. Must be the same on all nodes, and match stored channels.",
        |d, t| put(&mut d.config.id_length, v::integer_usize(t, 1, 16)),
    ),
    switch(
        "WRS_ESCAPES",
        "Allow escapes such as !3A in the names of channels. First pass all ids in them through segment().",
        |d, t| put(&mut d.config.escapes, v::boolean(t)),
    ),
    value(
        "WRS_README_PATH",
        "PATH",
        "built in",
        "Markdown file to serve at /readme instead of the built-in manual.",
        |d, t| put(&mut d.config.readme_path, v::path(t)),
    ),
];

const AUTHENTICATION: &[Variable] = &[
    value(
        "WRS_AUTH",
        "",
        "true with WRS_AUTH_TOKEN",
        "Require the API token for requests that match WRS_AUTH_RESOURCES. Set it to false to let other machines and \
         other sites' pages create, list and delete channels without a token.",
        |d, t| put(&mut d.auth, v::boolean(t).map(Some)),
    )
    .flags(&["-a", "--auth"]),
    value("WRS_AUTH_TOKEN", "TOKEN", "none", "The API token. Client commands send it to the node.", |d, t| {
        put(&mut d.auth_token, v::token(t))
    })
    .flags(&["-t", "--token"])
    .secret(),
    secret_file!("WRS_AUTH_TOKEN"),
    value(
        "WRS_AUTH_RESOURCES",
        "RULES",
        "*:*",
        "Requests that require the API token. Each rule is METHOD:REGEX, matched from the start of the path. The \
         preset manage covers creating, listing and deleting channels, /reset, /cluster and /metrics.",
        |d, t| put(&mut d.auth_rules, Rules::parse(t).map(Some).map_err(|error| error.to_string())),
    )
    .aliases(&["WRS_AUTH_RESSOURCES"])
    .shape(LIST),
];

const USERS: &[Variable] = &[
    value(
        NAMESPACES,
        "JSON|PATH",
        "none",
        "Settings and access rules for named channels, as JSON or the path of a JSON file. A file is reloaded on \
         SIGHUP. Must be the same on all nodes. Requires WRS_AUTH.",
        |d, t| put(&mut d.config.namespaces, jwt::namespaces(t)),
    )
    .shape(Shape::Json),
    value(
        SCHEDULES,
        "JSON",
        "none",
        "Tasks that are added to work queues at the times of cron expressions. In the configuration file, they are \
         tables and are reloaded on SIGHUP. Must be the same on all nodes.",
        |d, t| put(&mut d.config.schedules.json, Ok(Some(t.to_owned()))),
    )
    .shape(Shape::Json),
    value(
        "WRS_AUTHORIZE_SECRET",
        "SECRET",
        "none",
        "Secret that signs the requests of namespaces with authorize: whsec_ and the Base64 of 24 to 64 bytes.",
        |d, t| put(&mut d.config.authorize.current, super::authorize::secret(t)),
    )
    .secret(),
    secret_file!("WRS_AUTHORIZE_SECRET"),
    value(
        "WRS_AUTHORIZE_SECRET_OLD",
        "SECRET",
        "none",
        "Previous secret for authorize. Requests are signed with both while you rotate the secret.",
        |d, t| put(&mut d.config.authorize.old, super::authorize::secret(t)),
    )
    .secret(),
    secret_file!("WRS_AUTHORIZE_SECRET_OLD"),
    value(
        "WRS_JWT_SECRET",
        "SECRET",
        "none",
        "Secret that verifies HS256, HS384 and HS512 tokens, at least 32 bytes. Write a binary key as base64:KEY. \
         Requires WRS_AUTH.",
        |d, t| put(&mut d.config.jwt.secret, jwt::secret(t)),
    )
    .secret(),
    secret_file!("WRS_JWT_SECRET"),
    value(
        "WRS_JWT_SECRET_OLD",
        "SECRET",
        "none",
        "Previous JWT secret, still accepted while you rotate the secret.",
        |d, t| put(&mut d.config.jwt.old_secret, jwt::secret(t)),
    )
    .secret(),
    secret_file!("WRS_JWT_SECRET_OLD"),
    value(
        "WRS_JWT_KEYS",
        "URL|PATH",
        "none",
        "JWK set or PEM file with the RSA, ECDSA or Ed25519 keys that verify tokens. Reloaded every 5 minutes and on \
         SIGHUP. Requires WRS_AUTH. A URL also requires WRS_JWT_ISSUER and WRS_JWT_AUDIENCE.",
        |d, t| put(&mut d.config.jwt.keys, jwt::key_source(t)),
    )
    .secret(),
    value("WRS_JWT_ISSUER", "TEXT", "none", "Value that the claim iss of every token must equal.", |d, t| {
        put(&mut d.config.jwt.issuer, Ok(Some(t.to_owned())))
    }),
    value(
        "WRS_JWT_AUDIENCE",
        "TEXT",
        "none",
        "Value that the claim aud of every token must equal or contain. A JSON array lists several values, and a JSON \
         object names other claims, such as azp. If unset, tokens with aud are refused.",
        |d, t| put(&mut d.config.jwt.audience, Ok(Some(t.to_owned()))),
    )
    .shape(Shape::Json),
    value("WRS_JWT_USER", "CLAIM", "sub", "Claim that identifies the user, as a name or a JSON pointer.", |d, t| {
        put(&mut d.config.jwt.user_claim, Ok(t.to_owned()))
    }),
    value(
        "WRS_JWT_INFO",
        "CLAIMS",
        "none",
        "Claims that presence shows for a token without wrs.info. Separate them with spaces or commas.",
        |d, t| put(&mut d.config.jwt.info_claims, jwt::claims(t)),
    )
    .shape(LIST),
    value("WRS_JWT_MAX_TTL", "TIME", "7d", "Maximum lifetime of a token (exp minus iat).", |d, t| {
        put(&mut d.config.jwt.max_ttl, jwt::duration(t, 1, 3_650))
    }),
    value("WRS_JWT_LEEWAY", "TIME", "5s", "Tolerance for clock differences when checking exp, nbf and iat.", |d, t| {
        put(&mut d.config.jwt.leeway, jwt::duration(t, 0, 1))
    }),
];

const TLS: &[Variable] = &[
    value(
        "WRS_SSL",
        "",
        "true with WRS_SSL_CERT_PATH",
        "Serve HTTPS and WSS, with WRS_SSL_CERT_PATH and WRS_SSL_KEY_PATH.",
        |d, t| put(&mut d.ssl, v::boolean(t).map(Some)),
    )
    .flags(&["-s", "--ssl"]),
    value("WRS_SSL_CERT_PATH", "PATH", "none", "TLS certificate chain in PEM format. Reloaded on SIGHUP.", |d, t| {
        put(&mut d.ssl_cert, v::path(t))
    }),
    value("WRS_SSL_KEY_PATH", "PATH", "none", "TLS private key in PEM format. Reloaded on SIGHUP.", |d, t| {
        put(&mut d.ssl_key, v::path(t))
    }),
    value(
        "WRS_PUBLIC_SSL",
        "",
        "WRS_SSL",
        "Use https and wss in links on the web pages and for polling WRS_DOMAIN. Set it when a proxy terminates \
         TLS.",
        |d, t| put(&mut d.public_ssl, v::boolean(t).map(Some)),
    ),
];

const LIMITS: &[Variable] = &[
    value(
        "WRS_MAX_MESSAGE_SIZE",
        "BYTES",
        "1MiB",
        "Maximum size of a message. A larger one closes the WebSocket with 1009, or gets HTTP 413. Unless it is set, users get 64KiB.",
        |d, t| {
            d.config.is_message_size_set = true;
            put(&mut d.config.message_bytes_max, v::size(t, 1, GIB))
        },
    ),
    value(
        "WRS_MAX_BODY_SIZE",
        "BYTES",
        "64KiB",
        "Maximum size of a request body other than a message. A larger one gets HTTP 413.",
        |d, t| put(&mut d.config.body_bytes_max, v::size(t, 1, GIB)),
    ),
    value(
        "WRS_SEND_BUFFER",
        "BYTES",
        "4 x WRS_MAX_MESSAGE_SIZE",
        "Send buffer limit per client. A client with a larger backlog is disconnected with 1013. Must be at least \
         twice WRS_MAX_MESSAGE_SIZE.",
        |d, t| put(&mut d.send_buffer, v::size(t, 1, 16 * GIB).map(Some)),
    ),
    value(
        "WRS_MAX_UNSENT",
        "BYTES",
        "256MiB, or WRS_SEND_BUFFER if larger",
        "Total send buffer limit of the node. Clients with the largest backlog are disconnected first. Must be at \
         least twice WRS_MAX_MESSAGE_SIZE.",
        |d, t| put(&mut d.unsent, v::size(t, 1, 1024 * GIB).map(Some)),
    ),
    value("WRS_MAX_SUBSCRIPTIONS", "N", "256", "Maximum number of channels of one connection on /connect.", |d, t| {
        put(&mut d.config.subscriptions_max, v::integer_usize(t, 1, 4_096))
    }),
    value(
        "WRS_CLIENT_MEMORY",
        "BYTES",
        "256MiB, or 8 x WRS_MAX_MESSAGE_SIZE if larger",
        "Memory limit of the node for incoming messages, pending requests and Pusher sessions. Near the limit, senders \
         of large messages wait. At the limit, they get 503 or close code 1013. Must be at least 8 times \
         WRS_MAX_MESSAGE_SIZE.",
        |d, t| put(&mut d.config.client_memory, v::size(t, MIB, 1024 * GIB).map(Some)),
    ),
    value(
        "WRS_MAX_STORAGE",
        "BYTES",
        "4GiB",
        "Limit for the stored data of all durable channels. At the limit, publishers get 503. Plan three times as much disk \
         space, or five times in a cluster.",
        |d, t| put(&mut d.config.storage_max, v::size(t, MIB, 1024 * GIB).map(|bytes| bytes as u64)),
    ),
    value(
        "WRS_ERASE_WITHIN",
        "TIME",
        "1d",
        "Deleted data leaves the data directory within this time, 10s to 365d. That rewrites the durable channels up to \
         twice in each period. 0 turns it off.",
        |d, t| put(&mut d.config.erase_within, v::period_or_none(t)),
    ),
    value(
        "WRS_HISTORY_MEMORY",
        "BYTES",
        "64MiB",
        "Memory limit for all channel histories on the node. The oldest messages of the largest histories are \
         evicted first.",
        |d, t| put(&mut d.config.history_bytes_max, v::size(t, 1, 1024 * GIB)),
    ),
    value(
        "WRS_MAX_HEADER_SIZE",
        "BYTES",
        "16KiB",
        "Maximum size of the request line and headers, 1KiB to 1MiB.",
        |d, t| put(&mut d.config.header_bytes_max, v::size(t, KIB, MIB)),
    ),
    value(
        "WRS_MAX_CHANNELS",
        "COUNT",
        "1000000",
        "Maximum number of channels in the cluster. Simultaneous creations on several nodes can exceed it.",
        |d, t| put(&mut d.config.channels_max, v::integer(t, 1, COUNT_MAX)),
    ),
    value("WRS_MAX_CLIENTS", "COUNT", "derived from ulimit -n", "Maximum number of clients on this node.", |d, t| {
        put(&mut d.clients_max, v::integer(t, 1, COUNT_MAX).map(Some))
    }),
    value(
        "WRS_MAX_MESSAGE_RATE",
        "RATE",
        "0 (off)",
        "Maximum messages per second from one client. The node pauses reading from a faster client.",
        |d, t| put(&mut d.config.message_rate_max, v::integer(t, 0, RATE_MAX)),
    ),
    value(
        "WRS_MAX_CREATE_RATE",
        "RATE",
        "0 (off)",
        "Maximum channels created per second from one IP address. Further requests get HTTP 429. First use with the API token is exempt.",
        |d, t| put(&mut d.config.create_rate_max, v::integer(t, 0, RATE_MAX)),
    ),
    value(
        "WRS_MAX_CLIENTS_PER_ADDRESS",
        "COUNT",
        "0 (off)",
        "Maximum number of clients from one IP address on this node.",
        |d, t| put(&mut d.config.clients_per_address_max, v::integer(t, 0, COUNT_MAX)),
    ),
    value(
        "WRS_MAX_CLIENTS_PER_USER",
        "COUNT",
        "0 (off)",
        "Maximum number of connections and streams of one user on this node.",
        |d, t| put(&mut d.config.clients_per_user_max, v::integer(t, 0, COUNT_MAX)),
    ),
    value(
        "WRS_TRUSTED_PROXIES",
        "ADDRESSES",
        "none",
        "Proxies whose X-Forwarded-For header is trusted. Takes IP addresses or CIDR ranges, such as 10.0.0.0/8 or \
         ::1.",
        |d, t| put(&mut d.config.trusted_proxies, v::cidr_list(t)),
    )
    .shape(LIST),
];

const TIMES: &[Variable] = &[
    value(
        "WRS_PING_INTERVAL",
        "TIME",
        "30s",
        "Interval between WebSocket pings to a client. 0 disables pings.",
        |d, t| put(&mut d.config.ping_interval, v::millis_or_none(t, 10, DAY)),
    ),
    value(
        "WRS_HANDSHAKE_TIMEOUT",
        "TIME",
        "10s",
        "Time allowed for the headers of a request to arrive. Its body may be silent for this long, or fall this far \
         behind a rate of 2 KiB per second.",
        |d, t| put(&mut d.config.handshake_timeout, v::millis(t, 10, DAY)),
    ),
    value(
        "WRS_KEEPALIVE_TIMEOUT",
        "TIME",
        "75s",
        "Idle timeout between requests on an HTTP connection. A client that reads a response at less than 256 bytes \
         per second for this long is also disconnected.",
        |d, t| put(&mut d.config.keepalive_timeout, v::millis(t, 10, DAY)),
    ),
    value(
        "WRS_DRAIN_DELAY",
        "TIME",
        "0s",
        "Delay between the shutdown signal and draining connections. During the delay the node keeps serving and \
         /readyz returns 503.",
        |d, t| put(&mut d.config.drain_delay, v::millis(t, 0, DAY)),
    ),
    value("WRS_DRAIN_TIMEOUT", "TIME", "10s", "Maximum time to drain connections at shutdown.", |d, t| {
        put(&mut d.config.drain_timeout, v::millis(t, 0, DAY))
    }),
    value(
        "WRS_DRAIN_CLOSE_CODE",
        "1001|1012",
        "1001",
        "Close code that clients get at shutdown. Some libraries, such as htmx 2, reconnect after 1012 but not after 1001.",
        |d, t| put(&mut d.config.drain_close_code, v::drain_close_code(t)),
    ),
];

const WEB: &[Variable] = &[
    switch(
        "WRS_BROWSER_ONLY",
        "Also allow creating and deleting channels with GET requests, as from an address bar.",
        |d, t| put(&mut d.config.browser_only, v::boolean(t)),
    ),
    value(
        "WRS_ALLOWED_ORIGINS",
        "ORIGINS",
        "*",
        "Web origins that may connect to channels. Takes origins such as https://app.example or https://*.app.example, * for all, or none.",
        |d, t| put(&mut d.config.allowed_origins, v::origins(t)),
    )
    .shape(ORIGINS),
    value(
        "WRS_CORS_ORIGINS",
        "ORIGINS",
        "*",
        "Web origins that may call the REST API (CORS). Takes origins, * for all, or none.",
        |d, t| put(&mut d.config.cors_origins, v::origins(t)),
    )
    .shape(ORIGINS),
    switch(
        "WRS_HOOKS",
        "Enable webhooks for channels that have a history. Set it on every node of a cluster.",
        |d, t| put(&mut d.config.hooks, v::boolean(t)),
    ),
    value(
        "WRS_HOOKS_ALLOW",
        "ADDRESSES",
        "none",
        "Private IP addresses or CIDR ranges that webhooks may call, such as 10.0.0.0/8. Otherwise only public \
         addresses are allowed.",
        |d, t| put(&mut d.config.hooks_allow, v::cidr_list(t)),
    )
    .shape(LIST),
    value(
        "WRS_HOOKS_PROXY",
        "URL",
        "none",
        "HTTP proxy for webhook requests, as http://[USER:PASSWORD@]HOST:PORT. It must allow CONNECT to IP addresses.",
        |d, t| put(&mut d.config.hooks_proxy, super::Proxy::read(t).map(Some)),
    )
    .secret(),
    secret_file!("WRS_HOOKS_PROXY"),
    value(
        "WRS_HOOKS_NO_PROXY",
        "ADDRESSES",
        "none",
        "IP addresses or CIDR ranges that webhooks call directly, without WRS_HOOKS_PROXY.",
        |d, t| put(&mut d.config.hooks_no_proxy, v::cidr_list(t)),
    )
    .shape(LIST),
    value(
        "WRS_PUSHER_APP",
        "ID:KEY:SECRET",
        "none",
        "Enable the Pusher protocol for these apps. Separate several apps with spaces.",
        |d, t| put(&mut d.config.pusher, v::pusher_apps(t)),
    )
    .secret()
    .shape(LIST),
    secret_file!("WRS_PUSHER_APP"),
    value(
        "WRS_PUSHER_HOOK",
        "URL",
        "none",
        "URL that receives Pusher webhooks, such as channel_occupied and member_added. Add ID:URL, after a space, \
         for each app with its own URL.",
        |d, t| put(&mut d.config.pusher_hook, v::url_list(t).map(Some)),
    )
    .shape(LIST),
    value("WRS_PUSHER_CLIENT_EVENTS", "", "true", "Allow Pusher clients to send client events.", |d, t| {
        put(&mut d.config.pusher_client_events, v::boolean(t))
    }),
    value(
        "WRS_BRIDGE",
        "URLS",
        "none",
        "NATS or Redis servers that carry the messages of bridged namespaces. The nats://, tls://, redis:// or rediss:// \
         URLs are tried in turn.",
        |d, t| put(&mut d.config.bridge, super::BridgeSettings::read(t).map(Some)),
    )
    .secret()
    .shape(LIST),
    secret_file!("WRS_BRIDGE"),
    value(
        "WRS_ENGINE",
        "URLS",
        "none",
        "The Redis or Valkey servers that store shared channels and revocations: redis:// or rediss:// URLs of a primary, \
         of a Redis Cluster's nodes, or with ?sentinel=NAME of Sentinels.",
        |d, t| put(&mut d.config.engine, super::BridgeSettings::read_engine(t).map(Some)),
    )
    .secret()
    .shape(LIST),
    secret_file!("WRS_ENGINE"),
    value(
        "WRS_OUTBOX",
        "URL",
        "none",
        "The postgres:// URL of a database with an outbox table. The server publishes the table's rows and deletes them.",
        |d, t| put(&mut d.config.outbox, Ok(Some(super::Secret::new(t)))),
    )
    .secret(),
    secret_file!("WRS_OUTBOX"),
    value("WRS_OUTBOX_TABLE", "NAME", "wrs_outbox", "The outbox table, as NAME or SCHEMA.NAME. Case matters.", |d, t| {
        put(&mut d.config.outbox_table, Ok(t.to_owned()))
    }),
    value(
        "WRS_LISTEN",
        "URLS",
        "none",
        "Extra ports for TCP clients, up to 64: json://0.0.0.0:9000, lines://127.0.0.1:9001/CHANNEL?may=send or \
         axon-push://127.0.0.1:9002/CHANNEL.",
        // WRS_ID_LENGTH comes earlier in the table, so it has been read.
        |d, t| put(&mut d.config.listeners, super::listener::parse_list(t, d.config.id_length)),
    )
    .shape(LIST),
    switch("WRS_DEFLATE", "Enable WebSocket compression (permessage-deflate).", |d, t| {
        put(&mut d.config.deflate, v::boolean(t))
    }),
];

const GATEWAYS: &[Variable] = &[
    switch("WRS_HTTP2", "Serve HTTP/2 on the API port, with or without TLS.", |d, t| {
        put(&mut d.config.gateways.http2, v::boolean(t))
    }),
    switch("WRS_GRPC", "Serve gRPC and gRPC-Web on the API port. This also enables HTTP/2.", |d, t| {
        put(&mut d.config.gateways.grpc, v::boolean(t))
    }),
    value(
        "WRS_TUNNELS",
        "LIST",
        "none",
        "TCP servers that WebSocket clients may reach at /tunnels/NAME, such as vnc=127.0.0.1:5900.",
        |d, t| put(&mut d.config.gateways.tunnels, super::gateways::parse_tunnels(t)),
    )
    .shape(LIST),
    switch("WRS_SOCKJS", "Serve SockJS at /sockjs and /channels/CHANNEL/sockjs.", |d, t| {
        put(&mut d.config.gateways.sockjs, v::boolean(t))
    }),
    switch("WRS_JSONP", "Allow the callback parameter on long polls, and SockJS's JSONP transport.", |d, t| {
        put(&mut d.config.gateways.jsonp, v::boolean(t))
    }),
    value(
        "WRS_SOCKETCLUSTER",
        "NAMESPACES",
        "none",
        "Serve SocketCluster's protocol at /socketcluster/. The value is the namespace of its channels and that of its \
         procedures, such as chat,rpc.",
        |d, t| put(&mut d.config.gateways.socketcluster, super::gateways::parse_namespaces(t)),
    )
    .shape(Shape::List { separator: ",", empty: "" }),
];

const MACHINE: &[Variable] = &[
    value("WRS_SHARDS", "COUNT", "one per core", "Number of worker threads (shards), 1 to 1024.", |d, t| {
        put(&mut d.shards, v::integer_u16(t, 1, super::SHARDS_MAX).map(Some))
    }),
    switch("WRS_PIN", "Pin each worker thread to a CPU core.", |d, t| put(&mut d.config.pin, v::boolean(t))),
    switch("WRS_DEBUG", "Include debug events in the log.", |d, t| put(&mut d.config.debug, v::boolean(t))),
    value("WRS_LOG_FORMAT", "FORMAT", "text", "Log format: text or json.", |d, t| {
        put(&mut d.config.log_format, v::log_format(t))
    }),
];

const CLUSTER: &[Variable] = &[
    value(
        "WRS_NODE_PORT",
        "PORT",
        "4000",
        "Port for connections between nodes (the cluster port). 0 picks a free port.",
        |d, t| put(&mut d.config.node_port, v::port(t)),
    )
    .flags(&["-n", "--port-node"]),
    value(
        "WRS_NODE_HEARTBEAT",
        "MS",
        "300",
        "Interval between heartbeats from the leader. Must be less than WRS_NODE_MIN_ELECTION_TIMEOUT.",
        |d, t| put(&mut d.config.heartbeat, v::legacy_millis(t, 1, DAY)),
    ),
    value(
        "WRS_NODE_MIN_ELECTION_TIMEOUT",
        "MS",
        "2000",
        "Minimum time without a heartbeat before a node starts an election.",
        |d, t| put(&mut d.config.election_timeout_min, v::legacy_millis(t, 1, DAY)),
    ),
    value(
        "WRS_NODE_MAX_ELECTION_TIMEOUT",
        "MS",
        "3000",
        "Maximum time without a heartbeat before a node starts an election.",
        |d, t| put(&mut d.config.election_timeout_max, v::legacy_millis(t, 1, DAY)),
    ),
    value(
        "WRS_NODE_SNAPSHOT_LENGTH",
        "ENTRIES",
        "10000",
        "Minimum number of Raft log entries between snapshots.",
        |d, t| put(&mut d.config.snapshot_length, v::integer(t, 1, COUNT_MAX)),
    )
    .aliases(&["WRS_NODE_SNAPSHOT_LENGHT"]),
    value(
        "WRS_NODE_ADDRESS",
        "HOST:PORT",
        "as seen by the first peer",
        "Cluster address that this node advertises to other nodes. Prefer a name that stays valid after a restart.",
        |d, t| put(&mut d.config.node_address, v::node(t)),
    ),
    value(
        "WRS_NODE_SSL_CERT_PATH",
        "PATH",
        "none",
        "Certificates for TLS between nodes, in PEM format. Every certificate in the file is trusted.",
        |d, t| put(&mut d.node_cert, v::path(t)),
    ),
    value(
        "WRS_NODE_SSL_KEY_PATH",
        "PATH",
        "none",
        "Private key for TLS between nodes, in PEM format. The node presents the certificate that matches this key.",
        |d, t| put(&mut d.node_key, v::path(t)),
    ),
    value(
        "WRS_MAX_STARTUP_DELAY",
        "MS",
        "6000",
        "Maximum random delay before a node without WRS_SEEDS looks for a cluster to join at WRS_DOMAIN.",
        |d, t| put(&mut d.config.startup_delay_max, v::legacy_millis(t, 0, DAY)),
    ),
    value(
        "WRS_SEEDS",
        "ADDRESSES",
        "none",
        "Nodes to form a cluster with. Takes the host:port of each node, or one DNS name that resolves to all of \
         them. Setting it turns off polling of WRS_DOMAIN.",
        |d, t| put(&mut d.config.seeds, v::node_list(t)),
    )
    .shape(LIST),
    value(
        "WRS_CLUSTER_SIZE",
        "COUNT",
        "none",
        "Number of nodes to expect when WRS_SEEDS is a single DNS name.",
        |d, t| put(&mut d.config.cluster_size, v::integer_u16(t, 1, 1024).map(Some)),
    ),
    value(
        "WRS_CLUSTER_SECRET",
        "SECRET",
        "none",
        "Shared secret that authenticates nodes to each other. Without it, a node with WRS_AUTH opens no cluster port, \
         and any other node accepts only nodes on the same machine.",
        |d, t| {
            put(&mut d.cluster_secret_written, v::secret(t))?;
            put(&mut d.config.cluster_secret, v::secret(text::value(t)))
        },
    )
    .secret()
    .verbatim(),
    secret_file!("WRS_CLUSTER_SECRET"),
    value(
        "WRS_CLUSTER_SECRET_OLD",
        "SECRET",
        "none",
        "Previous cluster secret, still accepted while you rotate the secret node by node.",
        |d, t| put(&mut d.config.cluster_secret_old, v::secret(t)),
    )
    .secret(),
    secret_file!("WRS_CLUSTER_SECRET_OLD"),
    value(
        "WRS_DATA_DIR",
        "PATH",
        "none",
        "Directory for everything that survives a restart: channels, tokens, webhooks, revocations, cluster \
         membership, durable histories and work queues. Durable channels require it. If unset, all state is kept in \
         memory.",
        |d, t| put(&mut d.config.data_dir, v::path(t)),
    ),
];

/// The row of a variable's own name.
pub(super) fn row(name: &str) -> Option<&'static Variable> {
    rows().find(|row| row.name == name)
}

/// The row that names the file of a secret.
pub(super) fn file_row(secret: &Variable) -> Option<&'static Variable> {
    rows().find(|row| row.file_of == Some(secret.name))
}

/// Every row.
pub(super) fn rows() -> impl Iterator<Item = &'static Variable> {
    TABLE.iter().flat_map(|(_, rows)| rows.iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::draft::Draft;
    use std::collections::BTreeSet;

    #[test]
    fn no_two_variables_share_a_name_or_a_flag() {
        let mut seen = BTreeSet::new();
        for row in rows() {
            assert!(row.name.starts_with("WRS_"));
            let names = std::iter::once(&row.name).chain(row.aliases).map(|n| (*n).to_owned());
            let flags: BTreeSet<String> = row.all_flags().collect();
            for spelling in names.chain(flags) {
                assert!(seen.insert(spelling.clone()), "{spelling}");
            }
        }
    }

    #[test]
    fn every_secret_can_come_from_a_file() {
        // This one takes a path itself. It is hidden because its URL may contain a password.
        let without: Vec<_> = rows().filter(|row| row.secret && file_row(row).is_none()).map(|row| row.name).collect();
        assert_eq!(without, ["WRS_JWT_KEYS"]);
        assert!(rows().filter_map(|row| row.file_of).all(|name| row(name).is_some_and(|row| row.secret)));
    }

    #[test]
    fn the_defaults_that_the_table_shows_are_the_defaults_that_apply() {
        let shown = [
            "derived from ulimit -n",
            "one per core",
            "built in",
            "none",
            "as seen by the first peer",
            "8080, 8443 with TLS",
        ];
        for row in rows().filter(|row| !shown.contains(&row.default) && !row.default.contains("WRS_")) {
            let mut draft = Draft::new();
            let untouched = format!("{draft:?}");
            let text = row.default.trim_end_matches(" (off)");
            (row.set)(&mut draft, text).unwrap();
            // Even the default size replaces that of users if it is explicit.
            draft.config.is_message_size_set &= row.name != "WRS_MAX_MESSAGE_SIZE";
            if row.name != "WRS_AUTH_RESOURCES" {
                assert_eq!(format!("{draft:?}"), untouched, "{}", row.name);
            }
        }
    }
}
