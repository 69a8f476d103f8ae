//! `WRS_BRIDGE`: the NATS or Redis servers that a node connects to.

use std::collections::BTreeSet;
use std::net::IpAddr;

use percent_encoding::percent_decode_str;

use super::value::Parsed;
use super::{NodeAddress, Secret};
use crate::base::text;

const URLS_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 64;
const PREFIX_DEFAULT: &str = "wrs";

/// The kind of message broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BridgeSystem {
    /// `nats://` and `tls://`.
    Nats,
    /// `redis://` and `rediss://`.
    Redis,
}

#[derive(Clone, Debug)]
struct Credentials {
    user: Option<String>,
    password: Option<Secret>,
}

impl Credentials {
    /// The user and the password are percent-encoded, and absent if they are empty.
    fn read(user: &str, password: &str) -> Option<Self> {
        let decode = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let user = Some(decode(user)?).filter(|user| !user.is_empty());
        let password = Some(decode(password)?).filter(|password| !password.is_empty()).map(Secret::new);
        Some(Credentials { user, password })
    }
}

/// One URL of `WRS_BRIDGE`.
#[derive(Clone, Debug)]
pub struct BridgeServer {
    host: String,
    port: u16,
    is_tls: bool,
    url: String,
    user: Option<String>,
    password: Option<Secret>,
    /// The names besides `host` that its certificate may cover.
    aliases: Vec<String>,
}

impl BridgeServer {
    /// Reads `scheme://[[user:]password@]host[:port]`. Unlike the `url` crate, it accepts `/` and `#` in a password.
    fn read(text: &str, redis_port: u16) -> Option<(BridgeSystem, Self)> {
        let (scheme, rest) = text.split_once("://")?;
        let scheme = scheme.to_ascii_lowercase();
        let (system, is_tls, default_port) = match scheme.as_str() {
            "nats" => (BridgeSystem::Nats, false, 4222),
            "tls" => (BridgeSystem::Nats, true, 4222),
            "redis" => (BridgeSystem::Redis, false, redis_port),
            "rediss" => (BridgeSystem::Redis, true, redis_port),
            _ => return None,
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        // Redis URLs often name a database, which pub/sub ignores.
        let is_database = system == BridgeSystem::Redis && path.bytes().all(|byte| byte.is_ascii_digit());
        let NodeAddress { host, port } = NodeAddress::parse(address).filter(|_| path.is_empty() || is_database)?;
        let port = port.unwrap_or(default_port);
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let (Credentials { user, password }, url) = (Credentials::read(user, password)?, url_of(&scheme, &host, port));
        Some((system, BridgeServer { url, host, port, is_tls, user, password, aliases: Vec::new() }))
    }

    /// A server at another address, with the same scheme and credentials.
    fn at(&self, host: &str, port: u16) -> Self {
        let scheme = self.url.split(':').next().unwrap_or_default();
        BridgeServer { url: url_of(scheme, host, port), host: host.to_owned(), port, ..self.clone() }
    }

    /// The host name or IP address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The names of which its certificate must cover one, starting with [`BridgeServer::host`].
    pub fn certificate_names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.host).chain(&self.aliases).map(String::as_str)
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the URL requires TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// The URL without credentials and parameters. It may be logged.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The user name.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The password. On NATS it is a token if there is no user.
    pub fn password(&self) -> Option<&Secret> {
        self.password.as_ref()
    }
}

/// The value of `WRS_BRIDGE`.
#[derive(Clone, Debug)]
pub struct BridgeSettings {
    system: BridgeSystem,
    /// At least one.
    servers: Vec<BridgeServer>,
    prefix: String,
    trusts_users: bool,
    sentinel: Option<String>,
    /// `None` if the Sentinels have those of their URLs, like the primary.
    sentinel_credentials: Option<Credentials>,
}

