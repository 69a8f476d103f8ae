//! Reads the URL of `WRS_OUTBOX`. The driver parses it, apart from libpq's parameters for TLS and those of other clients.

use std::error::Error;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::RootCertStore;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;
use wrs_client::{NameCheck, client_config, trusted_roots};
use wrs_core::unstable::codec::pem::{self, PemFault};

/// Parameters for the pools of other clients, and those that change nothing for the forwarder's own statements.
const WITHOUT_EFFECT: &str = "advisory_locks checkout_timeout client_encoding connection_limit default_query_exec_mode \
    description_cache_capacity encoding fallback_application_name idle_timeout max_connection_lifetime max_idle_connection_lifetime \
    pgbouncer pool prepare_threshold prepared_statement_cache_size prepared_statements reaping_frequency socket_timeout sslcompression \
    sslsni statement_cache_capacity statement_cache_size statement_timeout supa TimeZone timezone uselibpqcompat";
/// Parameters that ask for a protection which wrs does not have.
const UNSUPPORTED: &str = "gssencmode require_auth requirepeer ssl_min_protocol_version sslcertmode sslcrl sslcrldir";
/// The values of `sslmode`. If a URL has several, the last of this list applies.
const MODES: [&str; 7] = ["disable", "allow", "prefer", "no-verify", "require", "verify-ca", "verify-full"];

/// What is checked of the server's certificate. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Checks {
    /// Only that the server has its key, which channel binding relies on.
    Nothing,
    Authority,
    Name,
}

/// What a URL says.
#[derive(Debug)]
pub(super) struct Url {
    pub(super) config: tokio_postgres::Config,
    pub(super) checks: Checks,
    /// The file with the authorities, unless they are the system's.
    pub(super) roots: Option<String>,
    /// The files with the client's certificate and key.
    pub(super) identity: Option<(String, String)>,
    /// The schema of a table whose name has none.
    pub(super) schema: Option<String>,
}

/// How to connect to the database.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) config: tokio_postgres::Config,
    pub(super) tls: MakeRustlsConnect,
}

fn read_pem<T>(name: &str, path: &str, parse: fn(&[u8]) -> Result<T, PemFault>) -> Result<T, String> {
    let text = std::fs::read(path).map_err(|error| format!("cannot read the file of {name}: {error}"))?;
    parse(&text).map_err(|fault| format!("the file of {name} {fault}"))
}

impl Server {
    pub(super) fn new(Url { config, checks, roots: file, identity, .. }: Url) -> Result<Self, String> {
        let (mut roots, mut listed) = ((checks != Checks::Nothing).then(trusted_roots), Vec::new());
        if let Some(path) = file.filter(|_| roots.is_some()) {
            listed = read_pem("sslrootcert", &path, pem::certificates)?;
            roots.insert(RootCertStore::empty()).add_parsable_certificates(listed.iter().cloned());
        }
        let names = if checks == Checks::Name { NameCheck::Always } else { NameCheck::Never };
        let mut tls = client_config(roots, listed, names)?;
        if let Some((certificate, key)) = identity {
            let (chain, key) =
                (read_pem("sslcert", &certificate, pem::certificates)?, read_pem("sslkey", &key, pem::private_key)?);
            let signer = tls.crypto_provider().key_provider.load_private_key(key.clone_key());
            let signer = signer.map_err(|_| format!("the key of sslkey {}", pem::unusable(&key)))?;
            // The database checks the certificate, which may have a version that rustls cannot read.
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, signer)));
        }
        // `sslnegotiation=direct` requires it.
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Server { config, tls: MakeRustlsConnect::new(tls) })
    }
}

/// The parameters of a URL.
#[derive(Default)]
struct Parameters {
    /// An index into [`MODES`].
    mode: Option<usize>,
    roots: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    schema: Option<String>,
    for_driver: Vec<String>,
}

