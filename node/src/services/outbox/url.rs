//! Reads the URL of `WRS_OUTBOX`. The driver parses it, apart from libpq's parameters for TLS and those of other clients.

use std::error::Error;

use percent_encoding::percent_decode_str;
use rustls::RootCertStore;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;
use wrs_client::{NameCheck, client_config, trusted_roots};
use wrs_core::unstable::codec::pem;

/// Parameters that providers add for their own poolers or for other clients. The forwarder has one connection, and prepares nothing.
const WITHOUT_EFFECT: [&str; 6] =
    ["connection_limit", "pgbouncer", "pool_timeout", "statement_cache_size", "supa", "uselibpqcompat"];

/// What is checked of the server's certificate. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Checks {
    /// Only that the server has its key, which channel binding relies on.
    Nothing,
    Authority,
    Name,
}

/// How to connect to the database.
pub(super) struct Server {
    pub(super) config: tokio_postgres::Config,
    pub(super) tls: MakeRustlsConnect,
}

impl Server {
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        let (config, checks, file) = parse(url)?;
        let (mut roots, mut listed) = ((checks != Checks::Nothing).then(trusted_roots), Vec::new());
        if let Some(path) = file.filter(|_| roots.is_some()) {
            let text = std::fs::read(path).map_err(|error| format!("cannot read the file of sslrootcert: {error}"))?;
            listed = pem::certificates(&text).map_err(|fault| format!("the file of sslrootcert {fault}"))?;
            roots.insert(RootCertStore::empty()).add_parsable_certificates(listed.iter().cloned());
        }
        let names = if checks == Checks::Name { NameCheck::Always } else { NameCheck::Never };
        let mut tls = client_config(roots, listed, names)?;
        // `sslnegotiation=direct` requires it.
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Server { config, tls: MakeRustlsConnect::new(tls) })
    }
}

/// Returns the driver's settings, the checks of the certificate, and the file with the authorities unless they are the system's.
pub(super) fn parse(url: &str) -> Result<(tokio_postgres::Config, Checks, Option<String>), String> {
    if !url.starts_with("postgres://") && !url.starts_with("postgresql://") {
        return Err("the URL must start with postgres:// or postgresql://".to_owned());
    }
    // The rest of such a password would be taken for the host or a parameter, and could appear in an error.
    if url.matches('@').count() > 1 {
        return Err("the URL has more than one @; write it as %40 in a user or a password".to_owned());
    }
    // A password may contain a question mark.
    let (credentials, rest) = url.split_at(url.find('@').unwrap_or(0));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut mode, mut roots, mut others) = (None, None, Vec::new());
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("sslmode", value)) => mode = Some(value),
            Some(("sslrootcert", value)) => roots = Some(percent_decode_str(value).decode_utf8_lossy().into_owned()),
            Some(("schema", _)) => return Err("remove the parameter schema, and set WRS_OUTBOX_TABLE".to_owned()),
            Some((name, _)) if WITHOUT_EFFECT.contains(&name) => {}
            _ => others.push(parameter),
        }
    }
    let mut config: tokio_postgres::Config = format!("{credentials}{place}?{}", others.join("&"))
        .parse()
        .map_err(|error: tokio_postgres::Error| format!("the URL is invalid: {}", error.source().unwrap_or(&error)))?;
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err("the URL has no host; for a Unix socket, add ?host=/var/run/postgresql".to_owned());
    }
    // As in libpq, naming the authorities turns verification on. Public ones sign for anybody, so they need the check of the name.
    let uses_system = roots.take_if(|roots| roots == "system").is_some();
    let implied = match (uses_system, &roots) {
        (true, _) => Checks::Name,
        (false, Some(_)) => Checks::Authority,
        (false, None) => Checks::Nothing,
    };
    let (mode, checks) = match mode {
        Some("disable") => (SslMode::Disable, Checks::Nothing),
        None | Some("allow" | "prefer") if implied == Checks::Nothing => (SslMode::Prefer, implied),
        None | Some("allow" | "prefer" | "require") => (SslMode::Require, implied),
        Some("verify-ca") if roots.is_some() => (SslMode::Require, Checks::Authority),
        Some("verify-ca" | "verify-full") => (SslMode::Require, Checks::Name),
        Some(_) => return Err("sslmode must be disable, allow, prefer, require, verify-ca or verify-full".to_owned()),
    };
    config.ssl_mode(mode);
    if config.get_application_name().is_none() {
        config.application_name("wrs");
    }
    Ok((config, checks, roots))
}

/// Returns the settings for each host, in the order in which they are tried. The driver cannot remove a host, so this copies the rest.
pub(super) fn one_per_host(all: &tokio_postgres::Config) -> Vec<tokio_postgres::Config> {
    let count = all.get_hosts().len().max(all.get_hostaddrs().len());
    // The driver explains lists that do not fit together.
    let fits = |length: usize| length == 0 || length == count;
    if count == 1
        || !fits(all.get_hosts().len())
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
        one
    };
    let mut configs: Vec<_> = (0..count).map(of_host).collect();
    if all.get_load_balance_hosts() == LoadBalanceHosts::Random {
        configs.sort_by_cached_key(|_| getrandom::u32().unwrap_or(0));
    }
    configs
}