/// Refuses a password that is an unresolved reference.
fn refuse_references(text: &str) -> Parsed<()> {
    urls(text).try_for_each(|(url, query)| {
        let credentials = url.split_once("://").and_then(|(_, rest)| Some(rest.rsplit_once('@')?.0));
        let sentinel = query.split('&').filter_map(|parameter| parameter.strip_prefix("sentinel_password="));
        credentials.into_iter().chain(sentinel).try_for_each(super::reference::refuse_password)
    })
}

impl BridgeSettings {
    /// Reads a list of URLs. A parameter of any URL applies to all. The error never quotes the text.
    pub(super) fn read(text: &str) -> Parsed<Self> {
        refuse_references(text)?;
        Self::read_list(text, false)
    }

    fn read_list(text: &str, has_sentinels: bool) -> Parsed<Self> {
        let (mut sentinel, redis_port) = (None, if has_sentinels { 26_379 } else { 6_379 });
        let (mut sentinel_user, mut sentinel_password) = (None, None);
        let invalid = || {
            format!(
                "must be up to {URLS_MAX} URLs such as nats://HOST:PORT or redis://USER:PASSWORD@HOST:PORT, with the scheme \
                 nats, tls, redis or rediss; percent-encode special characters in a password"
            )
        };
        let (mut system, mut servers, mut prefix, mut users) = (None, Vec::new(), None, None);
        for (url, query) in urls(text) {
            let (own_system, server) =
                BridgeServer::read(url, redis_port).filter(|_| servers.len() < URLS_MAX).ok_or_else(invalid)?;
            if *system.get_or_insert(own_system) != own_system {
                return Err("must not mix NATS and Redis URLs".to_owned());
            }
            servers.push(server);
            for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
                let (slot, value) = match parameter.split_once('=') {
                    Some(("prefix", value)) => (&mut prefix, value),
                    Some(("users", value)) => (&mut users, value),
                    Some(("sentinel", name)) if has_sentinels && !name.is_empty() => (&mut sentinel, name),
                    Some(("sentinel_user", value)) if has_sentinels => (&mut sentinel_user, value),
                    Some(("sentinel_password", value)) if has_sentinels => (&mut sentinel_password, value),
                    _ => return Err("must have no parameters other than prefix=NAME and users=true".to_owned()),
                };
                if *slot.get_or_insert(value) != value {
                    return Err("must have the same parameters in all URLs".to_owned());
                }
            }
        }
        let (system, prefix) = (system.ok_or_else(invalid)?, prefix.unwrap_or(PREFIX_DEFAULT));
        if !is_prefix(prefix) {
            return Err(format!(
                "must have a prefix of up to {PREFIX_BYTES_MAX} characters from A-Z a-z 0-9 _ -, in parts joined by . or :"
            ));
        }
        let trusts_users = users.map_or(Some(false), text::switch).ok_or("must have users=true or users=false")?;
        if trusts_users && system == BridgeSystem::Redis {
            return Err("must not have users=true with Redis, whose messages have no headers".to_owned());
        }
        let sentinel_credentials = match (sentinel_user.unwrap_or_default(), sentinel_password) {
            ("", None) => None,
            (user, Some(password)) if user.is_empty() || !password.is_empty() => {
                Some(Credentials::read(user, password).ok_or_else(invalid)?)
            }
            _ => return Err(invalid()),
        };
        Ok(BridgeSettings {
            system,
            servers,
            prefix: prefix.to_owned(),
            trusts_users,
            sentinel: sentinel.map(String::from),
            sentinel_credentials,
        })
    }

    /// Reads `WRS_ENGINE`. Unlike pub/sub, keys belong to a database, so another one than 0 cannot be ignored.
    pub(super) fn read_engine(text: &str) -> Parsed<Self> {
        refuse_references(text)?;
        let is_default_database = |(url, _): (&str, &str)| {
            let address = url.rsplit('@').next().unwrap_or(url);
            let address = address.split_once("://").map_or(address, |(_, address)| address);
            address.split_once('/').is_none_or(|(_, database)| matches!(database, "" | "0"))
        };
        let is_socket = |(url, _): (&str, &str)| {
            url.split_once(':').is_some_and(|(scheme, _)| scheme.to_ascii_lowercase().ends_with("unix"))
        };
        if urls(text).any(is_socket) {
            return Err("cannot be a Unix socket; use a TCP address, such as redis://127.0.0.1:6379".to_owned());
        }
        // The path of any other URL is not a database.
        if Self::read_list(text, true).is_ok() && !urls(text).all(is_default_database) {
            return Err("must use database 0; separate applications with ?prefix=NAME".to_owned());
        }
        let has_parameter = |start: &str| {
            urls(text).flat_map(|(_, query)| query.split('&')).any(|parameter| parameter.starts_with(start))
        };
        let settings = Self::read_list(text, has_parameter("sentinel=")).ok();
        settings.filter(|settings| settings.system == BridgeSystem::Redis && !has_parameter("users=")).ok_or_else(|| {
            format!(
                "must be up to {URLS_MAX} URLs such as redis://USER:PASSWORD@HOST:PORT or rediss://HOST, with no parameters \
                 other than prefix=NAME and sentinel=NAME, which sentinel_password=PASSWORD and then sentinel_user=USER may \
                 accompany; percent-encode special characters in a password"
            )
        })
    }

    /// The kind of broker.
    pub fn system(&self) -> BridgeSystem {
        self.system
    }

    pub(crate) fn servers(&self) -> &[BridgeServer] {
        &self.servers
    }

    /// The servers that are asked for the primaries. Sentinels can have credentials of their own.
    pub(crate) fn locators(&self) -> Vec<BridgeServer> {
        let locator = |server: &BridgeServer| match self.sentinel_credentials.clone() {
            Some(Credentials { user, password }) => BridgeServer { user, password, ..server.clone() },
            None => server.clone(),
        };
        self.servers.iter().map(locator).collect()
    }

    /// A server that Sentinels or a cluster have named. It has the scheme and the credentials of the first URL. Certificates rarely
    /// cover IP addresses, which Redis announces by default, so the configured hosts are accepted instead.
    pub(crate) fn announced(&self, host: &str, port: u16) -> Option<BridgeServer> {
        let mut server = self.servers.first()?.at(host, port);
        if host.parse::<IpAddr>().is_ok() {
            let hosts: BTreeSet<_> =
                self.servers.iter().map(BridgeServer::host).filter(|other| *other != host).collect();
            server.aliases = hosts.into_iter().map(String::from).collect();
        }
        Some(server)
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The primary's name, if the servers are Sentinels.
    pub(crate) fn sentinel(&self) -> Option<&str> {
        self.sentinel.as_deref()
    }

    /// Whether the header `WRS-User` of incoming messages is accepted.
    pub(crate) fn trusts_users(&self) -> bool {
        self.trusts_users
    }
}