impl Parameters {
    fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let text = Some(percent_decode_str(value).decode_utf8_lossy().into_owned()).filter(|text| !text.is_empty());
        let is_in = |list: &str| list.split(' ').any(|known| known == name);
        match (name, value) {
            // node-postgres, JDBC and asyncpg all verify the name then.
            ("ssl", "true" | "True" | "1") | ("sslaccept", "strict") => self.add("sslmode", "verify-full")?,
            ("ssl", "false" | "False" | "0") => self.add("sslmode", "disable")?,
            ("requiressl", "1") => self.add("sslmode", "require")?,
            ("ssl" | "sslmode", _) => {
                let mode = MODES.iter().position(|mode| *mode == value);
                self.mode = self.mode.max(Some(mode.ok_or(format!("{name} must be one of {}", MODES.join(", ")))?));
            }
            ("sslrootcert", "") => return Err("sslrootcert is empty".to_owned()),
            ("sslrootcert", _) => self.roots = text,
            ("sslcert", _) => self.certificate = text,
            ("sslkey", _) => self.key = text,
            ("schema" | "currentSchema" | "search_path", _) if !text.iter().any(|list| list.contains([',', '$'])) => {
                self.schema = text
            }
            ("keepalives_count", _) => self.add("keepalives_retries", value)?,
            ("target_session_attrs", "primary") => self.add(name, "read-write")?,
            ("sslaccept", "accept_invalid_certs")
            | ("requiressl", "0")
            | ("gssencmode", "disable" | "prefer")
            | ("sslcertmode", "allow")
            | ("ssl_min_protocol_version", "TLSv1" | "TLSv1.1" | "TLSv1.2") => {}
            ("sslidentity" | "sslpassword", _) => {
                return Err(format!("{name} is not supported; pass unencrypted PEM files as sslcert and sslkey"));
            }
            _ if is_in(UNSUPPORTED) => return Err(format!("{name} asks for a protection that wrs does not support")),
            _ if is_in(WITHOUT_EFFECT) || name.starts_with("pool_") => {}
            _ => self.for_driver.push(format!("{name}={value}")),
        }
        Ok(())
    }

    /// Returns the driver's mode, and the checks of the certificate.
    fn security(&mut self) -> Result<(SslMode, Checks), String> {
        // As in libpq, naming the authorities turns verification on. Public ones sign for anybody, so they need the check of the name.
        let uses_system = self.roots.take_if(|roots| roots == "system").is_some();
        let implied = match (uses_system, &self.roots) {
            (true, _) => Checks::Name,
            (false, Some(_)) => Checks::Authority,
            (false, None) => Checks::Nothing,
        };
        Ok(match self.mode.and_then(|mode| MODES.get(mode).copied()) {
            Some("disable") if uses_system => return Err("sslmode=disable contradicts sslrootcert=system".to_owned()),
            Some("disable") => (SslMode::Disable, Checks::Nothing),
            None | Some("allow" | "prefer") if implied == Checks::Nothing => (SslMode::Prefer, implied),
            Some("verify-ca") if self.roots.is_some() => (SslMode::Require, Checks::Authority),
            Some("verify-ca" | "verify-full") => (SslMode::Require, Checks::Name),
            _ => (SslMode::Require, implied),
        })
    }
}

pub(super) fn parse(url: &str) -> Result<Url, String> {
    // SQLAlchemy appends its driver to the scheme.
    let is_known = |scheme: &str| {
        matches!(scheme.split('+').next(), Some("postgres" | "postgresql" | "postgis" | "jdbc:postgresql"))
    };
    let Some((_, url)) = url.split_once("://").filter(|(scheme, _)| is_known(scheme)) else {
        return Err("the URL must start with postgres:// or postgresql://".to_owned());
    };
    // The rest of such a password would be taken for the host or a parameter, and could appear in an error.
    if url.matches('@').count() > 1 {
        return Err("the URL has more than one @; write it as %40 in a user or a password".to_owned());
    }
    // A password may contain a question mark.
    let (credentials, rest) = url.split_at(url.find('@').unwrap_or(0));
    if credentials.split_once('/').is_some_and(|(_, path)| path.contains('?')) {
        return Err("a parameter of the URL has an @; write it as %40".to_owned());
    }
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut given = Parameters::default();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').ok_or("a parameter of the URL has no value")?;
        given.add(name, value)?;
    }
    let mut config: tokio_postgres::Config = format!("postgres://{credentials}{place}?{}", given.for_driver.join("&"))
        .parse()
        .map_err(|error: tokio_postgres::Error| format!("the URL is invalid: {}", error.source().unwrap_or(&error)))?;
    // TLS needs a name for each address.
    for address in if config.get_hosts().is_empty() { config.get_hostaddrs().to_vec() } else { Vec::new() } {
        config.host(address.to_string());
    }
    if config.get_hosts().is_empty() {
        return Err("the URL has no host; for a Unix socket, add ?host=/var/run/postgresql".to_owned());
    }
    let (mode, checks) = given.security()?;
    config.ssl_mode(mode);
    if config.get_application_name().is_none() {
        config.application_name("wrs");
    }
    if given.certificate.is_some() != given.key.is_some() {
        return Err(
            "a client certificate needs both sslcert and sslkey; what Prisma calls sslcert is sslrootcert here"
                .to_owned(),
        );
    }
    Ok(Url { config, checks, roots: given.roots, identity: given.certificate.zip(given.key), schema: given.schema })
}

/// Returns the settings for each host, in the order in which they are tried. The driver cannot remove a host, so this copies the rest.
pub(super) fn one_per_host(all: &tokio_postgres::Config) -> Vec<tokio_postgres::Config> {
    let count = all.get_hosts().len().max(all.get_hostaddrs().len());
    // The driver explains lists that do not fit together.
    let fits = |length: usize| length == 0 || length == count;
    if !fits(all.get_hosts().len())
        || !fits(all.get_hostaddrs().len())
        || !fits(all.get_ports().len()) && all.get_ports().len() > 1
    {
        return vec![all.clone()];
    }
    let of_host = |index: usize| {
        let mut one = tokio_postgres::Config::new();
        match all.get_hosts().get(index) {
            Some(Host::Tcp(name)) => _ = one.host(name),
            #[cfg(unix)]
            Some(Host::Unix(path)) => _ = one.host_path(path),
            None => {}
        }
        _ = all.get_hostaddrs().get(index).map(|address| one.hostaddr(*address));
        _ = all.get_ports().get(index).or(all.get_ports().first()).map(|port| one.port(*port));
        _ = all.get_user().map(|user| one.user(user));
        _ = all.get_password().map(|password| one.password(password));
        _ = all.get_dbname().map(|name| one.dbname(name));
        _ = all.get_options().map(|options| one.options(options));
        _ = all.get_application_name().map(|name| one.application_name(name));
        _ = all.get_connect_timeout().map(|limit| one.connect_timeout(*limit));
        _ = all.get_tcp_user_timeout().map(|limit| one.tcp_user_timeout(*limit));
        _ = all.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
        _ = all.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
        one.keepalives(all.get_keepalives()).keepalives_idle(all.get_keepalives_idle());
        one.ssl_mode(all.get_ssl_mode()).ssl_negotiation(all.get_ssl_negotiation());
        one.channel_binding(all.get_channel_binding()).target_session_attrs(all.get_target_session_attrs());
        one.load_balance_hosts(all.get_load_balance_hosts());
        // PostgreSQL has no TLS on a Unix socket.
        if !matches!(one.get_hosts(), [Host::Tcp(_)]) && one.get_hostaddrs().is_empty() {
            one.ssl_mode(SslMode::Disable);
        }
        one
    };
    let mut configs: Vec<_> = (0..count).map(of_host).collect();
    if all.get_load_balance_hosts() == LoadBalanceHosts::Random {
        configs.sort_by_cached_key(|_| getrandom::u32().unwrap_or(0));
    }
    configs
}