/// The URLs of a list, each split from its query.
fn urls(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let urls = text.split(|c: char| c.is_whitespace() || c == ',').filter(|url| !url.is_empty());
    urls.map(|url| url.split_once('?').unwrap_or((url, "")))
}

fn url_of(scheme: &str, host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("{scheme}://[{host}]:{port}"),
        false => format!("{scheme}://{host}:{port}"),
    }
}

fn is_prefix(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    text.len() <= PREFIX_BYTES_MAX
        && text.split(['.', ':']).all(|part| !part.is_empty() && part.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_credentials_and_default_ports() {
        let nats = BridgeSettings::read("nats://t0ken@a, TLS://ada:p%40ss@[::1]:7?prefix=app.eu&users=true").unwrap();
        assert_eq!((nats.system, nats.prefix(), nats.trusts_users), (BridgeSystem::Nats, "app.eu", true));
        let redis = BridgeSettings::read("redis://b/0 rediss://:secret@c:1").unwrap();
        assert_eq!((redis.system, redis.prefix(), redis.trusts_users), (BridgeSystem::Redis, "wrs", false));
        let all = nats.servers.iter().chain(&redis.servers);
        let found: Vec<_> = all
            .map(|server| (server.url(), server.is_tls, server.user(), server.password().map(Secret::expose)))
            .collect();
        assert_eq!(
            found,
            [
                ("nats://a:4222", false, None, Some(&b"t0ken"[..])),
                ("tls://[::1]:7", true, Some("ada"), Some(b"p@ss")),
                ("redis://b:6379", false, None, None),
                ("rediss://c:1", true, None, Some(b"secret")),
            ]
        );
        assert!(!format!("{nats:?}").contains("t0ken"));
    }

    #[test]
    fn only_an_engine_can_be_found_through_sentinels() {
        let engine = BridgeSettings::read_engine("rediss://:secret@a?sentinel=main&prefix=app redis://b:1").unwrap();
        assert_eq!(
            (engine.sentinel(), engine.prefix(), engine.servers[0].url()),
            (Some("main"), "app", "rediss://a:26379")
        );
        let primary = engine.servers[0].at("::1", 7);
        assert_eq!((primary.url(), primary.password().map(Secret::expose)), ("rediss://[::1]:7", Some(&b"secret"[..])));
        assert!(BridgeSettings::read("redis://a?sentinel=main").is_err());
        assert!(BridgeSettings::read_engine("redis://a?sentinel=").is_err());
    }

    #[test]
    fn sentinels_can_have_credentials_of_their_own() {
        let credentials = |server: &BridgeServer| {
            let password = server.password().map(|secret| String::from_utf8_lossy(secret.expose()).into_owned());
            format!("{}:{}", server.user().unwrap_or("-"), password.as_deref().unwrap_or("-"))
        };
        for (query, expected) in [
            ("", "wrs:one"),
            ("&sentinel_password=", "-:-"),
            ("&sentinel_password=t%26o", "-:t&o"),
            ("&sentinel_user=ada&sentinel_password=two", "ada:two"),
        ] {
            let engine = BridgeSettings::read_engine(&format!("redis://wrs:one@a?sentinel=main{query}")).unwrap();
            assert_eq!(credentials(&engine.locators()[0]), expected);
            assert_eq!(credentials(&engine.announced("b", 1).unwrap()), "wrs:one");
        }
        for query in ["sentinel_password=two", "sentinel=main&sentinel_user=ada"] {
            assert!(BridgeSettings::read_engine(&format!("redis://a?{query}")).is_err(), "{query}");
        }
    }

    #[test]
    fn the_configured_hosts_are_aliases_only_for_an_announced_ip_address() {
        let engine = BridgeSettings::read_engine("rediss://a:1 rediss://a:2 rediss://b").unwrap();
        let names = |host| engine.announced(host, 1).unwrap().certificate_names().collect::<Vec<_>>().join(" ");
        assert_eq!(["10.0.0.1", "::1", "c"].map(names), ["10.0.0.1 a b", "::1 a b", "c"]);
    }

    #[test]
    fn a_password_is_not_read_as_a_parameter() {
        for password in ["sentinel=main", "users=true"] {
            let engine = BridgeSettings::read_engine(&format!("redis://:{password}@a")).unwrap();
            assert_eq!((engine.sentinel(), engine.servers[0].url()), (None, "redis://a:6379"));
            assert_eq!(engine.servers[0].password().map(Secret::expose), Some(password.as_bytes()));
        }
        assert!(BridgeSettings::read_engine("redis://a?users=false").is_err());
    }

    #[test]
    fn errors_name_the_cause_and_no_password() {
        for (text, cause) in [
            ("amqp://u:hunter2@a", "scheme"),
            ("nats://u:hunter2@", "scheme"),
            ("nats://u:hunter2@a/path", "scheme"),
            ("nats://a ".repeat(17).as_str(), "up to 16"),
            ("nats://u:hunter2@a redis://b", "mix"),
            ("nats://a?password=hunter2", "parameters other"),
            ("nats://a?prefix=x nats://b?prefix=y", "same parameters"),
            ("nats://a?prefix=x.>", "prefix"),
            ("nats://a?users=hunter2", "users=true"),
            ("redis://a?users=true", "headers"),
        ] {
            let error = BridgeSettings::read(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
